//! The `Repair` component: background work that keeps this node's data intact.
//!
//! - `component`: the component's state.
//! - `backfill`: keeps on this node the fragments that belong here; `progress` has its counters, and
//!   `topology` what a scan depends on.
//! - `consistency`: compares the replicas of each group; `consistency_state` has what it has found.
//! - `damage`: whether the cluster has unreadable chunks, and which.
//! - `disks`: checks, replaces and drains the chunk disks.
//! - `gc`: deletes unreferenced chunks; `all_shards` finds them, and `stall` notices if that fails.
//! - `references`: the shard leader's side of backfill and garbage collection; `shared_pages` keeps
//!   its scans for other nodes.
//! - `space`: counts what uses the space of the cluster.
//! - `scrub`: verifies all stored chunks and records; `scrub_jobs` has its schedule.
//! - `records`, `log`: repair a replica's corrupt records and its corrupt log.

mod all_shards;
pub(crate) mod backfill;
pub(crate) mod component;
pub(crate) mod consistency;
mod consistency_state;
mod damage;
pub(crate) mod disks;
pub(crate) mod gc;
pub(crate) mod log;
mod progress;
pub(crate) mod records;
mod reference_filter;
mod references;
pub(crate) mod scrub;
mod scrub_jobs;
mod shared_pages;
pub(crate) mod space;
mod stall;
mod topology;
