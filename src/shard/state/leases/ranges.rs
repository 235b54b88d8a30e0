//! Pure: the advisory byte-range locks of a file, with the semantics of POSIX `fcntl`, and how they
//! follow the file.

use crate::schema::keys;
use crate::schema::leases::{LockedFile, Place, RangeHolder};
use crate::schema::records::{Deleted, Entry, decode, encode};
use crate::state::leases::table;
use crate::state::resolve::EntryLocation;
use crate::state::write_batch::WriteBatch;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::{FILE_RANGES_MAX, MOVED_NAMES_MAX};
use dfs_core::types::{DfsPath, Inode, LeaseId, ShardTime, Uid};
use dfs_proto::{ByteRange, Held, LeaseInfo, RangeMode};
use dfs_store::KeyspaceRead;
use dfs_store::record::record_hash;

/// Returns the key of a file's record.
pub(crate) fn key_of(entry: &Entry) -> Bytes {
    keys::range_locks(entry.id(), entry.inode())
}

/// Returns the record of a file that has not left the shard, with its expired leases.
pub(crate) fn find(view: &dyn KeyspaceRead, entry: &Entry) -> Result<Option<LockedFile>> {
    if entry.file().is_none() {
        return Ok(None);
    }
    let row = view.get(&key_of(entry))?;
    let file = row.map(|row| decode::<LockedFile>(&row)).transpose()?;
    Ok(file.filter(|file| matches!(file.place, Place::Here { .. })))
}

/// Returns the holders whose leases on a file have not expired.
pub(crate) fn holders(batch: &WriteBatch<'_>, entry: &Entry) -> Result<Vec<RangeHolder>> {
    let mut holders = claimants(batch, entry)?;
    holders.retain(|holder| holder.lease.is_live(batch.header().time));
    Ok(holders)
}

/// Like [`holders`], with those that may reclaim an expired lease. No two of them conflict.
pub(crate) fn claimants(batch: &WriteBatch<'_>, entry: &Entry) -> Result<Vec<RangeHolder>> {
    Ok(find(batch, entry)?.map_or(Vec::new(), |file| file.holders))
}

/// Replaces the holders of the file at a location.
pub(crate) fn store(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    entry: &Entry,
    holders: Vec<RangeHolder>,
) -> Result<()> {
    let dir = location.parent;
    let name = location.name.clone();
    let place = Place::Here { dir, name };
    let row = (!holders.is_empty()).then(|| encode(&LockedFile { place, holders }));
    table::set(batch, key_of(entry), row, None)
}

/// Notes the new name of an entry, if it is a file with advisory locks.
pub(crate) fn follow(
    batch: &mut WriteBatch<'_>,
    entry: &Entry,
    location: &EntryLocation,
) -> Result<()> {
    match find(batch, entry)? {
        Some(file) => store(batch, location, entry, file.holders),
        None => Ok(()),
    }
}

/// Notes that an entry has left for a path in another shard, which has a copy of its locks.
pub(crate) fn leave(batch: &mut WriteBatch<'_>, entry: &Entry, to: &DfsPath) -> Result<()> {
    let Some(file) = find(batch, entry)? else {
        return Ok(());
    };
    let row = encode(&forward(file, Place::Renamed(to.clone())));
    table::set(batch, key_of(entry), Some(row), None)
}

/// Returns the record that tells the holders, until their leases would end, where their file is.
pub(super) fn forward(file: LockedFile, place: Place) -> LockedFile {
    let mut holders = file.holders;
    holders.iter_mut().for_each(|holder| holder.ranges.clear());
    LockedFile { place, holders }
}

/// Returns whether a holder may still ask this shard for a file that was renamed to another one.
pub(crate) fn has_moved_out(view: &dyn KeyspaceRead, now: ShardTime) -> Result<bool> {
    let table = keys::table(keys::RANGE_LOCKS);
    let mut found = false;
    view.scan(&table, keys::after(&table).as_deref(), &mut |_, row| {
        let LockedFile { place, holders } = decode(row)?;
        let is_held = holders.iter().any(|holder| holder.lease.is_live(now));
        found = is_held && matches!(place, Place::Renamed(_));
        Ok(!found)
    })?;
    Ok(found)
}

