//! Pure: sets the attributes of files and directories, and the policies of directories. A change
//! that leaves everything as it is takes no revision.

use crate::links;
use crate::ops::access;
use crate::schema::records::{DirRecord, Entry, LoggedChange};
use crate::schema::reject::{OpError, StepResult, reject};
use crate::state::caller::Caller;
use crate::state::dir_delta::DirDelta;
use crate::state::permission;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::settings;
use crate::state::snapshots::retained;
use crate::state::write_batch::WriteBatch;
use crate::state::{attrs, changelog, checksum, entries, junctions, precondition, versions};
use crate::versioning::tree;
use dfs_access::{Action, Details, DocumentKind, Subject};
use dfs_core::error::{AccessReason, Invalid, Reason};
use dfs_core::types::{
    DfsPath, DirOrigin, Inode, Kind, Policy, PolicyAction, Precondition, QuotaChange, Timestamp,
    Versioning,
};
use dfs_proto::{AdminStep, AttrChanges, ConversionRecord, Effect, LifecycleRecord, OpOutput};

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
    let old = record.settings.policy;
    let mut policy = if reset {
        *set
    } else {
        set.or(&record.settings.policy)
    };
    policy.versioning = record.settings.policy.versioning;
    policy.ceilings = old.ceilings;
    let inherited = match &location {
        Some(location) => location.policy(),
        None => resolve::inherited_policy(batch.parent_link()?.as_ref()),
    };
    for details in policy_actions(set, &old.or(&inherited), &policy.or(&inherited), reset) {
        let action = Action::ChangeSettings;
        permission::authorize(
            batch,
            caller,
            action,
            location.as_ref(),
            &found.entry,
            details,
        )?;
    }
    if let Some(wanted) = set.versioning {
        (policy.versioning, record.settings.custodian) =
            tree::configure(batch, caller, location.as_ref(), &found.entry, wanted)?;
    }
    if (policy.redundancy, policy.coding) != (old.redundancy, old.coding) {
        let denial = Reason::OnlyAdminSetsRedundancy;
        authorize_admin(batch, caller, location.as_ref(), &found.entry, denial)?;
    }
    settings::ensure_policy_within(inherited.ceilings.and(old.ceilings), &old, &policy)?;
    record.settings.policy = policy;
    if caller.user.admin {
        // A reset repeats the fields that it keeps. Otherwise, naming a field is enough.
        let base = if reset { &old } else { &Policy::default() };
        record.settings.note_admin_fields(base, set);
    }
    let is_changed = change_dir(batch, caller, location, inode, record)?;
    Ok(found.entry.output(effect(is_changed)))
}

/// Returns the actions, at least one, that a bucket policy sees in a change of the policy in effect.
fn policy_actions(set: &Policy, old: &Policy, new: &Policy, reset: bool) -> Vec<Details<'static>> {
    let mut actions = Vec::from_iter(set.versioning.map(|state| match state {
        Versioning::Locked(_) => PolicyAction::PutBucketObjectLockConfiguration,
        Versioning::Enabled | Versioning::Suspended => PolicyAction::PutBucketVersioning,
    }));
    if reset || actions.is_empty() || set.storage_policy() != Policy::default() {
        // Like lifecycle rules, a storage policy decides how long history is kept.
        actions.push(PolicyAction::PutLifecycleConfiguration);
    }
    if new.settings().keeps_less_than(&old.settings()) {
        actions.push(PolicyAction::DeleteObjectVersion);
    }
    let details = |action: PolicyAction| Details {
        policy_action: Some(action),
        is_recursive: action.is_on_objects(),
        ..Details::default()
    };
    actions.into_iter().map(details).collect()
}

/// Decides `Action::Administer`. An ordinary user gets this denial.
fn authorize_admin(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<&EntryLocation>,
    entry: &Entry,
    denial: Reason,
) -> StepResult<()> {
    let details = Details::default();
    match permission::authorize(batch, caller, Action::Administer, location, entry, details) {
        Err(OpError::Rejected(why)) if why.reason == Reason::Access(AccessReason::OnlyAdmin) => {
            reject(denial)
        }
        verdict => verdict,
    }
}

