//! The life cycle of a shard.
//!
//! - `split`: creates a shard; `reconcile`: corrects the counters afterwards.
//! - `merge`: returns a shard's records to its parent.
//! - `destroy`: ends a shard whose directory was purged.

mod destroy;
pub(crate) mod merge;
pub(crate) mod reconcile;
pub(crate) mod split;
