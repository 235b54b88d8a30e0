//! Pure: reads and stores [marker rows](crate::schema::versioning), and keeps their counts.

use crate::schema::keys;
use crate::schema::records::{Deleted, Entry, decode, encode};
use crate::schema::versioning::{NEVER, hidden_dir_key, marker_key};
use crate::state::dir_delta::DirDelta;
use crate::state::resolve::EntryLocation;
use crate::state::trash::StoredDeletion;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::{Direction, Scope};
use crate::state::{checksum, entries};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Inode, Name};
use dfs_store::KeyspaceRead;

/// Returns the marker row of the file with a name.
pub(crate) fn find(
    view: &dyn KeyspaceRead,
    dir: Inode,
    name: &Name,
) -> Result<Option<StoredDeletion>> {
    read(view, marker_key(dir, name))
}

/// Returns the marker row of the hidden directory with a name.
pub(crate) fn find_dir(
    view: &dyn KeyspaceRead,
    dir: Inode,
    name: &Name,
) -> Result<Option<StoredDeletion>> {
    read(view, hidden_dir_key(dir, name))
}

fn read(view: &dyn KeyspaceRead, key: Bytes) -> Result<Option<StoredDeletion>> {
    let Some(raw) = view.get(&key)? else {
        return Ok(None);
    };
    let row = decode(&raw)?;
    Ok(Some(StoredDeletion { key, raw, row }))
}

/// Like [`find`], but reads nothing outside a versioned tree.
pub(crate) fn find_at(
    view: &dyn KeyspaceRead,
    location: &EntryLocation,
) -> Result<Option<StoredDeletion>> {
    match location.versioned_tree() {
        Some(_) => find(view, location.parent, &location.name),
        None => Ok(None),
    }
}

/// Like [`find_dir`], but reads nothing outside a versioned tree.
pub(crate) fn find_dir_at(
    view: &dyn KeyspaceRead,
    location: &EntryLocation,
) -> Result<Option<StoredDeletion>> {
    match location.versioned_tree() {
        Some(_) => find_dir(view, location.parent, &location.name),
        None => Ok(None),
    }
}

/// Stores an entry whose latest version is a delete marker. The name must have no marker row.
pub(crate) fn insert(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    entry: Entry,
) -> Result<()> {
    let row = Deleted {
        at: batch.header().time,
        due: NEVER,
        user: entry.file().map(|marker| marker.author),
        entry,
    };
    insert_row(batch, location, &row)
}

/// Stores either kind of marker row. What is below a hidden directory must count for its owners already.
pub(crate) fn insert_row(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    row: &Deleted,
) -> Result<()> {
    let EntryLocation { parent, name, .. } = location;
    let key = match row.entry {
        Entry::Dir { inode, .. } => {
            let due = batch.dir(inode)?.subtree_fields().trash_due;
            batch.raise_trash_due(*parent, due)?;
            hidden_dir_key(*parent, name)
        }
        _ => marker_key(*parent, name),
    };
    entries::reparent(batch, &row.entry, *parent, name)?;
    entries::note_reach(batch, *parent, name, &row.entry)?;
    batch.count_entry(location.scope(), &row.entry, Direction::In)?;
    let hash = checksum::replace(batch, key, None, Some(encode(row)))?;
    let delta = DirDelta::of_deletion(row, entries::subtree(batch, &row.entry)?);
    batch.propagate_in(
        location.scope(),
        *parent,
        delta.plus(DirDelta::checksum(hash)),
    )
}

/// Removes a marker row. The caller stores or drops its versions.
pub(crate) fn take(
    batch: &mut WriteBatch<'_>,
    found: &StoredDeletion,
    scope: Scope<'_>,
) -> Result<()> {
    batch.count_entry(scope, &found.row.entry, Direction::Out)?;
    let hash = checksum::replace(batch, found.key.clone(), Some(&found.raw), None)?;
    let delta = DirDelta::of_deletion(&found.row, entries::subtree(batch, &found.row.entry)?)
        .negated()
        .plus(DirDelta::checksum(hash));
    batch.propagate_in(scope, keys::inode_of(&found.key)?, delta)
}
