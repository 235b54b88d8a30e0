//! The key-encryption key (KEK), kept in the data directories of the root group's members. It seals
//! (encrypts and authenticates) the CA and its private key so that the cluster can store them in
//! its records. Called by `node`. Must not decide which nodes receive the KEK.
//!
//! ```text
//! sealed CA:  version u8 (1) │ nonce 12 │ ChaCha20-Poly1305 of the CA's PEM │ tag 16
//! bound to:   "dfs 1 sealed CA" │ version u8 │ cluster id 16
//! ```
//! Nonces are random. A KEK encrypts only a few times, far too few for a collision.

use crate::authority::Authority;
use crate::files::{FORMAT, from_text, malformed, read_text, to_text, write_private};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::ClusterId;
use dfs_env::Rng;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use serde::{Deserialize, Serialize};
use std::path::Path;
use zeroize::Zeroizing;

/// Maximum size of a sealed CA that is decrypted. A real one is about 1 KiB.
pub const SEALED_BYTES_MAX: usize = 16 * 1_024;
/// Name of the key file in the data directory.
pub(crate) const FILE: &str = "ca.seal";
const KEY_BYTES: usize = 32;
const VERSION: u8 = 1;
const PURPOSE: &[u8] = b"dfs 1 sealed CA";

/// The key-encryption key. With the sealed CA, it is enough to issue any identity of the cluster.
#[derive(Clone)]
pub struct KeyEncryptionKey {
    key: Zeroizing<[u8; KEY_BYTES]>,
}

/// The TOML layout of the file.
#[derive(Serialize, Deserialize)]
struct KekText {
    /// Always 1.
    format: i64,
    /// 32 bytes in hexadecimal form.
    key: String,
    /// The keys of further CAs, during a rotation.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    others: Vec<String>,
}

impl KeyEncryptionKey {
    /// Generates a random key.
    pub fn create(rng: &dyn Rng) -> KeyEncryptionKey {
        let mut key = Zeroizing::new([0; KEY_BYTES]);
        rng.fill(&mut *key);
        KeyEncryptionKey { key }
    }

    /// Wraps a key received from another member.
    pub fn from_key(key: &[u8; KEY_BYTES]) -> KeyEncryptionKey {
        let mut own = Zeroizing::new([0; KEY_BYTES]);
        own.copy_from_slice(key);
        KeyEncryptionKey { key: own }
    }

    /// Returns the raw key, for sending to a member that lacks it.
    pub fn key(&self) -> &[u8; KEY_BYTES] {
        &self.key
    }

    /// Reads the keys in `DIR/ca.seal`; returns none if it does not exist.
    ///
    /// # Errors
    /// `corrupt` if the file is malformed, `failed` if a newer dfs wrote it.
    pub fn load(dir: &Path) -> Result<Vec<KeyEncryptionKey>> {
        let path = dir.join(FILE);
        let Some(text) = read_text(&path)? else {
            return Ok(Vec::new());
        };
        let read: KekText = from_text(&path, "the data directory", &text)?;
        let parse = |text: &String| {
            let key =
                parse_hex_key(text).ok_or_else(|| malformed(&path, "`key` is not 32 bytes"))?;
            Ok(KeyEncryptionKey { key })
        };
        std::iter::once(&read.key)
            .chain(&read.others)
            .map(parse)
            .collect()
    }

    /// Durably replaces `DIR/ca.seal` with a file of mode 0600. Removes it if there are no keys.
    pub fn save(keys: &[KeyEncryptionKey], dir: &Path) -> Result<()> {
        let hex =
            |kek: &Self| -> String { kek.key.iter().map(|byte| format!("{byte:02x}")).collect() };
        let Some((first, others)) = keys.split_first() else {
            return Self::remove(dir);
        };
        let text = KekText {
            format: FORMAT,
            key: hex(first),
            others: others.iter().map(hex).collect(),
        };
        write_private(&dir.join(FILE), &to_text(&text))
    }

    /// Removes `DIR/ca.seal` if it exists.
    fn remove(dir: &Path) -> Result<()> {
        let path = dir.join(FILE);
        match std::fs::remove_file(&path) {
            Err(e) if e.kind() != std::io::ErrorKind::NotFound => {
                Err(Error::io("remove", &path, &e))
            }
            _ => Ok(()),
        }
    }

