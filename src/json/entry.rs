//! The JSON form of a file or directory.

pub(crate) mod acl;
pub(crate) mod versioning;

use crate::lock::ShownLock;
use crate::timestamp::time;
use base64::prelude::{BASE64_STANDARD, Engine};
use dfs_client::access::{AclTag, Acls};
use dfs_client::{AccountNames, Client};
use dfs_core::error::Result;
use dfs_core::types::{
    Attrs, Content, Device, DfsPath, FileId, FileInfo, Gid, Kind, Special, Uid, WallTime,
};
use dfs_proto::{EntryInfo, StatTag};
use serde::{Serialize, Serializer};
use std::borrow::Cow;
use utoipa::ToSchema;
use versioning::RetentionJson;

/// A file or directory.
#[derive(Serialize, ToSchema)]
#[schema(as = Entry)]
pub struct EntryJson<'a> {
    path: &'a str,
    name: &'a str,
    /// `file`, `dir`, `symlink`, `fifo`, `socket`, `char_device` or `block_device`.
    #[schema(value_type = String)]
    kind: Kind,
    #[schema(value_type = u64)]
    inode: FileId,
    // `None` if the entry was listed without attributes, which the HTTP API never does.
    #[serde(flatten)]
    #[schema(value_type = Details)]
    details: Option<Details<'a>>,
}

/// The fields that depend on the kind of an entry.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
enum Details<'a> {
    File(FileJson<'a>),
    Dir(DirJson<'a>),
}

impl<'a> EntryJson<'a> {
    /// Returns the document of the entry at `path`. See [`learn_names`] for `names`.
    pub fn new(path: &'a DfsPath, info: &'a EntryInfo, names: &'a AccountNames) -> Self {
        let details = match info {
            EntryInfo::File(file) => Some(Details::File(FileJson::new(file, names))),
            EntryInfo::Dir(dir) => Some(Details::Dir(DirJson {
                dir_version: dir.version.0,
                entries: dir.is_readable().then_some(dir.stats.entries),
                bytes: dir.is_readable().then_some(dir.stats.bytes),
                attrs: AttrsJson::new(&dir.attrs, names),
            })),
            EntryInfo::Bare { .. } => None,
        };
        EntryJson {
            path: path.as_str(),
            name: base_name(path),
            kind: info.kind(),
            inode: info.id(),
            details,
        }
    }
}

/// An entry with its lock, if it has one.
#[derive(Serialize, ToSchema)]
#[schema(as = Stat)]
pub struct StatJson<'a> {
    #[serde(flatten)]
    entry: EntryJson<'a>,
    /// Changes whenever an attribute does.
    validator: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    lock: Option<ShownLock>,
    #[serde(skip_serializing_if = "Option::is_none")]
    retention: Option<RetentionJson>,
    /// Omitted if false.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    legal_hold: bool,
}

impl<'a> StatJson<'a> {
    /// Like [`EntryJson::new`].
    pub fn new(
        path: &'a DfsPath,
        info: &'a EntryInfo,
        names: &'a AccountNames,
        lock: Option<ShownLock>,
    ) -> Self {
        StatJson {
            entry: EntryJson::new(path, info, names),
            validator: StatTag::of(info).to_string(),
            lock,
            retention: match info {
                EntryInfo::File(file) => RetentionJson::of(file),
                _ => None,
            },
            legal_hold: matches!(info, EntryInfo::File(file) if file.has_legal_hold()),
        }
    }
}

/// Makes sure that `names` can name the owner, the group and the author of an entry, and all in its ACLs.
///
/// # Errors
/// `unavailable` if no node responds within the client's timeout.
pub async fn learn_names(
    names: &mut AccountNames,
    client: &Client,
    info: &EntryInfo,
) -> Result<()> {
    if let Some(attrs) = info.attrs() {
        names.learn(client, attrs.uid, attrs.gid).await?;
        let tags = Vec::from_iter(Acls::of(attrs).entries().map(|entry| entry.tag));
        for tag in tags {
            match tag {
                AclTag::User(uid) => names.learn(client, uid, attrs.gid).await?,
                AclTag::Group(gid) => names.learn(client, attrs.uid, gid).await?,
                _ => {}
            }
        }
    }
    if let EntryInfo::File(file) = info {
        names.learn(client, file.author, file.attrs.gid).await?;
    }
    Ok(())
}

