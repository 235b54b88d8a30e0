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
    /// At most this many milliseconds stale.
    Bounded(u64),
    /// Served by any replica. Stale reads of a shard are monotonic for each client.
    Stale,
    /// Served by any replica that has applied at least this index. A client sends this for `Stale`.
    Since(ShardIndex),
}

/// The applied index of a shard. Replicas at the same index have the same records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardIndex {
    pub shard: GroupId,
    /// Index of the last applied log entry; 0 if there is none.
    pub index: LogIndex,
}
