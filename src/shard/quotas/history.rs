//! Pure: measures the automatic history under a shard's quotas, and selects what to evict. That history
//! is the trash, and the old versions outside versioned trees.
//!
//! 1. An item counts for the user who displaced it: in that user's [`Allowance`] under each directory
//!    above it, and under the user's own quota. A removed entry includes its old versions.
//! 2. While an allowance is exceeded, its oldest item goes. Its newest one always stays.
//! 3. What was displaced before the allowance began neither counts in it nor goes.
//! 4. Nor does a removed tree that holds another user's trash, or a shard, which may hold some.

use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::schema::quotas::{self, Allowance, AllowanceId, HistoryItem, QuotaTask};
use crate::schema::records::{Deleted, Entry, decode};
use crate::schema::reject::{WALK_MAX, unreachable_dir};
use crate::schema::usage::{VersionBytes, charged_user, counted_bytes};
use crate::state::intents::is_removed;
use crate::state::write_batch::WriteBatch;
use crate::state::{resolve, versions};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{
    Inode, Name, Quota, QuotaId, QuotaUnit, ShardTime, Uid, Usage, VersionHistory,
};
use dfs_store::KeyspaceRead;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;

/// Items, files or rows of each kind that one review returns: some megabytes. The next one continues.
const FOUND_MAX: usize = 65_536;
/// Those of them that one task names.
const TASK_ITEMS_MAX: usize = 256;

/// Reads all entries, old versions and trash under the shard's quotas, and returns the tasks that are
/// due. With `has_user_quotas`, that is the entire shard.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn review_history(
    view: &dyn KeyspaceRead,
    has_user_quotas: bool,
) -> Result<Vec<MaintenanceTask>> {
    if is_removed(view)? {
        return Ok(Vec::new());
    }
    let batch = &mut WriteBatch::new(view)?;
    let mut review = Review::new(batch, has_user_quotas)?;
    review.walk(batch)?;
    if review.accounts.values().any(Account::is_exceeded) {
        review.oldest = Some(BinaryHeap::new());
        review.walk(batch)?;
    }
    let evicted = review.select();
    let evictions = evicted.chunks(TASK_ITEMS_MAX);
    let mut tasks = Vec::from_iter(evictions.map(|it| MaintenanceTask::Evict(it.to_vec())));
    let uncounted = review.uncounted.chunks(TASK_ITEMS_MAX);
    tasks.extend(uncounted.map(|it| MaintenanceTask::DropVersions(it.to_vec())));
    tasks.extend(review.into_report(batch)?.map(MaintenanceTask::Quotas));
    Ok(tasks)
}

/// An allowance with what counts in it.
struct Account {
    allowance: Allowance,
    used: Usage,
    /// The time and the number of its newest item.
    newest: (ShardTime, u64),
}

impl Account {
    fn exceeds(&self, unit: QuotaUnit) -> bool {
        let limit = self.allowance.limits.limit(unit);
        limit.is_some_and(|limit| limit > 0 && self.used.shown(unit) > limit)
    }

    fn is_exceeded(&self) -> bool {
        QuotaUnit::ALL.into_iter().any(|unit| self.exceeds(unit))
    }

    /// Returns whether an item must go. Even a version without bytes of its own does, because it would
    /// keep those of its successor.
    fn evicts(&self, item: &Item) -> bool {
        let holds_bytes = item.bytes > 0 || item.entries == 0;
        let is_excess = holds_bytes && self.exceeds(QuotaUnit::Bytes)
            || item.entries > 0 && self.exceeds(QuotaUnit::Entries);
        is_excess && (item.at, item.number) < self.newest
    }
}

/// An old version or a deletion. Older ones sort first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Item {
    at: ShardTime,
    /// The version's number, or the deletion's sequence number.
    number: u64,
    name: HistoryItem,
    user: Uid,
    bytes: i128,
    entries: i64,
    dirs: Rc<[QuotaId]>,
}

impl Item {
    fn usage(&self) -> Usage {
        Usage {
            bytes: self.bytes,
            entries: self.entries,
            ..Usage::ZERO
        }
    }

