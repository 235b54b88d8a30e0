//! Pure: whether the operating system encrypts a local directory.

use serde::{Deserialize, Serialize};

/// What encrypts a local directory. Append variants, never reorder: nodes send it to `dfs doctor`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Encryption {
    /// Every path from its file system to a disk passes through dm-crypt.
    DmCrypt,
    /// It has an fscrypt policy.
    Fscrypt,
    /// Its data reaches the block device with this name unencrypted.
    Absent(String),
    /// Why the kernel's tables do not tell.
    Unknown(String),
}
