//! The open files and descriptors of a mount.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dfs_client::types::{ETag, FileId, Name};
use dfs_client::{
    AttrChanges, ChunkCache, DirtyBuffers, Error, FileHandle, HandleOptions, RequestedRole,
};
use fuser::Errno;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::allowances::Allowances;
use super::due::Activity;
use super::file::{Content, Home, OpenFile, SharedId, View};
use super::retries::Retries;
use crate::attr::Stat;
use crate::errno::Result;
use crate::inodes::Inodes;
use crate::kernel::{Caller, Pid};

/// Closed files whose cached pages can be used again, at about 60 bytes each.
const CACHED_FILES_MAX: usize = 100_000;

/// Directories that are remembered as writable. Each other one costs a request.
const WRITABLE_DIRS_MAX: usize = 4_096;

/// The open files of a mount.
pub struct Files {
    pub(super) inodes: Arc<Inodes>,
    pub(super) handle_options: HandleOptions,
    pub(super) retries: Retries,
    pub(super) allowances: Allowances,
    /// For a node id, the version that all its pages in the kernel belong to.
    pub(super) cached_pages: quick_cache::sync::Cache<u64, ETag>,
    /// For a directory, when it was last found to have no default retention.
    pub(super) writable_dirs: quick_cache::sync::Cache<FileId, Duration>,
    /// Cancelled when the unmount stops waiting for the cluster.
    pub(super) given_up: CancellationToken,
    /// Locked while lost changes of the queue are saved.
    pub(super) saving_queue: tokio::sync::Mutex<()>,
    /// Until then the timer commits nothing.
    pub(super) timer_paused_until: Mutex<Duration>,
    pub(super) slots: Slots,
    pub(super) descriptors: Mutex<HashMap<u64, Arc<Descriptor>>>,
    pub(super) last_descriptor: AtomicU64,
}

/// By file id and node id.
type Slots = Arc<Mutex<BTreeMap<(FileId, u64), Slot>>>;

pub(super) struct Slot {
    /// Changed only under the lock of the table.
    id: SharedId,
    uses: usize,
    /// `None` until the first open has its response.
    file: Option<Arc<OpenFile>>,
}

/// Keeps the open file of an inode in the table. An open takes it before its request, or it could
/// miss a commit that another descriptor makes just before it is released, and conflict with that.
pub(super) struct Use {
    slots: Slots,
    id: SharedId,
    inode: u64,
}

/// An open file description in the kernel.
pub(super) struct Descriptor {
    pub file: Arc<OpenFile>,
    pub can_write: bool,
    /// Whether a program can change the file through a mapping of it.
    pub can_map: bool,
    /// That of its opener. A commit is made in the role of the descriptor that has written last.
    pub role: RequestedRole,
    /// Whether the mount has made it bypass the page cache, which no `fcntl` can undo.
    pub is_uncached: bool,
    /// Whether it bypasses the page cache, for that reason or because of `O_DIRECT`.
    pub is_direct: bool,
    /// Whether each of its changes is committed before the call returns.
    pub writes_through: bool,
    /// The directory and the name that the file had at the open.
    pub place: Option<(FileId, Name)>,
    /// The thread that has opened it.
    pub opener: Option<Pid>,
    /// The version at the open; `None` if the file had uncommitted changes.
    pub opened_at: Option<ETag>,
    /// The descriptor is stale unless this equals [`View::epoch`]. Changed under the view's lock.
    pub epoch: AtomicU64,
    pub _use: Use,
}

impl Files {
    pub(super) fn empty(inodes: Arc<Inodes>, cache: ChunkCache) -> Files {
        let options = &inodes.options;
        let mut dirty = DirtyBuffers::new(inodes.client.memory(), options.dirty_bytes);
        if let Some(dir) = options.rescue_dirs.own() {
            dirty = dirty.with_overflow(dir.to_owned(), options.rescue_bytes);
        }
        let handle_options = HandleOptions {
            cache,
            dirty,
            posix: true,
            ..HandleOptions::default()
        };
        Files {
            inodes,
            handle_options,
            retries: Retries::default(),
            allowances: Allowances::new(),
            cached_pages: quick_cache::sync::Cache::new(CACHED_FILES_MAX),
            writable_dirs: quick_cache::sync::Cache::new(WRITABLE_DIRS_MAX),
            given_up: CancellationToken::new(),
            saving_queue: ().into(),
            timer_paused_until: Mutex::default(),
            slots: Slots::default(),
            descriptors: Mutex::default(),
            last_descriptor: AtomicU64::new(0),
        }
    }

