//! The state of one open file, which its descriptors share.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use dfs_client::types::{FileId, Timestamp};
use dfs_client::{AttrChanges, FileHandle, LockToken};
use fuser::Errno;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio_util::sync::CancellationToken;

use super::due::Activity;
use super::owners::Owners;
use crate::attr::Stat;
use crate::inodes::{Held, is_in_snapshots};
use crate::kernel::Pid;

/// An open file under one node id, and so with one page cache in the kernel.
pub(super) struct OpenFile {
    pub inode: u64,
    pub id: SharedId,
    pub owners: Arc<Owners>,
    /// Locked across requests to the cluster, but never while waiting for the kernel: an
    /// invalidation of pages waits for reads and writes, which wait for this.
    pub content: tokio::sync::Mutex<Content>,
    /// Locked only briefly, so lookups can read it. Lock `content` first.
    pub view: Mutex<View>,
    /// Locked while the kernel's pages are refreshed. Lock it before `content`.
    pub refreshing: tokio::sync::Mutex<()>,
    /// Whether the timer has a commit of this file in flight.
    pub is_timed: AtomicBool,
    /// A commit needs the path, and may outlast the kernel's memory of the inode.
    pub _held: Held,
}

/// The file that a node id stands for. It changes when the file is moved by a copy.
#[derive(Clone)]
pub(super) struct SharedId(Arc<Mutex<FileId>>);

impl SharedId {
    pub(super) fn new(id: FileId) -> SharedId {
        SharedId(Arc::new(Mutex::new(id)))
    }

    pub(super) fn get(&self) -> FileId {
        *self.0.lock()
    }

    pub(super) fn set(&self, id: FileId) {
        *self.0.lock() = id;
    }
}

/// The bytes of an open file.
pub(super) struct Content {
    pub handle: FileHandle,
    /// Whether the bytes or the size have changes that are stored nowhere yet.
    pub is_unsaved: bool,
    /// Whether the next commit starts a new generation.
    pub is_replacing: bool,
    /// Why the last change was refused, if that was for lack of room.
    pub refusal: Option<Errno>,
    /// The offset of the first uncommitted append.
    pub appended_from: Option<u64>,
    /// The leases under which the unsaved bytes were written. They outlast the locks.
    pub tokens: Vec<LockToken>,
    /// Whether `handle` has left the file for a conflict copy.
    pub is_on_copy: bool,
    /// Whether the changes go to a conflict copy only because the file was removed, which is no error.
    pub is_orphan: bool,
    /// Whether its last rescue copy lacks changes that only the cluster has, which was not reachable.
    pub awaits_cluster: bool,
    /// The name of its rescue copy.
    pub local_copy: Option<PathBuf>,
    /// `None` until it is opened for writing.
    pub writer: Option<Writer>,
}

/// The local user who gets the rescue copy of an open file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Writer {
    pub uid: u32,
    /// Whether the copy may have bytes that this user has not written.
    pub may_read: bool,
}

impl Writer {
    /// Returns the user who runs the mount.
    pub(super) fn of_mount() -> Writer {
        Writer {
            uid: rustix::process::geteuid().as_raw(),
            may_read: true,
        }
    }
}

/// Where the changes of an open file go.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Home {
    /// To the file.
    File,
    /// Nowhere: this mount has removed the file.
    Unlinked,
    /// To a conflict copy. Every commit gives EIO, unless the file was removed.
    Copy,
    /// There are none: the file is in a snapshot.
    Snapshot,
}

/// What is known about an open file without waiting for its content.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct View {
    /// With the uncommitted changes.
    pub stat: Stat,
    pub home: Home,
    /// Whether another client has removed the file.
    pub is_gone: bool,
    /// Whether this mount has created the file, and no descriptor was flushed since.
    pub is_new: bool,
    /// The thread that has created the file with `O_EXCL` or `O_TRUNC`, as `tar` and `cp` do, until
    /// the first close or fsync. It expects no other writer.
    pub creator: Option<Pid>,
    /// Whether the kernel may have cached attributes from before the last ones that arrived.
    pub is_kernel_behind: bool,
    /// Whether bytes that bypassed the pages have extended the file since those were last refreshed.
    pub has_grown: bool,
    /// When the last request that showed the newest version was started. `None`: it is outdated.
    pub checked: Option<Duration>,
    /// Requests that were started before this may show outdated attributes.
    outdated_at: Duration,
    /// When the oldest uncommitted change was made, or the last commit failed.
    pub dirty_since: Option<Duration>,
    pub activity: Activity,
    /// [`Content::growth`], unless a commit is in flight, whose bytes a quota's usage may include.
    pub growth: u64,
    pub descriptors: usize,
    /// Descriptors that use the page cache.
    pub cached_descriptors: usize,
    /// Descriptors that were opened on a generation which the file has left.
    pub stale_descriptors: usize,
    /// Counts the times that this has happened.
    pub epoch: u64,
    /// Counts the times that bytes have bypassed the kernel's pages, as those of other writers do.
    pub moves: u64,
    /// The value of `moves` before the last invalidation of pages that is known to be complete.
    pub invalidated_moves: u64,
    /// Cancelled when the last invalidation of pages in the background is complete.
    #[serde(skip)]
    pub invalidation: Option<CancellationToken>,
}

