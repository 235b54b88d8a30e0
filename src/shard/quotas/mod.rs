//! Quotas of directories and users. `docs/design/metadata/quotas.md` describes the design.
//!
//! `state::entries` notes each change of usage in the write batch, and keeps the counters of owners.
//!
//! - `enforce`: the one check, which follows each operation.
//! - `boundary`: moves usage between this shard and the others in a split or merge.
//! - `tasks`: applies what the leader has learned from the root group, or has counted.
//! - `history`: measures the trash and old versions, and selects what to evict.
//! - `survey`: what the leader reads to report the usage.

pub(crate) mod boundary;
pub(crate) mod enforce;
mod history;
pub(crate) mod survey;
pub(crate) mod tasks;

pub use history::review_history;
pub use survey::{DirUsage, ShardTotals, Survey, correction, survey};
