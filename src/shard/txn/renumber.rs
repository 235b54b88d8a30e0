//! Pure: gives new file ids to entries that share theirs with another after a recovery.
//!
//! Inodes stay, so no record moves. To clients, another file or directory has taken the name.

use crate::gc::task::changeable_row;
use crate::schema::keys;
use crate::schema::records::{Deleted, Entry, LoggedChange, Newest, encode};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::changelog;
use crate::state::dir_delta::DirDelta;
use crate::state::intents::{ensure_no_intent_below, ensure_not_frozen};
use crate::state::leases::{self, ranges};
use crate::state::subtree::DirRow;
use crate::state::write_batch::WriteBatch;
use crate::state::{checksum, resolve, versions};
use crate::txn::duplicates::earlier_ids;
use crate::txn::range_rows;
use bytes::Bytes;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::LINKS_MAX;
use dfs_core::types::{FileId, FileInfo, Inode};

/// Applies `RecoveryStep::Renumber`. Skips a row that has changed or that a transaction depends on, and
/// stops after a slice of work.
pub(super) fn rows(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    rows: &[(Bytes, FileId)],
) -> StepResult<()> {
    for (key, id) in rows {
        let Some(entry) = find(batch, key)? else {
            continue;
        };
        if entry.id() == *id {
            log(batch, caller)?;
            let new_id = FileId(batch.next_id()?);
            renumber(batch, key, &entry, new_id)?;
        } else if earlier_ids(batch, &entry)?.contains(id) {
            log(batch, caller)?;
            renumber(batch, key, &entry, entry.id())?;
        }
        if batch.is_slice_used() {
            break;
        }
    }
    Ok(())
}

/// Applies `RecoveryStep::RenumberRoot`.
pub(super) fn root(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    from: FileId,
    to: FileId,
) -> StepResult<()> {
    let root = batch.header().root;
    ensure_not_frozen(batch)?;
    ensure_no_intent_below(batch, root)?;
    if batch.dir(root)?.attrs.id != from {
        return reject(Reason::PreparationOutdated);
    }
    log(batch, caller)?;
    Ok(range_rows::edit_root(batch, |dir| dir.attrs.id = to)?)
}

/// Takes a revision. Its row need not name the entry, because a step of a recovery ends all watches.
fn log(batch: &mut WriteBatch<'_>, caller: &Caller<'_>) -> Result<()> {
    let id = resolve::root_entry(batch)?.id();
    changelog::record_root(batch, caller, id, LoggedChange::Attributes).map(drop)
}

/// Returns the entry in a row that may be changed.
fn find(batch: &mut WriteBatch<'_>, key: &[u8]) -> Result<Option<Entry>> {
    let Some(&table @ (keys::ENTRIES | keys::DELETED)) = key.first() else {
        return Ok(None);
    };
    let Some(raw) = changeable_row(batch, table, key)? else {
        return Ok(None);
    };
    let entry = DirRow::decode(key, &raw)?.entry().cloned();
    if let Some(Entry::Dir { inode, .. }) = entry
        && batch.has_intents()
        && batch.intent_dirs()?.contains(&inode)
    {
        return Ok(None);
    }
    Ok(entry)
}

/// Gives an entry `id`, which may be its present one, and the earlier files of its name new ids.
fn renumber(batch: &mut WriteBatch<'_>, key: &Bytes, entry: &Entry, id: FileId) -> StepResult<()> {
    match entry {
        Entry::Dir { inode, .. } => {
            let mut record = batch.dir(*inode)?.clone();
            record.attrs.id = id;
            let hash = batch.set_dir(*inode, Some(record))?;
            note_change(batch, *inode, hash)?;
        }
        Entry::File {
            inode,
            old_versions,
            file,
        } => {
            // Advisory locks are found by the id.
            if id != entry.id() && ranges::find(batch, entry)?.is_some() {
                leases::remove(batch, ranges::key_of(entry))?;
            }
            // An earlier file of the name can become current again, so it gets a new id too.
            let mut old_id = file.attrs.id;
            let mut new_id = id;
            for number in versions::numbers(*old_versions, file).rev() {
                let mut old = versions::old(batch, *inode, number)?.file;
                if old.attrs.id != old_id {
                    old_id = old.attrs.id;
                    new_id = FileId(batch.next_id()?);
                }
                set_file_id(&mut old, new_id);
                versions::replace_old(batch, *inode, old)?;
            }
        }
        // The planner then has the child shard follow.
        Entry::Junction { .. } => {}
    }
    Ok(store_id(batch, key.clone(), entry.inode(), id)?)
}

/// Stores an id in a row, and in the other names of its file. A purge may have dropped some of those.
fn store_id(batch: &mut WriteBatch<'_>, mut key: Bytes, inode: Inode, id: FileId) -> Result<()> {
    let dir = keys::inode_of(&key)?;
    let mut hash = 0_u64;
    for _ in 0..LINKS_MAX {
        let Some(raw) = batch.get(&key)? else {
            break;
        };
        let row = DirRow::decode(&key, &raw)?;
        let is_left = |entry: &&Entry| entry.inode() == inode && entry.id() != id;
        let Some(mut entry) = row.entry().filter(is_left).cloned() else {
            break;
        };
        match &mut entry {
            Entry::Dir { id: old, .. } | Entry::Junction { id: old, .. } => *old = id,
            Entry::File { file, .. } => set_file_id(file, id),
        }
        let next = entry.next_link();
        let new = match row {
            DirRow::Deleted(row) => encode(&Deleted { entry, ..row }),
            DirRow::Entry(_) | DirRow::Upload(_) => encode(&entry),
        };
        hash = hash.wrapping_add(checksum::replace(batch, key, Some(&raw), Some(new))?);
        let Some(next) = next else {
            break;
        };
        key = keys::entry(dir, &next.name);
    }
    note_change(batch, dir, hash)
}

fn set_file_id(file: &mut FileInfo, id: FileId) {
    file.attrs.id = id;
    // A precondition on that ETag holds too.
    if let Some(mut rewrite) = file.rewrite() {
        rewrite.original.id = id;
        file.attrs.extensions.set(&rewrite);
    }
}

/// Adds to the checksum of a directory, which may be in the trash, and outdates its cached listings.
fn note_change(batch: &mut WriteBatch<'_>, dir: Inode, hash: u64) -> Result<()> {
    let newest = Newest {
        revision: batch.header().revision,
        ..Newest::default()
    };
    let delta = DirDelta {
        newest,
        ..DirDelta::checksum(hash.wrapping_add(batch.touch_dir(dir, None)?))
    };
    checksum::propagate(batch, dir, delta)
}
