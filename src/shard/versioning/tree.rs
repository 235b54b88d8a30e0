//! Pure: the setting and the totals of a versioned tree, and who may remove it.

use crate::schema::cross_shard::{Blocker, Reattachment};
use crate::schema::records::{Entry, PathStep};
use crate::schema::reject::{StepResult, reject};
use crate::schema::versioning::VersionStats;
use crate::state::caller::Caller;
use crate::state::resolve::EntryLocation;
use crate::state::write_batch::WriteBatch;
use crate::state::{junctions, permission, resolve};
use crate::versioning::rights;
use crate::versioning::walk::Walk;
use dfs_access::{Action, Ancestors, Details, Subject, Target};
use dfs_core::error::{Reason, Result, VersioningReason};
use dfs_core::types::{DefaultRetention, FileInfo, Inode, Uid, Versioning};

/// Returns the markers and locked names below a directory, without charging the budget.
pub(crate) fn stats(batch: &mut WriteBatch<'_>, dir: Inode) -> Result<VersionStats> {
    batch.uncharged(|batch| Ok(batch.dir(dir)?.version_stats()))
}

/// Rejects the removal of a directory in one step if that takes versions out of a versioned tree which
/// the caller may not erase. The trash would erase them too. The client then goes on entry by entry.
/// Runs after `access::remove_tree`. Each child shard checks its own part.
pub(crate) fn ensure_may_remove(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &str,
    ancestors: &Ancestors,
    entry: &Entry,
) -> StepResult<()> {
    let (Entry::Dir { inode, .. }, true) = (entry, caller.checked) else {
        return Ok(());
    };
    let dir = batch.dir(*inode)?.inherited();
    let mut target = Target::new(
        path,
        ancestors,
        Subject::Dir(&dir.permissions, &dir.settings),
    );
    target.details.is_recursive = true;
    let verdict = permission::verdict_on(batch, caller, Action::Erase, target)?;
    // The caller owns all directories, and so is the custodian of the trees that start below.
    let custodian = dir.settings.custodian.or(ancestors.custodian);
    let keeps_all = caller.actor().admin || custodian.is_none_or(|it| it == caller.actor().uid);
    if keeps_all && !rights::is_forbidden(verdict) {
        return Ok(());
    }
    let mut walk = Walk::new(entry, path, ancestors);
    while let Some(visited) = walk.next(batch, |dir, inside| {
        inside.custodian.is_some() || dir.stats.dirs > 0
    })? {
        let is_history = visited.ancestors.custodian.is_some() && !visited.is_removed;
        if is_history
            && walk
                .first_denied(batch, caller, &visited, &[Action::Erase])?
                .is_some()
        {
            return reject(Reason::NotOwnerOfTree);
        }
    }
    if walk.is_exhausted() {
        return reject(Reason::NotOwnerOfTree);
    }
    Ok(())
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

/// Returns the versioning and the custodian that a directory stores so that `wanted` applies in it. The
/// shard's root has no location.
pub(crate) fn configure(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<&EntryLocation>,
    dir: &Entry,
    wanted: Versioning,
) -> StepResult<(Option<Versioning>, Option<Uid>)> {
    if wanted.has_object_lock() {
        let action = Action::ConfigureObjectLock;
        permission::authorize(batch, caller, action, location, dir, Details::default())?;
    }
    let (above, custodian_above) = match location {
        Some(location) => (
            location.settings().versioning,
            location.ancestors().custodian,
        ),
        None => {
            let link = batch.parent_link()?;
            let custodian = permission::ancestors_of_root(link.as_ref()).custodian;
            (
                resolve::inherited_policy(link.as_ref()).versioning,
                custodian,
            )
        }
    };
    let record = batch.dir(dir.inode())?;
    let own = record.settings.policy.versioning;
    let custodian = record
        .settings
        .custodian
        .or(custodian_above)
        .unwrap_or(record.attrs.uid);
    let next = next_setting(above, own, wanted)?;
    if let Some(default) = wanted
        .default_retention()
        .filter(|_| caller.checked && next != own)
    {
        ensure_no_conflict_below(batch, dir, default)?;
        if junctions::has_refused(batch, dir, Blocker::DefaultRetention)? {
            return reject(VersioningReason::DefaultsConflict);
        }
    }
    Ok((next, next.map(|_| custodian)))
}

/// Rejects a new default retention above this shard that conflicts with one in it.
pub(crate) fn ensure_can_inherit(
    batch: &mut WriteBatch<'_>,
    change: &Reattachment,
) -> StepResult<()> {
    let (Some(from), Some(to)) = (&change.from, &change.to) else {
        return Ok(());
    };
    let default_in = |step: &PathStep| step.within.settings.policy.versioning?.default_retention();
    let mut steps = from.dirs.iter().zip(&to.dirs);
    let new =
        steps.find_map(|(old, new)| default_in(new).filter(|it| default_in(old) != Some(*it)));
    let Some(new) = new.filter(|_| from.prefix() == to.prefix()) else {
        return Ok(());
    };
    let root = resolve::root_entry(batch)?;
    // The root of a range is a copy, whose original is checked in its own shard.
    if to.range_step().is_none() {
        ensure_no_conflict(batch.dir(root.inode())?.settings.policy.versioning, new)?;
    }
    ensure_no_conflict_below(batch, &root, new)
}

/// A conflict beyond the bound of the walk passes. That directory then keeps its own default.
fn ensure_no_conflict_below(
    batch: &mut WriteBatch<'_>,
    top: &Entry,
    new: DefaultRetention,
) -> StepResult<()> {
    let mut walk = Walk::new(top, "", &Ancestors::default());
    while let Some(visited) = walk.next(batch, |dir, _| dir.stats.dirs > 0)? {
        if let Entry::Dir { inode, .. } = visited.entry
            && inode != top.inode()
            && !visited.is_removed
        {
            ensure_no_conflict(batch.dir(inode)?.settings.policy.versioning, new)?;
        }
    }
    Ok(())
}

fn ensure_no_conflict(other: Option<Versioning>, new: DefaultRetention) -> StepResult<()> {
    match other.and_then(Versioning::default_retention) {
        Some(other) if other.conflicts_with(new) => reject(VersioningReason::DefaultsConflict),
        _ => Ok(()),
    }
}

/// Returns the setting that a directory stores so that `wanted` applies in it, given its `own`
/// setting and the state `above` it. A subdirectory can add Object Lock, but override nothing.
fn next_setting(
    above: Option<Versioning>,
    own: Option<Versioning>,
    wanted: Versioning,
) -> StepResult<Option<Versioning>> {
    let present = Versioning::inherited(own, above);
    let is_locked = present.is_some_and(Versioning::has_object_lock);
    // A default is stored even if it is inherited, because the ancestor may lower its own.
    if let Some(default) = wanted.default_retention() {
        ensure_no_conflict(above.filter(|_| own != Some(wanted)), default)?;
    } else if present == Some(wanted) || is_locked && wanted == Versioning::Enabled {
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
