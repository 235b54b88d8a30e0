//! The results of uploads, downloads and tree transfers.

use dfs_core::error::{Code, Error};
use dfs_core::types::{ChunkHash, DfsPath, ETag, Kind, Special};
use std::ops::AddAssign;
use std::path::PathBuf;

/// The result of writing one file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PutReport {
    /// The remote path.
    pub path: DfsPath,
    /// The source of a copy within the cluster.
    pub from: Option<DfsPath>,
    /// The version that has the content.
    pub etag: ETag,
    /// False if the file already had this content, so that no version was made.
    pub new_version: bool,
    /// The size of the file after the write, in bytes.
    pub size: u64,
    /// BLAKE3 hash of the entire content. `None` after an append, an edit or a concatenation, and
    /// for a file with holes.
    pub hash: Option<ChunkHash>,
    /// Number of chunks; 0 for content stored inline in the metadata.
    pub chunks: u64,
    /// Bytes of content sent. A chunk that was lost and sent again counts twice.
    pub sent_bytes: u64,
    /// Bytes that were already stored and were not sent.
    pub reused_bytes: u64,
    /// What the source has and the file lacks.
    pub not_kept: NotKept,
    /// The id for `Ops::status`: the supplied or generated id, or `SESSION-SLOT-SEQ`. Files
    /// of a tree always have the latter form.
    pub op_id: String,
}

/// The result of downloading one file, link or special file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GetReport {
    /// The remote path, after any links that were followed.
    pub path: DfsPath,
    /// The local path; `None` if the content was written to a writer.
    pub local: Option<PathBuf>,
    /// The version that was read.
    pub etag: ETag,
    /// What the version is; `None`: a regular file.
    pub special: Option<Special>,
    /// Size in bytes of a regular file, or of the requested range.
    pub size: u64,
    /// BLAKE3 hash of the entire content of this version, even for a range. `None`: it has none.
    pub hash: Option<ChunkHash>,
    /// Number of chunks of the entire file; 0 for content stored inline in the metadata.
    pub chunks: u64,
    /// Bytes fetched from the cluster. Holes are neither fetched nor kept.
    pub fetched_bytes: u64,
    /// Bytes kept from an earlier download.
    pub kept_bytes: u64,
    /// What the version has and the local file lacks.
    pub not_kept: NotKept,
}

impl GetReport {
    /// Returns the type of the file.
    pub fn kind(&self) -> Kind {
        self.special.as_ref().map_or(Kind::File, Special::kind)
    }
}

/// The result of copying a tree; of a dry run, what it would be. Each conflict and failure that it
/// counts was passed to [`Progress::failed`].
///
/// [`Progress::failed`]: crate::transfer::progress::Progress::failed
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TreeReport {
    /// Directories of the source that were visited and that the target has now, including the root.
    pub dirs: u64,
    /// The same for regular files.
    pub files: u64,
    /// The same for symbolic links.
    pub symlinks: u64,
    /// The same for FIFOs, sockets and devices.
    pub special_files: u64,
    /// Total size in bytes of those regular files.
    pub bytes: u64,
    /// Bytes of content that were sent or fetched. 0 in a dry run.
    pub transferred_bytes: u64,
    /// Bytes that were already at the destination.
    pub reused_bytes: u64,
    /// Files, links and special files that were written.
    pub copied: u64,
    /// Files, links and special files that needed no change.
    pub unchanged: u64,
    /// Entries, including directories, of which only attributes or settings were changed.
    pub updated: u64,
    /// Entries that were renamed. A directory counts once.
    pub renamed: u64,
    /// Entries that were removed, including directories.
    pub deleted: u64,
    /// Directories that were created.
    pub created_dirs: u64,
    /// Entries that were left alone because the target has another, or has changed during the run.
    pub conflicts: u64,
    /// How many of the conflicts occurred because a file exists that may not be replaced.
    pub already_existing: u64,
    /// Entries that failed for any other reason.
    pub failed: u64,
    /// What the source has and the copy lacks.
    pub not_kept: NotKept,
}

/// A change of one entry of the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TreeChange {
    /// A file, link or special file is written.
    Copy,
    /// A directory is created.
    Mkdir,
    /// Only attributes or settings change.
    Update,
    /// Another entry of the target gets this name.
    Rename,
    /// The entry is removed.
    Delete,
}

impl TreeReport {
    /// Returns the number of conflicts and failures.
    pub fn failures(&self) -> u64 {
        self.conflicts + self.failed
    }

    /// Counts a change that was made.
    pub fn count_change(&mut self, change: TreeChange) {
        match change {
            TreeChange::Copy => self.copied += 1,
            TreeChange::Mkdir => self.created_dirs += 1,
            TreeChange::Update => self.updated += 1,
            TreeChange::Rename => self.renamed += 1,
            TreeChange::Delete => self.deleted += 1,
        }
    }

    /// Counts an entry as a conflict or as failed.
    pub fn count_failure(&mut self, error: &Error) {
        match error.code {
            Code::Conflict | Code::Exists => self.conflicts += 1,
            _ => self.failed += 1,
        }
        self.already_existing += u64::from(error.code == Code::Exists);
    }

    /// Counts an entry that succeeded. `size` matters only for a regular file.
    pub(crate) fn count(&mut self, kind: Kind, size: u64) {
        match kind {
            Kind::Dir => self.dirs += 1,
            Kind::File => {
                self.files += 1;
                self.bytes = self.bytes.saturating_add(size);
            }
            Kind::Symlink => self.symlinks += 1,
            _ => self.special_files += 1,
        }
    }
}

/// The result of restoring one name of a versioned tree, or what it would be.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HistoryReport {
    /// Versions and delete markers that were written.
    pub(crate) versions: u64,
    /// The name has got another latest version.
    pub(crate) is_latest_written: bool,
    /// The bytes of all its versions that were sent, and those that were there already.
    pub(crate) sent_bytes: u64,
    pub(crate) reused_bytes: u64,
    pub(crate) not_kept: NotKept,
}

/// Counts the entries that lost something in a transfer. These are not failures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NotKept {
    /// Further names of a file, which became separate files with the same content.
    pub hard_links: u64,
    /// FIFOs, sockets and devices that were left out.
    pub special_files: u64,
    /// Entries of another user or group whose copies belong to the caller.
    pub owners: u64,
    /// Entries that lost their set-user-id or set-group-id bit.
    pub set_id_bits: u64,
    /// Entries that lost some or all extended attributes.
    pub xattrs: u64,
    /// Sparse files in which small holes were filled with zeros.
    pub holes: u64,
    /// Directories that existed locally with another mode, and kept their own attributes.
    pub dir_attrs: u64,
    /// Directories of which settings were left out, or were rejected by the target cluster.
    pub policies: u64,
    /// Names of a versioned tree that lost their version ids, old versions, delete markers or locks.
    pub histories: u64,
    /// Public objects whose copies are private.
    pub public_acls: u64,
}

impl AddAssign for NotKept {
    fn add_assign(&mut self, more: NotKept) {
        self.hard_links += more.hard_links;
        self.special_files += more.special_files;
        self.owners += more.owners;
        self.set_id_bits += more.set_id_bits;
        self.xattrs += more.xattrs;
        self.holes += more.holes;
        self.dir_attrs += more.dir_attrs;
        self.policies += more.policies;
        self.histories += more.histories;
        self.public_acls += more.public_acls;
    }
}