    fn quotas(&self) -> impl Iterator<Item = QuotaId> {
        self.dirs.iter().copied().chain([QuotaId::User(self.user)])
    }
}

/// What applies to the rows of a directory.
#[derive(Clone)]
struct Place {
    quotas: Rc<[QuotaId]>,
    is_versioned: bool,
    /// The user who has removed it, or its nearest ancestor that is in the trash.
    remover: Option<Uid>,
}

/// A directory that the walk is in.
struct Frame {
    dir: Inode,
    place: Place,
    /// The key of its next row: first of the entries, then of the trash.
    next: Bytes,
    /// Its deletion, if it is the top of a removed tree.
    deletion: Option<Item>,
    /// In a removed tree: the bytes of the old versions that its stats lack.
    old_bytes: i128,
    /// Rule 4.
    is_kept: bool,
}

#[derive(Default)]
struct Review {
    has_user_quotas: bool,
    /// The directories to walk.
    tops: Vec<(Inode, Place)>,
    accounts: BTreeMap<AllowanceId, Account>,
    /// The allowances whose quotas are gone.
    ended: Vec<AllowanceId>,
    /// The bytes of all automatic history under each quota.
    totals: BTreeMap<QuotaId, i128>,
    /// The files in versioned trees that lack [`VersionBytes`].
    uncounted: Vec<(Inode, Name)>,
    /// The candidates for eviction, which a second walk collects; `None` during the first.
    oldest: Option<BinaryHeap<Item>>,
}

impl Review {
    fn new(batch: &mut WriteBatch<'_>, has_user_quotas: bool) -> Result<Review> {
        let mut review = Review {
            has_user_quotas,
            ..Review::default()
        };
        let root = batch.header().root;
        let mut limits = BTreeMap::<QuotaId, Quota>::new();
        let rows = batch.quota_rows()?.into_iter().filter(|_| has_user_quotas);
        limits.extend(rows.map(|(id, row)| (id, row.limits)));
        let indexed = batch.indexed_dirs(Inode(0), usize::MAX)?;
        for inode in indexed.into_iter().chain([root]) {
            let Some(dir) = resolve::live_dir(batch, inode)? else {
                limits.insert(QuotaId::Dir(inode), batch.dir(inode)?.settings.quota);
                continue;
            };
            limits.extend(dir.quotas.iter().map(|it| (it.id(), it.limits)));
            let highest = dir.quotas.first().map(|quota| quota.local);
            if has_user_quotas.then_some(root).or(highest) == Some(inode) {
                let place = Place {
                    quotas: dir.quotas.iter().map(|quota| quota.id()).collect(),
                    is_versioned: dir.versioned.is_some(),
                    remover: None,
                };
                review.tops.push((inode, place));
            }
        }
        for (key, row) in batch.collect(&quotas::ALLOWANCES, &[], usize::MAX)? {
            let id = AllowanceId::parse(&key)?;
            let account = Account {
                allowance: decode(&row)?,
                used: Usage::ZERO,
                newest: (ShardTime(0), 0),
            };
            match limits.get(&id.quota).filter(|it| it.is_set()) {
                None => review.ended.push(id),
                // The user has written nothing under the present limits.
                Some(limits) if *limits != account.allowance.limits => {}
                Some(_) => _ = review.accounts.insert(id, account),
            }
        }
        Ok(review)
    }

    fn walk(&mut self, batch: &WriteBatch<'_>) -> Result<()> {
        for (top, place) in self.tops.clone() {
            let mut frames = vec![Frame::new(top, place)];
            while let Some(mut frame) = frames.pop() {
                if frames.len() > WALK_MAX {
                    return Err(unreachable_dir(frame.dir));
                }
                if let Some(below) = self.advance(batch, &mut frame)? {
                    frames.extend([frame, below]);
                } else if let Some(parent) = frames.last_mut() {
                    parent.is_kept |= frame.is_kept;
                    match frame.deletion {
                        Some(mut item) => {
                            item.bytes += frame.old_bytes;
                            self.note(item, frame.is_kept);
                        }
                        None => parent.old_bytes += frame.old_bytes,
                    }
                }
            }
        }
        Ok(())
    }

