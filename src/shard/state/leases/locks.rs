//! Pure: finds the locks that cover a name, and those below a directory.

use crate::schema::keys;
use crate::schema::leases::Lease;
use crate::schema::records::decode;
use crate::schema::reject::{StepResult, reject};
use crate::state::resolve;
use crate::state::write_batch::WriteBatch;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{Inode, Name};
use dfs_proto::LockScope;

/// Records that one operation reads to prove that the locks below a directory have expired. In a
/// shard with more locks, the directory may stay blocked until maintenance has dropped them.
const EXPIRED_SCAN_MAX: usize = 1_024;

/// Returns the unexpired lock on a name or, for `None`, on all entries of the directory.
pub(crate) fn find(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
    name: Option<&Name>,
) -> Result<Option<Lease>> {
    if batch.dir(dir)?.stats.leases == 0 {
        return Ok(None);
    }
    let row = batch.get(&keys::lock(dir, name))?;
    let lease = row.map(|row| decode::<Lease>(&row)).transpose()?;
    Ok(lease.filter(|lease| lease.is_live(batch.header().time)))
}

/// Returns the lock that covers a name: its own or its directory's. The two exclude each other.
pub(crate) fn covering(
    batch: &mut WriteBatch<'_>,
    dir: Inode,
    name: &Name,
) -> Result<Option<(Lease, LockScope)>> {
    Ok(match find(batch, dir, Some(name))? {
        Some(lease) => Some((lease, LockScope::Name)),
        None => find(batch, dir, None)?.map(|lease| (lease, LockScope::Entries)),
    })
}

/// Returns an unexpired lock on any name of a directory, or on all of them.
pub(crate) fn any_in(batch: &WriteBatch<'_>, dir: Inode) -> Result<Option<(Lease, LockScope)>> {
    let prefix = keys::rows_of(keys::LOCKS, dir);
    let all = keys::lock(dir, None);
    let now = batch.header().time;
    let mut found = None;
    batch.scan(&prefix, keys::after(&prefix).as_deref(), &mut |key, row| {
        let scope = if *key == all[..] {
            LockScope::Entries
        } else {
            LockScope::Name
        };
        let lease: Lease = decode(row)?;
        found = lease.is_live(now).then_some((lease, scope));
        Ok(found.is_none())
    })?;
    Ok(found)
}

/// Rejects a directory with a lock in or below it in this shard. If it lost its path, that path
/// could be created and locked again while the first holder runs.
pub(crate) fn ensure_none_below(batch: &mut WriteBatch<'_>, dir: Inode) -> StepResult<()> {
    let mut left = batch.dir(dir)?.stats.leases;
    if left == 0 {
        return Ok(());
    }
    let table = keys::table(keys::LOCKS);
    let now = batch.header().time;
    let is_root = dir == batch.header().root;
    for (key, row) in batch.collect(&table, &table, EXPIRED_SCAN_MAX)? {
        if !decode::<Lease>(&row)?.is_live(now)
            && let Ok(steps) = resolve::history_steps_to(batch, keys::inode_of(&key)?)?
            && (is_root || steps.iter().any(|(_, inode)| *inode == dir))
        {
            left = left.saturating_sub(1);
        }
    }
    match left {
        0 => Ok(()),
        _ => reject(Reason::LockedBelow),
    }
}
