//! Pure: the write batch, which stages the changes of several commands over one read view.
//!
//! All reads and writes of `apply` go through a [`WriteBatch`]. Later commands see what earlier
//! ones staged, a rejected operation is rolled back, and [`WriteBatch::finish`] returns all changes
//! in key order. The header and the touched directory records stay decoded until then, so a
//! thousand creates in one directory encode its record, its ancestors' records and the header only
//! once.
//!
//! 1. A rejected operation leaves the write batch unchanged.
//! 2. The resulting records do not depend on how commands are grouped into write batches.
//!
//! The other files add caches to it (`cached`, `dirs`, `paths`, `intent_cache`), allocate ids
//! (`ids`), save earlier values for snapshots (`history`), and bound the work of a request (`budget`,
//! `meter`, `work_limits`). `usage` and `usage_log` count what quotas limit, and `delegation_log`
//! collects recalls. `bypass` tells which locked versions may be dropped, and `range_count` follows a
//! range that is about to be split off.

pub(crate) mod budget;
mod bypass;
mod cached;
pub(crate) mod delegation_log;
mod dirs;
mod history;
mod ids;
mod intent_cache;
mod layout;
pub(crate) mod meter;
mod paths;
pub(crate) mod range_count;
pub(crate) mod reattachment_log;
pub(crate) mod usage;
pub(crate) mod usage_log;
pub(crate) mod work_limits;

pub(crate) use cached::{ResolvedDir, VersionedTree};

use crate::schema::keys;
use crate::schema::payload::SplitOff;
use crate::schema::quotas::{QuotaRow, row_key};
use crate::schema::ranges::Layout;
use crate::schema::records::{Header, decode, encode};
use crate::schema::reject::{OpError, StepResult, corrupt_record};
use crate::schema::versioning::Bypass;
use crate::state::write_batch::reattachment_log::ReattachmentLog;
use bytes::Bytes;
use cached::{CachedLink, DirCache, DirUndo};
use dfs_core::error::Result;
use dfs_core::types::{Inode, QuotaId, ShardTime};
use dfs_proto::Rejection;
use dfs_store::{KeyspaceRead, RecordChange, VisitRecord};
use meter::Meter;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Bound;
use std::sync::Arc;

/// Staged changes over a read view. Created for one batch of committed entries, then finished.
pub struct WriteBatch<'v> {
    view: &'v dyn KeyspaceRead,
    header: Header,
    header_before: Header,
    /// The layout of the read view. A command that changes it ends the batch.
    layout: Option<Layout>,
    staged: BTreeMap<Bytes, Option<Bytes>>,
    dirs: DirCache,
    /// The changed rows of quotas. They stay decoded too, because each write changes its owner's.
    changed_quotas: BTreeMap<QuotaId, QuotaRow>,
    link: OnceCell<CachedLink>,
    /// Path of the shard's root; empty for `/`. `None`: not read yet.
    prefix: Option<Arc<str>>,
    /// The directories that were resolved, by absolute path; the path of `/` is empty.
    paths: HashMap<Box<str>, Arc<ResolvedDir>>,
    undo: Vec<Undo>,
    /// Number of nested attempts that are running. Changes are added to `undo` unless it is 0.
    attempts: u32,
    /// The shard may have intents.
    intents: bool,
    /// Cache of the directories that contain intents, and their ancestors. These directories cannot
    /// move while an intent is below them.
    intent_dirs: Option<Arc<BTreeSet<Inode>>>,
    meter: Meter,
    /// Which locked versions may be dropped now; `None`: none.
    bypass: Option<Bypass>,
    /// Names that the current request has read to check path limits.
    names_measured: usize,
    /// The shard's path has changed.
    reattached: bool,
    /// See [`Self::has_changed_dirs`].
    changed_dirs: bool,
    /// The child shards that the current request has affected.
    pub(crate) reattachment_log: ReattachmentLog,
    /// How the current operation has changed the usage of quotas.
    pub(crate) usage_log: usage_log::UsageLog,
    /// What has happened to delegations.
    pub delegation_log: delegation_log::DelegationLog,
    /// Shards that were split off.
    split_off: Vec<SplitOff>,
    /// Total bytes ever staged.
    bytes: usize,
    /// Total bytes of the documents and ACLs of the cached directories.
    rule_bytes: usize,
}

