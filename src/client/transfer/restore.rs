//! Describes a tree whose content is stored outside the cluster, as in a backup. It can be written
//! to a cluster or to a local directory (`tree/verbs/restore.rs`).

use crate::transfer::settings::DirSettings;
use crate::transfer::version_attrs::{S3Attrs, VersionAttrs};
use bytes::Bytes;
use dfs_access::Acls;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{
    Attrs, ChunkHash, DfsPath, DirOrigin, Extensions, FileId, Gid, Kind, S3Checksum, Special,
    Timestamp, Uid, Xattrs,
};
use dfs_proto::Accounts;
use futures::FutureExt;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use rustix::fs::SeekFrom;
use rustix::io::Errno;
use std::fmt::Debug;
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use tokio::sync::OwnedSemaphorePermit;

/// A tree to restore.
pub struct RestoreTree<'a> {
    /// Identifies the content of the tree. A run with the same id continues unfinished files.
    pub id: [u8; 16],
    /// The root, and then everything below it, depth first. An error counts as one failed entry,
    /// unless it is transient and so ends the restore.
    pub entries: BoxStream<'a, Result<RestoreEntry>>,
    /// Has the content of the files.
    pub store: Arc<dyn PartStore>,
    /// The names of its owners. In a cluster, entries go to the accounts with these names.
    pub accounts: Accounts,
}

/// Provides the parts of restored files.
pub trait PartStore: Send + Sync {
    /// Returns one result for each part: bytes that it has verified against its hash.
    fn read_parts(&self, parts: Vec<RestorePart>) -> BoxFuture<'_, Vec<Result<Bytes>>>;
}

/// One entry of a [`RestoreTree`].
#[derive(Clone, Debug)]
pub struct RestoreEntry {
    /// The path within the tree, whose root is `/`.
    pub path: DfsPath,
    /// The permission bits.
    pub mode: u16,
    /// The numeric owner and group.
    pub owner: (Uid, Gid),
    /// The modification time.
    pub mtime: Timestamp,
    /// The access time, which only a copy in a cluster keeps.
    pub atime: Option<Timestamp>,
    /// The extended attributes.
    pub xattrs: Xattrs,
    /// With the ids of the source.
    pub acls: Acls,
    /// What the names of one file have in common; `None` unless it has hard links.
    pub link: Option<u64>,
    /// What the entry is and holds.
    pub content: RestoreContent,
    /// What S3 shows of a file.
    pub s3: S3Attrs,
    /// Present for all but the directories of a versioned tree.
    pub history: Option<Arc<RestoreHistory>>,
}

/// What a [`RestoreEntry`] is among the versions of its name.
#[derive(Debug)]
pub struct RestoreHistory {
    /// The entry's own id and lock.
    pub version: VersionAttrs,
    /// `None` if the name has no other version, and in an old version itself.
    pub older: Option<Box<dyn OldVersions>>,
    /// Stands for the memory of an old version with many parts.
    pub permit: Option<OwnedSemaphorePermit>,
}

/// Provides the old versions and delete markers of one name.
pub trait OldVersions: Debug + Send + Sync {
    /// Yields them newest first, each with its `history`. An error stands for one or more of them. The
    /// caller must drop each before it asks for the next.
    fn read(&self) -> BoxStream<'_, Result<RestoreEntry>>;

    /// Returns the number of references to them that it holds.
    fn parts(&self) -> usize;
}

/// The type and the content of a [`RestoreEntry`].
#[derive(Clone, Debug)]
pub enum RestoreContent {
    /// A directory, with its settings and its origin.
    Dir(Box<DirSettings>, DirOrigin),
    /// A regular file.
    File(Arc<RestoreFile>),
    /// A symbolic link or a special file.
    Special(Special),
    /// A delete marker. A directory with the same path may be the next entry. It brings those of its
    /// ancestors that are hidden, outermost first, which are no entries of the tree themselves.
    Deleted(Vec<Arc<RestoreEntry>>),
}

/// The content of a regular file.
#[derive(Clone, Debug, Default)]
pub struct RestoreFile {
    /// Bytes, including holes.
    pub size: u64,
    /// The S3 ETag that a copy in a cluster keeps.
    pub s3_checksum: Option<S3Checksum>,
    /// Ascending, without overlaps, and within `size`. The gaps are holes.
    pub parts: Vec<RestorePart>,
}

