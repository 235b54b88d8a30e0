//! The events of a search.

use dfs_core::error::Error;
use dfs_core::types::DfsPath;
use dfs_proto::{EntryInfo, FindPosition};

/// An event of a [`Search`](crate::Search).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FindStep {
    /// An entry that meets all conditions. A search from its position starts with this step.
    Match(DfsPath, EntryInfo),
    /// A part of the tree is missing from the result: the user may not list a directory, a shard
    /// is unavailable, or an entry is too deep to have a path. The search can continue.
    Failed(Box<Error>),
    /// Everything before this position is reported, and nothing else. The next step may wait.
    Progress(FindPosition),
}