/// An undo record for one staged change.
enum Undo {
    Staged(Bytes, Option<Option<Bytes>>),
    Dir(DirUndo),
    Quota(QuotaId, Option<Box<QuotaRow>>),
}

impl<'v> WriteBatch<'v> {
    /// Opens a write batch over a read view.
    ///
    /// # Errors
    /// `corrupt` if the header is missing or unreadable; `failed` if this build does not support
    /// the shard's state machine version.
    pub fn new(view: &'v dyn KeyspaceRead) -> Result<WriteBatch<'v>> {
        let bytes = view
            .get(&keys::header())?
            .ok_or_else(|| corrupt_record("the shard's header is missing"))?;
        let header: Header = decode(&bytes)?;
        header.ensure_supported()?;
        Ok(WriteBatch {
            intents: has_intents(view)?,
            intent_dirs: None,
            meter: Meter::default(),
            bypass: None,
            names_measured: 0,
            view,
            layout: Layout::read(view, &header)?,
            header_before: header.clone(),
            header,
            staged: BTreeMap::new(),
            dirs: DirCache::default(),
            changed_quotas: BTreeMap::new(),
            link: OnceCell::new(),
            prefix: None,
            paths: HashMap::new(),
            undo: Vec::new(),
            attempts: 0,
            reattached: false,
            changed_dirs: false,
            reattachment_log: ReattachmentLog::default(),
            usage_log: Default::default(),
            delegation_log: Default::default(),
            split_off: Vec::new(),
            bytes: 0,
            rule_bytes: 0,
        })
    }

    /// Returns the total size of all staged keys and values, including replaced and rolled-back
    /// ones.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Approximates the batch's memory use.
    pub fn memory_bytes(&self) -> usize {
        self.bytes + self.rule_bytes
    }

    /// Returns the shard's header, including staged changes.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// Returns the header for changing; [`finish`](Self::finish) stages it.
    pub(crate) fn header_mut(&mut self) -> &mut Header {
        &mut self.header
    }

    /// Raises the shard time to `time`, unless it is later already.
    pub(crate) fn advance_time(&mut self, time: ShardTime) {
        self.header.time = self.header.time.max(time);
    }

    /// Records a shard that the current command has split off.
    pub(crate) fn split_off(&mut self, new: SplitOff) {
        self.split_off.push(new);
    }

    /// Takes the shards that the batch's commands have split off. Like its changes, they must be
    /// taken exactly once.
    pub fn take_split_off(&mut self) -> Vec<SplitOff> {
        std::mem::take(&mut self.split_off)
    }

    /// Returns the changes of all commands, in key order.
    ///
    /// # Errors
    /// `corrupt` for a corrupt record.
    pub fn finish(mut self) -> Result<Vec<RecordChange>> {
        assert_eq!(self.attempts, 0, "invariant 1: an operation is unfinished");
        self.finish_range_count()?;
        for (inode, dir) in self.dirs {
            if dir.dirty {
                self.staged
                    .insert(keys::dir(inode), dir.record.as_ref().map(encode));
            }
        }
        for (id, row) in self.changed_quotas {
            let value = (row != QuotaRow::default()).then(|| encode(&row));
            self.staged
                .insert(Bytes::copy_from_slice(&row_key(id)), value);
        }
        if self.header != self.header_before {
            self.staged
                .insert(keys::header(), Some(encode(&self.header)));
        }
        Ok(self.staged.into_iter().collect())
    }

    /// Runs one operation and rolls it back if it is rejected (invariant 1). Attempts may be nested.
    pub(crate) fn attempt<T>(
        &mut self,
        run: impl FnOnce(&mut Self) -> StepResult<T>,
    ) -> Result<Result<T, Rejection>> {
        let run = |batch: &mut Self| match run(batch) {
            Ok(value) => Ok(Ok(value)),
            Err(OpError::Rejected(rejection)) => Ok(Err(rejection)),
            Err(OpError::Corrupt(error)) => Err(error),
        };
        self.keep_if(run, Result::is_ok)
    }

    /// Runs several operations and rolls all of them back if `run` returns `None`.
    pub(crate) fn attempt_all<T>(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<Option<T>>,
    ) -> Result<Option<T>> {
        self.keep_if(run, Option::is_some)
    }

    /// Runs `run` and rolls its changes back unless `keep` accepts its result. The outermost call
    /// counts as one request.
    pub(crate) fn keep_if<T>(
        &mut self,
        run: impl FnOnce(&mut Self) -> Result<T>,
        keep: impl FnOnce(&T) -> bool,
    ) -> Result<T> {
        if self.attempts == 0 {
            self.undo.clear();
            self.names_measured = 0;
            self.usage_log.reset();
        }
        let from = self.undo.len();
        let header = self.header.clone();
        self.attempts += 1;
        let result = run(self);
        self.attempts -= 1;
        let result = result?;
        if !keep(&result) {
            self.header = header;
            let work = self.work();
            self.uncharged(|batch| batch.roll_back(from))?;
            debug_assert_eq!(
                self.work(),
                work,
                "budget invariant 2: a rollback changed the charges"
            );
        }
        Ok(result)
    }

    fn push_undo(&mut self, undo: Undo) {
        if self.attempts > 0 {
            self.undo.push(undo);
        }
    }

    /// Rolls back to the point at which the undo log had `from` records.
    fn roll_back(&mut self, from: usize) -> Result<()> {
        if self.undo.len() > from {
            self.paths.clear();
            self.prefix = None;
        }
        while self.undo.len() > from
            && let Some(undo) = self.undo.pop()
        {
            match &undo {
                Undo::Staged(key, _) if key[0] == keys::INTENTS => self.intent_dirs = None,
                Undo::Staged(key, _) if key[0] == keys::PARENT_LINK => self.link = OnceCell::new(),
                Undo::Staged(key, _) if key[0] == keys::HISTORY => self.undo_history(key)?,
                _ => {}
            }
            match undo {
                Undo::Staged(key, Some(before)) => drop(self.staged.insert(key, before)),
                Undo::Staged(key, None) => drop(self.staged.remove(&key)),
                Undo::Dir(undo) => self.undo_dir(undo)?,
                Undo::Quota(id, Some(before)) => _ = self.changed_quotas.insert(id, *before),
                Undo::Quota(id, None) => _ = self.changed_quotas.remove(&id),
            }
        }
        Ok(())
    }

    // --- plain records: all but the header, the directories and the rows of quotas ---

    /// Reads a record, including staged changes.
    pub(crate) fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        debug_assert!(!matches!(key[0], keys::HEADER | keys::DIRS));
        let value = match self.staged.get(key) {
            Some(staged) => staged.clone(),
            None => self.view.get(key)?,
        };
        // Whether intents are looked up depends on the earlier commands of the write batch.
        if key[0] != keys::INTENTS {
            let bytes = key.len() + value.as_ref().map_or(0, Bytes::len);
            self.meter.charge_read(bytes)?;
        }
        Ok(value)
    }

