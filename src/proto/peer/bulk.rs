//! The messages between nodes that concern many shards or many nodes at once. Append variants, never
//! reorder.

use crate::admin::load::{Busiest, TopQuery};
use crate::cluster::heartbeat::{LocationCursor, LocationDelta, NodeHeartbeat};
use dfs_core::codec;
use dfs_core::limits::HAVE_HASHES_MAX;
use dfs_core::types::{ChunkHash, ChunkId, Epoch, FragmentId, GroupId, NodeId};
use serde::{Deserialize, Serialize};

/// Chunks in one query of garbage collection.
pub const GC_QUERY_CHUNKS_MAX: usize = 8 * HAVE_HASHES_MAX;
/// Shards in one such query: ten times the replicas that automatic splits give a node.
pub const GC_QUERY_SHARDS_MAX: usize = 10_000;

/// A request from one node to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BulkRequest {
    /// A coalesced heartbeat that names its groups by the XOR of their hashes.
    CoalescedDigest { digest: u128 },
    /// Like `ReferencedChunks` and then `ChildShards`, for those shards that the receiver leads.
    ReferencedInShards {
        #[serde(deserialize_with = "codec::at_most::<_, _, GC_QUERY_SHARDS_MAX>")]
        shards: Vec<GroupId>,
        #[serde(deserialize_with = "codec::at_most::<_, _, GC_QUERY_CHUNKS_MAX>")]
        chunks: Vec<ChunkId>,
    },
    /// Lists the referenced fragments that belong on the sender, in hash order, starting at `from`.
    /// Also covers all other shards that the receiver leads in the same keyspace, because the scan
    /// reads their references anyway. Sent to the group's leader.
    ListAssigned {
        group: GroupId,
        from: ChunkHash,
        /// References in a page. A response joins pages until it has half as many fragments.
        limit: u32,
        epoch: Epoch,
        /// The receiver may reuse a scan for another node that began at most this long ago.
        age_ms: u64,
    },
    /// Returns the group locations that have changed since a cursor. Sent to the root leader.
    LocationsSince { cursor: LocationCursor },
    /// Returns a page of the latest heartbeats, from this node on. Sent to the root leader.
    HeartbeatsFrom { first: NodeId },
    /// Counts the requests of the receiver's clients for a while.
    SampleLoad(TopQuery),
}

/// The response to a [`BulkRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum BulkResponse {
    /// Whether the responder's quiesced followers of the sender have the same digest.
    DigestMatches(bool),
    References(ShardReferences),
    Assigned(ReferencePage),
    Locations(LocationDelta),
    /// The heartbeats with their ages in milliseconds, and the first node of the next page.
    Heartbeats(Vec<(NodeId, u64, NodeHeartbeat)>, Option<NodeId>),
    Load(Box<Busiest>),
}

/// What some shards have responded to a query of garbage collection.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardReferences {
    /// For each chunk, whether any of them references it.
    pub referenced: Vec<bool>,
    /// Each of these shards with its children, including those in transit.
    pub responded: Vec<(GroupId, Vec<GroupId>)>,
}

/// One page of the chunks that shards reference.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReferencePage {
    /// The fragments that belong on the requester, with the lengths of their chunks.
    pub chunks: Vec<(FragmentId, u32)>,
    /// Cursor for the next request; `None`: the listing is complete.
    pub next: Option<ChunkHash>,
    /// The other shards covered, with the terms in which the responder leads them. A shard that
    /// appears with the same term in every response, from first to last, was listed completely.
    pub colocated: Vec<(GroupId, u64)>,
}
