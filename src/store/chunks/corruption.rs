//! Describes corrupt and unreadable chunk copies, and turns them into errors.

use crate::retry::is_corruption;
use dfs_core::error::{Code, Error};
use dfs_core::types::{ChunkHash, FragmentId};
use std::path::{Path, PathBuf};

/// A position on disk that does not hold the expected bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Corruption {
    pub path: PathBuf,
    /// Byte offset in the file.
    pub offset: u64,
    pub reason: String,
}

/// Builds the error for a store file that cannot be opened. Missing permissions and file system
/// corruption become `unavailable`: the request itself is valid, and other nodes have the data.
pub(super) fn open_error(verb: &'static str, path: &Path, e: &std::io::Error) -> Error {
    let error = Error::io(verb, path, e);
    let hint = match error.code {
        Code::Denied => "give the node's user permission to read its data directory",
        _ if is_corruption(e) => "run fsck on the file system",
        _ => return error,
    };
    Error {
        code: Code::Unavailable,
        ..error
    }
    .hint(hint)
}

/// Checks the hash of received bytes.
pub(super) fn ensure_hash_matches(found: ChunkHash, declared: ChunkHash) -> Result<(), Error> {
    if found == declared {
        return Ok(());
    }
    Err(Error::corrupt(format!(
        "the received bytes have the hash {found}, not the declared {declared}"
    )))
}

impl Corruption {
    pub fn new(path: &Path, offset: u64, reason: impl Into<String>) -> Corruption {
        Corruption {
            path: path.to_owned(),
            offset,
            reason: reason.into(),
        }
    }

    pub fn into_error(self, id: FragmentId) -> Error {
        Error::corrupt(format!(
            "chunk {id} is corrupt at byte {} ({})",
            self.offset, self.reason
        ))
        .at(self.path.display())
        .hint("this copy is out of use, and is replaced if another node has an intact one")
    }
}

/// Why a chunk could not be read.
pub(super) enum ReadFailure {
    /// The file does not exist: it was compacted, removed or lost.
    Missing,
    Corrupt(Corruption),
    Other(Error),
}

impl From<Corruption> for ReadFailure {
    fn from(corruption: Corruption) -> ReadFailure {
        ReadFailure::Corrupt(corruption)
    }
}
