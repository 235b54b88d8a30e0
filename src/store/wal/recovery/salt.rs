//! A copy of the log's salt, stored next to the segments. Records cannot be recognized without the
//! salt, and the segment headers, which also contain it, take only one sector each. Used by
//! recovery.
//!
//! `log/salt` is a state file whose body is the salt (u64, little-endian).

use crate::state_file::{BodyBytes, StateFile};
use crate::wal::segment;
use dfs_core::error::{Code, Error, Result};
use dfs_env::Disk;
use std::path::Path;

const FILE: StateFile<u64> = StateFile {
    name: "salt",
    description: "the copy of the log's salt",
    magic: b"dfs-salt",
    body_bytes: BodyBytes::Fixed(8),
    encode: |salt| salt.to_le_bytes().to_vec(),
    decode: |body| body.try_into().ok().map(u64::from_le_bytes),
};

/// Reads the copy. Returns `None` if it is missing, corrupt or unreadable, since the headers may
/// suffice.
pub(super) async fn read(disk: &dyn Disk, dir: &Path) -> Result<Option<u64>> {
    FILE.read_if_intact(disk, dir).await
}

/// Creates or replaces the copy.
pub(super) async fn write(disk: &dyn Disk, dir: &Path, salt: u64) -> Result<()> {
    FILE.write(disk, dir, &salt).await
}

/// Determines the log's salt from the segment headers (`None`: corrupt) and the copy. Returns
/// `None` if no log exists.
///
/// # Errors
/// `corrupt` if no source has the salt, if the sources belong to different logs, or if there is a
/// copy but no segment.
pub(super) fn resolve(
    dir: &Path,
    headers: &[(u64, Option<u64>)],
    copy: Option<u64>,
) -> Result<Option<u64>> {
    let Some(salt) = headers.iter().find_map(|(_, salt)| *salt).or(copy) else {
        return if headers.is_empty() {
            Ok(None)
        } else {
            Err(unreadable(dir, headers.len()))
        };
    };
    if headers.is_empty() {
        return Err(corrupt("all segments of the log are missing", dir));
    }
    let is_foreign = |(_, found): &&(u64, Option<u64>)| found.is_some_and(|found| found != salt);
    if let Some((number, _)) = headers.iter().find(is_foreign) {
        let what = "this segment belongs to another log (the file was copied here)";
        return Err(corrupt(what, &segment::path(dir, *number)));
    }
    if copy.is_some_and(|copy| copy != salt) {
        let what = "the salt belongs to another log (the file or the segments were copied here)";
        return Err(corrupt(what, &FILE.path(dir)));
    }
    Ok(Some(salt))
}

fn corrupt(what: &str, path: &Path) -> Error {
    Error::corrupt(what).at(path.display()).hint(
        "restore the log directory to its previous state, or replace this node: remove it \
             from the cluster and join with an empty directory",
    )
}

fn unreadable(dir: &Path, segments: usize) -> Error {
    let what = format!(
        "the log cannot be read (the headers of all {segments} segments and the copy of the \
         salt are corrupt)"
    );
    Error::new(Code::Corrupt, what)
        .at(dir.display())
        .hint("replace this node: remove it from the cluster and join with an empty directory")
}
