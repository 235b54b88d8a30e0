//! Pure: the file `config`, which marks a repository. It depends only on the key, so two first
//! backups with the same key write the same bytes.

use crate::format::key::RepositoryKey;
use crate::format::values::Hex;
use dfs_core::error::{Code, Error, Result};
use serde::{Deserialize, Serialize};

/// The file's name.
pub const NAME: &str = "config";
/// No more of the file is read.
pub const BYTES_MAX: u64 = 4_096;
/// Format 2 adds histories, whose blobs a prune of format 1 would delete.
const VERSION: u32 = 2;

#[derive(Serialize, Deserialize)]
struct RepositoryConfig {
    dfs_backup_format: u32,
    /// `None`: the repository is not encrypted.
    key_id: Option<Hex<8>>,
}

/// Returns the file of a new repository.
pub fn encode(key: Option<&RepositoryKey>) -> Vec<u8> {
    let config = RepositoryConfig {
        dfs_backup_format: VERSION,
        key_id: key.map(RepositoryKey::id),
    };
    let mut json = serde_json::to_vec(&config).expect("encoding to memory cannot fail");
    json.push(b'\n');
    json
}

/// Checks that this build can use the repository with this key. The file never decides whether data
/// is encrypted, because the storage could forge it.
///
/// # Errors
/// `denied` for a missing, wrong or unexpected key; `failed` for a newer format; otherwise `corrupt`.
pub fn check(json: &[u8], key: Option<&RepositoryKey>) -> Result<()> {
    let config: RepositoryConfig =
        serde_json::from_slice(json).map_err(|error| lost(&error.to_string(), key))?;
    if !(1..=VERSION).contains(&config.dfs_backup_format) {
        let format = config.dfs_backup_format;
        let message =
            format!("the repository has format {format}, and this dfs reads 1 to {VERSION}");
        return Err(Error::failed(message).hint("use a newer dfs"));
    }
    let denied = |message: String, hint: &str| Err(Error::new(Code::Denied, message).hint(hint));
    match (config.key_id, key.map(RepositoryKey::id)) {
        (Some(needed), None) => denied(
            format!("the repository is encrypted (with key {needed})"),
            "pass its key with --key-file or DFS_BACKUP_KEY_FILE",
        ),
        (Some(needed), Some(given)) if needed != given => denied(
            format!("wrong key (the repository needs key {needed}, not {given})"),
            "pass the key file of its first backup",
        ),
        (None, Some(_)) => denied(
            "a key was given, but the repository is not encrypted".into(),
            "use a new repository for encrypted backups, or leave out the key if this one never had one",
        ),
        _ => Ok(()),
    }
}

/// Returns the error for a missing or malformed file, which says how to write it again.
pub fn lost(cause: &str, key: Option<&RepositoryKey>) -> Error {
    let expected = encode(key);
    let expected = String::from_utf8_lossy(expected.trim_ascii_end());
    Error::corrupt(format!(
        "cannot read the repository's file `config` ({cause})"
    ))
    .hint(format!(
        "if this is a dfs repository and the key is right, write {expected} to it"
    ))
}
