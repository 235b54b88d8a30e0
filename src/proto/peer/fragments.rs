//! The parts of the messages with which nodes find, read and forward fragments.

use bytes::Bytes;
use dfs_core::types::Compression;
use serde::{Deserialize, Serialize};

/// Where a node has a fragment. It only orders reads, and may be out of date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FragmentPlace {
    /// Equal for the fragments of one disk.
    pub disk: u32,
    /// The pack and the offset in it; `None` for a file.
    pub record: Option<(u64, u64)>,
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
    /// Like [`ChunkCheck::Known`], for a caller that only plans a repair: the chunk is not pinned.
    IndexOnly,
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

/// What precedes the bytes of a fragment that one node reads from another.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FragmentHead {
    /// The number of bytes that follow. They are never compressed.
    pub len: u32,
    /// What the fragment's writer requested, which a copy inherits.
    pub compression: Compression,
    /// The encoded `FragmentTrailer`, which has the chunk's outboard; empty for a replica.
    pub trailer: Bytes,
}
