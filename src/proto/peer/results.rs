//! The results of the searches and checks that one node asks of another.

use crate::read::info::FsckReport;
use dfs_core::types::{ChunkHash, FragmentId, GroupId, LogIndex, ReplicaId};
use serde::{Deserialize, Serialize};

/// One page of the chunks that shards reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReferencePage {
    /// The fragments that belong on the requester, with the lengths of their chunks.
    pub chunks: Vec<(FragmentId, u32)>,
    /// Cursor for the next request; `None`: the listing is complete.
    pub next: Option<ChunkHash>,
    /// See [`crate::PeerResponse::Assigned`].
    pub colocated: Vec<(GroupId, u64)>,
}

/// One shard's part in a search for something that the shard had at an [`crate::Origin`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SearchStep<T> {
    pub found: Option<T>,
    /// If nothing was found: the shards that were split off after the origin's revision.
    pub splits: Vec<GroupId>,
}

/// The end of a replica's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEnd {
    pub replica: ReplicaId,
    /// False: this log may have a torn tail too.
    pub certain: bool,
    /// Term of the replica's vote; 0 if it has none.
    pub vote_term: u64,
    /// Term, leader and index of the last entry; zeros if there is none.
    pub last: (u64, u64, LogIndex),
}

/// The result of checking all records of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedRecords {
    /// The last entry applied to the records.
    pub applied: LogIndex,
    /// Hash of the state, equal on replicas with the same applied index. 0: too corrupt to compute.
    pub state: u64,
    pub report: FsckReport,
}

impl CheckedRecords {
    /// Returns true if both have the same applied index but different states. An unknown state hash
    /// does not count as different.
    pub fn differs(&self, other: &CheckedRecords) -> bool {
        let both_known = self.state != 0 && other.state != 0;
        both_known && self.applied == other.applied && self.state != other.state
    }
}

/// The result of verifying one batch of a node's chunks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedChunks {
    /// Number of chunks read.
    pub chunks: u64,
    pub bytes: u64,
    pub problems: Vec<String>,
    /// Cursor for the next batch; `None`: this was the last one.
    pub next: Option<ChunkHash>,
}

/// How thoroughly a node checks that it has a chunk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkCheck {
    /// The chunk is known to the store and not marked corrupt.
    Known,
    /// In addition, a large chunk's file exists and has the right length.
    Present,
    /// In addition, a small chunk is read and verified.
    Read,
    /// Like [`ChunkCheck::Present`], for a caller that only counts copies: the chunk is not pinned.
    CountOnly,
}

/// One frame of the response to `PeerRequest::RelayFragment`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RelayReport {
    /// The relay has received all bytes. This report comes first.
    Received,
    /// The relay's copy is verified and durable.
    Stored,
    /// The next node's copy is verified and durable. If that write fails, this report is left out.
    NextStored,
}
