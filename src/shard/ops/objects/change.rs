//! Pure: applies `Op::Object`: puts and deletes objects, and deletes buckets.

use crate::ops::access::Goal;
use crate::ops::objects::versions::Selected;
use crate::ops::objects::{markers, paths, versions};
use crate::ops::writable::{self, WriteRequest};
use crate::ops::write::{self, NewObject};
use crate::ops::{access, remove, uploads};
use crate::schema::cross_shard::Blocker;
use crate::schema::records::Entry;
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::versions::find as find_version;
use crate::state::write_batch::WriteBatch;
use crate::state::{junctions, precondition, trash};
use crate::versioning::chain::{ChainRow, VersionChain};
use crate::versioning::tree;
use dfs_access::{Action, Subject};
use dfs_core::error::{Reason, VersioningReason};
use dfs_core::types::{DfsPath, ETag, Extensions, FileInfo, Kind, Precondition, VersionId};
use dfs_proto::{Effect, ObjectOp, ObjectStep, OpOutput, PutObject, VersionStep};

/// Applies `Op::Object`.
pub(crate) fn apply(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
) -> StepResult<OpOutput> {
    match &op.step {
        ObjectStep::Reserve {
            upload,
            precondition,
        } => {
            let location = paths::target(batch, caller, &op.path, op.bucket_depth)?;
            let request = WriteRequest::reservation(*precondition, true);
            writable::find(batch, caller, &location, request)?;
            uploads::reserve_at(batch, caller, &location, *upload)
        }
        ObjectStep::Put(object) => put(batch, caller, op, object),
        // Without versioning, S3 clients use this id for the object itself, which goes to the trash.
        ObjectStep::Version(Some(VersionId::Null), VersionStep::Erase { precondition, .. })
            if !paths::is_versioned(batch, &op.path)? =>
        {
            delete(batch, caller, op, *precondition, None)
        }
        ObjectStep::Version(id, step) => versions::apply(batch, caller, op, *id, step),
        ObjectStep::Delete {
            precondition,
            version,
        } => delete(batch, caller, op, *precondition, *version),
        ObjectStep::PutDirMarker {
            precondition,
            xattrs,
            acl,
        } => markers::put(batch, caller, op, *precondition, xattrs, *acl),
        ObjectStep::DeleteDirMarker | ObjectStep::MakeImplicit(_) => {
            markers::delete(batch, caller, op)
        }
        ObjectStep::DeleteBucket => delete_bucket(batch, caller, &op.path),
    }
}

fn put(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
    object: &PutObject,
) -> StepResult<OpOutput> {
    let location = paths::target(batch, caller, &op.path, op.bucket_depth)?;
    let mut fields = Extensions::default();
    if let Some(checksum) = &object.checksum {
        fields.set(checksum);
    }
    if let Some(source) = &object.imported_from {
        fields.set(source);
    }
    let new = NewObject {
        precondition: object.precondition,
        xattrs: &object.xattrs,
        fields,
        hash: object.hash,
        lock: object.lock,
        acl: object.acl,
    };
    write::write_object(batch, caller, location, new, |batch, records, location| {
        write::draft_of(batch, caller, location, records, &object.data)
    })
}

