//! Pure: creates directories (`Op::Mkdir`).

use crate::ops::access::{self, Goal};
use crate::ops::attrs::change_dir;
use crate::ops::writable::{self, Grant};
use crate::schema::records::{DirRecord, Entry, LoggedChange};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::changelog::Stamp;
use crate::state::intents::ensure_no_intent;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::state::{attrs, changelog, entries, permission, tags};
use crate::versioning::{hidden_dirs, markers, name_reuse, tree};
use dfs_access::{Action, Details, Permissions, Rule, SET_GID, STICKY, Subject};
use dfs_core::error::{Reason, VersioningReason};
use dfs_core::types::{DfsPath, DirOrigin, Inode, Kind, Precondition};
use dfs_proto::{AttrChanges, Effect, OpOutput};

/// Applies `Op::Mkdir`. With `parents`, each new directory gets its own revision.
pub(crate) fn mkdir(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    parents: bool,
    changes: &AttrChanges,
) -> StepResult<OpOutput> {
    if parents && resolve::is_own_root(batch, path)? {
        access::look_up_root(batch, caller)?;
        keep(batch, caller, None, batch.header().root)?;
        return Ok(resolve::root_entry(batch)?.output(Effect::Unchanged));
    }
    let Some(name) = path.name() else {
        return reject(Reason::DirExists);
    };
    let location = if parents {
        let goal = Goal::new(Action::Create, path, Subject::DirName);
        let walked = resolve::walk_to_parent(batch, path, |batch, missing, _| {
            let attrs = AttrChanges::default();
            let rule = goal.require(batch, caller, missing)?;
            create(batch, caller, missing, &attrs, DirOrigin::Plain, rule).map(|dir| dir.inode())
        });
        let dir = walked
            .map_err(|error| access::unless_denied(batch, caller, Goal::lookup(path), error))?;
        batch.ensure_owns(dir.inode, &name)?;
        ensure_no_intent(batch, dir.inode, &name)?;
        let location = EntryLocation::new(dir, name);
        access::look_up(batch, caller, &location)?;
        location
    } else {
        access::target(batch, caller, path)?
    };
    let found = resolve::find(batch, location.parent, &location.name)?.map(|found| found.entry);
    if let Some(dir) = &found
        && parents
        && dir.kind() == Kind::Dir
    {
        if let Entry::Dir { inode, .. } = *dir {
            keep(batch, caller, Some(location), inode)?;
        }
        return Ok(dir.output(Effect::Unchanged));
    }
    access::precondition(
        batch,
        caller,
        &location,
        Precondition::Absent,
        found.as_ref(),
    )?;
    let rule = authorize(batch, caller, &location, tags::after(changes, None))?;
    let dir = create(batch, caller, &location, changes, DirOrigin::Plain, rule)?;
    Ok(dir.output(Effect::Changed))
}

/// Makes an implicit directory a plain one if the caller may write to it. Otherwise it could be
/// pruned between `mkdir -p` and the write that follows.
fn keep(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: Option<EntryLocation>,
    inode: Inode,
) -> StepResult<()> {
    if batch.dir(inode)?.origin != DirOrigin::Implicit {
        return Ok(());
    }
    let mut record = batch.dir(inode)?.clone();
    let own = record.inherited();
    let dir = Subject::Dir(&own.permissions, &own.settings);
    let details = Details::default();
    if permission::verdict(batch, caller, Action::Write, &location, dir, details)?.is_allowed() {
        record.origin = DirOrigin::Plain;
        change_dir(batch, caller, location, inode, record)?;
    }
    Ok(())
}

/// Rejects unless the caller may create a directory with these tags. Returns the rule that allows it.
pub(crate) fn authorize(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    tags: Option<&[u8]>,
) -> StepResult<Option<Rule>> {
    tree::ensure_writable(caller, location)?;
    let details = tags::requested(tags).into();
    let verdict = permission::verdict(
        batch,
        caller,
        Action::Create,
        location,
        Subject::DirName,
        details,
    )?;
    let rule = permission::enforce(caller, verdict)?;
    if tags.is_some() {
        tags::authorize(batch, caller, Some(location), Subject::DirName, details)?;
    }
    Ok(rule)
}

