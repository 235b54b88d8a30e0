//! Pure: the setting, the owner and the totals of a versioned tree.

use crate::schema::records::Entry;
use crate::schema::reject::{StepResult, reject};
use crate::schema::versioning::VersionStats;
use crate::state::caller::Caller;
use crate::state::resolve::EntryLocation;
use crate::state::write_batch::WriteBatch;
use crate::versioning::chain::VersionChain;
use dfs_core::error::{Result, VersioningReason};
use dfs_core::types::{DefaultRetention, FileInfo, Inode, Kind, Versioning};

/// Returns the markers and locked names below a directory, without charging the budget.
pub(crate) fn stats(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<VersionStats> {
    batch.uncharged(|batch| Ok(batch.dir(dir)?.version_stats()))
}

/// Returns whether the caller is an administrator, or owns the versioned tree of a location.
pub(crate) fn is_owner(caller: &Caller<'_>, location: &EntryLocation) -> bool {
    caller.user.admin
        || location
            .versioned_tree()
            .is_some_and(|tree| tree.owner == caller.user.uid)
}

/// Returns whether the caller has the permission to erase a version.
pub(crate) fn may_erase(caller: &Caller<'_>, location: &EntryLocation, file: &FileInfo) -> bool {
    owns_ancestor(caller, location)
        || caller.user.owns(&file.attrs)
        || file.kind() == Kind::DeleteMarker && file.author == caller.user.uid
}

/// Like [`may_erase`], for all versions of an entry. A directory has none.
pub(crate) fn may_erase_all(
    batch: &WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
) -> Result<bool> {
    if !owns_ancestor(caller, location)
        && let Some(chain) = VersionChain::of(entry.clone())
    {
        for number in chain.numbers() {
            if !may_erase(caller, location, &chain.read(batch, number)?) {
                return Ok(false);
            }
        }
    }
    Ok(true)
}

/// Returns whether the caller owns the tree, or the directory that holds the name.
fn owns_ancestor(caller: &Caller<'_>, location: &EntryLocation) -> bool {
    is_owner(caller, location) || caller.user.owns(location.parent_permissions())
}

/// Returns whether a version that is written at a location gets the id `null`.
pub(crate) fn is_suspended(location: &EntryLocation) -> bool {
    location
        .versioned_tree()
        .is_some_and(|tree| tree.state == Versioning::Suspended)
}

/// Returns the retention that a version gets at a location.
pub(crate) fn default_retention(location: &EntryLocation) -> Option<DefaultRetention> {
    location.versioned_tree()?.state.default_retention()
}

/// Returns whether a version is not retained although a new one would be.
pub(crate) fn lacks_retention(
    caller: &Caller<'_>,
    location: &EntryLocation,
    file: &FileInfo,
) -> bool {
    default_retention(location).is_some()
        && file.retention().is_none_or(|it| it.until <= caller.wall)
}

/// Rejects a mount's change below a default retention, where each `fsync` would lock a version.
pub(crate) fn ensure_writable(caller: &Caller<'_>, location: &EntryLocation) -> StepResult<()> {
    if caller.posix.is_some_and(|options| !options.is_command)
        && default_retention(location).is_some()
    {
        return reject(VersioningReason::ReadOnlyMount);
    }
    Ok(())
}

/// Returns the setting that a directory stores so that `wanted` applies in it, given its `own`
/// setting and the state `above` it. A subdirectory can add Object Lock, but override nothing.
pub(crate) fn next_setting(
    above: Option<Versioning>,
    own: Option<Versioning>,
    wanted: Versioning,
) -> StepResult<Option<Versioning>> {
    let present = Versioning::inherited(own, above);
    let is_locked = present.is_some_and(Versioning::has_object_lock);
    if present == Some(wanted) || is_locked && wanted == Versioning::Enabled {
        return Ok(own);
    }
    if is_locked && wanted == Versioning::Suspended {
        return reject(VersioningReason::ObjectLockIsPermanent);
    }
    let overrides = above.is_some() && own.is_none() && !wanted.has_object_lock();
    if overrides || Versioning::inherited(Some(wanted), above) != Some(wanted) {
        return reject(VersioningReason::SetByAncestor);
    }
    Ok(Some(wanted))
}
