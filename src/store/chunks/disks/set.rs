//! `ChunkDisks`: which disks a node has, and their state and free space.

use crate::chunks::disks::disk::{ChunkDisk, Setup, describe, total_space};
use crate::chunks::disks::files::{DiskOwner, INDEX_DIR, LIST, index_path};
use crate::chunks::disks::moves::MoveLocks;
use crate::chunks::disks::plan::{DiskPlan, PlannedDisk};
use crate::chunks::disks::report::DiskReport;
use crate::chunks::disks::stall::DiskMonitor;
use crate::chunks::disks::watched::Health;
use crate::chunks::options::ChunkOptions;
use crate::chunks::store::ChunkStore;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::DISKS_MAX;
use dfs_core::types::{DiskState, FragmentId};
use dfs_env::Space;
use futures::future::{BoxFuture, join_all};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::Notify;

/// Every this many checks, a disk is also written to and synced.
const CHECKS_PER_SYNC: u64 = 30;
/// The node's limits on open files are divided among its disks, but each may keep this many.
const OPEN_FILES_MIN: usize = 16;

/// A working disk with its store.
pub(super) type Working = (Arc<ChunkDisk>, Arc<ChunkStore>);

/// For each chunk that is being written: the disk that gets it, and the number of writers.
pub(super) type Targets = Mutex<BTreeMap<FragmentId, (Arc<ChunkDisk>, usize)>>;

#[derive(Default)]
pub(super) struct Members {
    pub disks: Vec<Arc<ChunkDisk>>,
    /// Failed disks that were replaced or forgotten.
    pub replaced: u64,
    /// The last [`DISKS_MAX`] disks that have left the set.
    pub former: Vec<FormerDisk>,
}

/// A disk that was drained or forgotten since the node started.
pub(super) struct FormerDisk {
    /// The state is `Drained`, unless the disk had failed.
    pub report: DiskReport,
    pub id: Option<u64>,
    /// Its store and each of its open files have a reference.
    health: Weak<Health>,
}

impl FormerDisk {
    /// Returns whether no file on the disk is open any more.
    pub fn is_closed(&self) -> bool {
        self.health.strong_count() == 0
    }
}

