//! Pure: the reads that show leases. They resolve paths and check permissions as the operations do,
//! and treat a lease as expired if it is at `now`, the leader's present shard time.

use crate::ops::leases::subject::{Subject, ensure_lockable, locked_file};
use crate::read::{Metered, UserView};
use crate::schema::keys;
use crate::schema::leases::{Lease, LockedFile, Place};
use crate::schema::records::decode;
use crate::schema::reject::StepResult;
use crate::schema::steps::Principal;
use crate::state::caller::Caller;
use crate::state::intents::{ensure_attached, has_path};
use crate::state::leases::ranges;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::{ResolvedDir, WriteBatch};
use dfs_access::Action;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, FileId, Inode, LeaseId, Name, ShardTime, Timestamp, Uid};
use dfs_proto::{FileLocation, Held, LeaseInfo, LeaseOp, LockScope};
use dfs_store::KeyspaceRead;
use std::sync::Arc;

/// Returns the lease for which an `Acquire` or `SetRange` would be rejected. `None`: no lease is in
/// its way, or it is another operation.
///
/// # Errors
/// The operation's own rejection for its path or its permissions; `corrupt` for a corrupt record.
pub fn blocker(
    view: &dyn KeyspaceRead,
    user: &Principal,
    op: &LeaseOp,
    now: ShardTime,
) -> Result<Option<LeaseInfo>> {
    read_at(view, user, op.path(), now, |batch, caller| match *op {
        LeaseOp::Acquire { scope, id, .. } => {
            let subject = Subject::resolve(batch, caller, op.path(), scope)?;
            subject.ensure_writable(batch, caller, false)?;
            let found = subject.overlapping(batch)?;
            let other = found.filter(|(it, held)| *held != scope || !it.belongs_to(user.uid, id));
            Ok(other.map(|(lease, held)| lease.info(Held::Lock(held))))
        }
        LeaseOp::SetRange {
            file,
            id,
            range,
            mode,
            ..
        } => {
            let (location, entry) = locked_file(batch, caller, op.path(), file)?;
            ensure_lockable(batch, caller, &location, &entry, range, mode)?;
            let holders = ranges::holders(batch, &entry)?;
            Ok(mode.and_then(|mode| ranges::conflict(&holders, user.uid, id, range, mode)))
        }
        _ => Ok(None),
    })
}

/// Returns the lock on a directory's entries, or the lock that covers a name: its own, or that on
/// the entries of its directory. Needs only search permission, like `stat`.
///
/// # Errors
/// A rejection of the path; `corrupt` for a corrupt record.
pub fn lock_on(
    view: &dyn KeyspaceRead,
    user: &Principal,
    path: &DfsPath,
    scope: LockScope,
    now: ShardTime,
) -> Result<Option<LeaseInfo>> {
    read_at(view, user, path, now, |batch, caller| {
        let subject = Subject::resolve(batch, caller, path, scope)?;
        let found = match scope {
            LockScope::Name => subject.overlapping(batch)?,
            LockScope::Entries => subject.lock(batch)?.map(|lease| (lease, scope)),
        };
        Ok(found.map(|(lease, held)| lease.info(Held::Lock(held))))
    })
}

/// Returns one of this shard's locks in or below the directory `top`, with its path. Passes over
/// those whose names the user could not find by listing from `top` down. Reads all locks.
///
/// # Errors
/// `busy` while the shard is frozen; `corrupt` for a corrupt record.
pub fn lock_below(
    view: &dyn KeyspaceRead,
    user: &Principal,
    top: &DfsPath,
    now: ShardTime,
) -> Result<Option<(DfsPath, LeaseInfo)>> {
    let metered = Metered::new(view);
    let seen = UserView::new(view, user);
    read_at(&metered, user, top, now, |batch, _| {
        let table = keys::table(keys::LOCKS);
        let mut passed = None;
        for (key, row) in batch.collect(&table, &table, usize::MAX)? {
            // The result only explains a rejection, so the search may give up.
            if metered.is_spent() || seen.is_spent() {
                break;
            }
            let dir = keys::inode_of(&key)?;
            let lease = decode::<Lease>(&row)?;
            if !lease.is_live(now) || passed == Some(dir) {
                continue;
            }
            let found = permitted_dir(batch, &seen, top, dir)?;
            let Some((path, _)) = found.filter(|(path, _)| path.is_at_or_below(top)) else {
                passed = Some(dir);
                continue;
            };
            let (path, scope) = if key == keys::lock(dir, None) {
                (path, LockScope::Entries)
            } else {
                (path.join(&keys::name_of(&key)?)?, LockScope::Name)
            };
            return Ok(Some((path, lease.info(Held::Lock(scope)))));
        }
        Ok(None)
    })
}

