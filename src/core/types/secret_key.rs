//! Pure: the secret half of an access key.

use serde::{Deserialize, Serialize};

/// The secret of an access key, as its holder types it. It has no `Display`, its `Debug` shows
/// nothing, and a comparison takes the same time wherever two secrets differ.
#[derive(Clone, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SecretKey(String);

impl SecretKey {
    /// Wraps any text, which need not be a valid secret.
    pub fn new(text: impl Into<String>) -> SecretKey {
        SecretKey(text.into())
    }

    /// Returns the text, which must never be logged.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl PartialEq for SecretKey {
    fn eq(&self, other: &SecretKey) -> bool {
        // Hashes compare in constant time.
        blake3::hash(self.0.as_bytes()) == blake3::hash(other.0.as_bytes())
    }
}

impl Eq for SecretKey {}

impl std::fmt::Debug for SecretKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("SecretKey(..)")
    }
}
