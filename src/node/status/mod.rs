//! The `Status` component: node heartbeats, cluster health, fsck and metrics.
//!
//! - `component`: the component's state.
//! - `report`: builds this node's heartbeat; `heartbeat`: sends it and applies the response.
//! - `health`, `members`: the state of the cluster and of its nodes, for operators; `observe`
//!   collects it.
//! - `redundancy`: how many failures the cluster survives now.
//! - `fsck`: checks a shard's records and chunks; `chunk_files` names the files of its findings.
//! - `metrics`: counters in the Prometheus text format.

mod chunk_files;
pub(crate) mod component;
mod export;
mod fsck;
mod health;
pub(crate) mod heartbeat;
mod members;
mod metrics;
mod observe;
mod redundancy;
mod report;