/// The fields of one version of anything but a directory.
#[derive(Serialize, ToSchema)]
#[schema(as = File)]
pub struct FileJson<'a> {
    size: u64,
    /// Both are null if the user may neither read nor write the file.
    version: Option<u64>,
    etag: Option<String>,
    #[serde(flatten)]
    attrs: AttrsJson<'a>,
    /// The BLAKE3 hash of the content, if it has one.
    hash: Option<String>,
    /// The user who committed the version.
    #[schema(value_type = String)]
    author: Cow<'a, str>,
    /// The number of its names, if it has hard links.
    #[serde(skip_serializing_if = "Option::is_none")]
    links: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    target: Option<Cow<'a, str>>,
    /// The exact target, if it is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    target_base64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Object>)]
    device: Option<Device>,
}

impl<'a> FileJson<'a> {
    pub fn new(file: &'a FileInfo, names: &'a AccountNames) -> Self {
        // A very long list of versions lacks the oldest targets.
        let target = link_target(file).filter(|target| !target.is_empty());
        let binary = target.filter(|target| std::str::from_utf8(target).is_err());
        FileJson {
            size: file.size,
            version: file.visible_etag().map(|etag| etag.version.0),
            etag: file.visible_etag().map(|etag| etag.to_string()),
            attrs: AttrsJson::new(&file.attrs, names),
            hash: file.hash().map(|hash| hash.to_string()),
            author: names.user(file.author),
            links: Some(file.links()).filter(|count| *count > 1),
            target: target.map(String::from_utf8_lossy),
            target_base64: binary.map(|target| BASE64_STANDARD.encode(target)),
            device: device(file),
        }
    }
}

/// The fields of a directory.
#[derive(Serialize, ToSchema)]
#[schema(as = Dir)]
struct DirJson<'a> {
    dir_version: u64,
    /// Both are null if the user may not read the directory.
    entries: Option<u64>,
    bytes: Option<u64>,
    #[serde(flatten)]
    attrs: AttrsJson<'a>,
}

/// The attributes that every entry has.
#[derive(Serialize, ToSchema)]
#[schema(as = Attrs)]
struct AttrsJson<'a> {
    #[serde(serialize_with = "time")]
    #[schema(value_type = String, format = DateTime)]
    created: WallTime,
    #[serde(serialize_with = "time")]
    #[schema(value_type = String, format = DateTime)]
    modified: WallTime,
    /// The exact modification time, in nanoseconds since 1970.
    modified_ns: i128,
    #[serde(serialize_with = "time")]
    #[schema(value_type = String, format = DateTime)]
    ctime: WallTime,
    /// The name, or else the number as text.
    #[schema(value_type = String)]
    owner: Cow<'a, str>,
    #[schema(value_type = String)]
    group: Cow<'a, str>,
    #[schema(value_type = u32)]
    uid: Uid,
    #[schema(value_type = u32)]
    gid: Gid,
    /// The permission bits in octal, such as `0644`.
    #[serde(serialize_with = "octal")]
    #[schema(value_type = String)]
    mode: u16,
    /// The entries of its POSIX ACLs, such as `user:ann:rw-`, separated by commas. Omitted if it has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    acl: Option<String>,
}

impl<'a> AttrsJson<'a> {
    fn new(attrs: &Attrs, names: &'a AccountNames) -> Self {
        let mtime = attrs.mtime;
        AttrsJson {
            created: attrs.created.wall_time(),
            modified: mtime.wall_time(),
            modified_ns: i128::from(mtime.seconds()) * 1_000_000_000 + i128::from(mtime.nanos()),
            ctime: attrs.ctime.wall_time(),
            owner: names.user(attrs.uid),
            group: names.group(attrs.gid),
            uid: attrs.uid,
            gid: attrs.gid,
            mode: attrs.mode,
            acl: acl::acl_text(attrs, names),
        }
    }
}

/// Returns the target of a symbolic link.
pub fn link_target(file: &FileInfo) -> Option<&[u8]> {
    match &file.content {
        Content::Special(Special::Symlink(target)) => Some(target),
        _ => None,
    }
}

/// Returns the number of a device.
pub fn device(file: &FileInfo) -> Option<Device> {
    match file.content {
        Content::Special(Special::CharDevice(device) | Special::BlockDevice(device)) => {
            Some(device)
        }
        _ => None,
    }
}

/// Returns the last component of a path, or `/` for the root.
pub fn base_name(path: &DfsPath) -> &str {
    match path.as_str().rsplit_once('/') {
        Some((_, "")) | None => "/",
        Some((_, name)) => name,
    }
}

/// Serializes permission bits as an octal string: `"0644"`.
pub(crate) fn octal<S: Serializer>(mode: &u16, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&format_args!("{mode:04o}"))
}
