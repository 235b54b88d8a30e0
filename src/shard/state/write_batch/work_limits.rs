//! Pure: limits the names that one request reads to check path limits. Before state machine
//! version 6, also the directories that it creates and the extents that it rewrites; the work
//! budget has replaced these two limits.

use crate::schema::reject::{StepResult, reject};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::meter::ITEM_COST;
use dfs_core::error::Reason;
use dfs_core::limits::{ATOMIC_BATCH_OPS_MAX, BATCH_ITEMS_MAX, INLINE_BYTES_MAX, PAGE_EXTENTS_MAX};

/// Maximum number of missing parent directories that a request may create, in addition to those it
/// names. Each is three records.
const PARENT_DIRS_MAX: u64 = 32_768;
/// Maximum number of directories that one request may create. Those that it removes again count
/// too, because their records remain.
const DIRS_CREATED_MAX: u64 = PARENT_DIRS_MAX + ATOMIC_BATCH_OPS_MAX as u64;

/// Maximum number of stored extents that one request opens. Enough for a write with the most edits,
/// each of which opens two full pages, and for comparing two contents afterwards.
const EXTENTS_OPENED_MAX: usize = 4 * BATCH_ITEMS_MAX * PAGE_EXTENTS_MAX;

/// Maximum number of names that one request reads to check path limits: a few milliseconds.
const NAMES_MEASURED_MAX: usize = 1 << 14;

/// Returns the number of extents that cost as much as copying these bytes of inline content or
/// extended attributes. The most that one record can have counts as a full page.
pub(crate) fn bytes_as_extents(bytes: u64) -> usize {
    bytes as usize / (INLINE_BYTES_MAX as usize / PAGE_EXTENTS_MAX)
}

impl WriteBatch<'_> {
    /// Charges stored extents that an operation opens, and rejects it if the request has opened too
    /// many. Those of rejected operations count too.
    pub(crate) fn charge_extents(&mut self, extents: usize) -> StepResult<()> {
        if self.header.has_isolation() {
            return Ok(self.charge(ITEM_COST * extents as u64)?);
        }
        self.extents_opened += extents;
        if self.extents_opened <= EXTENTS_OPENED_MAX || extents == 0 {
            Ok(())
        } else {
            reject(Reason::TooManyExtents)
        }
    }

    /// Returns the number of names that the request may still read to check path limits.
    pub(crate) fn names_left(&self) -> usize {
        NAMES_MEASURED_MAX.saturating_sub(self.names_measured)
    }

    /// Charges such names, and rejects the operation if there were more than that.
    pub(crate) fn charge_names(&mut self, names: usize) -> StepResult<()> {
        let left = self.names_left();
        self.names_measured += names;
        if names <= left {
            Ok(())
        } else {
            reject(Reason::DepthUnknown)
        }
    }

    /// Charges one new directory, and rejects it if the request has created too many. Rolled-back
    /// directories count too, because they cost the same.
    pub(crate) fn charge_dir(&mut self) -> StepResult<()> {
        self.dirs_created += 1;
        if self.dirs_created <= DIRS_CREATED_MAX || self.header.has_isolation() {
            Ok(())
        } else {
            reject(Reason::TooManyDirs)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::dispatch::run_op;
    use crate::state::caller::Caller;
    use crate::testing::{TestShard, ann, mkdir_all, remove, rename, set_attrs, write};
    use bytes::Bytes;
    use dfs_core::error::Result;
    use dfs_core::types::Precondition::Supersede;
    use dfs_core::types::{Replacement, Timestamp};
    use dfs_proto::{AttrChanges, Body, Edit, Op, OpResult, Removal, XattrChange};

    fn version_5() -> TestShard {
        let mut shard = TestShard::default();
        shard.edit_header(|header| header.state_machine = 5);
        shard
    }

    /// Returns the results of `ops` in a request that has already created `made` directories.
    fn after(made: u64, ops: &[Op]) -> Vec<OpResult> {
        let shard = version_5();
        let user = ann();
        let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
        let caller = Caller::new(&user, Timestamp::default());
        let results = batch.attempt_all(|batch| {
            batch.dirs_created = made;
            let each = ops.iter().map(|op| run_op(batch, &caller, op));
            each.collect::<Result<Vec<OpResult>>>().map(Some)
        });
        results.unwrap().unwrap()
    }

    /// Each of these operations is a few bytes, and copies up to 64 KiB.
    #[test]
    fn bytes_that_a_request_copies_are_limited() {
        let large = Bytes::from(vec![b'x'; 60_000]);
        let set = |name: &str, value| {
            let name = name.into();
            let changes = AttrChanges {
                xattrs: Some(Box::new(XattrChange::Set { name, value })),
                ..AttrChanges::default()
            };
            set_attrs("/", changes)
        };
        let mut shard = version_5();
        let user = ann();
        shard.op(set("user.large", large.clone()));
        let edit = |at, edit| write(at, Body::Edit(vec![edit]), Supersede);
        for at in ["/inline", "/paged"] {
            shard.op(edit(at, Edit::Append(large.clone().into())));
        }
        shard.op(edit("/paged", Edit::Truncate(70_000)));
        for op in [
            set("user.small", Bytes::new()),
            edit("/inline", Edit::Truncate(59_999)),
            edit("/paged", Edit::Truncate(69_999)),
        ] {
            let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
            let result = batch.attempt_all(|batch| {
                batch.extents_opened = EXTENTS_OPENED_MAX - 100;
                run_op(batch, &Caller::new(&user, Timestamp::default()), &op).map(Some)
            });
            assert_eq!(result, Ok(Some(Err(Reason::TooManyExtents.into()))));
        }
    }

    #[test]
    fn names_are_read_only_if_the_bounds_do_not_fit_and_are_limited() {
        let mut shard = TestShard::default();
        let user = ann();
        shard.op(mkdir_all(&"/a".repeat(254)));
        shard.op(mkdir_all("/b/b"));
        shard.op(rename("/a/a/a", "/c", Replacement::Never));
        let mv = |to, left| {
            let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
            let result = batch.attempt_all(|batch| {
                batch.names_measured = NAMES_MEASURED_MAX - left;
                let op = rename("/a", to, Replacement::Never);
                run_op(batch, &Caller::new(&user, Timestamp::default()), &op).map(Some)
            });
            result.unwrap().unwrap().map(drop)
        };
        assert_eq!(mv("/b/a", 0), Ok(()));
        assert_eq!(mv("/b/b/a", 0), Err(Reason::DepthUnknown.into()));
        assert_eq!(mv("/b/b/a", 1), Ok(()));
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
