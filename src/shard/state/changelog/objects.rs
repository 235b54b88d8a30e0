//! Pure: what a change of an entry means for the keys of S3. Only regular files are objects.

use crate::schema::history::LoggedObject;
use crate::schema::records::{DirRecord, Entry};
use crate::state::caller::Caller;
use crate::state::write_batch::WriteBatch;
use dfs_access::{HeaderFact, Permissions, READ};
use dfs_core::error::Result;
use dfs_core::types::{
    DirOrigin, ETag, Extension, FileInfo, Kind, MultipartUpload, S3Checksum, VersionId,
};
use dfs_proto::watch::{ObjectChange, ObjectOrigin, ObjectVersion};

/// Describes an entry that has a new version, or has come to its name with all that is below it.
pub(crate) fn arrived(caller: &Caller<'_>, entry: &Entry) -> LoggedObject {
    let is_copy = (caller.user.facts.headers).contains_key(&HeaderFact::CopySource);
    if is_copy {
        return current(entry, ObjectOrigin::Copy);
    }
    current(entry, ObjectOrigin::Put)
}

fn current(entry: &Entry, origin: ObjectOrigin) -> LoggedObject {
    let Some(file) = entry.file() else {
        return ObjectChange::Tree.into();
    };
    if file.kind() != Kind::File {
        return ObjectChange::Delete.into();
    }
    let permissions = Permissions::from(&file.attrs);
    let version = ObjectVersion {
        size: file.size,
        etag: Some(file.etag()),
        checksum: file.attrs.extensions.get(),
        version: version_id(file),
        origin,
    };
    LoggedObject {
        change: ObjectChange::Put(Box::new(version)),
        permissions: (permissions.rights_of_all() & READ == 0).then_some(permissions),
    }
}

/// Like [`arrived`], for a file that is written in place of `old`. A conversion to another redundancy leaves the
/// object as it is.
pub(crate) fn replaced(caller: &Caller<'_>, old: Option<&Entry>, new: &Entry) -> LoggedObject {
    let is_conversion = |(old, new): (&FileInfo, &FileInfo)| {
        old.attrs.id == new.attrs.id && old.version < new.version && new.rewrite().is_some()
    };
    let has_no_object = old.is_none() && new.kind() != Kind::File;
    if has_no_object || (old.and_then(Entry::file).zip(new.file())).is_some_and(is_conversion) {
        return LoggedObject::default();
    }
    let upload = extension::<MultipartUpload>(Some(new));
    if upload.is_some() && upload != extension(old) && !new.is_linked() {
        return current(new, ObjectOrigin::Multipart);
    }
    arrived(caller, new)
}

/// Describes new attributes of a file. A restore can give it the ETag of its source that way.
pub(crate) fn changed_file(old: Option<&Entry>, new: &Entry) -> LoggedObject {
    if extension::<S3Checksum>(old) == extension(Some(new)) {
        return LoggedObject::default();
    }
    current(new, ObjectOrigin::Put)
}

/// Describes a new record of a directory. Other permissions may show its keys to a user from whom their
/// changes were hidden: `cp -a` and `tar` fill a directory before they open it.
pub(crate) fn changed_dir(before: &DirRecord, after: &DirRecord) -> LoggedObject {
    let mut own_key = LoggedObject::default();
    if before.origin != after.origin || before.attrs.xattrs != after.attrs.xattrs {
        own_key = dir_key(before.origin, after.origin);
    }
    let permissions = Permissions::from(&before.attrs);
    let may_open = permissions.is_restricted() && permissions != Permissions::from(&after.attrs);
    if !may_open || before.stats.entries == 0 {
        return own_key;
    }
    LoggedObject {
        change: ObjectChange::Tree,
        // The directory's own key concerns every user.
        permissions: (own_key.change == ObjectChange::None).then_some(permissions),
    }
}

/// Describes an entry that leaves its name with all that is below it.
pub(crate) fn departed(batch: &mut WriteBatch<'_>, entry: &Entry) -> Result<LoggedObject> {
    let change = match entry {
        Entry::File { file, .. } if file.kind() == Kind::File => ObjectChange::Delete,
        Entry::File { .. } => ObjectChange::None,
        Entry::Junction { .. } => ObjectChange::Tree,
        Entry::Dir { inode, .. } => {
            let dir = batch.dir(*inode)?;
            if dir.shown_stats().entries == 0 {
                return Ok(dir_key(dir.origin, DirOrigin::Implicit));
            }
            ObjectChange::Tree
        }
    };
    Ok(change.into())
}

/// Describes a directory whose origin changes. One that does not exist counts as implicit.
pub(crate) fn dir_key(before: DirOrigin, after: DirOrigin) -> LoggedObject {
    let change = match (before, after) {
        (_, DirOrigin::Marker) => ObjectChange::PutDirKey,
        (DirOrigin::Marker, _) => ObjectChange::DeleteDirKey,
        _ => ObjectChange::None,
    };
    change.into()
}

/// Describes a delete marker that becomes the current version.
pub(crate) fn delete_marker(marker: &FileInfo) -> LoggedObject {
    ObjectChange::DeleteMarker(version_id(marker)).into()
}

fn extension<T: Extension>(entry: Option<&Entry>) -> Option<T> {
    entry?.file()?.attrs.extensions.get()
}

fn version_id(file: &FileInfo) -> Option<ETag> {
    match file.version_id() {
        VersionId::ETag(id) => Some(id),
        _ => None,
    }
}
