//! The metadata of all replicas on a node: memtables on top of a KV engine.
//!
//! Applying an entry changes only the active memtable, since the entry is already durable in the
//! log of a majority. Periodically, a **flush** writes the changes of all groups to the engine in
//! one synced transaction, together with each group's applied position. Called by `node` (publish,
//! read, flush); handles keyspaces and bytes without interpreting them.
//!
//! ```text
//! publish ─► active memtable ──freeze──► frozen memtable ──flush──► engine (LMDB)
//!                  ▲                           ▲                       ▲
//!                  └─────────── a read view merges all three ──────────┘
//! ```
//!
//! # Files
//! - `store`: [`MetaStore`] with its state, publishing and opening read views. `flush`, `lifecycle`
//!   (adding and removing replicas), `keyspaces` (installing Raft snapshots, deleting unused
//!   records) and `repair` add methods to it.
//! - `memtable`, `arena`, `index`: the multi-version map, its records and their order.
//! - `view`: reads that merge the memtables with the engine.
//! - `runs`: the layout of the replicas' records in the engine.
//! - `keys`, `node_rows`, `replicas`, `keyspace_rows`: the keys and rows in the engine.
//! - [`snapshot`]: the Raft snapshot file.
//!
//! # Invariants
//! 1. A flush writes the state of all groups as of one instant between publishes. It commits only
//!    after the local log has synced every entry that it covers.
//! 2. There is at most one active and one frozen memtable. If the active one reaches its limit
//!    during a flush, [`MetaStore::is_full`] returns true and proposals are rejected as busy. At
//!    twice the limit, applying committed entries waits too.
//! 3. A read view sees exactly the publishes up to its sequence number, however long it lives. It
//!    captures the memtables, the engine transaction and the sequence number under one lock, and a
//!    version that an open view can see is never discarded.
//! 4. The applied position of a group in the engine always matches its records there.
//!
//! # Keys in the engine
//! `keyspace u32 big-endian, key`. Each value ends in a checksum, which also covers the key without
//! its keyspace. The records of replicas are in sorted runs. Keyspace 0 holds the node's own records,
//! each as a row of the engine:
//!
//! | key | value |
//! |---|---|
//! | 01, group u64 | the replica record of a group ([`ReplicaRecord`]) |
//! | 02, keyspace u32 | why a keyspace without a replica has records |
//! | 03, group u64 | tombstone: the highest replica id removed from this node |
//! | 04, group u64 | the keyspace of a replica's subtree, if it is not the replica's own |
//! | 05, keyspace u32, inode u64 | a part of a keyspace that is queued for removal |
//! | 06 | the manifest of the sorted runs |

mod arena;
mod flush;
mod index;
mod keys;
mod keyspace_rows;
mod keyspaces;
mod lifecycle;
mod memtable;
mod node_rows;
mod repair;
mod replicas;
mod runs;
pub mod snapshot;
#[cfg(test)]
mod split_tests;
mod store;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;
mod view;

pub use flush::FlushStats;
pub use keyspaces::{StagedKeyspace, TreeKeys};
pub use repair::CorruptRecord;
pub use replicas::{
    ReplicaApplyState, ReplicaKeyspaces, ReplicaRecord, StoredReplica, TREE_TABLES,
};
pub use runs::MergeBacklog;
pub use store::{FlushOptions, MetaStore, SplitChild};
pub use view::ReadView;
