//! What a node reports about its copies of a chunk that has too few intact ones.

use bytes::Bytes;
use dfs_core::types::Compression;
use serde::{Deserialize, Serialize};

/// One replica or fragment of which something can be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InspectedCopy {
    /// The fragment's index; 0 for a replica.
    pub index: u8,
    /// Bytes of the entire chunk.
    pub chunk_len: u32,
    /// What the copy's writer requested.
    pub compression: Compression,
    pub condition: CopyCondition,
}

/// What is left of a copy.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyCondition {
    /// No corruption is known. The copy was not read.
    NotQuarantined,
    /// The numbers of the fragment's groups that fail their verification. The others can be read.
    CorruptGroups(Vec<u32>),
    /// All bytes of a small replica that has no outboard to locate its corruption.
    Unverified(Bytes),
}