    /// Stages a record.
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes) {
        debug_assert_ne!(key[0], keys::ENTRIES, "use `replace_row`");
        self.stage(key, Some(value));
    }

    /// Stages the removal of a record.
    pub(crate) fn delete(&mut self, key: Bytes) {
        debug_assert_ne!(key[0], keys::ENTRIES, "use `replace_row`");
        self.stage(key, None);
    }

    fn stage(&mut self, key: Bytes, value: Option<Bytes>) {
        debug_assert!(!matches!(key[0], keys::HEADER | keys::DIRS));
        match key[0] {
            keys::INTENTS => self.intent_dirs = None,
            keys::PARENT_LINK => {
                self.link = OnceCell::new();
                self.set_reattached();
            }
            _ => {}
        }
        let bytes = key.len() + value.as_ref().map_or(0, Bytes::len);
        self.bytes += bytes;
        self.meter.charge_staged(bytes);
        let before = self.staged.insert(key.clone(), value);
        self.push_undo(Undo::Staged(key, before));
    }

    /// Visits records with `from <= key < to`, staged ones included, in key order.
    pub(crate) fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut VisitRecord<'_>,
    ) -> Result<()> {
        if to.is_some_and(|to| from >= to) {
            return Ok(());
        }
        self.meter.charge_read(from.len())?;
        let mut visit = |key: &[u8], value: &[u8]| {
            self.meter.charge_read(key.len() + value.len())?;
            visit(key, value)
        };
        let bounds = (
            Bound::Included(from),
            to.map_or(Bound::Unbounded, Bound::Excluded),
        );
        let mut staged = self.staged.range::<[u8], _>(bounds).peekable();
        let mut proceed = true;
        self.view.scan(from, to, &mut |key, value| {
            while let Some((staged_key, staged_value)) =
                staged.next_if(|(staged_key, _)| &staged_key[..] <= key)
            {
                if let Some(staged_value) = staged_value {
                    proceed = visit(staged_key, staged_value)?;
                    if !proceed {
                        return Ok(false);
                    }
                }
                if &staged_key[..] == key {
                    return Ok(true);
                }
            }
            proceed = visit(key, value)?;
            Ok(proceed)
        })?;
        while proceed && let Some((key, value)) = staged.next() {
            if let Some(value) = value {
                proceed = visit(key, value)?;
            }
        }
        Ok(())
    }

    /// Returns up to `limit` records with this prefix and keys at or after `from`.
    pub(crate) fn collect(
        &self,
        prefix: &[u8],
        from: &[u8],
        limit: usize,
    ) -> Result<Vec<(Bytes, Bytes)>> {
        let mut found = Vec::new();
        if limit == 0 {
            return Ok(found);
        }
        self.scan(
            from.max(prefix),
            keys::after(prefix).as_deref(),
            &mut |key, value| {
                found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                Ok(found.len() < limit)
            },
        )?;
        Ok(found)
    }
}

