//! Pure: creates directories (`Op::Mkdir`).

use crate::ops::access;
use crate::ops::attrs::change_dir;
use crate::schema::records::{DirRecord, Entry, LoggedChange};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::intents::ensure_no_intent;
use crate::state::permission::{SET_GID, WRITE};
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::state::{attrs, changelog, entries};
use dfs_core::error::Reason;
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
        access::search_above(batch, caller)?;
        keep(batch, caller, None, batch.header().root)?;
        return Ok(resolve::root_entry(batch)?.output(Effect::Unchanged));
    }
    let Some(name) = path.name() else {
        return reject(Reason::DirExists);
    };
    let location = if parents {
        let walked = resolve::walk_to_parent(batch, path, |batch, missing, _| {
            let attrs = AttrChanges::default();
            create(batch, caller, missing, &attrs, DirOrigin::Plain).map(|dir| dir.inode())
        });
        let dir = walked.map_err(|error| access::unless_hidden(batch, caller, path, error))?;
        batch.ensure_owns(dir.inode, &name)?;
        ensure_no_intent(batch, dir.inode, &name)?;
        let location = EntryLocation::new(dir, name);
        access::search(caller, &location)?;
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
    access::precondition(caller, Precondition::Absent, found.as_ref())?;
    let dir = create(batch, caller, &location, changes, DirOrigin::Plain)?;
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
    let dir = batch.dir(inode)?;
    if dir.origin == DirOrigin::Implicit && caller.user.may(&dir.attrs, WRITE) {
        let record = DirRecord {
            origin: DirOrigin::Plain,
            ..dir.clone()
        };
        change_dir(batch, caller, location, inode, record)?;
    }
    Ok(())
}

/// Creates a directory under a free name.
pub(crate) fn create(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    changes: &AttrChanges,
    origin: DirOrigin,
) -> StepResult<Entry> {
    resolve::check_name(&location.name)?;
    access::write_parent(caller, location)?;
    let inode = batch.next_inode()?;
    let mut record = DirRecord {
        parent: location.parent,
        name: Some(location.name.clone()),
        origin,
        ..entries::new_dir(caller, inode)
    };
    let is_shared = attrs::inherit_group(location, &mut record.attrs);
    attrs::apply(batch, caller, &mut record.attrs, Kind::Dir, changes)?;
    if is_shared {
        record.attrs.mode |= SET_GID;
    }
    let id = record.attrs.id;
    let created = LoggedChange::Created(Kind::Dir);
    let stamp = changelog::record(batch, caller, id, location, created);
    entries::create_dir(batch, stamp, inode, record)?;
    let entry = Entry::Dir { inode, id };
    entries::set(batch, stamp, location, None, Some(&entry))?;
    Ok(entry)
}