/// A run of 1 to `limits::CHUNK_BYTES_MAX` bytes of a file.
#[derive(Clone, Debug)]
pub struct RestorePart {
    /// Its position in the file.
    pub span: Range<u64>,
    /// The BLAKE3 hash of its bytes.
    pub hash: ChunkHash,
}

/// Options for restores.
#[derive(Clone, Copy, Debug)]
pub struct RestoreOptions {
    /// Also keeps owners, set-id bits, extended attributes, special files and, in a cluster,
    /// policies, quotas and origins. Also applies attributes to directories that exist already.
    pub archive: bool,
    /// Replaces files that differ, but never a directory.
    pub overwrite: bool,
    /// Only announces and counts the changes.
    pub dry_run: bool,
    /// Maximum bytes in flight; one part is always allowed.
    pub window_bytes: u64,
    /// Maximum bytes of content per second. `None`: no limit.
    pub bytes_per_second: Option<u64>,
    /// Files, or batches of small files, that are written concurrently; 0 counts as 1.
    pub jobs: usize,
}

impl RestoreEntry {
    /// Returns the memory of its lists, in units of one [`RestorePart`].
    pub(crate) fn weight(&self) -> usize {
        let older = self.history.as_ref().and_then(|it| it.older.as_ref());
        self.file().map_or(0, |file| file.parts.len())
            + older.map_or(0, |it| it.parts())
            + 2 * self.xattrs.0.len()
            + self.xattrs.bytes() / size_of::<RestorePart>()
    }

    pub(crate) fn kind(&self) -> Kind {
        match &self.content {
            RestoreContent::Dir(..) => Kind::Dir,
            RestoreContent::File(_) => Kind::File,
            RestoreContent::Special(special) => special.kind(),
            RestoreContent::Deleted(_) => Kind::DeleteMarker,
        }
    }

    pub(crate) fn is_deleted(&self) -> bool {
        matches!(self.content, RestoreContent::Deleted(_))
    }

    pub(crate) fn hidden_dirs(&self) -> &[Arc<RestoreEntry>] {
        match &self.content {
            RestoreContent::Deleted(dirs) => dirs,
            _ => &[],
        }
    }

    /// Returns its path, or that of its outermost hidden ancestor.
    pub(crate) fn path_in_live_dir(&self) -> &DfsPath {
        self.hidden_dirs()
            .first()
            .map_or(&self.path, |dir| &dir.path)
    }

    pub(crate) fn file(&self) -> Option<&Arc<RestoreFile>> {
        match &self.content {
            RestoreContent::File(file) => Some(file),
            _ => None,
        }
    }

    pub(crate) fn special(&self) -> Option<&Special> {
        match &self.content {
            RestoreContent::Special(special) => Some(special),
            _ => None,
        }
    }

    /// Returns the bytes of a regular file, and otherwise 0.
    pub(crate) fn size(&self) -> u64 {
        self.file().map_or(0, |file| file.size)
    }

    /// Returns the file if it must be written part by part: it has holes or more than `bytes_max`.
    pub(crate) fn large_file(&self, bytes_max: u64) -> Option<&Arc<RestoreFile>> {
        self.file()
            .filter(|file| file.size > bytes_max || file.has_holes())
    }

    /// Returns the attributes in the form that the cluster uses.
    pub(crate) fn attrs(&self) -> Attrs {
        let mut extensions = Extensions::default();
        if let Some(checksum) = self.file().and_then(|file| file.s3_checksum) {
            extensions.set(&checksum);
        }
        let mut attrs = Attrs {
            id: FileId(0),
            uid: self.owner.0,
            gid: self.owner.1,
            mode: self.mode,
            created: self.mtime,
            ctime: self.mtime,
            mtime: self.mtime,
            xattrs: None,
            extensions,
        };
        self.acls.clone().store_in(&mut attrs);
        attrs
    }
}