/// Removes an object or one of its versions. A directory is never removed: clients send the names
/// of directories with those of the objects in them.
fn delete(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
    wanted: Precondition,
    version: Option<ETag>,
) -> StepResult<OpOutput> {
    // With `Absent`, which is `If-None-Match: *`, nothing is ever deleted.
    if wanted != Precondition::Absent {
        precondition::validate_for_existing(wanted)?;
    }
    let goal = Goal::new(Action::Delete, &op.path, Subject::Name);
    let location = match paths::locate_existing(batch, caller, op, goal.action, goal.name)? {
        Some(location) => location,
        // A key that never existed gets a marker too.
        None if (wanted, version) == (Precondition::Any, None)
            && paths::is_versioned(batch, &op.path)? =>
        {
            paths::locate_creating(batch, caller, goal, op.bucket_depth)?
        }
        None => return Ok(OpOutput::UNCHANGED),
    };
    if location.versioned_tree().is_some() {
        let step = VersionStep::Erase {
            precondition: wanted,
            bypass_governance: false,
        };
        return match version {
            Some(etag) => versions::apply(batch, caller, op, Some(VersionId::ETag(etag)), &step),
            None => versions::delete(batch, caller, &location, wanted),
        };
    }
    let found = resolve::find(batch, location.parent, &location.name)?;
    let Some(found) = found.filter(|found| found.entry.kind() == Kind::File) else {
        goal.require(batch, caller, &location)?;
        return Ok(OpOutput::UNCHANGED);
    };
    access::unlink(batch, caller, &location, &found.entry)?;
    if let Some(version) = version {
        if matches!(
            found.entry,
            Entry::File {
                old_versions: 1..,
                ..
            }
        ) {
            return erase_version(batch, caller, &location, &found, wanted, version);
        }
        // Require permission to see the ETag, because naming a version tests a guess of it.
        access::ensure_etag_visible(batch, caller, &location, &found.entry)?;
        if found.entry.file().map(FileInfo::etag) != Some(version) {
            return Ok(OpOutput::UNCHANGED);
        }
    }
    access::precondition(batch, caller, &location, wanted, Some(&found.entry))?;
    let trash_ms = location.settings().trash_ms;
    remove::discard(batch, caller, &location, found, trash_ms)
}

/// Erases one of several versions of a file outside a versioned tree. That bypasses the trash, as a
/// purge does.
fn erase_version(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: &StoredEntry,
    wanted: Precondition,
    etag: ETag,
) -> StepResult<OpOutput> {
    access::purge(batch, caller, location, &found.entry)?;
    access::ensure_etag_visible(batch, caller, location, &found.entry)?;
    let chain = VersionChain::of(found.entry.clone()).ok_or(Reason::IsDir)?;
    let erased = if etag.version == chain.latest.version {
        Some(chain.latest.clone())
    } else {
        find_version(batch, chain.inode, etag.version)?.map(|old| old.file)
    };
    let Some(file) = erased.filter(|file| file.etag() == etag) else {
        return Ok(OpOutput::UNCHANGED);
    };
    let row = ChainRow::Entry(found.clone());
    Selected {
        location,
        row,
        chain,
        file,
    }
    .erase(batch, caller, wanted, false)?;
    let effect = Effect::Removed { trash_ms: 0 };
    Ok(OpOutput { etag, effect })
}

/// Removes a directory that has no keys. Uploads in it do not count, and can no longer be completed.
fn delete_bucket(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    path: &DfsPath,
) -> StepResult<OpOutput> {
    let location = access::locate(batch, caller, path)?.ok_or(Reason::IsRoot)?;
    let found = resolve::find(batch, location.parent, &location.name)?;
    let found = found.ok_or(Reason::NoSuchEntry)?;
    access::unlink(batch, caller, &location, &found.entry)?;
    let own = match &found.entry {
        Entry::File { file, .. } => return reject(Reason::NotDir { kind: file.kind() }),
        Entry::Dir { inode, .. } => {
            batch.dir(*inode)?.stats.visible_entries() + tree::stats(batch, *inode)?.markers
        }
        Entry::Junction { .. } => 0,
    };
    junctions::ensure_no_snapshots(batch, &found.entry)?;
    if junctions::has_refused(batch, &found.entry, Blocker::LockedVersions)? {
        return reject(VersioningReason::HasVersions);
    }
    let entries = own.saturating_add(paths::known_entries_in_shards(batch, &found.entry)?);
    if entries > 0 {
        return reject(Reason::NotEmpty { entries });
    }
    junctions::before_change(batch, &found.entry)?;
    let trash_ms = trash::keep_ms(batch, &location, &found.entry)?;
    remove::discard(batch, caller, &location, found, trash_ms)
}
