//! Pure: the rules that all settings of a directory share.
//!
//! 1. Only an administrator changes an administrator's setting, or takes its path from it.
//! 2. A directory with settings or permissions of its own never becomes implicit. Only implicit
//!    directories are pruned or replaced by objects.
//! 3. Nothing above a ceiling is accepted, not even from an administrator.

use crate::schema::records::Entry;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::resolve::EntryLocation;
use crate::state::snapshots::home;
use crate::state::write_batch::WriteBatch;
use dfs_access::{
    Action, Ancestors, DefaultAcl, DirSettings, Permissions, Principal, Subject, Target,
};
use dfs_core::error::{AccessReason, Reason, Result};
use dfs_core::types::{Ceilings, Inode, Policy, RetentionMode, Versioning};
use dfs_proto::NewRetention;

/// How far the clock that has computed the end of a retention may be ahead of the leader's.
const CLOCK_SKEW_MS_MAX: u64 = 60_000;

/// Rejects a caller who may not replace these settings of a directory (rule 1).
pub(crate) fn ensure_may_replace(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<&EntryLocation>,
    inode: Inode,
    new: &DirSettings,
) -> StepResult<()> {
    if caller.checked && batch.dir(inode)?.settings.needs_admin_to_become(new) {
        ensure_may_drop(batch, caller.user, location, true)?;
    }
    Ok(())
}

/// Rejects a caller who may not remove, replace or rename an entry because of the settings at or below
/// it (rule 1). Each child shard checks its own with [`ensure_may_unlink_dir`] while it is frozen.
pub(crate) fn ensure_may_unlink(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    entry: &Entry,
) -> StepResult<()> {
    match *entry {
        Entry::Dir { inode, .. } if caller.checked => {
            ensure_may_unlink_dir(batch, caller.user, Some(location), inode)
        }
        _ => Ok(()),
    }
}

/// Like [`ensure_may_unlink`], for a directory. The shard's root has no location.
pub(crate) fn ensure_may_unlink_dir(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    location: Option<&EntryLocation>,
    inode: Inode,
) -> StepResult<()> {
    let record = batch.dir(inode)?;
    let stats = record.tree_stats();
    if stats.admin_dirs > 0 || stats.buckets > 0 || record.settings != DirSettings::default() {
        ensure_may_drop(batch, user, location, stats.admin_dirs > 0)?;
    }
    Ok(())
}

/// Rejects a credential that may not change settings and, with `needs_admin`, an ordinary user.
fn ensure_may_drop(
    batch: &mut WriteBatch<'_>,
    user: &Principal,
    location: Option<&EntryLocation>,
    needs_admin: bool,
) -> StepResult<()> {
    let below_root = location.map(EntryLocation::path).unwrap_or_default();
    let path = format!("{}/{below_root}", batch.prefix()?);
    // Neither modes nor policies bear on this action.
    let ancestors = Ancestors::default();
    let target = Target::new(&path, &ancestors, Subject::DirName);
    match dfs_access::decide(user, Action::Administer, &target).denial {
        Some(Reason::Access(AccessReason::OnlyAdmin)) if needs_admin => {
            reject(AccessReason::SetByAdmin)
        }
        Some(Reason::Access(AccessReason::OnlyAdmin)) | None => Ok(()),
        Some(denial) => reject(denial),
    }
}

/// Returns whether a directory has settings, snapshots or schedules (rule 2).
pub(crate) fn has_own_settings(batch: &mut WriteBatch<'_>, inode: Inode) -> Result<bool> {
    let is_home = inode == batch.header().root && home::is_protected(batch)?;
    Ok(is_home || batch.dir(inode)?.settings != DirSettings::default())
}

/// Returns whether an implicit directory in this one's place would have other permissions (rule 2).
pub(crate) fn has_own_permissions(batch: &mut WriteBatch<'_>, inode: Inode) -> Result<bool> {
    let record = batch.dir(inode)?.clone();
    let (parent, default_acl) = if inode == batch.header().root {
        let step = batch.parent_link()?.and_then(|mut link| link.dirs.pop());
        let parent = step.map(|it| it.within).unwrap_or_default();
        (parent.permissions, parent.default_acl.map(DefaultAcl))
    } else {
        let attrs = &batch.dir(record.parent)?.attrs;
        (
            Permissions::from(attrs),
            attrs.extensions.get::<DefaultAcl>(),
        )
    };
    Ok(dfs_access::has_own_permissions(
        &record.attrs,
        record.origin,
        &parent,
        default_acl,
    ))
}

/// Rejects the fields of a directory's own policy that change and are above the ceilings (rule 3).
pub(crate) fn ensure_policy_within(
    ceilings: Ceilings,
    old: &Policy,
    new: &Policy,
) -> StepResult<()> {
    if let Some(ms_max) = ceilings.trash_ms_max
        && new.trash_ms != old.trash_ms
        && new.trash_ms > Some(ms_max)
    {
        return reject(AccessReason::TrashAboveCeiling { ms_max });
    }
    match new.versioning.and_then(Versioning::default_retention) {
        Some(default) if new.versioning != old.versioning => {
            ensure_within(ceilings, default.mode, default.duration_ms)
        }
        _ => Ok(()),
    }
}

/// Rejects a retention above the ceilings (rule 3). That includes an older default retention: a write
/// fails instead of getting a weaker lock than its directory promises.
pub(crate) fn ensure_retention_within(
    caller: &Caller<'_>,
    location: &EntryLocation,
    new: NewRetention,
) -> StepResult<()> {
    if !caller.checked {
        return Ok(());
    }
    // The client states both the date and the duration, and the later end counts.
    let now = caller.wall.plus_ms(CLOCK_SKEW_MS_MAX).wall_time();
    let until_ms = new.until.wall_time().0.saturating_sub(now.0);
    let duration_ms = new.duration_ms.max(u64::try_from(until_ms).unwrap_or(0));
    ensure_within(location.ancestors().ceilings, new.mode, duration_ms)
}

fn ensure_within(ceilings: Ceilings, mode: RetentionMode, duration_ms: u64) -> StepResult<()> {
    if ceilings.forbids_compliance && mode == RetentionMode::Compliance {
        return reject(AccessReason::ComplianceForbidden);
    }
    match ceilings.retention_ms_max {
        Some(ms_max) if duration_ms > ms_max => {
            reject(AccessReason::RetentionAboveCeiling { ms_max })
        }
        _ => Ok(()),
    }
}