    /// Reads the rows of a directory up to its next subdirectory, and returns that.
    fn advance(&mut self, batch: &WriteBatch<'_>, frame: &mut Frame) -> Result<Option<Frame>> {
        let mut below = None;
        for table in [keys::ENTRIES, keys::DELETED] {
            let prefix = keys::rows_of(table, frame.dir);
            let end = keys::after(&prefix);
            let from = prefix.max(frame.next.clone());
            batch.scan(&from, end.as_deref(), &mut |key, row| {
                below = match table {
                    keys::ENTRIES => self.entry(batch, frame, key, &decode(row)?)?,
                    _ => self.deletion(batch, frame, key, &decode(row)?)?,
                };
                if below.is_some() {
                    frame.next = keys::successor(key);
                }
                Ok(below.is_none())
            })?;
            if below.is_some() {
                break;
            }
        }
        Ok(below)
    }

    fn entry(
        &mut self,
        batch: &WriteBatch<'_>,
        frame: &mut Frame,
        key: &[u8],
        entry: &Entry,
    ) -> Result<Option<Frame>> {
        match entry {
            Entry::Dir { inode, .. } => return frame.enter(batch, *inode).map(Some),
            Entry::Junction { .. } => frame.is_kept = true,
            _ if !has_uncounted_versions(entry) => {}
            _ if frame.place.remover.is_some() => frame.old_bytes += old_bytes(batch, entry)?,
            _ if frame.place.is_versioned => {
                if self.oldest.is_none() && self.uncounted.len() < FOUND_MAX {
                    self.uncounted.push((frame.dir, keys::name_of(key)?));
                }
            }
            Entry::File {
                inode,
                old_versions,
                file,
            } => {
                let key = Bytes::copy_from_slice(key);
                // It was in a versioned tree before a recovery.
                let is_kept = file.attrs.extensions.contains::<VersionHistory>();
                for number in versions::numbers(*old_versions, file) {
                    let old = versions::old(batch, *inode, number)?;
                    let item = Item {
                        at: old.superseded,
                        number: number.0,
                        name: HistoryItem::Version(key.clone(), *inode, number),
                        user: old.displaced.by,
                        bytes: old.displaced.bytes.into(),
                        entries: 0,
                        dirs: frame.place.quotas.clone(),
                    };
                    self.note(item, is_kept);
                }
            }
        }
        Ok(None)
    }

    fn deletion(
        &mut self,
        batch: &WriteBatch<'_>,
        frame: &mut Frame,
        key: &[u8],
        row: &Deleted,
    ) -> Result<Option<Frame>> {
        if let (true, Entry::Dir { inode, .. }) = (row.is_marker(), &row.entry) {
            // A hidden directory keeps its trash.
            return frame.enter(batch, *inode).map(Some);
        }
        let is_in_trash = !row.is_marker() && row.due > batch.header().time;
        let Some(user) = row.user.filter(|_| is_in_trash) else {
            return Ok(None);
        };
        // Otherwise a user could escape the quota by having a rule remove the files.
        let expired = row.entry.file().filter(|_| user == Uid::LIFECYCLE);
        let user = expired.map_or(user, |file| charged_user(&file.attrs));
        frame.is_kept |= frame.place.remover != Some(user);
        let mut item = Item {
            at: row.at,
            number: !keys::split_last_number(key)?.1,
            name: HistoryItem::Deletion(Bytes::copy_from_slice(key)),
            user,
            bytes: 0,
            entries: 1,
            dirs: frame.place.quotas.clone(),
        };
        match &row.entry {
            Entry::Junction { .. } => frame.is_kept = true,
            Entry::File { file, .. } => {
                item.bytes = i128::from(counted_bytes(file)) + old_bytes(batch, &row.entry)?;
                self.note(item, false);
            }
            Entry::Dir { inode, .. } => {
                let usage = batch.peek_dir(*inode)?.usage();
                item.bytes = usage.bytes;
                item.entries += usage.entries + usage.uploads;
                let mut below = frame.enter(batch, *inode)?;
                below.place.remover = Some(user);
                below.deletion = Some(item);
                return Ok(Some(below));
            }
        }
        Ok(None)
    }

