//! Tests of several shards.
//!
//! - `shard_set`: shards whose replicas differ in whether they share a keyspace.
//! - `coordinator`: runs the protocols in steps, as a node does.
//! - `comparison`: random histories, against one shard that has the entire tree.
//! - `leases::model`: random histories with locks, against a map of paths.
//! - `history`: snapshots, against the live tree of their moment.
//! - `ranges`: directories that are divided by name range.
//! - `scan`: listings in S3's order, against a sorted map of keys.
//! - `find`: searches, against a walk by listings.

mod access;
mod atomic_batch;
mod comparison;
mod coordinator;
mod find;
pub mod history;
mod leases;
mod lookup;
mod merge;
mod objects;
mod path_limits;
mod posix;
mod quotas;
mod ranges;
mod reattachment;
mod recovery;
mod rename;
mod scan;
pub mod shard_set;
mod snapshot_home;
mod split;
mod watch;
