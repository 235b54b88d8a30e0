//! Pure: applies `Op::Object`: puts and deletes objects, and deletes buckets.

use crate::ops::objects::{markers, paths};
use crate::ops::write::{self, NewObject};
use crate::ops::{access, remove, uploads};
use crate::schema::keys;
use crate::schema::records::{Entry, LoggedChange, encode};
use crate::schema::reject::{StepResult, reject};
use crate::state::caller::Caller;
use crate::state::dir_delta::DirDelta;
use crate::state::permission::READ;
use crate::state::resolve::{self, EntryLocation, StoredEntry};
use crate::state::write_batch::WriteBatch;
use crate::state::{changelog, checksum, entries, junctions, precondition, trash, versions};
use dfs_core::error::Reason;
use dfs_core::types::{
    DfsPath, ETag, Extensions, FileInfo, ImportedFrom, Kind, Precondition, SET_ID_BITS, Xattrs,
};
use dfs_proto::{Effect, ObjectOp, ObjectStep, OpOutput, PutObject};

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
            uploads::find_writable(batch, caller, &location, *precondition, Kind::File)?;
            uploads::reserve_at(batch, caller, &location, *upload)
        }
        ObjectStep::Put(object) => put(batch, caller, op, object, None),
        ObjectStep::Import(object, source) => put(batch, caller, op, object, Some(source)),
        ObjectStep::Delete {
            precondition,
            version,
        } => delete(batch, caller, op, *precondition, *version),
        ObjectStep::PutDirMarker { precondition } => {
            markers::put(batch, caller, op, *precondition, &Xattrs::default())
        }
        ObjectStep::PutDirMarkerWith {
            precondition,
            xattrs,
        } => markers::put(batch, caller, op, *precondition, xattrs),
        ObjectStep::DeleteDirMarker => markers::delete(batch, caller, op),
        ObjectStep::DeleteBucket => delete_bucket(batch, caller, &op.path),
    }
}

fn put(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    op: &ObjectOp,
    object: &PutObject,
    source: Option<&ImportedFrom>,
) -> StepResult<OpOutput> {
    let location = paths::target(batch, caller, &op.path, op.bucket_depth)?;
    let mut fields = Extensions::default();
    if let Some(checksum) = &object.checksum {
        fields.set(checksum);
    }
    if let Some(source) = source {
        fields.set(source);
    }
    let new = NewObject {
        precondition: object.precondition,
        xattrs: &object.xattrs,
        fields,
        hash: object.hash,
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
    let Some(location) = paths::locate_existing(batch, caller, &op.path, op.bucket_depth)? else {
        return Ok(OpOutput::UNCHANGED);
    };
    let found = resolve::find(batch, location.parent, &location.name)?;
    let Some(found) = found.filter(|found| found.entry.kind() == Kind::File) else {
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
        access::ensure_etag_visible(caller, &found.entry)?;
        if found.entry.file().map(FileInfo::etag) != Some(version) {
            return Ok(OpOutput::UNCHANGED);
        }
    }
    access::precondition(caller, wanted, Some(&found.entry))?;
    let trash_ms = location.settings().trash_ms;
    remove::discard(batch, caller, &location, found, trash_ms)
}

/// Erases one of several versions of a file. That bypasses the trash, as a purge does.
fn erase_version(
    batch: &mut WriteBatch<'_>,
    caller: &Caller<'_>,
    location: &EntryLocation,
    found: &StoredEntry,
    wanted: Precondition,
    etag: ETag,
) -> StepResult<OpOutput> {
    access::purge(batch, caller, location, &found.entry)?;
    access::ensure_etag_visible(caller, &found.entry)?;
    let Entry::File {
        inode,
        old_versions,
        file: ref current,
    } = found.entry
    else {
        return reject(Reason::IsDir);
    };
    let is_current = etag.version == current.version;
    let erased = if is_current {
        Some(current.clone())
    } else {
        versions::find(batch, inode, etag.version)?.map(|old| old.file)
    };
    let Some(erased) = erased.filter(|file| file.etag() == etag) else {
        return Ok(OpOutput::UNCHANGED);
    };
    let entry_of = |file| Entry::File {
        inode,
        old_versions: old_versions - 1,
        file,
    };
    access::precondition(caller, wanted, Some(&entry_of(erased.clone())))?;
    let mut left = versions::erase(batch, inode, old_versions, current, &erased)?;
    if is_current {
        // Only a regular file may become current again. A symlink has mode 0777, which would let
        // all users read the older versions.
        if left.kind() != Kind::File {
            return reject(Reason::NotRegularFile { kind: left.kind() });
        }
        // A former owner must not get the file back. The present one gets the content, as by a
        // restore, so the caller must be able to read it.
        let owner = (current.attrs.uid, current.attrs.gid);
        if owner != (left.attrs.uid, left.attrs.gid) {
            access::require(caller, &current.attrs, READ)?;
            access::require(caller, &left.attrs, READ)?;
            (left.attrs.uid, left.attrs.gid) = owner;
        }
        // To read an old version, both modes must permit it.
        left.attrs.mode &= current.attrs.mode & !SET_ID_BITS;
        left.attrs.ctime = caller.wall;
        left.attr_changes += 1;
        let change = LoggedChange::Wrote(left.version);
        let stamp = changelog::record(batch, caller, left.attrs.id, location, change);
        entries::set(batch, stamp, location, Some(found), Some(&entry_of(left)))?;
    } else {
        // No listing shows old versions, so there is no change row, as when they expire.
        let key = keys::entry(location.parent, &location.name);
        let row = entry_of(left);
        let hash = checksum::replace(batch, key, Some(&found.raw), Some(encode(&row)))?;
        checksum::propagate(batch, location.parent, DirDelta::checksum(hash))?;
    }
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
        Entry::Dir { inode, .. } => batch.dir(*inode)?.stats.visible_entries(),
        Entry::Junction { .. } => 0,
    };
    junctions::ensure_no_snapshots(batch, &found.entry)?;
    let entries = own.saturating_add(paths::known_entries_in_shards(batch, &found.entry)?);
    if entries > 0 {
        return reject(Reason::NotEmpty { entries });
    }
    junctions::before_change(batch, &found.entry)?;
    let trash_ms = trash::keep_ms(batch, &location, &found.entry)?;
    remove::discard(batch, caller, &location, found, trash_ms)
}
