//! The state of an expanded lock: an owner that keeps locking a delegated file locks all of it once, and
//! then sets its ranges without requests. Lustre expands its extent locks in the same way.
//!
//! 1. The shard always has at least the owner's ranges, so exclusion never depends on the delegation.
//! 2. Only a new lease is expanded, so a delayed `Shrink` cannot undo a later change.
//! 3. From the first `Shrink` on, the ranges do not change until one has an outcome.

use crate::delegation::DelegationGuard;
use dfs_core::types::DfsPath;
use dfs_proto::{ByteRange, LeaseOp, RangeMode};
use std::time::Duration;

/// Changes in a row after which an owner tries to expand, which costs two more.
const CHANGES_MIN: u32 = 16;
/// A longer pause ends the row, and an expanded lock. So a client that dies while it is idle leaves only
/// the locks that its programs hold.
pub(super) const PAUSE_MAX: Duration = Duration::from_millis(500);

/// An owner's recent changes of its ranges.
#[derive(Default)]
pub(super) struct Activity {
    changes: u32,
    has_exclusive: bool,
    /// When a pause will have ended the row, by the client's clock.
    pub idle_at: Duration,
}

/// What an owner holds within its expanded lock.
pub(super) struct Expansion {
    mode: RangeMode,
    ranges: Vec<(ByteRange, RangeMode)>,
    is_shrinking: bool,
    delegation: DelegationGuard,
}

impl Activity {
    pub fn count(&mut self, mode: Option<RangeMode>, now: Duration) {
        if now >= self.idle_at {
            *self = Activity::default();
        }
        self.changes = self.changes.saturating_add(1);
        self.has_exclusive |= mode == Some(RangeMode::Exclusive);
        self.idle_at = now + PAUSE_MAX;
    }

    /// Returns the mode in which to expand, if that is due, and starts a new row.
    pub fn take_due(&mut self, now: Duration) -> Option<RangeMode> {
        if self.changes < CHANGES_MIN || now >= self.idle_at {
            return None;
        }
        self.changes = 0;
        Some(if std::mem::take(&mut self.has_exclusive) {
            RangeMode::Exclusive
        } else {
            RangeMode::Shared
        })
    }
}

impl Expansion {
    pub fn new(mode: RangeMode, delegation: DelegationGuard) -> Expansion {
        Expansion {
            mode,
            ranges: Vec::new(),
            is_shrinking: false,
            delegation,
        }
    }

    pub fn is_unused(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Locks or unlocks a range of the file at `path`. Returns false if that needs the shard.
    pub fn try_set(&mut self, path: &DfsPath, range: ByteRange, mode: Option<RangeMode>) -> bool {
        let is_allowed = !self.is_shrinking
            && self.mode.covers(range, mode.unwrap_or(RangeMode::Shared))
            // A change can cut one range into three.
            && self.ranges.len() + 2 <= LeaseOp::SHRINK_RANGES_MAX
            && self.delegation.try_use(path);
        if is_allowed {
            range.set_in(&mut self.ranges, mode);
        }
        is_allowed
    }

    /// Returns the ranges, which no longer change (invariant 3).
    pub fn start_shrinking(&mut self) -> Vec<(ByteRange, RangeMode)> {
        self.is_shrinking = true;
        self.ranges.clone()
    }
}

/// Returns the least lock that includes all of these sorted ones.
pub(super) fn span_of(ranges: &[(ByteRange, RangeMode)]) -> Option<(ByteRange, RangeMode)> {
    let (first, mode) = *ranges.first()?;
    let end = ranges.last()?.0.end;
    let exclusive = ranges.iter().find(|it| it.1 == RangeMode::Exclusive);
    Some((
        ByteRange { end, ..first },
        exclusive.map_or(mode, |it| it.1),
    ))
}
