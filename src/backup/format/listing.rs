//! Pure: listings. The entries of a directory are JSON lines in order of name, divided into blobs
//! that are called *parts*. A file with many extents lists them in parts too, and a name of a
//! versioned tree its old versions.

use crate::format::extent::BackupExtent;
use crate::format::policy::BackupPolicy;
use crate::format::settings::BackupSettings;
use crate::format::values::{Base64, BlobHash, BlobRef, Hex};
use crate::format::version::{BackupPublicAcl, BackupVersion};
use bytes::Bytes;
use dfs_client::DirSettings;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{
    FILE_BYTES_MAX, INDEX_PAGES_MAX, LINK_TARGET_BYTES_MAX, PAGE_EXTENTS_MAX, SNAPSHOTS_NAME,
    XATTRS_BYTES_MAX,
};
use dfs_core::types::{
    Device, DirOrigin, FileVersion, Gid, Kind, MODE_BITS, Name, Quota, Timestamp, Uid, Xattrs,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// What the two ACLs of an entry may add to its extended attributes.
const ACLS_BYTES_MAX: usize = 2_048;

/// The largest part. The longest line is that of a huge directory: 9 MB for 100 million entries.
pub const LISTING_BYTES_MAX: u32 = 16 << 20;
/// A part ends once it has this many bytes.
const PART_BYTES: usize = 1 << 20;
/// A part also ends after one in so many names, chosen by their hashes. An insertion then changes
/// one part, and does not shift all later ones.
const PART_ENTRIES_MEAN: u64 = 1_024;
/// A part of a history ends at this many bytes, and after one in so many version numbers. A new version
/// then changes only the first part.
const HISTORY_PART_BYTES: usize = 64 << 10;
const HISTORY_PART_NUMBERS: u64 = 64;
/// The most extents in a file's own line, and in one of its parts.
const LINE_EXTENTS_MAX: usize = 256;
const PART_EXTENTS_MAX: usize = 4_096;
/// Enough parts for the extents of any file of a cluster.
const FILE_PARTS_MAX: usize = INDEX_PAGES_MAX * PAGE_EXTENTS_MAX / PART_EXTENTS_MAX;

/// One line of a listing. A decoded entry has passed [`BackupEntry::validate`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupEntry {
    pub name: Name,
    pub kind: Kind,
    pub mode: u16,
    pub uid: Uid,
    pub gid: Gid,
    pub mtime: Timestamp,
    /// The access time, if a client has set one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub atime: Option<Timestamp>,
    /// The bytes of a file, including holes. For a directory, those of all files below it.
    pub size: u64,
    /// The entries at any depth below a directory: those that are not directories, and those that are.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub files: u64,
    #[serde(default, skip_serializing_if = "is_zero")]
    pub dirs: u64,
    /// The names at any depth below a directory that have only a delete marker, and hidden directories.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub markers: u64,
    /// The old versions and markers of a name, or of all names below a directory.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub versions: u64,
    /// The hash of a file's content. It may be absent, also if the only extent implies it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hash: Option<BlobHash>,
    /// The content of a file that has no `parts`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub extents: Vec<BackupExtent>,
    /// The blobs that list a directory's entries, or a file's extents.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub parts: Vec<BlobRef>,
    /// Equal for the names of one file; `None` unless it has hard links.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub link: Option<u64>,
    /// The target of a symbolic link.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<Base64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device: Option<Device>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub xattrs: BTreeMap<String, Base64>,
    /// The MD5 of a file's S3 ETag, and its number of parts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub s3_etag: Option<(Hex<16>, u16)>,
    /// When a file's version was written.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub committed: Option<Timestamp>,
    /// The `Last-Modified` of the object that it is a copy of, and a hash of that object's ETag.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imported_from: Option<Box<(Timestamp, Hex<8>)>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub public: Option<Box<BackupPublicAcl>>,
    /// Present for all but the directories of a versioned tree.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<Box<BackupVersion>>,
    /// The fields that a directory sets itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy: Option<Box<BackupPolicy>>,
    /// The limits that are set on a directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub quota: Option<Box<Quota>>,
    /// The other settings of a directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub settings: Option<Box<BackupSettings>>,
    /// How S3 shows a directory.
    #[serde(default, with = "OriginName", skip_serializing_if = "is_plain")]
    pub origin: DirOrigin,
    /// The directory was removed, and has only delete markers and hidden directories.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub hidden: bool,
    /// Opaque text by which the next backup recognizes an unchanged file or subtree.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub validator: Option<String>,
}

