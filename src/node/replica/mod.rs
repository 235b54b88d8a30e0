//! The `Replicas` component: the Raft replicas on this node.
//!
//! - `manager`: the registry of replicas; `lifecycle` and `new_shard` start and remove them.
//! - `handle`: one running group, with its `clock` and its `load`.
//! - `proposer`, `pipeline`, `reader`: batch the proposals and reads of a group.
//! - `state_machine`, `apply`: apply committed entries to the store.
//! - `transport`, `inbound`: send and receive Raft messages; `quiesce`: keeps idle groups quiet.
//! - `snapshot_transfer`, `spool`: send and receive Raft snapshots.
//! - `flush`: flushes the metadata and purges the logs; `space`: monitors free disk space.
//! - `reclaim`: returns the free pages of the databases to the file system.
//! - `recovery`: sets replicas aside and forces a sole voter, after a lost quorum.
//! - `suspects`: the groups in whose records a read found corruption.
//! - `metrics`: the instruments of all replicas.

pub(crate) mod apply;
pub(crate) mod clock;
pub(crate) mod flush;
pub(crate) mod handle;
mod inbound;
pub(crate) mod lifecycle;
mod load;
pub(crate) mod manager;
pub(crate) mod metrics;
pub(crate) mod new_shard;
pub(crate) mod pipeline;
pub(crate) mod proposer;
pub(crate) mod quiesce;
mod reader;
pub(crate) mod reclaim;
pub(crate) mod recovery;
pub(crate) mod snapshot_transfer;
pub(crate) mod space;
pub(crate) mod spool;
pub(crate) mod state_machine;
pub(crate) mod suspects;
pub(crate) mod transport;
