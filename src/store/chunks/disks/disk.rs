//! One chunk disk: opening its store, its free space, and the periodic check that finds a failure
//! before a request does.

use crate::chunks::background::save::{mark_unverified, restore_unverified};
use crate::chunks::disks::access::{DiskAccess, DiskLock};
use crate::chunks::disks::files::{DiskOwner, MARKER, MARKER_BYTES_MAX, Marker, PROBE, index_path};
use crate::chunks::disks::stall::OpClass;
use crate::chunks::disks::watched::{Health, WatchedDisk, is_disk_error};
use crate::chunks::options::ChunkOptions;
use crate::chunks::quarantine::QUARANTINED_MAX;
use crate::chunks::store::ChunkStore;
use crate::state_file::Contents;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::MIB;
use dfs_core::types::WallTime;
use dfs_env::{Disk, Env, OpenMode, Space};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Space that new chunks leave free, so that packs can be compacted: two packs, but at most a
/// twentieth of a small disk.
const RESERVED_BYTES_MAX: u64 = 256 * MIB;
const RESERVED_SHARE: u64 = 20;
/// The packs of a small disk are not smaller than this, because each has 64 KiB of tombstone slots.
const PACK_BYTES_MIN: u64 = MIB;

/// Returns the bytes that new chunks leave free on a chunk disk of this size.
pub fn reserved_bytes(total: u64) -> u64 {
    RESERVED_BYTES_MAX.min(total / RESERVED_SHARE)
}

/// What all chunk disks of a node are opened with.
#[derive(Clone)]
pub(super) struct Setup {
    pub env: Env,
    pub data: PathBuf,
    pub access: Arc<dyn DiskAccess>,
    pub owner: DiskOwner,
    pub options: ChunkOptions,
    /// The ids of the disks whose stores this process has opened.
    pub opened: Arc<Mutex<BTreeSet<u64>>>,
}

/// A locked directory.
pub(super) struct LockedDir {
    pub disk: Arc<WatchedDisk>,
    /// The id in its marker; `None` if it is to be initialized.
    pub id: Option<u64>,
    pub lock: DiskLock,
}

impl LockedDir {
    /// Locks a directory. Creates it if it is to be initialized.
    ///
    /// # Errors
    /// `locked` if another process uses it; I/O errors.
    pub async fn lock(access: &dyn DiskAccess, dir: &Path, id: Option<u64>) -> Result<LockedDir> {
        let disk = WatchedDisk::new(access.disk(dir));
        if id.is_none() {
            let created = disk.create_dir(dir).await;
            created.map_err(|e| Error::io("create the directory", dir, &e))?;
        }
        let locking = || async { Ok(access.lock(dir).await) };
        let locked = disk.health.run(OpClass::Write, locking).await;
        let lock = locked.map_err(|e| Error::io("lock", dir, &e))??;
        Ok(LockedDir { disk, id, lock })
    }

    /// Returns the disk's marker, and writes it first if the disk is new or adopted.
    async fn mark(&self, setup: &Setup, dir: &Path) -> Result<Marker> {
        let marker = Marker {
            owner: setup.owner,
            id: self.id.unwrap_or_else(|| setup.env.rng.u64()),
        };
        if self.id.is_none() {
            match MARKER.read(&*self.disk, dir).await? {
                // Before the marker, or a crash would leave an own disk whose chunks all count.
                Contents::Intact(_) => mark_unverified(&*self.disk, dir).await?,
                Contents::Unreadable(error) => return Err(error),
                Contents::Missing | Contents::Corrupt => {}
            }
            MARKER.write(&*self.disk, dir, &marker).await?;
        }
        // An earlier process may have died before it synced the marker's name.
        let synced = self.disk.sync_dir(dir).await;
        synced.map_err(|e| Error::io("sync", dir, &e))?;
        Ok(marker)
    }
}

/// The resources of a working disk. They are dropped when it fails, so that it can be unmounted.
struct OpenDisk {
    store: Arc<ChunkStore>,
    _lock: Option<DiskLock>,
}

/// One directory that holds chunks, or should.
pub(super) struct ChunkDisk {
    pub dir: PathBuf,
    /// `None` for the data directory, and for a disk that could not be opened.
    pub marker: Option<Marker>,
    /// The disk gets no new chunks, and its chunks are moved to the others.
    is_draining: AtomicBool,
    /// It has failed because its marker is not there.
    pub is_missing: AtomicBool,
    pub file_system: u64,
    pub health: Arc<Health>,
    /// While rebalancing fills the disk: the bytes that it lacks of its share. Otherwise 0.
    pub incoming_bytes: AtomicU64,
    /// When its last complete scrub ended. The scrubber sets this and the next field.
    pub scrubbed: Mutex<Option<WallTime>>,
    pub is_scrub_overdue: AtomicBool,
    /// The bytes that repair is writing to the disk.
    pub repair_bytes: AtomicU64,
    /// The bytes of the writes that have begun and not ended. A measurement may not include them yet.
    pub admitted_bytes: AtomicU64,
    open: Mutex<Option<OpenDisk>>,
    /// The last measurement, less the chunks admitted since.
    space: Mutex<Option<Space>>,
    /// The corrupt chunks that its store had found when it was closed.
    corrupt_at_close: AtomicU64,
}

