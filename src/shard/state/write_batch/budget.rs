//! Pure: the work budget, to which a write batch charges every record that it reads or stages.
//! `docs/design/cluster/request-bounds.md` has the rules.
//!
//! 1. The charges are the same on every replica. Each budget starts as if all caches were empty,
//!    except for the paths that earlier requests of its log entry have resolved. Reads that only
//!    some replicas make are [`uncharged`](WriteBatch::uncharged).
//! 2. Work that is rolled back stays charged.
//! 3. Reads fail only inside [`within_budget`](WriteBatch::within_budget). So a decided transaction
//!    and a maintenance task are never interrupted.
//!
//! The charges decide results. Changing a cost, a limit or the reads of an operation needs a new
//! state machine version.

use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::REQUEST_WORK_MAX;
use dfs_proto::Rejection;

/// Work that can be resumed pauses after this much.
const SLICE: u64 = 400_000;
/// Staged bytes cost memory but little time, so this many of their units do not count against a
/// slice. A batch of 4 MiB of small files then needs no pause.
const SLICE_BYTE_UNITS: u64 = 1_100_000;
/// Searches for child shards that are exempt from one budget: as many as a single rename makes.
const EXEMPTIONS_MAX: u32 = 4;
/// A user's further requests in a log entry are postponed after this much. A full entry of small
/// files costs less.
pub(crate) const USER_ENTRY_WORK_MAX: u64 = 3_000_000;
/// An operation is interrupted only this far beyond the budget: more than resolving its paths can
/// cost. Otherwise its rejection would tell how much of a path exists in a private directory.
const OVERDRAFT: u64 = 250_000;
/// Cached paths that a request takes over. No budget bounds their memory.
const KEPT_PATHS_MAX: usize = 64;

impl WriteBatch<'_> {
    /// Returns the units of work that were charged to all budgets so far.
    pub(crate) fn work(&self) -> u64 {
        self.meter.total.get()
    }

    /// Returns the part of that work which depends on how records are encoded.
    #[cfg(test)]
    pub(crate) fn work_for_sizes(&self) -> u64 {
        self.meter.for_sizes.get()
    }

    /// Starts the budget of a transaction step or a maintenance task.
    pub(crate) fn start_budget(&mut self) {
        self.clear_path_cache();
        self.start_request_budget();
    }

    /// Starts a budget that may use the cached paths. The caller must have cleared them in this log entry.
    pub(crate) fn start_request_budget(&mut self) {
        debug_assert!(!self.meter.is_paused, "invariant 1: work is not charged");
        debug_assert!(
            self.meter.interrupt_above.is_none(),
            "invariant 3: reads can fail"
        );
        self.meter.start = self.work();
        self.meter.budget += 1;
        self.meter.extra = 0;
        self.meter.for_bytes = 0;
        self.meter.exemptions = 0;
        self.usage_log.reset();
        self.prefix = None;
        if self.paths.len() > KEPT_PATHS_MAX {
            self.clear_path_cache();
        }
    }

    /// Starts the budget of a trial on the leader. It is larger, because a trial has other clocks,
    /// and must not give up on a request that will fit.
    pub(crate) fn start_trial_budget(&mut self) {
        self.start_budget();
        self.meter.extra = REQUEST_WORK_MAX / 4;
    }

    /// Charges work other than reading and staging. Fails like a read if the budget is exceeded.
    pub(crate) fn charge(&self, units: u64) -> Result<()> {
        self.meter.charge(units);
        self.meter.check()
    }

    /// Runs reads whose number differs between replicas. The caller must bound them.
    pub(crate) fn uncharged<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let was_paused = std::mem::replace(&mut self.meter.is_paused, true);
        let result = run(self);
        self.meter.is_paused = was_paused;
        result
    }

    /// Runs a search for child shards, and enlarges the budget by its cost. That cost depends on the
    /// shards of other users, so it must not get an operation rejected. It still counts against the
    /// slice and the user's share of the entry.
    pub(crate) fn exempt<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let has_exemption = self.meter.exemptions < EXEMPTIONS_MAX;
        let Some(limit) = self.meter.interrupt_above.take_if(|_| has_exemption) else {
            return run(self);
        };
        let before = self.work();
        let result = run(self);
        let cost = self.work() - before;
        self.meter.exemptions += 1;
        self.meter.extra += cost;
        self.meter.interrupt_above = Some(limit + cost);
        result
    }

    fn limit(&self) -> u64 {
        self.meter.start + REQUEST_WORK_MAX + self.meter.extra
    }

    /// Returns whether work that a later log entry can resume should pause.
    pub(crate) fn is_slice_used(&self) -> bool {
        let slice = SLICE + self.meter.for_bytes.min(SLICE_BYTE_UNITS);
        self.work() - self.meter.start >= slice
    }

    /// Runs an operation, and rejects it with `Reason::OverBudget` if the budget does not suffice.
    /// It may then be incomplete, so the caller must roll back the enclosing attempt.
    pub(crate) fn within_budget<T>(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<Result<T, Rejection>>,
    ) -> Result<Result<T, Rejection>> {
        debug_assert!(self.attempts > 0 && self.meter.interrupt_above.is_none());
        self.meter.interrupt_above = Some(self.limit() + OVERDRAFT);
        let result = run(self);
        self.meter.interrupt_above = None;
        let is_over = match &result {
            Ok(Ok(_)) => self.work() > self.limit(),
            Ok(Err(_)) => self.work() > self.limit() + OVERDRAFT,
            Err(error) => error.is(Reason::OverBudget),
        };
        if is_over {
            return Ok(Err(Reason::OverBudget.into()));
        }
        result
    }
}