/// Returns a hash of the advisory locks at and below an entry; 0 if there are none.
pub(crate) fn hash_below(batch: &mut WriteBatch<'_>, entry: &Entry) -> Result<u64> {
    let rows = match *entry {
        Entry::Dir { inode, .. } => match rows_of_small_tree(batch, inode)? {
            Some(rows) => rows,
            None => table::rows_below(batch, keys::RANGE_LOCKS, inode)?,
        },
        Entry::File { .. } | Entry::Junction { .. } => {
            let key = key_of(entry);
            Vec::from_iter(batch.get(&key)?.map(|row| (key, row)))
        }
    };
    let hashes = rows.iter().map(|(key, row)| record_hash(key, row));
    Ok(hashes.fold(0, u64::wrapping_add))
}

/// Returns the records of the files below a directory, also of those in the trash. Unlike a search
/// of the table, its cost does not depend on the locks of other files. `None`: the tree is too large
/// to be copied in one piece.
fn rows_of_small_tree(batch: &WriteBatch<'_>, top: Inode) -> Result<Option<Vec<(Bytes, Bytes)>>> {
    let mut rows = Vec::new();
    let mut dirs = vec![top];
    let mut names_left = MOVED_NAMES_MAX;
    while let Some(dir) = dirs.pop() {
        for table in [keys::ENTRIES, keys::DELETED] {
            let prefix = keys::rows_of(table, dir);
            for (_, raw) in batch.collect(&prefix, &prefix, names_left + 1)? {
                if names_left == 0 {
                    return Ok(None);
                }
                names_left -= 1;
                let entry: Entry = match table {
                    keys::DELETED => decode::<Deleted>(&raw)?.entry,
                    _ => decode(&raw)?,
                };
                if let Entry::Dir { inode, .. } = entry {
                    dirs.push(inode);
                } else if let Some(file) = find(batch, &entry)?.filter(|_| entry.owns_records()) {
                    rows.push((key_of(&entry), encode(&file)));
                }
            }
        }
    }
    Ok(Some(rows))
}

/// Returns the first range of another lease that is in the way of a request, as `F_GETLK` does.
pub(crate) fn conflict(
    holders: &[RangeHolder],
    user: Uid,
    id: LeaseId,
    wanted: ByteRange,
    mode: RangeMode,
) -> Option<LeaseInfo> {
    let mut others = holders.iter().filter(|it| !it.lease.belongs_to(user, id));
    others.find_map(|other| {
        let (range, held) = other.conflict(wanted, mode)?;
        Some(other.lease.info(Held::Range(range, held)))
    })
}

/// Returns the number of ranges that some holders have.
pub(crate) fn count(holders: &[RangeHolder]) -> usize {
    holders.iter().map(|holder| holder.ranges.len()).sum()
}

/// Returns whether these can be the holders of a file that has not left the shard.
pub(crate) fn is_valid(holders: &[RangeHolder]) -> bool {
    let is_normal = |holder: &RangeHolder| {
        let is_ordered = |pair: &[(ByteRange, RangeMode)]| {
            let end = pair[0].0.end;
            let start = pair[1].0.start;
            end < start || end == start && pair[0].1 != pair[1].1
        };
        let ranges = &holder.ranges;
        !ranges.is_empty()
            && ranges.iter().all(|(range, _)| range.start < range.end)
            && ranges.windows(2).all(is_ordered)
    };
    (1..=FILE_RANGES_MAX).contains(&count(holders)) && holders.iter().all(is_normal)
}

impl RangeHolder {
    /// Returns its first range that excludes this lock of another holder.
    pub(crate) fn conflict(
        &self,
        wanted: ByteRange,
        mode: RangeMode,
    ) -> Option<(ByteRange, RangeMode)> {
        let mut ranges = self.ranges.iter().copied();
        ranges.find(|(range, held)| range.overlaps(wanted) && held.conflicts_with(mode))
    }
}
