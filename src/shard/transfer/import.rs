//! Pure: stores one piece of a copied tree in its staging, under new ids.
//!
//! After each piece every record is reachable, every file is complete with the versions that it has
//! so far, and all stats and checksums are correct. A piece that arrives twice is rejected, or only
//! adds pages that no version names and that are dropped later.

use crate::schema::cross_shard::Staging;
use crate::schema::keys;
use crate::schema::leases::{Lease, LockedFile, Place};
use crate::schema::links::clear_links;
use crate::schema::payload::{
    ExportedDir, ExportedRanges, ExportedVersion, Piece, Record, TreePosition,
};
use crate::schema::records::{Deleted, Entry, OldVersion, Page, decode, encode};
use crate::schema::reject::{StepResult, reject};
use crate::schema::steps::{Stage, TxnOutput};
use crate::schema::versioning::{
    DUE_MAX, HIDDEN_DIR_SEQUENCE, NEVER, is_marker_key, marker_sequence,
};
use crate::state::content::{blobs, pages};
use crate::state::dir_delta::DirDelta;
use crate::state::intents::ensure_attached;
use crate::state::leases::{self, ranges};
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::Scope;
use crate::state::{checksum, entries, resolve, versions};
use crate::transfer::staging::{self, LoosePages};
use bytes::Bytes;
use dfs_core::error::{Invalid, Reason};
use dfs_core::limits::LINKS_MAX;
use dfs_core::types::{
    BlobId, Content, FileInfo, Inode, Kind, Name, PageId, Pages, Retention, ShardTime,
};
use std::collections::{BTreeMap, BTreeSet};

const MALFORMED: Reason = Reason::Invalid(Invalid::Payload);
/// The highest version or sequence number that is accepted. Counting on from it cannot overflow.
const NUMBER_MAX: u64 = u64::MAX / 2;

/// Applies `TxnStep::Stage`.
pub(crate) fn stage(batch: &mut WriteBatch<'_>, request: &Stage) -> StepResult<TxnOutput> {
    ensure_attached(batch)?;
    let (staging, ids) = stage_piece(batch, request.staging, &request.known, &request.piece)?;
    Ok(TxnOutput::Staged { staging, ids })
}

/// Stores a piece in a staging, or with `None` in a new one. `known` has the new ids of earlier pieces;
/// those of this one are returned.
pub(crate) fn stage_piece(
    batch: &mut WriteBatch<'_>,
    staging: Option<Staging>,
    known: &BTreeMap<u64, u64>,
    piece: &Piece,
) -> StepResult<(Staging, BTreeMap<u64, u64>)> {
    let staging = match staging {
        Some(staging) => staging,
        None => staging::create(batch)?,
    };
    let row = staging::open(batch, staging)?.row;
    let loose = LoosePages::of(batch, staging, row.at);
    let mut importer = Importer {
        top: row.entry.inode(),
        source_time: piece.time,
        known,
        new: BTreeMap::new(),
        loose: loose.get(batch)?.into_iter().collect(),
    };
    for record in &piece.records {
        match record {
            Record::Dir(dir) => importer.dir(batch, dir)?,
            Record::Page(id, page) => importer.page(batch, *id, page)?,
            Record::Version(version) => importer.version(batch, version)?,
            Record::Lock { dir, name, lease } => {
                importer.lock(batch, *dir, name.as_ref(), *lease)?;
            }
            Record::Links { dir, name, others } => importer.links(batch, *dir, name, others)?,
            Record::RangeLocks(locks) => importer.range_locks(batch, locks)?,
        }
    }
    loose.set(batch, importer.loose.into_iter().collect())?;
    Ok((staging, importer.new))
}

struct Importer<'r> {
    /// The hidden directory.
    top: Inode,
    /// The source shard's time that corresponds to this shard's present.
    source_time: ShardTime,
    /// The ids from earlier pieces and those from this one, by their ids in the source shard.
    known: &'r BTreeMap<u64, u64>,
    new: BTreeMap<u64, u64>,
    /// The pages that no version names yet.
    loose: BTreeSet<PageId>,
}

/// The row that holds an imported entry: an entry of a directory, or a row of its trash.
struct Slot {
    dir: Inode,
    name: Name,
    key: Bytes,
}