    /// Counts an item in the first walk, and keeps it as a candidate in the second.
    fn note(&mut self, item: Item, is_kept: bool) {
        if self.oldest.is_none() {
            for quota in item.quotas() {
                *self.totals.entry(quota).or_default() += item.bytes;
            }
            if !is_kept {
                self.for_accounts(&item, |account| {
                    account.used += item.usage();
                    account.newest = account.newest.max((item.at, item.number));
                });
            }
        } else if !is_kept
            && self.evicts(&item)
            && let Some(oldest) = &mut self.oldest
        {
            oldest.push(item);
            if oldest.len() > FOUND_MAX {
                oldest.pop();
            }
        }
    }

    /// Visits the allowances in which an item counts.
    fn for_accounts(&mut self, item: &Item, mut visit: impl FnMut(&mut Account)) {
        let user = item.user;
        for quota in item.quotas() {
            if let Some(account) = self.accounts.get_mut(&AllowanceId { quota, user })
                && item.at >= account.allowance.since
            {
                visit(account);
            }
        }
    }

    fn evicts(&mut self, item: &Item) -> bool {
        let mut evicts = false;
        self.for_accounts(item, |account| evicts |= account.evicts(item));
        evicts
    }

    /// Returns the items that must go, oldest first.
    fn select(&mut self) -> Vec<HistoryItem> {
        let mut evicted = Vec::new();
        for item in self.oldest.take().unwrap_or_default().into_sorted_vec() {
            if self.evicts(&item) {
                self.for_accounts(&item, |account| account.used += -item.usage());
                evicted.push(item.name);
            }
        }
        evicted
    }

    /// Returns the task that stores the totals and drops the ended allowances, if any has changed.
    fn into_report(mut self, batch: &WriteBatch<'_>) -> Result<Option<QuotaTask>> {
        let is_measured = |id: &QuotaId| self.has_user_quotas || matches!(id, QuotaId::Dir(_));
        self.totals
            .retain(|id, bytes| *bytes != 0 && is_measured(id));
        for (id, row) in batch.quota_rows()? {
            if *self.totals.entry(id).or_default() == row.history_bytes {
                self.totals.remove(&id);
            }
        }
        let bytes = Vec::from_iter(self.totals.into_iter().take(TASK_ITEMS_MAX));
        let mut ended = self.ended;
        ended.truncate(TASK_ITEMS_MAX);
        let has_changes = !bytes.is_empty() || !ended.is_empty();
        Ok(has_changes.then_some(QuotaTask::NoteHistory { bytes, ended }))
    }
}

impl Frame {
    fn new(dir: Inode, place: Place) -> Frame {
        Frame {
            dir,
            place,
            next: Bytes::new(),
            deletion: None,
            old_bytes: 0,
            is_kept: false,
        }
    }

    /// Returns the frame of a subdirectory.
    fn enter(&self, batch: &WriteBatch<'_>, dir: Inode) -> Result<Frame> {
        let settings = batch.peek_dir(dir)?.settings;
        let mut place = self.place.clone();
        place.is_versioned |= settings.policy.versioning.is_some();
        if settings.quota.is_set() {
            place.quotas = [&place.quotas[..], &[QuotaId::Dir(dir)]].concat().into();
        }
        Ok(Frame::new(dir, place))
    }
}

/// Returns whether an entry owns old versions that its usage does not include.
fn has_uncounted_versions(entry: &Entry) -> bool {
    matches!(entry, Entry::File { old_versions: 1.., file, .. }
        if !file.attrs.extensions.contains::<VersionBytes>() && entry.owns_records())
}

/// Returns the displaced bytes of all old versions of an entry.
fn old_bytes(view: &dyn KeyspaceRead, entry: &Entry) -> Result<i128> {
    let mut bytes = 0;
    if let Entry::File {
        inode,
        old_versions,
        file,
    } = entry
    {
        for number in versions::numbers(*old_versions, file) {
            bytes += i128::from(versions::old(view, *inode, number)?.displaced.bytes);
        }
    }
    Ok(bytes)
}
