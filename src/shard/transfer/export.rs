//! Pure: reads a tree piece by piece. The caller ensures that it does not change between pieces.
//!
//! Uploads are not exported. Those in live directories prevent the export; those in the trash could
//! not be committed anyway.

use crate::read;
use crate::schema::keys;
use crate::schema::leases::Lease;
use crate::schema::payload::{
    Deletion, ExportedDir, ExportedRanges, ExportedVersion, Piece, Record, TreePosition,
};
use crate::schema::records::{Deleted, Entry, PageIndex, decode};
use crate::schema::reject::{StepResult, corrupt_record, reject};
use crate::state::content::{blobs, pages};
use crate::state::leases::ranges;
use crate::state::versions;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::{MOVED_NAMES_MAX, REQUEST_EXTENTS_MAX};
use dfs_core::types::{Content, FileInfo, Inode, Name, PageId, PageRef, Pages};
use dfs_store::KeyspaceRead;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The position at which the next piece starts. The default is the beginning.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The open directories from the top down, each with the key of its next row.
    dirs: Vec<(Inode, Bytes)>,
    /// How many versions of the next file are exported, and how many pages of the version after
    /// those.
    versions: u32,
    pages: usize,
    /// The entries exported so far.
    names: u64,
}

/// Bounds on an entire tree, and on its pieces.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TreeLimits {
    /// Entries, including its top and those in the trash.
    pub names: u64,
    /// Bytes after which a piece ends; not 0.
    pub piece_bytes: usize,
    /// Whether locks are exported. They are in a merge; those in a renamed tree have all expired.
    pub with_locks: bool,
}

/// Exports the piece at `cursor` of the tree whose top is `entry`. Also returns the cursor of the
/// following piece, if there is one.
///
/// Rejects a tree that exceeds the limits, or has uploads or junctions.
pub(crate) fn piece(
    view: &dyn KeyspaceRead,
    name: Name,
    entry: &Entry,
    cursor: Cursor,
    limits: TreeLimits,
) -> StepResult<(Piece, Option<Cursor>)> {
    if let Entry::Dir { inode, .. } = entry {
        let record = read::dir_record(view, *inode)?;
        let stats = record.stats;
        if stats.junctions > record.division().ranges {
            return reject(Reason::HasChildShards);
        } else if stats.uploads > 0 {
            return reject(Reason::HasUploads);
        } else if stats.entries + record.version_stats().markers >= limits.names {
            return reject(Reason::TooLargeToMerge { max: limits.names });
        }
    }
    let mut exporter = Exporter {
        view,
        limits,
        piece: Piece {
            time: read::header(view)?.time,
            records: Vec::new(),
        },
        names_before: cursor.names,
        cursor,
        bytes: 0,
        extents: 0,
        locks: 0,
    };
    let top = TreePosition {
        dir: None,
        name,
        deletion: None,
    };
    let is_open = !exporter.cursor.dirs.is_empty();
    let is_complete = (is_open || exporter.entry(top, entry)?) && exporter.open_dirs()?;
    Ok((exporter.piece, (!is_complete).then_some(exporter.cursor)))
}

/// Fills one piece. Its methods return false if the piece became full before they were done.
struct Exporter<'v> {
    view: &'v dyn KeyspaceRead,
    limits: TreeLimits,
    cursor: Cursor,
    piece: Piece,
    /// The entries in earlier pieces.
    names_before: u64,
    /// The encoded size of the piece, and the extents of its pages.
    bytes: usize,
    extents: usize,
    /// The locks in the piece.
    locks: u64,
}