impl BackupEntry {
    /// Returns an empty entry of user 0, without permissions.
    pub fn new(name: Name, kind: Kind) -> BackupEntry {
        BackupEntry {
            name,
            kind,
            mode: 0,
            uid: Uid(0),
            gid: Gid(0),
            mtime: Timestamp::default(),
            atime: None,
            size: 0,
            files: 0,
            dirs: 0,
            markers: 0,
            versions: 0,
            hash: None,
            extents: Vec::new(),
            parts: Vec::new(),
            link: None,
            target: None,
            device: None,
            xattrs: BTreeMap::new(),
            s3_etag: None,
            committed: None,
            imported_from: None,
            public: None,
            version: None,
            policy: None,
            quota: None,
            settings: None,
            origin: DirOrigin::Plain,
            hidden: false,
            validator: None,
        }
    }

    /// Stores the settings that a directory has itself.
    pub fn set_dir_settings(&mut self, settings: &DirSettings) {
        let policy = BackupPolicy::from(settings.policy);
        self.policy = (policy != BackupPolicy::default()).then(|| Box::new(policy));
        self.quota = settings.quota.is_set().then(|| Box::new(settings.quota));
        self.settings = BackupSettings::of(settings).map(Box::new);
    }

    /// Returns the settings that a directory has itself.
    pub fn dir_settings(&self) -> DirSettings {
        let policy = self.policy.as_deref().copied().unwrap_or_default();
        let quota = self.quota.as_deref().copied().unwrap_or_default();
        let others = self.settings.as_deref().cloned().unwrap_or_default();
        others.complete(policy.into(), quota)
    }

    /// Adds an entry of this directory, and everything below that, to its totals.
    pub fn count_child(&mut self, child: &BackupEntry) {
        let is_dir = u64::from(child.kind == Kind::Dir && !child.hidden);
        let is_marker = u64::from(child.is_removed());
        self.versions = self.versions.saturating_add(child.versions);
        self.markers = self
            .markers
            .saturating_add(child.markers)
            .saturating_add(is_marker);
        self.size = self.size.saturating_add(child.size);
        self.files = self
            .files
            .saturating_add(child.files)
            .saturating_add(1 - is_dir - is_marker);
        self.dirs = self.dirs.saturating_add(child.dirs).saturating_add(is_dir);
    }

    /// Returns all parts that it refers to, each with what it lists.
    pub fn listings(&self) -> impl Iterator<Item = (BlobRef, PartKind)> {
        let own = match self.kind {
            Kind::Dir => PartKind::Entries,
            _ => PartKind::Extents,
        };
        let history = self.history().iter().map(|it| (*it, PartKind::Versions));
        self.parts.iter().map(move |it| (*it, own)).chain(history)
    }

    /// Returns the parts that list its old versions.
    pub fn history(&self) -> &[BlobRef] {
        self.version.as_ref().map_or(&[], |it| &it.history)
    }

    /// Returns its place in a listing. Of one name, a delete marker comes first, then a hidden directory.
    pub fn position(&self) -> (&Name, Rank) {
        let rank = match self.kind {
            Kind::DeleteMarker => Rank::Marker,
            _ if self.hidden => Rank::HiddenDir,
            _ => Rank::Live,
        };
        (&self.name, rank)
    }

    /// Returns whether it is there only for its history.
    pub fn is_removed(&self) -> bool {
        self.position().1 != Rank::Live
    }

