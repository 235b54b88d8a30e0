//! Pure: finds the file ids that several entries have after a recovery from a lost quorum.
//!
//! A shard that has forgotten a rename, split or merge still has what another one has too, and so may
//! `lost+found`. Both copies may have been rearranged since, so only their ids can match them.
//!
//! 1. A [`Comparison`] merges the sorted ids of all shards, in bounded memory.
//! 2. The shards that have a suspected id report its [`Occurrence`]s.
//! 3. [`surplus`] chooses those that `renumber` gives new ids.

use crate::read;
use crate::schema::keys;
use crate::schema::records::{DirRecord, Entry};
use crate::state::intents::{AttachState, attach_state};
use crate::state::subtree::DirRow;
use crate::state::transactions::is_held;
use crate::state::versions;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_access::Permissions;
use dfs_core::error::Result;
use dfs_core::types::{FileId, GroupId, Inode};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// Most ids in a page: about 4 MB. A shard reads all its entries for each page.
pub const PAGE_IDS_MAX: usize = 400_000;
/// Most ids that a comparison holds: about 100 MB.
pub const COMPARED_IDS_MAX: usize = 2_000_000;
/// Most ids whose occurrences are requested at once.
const SUSPECTS_MAX: usize = 5_000;
/// Most occurrences that a shard reports: about 3 MB. A list that is cut short still has duplicates.
const OCCURRENCES_MAX: usize = 2 * SUSPECTS_MAX;

/// The lowest file ids of a shard, from some id on.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdPage {
    /// Each with whether several entries of the shard have it.
    pub ids: BTreeMap<FileId, bool>,
    /// The lowest id that did not fit.
    pub next: Option<FileId>,
}

/// Where an entry is. Of several entries with one id, the first in this order keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Rank {
    /// It is `/`.
    Root,
    InPlace,
    /// In `lost+found`, or among the old versions of a file that is in place.
    Salvaged,
    /// In the trash, behind a delete marker, or among the old versions of a salvaged file.
    Removed,
    InRemovedShard,
}

/// A file or directory that has a suspected id.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Occurrence {
    pub id: FileId,
    pub rank: Rank,
    pub shard: GroupId,
    pub inode: Inode,
    /// The key of its row; empty for `/`.
    pub key: Bytes,
    /// An undecided transaction may be moving it.
    pub is_locked: bool,
}

/// A merge of the ids of some shards.
#[derive(Debug)]
pub struct Comparison {
    /// The lowest id that each unfinished shard has yet to report.
    next: BTreeMap<GroupId, FileId>,
    /// The reported ids that another shard may yet report too, as in [`IdPage::ids`].
    pending: BTreeMap<(FileId, GroupId), bool>,
    pending_max: usize,
    /// The ids that were reported more than once, with their shards.
    suspects: BTreeMap<FileId, BTreeSet<GroupId>>,
}

impl Comparison {
    /// Starts a comparison that holds `ids_max` ids, besides a page.
    pub fn new(shards: &BTreeSet<GroupId>, ids_max: usize) -> Comparison {
        Comparison {
            next: shards.iter().map(|shard| (*shard, FileId(0))).collect(),
            pending: BTreeMap::new(),
            // With less, it might drop all that a page has added.
            pending_max: ids_max.max(shards.len()),
            suspects: BTreeMap::new(),
        }
    }

    /// Returns the shard and the start of the page that is needed next; `None`: all are read.
    pub fn next_page(&self) -> Option<(GroupId, FileId)> {
        let all = self.next.iter().map(|(shard, id)| (*shard, *id));
        all.min_by_key(|(_, id)| *id)
    }

    /// Adds that page.
    pub fn add(&mut self, shard: GroupId, page: IdPage) {
        let ids = page.ids.into_iter();
        self.pending
            .extend(ids.map(|(id, is_repeated)| ((id, shard), is_repeated)));
        self.next.remove(&shard);
        self.next.extend(page.next.map(|id| (shard, id)));
        let open = match self.next_page() {
            Some((_, id)) => self.pending.split_off(&(id, GroupId(0))),
            None => BTreeMap::new(),
        };
        let mut previous = None;
        for ((id, shard), is_repeated) in std::mem::replace(&mut self.pending, open) {
            let before = previous.replace((id, shard));
            let other = before.and_then(|(it, other)| (it == id).then_some(other));
            if is_repeated || other.is_some() {
                let shards = self.suspects.entry(id).or_default();
                shards.extend(other.into_iter().chain([shard]));
            }
        }
        // The highest ids are needed last. Their shards report them again.
        while self.pending.len() > self.pending_max
            && let Some(((id, shard), _)) = self.pending.pop_last()
        {
            self.next.insert(shard, id);
        }
    }

    /// Returns some suspected ids, and the shards that have them. Settle them before the next page.
    pub fn suspects(&self) -> Option<(BTreeSet<FileId>, BTreeSet<GroupId>)> {
        let some = self.suspects.iter().take(SUSPECTS_MAX);
        let ids: BTreeSet<FileId> = some.clone().map(|(id, _)| *id).collect();
        let shards = some.flat_map(|(_, shards)| shards).copied().collect();
        (!ids.is_empty()).then_some((ids, shards))
    }

    /// Notes that no two entries have one of these ids.
    pub fn settle(&mut self, ids: &BTreeSet<FileId>) {
        for id in ids {
            self.suspects.remove(id);
        }
    }

