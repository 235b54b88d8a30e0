//! `ChunkDisks`: which disks a node has, their state and free space, and their replacement.

use crate::chunks::disks::disk::{ChunkDisk, LockedDir, Setup, describe, total_space};
use crate::chunks::disks::files::{DiskOwner, INDEX_DIR, LIST, REPLACE, index_path};
use crate::chunks::disks::moves::MoveLocks;
use crate::chunks::disks::plan::{DirContents, DiskPlan, PlannedDisk, foreign_disk_error, inspect};
use crate::chunks::disks::stall::DiskMonitor;
use crate::chunks::disks::watched::WatchedDisk;
use crate::chunks::options::ChunkOptions;
use crate::chunks::store::ChunkStore;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::FragmentId;
use dfs_env::{Disk, Space};
use futures::future::{BoxFuture, join_all};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// Every this many checks, a disk is also written to and synced.
const CHECKS_PER_SYNC: u64 = 30;
/// The node's limits on open files are divided among its disks, but each may keep this many.
const OPEN_FILES_MIN: usize = 16;

/// A working disk with its store.
pub(super) type Working = (Arc<ChunkDisk>, Arc<ChunkStore>);

/// For each chunk that is being written: the disk that gets it, and the number of writers.
pub(super) type Targets = Mutex<BTreeMap<FragmentId, (Arc<ChunkDisk>, usize)>>;

struct Members {
    disks: Vec<Arc<ChunkDisk>>,
    /// Failed disks that were replaced.
    replaced: u64,
}

/// The state of one directory that holds chunks.
#[derive(Clone, Debug)]
pub struct DiskReport {
    pub dir: PathBuf,
    pub has_failed: bool,
    pub is_draining: bool,
    pub is_full: bool,
    /// While rebalancing fills the disk: the bytes that it lacks of its share. Otherwise 0.
    pub incoming_bytes: u64,
    /// Of its file system; `None` unless it is measured and takes new chunks.
    pub space: Option<Space>,
    /// For a failed or draining disk: what has happened, and what to do.
    pub warning: Option<String>,
}

/// All chunks of one node. See the module documentation for the invariants.
pub struct ChunkDisks {
    pub(super) data: PathBuf,
    data_store: Arc<ChunkStore>,
    pub(super) data_monitor: Arc<DiskMonitor>,
    members: RwLock<Members>,
    /// Not set if all chunks are in the data directory.
    pub(super) setup: OnceLock<Setup>,
    pub(super) targets: Arc<Targets>,
    /// A chunk may be on a draining disk, or on several disks.
    pub(super) needs_consolidation: Arc<AtomicBool>,
    pub(super) moves: MoveLocks,
    checks: AtomicU64,
}

impl ChunkDisks {
    /// Returns a set whose only disk is the data directory `data`, with its open store.
    #[cfg(any(test, feature = "testing"))]
    pub fn new(data: &Path, store: Arc<ChunkStore>) -> Arc<ChunkDisks> {
        ChunkDisks::with_monitor(data, store, Arc::default())
    }

    /// Returns a set whose only disk is the data directory, with its store and its monitor.
    pub fn with_monitor(
        data: &Path,
        store: Arc<ChunkStore>,
        data_monitor: Arc<DiskMonitor>,
    ) -> Arc<ChunkDisks> {
        let disks = vec![Arc::new(ChunkDisk::in_data_dir(data, store.clone(), false))];
        Arc::new(ChunkDisks {
            data: data.to_owned(),
            data_store: store,
            data_monitor,
            members: RwLock::new(Members { disks, replaced: 0 }),
            setup: OnceLock::new(),
            targets: Arc::default(),
            needs_consolidation: Arc::default(),
            moves: MoveLocks::new(),
            checks: AtomicU64::new(0),
        })
    }

