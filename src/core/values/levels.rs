//! How durable a write and how fresh a read must be.

use crate::values::ids::{GroupId, LogIndex};
use serde::{Deserialize, Serialize};

/// How many copies of a chunk must be durable before the write is acknowledged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Ack {
    One,
    /// One more than the node failures that the cluster tolerates, in at least two failure domains.
    #[default]
    Quorum,
    /// All copies that can currently be written.
    All,
}

/// How fresh a read must be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadLevel {
    #[default]
    Linearizable,
    /// Linearizable, served by a follower.
    Follower,
    /// At most this many milliseconds stale, and monotonic like `Stale`. A node that receives this
    /// level serves it as `Follower`, since it cannot tell what the client has seen.
    Bounded(u64),
    /// Served by any replica. Stale reads of a shard are monotonic for each client.
    Stale,
    /// Served by any replica that has applied at least this index. A client sends this for `Stale`.
    Since(ShardIndex),
    /// At most `ms` milliseconds stale, and served by a replica that has applied at least `since`.
    /// A client sends this for `Bounded`.
    BoundedSince { ms: u64, since: ShardIndex },
}

impl ReadLevel {
    /// Returns the name of the level as a user chooses it, without its bound.
    pub fn name(self) -> &'static str {
        match self {
            ReadLevel::Linearizable => "linearizable",
            ReadLevel::Follower => "follower",
            ReadLevel::Bounded(_) | ReadLevel::BoundedSince { .. } => "bounded",
            ReadLevel::Stale | ReadLevel::Since(_) => "stale",
        }
    }

    /// Returns the index that the serving replica must have applied, if the level has one.
    pub fn since(self) -> Option<ShardIndex> {
        match self {
            ReadLevel::Since(since) | ReadLevel::BoundedSince { since, .. } => Some(since),
            _ => None,
        }
    }
}

/// The applied index of a shard. Replicas at the same index have the same records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardIndex {
    pub shard: GroupId,
    /// Index of the last applied log entry; 0 if there is none.
    pub index: LogIndex,
}
