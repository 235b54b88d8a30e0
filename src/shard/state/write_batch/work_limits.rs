//! Pure: limits the directories that one request creates and the extents that it rewrites. A single
//! operation can cause hundreds of either, and a request is applied in one step, on every replica
//! and again on each replay.

use crate::schema::reject::{StepResult, reject};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::Reason;
use dfs_core::limits::{ATOMIC_BATCH_OPS_MAX, BATCH_ITEMS_MAX, PAGE_EXTENTS_MAX};

/// Maximum number of missing parent directories that a request may create, in addition to those it
/// names. Each is three records.
pub const PARENT_DIRS_MAX: u64 = 32_768;
/// Maximum number of directories that one request may create. Those that it removes again count
/// too, because their records remain.
const DIRS_CREATED_MAX: u64 = PARENT_DIRS_MAX + ATOMIC_BATCH_OPS_MAX as u64;

/// Maximum number of stored extents that one request opens. Enough for a write with the most edits,
/// each of which opens two full pages, and for comparing two contents afterwards.
const EXTENTS_OPENED_MAX: usize = 4 * BATCH_ITEMS_MAX * PAGE_EXTENTS_MAX;

impl WriteBatch<'_> {
    /// Charges stored extents that an operation opens, and rejects it if the request has opened too
    /// many. Those of rejected operations count too.
    pub(crate) fn charge_extents(&mut self, extents: usize) -> StepResult<()> {
        self.extents_opened += extents;
        match self.extents_opened <= EXTENTS_OPENED_MAX || extents == 0 {
            true => Ok(()),
            false => reject(Reason::TooManyExtents),
        }
    }

    /// Charges one new directory, and rejects it if the request has created too many. Rolled-back
    /// directories count too, because they cost the same.
    pub(crate) fn charge_dir(&mut self) -> StepResult<()> {
        self.dirs_created += 1;
        match self.dirs_created <= DIRS_CREATED_MAX {
            true => Ok(()),
            false => reject(Reason::TooManyDirs),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::dispatch::run_op;
    use crate::state::caller::Caller;
    use crate::testing::{TestShard, ann, mkdir_all, remove};
    use dfs_core::error::Result;
    use dfs_core::types::Timestamp;
    use dfs_proto::{Op, OpResult, Removal};

    /// Returns the results of `ops` in a request that has already created `made` directories.
    fn after(made: u64, ops: &[Op]) -> Vec<OpResult> {
        let (shard, user) = (TestShard::default(), ann());
        let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
        let caller = Caller::new(&user, Timestamp::default());
        let results = batch.attempt_all(|batch| {
            batch.dirs_created = made;
            let each = ops.iter().map(|op| run_op(batch, &caller, op));
            each.collect::<Result<Vec<OpResult>>>().map(Some)
        });
        results.unwrap().unwrap()
    }

    /// Otherwise a request could create and remove a deep tree thousands of times.
    #[test]
    fn directory_limit_of_a_request_counts_removed_directories() {
        let deep = mkdir_all("/a/b/c");
        let again = [deep.clone(), remove("/a", Removal::Tree), deep];
        let is_done = |results: Vec<OpResult>| results.iter().all(Result::is_ok);
        assert!(is_done(after(DIRS_CREATED_MAX - 6, &again)));
        let mut results = after(DIRS_CREATED_MAX - 5, &again);
        assert_eq!(results.pop(), Some(Err(Reason::TooManyDirs.into())));
        assert!(is_done(results));
    }
}
