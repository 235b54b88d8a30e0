//! Pure: the rows of removed entries. A removed subtree leaves the recursive stats at once, but
//! stays in the checksums until it is purged.

use crate::schema::keys;
use crate::schema::records::{Deleted, Entry, decode, encode};
use crate::schema::versioning::DUE_MAX;
use crate::state::dir_delta::DirDelta;
use crate::state::resolve::EntryLocation;
use crate::state::write_batch::WriteBatch;
use crate::state::{checksum, entries, junctions};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Inode, Name, Uid};
use dfs_store::KeyspaceRead;

/// A decoded deletion with its key and stored bytes.
#[derive(Clone, Debug)]
pub(crate) struct StoredDeletion {
    pub key: Bytes,
    pub raw: Bytes,
    pub row: Deleted,
}

/// Returns how long an entry that is removed from a location stays in the trash. A directory stays
/// until all deletions below it are due, because they are purged with it.
pub(crate) fn keep_ms(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    entry: &Entry,
) -> Result<u64> {
    let mut keep_ms = location.settings().trash_ms;
    let mut shards = Vec::new();
    match *entry {
        Entry::File { .. } => {}
        Entry::Junction { shard, .. } => shards.push(shard),
        Entry::Dir { inode, .. } => {
            let due = batch.dir(inode)?.subtree_fields().trash_due;
            keep_ms = keep_ms.max(due.since(batch.header().time));
            if !batch.reattachment_log.child_trash.0.is_empty() {
                let children = junctions::children_under(batch, inode)?;
                shards.extend(children.iter().map(|child| child.shard));
            }
        }
    }
    let known = &batch.reattachment_log.child_trash.0;
    let in_shards = shards.iter().filter_map(|shard| known.get(shard).copied());
    Ok(in_shards.fold(keep_ms, u64::max))
}

/// Puts an entry that a user has just removed from a location in the trash, for `keep_ms`.
pub(crate) fn discard(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    entry: Entry,
    user: Uid,
    keep_ms: u64,
) -> Result<()> {
    let at = batch.header().time;
    let row = Deleted {
        entry,
        at,
        due: at.plus_ms(keep_ms).min(DUE_MAX),
        user: Some(user),
    };
    batch.raise_trash_due(location.parent, row.due)?;
    insert(batch, location.parent, &location.name, &row).map(drop)
}

/// Adds a row as the newest deletion of a name, and returns its key. The row's subtree must not
/// count in any directory.
pub(crate) fn insert(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
    name: &Name,
    row: &Deleted,
) -> Result<Bytes> {
    let header = batch.header_mut();
    let key = keys::deleted(dir, name, header.next_deletion);
    header.next_deletion += 1;
    header.deletions = header.deletions.wrapping_add(1);
    entries::reparent(batch, &row.entry, dir, name)?;
    entries::note_reach(batch, dir, name, &row.entry)?;
    let below = entries::subtree(batch, &row.entry)?.checksum;
    let hash = checksum::replace(batch, key.clone(), None, Some(encode(row)))?;
    checksum::propagate(batch, dir, DirDelta::checksum(hash.wrapping_add(below)))?;
    Ok(key)
}

/// Removes a row. Its subtree then counts in no directory, and the caller must give it an entry.
pub(crate) fn take(batch: &mut WriteBatch<'_>, found: &StoredDeletion) -> Result<()> {
    let header = batch.header_mut();
    header.deletions = header.deletions.wrapping_sub(1);
    let below = entries::subtree(batch, &found.row.entry)?.checksum;
    let hash = checksum::replace(batch, found.key.clone(), Some(&found.raw), None)?;
    let delta = DirDelta::checksum(hash.wrapping_sub(below));
    checksum::propagate(batch, keys::inode_of(&found.key)?, delta)
}

/// Returns whether a directory has a row, even one that is due.
pub(crate) fn has_rows(view: &dyn KeyspaceRead, dir: Inode) -> Result<bool> {
    let prefix = keys::rows_of(keys::DELETED, dir);
    let mut found = false;
    view.scan(&prefix, keys::after(&prefix).as_deref(), &mut |_, _| {
        found = true;
        Ok(false)
    })?;
    Ok(found)
}

/// Returns the newest deletion of a name that can still be undeleted, and is older than `before`.
pub(crate) fn newest(
    batch: &WriteBatch<'_>,
    location: &EntryLocation,
    before: Option<&StoredDeletion>,
) -> Result<Option<StoredDeletion>> {
    let prefix = keys::deletions_of(location.parent, &location.name);
    let from = before.map_or(prefix.clone(), |newer| keys::successor(&newer.key));
    let now = batch.header().time;
    let mut found = None;
    batch.scan(&from, keys::after(&prefix).as_deref(), &mut |key, raw| {
        let row: Deleted = decode(raw)?;
        if row.due > now && !row.is_hidden() && !row.is_marker() {
            let key = Bytes::copy_from_slice(key);
            let raw = Bytes::copy_from_slice(raw);
            found = Some(StoredDeletion { key, raw, row });
        }
        Ok(found.is_none())
    })?;
    Ok(found)
}