/// Shows the staged changes to code that also serves reads. Does not cover the header, the
/// directory records and the rows of quotas.
impl KeyspaceRead for WriteBatch<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        WriteBatch::get(self, key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        WriteBatch::scan(self, from, to, visit)
    }

    fn is_exclusive(&self) -> bool {
        self.view.is_exclusive()
    }
}

/// Returns whether the shard has any intent.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub(crate) fn has_intents(view: &dyn KeyspaceRead) -> Result<bool> {
    let table = keys::table(keys::INTENTS);
    let mut any = false;
    view.scan(&table, keys::after(&table).as_deref(), &mut |_, _| {
        any = true;
        Ok(false)
    })?;
    Ok(any)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schema::records::{DirRecord, Newest};
    use crate::schema::reject::reject;
    use crate::state::checksum::{propagate, propagate_until};
    use crate::state::dir_delta::DirDelta;
    use crate::testing::{MemKeyspace, TestShard, mkdir_all};
    use dfs_core::error::Reason;
    use dfs_core::types::{Revision, Timestamp, WallTime};
    use proptest::prelude::*;

    type Edit = (u8, Option<u8>);

    fn key(number: u8) -> Bytes {
        keys::change(Revision(u64::from(number)))
    }

    fn write(batch: &mut WriteBatch<'_>, edits: &[Edit]) {
        for (number, value) in edits {
            match value {
                Some(value) => batch.put(key(*number), vec![*value].into()),
                None => batch.delete(key(*number)),
            }
        }
    }

    fn all(batch: &WriteBatch<'_>) -> Vec<(Bytes, Bytes)> {
        let prefix = keys::table(keys::CHANGES);
        batch.collect(&prefix, &prefix, usize::MAX).unwrap()
    }

    fn delta(number: u64) -> DirDelta {
        let mut delta = DirDelta::checksum(number);
        delta.stats.bytes = number;
        delta.newest = Newest {
            revision: Revision(u64::MAX),
            mtime: WallTime(i64::MAX).into(),
        };
        delta
    }

    fn any_edits() -> impl Strategy<Value = Vec<Edit>> {
        prop::collection::vec((0u8..12, any::<Option<u8>>()), 0..16)
    }

    /// A request may have thousands of operations in a deep directory.
    #[test]
    fn propagating_a_delta_needs_one_undo_record() {
        let mut shard = TestShard::default();
        let deepest = Inode(shard.op(mkdir_all(&"/d".repeat(200))).etag.id.0);
        // The ancestors now have three different bounds.
        shard.mkdir("/d/d/d/x");
        shard.mkdir("/d/y");
        let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
        let all = |batch: &mut WriteBatch<'_>| -> Vec<DirRecord> {
            let mut at = deepest;
            let mut all = Vec::new();
            loop {
                let record = batch.dir(at).unwrap().clone();
                let above = record.parent;
                all.push(record);
                if above == at {
                    return all;
                }
                at = above;
            }
        };
        let before = all(&mut batch);
        assert_eq!(before.len(), 201);
        let result = batch.attempt::<()>(|batch| {
            let until = Some(before[3].parent);
            propagate_until(batch, deepest, delta(7), until)?;
            assert_eq!(batch.undo.len(), 1);
            reject(Reason::NoSuchEntry)
        });
        assert!(result.unwrap().is_err());
        assert_eq!(all(&mut batch), before);
    }

    proptest! {
        #[test]
        fn scan_includes_staged_changes(
            stored in any_edits(), staged in any_edits(), from in 0u8..14, to in 0u8..14,
            limit in 1usize..6,
        ) {
            let mut keyspace = TestShard::default().keyspace;
            for (number, value) in &stored {
                keyspace.write(vec![(key(*number), value.map(|value| vec![value].into()))]);
            }
            let mut batch = WriteBatch::new(&keyspace).unwrap();
            write(&mut batch, &staged);
            let mut expected = keyspace.clone();
            for (number, value) in &staged {
                expected.write(vec![(key(*number), value.map(|value| vec![value].into()))]);
            }
            let in_range = |keyspace: &MemKeyspace| -> Vec<(Bytes, Bytes)> {
                let from = key(from);
                let to = key(to);
                let inside = |key: &Bytes| *key >= from && *key < to;
                keyspace.0
                    .iter()
                    .filter(|(key, _)| inside(key))
                    .take(limit)
                    .map(|(key, value)| (key.clone(), value.clone()))
                    .collect()
            };
            let mut found = Vec::new();
            batch
                .scan(&key(from), Some(&key(to)), &mut |key, value| {
                    found.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                    Ok(found.len() < limit)
                })
                .unwrap();
            prop_assert_eq!(found, in_range(&expected));
            keyspace.write(batch.finish().unwrap());
            prop_assert_eq!(keyspace, expected);
        }

        #[test]
        fn rejection_rolls_back_all_changes_invariant_1(
            kept in any_edits(), rolled_back in any_edits(), bytes: u64,
        ) {
            let keyspace = TestShard::default().keyspace;
            let mut batch = WriteBatch::new(&keyspace).unwrap();
            write(&mut batch, &kept);
            let before = (all(&batch), batch.header().clone(), batch.dir(Inode::ROOT)?.clone());
            let result = batch.attempt::<()>(|batch| {
                write(batch, &rolled_back);
                batch.next_inode()?;
                propagate(batch, Inode::ROOT, delta(bytes))?;
                batch.touch_dir(Inode::ROOT, Some(Timestamp::MIN))?;
                let mut record = batch.dir(Inode::ROOT)?.clone();
                record.attrs.mode = 0;
                batch.set_dir(Inode::ROOT, Some(record.clone()))?;
                batch.set_dir(Inode(77), Some(record))?;
                batch.touch_dir(Inode::ROOT, None)?;
                propagate(batch, Inode::ROOT, delta(bytes))?;
                reject(Reason::NoSuchEntry)
            });
            prop_assert!(result?.is_err());
            let after = (all(&batch), batch.header().clone(), batch.dir(Inode::ROOT)?.clone());
            prop_assert_eq!(after, before);
            prop_assert!(batch.find_dir(Inode(77))?.is_none());
        }
    }
}