    /// Checks that the fields are in range and fit the kind.
    ///
    /// # Errors
    /// `corrupt`, with the entry's name.
    pub fn validate(&self) -> Result<()> {
        let has_content = !self.extents.is_empty() || !self.parts.is_empty();
        let fits_kind = match self.kind {
            Kind::File if self.parts.is_empty() => {
                BackupExtent::total_bytes(&self.extents) == Some(self.size)
            }
            Kind::File | Kind::Dir => self.extents.is_empty(),
            Kind::Symlink => !has_content && self.target.as_ref().is_some_and(is_link_target),
            Kind::CharDevice | Kind::BlockDevice => !has_content && self.device.is_some(),
            Kind::Fifo | Kind::Socket => !has_content,
            Kind::DeleteMarker => !has_content && self.size == 0 && self.version.is_some(),
        };
        let xattr_bytes = self
            .xattrs
            .iter()
            .map(|(name, value)| name.len() + value.0.len());
        let is_valid = fits_kind
            && self
                .version
                .as_ref()
                .is_none_or(|it| it.is_valid() && self.kind != Kind::Dir)
            && (self.kind == Kind::Dir || !self.hidden)
            && self.extents.len() <= LINE_EXTENTS_MAX
            && self.name.as_str() != SNAPSHOTS_NAME
            && (self.kind == Kind::Dir || self.parts.len() <= FILE_PARTS_MAX)
            && self.mode <= MODE_BITS
            && self.public.as_ref().is_none_or(|it| it.is_valid())
            && self.settings.as_ref().is_none_or(|it| it.is_valid())
            && (self.kind == Kind::Dir || self.size <= FILE_BYTES_MAX)
            && self
                .parts
                .iter()
                .all(|part| (1..=LISTING_BYTES_MAX).contains(&part.len))
            && self.xattrs.keys().all(|name| Xattrs::is_valid_name(name))
            && xattr_bytes.sum::<usize>() <= XATTRS_BYTES_MAX + ACLS_BYTES_MAX;
        if is_valid {
            return Ok(());
        }
        Err(invalid(format_args!(
            "the fields of `{}` are out of range",
            self.name
        )))
    }
}

/// The order of the entries that share a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rank {
    Marker,
    HiddenDir,
    Live,
}

/// What the lines of a part are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum PartKind {
    Entries,
    Extents,
    Versions,
}

/// The spelling of a [`DirOrigin`] in a listing.
#[derive(Serialize, Deserialize)]
#[serde(remote = "DirOrigin", rename_all = "snake_case")]
enum OriginName {
    Plain,
    Implicit,
    Marker,
}