    /// Encrypts a CA.
    pub fn seal(&self, rng: &dyn Rng, authority: &Authority) -> Vec<u8> {
        let mut nonce = [0; NONCE_LEN];
        rng.fill(&mut nonce);
        let mut text = Zeroizing::new(authority.to_pem().as_bytes().to_vec());
        let aad = associated_data(authority.cluster());
        let tag = self
            .cipher()
            .seal_in_place_separate_tag(Nonce::assume_unique_for_key(nonce), aad, &mut text)
            .expect("a CA is far shorter than the cipher's limit of 256 GiB");
        [&[VERSION][..], &nonce, &text, tag.as_ref()].concat()
    }

    /// Decrypts the output of [`KeyEncryptionKey::seal`] for this cluster. Safe on untrusted input.
    ///
    /// # Errors
    /// `denied` if the data was sealed with another key or for another cluster, or was modified;
    /// `failed` if a newer dfs wrote it; `corrupt` if it is not a sealed CA.
    pub fn open(&self, cluster: ClusterId, sealed: &[u8]) -> Result<Authority> {
        let no_ca = |why: &str| Error::corrupt(format!("malformed sealed CA ({why})"));
        if sealed.len() > SEALED_BYTES_MAX {
            return Err(no_ca("longer than 16 KiB"));
        }
        let (version, rest) = sealed.split_first().ok_or_else(|| no_ca("it is empty"))?;
        if *version != VERSION {
            return Err(match *version {
                0 => no_ca("unknown version 0"),
                newer => Error::failed(format!(
                    "the CA was sealed by a newer dfs (version {newer}, this build reads {VERSION})"
                ))
                .hint("use the newer dfs"),
            });
        }
        let (nonce, ciphertext) = rest
            .split_first_chunk::<NONCE_LEN>()
            .ok_or_else(|| no_ca("it is truncated"))?;
        let mut text = Zeroizing::new(ciphertext.to_vec());
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let plaintext = self
            .cipher()
            .open_in_place(nonce, associated_data(cluster), &mut text)
            .map_err(|_| wrong_key())?;
        let text = std::str::from_utf8(plaintext).map_err(|_| no_ca("not text"))?;
        let authority = Authority::from_pem(text)?;
        if authority.cluster() == cluster {
            Ok(authority)
        } else {
            Err(no_ca("the CA of another cluster"))
        }
    }

    fn cipher(&self) -> LessSafeKey {
        let key = UnboundKey::new(&CHACHA20_POLY1305, &*self.key);
        LessSafeKey::new(key.expect("the cipher takes a 32-byte key"))
    }
}

impl std::fmt::Debug for KeyEncryptionKey {
    /// Omits the key.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("KeyEncryptionKey").finish_non_exhaustive()
    }
}

fn associated_data(cluster: ClusterId) -> Aad<Vec<u8>> {
    Aad::from([PURPOSE, &[VERSION], &cluster.0].concat())
}

fn wrong_key() -> Error {
    let message =
        "cannot decrypt the CA (it was sealed with another key than this node's `ca.seal`)";
    Error::new(Code::Denied, message)
        .hint("put the right `ca.seal` back into the data directory, or ask another node")
}

