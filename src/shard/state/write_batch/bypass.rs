//! Pure: asserts in debug builds that no locked version is dropped without a bypass.
//!
//! Each operation checks Object Lock itself, and maintenance relies on that. This second check is where
//! all versions are dropped. It reads no record, so all builds charge the same work.

use crate::schema::versioning::{Bypass, is_locked_at};
use crate::state::write_batch::WriteBatch;
use dfs_core::types::{FileInfo, RetentionMode};

impl WriteBatch<'_> {
    /// Runs `run`, which may drop the locked versions that `bypass` covers.
    pub(crate) fn with_bypass<T>(
        &mut self,
        bypass: Option<Bypass>,
        run: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let outer = std::mem::replace(&mut self.bypass, bypass);
        let result = run(self);
        self.bypass = outer;
        result
    }

    /// Returns whether a version is not locked, or the current bypass covers it.
    pub(crate) fn may_drop(&self, file: &FileInfo) -> bool {
        let is_governance = file
            .retention()
            .is_some_and(|it| it.mode == RetentionMode::Governance);
        match self.bypass {
            Some(Bypass::Copies) => true,
            Some(Bypass::Governance) if is_governance => !file.has_legal_hold(),
            Some(Bypass::Governance) | None => !is_locked_at(file, self.header.time),
        }
    }
}
