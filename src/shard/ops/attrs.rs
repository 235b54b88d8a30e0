//! Pure: sets the attributes of files and directories, and the policies of directories. A change
//! that leaves everything as it is takes no revision.

use crate::links;
use crate::ops::access;
use crate::schema::records::{DirRecord, Entry, LoggedChange};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::permission;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::snapshots::retained;
use crate::state::write_batch::WriteBatch;
use crate::state::{attrs, changelog, entries, junctions, precondition, versions};
use crate::versioning::tree;
use dfs_access::{Action, Details, Subject};
use dfs_core::error::{Invalid, Reason};
use dfs_core::types::{DfsPath, DirOrigin, Inode, Kind, Policy, Precondition, QuotaChange};
use dfs_proto::{AttrChanges, Effect, OpOutput};

/// Applies `Op::SetAttrs`.
pub(crate) fn set_attrs(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    precondition: Precondition,
    changes: &AttrChanges,
) -> StepResult<OpOutput> {
    let (location, found) = find_subject(batch, caller, path, precondition)?;
    location
        .iter()
        .try_for_each(|location| tree::ensure_writable(caller, location))?;
    let mut output = found.entry.output(Effect::Unchanged);
    let is_changed = match (&found.entry, &location) {
        (Entry::File { file, .. }, Some(location)) => {
            let subject = Subject::File(file);
            attrs::authorize(batch, caller, Some(location), subject, &file.attrs, changes)?;
            output = access::output(batch, caller, location, &found.entry, Effect::Unchanged)?;
            change_file(batch, caller, location, &found, changes)?
        }
        (dir, _) => {
            let mut record = batch.dir(dir.inode())?.clone();
            let own = record.inherited();
            let subject = Subject::Dir(&own.permissions, &own.settings);
            attrs::authorize(
                batch,
                caller,
                location.as_ref(),
                subject,
                &record.attrs,
                changes,
            )?;
            attrs::apply(batch, caller, &mut record.attrs, Kind::Dir, changes)?;
            if changes.mtime.is_some() {
                record.edit_division(|it| it.mtime_set = caller.wall);
            }
            change_dir(batch, caller, location, dir.inode(), record)?
        }
    };
    output.effect = effect(is_changed);
    Ok(output)
}

/// Applies `Op::SetPolicy`.
pub(crate) fn set_policy(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    set: &Policy,
    reset: bool,
) -> StepResult<OpOutput> {
    if !set.is_valid() {
        return reject(Reason::Invalid(Invalid::Policy));
    }
    let (location, found) = find_subject(batch, caller, path, Precondition::Any)?;
    let Entry::Dir { inode, .. } = found.entry else {
        let kind = found.entry.kind();
        return reject(Reason::NotDir { kind });
    };
    let mut record = batch.dir(inode)?.clone();
    // Only the owner may set a policy, because it decides how long other users' history is kept.
    permission::authorize(
        batch,
        caller,
        Action::ChangeSettings,
        location.as_ref(),
        &found.entry,
        Details::default(),
    )?;
    let mut policy = if reset {
        *set
    } else {
        set.or(&record.settings.policy)
    };
    policy.versioning = record.settings.policy.versioning;
    if let Some(wanted) = set.versioning {
        (policy.versioning, record.settings.custodian) =
            tree::configure(batch, caller, location.as_ref(), &found.entry, wanted)?;
    }
    // A redundancy restricts which nodes may stop or leave, so it concerns the whole cluster.
    if policy.redundancy != record.settings.policy.redundancy && !caller.user.admin {
        return reject(Reason::OnlyAdminSetsRedundancy);
    }
    record.settings.policy = policy;
    let is_changed = change_dir(batch, caller, location, inode, record)?;
    Ok(found.entry.output(effect(is_changed)))
}