impl RestoreFile {
    /// Returns the number of bytes that are not in holes.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.parts.iter().map(RestorePart::bytes).sum()
    }

    pub(crate) fn has_holes(&self) -> bool {
        self.stored_bytes() < self.size
    }

    /// Returns the hash of the entire content, if that is at most one part.
    pub(crate) fn hash(&self) -> Option<ChunkHash> {
        match &self.parts[..] {
            _ if self.has_holes() => None,
            [] => Some(ChunkHash::of(&[])),
            [only] => Some(only.hash),
            _ => None,
        }
    }

    /// Returns the ranges that are in no part.
    pub(crate) fn holes(&self) -> Vec<Range<u64>> {
        let starts = [0]
            .into_iter()
            .chain(self.parts.iter().map(|part| part.span.end));
        let ends = self
            .parts
            .iter()
            .map(|part| part.span.start)
            .chain([self.size]);
        let gaps = starts.zip(ends).map(|(start, end)| start..end);
        gaps.filter(|gap| !gap.is_empty()).collect()
    }

    /// Returns whether a local file of the same size has this content. Blocking.
    pub(crate) fn is_in(&self, file: &File) -> bool {
        self.parts.iter().all(|part| part.is_in(file))
            && self.holes().into_iter().all(|hole| has_zeros(file, hole))
    }
}

impl RestorePart {
    /// Returns its length.
    pub fn bytes(&self) -> u64 {
        self.span.end - self.span.start
    }

    /// Returns the verified bytes of the part.
    pub(crate) fn read(&self, store: &Arc<dyn PartStore>) -> BoxFuture<'static, Result<Bytes>> {
        let part = self.clone();
        let store = store.clone();
        async move { part.check(store.read_parts(vec![part.clone()]).await.pop()) }.boxed()
    }

    /// Returns whether a local file has these bytes at this position. Blocking.
    pub(crate) fn is_in(&self, file: &File) -> bool {
        let mut bytes = vec![0; self.bytes() as usize];
        let read = file.read_exact_at(&mut bytes, self.span.start);
        read.is_ok() && ChunkHash::of(&bytes) == self.hash
    }

    /// Checks that the store's result fills the span exactly.
    fn check(&self, result: Option<Result<Bytes>>) -> Result<Bytes> {
        let bytes = result.transpose()?;
        let bytes = bytes.filter(|bytes| bytes.len() as u64 == self.bytes());
        bytes.ok_or_else(|| Error::corrupt("a part of the file does not have its listed length"))
    }
}

/// Returns whether a range of a local file has only zeros, without reading its holes. Blocking.
fn has_zeros(file: &File, mut range: Range<u64>) -> bool {
    loop {
        range.start = match rustix::fs::seek(file, SeekFrom::Data(range.start)) {
            Ok(data) => data,
            Err(Errno::NXIO) => range.end,
            // The file system cannot find holes.
            Err(_) => range.start,
        };
        if range.is_empty() {
            return true;
        }
        let mut bytes = vec![0; MIB.min(range.end - range.start) as usize];
        if file.read_exact_at(&mut bytes, range.start).is_err()
            || bytes.iter().any(|byte| *byte != 0)
        {
            return false;
        }
        range.start += bytes.len() as u64;
    }
}

/// Reads the entire content of each of these entries with one call. They must have no holes.
pub(crate) async fn read_contents(
    store: &dyn PartStore,
    entries: Vec<&RestoreEntry>,
) -> Vec<Result<Bytes>> {
    fn parts_of(entry: &RestoreEntry) -> &[RestorePart] {
        entry.file().map_or(&[], |file| &file.parts)
    }
    let mut all_parts = Vec::new();
    for entry in &entries {
        all_parts.extend_from_slice(parts_of(entry));
    }
    let mut results = store.read_parts(all_parts).await.into_iter();
    let mut contents = Vec::with_capacity(entries.len());
    for entry in entries {
        // Take all results of this file, also those after a failed one.
        let parts = parts_of(entry)
            .iter()
            .map(|part| part.check(results.next()));
        let parts: Vec<Result<Bytes>> = parts.collect();
        let parts: Result<Vec<Bytes>> = parts.into_iter().collect();
        contents.push(parts.map(|parts| match &parts[..] {
            [only] => only.clone(),
            several => several.concat().into(),
        }));
    }
    contents
}

/// Returns the error for a target that is not a copy of its entry.
pub(crate) fn differs_error() -> Error {
    Error::new(Code::Exists, "a different file exists").hint("use --overwrite to replace it")
}
