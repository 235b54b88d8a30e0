//! What a node reports about its records and chunks for `dfs fsck`.

use crate::read::info::FsckReport;
use dfs_core::types::{ChunkHash, LogIndex};
use serde::{Deserialize, Serialize};

/// The result of checking all records of one replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckedRecords {
    /// The last entry applied to the records.
    pub applied: LogIndex,
    pub report: FsckReport,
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