    /// Opens the planned disks, and initializes the new ones. A disk that cannot be opened counts
    /// as failed. Call it once, before the set is used and after the node's id is durable.
    ///
    /// # Errors
    /// The list of disks cannot be saved.
    pub fn attach(&self, plan: DiskPlan, owner: DiskOwner) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let core = &self.data_store.core;
            let setup = Setup {
                env: core.env.clone(),
                data: self.data.clone(),
                access: plan.access,
                owner,
                options: divide_open_files(&core.options, plan.disks.len()),
            };
            let opening = plan.disks.into_iter().map(|disk| open(&setup, disk));
            let mut disks = join_all(opening).await;
            // After the markers: a listed directory without one would count as a missing disk.
            if plan.list != plan.before {
                LIST.write(&*core.env.disk, &self.data, &plan.list).await?;
            }
            remove_unused_indexes(&setup, &disks).await;
            if disks.is_empty() {
                return Ok(());
            }
            if plan.list.uses_data_dir || self.data_store.totals().0 > 0 {
                let store = self.data_store.clone();
                let is_draining = !plan.list.uses_data_dir;
                let mut own = ChunkDisk::in_data_dir(&self.data, store, is_draining);
                own.file_system = setup.access.file_system(&self.data);
                disks.push(Arc::new(own));
            }
            self.members.write().disks = disks;
            // Set only here, and this is called once.
            let _ = self.setup.set(setup);
            self.needs_consolidation.store(true, Ordering::Release);
            self.check().await;
            Ok(())
        })
    }

    /// Returns whether the node has chunk directories other than its data directory. Only then do
    /// [`ChunkDisks::check`] and [`ChunkDisks::consolidate`] have anything to do.
    pub fn has_chunk_dirs(&self) -> bool {
        self.setup.get().is_some()
    }

    /// Returns the directories of all disks, failed ones included.
    pub fn directories(&self) -> Vec<std::path::PathBuf> {
        self.disks().iter().map(|disk| disk.dir.clone()).collect()
    }

    /// Returns the store in the data directory.
    pub fn data_store(&self) -> &Arc<ChunkStore> {
        &self.data_store
    }

    pub(super) fn disks(&self) -> Vec<Arc<ChunkDisk>> {
        self.members.read().disks.clone()
    }

    /// Returns the disks that have not failed.
    pub(super) fn working(&self) -> Vec<Working> {
        let members = self.members.read();
        let with_store = |disk: &Arc<ChunkDisk>| Some((disk.clone(), disk.store()?));
        members.disks.iter().filter_map(with_store).collect()
    }

    /// Closes a drained disk and takes it out of the set.
    pub(super) async fn detach(&self, setup: &Setup, drained: &Arc<ChunkDisk>) {
        {
            let mut members = self.members.write();
            members.disks.retain(|disk| !Arc::ptr_eq(disk, drained));
            // Keep `changes` from decreasing if the disk has just failed.
            members.replaced += u64::from(drained.health.has_failed());
        }
        drained.close();
        remove_unused_indexes(setup, &self.disks()).await;
    }

    /// Returns a number that grows whenever a disk fails or is replaced. What was found out about
    /// the local chunks under a smaller number no longer holds.
    pub fn changes(&self) -> u64 {
        let members = self.members.read();
        let failed = members.disks.iter().filter(|disk| disk.health.has_failed());
        2 * members.replaced + failed.count() as u64
    }

    /// Returns the engines of all open indexes. They are in the data directory.
    pub fn index_engines(&self) -> Vec<Arc<dyn dfs_env::KvEngine>> {
        let stores = self.working().into_iter().map(|(_, store)| store);
        let others = stores.filter(|store| !Arc::ptr_eq(store, &self.data_store));
        let all = others.chain([self.data_store.clone()]);
        all.map(|store| store.core.index.engine()).collect()
    }

    /// Returns the number of failed disks.
    pub fn failed_count(&self) -> u64 {
        let disks = self.disks();
        disks.iter().filter(|disk| disk.health.has_failed()).count() as u64
    }

    /// Returns the summed space of the disks that take new chunks, counting each file system once;
    /// `None` if all chunks are in the data directory.
    pub fn space(&self) -> Option<Space> {
        let disks = self.disks();
        let spaces = disks
            .iter()
            .filter_map(|disk| Some((disk.file_system, disk.space()?)));
        self.has_chunk_dirs().then(|| total_space(spaces))
    }

    /// Checks that a disk takes new chunks. The caller watches the data directory's space.
    ///
    /// # Errors
    /// `no_space` if all disks are full or have failed.
    pub fn ensure_writable(&self) -> Result<()> {
        let has_space = |disk: &Arc<ChunkDisk>| disk.free_bytes() > 0;
        match self.setup.get() {
            Some(setup) if !self.disks().iter().any(has_space) => Err(self.no_space(setup)),
            _ => Ok(()),
        }
    }

    /// Returns the error for a chunk that no disk takes. A node without a working disk is treated
    /// like a full one: other nodes take its copies.
    pub(super) fn no_space(&self, setup: &Setup) -> Error {
        let node = setup.owner.node;
        if self.working().iter().all(|(disk, _)| disk.is_draining) {
            let why = format!("node {node} has no working chunk disk");
            return Error::new(Code::NoSpace, why).hint("`dfs status` names the failed disks");
        }
        let why = format!("the chunk disks of node {node} are full");
        Error::new(Code::NoSpace, why).hint("delete files, or give the node another disk")
    }

    /// Describes the failed and the draining disks, each with what to do.
    #[cfg(test)]
    pub fn warnings(&self) -> Vec<String> {
        let reports = self.reports().into_iter();
        reports.filter_map(|report| report.warning).collect()
    }

    /// Returns the state of each directory that holds chunks.
    pub fn reports(&self) -> Vec<DiskReport> {
        let describe = |disk: &Arc<ChunkDisk>| {
            let dir = disk.dir.display();
            let Some(why) = disk.health.failure() else {
                let left = disk.store().filter(|_| disk.is_draining)?.totals().0;
                return Some(format!(
                    "{left} chunks are moving from {dir} to its other disks, because --chunks does \
                     not name that directory; keep it mounted"
                ));
            };
            let remedy = match (&*disk.replacement_error.lock(), disk.is_draining) {
                (Some(error), _) => format!("its replacement cannot be used ({error})"),
                (None, true) => "restart the node to remove it".to_owned(),
                (None, false) => format!(
                    "mount or repair it and restart the node, or mount a new disk there and run \
                     `touch {dir}/{REPLACE}`, or restart with only the other disks in --chunks"
                ),
            };
            Some(format!("disk {dir} has failed ({why}); {remedy}"))
        };
        let report = |disk: &Arc<ChunkDisk>| DiskReport {
            dir: disk.dir.clone(),
            has_failed: disk.health.has_failed(),
            is_draining: disk.is_draining,
            is_full: disk.space().is_some() && disk.free_bytes() == 0,
            incoming_bytes: disk.incoming_bytes.load(Ordering::Relaxed),
            space: disk.space(),
            warning: describe(disk),
        };
        self.disks().iter().map(report).collect()
    }

    /// Measures and checks every disk, closes those that have failed, and opens their replacements.
    /// Call it about once a second.
    pub fn check(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let Some(setup) = self.setup.get() else {
                return;
            };
            let syncs =
                (self.checks.fetch_add(1, Ordering::Relaxed)).is_multiple_of(CHECKS_PER_SYNC);
            let checks = self.disks().into_iter().map(|disk| async move {
                disk.check(syncs).await;
                if !disk.health.has_failed() {
                    return;
                }
                disk.close();
                let result = self.replace_if_declared(setup, &disk).await;
                *disk.replacement_error.lock() = result.err().map(|error| describe(&error));
            });
            join_all(checks).await;
        })
    }

    /// Replaces a failed disk if the operator has put the file `replace` in its directory.
    async fn replace_if_declared(&self, setup: &Setup, failed: &Arc<ChunkDisk>) -> Result<()> {
        let dir = &failed.dir;
        let access = &*setup.access;
        let new_disk = || WatchedDisk::new(access.disk(dir));
        let disk = Arc::clone(failed.replacement.lock().get_or_insert_with(new_disk));
        // An error is expected while the failed disk is still mounted.
        let is_declared = || async { disk.exists(&dir.join(REPLACE)).await.unwrap_or(false) };
        if failed.is_draining || !is_declared().await {
            if disk.health.has_failed() {
                let why = "the directory hung, so the node no longer looks there; mount a new disk, \
                           create the file `replace` on it and restart the node";
                return Err(Error::failed(why));
            }
            return Ok(());
        }
        match inspect(&*disk, dir, Some(setup.owner)).await {
            DirContents::Replacement => {}
            DirContents::Empty | DirContents::Unmarked => return Ok(()),
            DirContents::Own(_) => {
                let why = "it was in use before; erase it, or restart the node to use its chunks";
                return Err(Error::failed(why));
            }
            DirContents::Foreign(other) => {
                return Err(foreign_disk_error(dir, other, Some(setup.owner)));
            }
            DirContents::Unreadable(error) => return Err(error),
        }
        let locked = LockedDir::lock(access, dir, None).await?;
        let new = Arc::new(match ChunkDisk::open(setup, dir, false, locked).await {
            Ok(new) => new,
            // The next check tries again. Counting each attempt as a change would restart the
            // backfill scan every second.
            Err(error) if is_declared().await => return Err(error),
            Err(error) => ChunkDisk::failed(dir, false, describe(&error)),
        });
        new.check(true).await;
        {
            let mut members = self.members.write();
            members.disks.retain(|disk| !Arc::ptr_eq(disk, failed));
            members.disks.push(new);
            members.replaced += 1;
        }
        tracing::info!(disk = %dir.display(), "replaced a chunk disk");
        self.needs_consolidation.store(true, Ordering::Release);
        remove_unused_indexes(setup, &self.disks()).await;
        Ok(())
    }
}

