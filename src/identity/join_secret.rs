//! Pure: the join secret, a reusable node token that the operator chooses, and the proofs that
//! show knowledge of it without revealing it. Called by `node` and `cmd`.

use dfs_core::error::{Error, Result};
use zeroize::Zeroizing;

/// A proof lets its receiver test guesses offline. 32 random hexadecimal digits have 128 bits.
const CHARACTERS_MIN: usize = 32;

/// The side of a connection that makes a proof. Neither can pass off the other's proof as its own.
#[derive(Clone, Copy, Debug)]
pub enum Prover {
    Client,
    Server,
}

/// The key that is derived from a join secret.
#[derive(Clone)]
pub struct JoinSecret(Zeroizing<[u8; 32]>);

impl JoinSecret {
    /// Derives the key from the operator's text, ignoring surrounding white space.
    ///
    /// # Errors
    /// `usage` if it is too short. The error never contains the text.
    pub fn parse(text: &str) -> Result<JoinSecret> {
        let text = text.trim();
        if text.chars().count() < CHARACTERS_MIN {
            let why = format!("the join secret has fewer than {CHARACTERS_MIN} characters");
            return Err(Error::usage(why).hint("make one with `openssl rand -hex 32`"));
        }
        let key = blake3::derive_key("dfs 1 join secret key", text.as_bytes());
        Ok(JoinSecret::from_key(key))
    }

    /// The inverse of [`JoinSecret::key`].
    pub fn from_key(key: [u8; 32]) -> JoinSecret {
        JoinSecret(Zeroizing::new(key))
    }

    /// Returns what the root group stores. It must never be logged.
    pub fn key(&self) -> [u8; 32] {
        *self.0
    }

    /// Returns its id among the cluster's tokens.
    pub fn id(&self) -> u64 {
        let hash = blake3::derive_key("dfs 1 join secret id", &*self.0);
        u64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes"))
    }

    /// Returns a proof that is valid only on the TLS connection with this channel binding.
    pub fn prove(&self, prover: Prover, binding: &[u8; 32]) -> [u8; 32] {
        let label = match prover {
            Prover::Client => "dfs 1 join secret client proof",
            Prover::Server => "dfs 1 join secret server proof",
        };
        let mut hasher = blake3::Hasher::new_keyed(&self.0);
        hasher.update(label.as_bytes());
        hasher.update(binding);
        *hasher.finalize().as_bytes()
    }

    /// Checks a proof in constant time.
    pub fn accepts(&self, prover: Prover, binding: &[u8; 32], proof: &[u8; 32]) -> bool {
        blake3::Hash::from_bytes(self.prove(prover, binding)) == blake3::Hash::from_bytes(*proof)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn a_proof_holds_for_one_secret_side_and_connection() {
        let secret = JoinSecret::parse(TEXT).unwrap();
        let other = JoinSecret::parse(&TEXT.to_uppercase()).unwrap();
        let proof = secret.prove(Prover::Client, &[1; 32]);
        assert!(secret.accepts(Prover::Client, &[1; 32], &proof));
        assert!(!secret.accepts(Prover::Server, &[1; 32], &proof));
        assert!(!secret.accepts(Prover::Client, &[2; 32], &proof));
        assert!(!other.accepts(Prover::Client, &[1; 32], &proof));
    }

    #[test]
    fn surrounding_white_space_does_not_count() {
        let id = |text: &str| JoinSecret::parse(text).ok().map(|it| it.id());
        assert_eq!(id(&format!(" {TEXT}\n")), id(TEXT));
        assert_eq!(id(&format!("{}\n", &TEXT[1..])), None);
    }

    #[test]
    fn the_derived_values_are_stable() {
        let secret = JoinSecret::parse(TEXT).unwrap();
        let proofs = [Prover::Client, Prover::Server].map(|it| secret.prove(it, &[1; 32]));
        dfs_core::codec::golden::value("join-secret", &(secret.id(), secret.key(), proofs));
    }
}
