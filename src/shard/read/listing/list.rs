//! Pure: lists a directory's entries and its deletions.

use crate::delegations::has_writer_below;
use crate::read::paths::{UserView, dir_info, file_info};
use crate::read::records::{dir_record, header, interval_at, partial_layout};
use crate::schema::keys;
use crate::schema::ranges::key_bounds;
use crate::schema::records::{Deleted, DirRecord, Entry, decode};
use crate::schema::reject::corrupt_record;
use crate::schema::steps::Principal;
use crate::state::intents::first_locked_name;
use crate::state::permission::{READ, SEARCH};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::{PAGE_BYTES_MAX, PAGE_ENTRIES_MAX};
use dfs_core::types::{
    ChunkHash, DfsPath, DirTag, DirVersion, FileId, Inode, Name, NameRange, ShardTime,
};
use dfs_proto::{DeletedInfo, Effect, EntryInfo};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Upper estimates of the bytes that a listed directory has beyond those of its entry, and of those
/// of an entry without attributes.
const DIR_INFO_BYTES: usize = 160;
const BARE_INFO_BYTES: usize = 12;
/// Rows of the trash that one step of its listing reads: a few milliseconds.
const TRASH_ROWS_MAX: usize = 2 * PAGE_ENTRIES_MAX;

/// A page of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Listing {
    /// The directory still has the tag that the caller knows.
    NotModified,
    Page {
        dir: DirTag,
        entries: Vec<(Name, EntryInfo)>,
        /// More entries follow the last one.
        more: bool,
    },
}

/// A page of the entries that one shard has of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangePage {
    /// The directory.
    pub id: FileId,
    pub entries: Vec<(Name, EntryInfo)>,
    /// More entries precede `end`.
    pub more: bool,
    /// The first name of the next shard; `None`: the directory ends in this one.
    pub end: Option<Name>,
}

/// The parameters of a listing.
#[derive(Clone, Debug, Default)]
pub struct ListQuery<'a> {
    /// Start after this name.
    pub after: Option<&'a Name>,
    /// Maximum number of entries. 0 and values above `PAGE_ENTRIES_MAX` mean `PAGE_ENTRIES_MAX`.
    pub limit: usize,
    /// Include the attributes of each entry.
    pub attrs: bool,
    /// Return [`Listing::NotModified`] if the directory has this tag. The directory's own tag does
    /// not cover the times and totals of subdirectories, so with `attrs` these need the tag of
    /// [`UserView::validator`].
    pub known: Option<DirTag>,
}

/// The newest deletions of a directory that were found so far. The trash is ordered by name and may
/// have any size, so it is read in steps.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrashListing {
    by_age: BTreeMap<(ShardTime, u64, Name), DeletedInfo>,
    /// The directory and the key at which the next step starts.
    next: Option<(Inode, Bytes)>,
}

impl TrashListing {
    /// Returns whether the shard has no further step.
    pub fn is_finished(&self) -> bool {
        self.next.is_none()
    }

    /// Returns the deletions, oldest first.
    pub fn into_deletions(self) -> Vec<DeletedInfo> {
        self.by_age.into_values().collect()
    }
}

