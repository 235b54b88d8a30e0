//! The state of a node's disk, as operators see it.

use serde::{Deserialize, Serialize};

/// The state of a data directory or a chunk directory. Append variants, never reorder.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DiskState {
    Healthy,
    /// It is healthy, and is receiving its share of the node's chunks.
    Rebalancing,
    /// It takes no new data.
    Full,
    /// It does not respond, and is used again once it does.
    Hung,
    /// Its chunks are moving to the node's other disks.
    Draining,
    /// It has no chunks left, and the node has closed its files there.
    Drained,
    Failed,
    /// It has failed because it is not mounted, or was erased.
    Missing,
}

impl DiskState {
    /// Returns the name that operators and scripts see.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Healthy => "healthy",
            Self::Rebalancing => "rebalancing",
            Self::Full => "full",
            Self::Hung => "hung",
            Self::Draining => "draining",
            Self::Drained => "drained",
            Self::Failed => "failed",
            Self::Missing => "missing",
        }
    }

    /// Returns whether the node has lost the disk's chunks.
    pub fn has_failed(self) -> bool {
        matches!(self, Self::Failed | Self::Missing)
    }
}
