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
    let files = old.and_then(Entry::file).zip(new.file());
    if has_no_object || files.is_some_and(is_conversion) {
        return LoggedObject::default();
    }
    // A further name of an object, and a version that an erasure uncovers, name their upload too.
    let is_older = |(old, new): (&FileInfo, &FileInfo)| {
        old.attrs.id == new.attrs.id && new.version < old.version
    };
    let is_written = !new.is_linked() && !files.is_some_and(is_older);
    let upload = extension::<MultipartUpload>(Some(new));
    if is_written && upload.is_some() && upload != extension(old) {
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
    if before.stats.entries == 0 || !may_open(&permissions, &Permissions::from(&after.attrs)) {
        return own_key;
    }
    LoggedObject {
        change: ObjectChange::Tree,
        // The directory's own key concerns every user.
        permissions: (own_key.change == ObjectChange::None).then_some(permissions),
    }
}

/// Returns whether some user may be able to list a directory only with its new permissions.
fn may_open(before: &Permissions, after: &Permissions) -> bool {
    let has_same_classes = (before.uid, before.gid) == (after.uid, after.gid)
        && before.acl.is_none()
        && after.acl.is_none();
    let is_narrower = has_same_classes && after.mode & !before.mode & 0o555 == 0;
    before.is_restricted() && before != after && !is_narrower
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
