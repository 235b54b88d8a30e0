//! The `Replicas` component: the Raft replicas on this node.
//!
//! - `manager`: the registry of replicas; `lifecycle` starts and removes them.
//! - `activity`: which replicas are awake, and which ones a worker has to visit.
//! - `prefixes`: finds shards by path.
//! - `group`: one running group, which batches its proposals and reads.
//! - `state_machine`: applies committed entries to the store, and builds Raft snapshots.
//! - `network`: carries Raft messages and Raft snapshots between nodes.
//! - `disk`: flushes the metadata, purges the logs and monitors the free space.
//! - `metrics`: the instruments of all replicas.

pub(crate) mod activity;
pub(crate) mod disk;
pub(crate) mod group;
pub(crate) mod lifecycle;
pub(crate) mod manager;
pub(crate) mod metrics;
pub(crate) mod network;
pub(crate) mod prefixes;
pub(crate) mod state_machine;