impl Importer<'_> {
    /// Allocates the id for a record that this piece brings.
    fn allocate(&mut self, batch: &mut WriteBatch<'_>, source: u64) -> StepResult<u64> {
        let id = batch.next_id()?;
        self.new.insert(source, id);
        Ok(id)
    }

    /// Returns the id of a record that is already stored.
    fn lookup(&self, source: u64) -> StepResult<u64> {
        let id = self.new.get(&source).or(self.known.get(&source));
        Ok(*id.ok_or(MALFORMED)?)
    }

    /// Converts a time of the source shard, past or future.
    fn local_time(&self, batch: &WriteBatch<'_>, at: ShardTime) -> ShardTime {
        let later = batch.header().time.plus_ms(at.since(self.source_time));
        ShardTime(later.0.saturating_sub(self.source_time.since(at)))
    }

    fn page(&mut self, batch: &mut WriteBatch<'_>, source: PageId, page: &Page) -> StepResult<()> {
        if !pages::is_valid(page) {
            return reject(MALFORMED);
        }
        let id = PageId(self.allocate(batch, source.0)?);
        pages::put(batch, id, page);
        self.loose.insert(id);
        Ok(())
    }

    fn blob(&mut self, batch: &mut WriteBatch<'_>, id: BlobId, value: Bytes) -> StepResult<BlobId> {
        let id = BlobId(self.allocate(batch, id.0)?);
        blobs::put(batch, id, value);
        Ok(id)
    }

    fn dir(&mut self, batch: &mut WriteBatch<'_>, dir: &ExportedDir) -> StepResult<()> {
        let slot = self.slot(batch, &dir.link)?;
        let inode = Inode(self.allocate(batch, dir.inode.0)?);
        let mut record = dir.record.clone();
        record.parent = slot.dir;
        record.name = Some(slot.name.clone());
        if let Some(id) = &mut record.attrs.xattrs {
            *id = self.blob(batch, *id, dir.xattrs.clone().ok_or(MALFORMED)?)?;
        }
        // Otherwise a user could exceed the limit by moving directories here.
        let mut copies = record.copies();
        if copies.0.values().any(|it| !it.by_admin) && !batch.may_monitor_more()? {
            copies.0.retain(|_, copy| copy.by_admin);
            record.attrs.extensions.set_or_remove(&copies);
        }
        let id = record.attrs.id;
        staging::create_dir(batch, inode, record)?;
        self.link(batch, slot, &dir.link, Entry::Dir { inode, id })
    }

    fn version(&mut self, batch: &mut WriteBatch<'_>, version: &ExportedVersion) -> StepResult<()> {
        if !is_consistent(version) {
            return reject(MALFORMED);
        }
        let slot = self.slot(batch, &version.link)?;
        let file = self.content(batch, version)?;
        let Some((superseded, unseen, displaced)) = version.old else {
            let entry = Entry::File {
                inode: Inode(self.allocate(batch, version.inode.0)?),
                old_versions: 0,
                file,
            };
            return self.link(batch, slot, &version.link, entry);
        };
        let old = OldVersion {
            file,
            superseded: self.local_time(batch, superseded),
            unseen,
            displaced,
        };
        add_oldest_version(batch, slot, &old)
    }

    /// Stores a version's blobs, and returns the version with the new ids of all its records.
    fn content(
        &mut self,
        batch: &mut WriteBatch<'_>,
        version: &ExportedVersion,
    ) -> StepResult<FileInfo> {
        for (id, value) in &version.blobs {
            self.blob(batch, *id, value.clone())?;
        }
        let mut file = version.file.clone();
        clear_links(&mut file);
        if let Some(retention) = file.retention() {
            let elapses = self.local_time(batch, retention.elapses);
            file.attrs.extensions.set(&Retention {
                elapses,
                ..retention
            });
        }
        if let Some(id) = &mut file.attrs.xattrs {
            id.0 = self.lookup(id.0)?;
        }
        match &mut file.content {
            Content::Empty | Content::Special(_) | Content::DeleteMarker => {}
            Content::Inline(id) => id.0 = self.lookup(id.0)?,
            Content::Paged(Pages::One(page)) => page.id = self.claim(page.id)?,
            Content::Paged(Pages::Index { id, .. }) => {
                let mut index = version.index.clone().ok_or(MALFORMED)?;
                for page in &mut index.pages {
                    page.id = self.claim(page.id)?;
                }
                *id = self.blob(batch, *id, encode(&index))?;
            }
        }
        Ok(file)
    }

    /// Returns the new id of a page that a version names.
    fn claim(&mut self, source: PageId) -> StepResult<PageId> {
        let id = PageId(self.lookup(source.0)?);
        self.loose.remove(&id);
        Ok(id)
    }

    /// Gives a file that is complete its other names.
    fn links(
        &self,
        batch: &mut WriteBatch<'_>,
        dir: Inode,
        name: &Name,
        others: &[Name],
    ) -> StepResult<()> {
        let position = |name: &Name| TreePosition {
            dir: Some(dir),
            name: name.clone(),
            deletion: None,
        };
        let own = self.slot(batch, &position(name))?;
        let found = resolve::find(batch, own.dir, name)?.ok_or(MALFORMED)?;
        if found.entry.is_linked() {
            return reject(Reason::PreparationOutdated);
        }
        if found.entry.file().is_none()
            || others.len() >= LINKS_MAX as usize
            || others.contains(name)
        {
            return reject(MALFORMED);
        }
        let names = others.iter().chain([name]).cloned().collect();
        for (other, entry) in found.entry.for_names(names) {
            let link = position(&other);
            let slot = self.slot(batch, &link)?;
            if other == *name {
                let scope = Scope::Removed(hidden_ancestor(batch, slot.dir)?);
                entries::replace_unlogged(batch, scope, slot.key, &found.raw, &entry)?;
            } else {
                self.link(batch, slot, &link, entry)?;
            }
        }
        Ok(())
    }

    /// Stores a lock with the time that it has left.
    fn lock(
        &self,
        batch: &mut WriteBatch<'_>,
        dir: Inode,
        name: Option<&Name>,
        mut lease: Lease,
    ) -> StepResult<()> {
        let dir = Inode(self.lookup(dir.0)?);
        let stats_until = Some(hidden_ancestor(batch, dir)?);
        lease.expires = self.local_time(batch, lease.expires);
        let key = keys::lock(dir, name);
        let row = encode(&lease);
        Ok(leases::set(batch, key, Some(row), stats_until)?)
    }

    /// Stores the advisory locks of a file with the times that they have left.
    fn range_locks(&self, batch: &mut WriteBatch<'_>, locks: &ExportedRanges) -> StepResult<()> {
        let Slot { dir, name, key } = self.slot(batch, &locks.link)?;
        let row = batch.get(&key)?.ok_or(MALFORMED)?;
        let entry = match locks.link.deletion {
            None => decode::<Entry>(&row)?,
            Some(_) => decode::<Deleted>(&row)?.entry,
        };
        if entry.file().is_none() || !ranges::is_valid(&locks.holders) {
            return reject(MALFORMED);
        }
        let mut holders = locks.holders.clone();
        for holder in &mut holders {
            holder.lease.expires = self.local_time(batch, holder.lease.expires);
        }
        let place = Place::Here { dir, name };
        let row = encode(&LockedFile { place, holders });
        Ok(leases::set(batch, ranges::key_of(&entry), Some(row), None)?)
    }

    fn slot(&self, batch: &mut WriteBatch<'_>, link: &TreePosition) -> StepResult<Slot> {
        let (dir, name) = match link.dir {
            None => (self.top, staging::name()),
            Some(dir) => (Inode(self.lookup(dir.0)?), link.name.clone()),
        };
        hidden_ancestor(batch, dir)?;
        let key = match link.deletion {
            None => keys::entry(dir, &name),
            Some(deletion) if deletion.sequence >= HIDDEN_DIR_SEQUENCE && deletion.due == NEVER => {
                keys::deleted(dir, &name, deletion.sequence)
            }
            Some(deletion) if deletion.sequence > NUMBER_MAX => {
                return reject(MALFORMED);
            }
            Some(deletion) => keys::deleted(dir, &name, deletion.sequence),
        };
        Ok(Slot { dir, name, key })
    }

    /// Stores a new entry in its slot. Its directory keeps its version and times.
    fn link(
        &self,
        batch: &mut WriteBatch<'_>,
        slot: Slot,
        link: &TreePosition,
        entry: Entry,
    ) -> StepResult<()> {
        if batch.get(&slot.key)?.is_some() {
            return reject(Reason::PreparationOutdated);
        }
        let is_marker = is_marker_key(&slot.key);
        let sequence = link.deletion.map(|it| it.sequence);
        if (is_marker || entry.kind() == Kind::DeleteMarker) && sequence != marker_sequence(&entry)
        {
            return reject(MALFORMED);
        }
        entries::note_reach(batch, slot.dir, &slot.name, &entry)?;
        let mut delta = entries::subtree(batch, &entry)?;
        let value = match link.deletion {
            None => encode(&entry),
            Some(deletion) if is_marker => {
                let row = Deleted {
                    entry,
                    at: self.local_time(batch, deletion.at),
                    due: NEVER,
                    user: Some(deletion.user),
                };
                delta = DirDelta::of_deletion(&row, delta);
                encode(&row)
            }
            Some(deletion) => {
                let header = batch.header_mut();
                header.deletions = header.deletions.wrapping_add(1);
                // Later deletions of the name must be newer.
                header.next_deletion = header.next_deletion.max(deletion.sequence + 1);
                delta = DirDelta::checksum(delta.checksum);
                let due = self.local_time(batch, deletion.due).min(DUE_MAX);
                batch.raise_trash_due(slot.dir, due)?;
                encode(&Deleted {
                    entry,
                    at: self.local_time(batch, deletion.at),
                    due,
                    user: Some(deletion.user),
                })
            }
        };
        let hash = checksum::replace(batch, slot.key, None, Some(value))?;
        let delta = delta.plus(DirDelta::checksum(hash));
        let stats_until = resolve::removed_ancestor(batch, slot.dir)?;
        Ok(checksum::propagate_until(
            batch,
            slot.dir,
            delta,
            stats_until,
        )?)
    }
}

