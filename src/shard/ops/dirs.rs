//! Pure: creates directories (`Op::Mkdir`).

use crate::schema::records::{Change, DirRecord, Entry};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::intents::ensure_no_intent;
use crate::state::resolve::{self, EntryLocation};
use crate::state::write_batch::WriteBatch;
use crate::state::{attrs, changelog, entries, precondition};
use dfs_core::error::Reason;
use dfs_core::types::{DfsPath, Kind, Precondition};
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
        return Ok(resolve::root_entry(batch)?.output(Effect::Unchanged));
    }
    let Some(name) = path.name() else {
        return reject(Reason::DirExists);
    };
    let location = match parents {
        false => resolve::target(batch, path)?,
        true => {
            let dir = resolve::walk_to_parent(batch, path, |batch, missing, _| {
                create(batch, caller, missing, &AttrChanges::default()).map(|dir| dir.inode())
            })?;
            ensure_no_intent(batch, dir.inode, &name)?;
            EntryLocation::new(dir, name)
        }
    };
    let found = resolve::find(batch, location.parent, &location.name)?.map(|found| found.entry);
    if let Some(dir) = &found
        && parents
        && dir.kind() == Kind::Dir
    {
        return Ok(dir.output(Effect::Unchanged));
    }
    precondition::check(Precondition::Absent, found.as_ref())?;
    Ok(create(batch, caller, &location, changes)?.output(Effect::Changed))
}

/// Creates a directory under a free name.
fn create(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    changes: &AttrChanges,
) -> StepResult<Entry> {
    resolve::check_name(&location.name)?;
    batch.charge_dir()?;
    let inode = batch.next_inode()?;
    let mut record = DirRecord {
        parent: location.parent,
        name: Some(location.name.clone()),
        ..entries::new_dir(caller, inode)
    };
    attrs::apply(batch, caller, &mut record.attrs, Kind::Dir, changes)?;
    let id = record.attrs.id;
    let created = Change::Created(Kind::Dir);
    let stamp = changelog::record(batch, caller, id, location.path(), created);
    entries::create_dir(batch, stamp, inode, record)?;
    let entry = Entry::Dir { inode, id };
    entries::set(batch, stamp, location, None, Some(&entry))?;
    Ok(entry)
}
