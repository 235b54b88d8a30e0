//! Tickets and proofs: the capabilities with which a client reads and writes content. Any node
//! issues and verifies them with a key that all nodes share. A chunk's hash alone grants nothing.

use crate::change::reply::Origin;
use dfs_core::types::{
    ChunkRange, DfsPath, Extension, FileId, FileVersion, Inode, Mac, Pages, ShardTime, UploadId,
};
use serde::{Deserialize, Serialize};

/// A node's statement that one user has a right until some time. The user is not part of the
/// message: the MAC covers the uid of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Signed<T> {
    pub right: T,
    /// In cluster time, which is the root group's time.
    pub expires: ShardTime,
    /// Identifies the daily key that made `mac`.
    pub key_epoch: u64,
    pub mac: Mac,
}

/// The right to read a range of a chunk, or any part of it, and to refer to it in a write. A user
/// gets it by reading a file that has the range, by sending the entire chunk, or for a chunk that
/// the user has already stored.
pub type Proof = Signed<ChunkRange>;

/// The right to send chunks for an upload.
pub type WriteTicket = Signed<UploadId>;

/// The right to list the extents of a file version and to pin it, whatever happens to its name.
pub type ReadTicket = Signed<VersionRef>;

/// Where the content of a file version is stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionRef {
    pub origin: Origin,
    pub inode: Inode,
    pub version: FileVersion,
    pub pages: Pages,
}

/// The right to have a [`ReadTicket`] renewed for as long as the user may read its file. It is a
/// node's record of where it last saw the file, so that another can check the permissions again.
///
/// `Resolve` returns it in the extensions of the file's attributes, to ordinary users only.
pub type RenewalTicket = Signed<OpenFile>;

impl Extension for RenewalTicket {
    const TAG: u16 = 100;
}

/// A file version that a user is reading.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OpenFile {
    pub content: VersionRef,
    pub id: FileId,
    /// The file's last known path.
    pub path: DfsPath,
    /// The state in which it had that path; `None`: it has been removed since.
    pub seen: Option<SeenAt>,
    /// It was the current version when it was opened.
    pub was_current: bool,
}

/// A state of the shard that had a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SeenAt {
    pub origin: Origin,
    /// The number of the path's components that led to the shard's root.
    pub root_depth: u16,
}
