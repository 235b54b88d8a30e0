//! Pure: drops implicit directories that hold nothing: no entry, trash, upload or lock.
//!
//! Only the state machine prunes, and it decides in the step that drops the directory. A caller that
//! checked first and removed later could remove an object that was acknowledged in between.

use crate::schema::command::MaintenanceProgress;
use crate::schema::keys;
use crate::schema::records::Change;
use crate::schema::reject::{OpError, StepResult};
use crate::schema::steps::Principal;
use crate::state::caller::Caller;
use crate::state::intents::{ensure_mounted, ensure_no_intent_below};
use crate::state::leases::locks;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::state::{blobs, changelog, entries, transactions, trash};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{Inode, Timestamp};

/// Directories after which one task stops. Each changes a few records.
const TASK_DIRS_MAX: u64 = 1_000;

/// Applies `MaintenanceTask::PruneDirs`.
pub(crate) fn prune_dirs(
    batch: &mut WriteBatch<'_>,
    rows: &[Bytes],
    wall: Timestamp,
) -> Result<MaintenanceProgress> {
    let mut progress = MaintenanceProgress::default();
    for key in rows.iter().filter(|key| key.starts_with(&[keys::DIRS])) {
        if progress.dropped >= TASK_DIRS_MAX {
            progress.more = true;
            break;
        }
        if let Some(inode) = keys::number_at(key, 1).map(Inode)
            && passes(ensure_mounted(batch))?
            && resolve::is_own(batch, inode)?
        {
            progress.dropped += prune_upward(batch, wall, inode)?;
        }
    }
    Ok(progress)
}

/// Prunes one of the shard's own directories, and each ancestor that then holds nothing. Returns
/// their number.
pub(super) fn prune_upward(
    batch: &mut WriteBatch<'_>,
    wall: Timestamp,
    from: Inode,
) -> Result<u64> {
    let (mut at, mut pruned) = (from, 0);
    while let Some(location) = location_if_unused(batch, at)? {
        let Some(found) = resolve::find(batch, location.parent, &location.name)? else {
            break;
        };
        let attrs = batch.dir(at)?.attrs.clone();
        let owner = Principal {
            uid: attrs.uid,
            ..Principal::default()
        };
        let caller = Caller::new(&owner, wall);
        let stamp = changelog::record(batch, &caller, attrs.id, &location, Change::Removed);
        entries::set(batch, stamp, &location, Some(&found), None)?;
        if let Some(xattrs) = attrs.xattrs {
            blobs::remove(batch, xattrs)?;
        }
        batch.set_dir(at, None)?;
        (at, pruned) = (location.parent, pruned + 1);
    }
    Ok(pruned)
}

/// Returns the location of a directory that may be pruned now.
fn location_if_unused(batch: &mut WriteBatch<'_>, inode: Inode) -> Result<Option<EntryLocation>> {
    let is_root = inode == batch.header().root;
    let record = batch.dir(inode)?;
    let (parent, name) = (record.parent, record.name.clone());
    let is_empty = record.stats.entries == 0 && record.stats.is_replaceable(record.origin);
    let Some(name) = name.filter(|_| is_empty && !is_root) else {
        return Ok(None);
    };
    let is_used = trash::has_rows(batch, inode)?
        || resolve::removed_ancestor(batch, inode)?.is_some()
        || locks::covering(batch, parent, &name)?.is_some()
        || transactions::is_held(batch, parent, &name)?
        // A prepared rename may put an entry into it.
        || !passes(ensure_no_intent_below(batch, inode))?;
    if is_used {
        return Ok(None);
    }
    Ok(resolve::live_dir(batch, parent)?.map(|dir| EntryLocation::new(dir, name)))
}

/// Returns whether a check has passed. If not, the leader finds the directory again later.
fn passes(check: StepResult<()>) -> Result<bool> {
    match check {
        Ok(()) => Ok(true),
        Err(OpError::Rejected(_)) => Ok(false),
        Err(OpError::Corrupt(error)) => Err(error),
    }
}