/// Applies `Op::SetQuota`. A limit may be below the usage.
pub(crate) fn set_quota(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    change: QuotaChange,
) -> StepResult<OpOutput> {
    if !caller.user.admin {
        return reject(Reason::OnlyAdminSetsQuota);
    }
    let (location, found) = find_subject(batch, caller, path, Precondition::Any)?;
    let Entry::Dir { inode, .. } = found.entry else {
        let kind = found.entry.kind();
        return reject(Reason::NotDir { kind });
    };
    let mut record = batch.dir(inode)?.clone();
    record.settings.quota = change.apply(record.settings.quota);
    let is_changed = change_dir(batch, caller, location, inode, record)?;
    Ok(found.entry.output(effect(is_changed)))
}

/// Changes the attributes of the current version of the file `found`. Returns whether any is
/// different now.
pub(crate) fn change_file(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: &StoredEntry,
    changes: &AttrChanges,
) -> StepResult<bool> {
    let mut entry = found.entry.clone();
    let (Entry::File { inode, file, .. }, Some(before)) = (&mut entry, found.entry.file()) else {
        return reject(Reason::IsDir);
    };
    if !attrs::apply(batch, caller, &mut file.attrs, before.kind(), changes)? {
        return Ok(false);
    }
    file.attr_changes += 1;
    versions::drop_replaced_xattrs(batch, *inode, before, &file.attrs)?;
    let change = LoggedChange::Attributes;
    links::update(batch, caller, location, found, &entry, change)?;
    Ok(true)
}

/// Stores a directory's record if it differs from the current one, and returns whether it does. An
/// implicit directory becomes a plain one, or pruning would lose what its owner has set.
pub(crate) fn change_dir(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<EntryLocation>,
    inode: Inode,
    mut record: DirRecord,
) -> StepResult<bool> {
    let before = batch.dir(inode)?;
    if *before == record {
        return Ok(false);
    }
    if (before.origin, record.origin) == (DirOrigin::Implicit, DirOrigin::Implicit) {
        record.origin = DirOrigin::Plain;
    }
    if record.attrs.uid != before.attrs.uid && record.settings.custodian.is_some() {
        record.settings.custodian = Some(record.attrs.uid);
    }
    let old_xattrs = before.attrs.xattrs;
    if before.inherited() != record.inherited() {
        junctions::before_dir_change(batch, inode)?;
    }
    if let Some(blob) = old_xattrs.filter(|_| old_xattrs != record.attrs.xattrs) {
        retained::give_up_xattrs(batch, blob)?;
    }
    record.attrs.ctime = caller.wall;
    let id = record.attrs.id;
    let stamp = match &location {
        Some(location) => changelog::record(batch, caller, id, location, LoggedChange::Attributes),
        None => changelog::record_root(batch, caller, id, LoggedChange::Attributes)?,
    };
    entries::update_dir(batch, stamp, inode, record)?;
    Ok(true)
}

/// Finds a file or directory whose attributes this shard stores. The shard's root has no location.
/// A junction is redirected, because its attributes are in the child shard.
pub(crate) fn find_subject(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    precondition: Precondition,
) -> StepResult<(Option<EntryLocation>, StoredEntry)> {
    if resolve::is_own_root(batch, path)? {
        access::look_up_root(batch, caller)?;
        let root = resolve::root_entry(batch)?;
        precondition::validate_for_existing(precondition)?;
        precondition::check(precondition, Some(&root))?;
        return Ok((None, StoredEntry::of(root)));
    }
    let location = access::locate(batch, caller, path)?.ok_or(Reason::WrongShard)?;
    let found = resolve::find(batch, location.parent, &location.name)?;
    let found = access::existing(batch, caller, &location, precondition, found)?;
    match found.entry {
        Entry::Junction { .. } => reject(Reason::WrongShard),
        _ => Ok((Some(location), found)),
    }
}

/// Returns the effect of a change that may have left everything as it was.
pub(crate) fn effect(is_changed: bool) -> Effect {
    if is_changed {
        Effect::Changed
    } else {
        Effect::Unchanged
    }
}
