//! What operations on the settings of a directory carry besides a policy.

use dfs_core::types::{Extension, WallTime};
use serde::{Deserialize, Serialize};

/// Lets a [`Mutation`](crate::Mutation) set a redundancy that survives fewer failures than the
/// cluster does. Only the shard's leader reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AllowLowerTolerance;

impl Extension for AllowLowerTolerance {
    const TAG: u16 = 131;
}

/// The extension field of a bucket by which gateways share the runs of its lifecycle rules. A change of
/// the rules drops it. It only saves work: two runs at once are safe, because their deletes are conditional.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LifecycleRecord {
    /// When it was written.
    pub at: WallTime,
    /// A random number that names the unfinished run; 0: there is none.
    pub holder: u64,
    /// All keys before it are done.
    pub position: Vec<u8>,
    /// The first error of the latest run that had one. A complete run without errors clears it.
    pub failure: Option<String>,
    /// The unfinished run has had an error.
    pub is_failing: bool,
}

impl LifecycleRecord {
    /// Bounds `position` and `failure` together: the longest path, and a few lines of text.
    pub const BYTES_MAX: usize = dfs_core::limits::PATH_BYTES_MAX + 2_048;
}

impl Extension for LifecycleRecord {
    const TAG: u16 = 71;
}
