//! The options of a tree walk.

use crate::transfer::exclude::Excludes;
use dfs_core::types::{Name, ReadLevel};
use dfs_proto::EntryInfo;

/// Sorts the entries of one directory.
pub type SortEntries = fn(&mut [(Name, EntryInfo)]);

/// Options for [`Fs::walk`](crate::Fs::walk).
#[derive(Clone, Debug, Default)]
pub struct WalkOptions {
    /// Includes the attributes of each entry; otherwise only its inode and kind.
    pub attrs: bool,
    /// How fresh the metadata must be. Default: linearizable.
    pub level: ReadLevel,
    /// Reads each page only when the walk reaches it, instead of up to five seconds earlier.
    /// Required if the caller's own changes decide what a later page shows.
    pub on_demand: bool,
    /// Directories this many levels below the root count as empty. `None`: no limit.
    pub depth_max: Option<usize>,
    /// The entries to leave out, with everything below them.
    pub excludes: Excludes,
    /// The order within a directory, which is then one page of any size. `None`: by name.
    pub sort: Option<SortEntries>,
}

impl WalkOptions {
    /// Returns whether a directory that is `depth` levels below the root is listed.
    pub(super) fn lists_depth(&self, depth: usize) -> bool {
        self.depth_max.is_none_or(|depth_max| depth < depth_max)
    }
}