impl UserView<'_> {
    /// Returns one page of a directory's entries in name order, bounded by `limit` and
    /// `PAGE_BYTES_MAX`. Errors as [`lookup`](Self::lookup), `conflict` for a file, `busy`
    /// while a name that would be on the page has an intent. Names need read permission on the
    /// directory, and attributes also search permission. `Reason::DirDivided` asks for
    /// [`list_range`](Self::list_range) instead.
    pub fn list(&self, path: &DfsPath, query: &ListQuery<'_>) -> Result<Listing> {
        let view = self.view;
        let user = self.user;
        let (inode, record) = self.listable_dir(path, query.attrs)?;
        if partial_layout(view, &header(view)?, inode)?.is_some() {
            return Err(Reason::DirDivided.at(path));
        }
        let dir = DirTag {
            id: record.attrs.id,
            version: record.version,
        };
        let tag_suffices = !query.attrs || (record.stats.dirs, record.stats.junctions) == (0, 0);
        let is_known = match query.known {
            None => false,
            Some(known) if known == dir => tag_suffices,
            Some(_) if has_writer_below(view, &header(view)?, path)? => false,
            known => known == tree_tag(view, user, &record)?,
        };
        // The answer stands for all pages, so no name at all may be locked.
        if is_known && first_locked_name(view, inode, None)?.is_none() {
            return Ok(Listing::NotModified);
        }
        let (entries, more) = self.page(path, inode, &NameRange::default(), query)?;
        Ok(Listing::Page { dir, entries, more })
    }

    /// Like [`list`](Self::list) for any directory, but ends where another shard's names begin. The page
    /// starts at `start`, or else after `query.after`. Fails with `redirect` unless the shard owns that
    /// position.
    pub fn list_range(
        &self,
        path: &DfsPath,
        start: Option<&Name>,
        query: &ListQuery<'_>,
    ) -> Result<RangePage> {
        let (inode, record) = self.listable_dir(path, query.attrs)?;
        let position = start.or(query.after).map_or(&[][..], Name::as_bytes);
        let interval = interval_at(self.view, &header(self.view)?, inode, position)?;
        let interval = interval.ok_or_else(|| Reason::WrongShard.at(path))?;
        let names = NameRange {
            start: start.cloned(),
            ..interval
        };
        let (entries, more) = self.page(path, inode, &names, query)?;
        Ok(RangePage {
            id: record.attrs.id,
            entries,
            more,
            end: names.end,
        })
    }

    fn listable_dir(&self, path: &DfsPath, attrs: bool) -> Result<(Inode, DirRecord)> {
        let (inode, record, user) = self.readable_dir(path)?;
        if attrs {
            let searched = user.search(&record.attrs, path.depth());
            searched.map_err(|reason| reason.at(path))?;
        }
        Ok((inode, record))
    }

    /// Returns the first entries with these names, and whether there are more.
    fn page(
        &self,
        path: &DfsPath,
        inode: Inode,
        names: &NameRange,
        query: &ListQuery<'_>,
    ) -> Result<(Vec<(Name, EntryInfo)>, bool)> {
        let UserView { view, user } = *self;
        let limit = page_limit(query.limit);
        let (mut from, to) = key_bounds(keys::ENTRIES, inode, names);
        if let Some(name) = query.after {
            from = from.max(keys::successor(&keys::entry(inode, name)));
        }
        let mut page = Vec::new();
        // The positions and inodes of the directories whose attributes are wanted.
        let mut dirs = Vec::new();
        let mut bytes = 0;
        let mut more = false;
        view.scan(&from, to.as_deref(), &mut |key, value| {
            more = page.len() == limit || bytes >= PAGE_BYTES_MAX;
            if !more {
                let entry: Entry = decode(value)?;
                bytes += key.len() + listed_bytes(&entry, value.len(), query.attrs);
                if let (Entry::Dir { inode, .. }, true) = (&entry, query.attrs) {
                    dirs.push((page.len(), *inode));
                }
                page.push((keys::name_of(key)?, entry_info(user, entry, query.attrs)));
            }
            Ok(!more)
        })?;
        let last = page.last().filter(|_| more).map(|(name, _)| name);
        let locked = first_locked_name(view, inode, query.after)?;
        if locked.is_some_and(|locked| last.is_none_or(|last| locked <= *last)) {
            return Err(Reason::NameLocked.at(path));
        }
        let header = header(view)?;
        // The validators would not cover queued changes.
        let has_writer = !dirs.is_empty() && has_writer_below(view, &header, path)?;
        for (at, inode) in dirs {
            let mut dir = dir_info(user, header.group, inode, dir_record(view, inode)?);
            if has_writer {
                dir.set_subtree_tag(None);
            }
            page[at].1 = EntryInfo::Dir(dir);
        }
        Ok((page, more))
    }

    /// Returns the best tag by which to validate a listing of this state later. Errors as
    /// [`list`](Self::list).
    pub fn validator(&self, path: &DfsPath, attrs: bool) -> Result<DirTag> {
        let (_, record, user) = self.readable_dir(path)?;
        let id = record.attrs.id;
        let version = record.version;
        let tree = tree_tag(self.view, user, &record)?.filter(|_| attrs);
        Ok(tree.unwrap_or(DirTag { id, version }))
    }

    /// Returns the newest `PAGE_ENTRIES_MAX` deletions of a directory that can be undeleted, oldest
    /// first. Errors as [`lookup`](Self::lookup), `conflict` for a file, `NoReadPermission`.
    pub fn deleted(&self, path: &DfsPath) -> Result<Vec<DeletedInfo>> {
        let mut listing = TrashListing::default();
        loop {
            listing = self.deleted_step(path, listing)?;
            if listing.is_finished() {
                return Ok(listing.into_deletions());
            }
        }
    }

    /// Runs one bounded step of [`deleted`](Self::deleted). It starts over if the path names another
    /// directory than in the previous step.
    pub fn deleted_step(&self, path: &DfsPath, earlier: TrashListing) -> Result<TrashListing> {
        let view = self.view;
        let (inode, ..) = self.readable_dir(path)?;
        let time = header(view)?.time;
        let prefix = keys::rows_of(keys::DELETED, inode);
        let (from, mut by_age) = match earlier.next {
            Some((dir, from)) if dir == inode => (from, earlier.by_age),
            _ => (prefix.clone(), BTreeMap::new()),
        };
        let mut rows = 0;
        let mut next = None;
        view.scan(&from, keys::after(&prefix).as_deref(), &mut |key, raw| {
            if rows == TRASH_ROWS_MAX {
                next = Some((inode, Bytes::copy_from_slice(key)));
                return Ok(false);
            }
            rows += 1;
            let row: Deleted = decode(raw)?;
            let is_lone_marker = row.is_marker()
                && matches!(
                    row.entry,
                    Entry::File {
                        old_versions: 0,
                        ..
                    }
                );
            if row.due > time && !row.is_hidden() && !is_lone_marker {
                let inverted = key.last_chunk().copied().map(u64::from_be_bytes);
                let inverted = inverted.ok_or_else(|| corrupt_record("a key is too short"))?;
                let info = DeletedInfo {
                    name: keys::name_of(key)?,
                    kind: row.entry.kind(),
                    at: row.at,
                    left_ms: if row.is_marker() {
                        Effect::KEPT_FOREVER
                    } else {
                        row.due.since(time)
                    },
                };
                by_age.insert((row.at, !inverted, info.name.clone()), info);
                if by_age.len() > PAGE_ENTRIES_MAX {
                    by_age.pop_first();
                }
            }
            Ok(true)
        })?;
        Ok(TrashListing { by_age, next })
    }
}