impl ChunkDisk {
    fn new(dir: &Path, is_draining: bool) -> ChunkDisk {
        ChunkDisk {
            dir: dir.to_owned(),
            marker: None,
            is_draining: AtomicBool::new(is_draining),
            is_missing: AtomicBool::new(false),
            file_system: 0,
            health: Health::new(),
            incoming_bytes: AtomicU64::new(0),
            scrubbed: Mutex::default(),
            is_scrub_overdue: AtomicBool::new(false),
            repair_bytes: AtomicU64::new(0),
            admitted_bytes: AtomicU64::new(0),
            open: Mutex::default(),
            space: Mutex::default(),
            corrupt_at_close: AtomicU64::new(0),
        }
    }

    /// Wraps the store of the data directory, which never fails on its own.
    pub fn in_data_dir(data: &Path, store: Arc<ChunkStore>, is_draining: bool) -> ChunkDisk {
        ChunkDisk {
            open: Mutex::new(Some(OpenDisk { store, _lock: None })),
            ..ChunkDisk::new(data, is_draining)
        }
    }

    /// Returns a disk that has failed before it could be opened.
    pub fn failed(dir: &Path, is_draining: bool, why: String) -> ChunkDisk {
        let disk = ChunkDisk::new(dir, is_draining);
        disk.health.fail(why);
        disk.log_failure();
        disk
    }

    /// Opens the store in a directory, and initializes the directory first if it is new.
    ///
    /// # Errors
    /// I/O errors, of the disk or of its index.
    pub async fn open(
        setup: &Setup,
        dir: &Path,
        is_draining: bool,
        locked: LockedDir,
    ) -> Result<ChunkDisk> {
        let marker = locked.mark(setup, dir).await?;
        let access = setup.access.clone();
        let path = index_path(&setup.data, marker.id);
        let opening = move || access.open_index(&path);
        let index = setup.env.run_blocking(opening).await?;
        let health = locked.disk.health.clone();
        let failing = health.clone();
        let mut options = ChunkOptions {
            on_fatal: Arc::new(move |_, error| failing.fail(describe(error))),
            ..setup.options.clone()
        };
        // The reserved space must hold the live records of any pack.
        if let Ok(space) = locked.disk.space(dir).await {
            let fitting = PACK_BYTES_MIN.max(reserved_bytes(space.total) / 2);
            if fitting < options.pack_bytes_max {
                // The slots would otherwise take a tenth of the smallest packs.
                let slots = u64::from(options.pack_records_max) * fitting / options.pack_bytes_max;
                options.pack_records_max = slots as u32;
                options.pack_bytes_max = fitting;
            }
        }
        let env = Env {
            disk: locked.disk,
            ..setup.env.clone()
        };
        setup.opened.lock().insert(marker.id);
        let opened = ChunkStore::open_with(env, dir, index, options).await;
        if let Some(why) = health.failure() {
            // Recovery may have dropped the rows of everything that it could not read.
            let access = setup.access.clone();
            let path = index_path(&setup.data, marker.id);
            let removal = move || access.remove_index(&path);
            setup.env.run_blocking(removal).await?;
            return Err(Error::failed(why));
        }
        // The disk is not at fault, so it may be opened again.
        let release = |_: &Error| _ = setup.opened.lock().remove(&marker.id);
        let store = opened.inspect_err(release)?;
        (restore_unverified(&store.core, dir).await).inspect_err(release)?;
        let open = OpenDisk {
            store,
            _lock: Some(locked.lock),
        };
        Ok(ChunkDisk {
            marker: Some(marker),
            file_system: setup.access.file_system(dir),
            health,
            open: Mutex::new(Some(open)),
            ..ChunkDisk::new(dir, is_draining)
        })
    }

