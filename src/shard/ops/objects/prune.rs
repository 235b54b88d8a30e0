//! Pure: drops implicit directories that hold nothing: no entry, trash, upload or lock.
//!
//! Only the state machine prunes, and it decides in the step that drops the directory. A caller that
//! checked first and removed later could remove an object that was acknowledged in between.

use crate::delegations::guard::{Guard, Sender};
use crate::schema::command::MaintenanceProgress;
use crate::schema::keys;
use crate::schema::records::LoggedChange;
use crate::schema::reject::{OpError, StepResult};
use crate::schema::steps::Principal;
use crate::state::caller::Caller;
use crate::state::intents::{ensure_attached, ensure_no_intent_below};
use crate::state::leases::locks;
use crate::state::resolve::{self, EntryLocation};
use crate::state::snapshots::retained;
use crate::state::write_batch::WriteBatch;
use crate::state::{changelog, checksum, entries, transactions, trash};
use bytes::Bytes;
use dfs_access::User;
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
        if progress.dropped >= TASK_DIRS_MAX || progress.dropped > 0 && batch.is_slice_used() {
            progress.more = true;
            break;
        }
        if let Some(inode) = keys::number_at(key, 1).map(Inode)
            && passes(ensure_attached(batch))?
            && resolve::is_own(batch, inode)?
        {
            let user = Principal::default();
            let mut guard = Guard::new(batch, &user, Sender::Local(None));
            let prune = |batch: &mut WriteBatch<'_>| {
                let pruned = prune_upward(batch, wall, inode)?;
                guard.check_changes(batch).map(|()| pruned)
            };
            progress.dropped += batch.attempt(prune)?.unwrap_or(0);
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
    if !is_empty(batch, from, 0)? {
        return Ok(0);
    }
    let mut unused = Vec::new();
    for (location, at) in locations_down_to(batch, from)?.into_iter().rev() {
        let is_used = !is_empty(batch, at, unused.len() as u64)?
            || locks::covering(batch, location.parent, &location.name)?.is_some()
            // This covers all ancestors.
            || at == from && transactions::is_held(batch, location.parent, &location.name)?
            // A prepared rename may put an entry into it.
            || !passes(ensure_no_intent_below(batch, at))?;
        if is_used {
            break;
        }
        let Some(found) = resolve::find(batch, location.parent, &location.name)? else {
            break;
        };
        unused.push((location, at, found));
    }
    let count = unused.len();
    for (index, (location, at, found)) in unused.into_iter().enumerate() {
        let attrs = batch.dir(at)?.attrs.clone();
        let owner = Principal::from(User {
            uid: attrs.uid,
            ..User::default()
        });
        let caller = Caller::new(&owner, wall);
        let stamp = changelog::record(batch, &caller, attrs.id, &location, LoggedChange::Removed);
        if index + 1 == count {
            // Update the ancestors' stats only for the highest pruned directory, whose record still
            // counts all the others.
            entries::set(batch, stamp, &location, Some(&found), None)?;
        } else {
            let key = keys::entry(location.parent, &location.name);
            checksum::replace(batch, key, Some(&found.raw), None)?;
        }
        if let Some(xattrs) = attrs.xattrs {
            retained::give_up_xattrs(batch, xattrs)?;
        }
        batch.set_dir(at, None)?;
    }
    Ok(count as u64)
}

/// Returns whether a directory is implicit, and holds nothing but `pruned` directories that go too.
fn is_empty(batch: &mut WriteBatch<'_>, inode: Inode, pruned: u64) -> Result<bool> {
    let record = batch.dir(inode)?;
    Ok(record.stats.entries == pruned
        && record.stats.is_replaceable(record.origin)
        && !trash::has_rows(batch, inode)?)
}

/// Returns the directories from the shard's root (exclusive) down to `inode`, with their locations.
/// Returns none if it is in the trash.
fn locations_down_to(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
) -> Result<Vec<(EntryLocation, Inode)>> {
    let mut locations = Vec::new();
    let mut dir = resolve::root_dir(batch)?;
    for (name, inode) in resolve::steps_to(batch, inode)?.unwrap_or_default() {
        let location = EntryLocation::new(dir, name);
        dir = location.clone().enter(batch, inode)?;
        locations.push((location, inode));
    }
    Ok(locations)
}

/// Returns whether a check has passed. If not, the leader finds the directory again later.
fn passes(check: StepResult<()>) -> Result<bool> {
    match check {
        Ok(()) => Ok(true),
        Err(OpError::Rejected(_)) => Ok(false),
        Err(OpError::Corrupt(error)) => Err(error),
    }
}