    /// Returns whether all pages are read and all suspects settled.
    pub fn is_complete(&self) -> bool {
        self.next.is_empty() && self.suspects.is_empty()
    }
}

/// Returns all occurrences but the one of each id that keeps it.
pub fn surplus<'o>(all: impl IntoIterator<Item = &'o Occurrence>) -> Vec<&'o Occurrence> {
    let mut all = Vec::from_iter(all);
    // A rename or merge gives its copy another inode. Clients have known that copy last.
    all.sort_by_key(|it| (it.id, it.rank, it.inode.0 == it.id.0));
    let repeated = all.windows(2).filter(|pair| pair[0].id == pair[1].id);
    repeated.map(|pair| pair[1]).collect()
}

/// Returns the `max` lowest ids of a shard that are not below `from`.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn id_page(view: &dyn KeyspaceRead, from: FileId, max: usize) -> Result<IdPage> {
    let mut page = IdPage::default();
    visit_entries(view, &mut |_, id, _, _| {
        if id >= from && page.next.is_none_or(|next| id < next) {
            page.ids.insert(id, page.ids.contains_key(&id));
        }
        if page.ids.len() > max {
            page.next = page.ids.pop_last().map(|(id, _)| id);
        }
    })?;
    Ok(page)
}

/// Returns the entries of a shard that have one of these ids.
///
/// # Errors
/// `corrupt` for a corrupt record.
pub fn occurrences(view: &dyn KeyspaceRead, ids: &BTreeSet<FileId>) -> Result<Vec<Occurrence>> {
    let mut batch = WriteBatch::new(view)?;
    let shard = batch.header().group;
    let is_frozen = matches!(attach_state(&batch)?, AttachState::Frozen);
    let mut found = Vec::new();
    visit_entries(view, &mut |key, id, inode, rank| {
        if ids.contains(&id) && found.len() < OCCURRENCES_MAX {
            found.push(Occurrence {
                id,
                rank,
                shard,
                inode,
                key: Bytes::copy_from_slice(key),
                is_locked: false,
            });
        }
    })?;
    for it in found.iter_mut().filter(|it| it.rank != Rank::Root) {
        let dir = keys::inode_of(&it.key)?;
        it.is_locked = is_frozen || is_held(&mut batch, dir, &keys::name_of(&it.key)?)?;
    }
    Ok(found)
}

/// Returns the ids of the earlier files of a name, which its old versions have. Each can become current
/// again. The versions of one file are consecutive, so those of the entry's own need no reads.
pub(super) fn earlier_ids(view: &dyn KeyspaceRead, entry: &Entry) -> Result<BTreeSet<FileId>> {
    let mut ids = BTreeSet::new();
    if let Entry::File {
        inode,
        old_versions,
        file,
    } = entry
    {
        for number in versions::numbers(*old_versions, file) {
            let id = versions::old(view, *inode, number)?.file.attrs.id;
            if id == file.attrs.id {
                break;
            }
            ids.insert(id);
        }
    }
    Ok(ids)
}

/// Visits once each file and directory that a user can reach or bring back, with the key of its row.
/// A junction stands for the root of its shard.
fn visit_entries(
    view: &dyn KeyspaceRead,
    visit: &mut impl FnMut(&[u8], FileId, Inode, Rank),
) -> Result<()> {
    let header = read::header(view)?;
    let root = header.root;
    let rank_inside = |dir: &DirRecord, rank: Rank| {
        if Permissions::from(&dir.attrs).is_sealed() {
            rank.max(Rank::Salvaged)
        } else {
            rank
        }
    };
    let record = read::dir_record(view, root)?;
    let above = read::parent_link(view)?.map(|link| link.dirs);
    if above.is_none() {
        visit(&[], record.attrs.id, root, Rank::Root);
    }
    let mut above = above.iter().flatten();
    let rank = if read::is_removed(view)? {
        Rank::InRemovedShard
    } else if above.any(|step| step.within.permissions.is_sealed()) {
        Rank::Salvaged
    } else {
        Rank::InPlace
    };
    let mut dirs = vec![(root, rank_inside(&record, rank))];
    while let Some((dir, rank)) = dirs.pop() {
        for table in [keys::ENTRIES, keys::DELETED] {
            let prefix = keys::rows_of(table, dir);
            view.scan(&prefix, keys::after(&prefix).as_deref(), &mut |key, row| {
                let (entry, rank) = match DirRow::decode(key, row)? {
                    DirRow::Entry(entry) => (entry, rank),
                    DirRow::Deleted(row) if !row.is_hidden() && row.due > header.time => {
                        (row.entry, rank.max(Rank::Removed))
                    }
                    DirRow::Deleted(_) | DirRow::Upload(_) => return Ok(true),
                };
                if entry.owns_records() {
                    visit(key, entry.id(), entry.inode(), rank);
                    let lower = match rank {
                        Rank::InPlace => Rank::Salvaged,
                        _ => rank.max(Rank::Removed),
                    };
                    for id in earlier_ids(view, &entry)? {
                        visit(key, id, entry.inode(), lower);
                    }
                }
                if let Entry::Dir { inode, .. } = entry {
                    let record = read::dir_record(view, inode)?;
                    // So even corrupt records lead to no cycle.
                    if record.parent == dir && inode != root {
                        dirs.push((inode, rank_inside(&record, rank)));
                    }
                }
                Ok(true)
            })?;
        }
    }
    Ok(())
}
