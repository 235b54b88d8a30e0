//! What a node reports about its records and chunks for `dfs fsck`.

use crate::read::info::FsckReport;
use dfs_core::types::{ChunkHash, LogIndex};
use serde::{Deserialize, Serialize};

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
