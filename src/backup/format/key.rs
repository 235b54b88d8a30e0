//! Pure: the key of an encrypted repository, and the text of its file.

use crate::format::values::Hex;
use zeroize::Zeroizing;

/// Starts a key file, so that no password or other file is mistaken for one.
const PREFIX: &str = "dfs-backup-key-1:";
const ID_CONTEXT: &str = "dfs backup 1 key id";

/// 256 random bits. They encrypt nothing themselves; all keys in use are derived from them.
#[derive(Clone)]
pub struct RepositoryKey(Zeroizing<[u8; 32]>);

impl RepositoryKey {
    /// Wraps bytes from the operating system's random generator.
    pub fn new(secret: [u8; 32]) -> RepositoryKey {
        RepositoryKey(Zeroizing::new(secret))
    }

    /// Parses the text of a key file.
    pub fn parse(text: &str) -> Option<RepositoryKey> {
        let secret = Hex::parse(text.trim().strip_prefix(PREFIX)?)?;
        Some(RepositoryKey::new(secret.0))
    }

    /// Returns the text of the key file.
    pub fn to_text(&self) -> Zeroizing<String> {
        Zeroizing::new(format!("{PREFIX}{}\n", Hex(*self.0)))
    }

    /// Returns the public id, which distinguishes a wrong key from corruption.
    pub fn id(&self) -> Hex<8> {
        let hash = blake3::derive_key(ID_CONTEXT, self.secret());
        Hex(*hash.first_chunk().expect("a hash has 32 bytes"))
    }

    pub(super) fn secret(&self) -> &[u8] {
        &self.0[..]
    }
}
