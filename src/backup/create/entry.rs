//! Pure: converts the attributes of the cluster into entries of a listing, and decides which entries
//! of the previous backup are unchanged.

use crate::format::{BackupEntry, Base64, Hex};
use dfs_client::access::Acls;
use dfs_client::{DirInfo, DirSettings, EntryInfo, OldVersionCount, S3Attrs, VersionAttrs};
use dfs_core::codec;
use dfs_core::types::{
    AccessTime, Attrs, ChunkHash, Content, DfsPath, FileInfo, Kind, Name, S3Checksum, Special,
    VersionId, Xattrs,
};
use serde::Serialize;

/// Returns the text by which the next backup recognizes this state of an entry, and of everything below it.
/// `is_versioned` says whether its directory is in a versioned tree.
pub(super) fn validator_of(info: &EntryInfo, is_versioned: bool) -> Option<String> {
    match info {
        EntryInfo::File(file) => file_validator(file, is_versioned),
        EntryInfo::Dir(dir) if dir.may_have_later_deny() => None,
        // A tag misses the changes of old versions and delete markers.
        EntryInfo::Dir(dir) => dir_validator(dir).filter(|_| !is_versioned),
        EntryInfo::Bare { .. } => None,
    }
}

/// Returns whether `previous` describes the state that has this validator.
pub(super) fn is_unchanged(previous: &BackupEntry, validator: &Option<String>) -> bool {
    validator.is_some() && *validator == previous.validator
}

/// Returns the entry of a directory, still without its listing and totals.
pub(super) fn dir_entry(
    name: Name,
    dir: &DirInfo,
    xattrs: &Xattrs,
    settings: &DirSettings,
) -> BackupEntry {
    let mut entry = with_attrs(BackupEntry::new(name, Kind::Dir), &dir.attrs, xattrs);
    entry.set_dir_settings(settings);
    entry.origin = dir.origin().unwrap_or_default();
    entry.validator = dir_validator(dir);
    entry
}

/// Returns the entry of anything but a directory, still without its extents, its history and its validator.
pub(super) fn file_entry(
    name: Name,
    file: &FileInfo,
    xattrs: &Xattrs,
    live_path: &DfsPath,
    is_versioned: bool,
) -> BackupEntry {
    let mut entry = with_attrs(BackupEntry::new(name, file.kind()), &file.attrs, xattrs);
    let s3 = S3Attrs::of(file, live_path);
    entry.link = (file.links() > 1).then_some(file.attrs.id.0);
    entry.committed = s3.committed;
    entry.imported_from =
        (s3.imported_from).map(|it| Box::new((it.modified, Hex(it.etag_hash.to_be_bytes()))));
    entry.public = s3.public.map(|it| Box::new((*it).into()));
    if is_versioned {
        let is_null = file.version_id() == VersionId::Null;
        entry.version = Some(Box::new(VersionAttrs::of(file, is_null).into()));
    }
    match &file.content {
        Content::Special(Special::Symlink(target)) => entry.target = Some(Base64(target.clone())),
        Content::Special(Special::CharDevice(device) | Special::BlockDevice(device)) => {
            entry.device = Some(*device);
        }
        Content::Special(Special::Fifo | Special::Socket) | Content::DeleteMarker => {}
        Content::Empty | Content::Inline(_) | Content::Paged(_) => {
            let checksum: Option<S3Checksum> = file.attrs.extensions.get();
            entry.size = file.size;
            entry.hash = file.content_hash.map(Into::into);
            entry.s3_etag = checksum.map(|checksum| (Hex(checksum.md5), checksum.parts));
        }
    }
    entry
}

fn with_attrs(entry: BackupEntry, attrs: &Attrs, xattrs: &Xattrs) -> BackupEntry {
    let mut xattrs = xattrs.clone();
    Acls::of(attrs).add_to(&mut xattrs, attrs.mode);
    let xattrs = xattrs
        .0
        .into_iter()
        .map(|(name, value)| (name, Base64(value)));
    BackupEntry {
        mode: attrs.mode,
        uid: attrs.uid,
        gid: attrs.gid,
        mtime: attrs.mtime,
        atime: attrs.extensions.get().map(|AccessTime(atime)| atime),
        xattrs: xattrs.collect(),
        ..entry
    }
}

/// `None` if a shard lies below the directory, because the tag would miss changes in that shard.
fn dir_validator(dir: &DirInfo) -> Option<String> {
    dir.subtree_tag().map(|tag| tag.to_string())
}

/// The ETag names the content, and the counter the attributes. The change time is included because
/// a recovery can give the number of a lost attribute change to another.
///
/// A change of an old version raises the counter of the latest, and an erasure lowers their number.
fn file_validator(file: &FileInfo, is_versioned: bool) -> Option<String> {
    let old_versions: OldVersionCount = file.attrs.extensions.get().unwrap_or_default();
    let old_versions = is_versioned.then_some(old_versions);
    let state = (file.visible_etag()?, file.attr_changes, file.attrs.ctime);
    Some(digest(&(state, old_versions, file.links())))
}

/// The mode is included because the erasure of a guard narrows it without counting that.
pub(super) fn old_version_validator(file: &FileInfo) -> String {
    digest(&(
        file.etag(),
        file.attr_changes,
        file.attrs.ctime,
        file.attrs.mode,
    ))
}

/// Returns the validator of a state.
pub(super) fn digest(state: &impl Serialize) -> String {
    let hash = ChunkHash::of(&codec::encode(state));
    Hex::<12>(*hash.0.first_chunk().expect("a hash has 32 bytes")).to_string()
}