    /// Returns the number of open files, however many descriptors each has.
    pub fn open_count(&self) -> u64 {
        self.slots.lock().len() as u64
    }

    /// Returns the monotonic time.
    pub(super) fn clock(&self) -> Duration {
        self.inodes.env.clock.now()
    }

    /// Runs a request until the unmount gives up. Use it for all that hold a file's content, which
    /// the unmount needs in order to save it.
    pub(super) fn bounded<T>(
        &self,
        request: impl Future<Output = dfs_client::Result<T>>,
    ) -> impl Future<Output = dfs_client::Result<T>> {
        // Boxed, so that the future of a call that needs no request stays small.
        let request = Box::pin(request);
        async move {
            tokio::select! {
                biased;
                () = self.given_up.cancelled() => {
                    Err(Error::unavailable("the cluster did not respond before the unmount"))
                }
                result = request => result,
            }
        }
    }

    pub(super) fn reserve(&self, id: FileId, inode: u64) -> Use {
        let slots = self.slots.clone();
        let mut table = self.slots.lock();
        let slot = table.entry((id, inode)).or_insert_with(|| Slot {
            id: SharedId::new(id),
            uses: 0,
            file: None,
        });
        slot.uses += 1;
        let id = slot.id.clone();
        Use { slots, id, inode }
    }

    /// Returns whether the reserved node id stands for this file, and not for a copy or its source.
    pub(super) fn is_reserved_for(&self, reserved: &Use, id: FileId) -> bool {
        reserved.id.get() == id && self.inodes.file_id(reserved.inode) == id
    }

    /// Gives the node ids of a file to its copy, with their open files.
    pub fn transfer(&self, source: FileId, copy: FileId) {
        let mut slots = self.slots.lock();
        // Under the lock, so that no open reserves one of the new keys first.
        self.inodes.copied(source, copy);
        let moved = Vec::from_iter(slots.extract_if((source, 0)..=(source, u64::MAX), |_, _| true));
        for ((_, inode), slot) in moved {
            slot.id.set(copy);
            slots.insert((copy, inode), slot);
        }
    }

    /// Makes the handle the open file of the reserved inode. If that has one already, returns it
    /// together with the handle.
    pub(super) fn install(
        &self,
        reserved: &Use,
        handle: FileHandle,
        stat: &Stat,
        checked: Duration,
    ) -> (Arc<OpenFile>, Option<FileHandle>) {
        let inode = reserved.inode;
        let held = self.inodes.hold(inode);
        let mut slots = self.slots.lock();
        let id = reserved.id.get();
        let mut others = slots.range((id, 0)..=(id, u64::MAX));
        let owners = others.find_map(|(_, slot)| Some(slot.file.as_ref()?.owners.clone()));
        let slot = slots.get_mut(&(id, inode)).expect("a use keeps its slot");
        if let Some(file) = &slot.file {
            return (file.clone(), Some(handle));
        }
        let file = Arc::new(OpenFile {
            inode,
            id: reserved.id.clone(),
            owners: owners.unwrap_or_default(),
            content: Content::new(handle).into(),
            view: View::new(stat.clone(), checked).into(),
            refreshing: ().into(),
            is_timed: false.into(),
            _held: held,
        });
        slot.file = Some(file.clone());
        (file, None)
    }

    pub(super) fn file(&self, id: FileId, inode: u64) -> Option<Arc<OpenFile>> {
        self.slots.lock().get(&(id, inode))?.file.clone()
    }

    /// Returns the open files of all node ids of a file, ordered by node id.
    pub(super) fn files_of(&self, id: FileId) -> Vec<Arc<OpenFile>> {
        let slots = self.slots.lock();
        let slots = slots.range((id, 0)..=(id, u64::MAX));
        slots.filter_map(|(_, slot)| slot.file.clone()).collect()
    }

    pub(super) fn all_files(&self) -> Vec<Arc<OpenFile>> {
        let slots = self.slots.lock();
        let files = slots.values().filter_map(|slot| slot.file.clone());
        files.collect()
    }

    pub(super) fn add_descriptor(&self, descriptor: Descriptor) -> u64 {
        let number = self.last_descriptor.fetch_add(1, Ordering::Relaxed) + 1;
        self.descriptors.lock().insert(number, Arc::new(descriptor));
        number
    }