impl Exporter<'_> {
    fn is_full(&self) -> bool {
        self.bytes >= self.limits.piece_bytes
            || self.extents >= REQUEST_EXTENTS_MAX
            || self.cursor.names - self.names_before + self.locks >= MOVED_NAMES_MAX as u64
    }

    fn push(&mut self, record: Record) {
        self.bytes += codec::with_encoded(&record, <[u8]>::len);
        self.piece.records.push(record);
    }

    /// Exports the remaining rows of the open directories, depth first.
    fn open_dirs(&mut self) -> StepResult<bool> {
        while let Some((dir, from)) = self.cursor.dirs.last().cloned() {
            let Some((key, value)) = next_row(self.view, dir, &from)? else {
                self.cursor.dirs.pop();
                continue;
            };
            let level = self.cursor.dirs.len();
            if key[0] == keys::LOCKS {
                if self.is_full() {
                    return Ok(false);
                }
                self.lock(dir, &key, &value)?;
            } else if let Some((link, entry)) = self.decode_row(dir, &key, &value)?
                && (self.is_full() || !self.entry(link, &entry)?)
            {
                return Ok(false);
            }
            // A deletion that was partly exported may have become due since.
            self.cursor.versions = 0;
            self.cursor.pages = 0;
            self.cursor.dirs[level - 1].1 = keys::successor(&key);
        }
        Ok(true)
    }

    /// Exports a lock, unless it has expired.
    fn lock(&mut self, dir: Inode, key: &[u8], value: &[u8]) -> Result<()> {
        let lease: Lease = decode(value)?;
        if self.limits.with_locks && lease.is_live(self.piece.time) {
            let has_name = *key != keys::lock(dir, None)[..];
            let name = has_name.then(|| keys::name_of(key)).transpose()?;
            self.push(Record::Lock { dir, name, lease });
            self.locks += 1;
        }
        Ok(())
    }

    /// Exports the advisory locks of a file, unless they have expired.
    fn range_locks(&mut self, link: TreePosition, entry: &Entry) -> Result<()> {
        let mut holders = ranges::find(self.view, entry)?.map_or(Vec::new(), |file| file.holders);
        holders.retain(|holder| holder.lease.is_live(self.piece.time));
        if !holders.is_empty() {
            self.push(Record::RangeLocks(Box::new(ExportedRanges {
                link,
                holders,
            })));
        }
        Ok(())
    }

    /// Decodes an entry or a deletion. Skips a deletion that is hidden, or due and so perhaps partly
    /// purged.
    fn decode_row(
        &self,
        dir: Inode,
        key: &[u8],
        value: &[u8],
    ) -> Result<Option<(TreePosition, Entry)>> {
        let mut link = TreePosition {
            dir: Some(dir),
            name: keys::name_of(key)?,
            deletion: None,
        };
        if key[0] == keys::ENTRIES {
            return Ok(Some((link, decode(value)?)));
        }
        let row: Deleted = decode(value)?;
        let Some(user) = row.user.filter(|_| row.due > self.piece.time) else {
            return Ok(None);
        };
        let inverted = keys::number_at(key, key.len().saturating_sub(size_of::<u64>()));
        link.deletion = Some(Deletion {
            sequence: !inverted.ok_or_else(|| corrupt_record("a deletion's key is too short"))?,
            at: row.at,
            due: row.due,
            user,
        });
        Ok(Some((link, row.entry)))
    }

    /// Exports a file, or the record of a directory, which it then opens.
    fn entry(&mut self, link: TreePosition, entry: &Entry) -> StepResult<bool> {
        let max = self.limits.names;
        if self.cursor.names >= max {
            return reject(Reason::TooLargeToMerge { max });
        }
        match entry {
            Entry::Junction { .. } => return reject(Reason::HasChildShards),
            Entry::Dir { inode, .. } => self.dir(link, *inode)?,
            _ if !entry.owns_records() && link.dir.is_some() => {}
            Entry::File {
                inode,
                old_versions,
                file,
            } => {
                while self.cursor.versions <= *old_versions {
                    if !self.next_version(&link, *inode, file)? {
                        return Ok(false);
                    }
                    self.cursor.versions += 1;
                    self.cursor.pages = 0;
                }
                self.cursor.versions = 0;
                if let Some(dir) = link.dir.filter(|_| entry.is_linked()) {
                    let name = link.name.clone();
                    let others = entry.other_names(self.view, dir)?;
                    // The target stores them now, although they were counted earlier.
                    self.extents += others.len();
                    self.push(Record::Links { dir, name, others });
                }
                self.range_locks(link, entry)?;
            }
        }
        self.cursor.names += 1;
        Ok(true)
    }

    fn dir(&mut self, link: TreePosition, inode: Inode) -> Result<()> {
        let mut record = read::dir_record(self.view, inode)?;
        // The ranges of a merged range are handed over apart from its tree.
        record.edit_division(|it| it.ranges = 0);
        let xattrs = record.attrs.xattrs.map(|id| blobs::get(self.view, id));
        self.push(Record::Dir(Box::new(ExportedDir {
            link,
            inode,
            xattrs: xattrs.transpose()?,
            record,
        })));
        let first = keys::rows_of(keys::ENTRIES, inode);
        self.cursor.dirs.push((inode, first));
        Ok(())
    }

    /// Exports the version that the cursor is at, with the records that it does not share with the
    /// next newer one.
    fn next_version(
        &mut self,
        link: &TreePosition,
        inode: Inode,
        current: &FileInfo,
    ) -> Result<bool> {
        let view = self.view;
        let old = |back: u32| {
            let number = versions::numbers(back, current).next();
            let old = number.map(|number| versions::old(view, inode, number));
            old.transpose()
        };
        let this = old(self.cursor.versions)?;
        let file = this.as_ref().map_or(current, |old| &old.file);
        let newer = match self.cursor.versions {
            0 => None,
            back => Some(old(back - 1)?.map_or_else(|| current.clone(), |old| old.file)),
        };
        let listed = page_list(view, Some(file))?;
        let shared = page_list(view, newer.as_ref())?;
        let shared: BTreeSet<PageId> = shared.iter().map(|page| page.id).collect();
        let own = listed.iter().filter(|page| !shared.contains(&page.id));
        for page in own.skip(self.cursor.pages) {
            if self.is_full() {
                return Ok(false);
            }
            self.push(Record::Page(page.id, pages::get(view, page.id)?));
            self.extents += usize::from(page.extents);
            self.cursor.pages += 1;
        }
        if self.is_full() {
            return Ok(false);
        }
        let mut own_blobs = Vec::new();
        if let Content::Inline(id) = file.content {
            own_blobs.push(id);
        }
        let newer_xattrs = newer.and_then(|newer| newer.attrs.xattrs);
        own_blobs.extend(file.attrs.xattrs.filter(|id| Some(*id) != newer_xattrs));
        let own_blobs = own_blobs.into_iter();
        let own_blobs = own_blobs.map(|id| Ok((id, blobs::get(view, id)?)));
        let has_index = matches!(file.content, Content::Paged(Pages::Index { .. }));
        self.push(Record::Version(Box::new(ExportedVersion {
            link: link.clone(),
            inode,
            file: file.clone(),
            old: this
                .as_ref()
                .map(|old| (old.superseded, old.unseen, old.displaced)),
            blobs: own_blobs.collect::<Result<_>>()?,
            index: has_index.then_some(PageIndex { pages: listed }),
        })));
        Ok(true)
    }
}

fn page_list(view: &dyn KeyspaceRead, file: Option<&FileInfo>) -> Result<Vec<PageRef>> {
    let content = file.and_then(|file| file.content.pages());
    content.map_or(Ok(Vec::new()), |content| pages::list(view, content))
}

/// Returns a directory's first entry, deletion or lock whose key is not before `from`.
fn next_row(view: &dyn KeyspaceRead, dir: Inode, from: &[u8]) -> Result<Option<(Bytes, Bytes)>> {
    let mut found = None;
    for table in [keys::ENTRIES, keys::DELETED, keys::LOCKS] {
        if found.is_none() && from.first() <= Some(&table) {
            let prefix = keys::rows_of(table, dir);
            let end = keys::after(&prefix);
            view.scan(from.max(&prefix), end.as_deref(), &mut |key, value| {
                found = Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
                Ok(false)
            })?;
        }
    }
    Ok(found)
}
