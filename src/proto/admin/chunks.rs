//! The queries about the state of chunks: whether they are stored, offline or lost.

use crate::admin::status::{LOST_CHUNKS_MAX, LostFile};
use crate::read::ticket::{Proof, WriteTicket};
use dfs_core::codec;
use dfs_core::types::{ChunkHash, ChunkId, GroupId, NodeId};
use serde::{Deserialize, Serialize};

/// Chunks in one [`ChunkQuery::States`]. A slow disk finds that many within one attempt.
pub const CHUNK_STATES_MAX: usize = 1_024;

/// Whether a chunk can be read. No byte is verified, so a copy counts until it is found corrupt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkState {
    /// The nodes that respond have a replica, or k fragments.
    Stored,
    /// They have too little, and the other nodes have been silent so briefly that they may be
    /// restarting. Or repair is about to assemble the chunk from corrupt copies.
    Undecided,
    /// They have too little, and the other nodes are down.
    Offline,
    /// All nodes have responded, and they have too little.
    Lost,
}

/// A query about chunks. Any node serves it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkQuery {
    /// Returns the state of the chunk of each proof.
    States(#[serde(deserialize_with = "codec::at_most::<_, _, CHUNK_STATES_MAX>")] Vec<Proof>),
    /// Returns whether any chunk of the cluster is known to be lost, or may be offline.
    Damage,
    /// Asks the leader of a shard. Only for administrators.
    Losses(GroupId, LossQuery),
    /// Returns a ticket for sending chunks that are referenced already. Only for administrators.
    RepairTicket,
}

/// A query about the chunks that one shard references and that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LossQuery {
    /// Checks some references, from this hash on.
    Chunks(ChunkHash),
    /// Names the file versions that contain these chunks, as far as they fit in a response.
    Files(#[serde(deserialize_with = "codec::at_most::<_, _, LOST_CHUNKS_MAX>")] Vec<ChunkId>),
}

/// The response to a [`ChunkQuery`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChunkResponse {
    States(ChunkStates),
    Damage(bool),
    Losses(LossPage),
    /// Current versions first. The flag says that no version was left out.
    Files(Vec<LostFile>, bool),
    RepairTicket(WriteTicket),
}

/// The response to [`ChunkQuery::States`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkStates {
    /// In the order of the request.
    pub states: Vec<ChunkState>,
    /// The nodes that may have the offline and undecided chunks.
    pub silent: Vec<NodeId>,
}

/// The response to [`LossQuery::Chunks`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LossPage {
    pub chunks: Vec<UnreadableChunk>,
    /// Where the next page starts; `None`: this is the last.
    pub next: Option<ChunkHash>,
    /// On the last page, the shards below this one, including those that only snapshots need.
    pub children: Vec<GroupId>,
}

/// A referenced chunk that is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnreadableChunk {
    pub chunk: ChunkId,
    /// Its length in bytes.
    pub len: u32,
    pub state: ChunkState,
}

/// What one node knows about damage. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum NodeDamage {
    /// It has all chunks that belong on it.
    None,
    /// It has corrupt copies, or has not counted its chunks since its start, the failure of a disk
    /// or a ring change.
    MayLackCopies,
    /// It knows of a chunk that cannot be read.
    Unreadable,
}