    pub(super) fn descriptor(&self, number: u64) -> Result<Arc<Descriptor>> {
        let descriptors = self.descriptors.lock();
        descriptors.get(&number).cloned().ok_or(Errno::EBADF)
    }

    pub(super) fn remove_descriptor(&self, number: u64) -> Result<Arc<Descriptor>> {
        self.descriptors.lock().remove(&number).ok_or(Errno::EBADF)
    }

    /// Returns whether the caller has opened one of the inode's descriptors.
    pub(super) fn is_opener(&self, caller: &Caller, inode: u64) -> bool {
        let descriptors = self.descriptors.lock();
        (descriptors.values()).any(|it| caller.is(it.opener) && it.file.inode == inode)
    }

    /// Returns the node ids of the files that may have a writable mapping.
    pub(super) fn mappable_inodes(&self) -> BTreeSet<u64> {
        let descriptors = self.descriptors.lock();
        let mappable = descriptors.values().filter(|it| it.can_map);
        mappable.map(|it| it.file.inode).collect()
    }

    /// Returns whether any descriptor of a node id can read.
    pub(super) fn has_reader(&self, inode: u64) -> bool {
        let reads = |it: &Arc<Descriptor>| !it.is_uncached || it.can_map || !it.can_write;
        (self.descriptors.lock().values()).any(|it| it.file.inode == inode && reads(it))
    }

    /// Returns whether any descriptor can write the file.
    pub fn has_writer(&self, id: FileId) -> bool {
        let writes = |it: &Arc<Descriptor>| it.can_write && it.file.id.get() == id;
        self.is_open(id) && self.descriptors.lock().values().any(writes)
    }

    /// Returns the name by which the file was last opened for writing, if it is still open so.
    pub(super) fn writers_place(&self, id: FileId) -> Option<(FileId, Name)> {
        let descriptors = self.descriptors.lock();
        let writers = descriptors
            .iter()
            .filter(|(_, it)| it.can_write && it.file.id.get() == id);
        writers.max_by_key(|(number, _)| **number)?.1.place.clone()
    }

    /// Returns whether any node id of the file is open.
    pub fn is_open(&self, id: FileId) -> bool {
        !self.files_of(id).is_empty()
    }

    /// Makes the kernel look the file's name up again before its next use.
    pub(super) fn expire_name(&self, id: FileId) {
        if let Some((parent, name)) = self.inodes.place(id) {
            self.inodes.expire_name(parent, &name);
            let parent = self.inodes.inode_of(parent);
            (self.inodes.notifier).expire_entry(parent, &name);
        }
    }

    /// Adds attribute changes to the next commit, and shows them and the handle's size from now on.
    pub(super) fn stage(&self, file: &OpenFile, content: &mut Content, changes: AttrChanges) {
        let mut view = file.view.lock();
        view.stat.apply(&changes, self.inodes.now());
        view.stat.size = content.handle.size();
        view.stat.hole_bytes = content.handle.hole_bytes();
        content.handle.set_attrs(changes);
        if view.dirty_since.is_none() {
            view.dirty_since = Some(self.clock());
            view.activity = Activity {
                // Each update of a local conflict copy writes the entire file.
                failed_at: view.dirty_since.filter(|_| view.home == Home::Copy),
                ..Activity::default()
            };
            self.cached_pages.remove(&file.inode);
        }
    }
}

impl Descriptor {
    /// Moves this descriptor to the generation that its file has now.
    pub(super) fn make_current(&self) {
        let mut view = self.file.view.lock();
        if self.epoch.swap(view.epoch, Ordering::Relaxed) != view.epoch {
            view.stale_descriptors = view.stale_descriptors.saturating_sub(1);
        }
    }

    /// Fails with ESTALE if the file has left this descriptor's generation.
    pub(super) fn ensure_current(&self) -> Result<()> {
        let view = self.file.view.lock();
        if self.epoch.load(Ordering::Relaxed) == view.epoch {
            Ok(())
        } else {
            Err(Errno::ESTALE)
        }
    }
}

impl Drop for Use {
    fn drop(&mut self) {
        let mut slots = self.slots.lock();
        let key = (self.id.get(), self.inode);
        let Some(slot) = slots.get_mut(&key) else {
            return;
        };
        slot.uses -= 1;
        let unused = (slot.uses == 0).then(|| slots.remove(&key));
        // Unlock the table first, because dropping the file takes other locks.
        drop(slots);
        drop(unused);
    }
}
