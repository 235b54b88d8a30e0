//! Pure: saves the earlier values of entries and directory records for snapshots. Every change of
//! either passes through this file. [`snapshots`](crate::state::snapshots) reads the rows.
//!
//! 1. Before a record changes, it is saved under the newest snapshot's sequence number, unless it has
//!    a row at or above that number, or its directory is newer than the snapshot.
//! 2. A name needs no row while the snapshot shows neither its old entry nor its new one. So files
//!    that are created after the snapshot cost nothing, and temporary names leave no row.
//! 3. A directory that is dropped is retained while it has history, so that the rows stay reachable.
//! 4. When a new directory gets the inode of a hidden one, the saved records get its last permissions.
//!
//! Only the cost of rule 4 depends on the number of snapshots. Saving allocates no id and rejects nothing,
//! so it cannot change the result of a prepared operation's replay.

use crate::schema::keys;
use crate::schema::records::{DirRecord, decode, encode};
use crate::schema::snapshots::{LastPermissions, Retained, SnapshotSummary, visible_above};
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_access::Permissions;
use dfs_core::error::Result;
use dfs_core::types::Inode;
use dfs_store::record::record_hash;

impl WriteBatch<'_> {
    /// Returns the sequence number of the newest snapshot; 0 if there is none.
    pub(crate) fn newest_snapshot(&self) -> u64 {
        self.header.snapshot_summary().newest
    }

    /// Replaces a row of a directory, whose stored value is `old`. Returns the change of its hash.
    pub(crate) fn replace_row(
        &mut self,
        key: Bytes,
        old: Option<&Bytes>,
        new: Option<Bytes>,
    ) -> Result<u64> {
        if key[0] == keys::ENTRIES {
            self.save_entry(&key, old, new.as_deref())?;
        }
        Ok(self.stage_hashed(key, old, new))
    }

    /// Replaces a record that counts in the content checksum. `old` is its stored value.
    pub(crate) fn replace_content(&mut self, key: Bytes, old: Option<&Bytes>, new: Option<Bytes>) {
        let delta = self.stage_hashed(key, old, new);
        self.header.content_checksum = self.header.content_checksum.wrapping_add(delta);
    }

    fn stage_hashed(&mut self, key: Bytes, old: Option<&Bytes>, new: Option<Bytes>) -> u64 {
        let old_hash = old.map_or(0, |value| record_hash(&key, value));
        let new_hash = new.as_ref().map_or(0, |value| record_hash(&key, value));
        self.stage(key, new);
        new_hash.wrapping_sub(old_hash)
    }

    fn save_entry(&mut self, key: &[u8], old: Option<&Bytes>, new: Option<&[u8]>) -> Result<()> {
        let newest = self.newest_snapshot();
        let dir = keys::inode_of(key)?;
        if dir.0 >= newest {
            return Ok(());
        }
        let old = old.cloned().unwrap_or_default();
        let was_visible = visible_above(&old)? < newest;
        let is_visible = visible_above(new.unwrap_or_default())? < newest;
        if !was_visible && !is_visible {
            return Ok(());
        }
        let row = keys::history(dir, Some(&keys::name_of(key)?), newest);
        match &self.history_from(&row)?[..] {
            [] => {
                let saved = if was_visible { old } else { Bytes::new() };
                self.replace_content(row, None, Some(saved));
            }
            // The name is free again, as it was at the snapshot (rule 2).
            [(last, saved)] if saved.is_empty() && !is_visible => {
                self.replace_content(last.clone(), Some(saved), None);
            }
            _ => {}
        }
        Ok(())
    }

    /// Saves a directory's record, which is older than the snapshot `newest`. Never fails for lack
    /// of budget.
    pub(super) fn save_dir(&mut self, inode: Inode, newest: u64) -> Result<()> {
        let dir = self.cached(inode)?;
        if std::mem::replace(&mut dir.saved_for, newest) == newest {
            return Ok(());
        }
        let row = keys::history(inode, None, newest);
        // Whether this lookup is needed depends on the earlier commands of the write batch.
        let saved = self.uncharged(|batch| batch.history_from(&row))?;
        if saved.is_empty()
            && let Some(record) = self.dirs[&inode].record.as_ref().map(encode)
        {
            self.replace_content(row, None, Some(record));
        }
        Ok(())
    }

    /// Forgets that a directory's record is saved, because this history row is being rolled back.
    pub(super) fn undo_history(&mut self, key: &[u8]) -> Result<()> {
        if let Some(dir) = self.dirs.get_mut(&keys::inode_of(key)?) {
            dir.saved_for = 0;
        }
        Ok(())
    }

    /// Retains a directory whose record was dropped, if it has history (rule 3). That may also be
    /// the history of removed snapshots, which maintenance has yet to drop.
    pub(super) fn retain_dir(&mut self, inode: Inode, row: &Retained) -> Result<()> {
        let has_had_snapshots = self.header.snapshot_summary() != SnapshotSummary::default();
        if has_had_snapshots && self.has_history(inode)? {
            let key = keys::retained(self.header.root, inode.0);
            self.replace_content(key, None, Some(encode(row)));
        }
        Ok(())
    }

    /// Adds `last` to the saved records of a directory whose record was just replaced by that of a new one
    /// (rule 4). Reads all of them at most once for each snapshot.
    pub(crate) fn save_last_permissions(&mut self, inode: Inode, last: Permissions) -> Result<()> {
        let newest = self.newest_snapshot();
        if inode.0 >= newest {
            return Ok(());
        }
        let from = keys::history(inode, None, newest);
        let (prefix, _) = keys::split_last_number(&from)?;
        if let Some((_, saved)) = self.collect(prefix, &from, 1)?.first() {
            let record: DirRecord = decode(saved)?;
            // The newest snapshot has an earlier directory, so none has this one.
            if record.attrs.extensions.contains::<LastPermissions>() {
                return Ok(());
            }
        }
        let last = LastPermissions(last);
        // The work budget bounds them.
        for (key, saved) in self.collect(prefix, prefix, usize::MAX)? {
            let mut record: DirRecord = decode(&saved)?;
            if !record.attrs.extensions.contains::<LastPermissions>() {
                record.attrs.extensions.set(&last);
                self.replace_content(key, Some(&saved), Some(encode(&record)));
            }
        }
        Ok(())
    }

    /// Returns whether a directory has any history row.
    pub(crate) fn has_history(&self, dir: Inode) -> Result<bool> {
        let prefix = keys::rows_of(keys::HISTORY, dir);
        Ok(!self.collect(&prefix, &prefix, 1)?.is_empty())
    }

    /// Returns the first two history rows of one name, starting at this key.
    fn history_from(&self, key: &[u8]) -> Result<Vec<(Bytes, Bytes)>> {
        let (prefix, _) = keys::split_last_number(key)?;
        self.collect(prefix, key, 2)
    }
}