/// Opens a planned disk. If that is impossible, returns it as a failed one.
async fn open(setup: &Setup, planned: PlannedDisk) -> Arc<ChunkDisk> {
    let dir = &planned.dir;
    let is_draining = planned.is_draining;
    let opened = match planned.locked {
        Ok(locked) => {
            let opened = ChunkDisk::open(setup, dir, is_draining, locked).await;
            opened.map_err(|error| describe(&error))
        }
        Err(why) => Err(why),
    };
    Arc::new(opened.unwrap_or_else(|why| ChunkDisk::failed(dir, is_draining, why)))
}

/// Returns the options for each of this many disks.
fn divide_open_files(options: &ChunkOptions, disks: usize) -> ChunkOptions {
    let share = |all: usize| (all / disks.max(1)).max(all.min(OPEN_FILES_MIN));
    ChunkOptions {
        large_writers_max: share(options.large_writers_max),
        open_chunks_max: share(options.open_chunks_max),
        open_packs_max: share(options.open_packs_max),
        ..options.clone()
    }
}

/// Deletes the indexes of disks that the node no longer has. While a disk has failed all are kept,
/// because its id may be unknown and its index saves a scan when it returns.
async fn remove_unused_indexes(setup: &Setup, disks: &[Arc<ChunkDisk>]) {
    if disks.iter().any(|disk| disk.health.has_failed()) {
        return;
    }
    let markers = disks.iter().filter_map(|disk| disk.marker);
    let used: Vec<PathBuf> = markers
        .map(|marker| index_path(&setup.data, marker.id))
        .collect();
    let dir = setup.data.join(INDEX_DIR);
    for name in setup.env.disk.list(&dir).await.unwrap_or_default() {
        let access = setup.access.clone();
        let path = dir.join(name);
        if used.contains(&path) {
            continue;
        }
        let removal = move || access.remove_index(&path);
        if let Err(error) = setup.env.run_blocking(removal).await {
            tracing::warn!(%error, "cannot delete the index of a former chunk disk");
        }
    }
}
