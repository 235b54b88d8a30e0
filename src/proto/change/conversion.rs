//! The conversion of cold files, which `dfs policy set --after` asks for.

use dfs_core::limits::PATH_BYTES_MAX;
use dfs_core::types::{ColdPolicy, DfsPath, Extension, WallTime};
use serde::{Deserialize, Serialize};

/// A directory whose own policy has cold files converted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ColdDir {
    pub path: DfsPath,
    pub policy: ColdPolicy,
    /// `None`: no run has saved anything under this policy.
    pub record: Option<ConversionRecord>,
}

/// The extension field of such a directory that holds its latest run. A change of the policy drops it.
/// It only saves work: two runs at once are safe, because each rewrite is conditional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversionRecord {
    /// When it was written.
    pub at: WallTime,
    /// Where the run continues, as a path relative to the directory. `None`: it is complete.
    pub position: Option<String>,
    /// Why the unfinished run waits. `None`: it does not.
    pub pause: Option<String>,
    pub counts: ConversionCounts,
    /// The first error that the run has counted as failed.
    pub failure: Option<String>,
    /// The files that all runs have converted, including this one.
    pub total_files: u64,
    /// Their bytes, as in [`ConversionCounts::bytes`].
    pub total_bytes: u64,
}

impl ConversionRecord {
    /// Bounds its encoding: the longest path, and two errors of a few lines.
    pub const BYTES_MAX: usize = PATH_BYTES_MAX + 4_096;
}

impl Extension for ConversionRecord {
    const TAG: u16 = 72;
}

/// What one run has done. The next run tries again what this one has left.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConversionCounts {
    /// The entries that its search has read.
    pub scanned: u64,
    pub converted: u64,
    /// The bytes of the new chunks, without their redundancy.
    pub bytes: u64,
    /// Files with a lock, a retention or a legal hold.
    pub locked: u64,
    /// Files whose content a snapshot holds, so that converting them would only add space.
    pub in_snapshots: u64,
    /// Files that a writer has changed, moved or removed meanwhile.
    pub conflicts: u64,
    /// Files and directories with an error.
    pub failed: u64,
}

impl ConversionCounts {
    /// Adds the counts of a later part of the run.
    pub fn add(&mut self, other: ConversionCounts) {
        self.scanned = self.scanned.saturating_add(other.scanned);
        self.converted = self.converted.saturating_add(other.converted);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.locked = self.locked.saturating_add(other.locked);
        self.in_snapshots = self.in_snapshots.saturating_add(other.in_snapshots);
        self.conflicts = self.conflicts.saturating_add(other.conflicts);
        self.failed = self.failed.saturating_add(other.failed);
    }
}