/// Returns a directory with its path, if the user would list it with `top`, recursively, or if it is
/// the parent of `top` and the user may look that up.
pub(super) fn permitted_dir(
    batch: &mut WriteBatch<'_>,
    seen: &UserView<'_>,
    top: &DfsPath,
    dir: Inode,
) -> Result<Option<(DfsPath, Arc<ResolvedDir>)>> {
    let Some(dir) = resolve::live_dir(batch, dir)? else {
        return Ok(None);
    };
    let path = match (batch.prefix()?.to_string(), dir.path.as_str()) {
        (prefix, "") if !prefix.is_empty() => DfsPath::parse(&prefix)?,
        (prefix, below) => DfsPath::parse(&format!("{prefix}/{below}"))?,
    };
    let is_permitted = if top.parent().as_ref() == Some(&path) {
        seen.at(top.as_str(), &dir.ancestors)
            .may(Action::Lookup, dfs_access::Subject::Name)?
    } else {
        seen.may_list_from(top, &path, &dir.ancestors)?
    };
    Ok(is_permitted.then_some((path, dir)))
}

fn read_at<T>(
    view: &dyn KeyspaceRead,
    user: &Principal,
    path: &DfsPath,
    now: ShardTime,
    read: impl FnOnce(&mut WriteBatch<'_>, &Caller<'_>) -> StepResult<T>,
) -> Result<T> {
    let mut batch = WriteBatch::new(view)?;
    batch.advance_time(now);
    let caller = Caller::new(user, Timestamp::default()).checked();
    let found = batch.attempt(|batch| {
        ensure_attached(batch)?;
        read(batch, &caller)
    })?;
    found.map_err(|why| why.reason.at(path))
}

/// Tells the holder of advisory locks where their file is after a rename. `None`: the file is
/// removed, the lease has ended, or this shard never had it.
///
/// # Errors
/// `busy` while the shard is frozen; `corrupt` for a corrupt record.
pub fn locate_file(
    view: &dyn KeyspaceRead,
    user: Uid,
    file: FileId,
    id: LeaseId,
    now: ShardTime,
) -> Result<Option<FileLocation>> {
    let is_attached = has_path(view)?;
    let mut batch = WriteBatch::new(view)?;
    let prefix = keys::range_locks_of(file);
    let mut forward = None;
    // A file that has left and come back has several records. Later ones have higher inodes.
    for (key, row) in batch.collect(&prefix, &prefix, usize::MAX)? {
        let LockedFile { place, holders } = decode(&row)?;
        let mut leases = holders.iter().map(|holder| holder.lease);
        let is_reclaimable = matches!(place, Place::Here { .. });
        if !leases.any(|lease| lease.belongs_to(user, id) && (is_reclaimable || lease.is_live(now)))
        {
            continue;
        }
        match place {
            Place::Here { dir, name } => {
                if is_attached && let Some(path) = path_of(&mut batch, &key, dir, name)? {
                    return Ok(Some(FileLocation::Here(path)));
                }
            }
            Place::Renamed(path) => forward = Some(FileLocation::Renamed(path)),
            Place::Split(shard) => forward = Some(FileLocation::Split(shard)),
        }
    }
    Ok(forward)
}

/// Returns the path of a name, if it is visible and names the file of the record with this key.
fn path_of(
    batch: &mut WriteBatch<'_>,
    key: &[u8],
    dir: Inode,
    name: Name,
) -> Result<Option<DfsPath>> {
    let found = resolve::find(batch, dir, &name)?;
    if found.is_none_or(|found| ranges::key_of(&found.entry)[..] != *key) {
        return Ok(None);
    }
    let Some(dir) = resolve::live_dir(batch, dir)? else {
        return Ok(None);
    };
    let below = EntryLocation::new(dir, name).path();
    DfsPath::parse(&format!("{}/{below}", batch.prefix()?)).map(Some)
}
