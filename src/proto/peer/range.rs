//! The change of a name range that a node asks of a shard's leader.

use dfs_core::types::{DfsPath, GroupId, Name};
use serde::{Deserialize, Serialize};

/// A change of the name ranges of a shard's root directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeChange {
    /// Splits off the names of this directory from this one on.
    Split(DfsPath, Name),
    /// Merges this child.
    Merge { range: GroupId, require_empty: bool },
}
