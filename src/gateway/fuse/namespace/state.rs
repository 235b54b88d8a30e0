//! The `Namespace` type and its state.

use super::offsets::Offsets;
use crate::files::Files;
use crate::inodes::{Inodes, Page, Recent};
use crate::kernel::Statfs;
use dfs_client::types::{BlobId, FileId, Name, Timestamp, Xattrs};
use parking_lot::Mutex;
use quick_cache::sync::Cache;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

/// Cached sets of extended attributes, of at most 64 KiB each. Programs read those of one file with
/// several calls in a row.
const XATTR_SETS_MAX: usize = 64;
/// Copies that can show the inode number of their source at once. Programs check only their latest.
const LINK_COPIES: usize = 4_096;
/// The latest cookies whose names are kept at least, so that a listing can continue after a removed one.
const COOKIES: usize = 57_344;

/// Serves the requests on names and attributes.
pub struct Namespace {
    pub(super) inodes: Arc<Inodes>,
    pub(super) files: Arc<Files>,
    /// Open directories by handle.
    pub(super) dirs: Mutex<HashMap<u64, (FileId, SharedDir)>>,
    pub(super) next_dir_handle: AtomicU64,
    /// The names of the offsets that the NFS server has got, by directory and offset.
    pub(super) cookies: Mutex<Recent<(FileId, u64), Name>>,
    pub(super) xattrs: Cache<BlobId, Arc<Xattrs>>,
    /// The latest copies that `link` has made.
    pub(super) link_copies: Mutex<Recent<FileId, LinkCopy>>,
    /// The cluster's capacity when it was last read.
    pub(super) capacity: Arc<Mutex<Option<(Statfs, Duration)>>>,
    /// Held while the capacity is read.
    pub(super) capacity_request: Arc<tokio::sync::Mutex<()>>,
}

/// A copy that was made instead of a hard link.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct LinkCopy {
    pub source: FileId,
    /// The inode number that the source showed, and until when the copy shows it.
    pub shown: FileId,
    pub until: Duration,
    /// The change times of both files when the copy was made.
    pub source_ctime: Timestamp,
    pub ctime: Timestamp,
}

type SharedDir = Arc<tokio::sync::Mutex<OpenDir>>;

/// The state of one reader of a directory.
#[derive(Default)]
pub(super) struct OpenDir {
    /// When it was opened or rewound. The reader sees every change before that.
    pub opened: Duration,
    /// Whether it has been read. The next read from the start is then a rewind.
    pub was_read: bool,
    /// The page that is being read, and when it was validated.
    pub page: Option<(Arc<Page>, Duration)>,
    pub offsets: Offsets,
}

impl Namespace {
    /// Creates the namespace of a mount. Sends no request.
    pub fn new(inodes: Arc<Inodes>, files: Arc<Files>) -> Namespace {
        Namespace {
            inodes,
            files,
            dirs: Mutex::default(),
            next_dir_handle: AtomicU64::new(1),
            cookies: Mutex::new(Recent::new(COOKIES)),
            xattrs: Cache::new(XATTR_SETS_MAX),
            link_copies: Mutex::new(Recent::new(LINK_COPIES)),
            capacity: Arc::default(),
            capacity_request: Arc::default(),
        }
    }
}