fn parse_hex_key(text: &str) -> Option<Zeroizing<[u8; KEY_BYTES]>> {
    let mut key = Zeroizing::new([0; KEY_BYTES]);
    if text.len() != 2 * KEY_BYTES {
        return None;
    }
    for (byte, pair) in key.iter_mut().zip(text.as_bytes().as_chunks::<2>().0) {
        for digit in pair {
            let value = char::from(*digit).to_digit(16)?;
            *byte = (*byte << 4) | u8::try_from(value).ok()?;
        }
    }
    Some(key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::authority::Validity;
    use crate::test_rng;
    use dfs_core::types::WallTime;
    use proptest::prelude::*;
    use std::os::unix::fs::PermissionsExt;

    const HERE: ClusterId = ClusterId([1; 16]);

    fn authority() -> Authority {
        let validity = Validity::days(WallTime(1_790_000_000_000), 365);
        Authority::create(&test_rng(1), HERE, validity).unwrap()
    }

    #[test]
    fn sealed_ca_round_trips_and_uses_a_fresh_nonce() {
        let seal = KeyEncryptionKey::create(&test_rng(2));
        let authority = authority();
        let rng = test_rng(3);
        let sealed = seal.seal(&rng, &authority);
        assert_ne!(sealed, seal.seal(&rng, &authority));
        assert!(sealed.len() < 2_048);
        let again = seal.open(HERE, &sealed).unwrap();
        assert_eq!(again.to_pem(), authority.to_pem());
        let copy = KeyEncryptionKey::from_key(seal.key());
        copy.open(HERE, &sealed).unwrap();
    }

    #[test]
    fn wrong_key_wrong_cluster_and_modified_bytes_are_denied() {
        let seal = KeyEncryptionKey::create(&test_rng(2));
        let other = KeyEncryptionKey::create(&test_rng(4));
        let sealed = seal.seal(&test_rng(3), &authority());
        let denied = |seal: &KeyEncryptionKey, cluster, sealed: &[u8]| {
            let error = seal.open(cluster, sealed).unwrap_err();
            assert_eq!(error.code, Code::Denied, "{error}");
            assert!(error.message.contains("another key"), "{error}");
        };
        denied(&other, HERE, &sealed);
        denied(&seal, ClusterId([2; 16]), &sealed);
        for at in 1..sealed.len() {
            let mut changed = sealed.clone();
            changed[at] ^= 1;
            denied(&seal, HERE, &changed);
        }
    }

    #[test]
    fn newer_version_is_reported_and_other_bad_input_is_corrupt() {
        let seal = KeyEncryptionKey::create(&test_rng(2));
        let mut sealed = seal.seal(&test_rng(3), &authority());
        let code = |bytes: &[u8]| seal.open(HERE, bytes).unwrap_err().code;
        assert_eq!(code(&[]), Code::Corrupt);
        assert_eq!(code(&sealed[..12]), Code::Corrupt);
        assert_eq!(code(&vec![VERSION; SEALED_BYTES_MAX + 1]), Code::Corrupt);
        sealed[0] = 0;
        assert_eq!(code(&sealed), Code::Corrupt);
        sealed[0] = 2;
        let error = seal.open(HERE, &sealed).unwrap_err().to_string();
        assert!(
            error.contains("sealed by a newer dfs (version 2"),
            "{error}"
        );
    }

    #[test]
    fn key_file_round_trips_and_has_mode_0600() {
        let dir = tempfile::tempdir().unwrap();
        assert!(KeyEncryptionKey::load(dir.path()).unwrap().is_empty());
        let seal = KeyEncryptionKey::create(&test_rng(2));
        let next = KeyEncryptionKey::create(&test_rng(3));
        KeyEncryptionKey::save(&[seal.clone(), next.clone()], dir.path()).unwrap();
        let path = dir.path().join(FILE);
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let again = KeyEncryptionKey::load(dir.path()).unwrap();
        assert_eq!([again[0].key(), again[1].key()], [seal.key(), next.key()]);
        let text = std::fs::read_to_string(&path).unwrap();
        for bad in [
            "",
            "format = 1\nkey = \"00\"\n",
            &text.replace("key = \"", "key = \"+"),
            &text.replace("key = \"", "key = \"é"),
            &text[..text.len() / 2],
        ] {
            std::fs::write(&path, bad).unwrap();
            let error = KeyEncryptionKey::load(dir.path()).unwrap_err();
            assert_eq!(error.code, Code::Corrupt, "{bad}");
            assert_eq!(error.path.as_deref(), path.to_str());
        }
    }

    /// `DFS_BLESS=1` writes `testdata/golden/sealed-ca.hex`.
    #[test]
    fn golden_sealed_ca_still_decrypts() {
        let seal = KeyEncryptionKey::from_key(&[7; 32]);
        let file =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testdata/golden/sealed-ca.hex");
        if std::env::var_os("DFS_BLESS").is_some() {
            let sealed = seal.seal(&test_rng(3), &authority());
            let line = |line: &[u8]| line.iter().map(|b| format!("{b:02x}")).collect::<String>();
            let lines: Vec<String> = sealed.chunks(32).map(line).collect();
            std::fs::write(&file, lines.join("\n") + "\n").unwrap();
        }
        let text = std::fs::read_to_string(&file).unwrap();
        let digits: String = text.split_whitespace().collect();
        let pairs = digits.as_bytes().chunks(2);
        let sealed: Vec<u8> = pairs
            .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).unwrap(), 16).unwrap())
            .collect();
        let plaintext = seal.open(HERE, &sealed).unwrap();
        assert_eq!(plaintext.cluster(), HERE);
    }

    #[test]
    fn debug_hides_the_key() {
        assert_eq!(
            format!("{:?}", KeyEncryptionKey::from_key(&[42; 32])),
            "KeyEncryptionKey { .. }"
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_are_rejected(bytes: Vec<u8>) {
            let seal = KeyEncryptionKey::from_key(&[7; 32]);
            prop_assert!(seal.open(HERE, &bytes).is_err());
            let bytes = [&[VERSION][..], &bytes].concat();
            prop_assert!(seal.open(HERE, &bytes).is_err());
        }
    }
}
