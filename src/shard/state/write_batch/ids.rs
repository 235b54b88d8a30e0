//! Pure: allocates inodes, pages, blobs and transactions from the shard's ranges of ids.
//!
//! The root group hands out ranges in ascending order. A shard has a current range and at most one
//! more, which its leader requests ahead of time.

use crate::schema::records::IdRange;
use crate::schema::reject::{StepResult, reject};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::Reason;
use dfs_core::types::Inode;

impl WriteBatch<'_> {
    /// Allocates one inode.
    pub(crate) fn next_inode(&mut self) -> StepResult<Inode> {
        self.next_id().map(Inode)
    }

    /// Allocates one id.
    pub(crate) fn next_id(&mut self) -> StepResult<u64> {
        self.next_ids(1)
    }

    /// Allocates `count` consecutive ids and returns the first. If the current range is too short,
    /// its rest is abandoned. Rejects with `OutOfIds` if there is no next range yet.
    pub(crate) fn next_ids(&mut self, count: u64) -> StepResult<u64> {
        let fits = |range: &mut IdRange| range.end.saturating_sub(range.next) >= count;
        if !fits(&mut self.header.ids) {
            let Some(next) = self.header.next_ids.take_if(fits) else {
                return reject(Reason::OutOfIds);
            };
            self.header.ids = next;
        }
        let first = self.header.ids.next;
        self.header.ids.next += count;
        Ok(first)
    }

    /// Applies `MaintenanceTask::AddIds`. A range that does not lie above the current one is a
    /// duplicate, whose ids may be in use.
    pub(crate) fn add_ids(&mut self, range: IdRange) {
        let is_new = self.header.ids.end <= range.next && range.next < range.end;
        if is_new && self.header.next_ids.is_none() {
            self.header.next_ids = Some(range);
        }
    }
}
