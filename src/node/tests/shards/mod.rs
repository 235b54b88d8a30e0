//! A node with several shards.

mod access;
mod busy;
mod cross_shard;
mod delegations;
mod depth_limit;
mod division;
mod feature_levels;
mod in_doubt;
mod leases;
mod many;
mod objects;
mod posix;
mod ranges;
mod snapshot_reads;
mod snapshots;
mod speculation;
mod split;
mod trash;