impl Content {
    pub(super) fn new(handle: FileHandle) -> Content {
        Content {
            handle,
            is_unsaved: false,
            is_replacing: false,
            refusal: None,
            appended_from: None,
            tokens: Vec::new(),
            is_on_copy: false,
            is_orphan: false,
            awaits_cluster: false,
            local_copy: None,
            writer: None,
        }
    }

    /// Returns by how much a content of this size exceeds the committed version.
    pub(super) fn growth(&self, size: u64) -> u64 {
        size.saturating_sub(self.handle.info().map_or(0, |it| it.size))
    }

    pub(super) fn mark_committed(&mut self) {
        self.refusal = None;
        self.is_unsaved = false;
        self.is_replacing = false;
        self.appended_from = None;
        self.tokens.clear();
    }
}

impl View {
    pub(super) fn new(stat: Stat, checked: Duration) -> View {
        let home = if is_in_snapshots(stat.id) {
            Home::Snapshot
        } else {
            Home::File
        };
        View {
            stat,
            home,
            is_gone: false,
            is_new: false,
            creator: None,
            is_kernel_behind: true,
            has_grown: false,
            checked: Some(checked),
            outdated_at: Duration::ZERO,
            dirty_since: None,
            activity: Activity::default(),
            growth: 0,
            descriptors: 0,
            cached_descriptors: 0,
            stale_descriptors: 0,
            epoch: 0,
            moves: 0,
            invalidated_moves: 0,
            invalidation: None,
        }
    }

    /// Takes over the attributes of the handle's version, with the changes that are staged there.
    pub(super) fn load(&mut self, handle: &FileHandle, now: Timestamp) {
        if handle.size() > self.stat.size {
            self.outdate_pages(true);
        }
        match handle.info() {
            Some(info) => self.stat = Stat::of_file(info),
            None => self.checked = None,
        }
        if handle.is_dirty() {
            self.stat.apply(handle.staged_attrs(), now);
        }
        self.stat.size = handle.size();
        self.stat.hole_bytes = handle.hole_bytes();
    }

    /// Records that the file has bytes which have not passed through the kernel's pages.
    pub(super) fn outdate_pages(&mut self, has_grown: bool) {
        self.moves += 1;
        self.has_grown |= has_grown;
    }

    /// Records that the view was true at some time after `started`.
    pub(super) fn confirm(&mut self, started: Duration) {
        if started >= self.outdated_at {
            self.checked = self.checked.max(Some(started));
        }
    }

    /// Records that the cluster has newer attributes.
    pub(super) fn expire(&mut self, now: Duration) {
        self.checked = None;
        self.outdated_at = now;
    }

    /// Makes all descriptors stale, because another writer's generation has replaced theirs.
    pub(super) fn leave_generation(&mut self) {
        self.epoch += 1;
        self.stale_descriptors = self.descriptors;
    }

    /// Returns whether the file has moved to a generation that none of its descriptors has followed.
    pub(super) fn has_only_stale_descriptors(&self) -> bool {
        self.home == Home::File && self.stale_descriptors >= self.descriptors.max(1)
    }

    /// Returns whether the file's locks hold on this mount only, because no other client can write it.
    pub(super) fn has_local_locks(&self) -> bool {
        matches!(self.home, Home::Unlinked | Home::Snapshot)
    }

    /// Returns whether the cluster can have a newer version for this open file.
    pub(super) fn can_follow(&self) -> bool {
        self.home == Home::File && !self.is_gone
    }
}

/// Returns the change that sets only the modification time.
pub(super) fn modified_at(now: Timestamp) -> AttrChanges {
    AttrChanges {
        mtime: Some(now),
        ..AttrChanges::default()
    }
}