    /// Returns the disk's store, unless the disk has failed.
    pub fn store(&self) -> Option<Arc<ChunkStore>> {
        let store = self.open.lock().as_ref().map(|open| open.store.clone());
        store.filter(|_| !self.health.has_failed())
    }

    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Ordering::SeqCst)
    }

    pub fn set_draining(&self, is_draining: bool) {
        self.is_draining.store(is_draining, Ordering::SeqCst);
    }

    /// Returns how many of its chunks were found corrupt since it was opened.
    pub fn corrupt_chunks(&self) -> u64 {
        match &*self.open.lock() {
            Some(open) => open.store.core.quarantine.added(),
            None => self.corrupt_at_close.load(Ordering::Relaxed),
        }
    }

    /// Closes the store and releases the lock.
    pub fn close(&self) {
        let corrupt = self.corrupt_chunks();
        self.corrupt_at_close.store(corrupt, Ordering::Relaxed);
        let was_open = self.open.lock().take().is_some();
        if was_open && self.health.has_failed() {
            self.log_failure();
        }
    }

    fn log_failure(&self) {
        let disk = self.dir.display();
        let why = self.health.failure();
        let why = why.unwrap_or_default();
        tracing::error!(%disk, %why, "a chunk disk has failed; serving without it");
    }

    /// Returns the size and free space of the disk's file system, if the disk takes new chunks.
    pub fn space(&self) -> Option<Space> {
        self.measured_space().filter(|_| !self.is_draining())
    }

    /// Returns the size and free space of the disk's file system, unless the disk has failed.
    pub fn measured_space(&self) -> Option<Space> {
        let space = *self.space.lock();
        space.filter(|_| !self.health.has_failed())
    }

    /// Returns the bytes that new chunks may still use.
    pub fn free_bytes(&self) -> u64 {
        self.space().map_or(0, |space| {
            space.available.saturating_sub(reserved_bytes(space.total))
        })
    }

    /// Counts bytes as used until the next measurement.
    pub fn charge(&self, bytes: u64) {
        if let Some(space) = self.space.lock().as_mut() {
            space.available = space.available.saturating_sub(bytes);
        }
    }

    /// Measures the free space, and fails the disk if it is gone, read-only or broken. With
    /// `syncs`, also writes to it, because reads may be served from the page cache.
    pub async fn check(&self, syncs: bool) {
        let Some(store) = self.store() else {
            return;
        };
        let disk = &*store.core.env.disk;
        if let Ok(space) = disk.space(&self.dir).await {
            *self.space.lock() = Some(space);
            // Slow writers would otherwise be admitted to the same bytes, and use up the reserve.
            self.charge(self.admitted_bytes.load(Ordering::Relaxed));
        }
        let Some(marker) = self.marker else {
            return;
        };
        if store.core.quarantine.has_overflowed() {
            let why = format!("more than {QUARANTINED_MAX} of its chunks are corrupt");
            return self.health.fail(why);
        }
        let why = match self.probe(disk, syncs).await {
            Ok(found) if found == Some(marker) => return,
            Ok(_) => "its marker has changed; is another disk mounted there?".to_owned(),
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                self.is_missing.store(true, Ordering::Relaxed);
                "it was unmounted or erased".to_owned()
            }
            Err(e) if is_disk_error(&e) => e.to_string(),
            Err(_) => return,
        };
        self.health.fail(why);
    }

    /// Returns the marker that is on the disk now, if it is intact.
    async fn probe(&self, disk: &dyn Disk, syncs: bool) -> io::Result<Option<Marker>> {
        // Opening for writing fails on a read-only file system.
        let file = disk.open(&MARKER.path(&self.dir), OpenMode::Write).await?;
        let found = MARKER.parse(&file.read_at(0, MARKER_BYTES_MAX).await?);
        if syncs && found == self.marker {
            write_probe(disk, &self.dir).await?;
        }
        Ok(found)
    }
}

/// Writes and syncs one byte in a directory.
pub(super) async fn write_probe(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let path = dir.join(PROBE);
    let mode = if disk.exists(&path).await? {
        OpenMode::Write
    } else {
        OpenMode::CreateNew
    };
    let probe = disk.open(&path, mode).await?;
    probe.write_sync(0, vec![Bytes::from_static(b"\n")]).await
}

/// Returns an error's path and message, without its hint: the remedy for a failed disk is the same
/// whatever the cause.
pub(super) fn describe(error: &Error) -> String {
    match &error.path {
        Some(path) => format!("{path}: {}", error.message),
        None => error.message.clone(),
    }
}

/// Sums the space of file systems, counting each once.
pub(super) fn total_space(spaces: impl IntoIterator<Item = (u64, Space)>) -> Space {
    let distinct: BTreeMap<u64, Space> = spaces.into_iter().collect();
    let sum = |part: fn(&Space) -> u64| distinct.values().map(part).fold(0, u64::saturating_add);
    Space {
        total: sum(|space| space.total),
        available: sum(|space| space.available),
    }
}
