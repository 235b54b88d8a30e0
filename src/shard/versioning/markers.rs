//! Pure: reads and stores [marker rows](crate::schema::versioning), and keeps their counts.

use crate::schema::keys;
use crate::schema::records::{Deleted, Entry, decode, encode};
use crate::schema::versioning::{NEVER, marker_key};
use crate::state::dir_delta::DirDelta;
use crate::state::resolve::EntryLocation;
use crate::state::trash::StoredDeletion;
use crate::state::write_batch::WriteBatch;
use crate::state::write_batch::usage::{Direction, Scope};
use crate::state::{checksum, entries};
use dfs_core::error::Result;
use dfs_core::types::{Inode, Name};
use dfs_store::KeyspaceRead;

/// Returns the marker row of a name.
pub(crate) fn find(
    view: &dyn KeyspaceRead,
    dir: Inode,
    name: &Name,
) -> Result<Option<StoredDeletion>> {
    let key = marker_key(dir, name);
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

/// Stores an entry whose latest version is a delete marker. The name must have no marker row.
pub(crate) fn insert(
    batch: &mut WriteBatch<'_>,
    location: &EntryLocation,
    entry: Entry,
) -> Result<()> {
    entries::note_reach(batch, location.parent, &location.name, &entry)?;
    batch.count_entry(location.scope(), &entry, Direction::In)?;
    let row = Deleted {
        at: batch.header().time,
        due: NEVER,
        user: entry.file().map(|marker| marker.author),
        entry,
    };
    let key = marker_key(location.parent, &location.name);
    let hash = checksum::replace(batch, key, None, Some(encode(&row)))?;
    batch.propagate_in(
        location.scope(),
        location.parent,
        DirDelta::of_deletion(&row, hash),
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
    let delta = DirDelta::of_deletion(&found.row, 0)
        .negated()
        .plus(DirDelta::checksum(hash));
    batch.propagate_in(scope, keys::inode_of(&found.key)?, delta)
}
