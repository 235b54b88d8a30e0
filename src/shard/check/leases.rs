//! Pure: checks the lease tables against their counters, and counts the locks of each directory for
//! the walk of the tree.

use crate::check::Check;
use crate::schema::keys;
use crate::schema::leases::{LeaseRow, Place};
use crate::state::leases::{Counts, TABLES, ranges};
use bytes::Bytes;
use dfs_core::error::Result;

impl Check<'_> {
    /// Runs before the walk, which takes each directory that it reaches out of `locks_by_dir`.
    pub(super) fn leases(&mut self) -> Result<()> {
        let mut counts = Counts::default();
        for table in TABLES {
            self.scan_prefix(&keys::table(table), |this, key, value| {
                let counted = counts.add(key, value);
                if let Err(error) = counted.and_then(|()| this.lease_row(key, value)) {
                    this.problem(format!("a lease in table {table}: {}", error.message));
                }
                Ok(())
            })?;
        }
        let mut stored = Vec::new();
        self.scan_prefix(&keys::table(keys::LEASE_COUNTS), |_, key, value| {
            stored.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            Ok(())
        })?;
        if stored != counts.records() {
            self.problem("the leases do not match their counts and checksum".to_owned());
        }
        Ok(())
    }

    fn lease_row(&mut self, key: &[u8], value: &[u8]) -> Result<()> {
        let subject = keys::inode_of(key)?;
        match LeaseRow::decode(key, value)? {
            LeaseRow::Lock(_) => *self.locks_by_dir.entry(subject).or_default() += 1,
            LeaseRow::File(file) => {
                if matches!(file.place, Place::Here { .. }) && !ranges::is_valid(&file.holders) {
                    self.problem(format!("the locked ranges of file {subject} are malformed"));
                }
            }
        }
        Ok(())
    }

    /// Runs after the walk.
    pub(super) fn orphaned_locks(&mut self) {
        for dir in std::mem::take(&mut self.locks_by_dir).into_keys() {
            self.problem(format!(
                "a lock is in directory {dir}, which is unreachable"
            ));
        }
    }
}