/// Returns the nearest directory in the trash at or above `dir`. Rejects an id that leads into the
/// visible tree, or into another shard.
fn hidden_ancestor(batch: &mut WriteBatch<'_>, dir: Inode) -> StepResult<Inode> {
    if !resolve::is_own(batch, dir)? {
        return reject(MALFORMED);
    }
    Ok(resolve::removed_ancestor(batch, dir)?.ok_or(MALFORMED)?)
}

/// Returns whether a version has a possible number, and the size of its content.
fn is_consistent(version: &ExportedVersion) -> bool {
    let file = &version.file;
    let size = match &file.content {
        Content::Empty | Content::DeleteMarker => Some(0),
        Content::Special(_) => Some(file.size),
        Content::Inline(id) => {
            let blob = version.blobs.iter().find(|(other, _)| other == id);
            blob.map(|(_, bytes)| bytes.len() as u64)
        }
        Content::Paged(Pages::One(page)) => Some(page.bytes),
        Content::Paged(Pages::Index { .. }) => version.index.as_ref().and_then(|index| {
            let mut sizes = index.pages.iter().map(|page| page.bytes);
            sizes.try_fold(0, u64::checked_add)
        }),
    };
    file.version.0 <= NUMBER_MAX
        && versions::number_after(file.version, file).0 <= NUMBER_MAX + 1
        && size == Some(file.size)
}