/// Applies `Op::Administer`.
pub(crate) fn administer(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    step: &AdminStep,
) -> StepResult<OpOutput> {
    let (location, found) = find_subject(batch, caller, path, Precondition::Any)?;
    let denial = AccessReason::OnlyAdmin.into();
    authorize_admin(batch, caller, location.as_ref(), &found.entry, denial)?;
    let Entry::Dir { inode, .. } = found.entry else {
        let kind = found.entry.kind();
        return reject(Reason::NotDir { kind });
    };
    let mut record = batch.dir(inode)?.clone();
    match step {
        AdminStep::SetCeilings { set, reset } => {
            let ceilings = &mut record.settings.policy.ceilings;
            *ceilings = if *reset { *set } else { set.or(*ceilings) };
        }
        AdminStep::NarrowAuthor(account) => record.settings.narrow_author(account),
        AdminStep::ReleaseFields(fields) => {
            record.settings.admin_fields = record.settings.admin_fields.without(*fields);
        }
        AdminStep::CopyDocument { .. } | AdminStep::RestoreHiddenDir { .. } => {
            unreachable!("it is dispatched elsewhere")
        }
        AdminStep::RecordRun { old, new } => {
            if new.position.len() + new.failure.as_ref().map_or(0, String::len)
                > LifecycleRecord::BYTES_MAX
            {
                return reject(Reason::Invalid(Invalid::Payload));
            }
            let has_rules = record.settings.document(DocumentKind::Lifecycle).is_some();
            let is_current = has_rules && record.attrs.extensions.get() == *old;
            if is_current {
                record.attrs.extensions.set(new);
                store_hidden_fields(batch, inode, record)?;
            }
            return Ok(found.entry.output(effect(is_current)));
        }
        AdminStep::RecordConversion { policy, old, new } => {
            if dfs_core::codec::encoded_len(&**new) > ConversionRecord::BYTES_MAX {
                return reject(Reason::Invalid(Invalid::Payload));
            }
            let stored: Option<ConversionRecord> = record.attrs.extensions.get();
            let is_current =
                record.settings.policy.cold() == Some(*policy) && stored.as_ref() == old.as_deref();
            if is_current {
                record.attrs.extensions.set(&**new);
                store_hidden_fields(batch, inode, record)?;
            }
            return Ok(found.entry.output(effect(is_current)));
        }
    }
    let is_changed = change_dir(batch, caller, location, inode, record)?;
    Ok(found.entry.output(effect(is_changed)))
}

/// Stores a record that differs only in fields that clients do not see. Neither a watch nor a cache
/// learns of it.
fn store_hidden_fields(
    batch: &mut WriteBatch<'_>,
    inode: Inode,
    record: DirRecord,
) -> StepResult<()> {
    let hash = batch.set_dir(inode, Some(record))?;
    checksum::propagate(batch, inode, DirDelta::checksum(hash))?;
    Ok(())
}

/// Applies `Op::SetQuota`. A limit may be below the usage.
pub(crate) fn set_quota(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    change: QuotaChange,
) -> StepResult<OpOutput> {
    let (location, found) = find_subject(batch, caller, path, Precondition::Any)?;
    let denial = Reason::OnlyAdminSetsQuota;
    authorize_admin(batch, caller, location.as_ref(), &found.entry, denial)?;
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
    let (
        Entry::File {
            inode,
            old_versions,
            file,
        },
        Some(before),
    ) = (&mut entry, found.entry.file())
    else {
        return reject(Reason::IsDir);
    };
    let is_changed = attrs::apply(batch, caller, &mut file.attrs, before.kind(), changes)?;
    // An import believes the record of a source because of the version's author.
    let may_record = caller.user.admin || caller.user.author() == before.author;
    let earliest = (may_record && *old_versions == 0).then_some(Timestamp::MIN);
    if !attrs::apply_source(file, changes, earliest) && !is_changed {
        return Ok(false);
    }
    file.attrs.ctime = caller.wall;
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
    settings::ensure_may_replace(batch, caller, location.as_ref(), inode, &record.settings)?;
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
    let rules = DocumentKind::Lifecycle;
    if before.settings.document(rules) != record.settings.document(rules) {
        record.attrs.extensions.take::<LifecycleRecord>();
    }
    if before.settings.policy.cold() != record.settings.policy.cold() {
        record.attrs.extensions.take::<ConversionRecord>();
    }
    let old_xattrs = before.attrs.xattrs;
    let object = changelog::objects::changed_dir(before, &record);
    if before.inherited() != record.inherited() {
        junctions::before_dir_change(batch, inode)?;
    }
    if let Some(blob) = old_xattrs.filter(|_| old_xattrs != record.attrs.xattrs) {
        retained::give_up_xattrs(batch, blob)?;
    }
    record.attrs.ctime = caller.wall;
    let id = record.attrs.id;
    let change = LoggedChange::Attributes;
    let stamp = match &location {
        Some(location) => changelog::record_object(batch, caller, id, location, change, object),
        None => changelog::record_root_object(batch, caller, id, change, object)?,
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
