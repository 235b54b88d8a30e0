//! Tickets and proofs: the capabilities with which a client reads and writes content. Any node
//! issues and verifies them with a key that all nodes share. A chunk's hash alone grants nothing.

use crate::reply::Origin;
use dfs_core::types::{ChunkRange, FileVersion, Inode, Mac, Pages, ShardTime, UploadId};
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