/// Creates a directory under a free name, which `rule` allows.
pub(crate) fn create(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    changes: &AttrChanges,
    origin: DirOrigin,
    rule: Option<Rule>,
) -> StepResult<Entry> {
    resolve::check_name(&location.name)?;
    tree::ensure_writable(caller, location)?;
    let (inode, record) = new_record(batch, caller, location, changes, origin, rule)?;
    let id = record.attrs.id;
    let created = LoggedChange::Created(Kind::Dir);
    let object = changelog::objects::dir_key(DirOrigin::Implicit, origin);
    let stamp = changelog::record_object(batch, caller, id, location, created, object);
    if let Some(hidden) = markers::find_dir_at(batch, location)? {
        return name_reuse::recreate(batch, caller, stamp, location, &hidden, record);
    }
    entries::create_dir(batch, stamp, inode, record)?;
    let entry = Entry::Dir { inode, id };
    entries::set(batch, stamp, location, None, Some(&entry))?;
    Ok(entry)
}

/// Applies `AdminStep::RestoreHiddenDir`. No listing changes, so there is no change row.
pub(crate) fn restore_hidden(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
    changes: &AttrChanges,
    origin: DirOrigin,
) -> StepResult<OpOutput> {
    let location = &access::target_in_history(batch, caller, path)?;
    let details = Details::default();
    access::require(
        batch,
        caller,
        Action::Administer,
        location,
        Subject::DirName,
        details,
    )?;
    if location.versioned_tree().is_none() {
        return reject(VersioningReason::NotVersioned);
    }
    let found = resolve::find(batch, location.parent, &location.name)?;
    let live = found.map(|it| it.entry).filter(|it| it.kind() == Kind::Dir);
    let hidden = markers::find_dir_at(batch, location)?.map(|it| it.row.entry);
    if let Some(present) = live.or(hidden) {
        let make = |batch: &mut WriteBatch<'_>| {
            Ok(new_record(batch, caller, location, changes, origin, None))
        };
        let (_, record) = batch.keep_if(make, |_| false)??;
        ensure_as_closed(batch, &present, &(&record.attrs).into())?;
        return Ok(OpOutput::UNCHANGED);
    }
    let (inode, record) = new_record(batch, caller, location, changes, origin, None)?;
    let id = record.attrs.id;
    let stamp = Stamp {
        revision: batch.header().revision,
        wall: caller.wall,
    };
    entries::create_dir(batch, stamp, inode, record)?;
    let entry = Entry::Dir { inode, id };
    let output = entry.output(Effect::Changed);
    hidden_dirs::insert(batch, caller, location, entry)?;
    Ok(output)
}

/// Rejects a directory that may admit a user whom `wanted` keeps out.
fn ensure_as_closed(
    batch: &mut WriteBatch<'_>,
    dir: &Entry,
    wanted: &Permissions,
) -> StepResult<()> {
    let present = match *dir {
        Entry::Dir { inode, .. } => (&batch.dir(inode)?.attrs).into(),
        // Another shard has its permissions.
        _ => Permissions {
            mode: 0o777,
            acl: None,
            ..*wanted
        },
    };
    if *wanted != present && !wanted.admits_all_searchers_of(&present) {
        return reject(VersioningReason::WouldOpenHistory);
    }
    Ok(())
}

/// Returns an unused inode, and the record of a new directory at a location.
fn new_record(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    changes: &AttrChanges,
    origin: DirOrigin,
    rule: Option<Rule>,
) -> StepResult<(Inode, DirRecord)> {
    let inode = batch.next_inode()?;
    let mut record = DirRecord {
        parent: location.parent,
        name: Some(location.name.clone()),
        origin,
        ..entries::new_dir(caller, inode)
    };
    let is_shared = attrs::inherit_group(location, &mut record.attrs);
    let parent = location.parent_permissions();
    let grant = Grant::of(rule, caller, location);
    // The first writer of a prefix must get no rights over the keys that others put there.
    let is_prefix =
        origin == DirOrigin::Implicit || origin == DirOrigin::Marker && parent.mode & STICKY == 0;
    if let Some(owner) = is_prefix.then_some(parent.uid).or(grant.map(|it| it.owner)) {
        writable::give_to(owner, location, &mut record.attrs);
        writable::charge_caller(caller, &mut record.attrs);
    }
    let limited =
        (grant.is_some() && origin == DirOrigin::Plain).then(|| Grant::limit(location, changes));
    let changes = limited.as_ref().unwrap_or(changes);
    attrs::authorize_owner(batch, caller, location, &record.attrs, changes)?;
    attrs::apply(batch, caller, &mut record.attrs, Kind::Dir, changes)?;
    attrs::inherit_acls(batch, location, &mut record.attrs, Kind::Dir, changes)?;
    if is_shared {
        record.attrs.mode |= SET_GID;
    }
    Ok((inode, record))
}
