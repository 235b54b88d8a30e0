//! Pure: charges the extents that a request opens, and limits the names that it reads to check path
//! limits.

use crate::schema::reject::{StepResult, reject};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::meter::ITEM_COST;
use dfs_core::error::Reason;
use dfs_core::limits::{INLINE_BYTES_MAX, PAGE_EXTENTS_MAX};

/// Maximum number of names that one request reads to check path limits: a few milliseconds.
const NAMES_MEASURED_MAX: usize = 1 << 14;

/// Returns the number of extents that cost as much as copying these bytes of inline content or
/// extended attributes. The most that one record can have counts as a full page.
pub(crate) fn bytes_as_extents(bytes: u64) -> usize {
    bytes as usize / (INLINE_BYTES_MAX as usize / PAGE_EXTENTS_MAX)
}

impl WriteBatch<'_> {
    /// Charges stored extents that an operation opens to the work budget.
    pub(crate) fn charge_extents(&self, extents: usize) -> StepResult<()> {
        Ok(self.charge(ITEM_COST * extents as u64)?)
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
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ops::dispatch::run_op;
    use crate::state::caller::Caller;
    use crate::testing::{TestShard, ann, mkdir_all, rename};
    use dfs_core::types::{Replacement, Timestamp};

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
}