fn is_plain(origin: &DirOrigin) -> bool {
    *origin == DirOrigin::Plain
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

fn is_link_target(target: &Base64) -> bool {
    (1..=LINK_TARGET_BYTES_MAX).contains(&target.0.len()) && !target.0.contains(&0)
}

/// Divides the entries of one directory into parts.
#[derive(Default)]
pub struct ListingEncoder {
    part: Vec<u8>,
    last_name: String,
}

impl ListingEncoder {
    /// Appends an entry, and returns the part that it completes, if any.
    ///
    /// # Errors
    /// `corrupt` for an entry that a reader would reject: an invalid one, or one out of order.
    pub fn push(&mut self, entry: &BackupEntry) -> Result<Option<Bytes>> {
        accept(entry, &mut self.last_name)?;
        push_line(&mut self.part, entry);
        let is_boundary = xxh3_64(entry.name.as_bytes()).is_multiple_of(PART_ENTRIES_MEAN);
        let is_complete = is_boundary || self.part.len() >= PART_BYTES;
        Ok(is_complete.then(|| std::mem::take(&mut self.part).into()))
    }

    /// Returns the last part, unless it is empty.
    pub fn finish(self) -> Option<Bytes> {
        (!self.part.is_empty()).then(|| self.part.into())
    }
}

/// Decodes a part of a directory's listing. `last_name` is the last name of the earlier parts, or
/// empty, and is advanced. Names must ascend. Only a directory may repeat one, that of a delete marker.
///
/// # Errors
/// `corrupt` if any line is invalid.
pub fn decode_entries(part: &[u8], last_name: &mut String) -> Result<Vec<BackupEntry>> {
    let entries: Vec<BackupEntry> = decode_lines(part)?;
    for entry in &entries {
        accept(entry, last_name)?;
    }
    Ok(entries)
}

/// Divides the old versions of one name into parts.
pub struct HistoryEncoder {
    part: Vec<u8>,
    before: FileVersion,
}

impl HistoryEncoder {
    /// Starts the history of the version with this number.
    pub fn before(latest: FileVersion) -> HistoryEncoder {
        HistoryEncoder {
            part: Vec::new(),
            before: latest,
        }
    }

    /// Appends the next older version. Otherwise like [`ListingEncoder::push`].
    pub fn push(&mut self, entry: &BackupEntry) -> Result<Option<Bytes>> {
        accept_version(entry, &mut self.before)?;
        push_line(&mut self.part, entry);
        let is_complete = self.before.0.is_multiple_of(HISTORY_PART_NUMBERS)
            || self.part.len() >= HISTORY_PART_BYTES;
        Ok(is_complete.then(|| std::mem::take(&mut self.part).into()))
    }

    /// Returns the last part, unless it is empty.
    pub fn finish(self) -> Option<Bytes> {
        (!self.part.is_empty()).then(|| self.part.into())
    }
}

/// Decodes a part of a history. Its numbers must descend from `before`, which is advanced.
///
/// # Errors
/// `corrupt` if any line is invalid.
pub fn decode_versions(part: &[u8], before: &mut FileVersion) -> Result<Vec<BackupEntry>> {
    let versions: Vec<BackupEntry> = decode_lines(part)?;
    for version in &versions {
        accept_version(version, before)?;
    }
    Ok(versions)
}

/// Returns the parts that list a file's extents; none if the extents fit in its own line.
pub fn encode_extents(extents: &[BackupExtent]) -> Vec<Bytes> {
    if extents.len() <= LINE_EXTENTS_MAX {
        return Vec::new();
    }
    let encode = |extents: &[BackupExtent]| {
        let mut part = Vec::new();
        for extent in extents {
            push_line(&mut part, extent);
        }
        Bytes::from(part)
    };
    extents.chunks(PART_EXTENTS_MAX).map(encode).collect()
}

/// Decodes a part of a file's extents.
///
/// # Errors
/// `corrupt` if any line is invalid.
pub fn decode_extents(part: &[u8]) -> Result<Vec<BackupExtent>> {
    let extents: Vec<BackupExtent> = decode_lines(part)?;
    if extents.len() > PART_EXTENTS_MAX {
        return Err(invalid("a part has too many extents"));
    }
    BackupExtent::total_bytes(&extents).ok_or_else(|| invalid("an extent is out of range"))?;
    Ok(extents)
}

/// Validates an entry and its order, and makes its name the last one.
fn accept(entry: &BackupEntry, last_name: &mut String) -> Result<()> {
    // The name of a marker is followed by a NUL, which no name has, and that of a hidden directory by two.
    let may_follow = match last_name.strip_prefix(entry.name.as_str()) {
        Some("\0") => entry.kind == Kind::Dir,
        Some("\0\0") => !matches!(entry.kind, Kind::Dir | Kind::DeleteMarker),
        _ => false,
    };
    if entry.name.as_str() <= last_name.as_str() && !may_follow {
        return Err(invalid(format_args!(
            "`{}` is repeated or out of order",
            entry.name
        )));
    }
    entry.name.as_str().clone_into(last_name);
    last_name.push_str(match entry.position().1 {
        Rank::Marker => "\0",
        Rank::HiddenDir => "\0\0",
        Rank::Live => "",
    });
    entry.validate()
}

/// Like [`accept`], for an old version. It has no history of its own.
fn accept_version(entry: &BackupEntry, before: &mut FileVersion) -> Result<()> {
    let version = entry.version.as_ref();
    let version = version.filter(|it| it.id.version < *before && it.history.is_empty());
    let version = version.ok_or_else(|| invalid("an old version is repeated or out of order"))?;
    *before = version.id.version;
    entry.validate()
}

fn push_line(part: &mut Vec<u8>, line: &impl Serialize) {
    serde_json::to_writer(&mut *part, line).expect("encoding to memory cannot fail");
    part.push(b'\n');
}

fn decode_lines<T: DeserializeOwned>(part: &[u8]) -> Result<Vec<T>> {
    let text = std::str::from_utf8(part).map_err(invalid)?;
    // A decoded line can be several times as large as its text.
    let last_line = text.strip_suffix('\n').unwrap_or(text).rfind('\n');
    if last_line.is_some_and(|start| start >= PART_BYTES) {
        return Err(invalid("a part has too many lines"));
    }
    let lines = text
        .lines()
        .map(|line| serde_json::from_str(line).map_err(invalid));
    lines.collect()
}

fn invalid(cause: impl std::fmt::Display) -> Error {
    // The cause may quote a string of any length.
    let cause = cause.to_string();
    Error::corrupt(format!("a listing of the backup is invalid ({cause:.400})"))
}