/// All chunks of one node. See the module documentation for the invariants.
pub struct ChunkDisks {
    pub(super) data: PathBuf,
    data_store: Arc<ChunkStore>,
    pub(super) data_monitor: Arc<DiskMonitor>,
    pub(super) members: RwLock<Members>,
    /// Set by [`ChunkDisks::attach`].
    pub(super) setup: OnceLock<Setup>,
    /// False until the node has a disk other than its data directory.
    pub(super) has_chunk_dirs: AtomicBool,
    /// Held while the stored list and the members change.
    pub(super) changing: tokio::sync::Mutex<()>,
    /// Notified when a disk was added or has begun to drain.
    pub(super) changed: Notify,
    /// Why the last pass has not moved all chunks.
    pub(super) drain_error: Mutex<Option<String>>,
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
            members: RwLock::new(Members {
                disks,
                ..Members::default()
            }),
            setup: OnceLock::new(),
            has_chunk_dirs: AtomicBool::new(false),
            changing: tokio::sync::Mutex::default(),
            changed: Notify::new(),
            drain_error: Mutex::default(),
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
                opened: Arc::default(),
            };
            let opening = plan.disks.into_iter().map(|disk| open(&setup, disk));
            let mut disks = join_all(opening).await;
            // After the markers: a listed directory without one would count as a missing disk.
            if plan.list != plan.before {
                LIST.write(&*core.env.disk, &self.data, &plan.list).await?;
            }
            remove_unused_indexes(&setup, &disks).await;
            let has_chunk_dirs = !disks.is_empty();
            let uses_data_dir = plan.list.uses_data_dir || !has_chunk_dirs;
            if uses_data_dir || self.data_store.totals().0 > 0 {
                disks.push(self.data_disk(&setup, !uses_data_dir));
            }
            self.members.write().disks = disks;
            // Set only here, and this is called once.
            let _ = self.setup.set(setup);
            self.has_chunk_dirs.store(has_chunk_dirs, Ordering::SeqCst);
            self.needs_consolidation
                .store(has_chunk_dirs, Ordering::Release);
            self.check().await;
            Ok(())
        })
    }

    /// Returns what the disks are opened with, once [`ChunkDisks::attach`] has set it.
    pub(super) fn attached(&self) -> Result<&Setup> {
        let starting = || Error::unavailable("this node is still starting");
        self.setup.get().ok_or_else(starting)
    }

    /// Returns the data directory as a disk.
    pub(super) fn data_disk(&self, setup: &Setup, is_draining: bool) -> Arc<ChunkDisk> {
        let mut disk = ChunkDisk::in_data_dir(&self.data, self.data_store.clone(), is_draining);
        disk.file_system = setup.access.file_system(&self.data);
        Arc::new(disk)
    }

    /// Returns whether the node has had chunk directories other than its data directory. Only then do
    /// [`ChunkDisks::check`] and [`ChunkDisks::consolidate`] have anything to do.
    pub fn has_chunk_dirs(&self) -> bool {
        self.has_chunk_dirs.load(Ordering::SeqCst)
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

    /// Closes a drained or failed disk and takes it out of the set. The caller holds `changing`.
    pub(super) async fn detach(&self, setup: &Setup, leaving: &Arc<ChunkDisk>) {
        let mut report = self.report(leaving);
        if !report.state.has_failed() {
            report.state = DiskState::Drained;
            report.reason = None;
            report.space = None;
            report.is_scrub_overdue = false;
        }
        leaving.close();
        {
            let mut members = self.members.write();
            members.disks.retain(|disk| !Arc::ptr_eq(disk, leaving));
            // Keep `changes` from decreasing.
            members.replaced += u64::from(leaving.health.has_failed());
            if members.former.len() >= DISKS_MAX {
                members.former.remove(0);
            }
            members.former.push(FormerDisk {
                report,
                id: leaving.marker.map(|marker| marker.id),
                health: Arc::downgrade(&leaving.health),
            });
        }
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
        match self.setup.get().filter(|_| self.has_chunk_dirs()) {
            Some(setup) if !self.disks().iter().any(has_space) => Err(self.no_space(setup)),
            _ => Ok(()),
        }
    }

    /// Returns the error for a chunk that no disk takes. A node without a working disk is treated
    /// like a full one: other nodes take its copies.
    pub(super) fn no_space(&self, setup: &Setup) -> Error {
        let node = setup.owner.node;
        if self.working().iter().all(|(disk, _)| disk.is_draining()) {
            let why = format!("node {node} has no working chunk disk");
            return Error::new(Code::NoSpace, why).hint("`dfs status` names the failed disks");
        }
        let why = format!("the chunk disks of node {node} are full");
        Error::new(Code::NoSpace, why).hint("delete files, or give the node another disk")
    }

    /// Describes the failed and the draining disks, each with what to do.
    #[cfg(test)]
    pub fn warnings(&self) -> Vec<String> {
        let node = dfs_core::types::NodeId(1);
        let reports = self.reports().into_iter();
        reports.filter_map(|report| report.warning(node)).collect()
    }

    /// Returns the state of each directory that holds chunks or should, and of those that were
    /// drained. One that still has an open file counts as draining.
    pub fn reports(&self) -> Vec<DiskReport> {
        let members = self.members.read();
        let mut reports = Vec::from_iter(members.disks.iter().map(|disk| self.report(disk)));
        for former in &members.former {
            let mut report = former.report.clone();
            if report.state == DiskState::Drained {
                if !former.is_closed() {
                    report.state = DiskState::Draining;
                    report.stored = None;
                }
                reports.push(report);
            }
        }
        reports
    }

    fn report(&self, disk: &ChunkDisk) -> DiskReport {
        let monitor = if disk.dir == self.data {
            &self.data_monitor
        } else {
            &disk.health.monitor
        };
        DiskReport::of(disk, monitor, self.drain_error.lock().as_deref())
    }

    /// Returns the monitor of the data directory's disk.
    pub fn data_monitor(&self) -> &DiskMonitor {
        &self.data_monitor
    }

    /// Measures and checks every disk, and closes those that have failed. Call it about once a second.
    pub fn check(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if !self.has_chunk_dirs() {
                return;
            }
            let syncs =
                (self.checks.fetch_add(1, Ordering::Relaxed)).is_multiple_of(CHECKS_PER_SYNC);
            let checks = self.disks().into_iter().map(|disk| async move {
                disk.check(syncs).await;
                if disk.health.has_failed() {
                    disk.close();
                }
            });
            join_all(checks).await;
        })
    }
}

/// Opens a planned disk. If that is impossible, returns it as a failed one.
async fn open(setup: &Setup, planned: PlannedDisk) -> Arc<ChunkDisk> {
    let dir = &planned.dir;
    let is_draining = planned.is_draining;
    let is_missing = planned.is_unmarked && planned.locked.is_err();
    let opened = match planned.locked {
        Ok(locked) => {
            let opened = ChunkDisk::open(setup, dir, is_draining, locked).await;
            opened.map_err(|error| describe(&error))
        }
        Err(why) => Err(why),
    };
    let disk = opened.unwrap_or_else(|why| ChunkDisk::failed(dir, is_draining, why));
    disk.is_missing.store(is_missing, Ordering::Relaxed);
    Arc::new(disk)
}

/// Returns the options for each of this many disks.
pub(super) fn divide_open_files(options: &ChunkOptions, disks: usize) -> ChunkOptions {
    let share = |all: usize| (all / disks.max(1)).max(all.min(OPEN_FILES_MIN));
    ChunkOptions {
        large_writers_max: share(options.large_writers_max),
        open_chunks_max: share(options.open_chunks_max),
        open_packs_max: share(options.open_packs_max),
        page_cache_bytes: options.page_cache_bytes / disks.max(1) as u64,
        ..options.clone()
    }
}

/// Deletes the indexes of disks that the node no longer has. While a disk has failed all are kept,
/// because its id may be unknown and its index saves a scan when it returns.
pub(super) async fn remove_unused_indexes(setup: &Setup, disks: &[Arc<ChunkDisk>]) {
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
