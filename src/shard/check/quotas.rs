//! Pure: checks the indexes of quotas and of monitored directories, and the counters of owners.

use crate::check::Check;
use crate::quotas::survey::differences;
use crate::schema::keys;
use crate::schema::records::{DirRecord, decode};
use crate::state::write_batch::WriteBatch;
use dfs_core::error::Result;
use dfs_core::types::{Inode, Usage};

impl Check<'_> {
    /// Notes a directory's record. The walk reports one that is corrupt.
    pub(super) fn note_quota(&mut self, key: &[u8], value: &[u8]) {
        if let (Ok(inode), Ok(record)) = (keys::inode_of(key), decode::<DirRecord>(value)) {
            self.quota_dirs
                .extend(record.is_indexed(inode).then_some(inode));
            self.monitored_dirs
                .extend(record.is_monitored(inode).then_some(inode));
        }
    }

    /// Checks the quota table. Other problems explain a wrong one, so it is then skipped.
    pub(super) fn quotas(&mut self) {
        if self.report.problems.is_empty()
            && let Err(error) = self.quota_table()
        {
            self.problem(format!("quotas: {}", error.message));
        }
    }

    fn quota_table(&mut self) -> Result<()> {
        let batch = &mut WriteBatch::new(self.view)?;
        self.quota_dirs.sort_unstable();
        if batch.indexed_dirs(Inode(0), usize::MAX)? != self.quota_dirs {
            self.problem("the directories with quotas and their index do not agree".to_owned());
        }
        self.monitored_dirs.sort_unstable();
        if batch.monitored_dirs(usize::MAX)? != self.monitored_dirs {
            self.problem("the monitored directories and their index do not agree".to_owned());
        }
        let Some(counts) = batch.header().owner_counts() else {
            return batch.quota_rows().map(drop);
        };
        let mut sum = Usage::ZERO;
        for (owner, lacking) in differences(batch)? {
            sum += lacking;
            if counts.is_exact() {
                let Usage { bytes, entries, .. } = lacking;
                self.problem(format!(
                    "the usage of uid {owner} lacks {bytes} bytes and {entries} entries"
                ));
            }
        }
        if sum != Usage::ZERO && !counts.is_exact() {
            self.problem("the usage of all owners is not that of the shard".to_owned());
        }
        Ok(())
    }
}
