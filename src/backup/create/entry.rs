//! Pure: converts the attributes of the cluster into entries of a listing, and decides which entries
//! of the previous backup are unchanged.

use crate::format::{BackupEntry, Base64, Hex};
use dfs_client::access::Acls;
use dfs_client::{DirInfo, EntryInfo};
use dfs_core::codec;
use dfs_core::types::{
    AccessTime, Attrs, ChunkHash, Content, FileInfo, Kind, Name, Policy, Quota, S3Checksum,
    Special, Xattrs,
};

/// Returns whether `previous` describes the same state as `info`, including everything below it.
pub(super) fn is_unchanged(previous: &BackupEntry, info: &EntryInfo) -> bool {
    let validator = match info {
        EntryInfo::File(file) => file_validator(file),
        EntryInfo::Dir(dir) => dir_validator(dir),
        EntryInfo::Bare { .. } => None,
    };
    validator.is_some() && validator == previous.validator
}

/// Returns the entry of a directory, still without its listing and totals.
pub(super) fn dir_entry(name: Name, dir: &DirInfo, xattrs: &Xattrs) -> BackupEntry {
    let policy = dir.own_policy();
    BackupEntry {
        policy: (policy != Policy::default()).then(|| Box::new(policy.into())),
        quota: Some(dir.quota()).filter(Quota::is_set).map(Box::new),
        origin: dir.origin().unwrap_or_default(),
        validator: dir_validator(dir),
        ..with_attrs(BackupEntry::new(name, Kind::Dir), &dir.attrs, xattrs)
    }
}

/// Returns the entry of anything but a directory, still without its extents.
pub(super) fn file_entry(name: Name, file: &FileInfo, xattrs: &Xattrs) -> BackupEntry {
    let mut entry = with_attrs(BackupEntry::new(name, file.kind()), &file.attrs, xattrs);
    entry.validator = file_validator(file);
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
fn file_validator(file: &FileInfo) -> Option<String> {
    let state = (file.visible_etag()?, file.attr_changes, file.attrs.ctime);
    let hash = ChunkHash::of(&codec::encode(&state));
    Some(Hex::<12>(*hash.0.first_chunk()?).to_string())
}
