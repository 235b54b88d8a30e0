//! The ids and secrets of access keys, and the cipher that seals (encrypts and authenticates) the
//! secrets for the root group's records. Called by `node`. Must not decide what a key permits.
//!
//! ```text
//! id:             "DFS" and 17 upper-case hexadecimal digits
//! secret:         40 lower-case hexadecimal digits (160 random bits)
//! sealed secret:  version u8 (1) │ nonce 12 │ ChaCha20-Poly1305 of the secret │ tag 16
//! bound to:       version u8 │ uid u32 big-endian │ id
//! ```
//! The lengths are those of AWS keys, which some S3 clients insist on. Nonces are random, which is
//! safe for 2^32 secrets. An imported key keeps its own id and secret.

use crate::kek::KeyEncryptionKey;
use dfs_core::error::{Error, Result};
use dfs_core::types::{SecretKey, Uid};
use dfs_env::Rng;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use zeroize::Zeroizing;

const VERSION: u8 = 1;
const ID_DIGITS: usize = 17;
const SECRET_BYTES: usize = 20;
/// What an older cipher is bound to. No access key has an id with a space.
const OLDER_CIPHER_ID: &str = "older cipher";

/// Returns the id of the access key that is created with this random nonce.
pub fn access_key_id(nonce: &[u8; 16]) -> String {
    let hash = blake3::Hash::from_bytes(blake3::derive_key("dfs 1 access key id", nonce));
    format!("DFS{}", hash.to_hex()[..ID_DIGITS].to_ascii_uppercase())
}

/// Seals and opens the secrets of access keys. Its key is derived from the key-encryption key and
/// does not reveal it, so every node may have the cipher, while only some may sign certificates.
#[derive(Clone)]
pub struct AccessKeyCipher {
    key: Zeroizing<[u8; 32]>,
}

impl AccessKeyCipher {
    /// Derives the cipher of a cluster.
    pub fn derive(kek: &KeyEncryptionKey) -> AccessKeyCipher {
        Self::from_key(&blake3::derive_key("dfs 1 access key cipher", kek.key()))
    }

    /// Wraps a key received from another node.
    pub fn from_key(key: &[u8; 32]) -> AccessKeyCipher {
        let key = Zeroizing::new(*key);
        AccessKeyCipher { key }
    }

    /// Returns the raw key, for sending to a node that lacks it.
    pub fn key(&self) -> &[u8; 32] {
        &self.key
    }

    /// Generates the secret of a user's key, and returns it sealed.
    pub fn seal_new_secret(&self, rng: &dyn Rng, user: Uid, id: &str) -> Vec<u8> {
        let mut nonce = [0; NONCE_LEN];
        let mut random = Zeroizing::new([0u8; SECRET_BYTES]);
        rng.fill(&mut nonce);
        rng.fill(&mut *random);
        let secret: String = random.iter().map(|byte| format!("{byte:02x}")).collect();
        self.seal_with_nonce(nonce, user, id, secret.into_bytes())
    }

    /// Seals the secret of an imported key.
    pub fn seal(&self, rng: &dyn Rng, user: Uid, id: &str, secret: &SecretKey) -> Vec<u8> {
        let mut nonce = [0; NONCE_LEN];
        rng.fill(&mut nonce);
        self.seal_with_nonce(nonce, user, id, secret.expose().into())
    }

    fn seal_with_nonce(
        &self,
        nonce: [u8; NONCE_LEN],
        user: Uid,
        id: &str,
        mut text: Vec<u8>,
    ) -> Vec<u8> {
        let aad = associated_data(user, id);
        self.cipher()
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), aad, &mut text)
            .expect("a secret is far shorter than the cipher's limit of 256 GiB");
        [&[VERSION][..], &nonce, &text].concat()
    }

    /// Decrypts a sealed secret. Safe on untrusted input.
    ///
    /// # Errors
    /// `corrupt` if it was modified, or sealed by another cipher or for another user or id.
    pub fn open(&self, user: Uid, id: &str, sealed: &[u8]) -> Result<SecretKey> {
        let open = || {
            let (nonce, text) = sealed.strip_prefix(&[VERSION])?.split_first_chunk()?;
            let nonce = Nonce::assume_unique_for_key(*nonce);
            let mut text = text.to_vec();
            let aad = associated_data(user, id);
            let secret = self.cipher().open_in_place(nonce, aad, &mut text).ok()?;
            std::str::from_utf8(secret).ok().map(SecretKey::new)
        };
        open().ok_or_else(|| {
            Error::corrupt(format!("cannot decrypt the secret of access key {id}"))
                .hint("remove the key and create another")
        })
    }

    /// Seals the key of an older cipher, so that what it has sealed stays readable.
    pub fn seal_older(&self, rng: &dyn Rng, older: &AccessKeyCipher) -> Vec<u8> {
        let hex = blake3::Hash::from_bytes(*older.key).to_hex();
        self.seal(rng, Uid(0), OLDER_CIPHER_ID, &SecretKey::new(hex.as_str()))
    }

    /// Reverses [`AccessKeyCipher::seal_older`]; `None`: this cipher has not sealed it.
    pub fn open_older(&self, sealed: &[u8]) -> Option<AccessKeyCipher> {
        let hex = self.open(Uid(0), OLDER_CIPHER_ID, sealed).ok()?;
        let key = blake3::Hash::from_hex(hex.expose()).ok()?;
        Some(AccessKeyCipher::from_key(key.as_bytes()))
    }

    fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &*self.key);
        LessSafeKey::new(key.expect("the cipher takes a 32-byte key"))
    }
}

fn associated_data(user: Uid, id: &str) -> Aad<Vec<u8>> {
    Aad::from([&[VERSION][..], &user.0.to_be_bytes(), id.as_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_rng;
    use dfs_core::codec::golden;

    fn cipher(byte: u8) -> AccessKeyCipher {
        AccessKeyCipher::derive(&KeyEncryptionKey::from_key(&[byte; 32]))
    }

    #[test]
    fn a_secret_opens_only_unchanged_and_for_its_cluster_user_and_id() {
        let sealed = cipher(1).seal_new_secret(&test_rng(1), Uid(7), "A");
        let copy = AccessKeyCipher::from_key(cipher(1).key());
        let secret = copy.open(Uid(7), "A", &sealed).unwrap();
        assert_eq!(secret.expose().len(), 40);
        assert!(!String::from_utf8_lossy(&sealed).contains(secret.expose()));
        assert!(!format!("{secret:?}").contains(secret.expose()));
        assert!(cipher(2).open(Uid(7), "A", &sealed).is_err());
        assert!(copy.open(Uid(8), "A", &sealed).is_err());
        assert!(copy.open(Uid(7), "B", &sealed).is_err());
        for at in 0..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            assert!(copy.open(Uid(7), "A", &changed).is_err());
            assert!(copy.open(Uid(7), "A", &sealed[..at]).is_err());
        }
    }

    #[test]
    fn ids_and_sealed_secrets_are_stable() {
        let id = access_key_id(&[3; 16]);
        assert_eq!(id.len(), 20);
        let sealed = cipher(1).seal_new_secret(&test_rng(1), Uid(7), &id);
        golden::value("sealed-access-key", &(id, sealed));
    }
}