/// Adds a version before the oldest one of the file in a slot.
fn add_oldest_version(batch: &mut WriteBatch<'_>, slot: Slot, old: &OldVersion) -> StepResult<()> {
    let raw = batch.get(&slot.key)?.ok_or(Reason::PreparationOutdated)?;
    let mut add = |entry: &mut Entry| match entry {
        _ if entry.is_linked() => reject(Reason::PreparationOutdated),
        Entry::File {
            inode,
            old_versions,
            file,
        } if versions::numbers(*old_versions + 1, file)
            .rev()
            .nth(*old_versions as usize)
            == Some(old.file.version) =>
        {
            *old_versions += 1;
            versions::put_old(batch, *inode, old);
            Ok(())
        }
        _ => reject(Reason::PreparationOutdated),
    };
    let value = if slot.key[0] == keys::ENTRIES {
        let mut entry: Entry = decode(&raw)?;
        add(&mut entry)?;
        encode(&entry)
    } else {
        let mut row: Deleted = decode(&raw)?;
        add(&mut row.entry)?;
        encode(&row)
    };
    let hash = checksum::replace(batch, slot.key, Some(&raw), Some(value))?;
    Ok(checksum::propagate(
        batch,
        slot.dir,
        DirDelta::checksum(hash),
    )?)
}
