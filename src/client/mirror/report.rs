//! The options and the result of a mirror's run.

use crate::transfer::report::TreeReport;
use crate::tree::verbs::apply::ApplyOptions;
use dfs_core::types::Name;

/// Options for [`Snapshots::mirror`](crate::Snapshots::mirror).
#[derive(Clone, Debug)]
pub struct MirrorOptions {
    /// How many of the mirror's snapshots the target keeps. Default: 2; 0 counts as 1.
    pub keep: usize,
    /// Overwrites a changed or foreign target, after taking a snapshot of it. Default: false.
    pub force: bool,
    /// How the changes are applied.
    pub apply: ApplyOptions,
}

impl Default for MirrorOptions {
    fn default() -> Self {
        MirrorOptions {
            keep: 2,
            force: false,
            apply: ApplyOptions::default(),
        }
    }
}

/// The result of one run of a mirror.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MirrorReport {
    /// What was changed in the target, and how many entries could not be.
    pub changes: TreeReport,
    /// The snapshot that both sides have now. `None` in a dry run, and if any entry has failed.
    pub snapshot: Option<Name>,
    /// The snapshot that both sides had before. `None` in the first run.
    pub base: Option<Name>,
    /// The target's snapshot after a run in which entries have failed.
    pub partial_snapshot: Option<Name>,
    /// The target's snapshot of the state that `force` has overwritten.
    pub saved_as: Option<Name>,
}

impl MirrorReport {
    /// Adds the changes of one pass over the target, and returns whether it was complete. Each pass
    /// retries what has failed before, so only the failures of the last one count.
    pub(super) fn add_pass(&mut self, mut pass: TreeReport) -> bool {
        let earlier = &self.changes;
        pass.copied += earlier.copied;
        pass.deleted += earlier.deleted;
        pass.updated += earlier.updated;
        pass.created_dirs += earlier.created_dirs;
        pass.renamed += earlier.renamed;
        pass.transferred_bytes += earlier.transferred_bytes;
        pass.reused_bytes += earlier.reused_bytes;
        pass.not_kept += earlier.not_kept;
        self.changes = pass;
        self.changes.failures() == 0
    }
}