/// Returns about how many bytes an entry takes in a page, without its name.
pub(crate) fn listed_bytes(entry: &Entry, stored_bytes: usize, with_attrs: bool) -> usize {
    match entry {
        Entry::File { .. } if with_attrs => stored_bytes,
        Entry::Dir { .. } if with_attrs => stored_bytes + DIR_INFO_BYTES,
        _ => BARE_INFO_BYTES,
    }
}

/// Returns the number of entries that [`ListQuery::limit`] stands for.
pub fn page_limit(limit: usize) -> usize {
    match limit {
        0 => PAGE_ENTRIES_MAX,
        limit => limit.min(PAGE_ENTRIES_MAX),
    }
}

/// Returns a tag that changes with everything below a directory; `None` if it has no subdirectories,
/// or has shards below it. Its version is a hash with the highest bit set, which no real one has.
///
/// The subtree checksum would let the user test a guess of a private file's content.
fn tree_tag(view: &dyn KeyspaceRead, user: &Principal, dir: &DirRecord) -> Result<Option<DirTag>> {
    if dir.stats.dirs == 0 || dir.stats.junctions > 0 || !user.may(&dir.attrs, READ | SEARCH) {
        return Ok(None);
    }
    // A revision names one state only within its shard.
    let state = (
        header(view)?.group,
        dir.newest.revision,
        dir.version,
        dir.stats,
    );
    let hash = ChunkHash::of(&codec::encode(&state)).0;
    let hash = u64::from_be_bytes(*hash.first_chunk().expect("a hash has 32 bytes"));
    let id = dir.attrs.id;
    let version = DirVersion(hash | (1 << 63));
    Ok(Some(DirTag { id, version }))
}

/// Returns what the entry itself holds. The attributes of a directory are in its record, and those of a
/// junction only in the child shard.
fn entry_info(user: &Principal, entry: Entry, with_attrs: bool) -> EntryInfo {
    match entry {
        Entry::File { file, .. } if with_attrs => EntryInfo::File(file_info(user, file)),
        entry => EntryInfo::Bare {
            id: entry.id(),
            kind: entry.kind(),
        },
    }
}
