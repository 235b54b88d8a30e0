//! One simulated host: a disk that outlives processes, a wall clock that may be skewed, and
//! numbered process incarnations. Owned by the simulated cluster.

use crate::harness::config::DIR;
use crate::harness::network::HostId;
use crate::harness::world::World;
use dfs_core::error::Result;
use dfs_env::kv::{KvEngine, KvOp, ModelEngine};
use dfs_env::sim::{self, Fault, SimDisk, SimHandles};
use dfs_env::{Clock, Disk, Env, OpenMode};
use dfs_store::chunks::SimDisks;
use parking_lot::Mutex;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Disk size. It is large enough for a node to accept new data, but too small for it to fill its
/// reserve (256 MiB of pages that every crash would copy).
const DISK_BYTES: u64 = 1_400 << 20;

/// How a process is stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashKind {
    /// The process is killed. The disk keeps everything that was written.
    Killed,
    /// The host loses power. Unsynced writes are lost.
    PowerCut,
}

/// A simulated host.
pub struct SimHost {
    pub id: HostId,
    seed: u64,
    /// Processes started so far.
    pub incarnations: u64,
    pub disk: SimDisk,
    /// Offset of the wall clock from true time.
    wall_skew_ms: i64,
    /// Current sync latency.
    sync_latency: Duration,
    /// The sync latency without faults.
    normal_sync_latency: Duration,
    process: Option<Process>,
}

/// One running process.
struct Process {
    handles: SimHandles,
    /// Offset of a correct wall clock from this process's clock origin.
    origin_ms: i64,
    /// Set if the process exited by itself.
    exit: ExitReason,
}

/// Where a process records why it exits.
#[derive(Clone, Default)]
pub struct ExitReason(Arc<Mutex<Option<String>>>);

impl ExitReason {
    pub fn get(&self) -> Option<String> {
        self.0.lock().clone()
    }

    /// Exits the process: it writes and sends nothing more. The world drops its tasks after the
    /// current step.
    fn exit(&self, why: &str, handles: &SimHandles) {
        if handles.disk.is_crashed() {
            // The power is already off, so the process is already dead.
            return;
        }
        self.0.lock().get_or_insert_with(|| why.to_owned());
        handles.disk.power_off();
    }
}

/// The environment that a process starts with.
pub struct ProcessContext {
    pub env: Env,
    pub handles: SimHandles,
    exit: ExitReason,
}

impl ProcessContext {
    /// Returns a callback that exits the process with a reason.
    pub fn exit_callback(&self) -> Arc<dyn Fn(&str) + Send + Sync> {
        let exit = self.exit.clone();
        let handles = self.handles.clone();
        Arc::new(move |why| exit.exit(why, &handles))
    }
}

impl SimHost {
    /// Creates a host with the given normal sync latency. The latency should be nonzero, so that a
    /// response sent before its sync can be observed and then lost.
    pub fn new(id: HostId, seed: u64, sync_latency: Duration) -> SimHost {
        let mut host = SimHost {
            id,
            seed,
            incarnations: 0,
            disk: SimDisk::new(seed),
            wall_skew_ms: 0,
            sync_latency,
            normal_sync_latency: sync_latency,
            process: None,
        };
        host.wipe();
        host
    }

    /// Replaces the disk with an empty one.
    pub fn wipe(&mut self) {
        self.disk = SimDisk::new(self.seed.wrapping_add(self.incarnations));
        self.disk.set_limit(Some(DISK_BYTES));
    }

    /// Like [`SimHost::wipe`], but keeps the files of the chunk disks.
    pub fn lose_data_dir(&mut self) {
        let old = self.disk.clone();
        self.wipe();
        let mut files = old.files();
        files.retain(|(path, _)| !path.starts_with(DIR));
        at_once(async {
            for (path, _) in files {
                let dir = path.parent().unwrap();
                self.disk.create_dir(dir).await.unwrap();
                let file = self.disk.open(&path, OpenMode::CreateNew).await.unwrap();
                let bytes = old.contents(&path).unwrap();
                file.write_sync(0, vec![bytes]).await.unwrap();
                self.disk.sync_dir(dir).await.unwrap();
            }
        });
    }

    pub fn is_alive(&self) -> bool {
        self.process.is_some()
    }

    /// Starts a process.
    pub fn boot<F>(&mut self, world: &mut World, main_task: impl FnOnce(ProcessContext) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.incarnations += 1;
        let seed = self
            .seed
            .wrapping_mul(1_000_003)
            .wrapping_add(self.incarnations);
        self.disk.set_sync_latency(self.sync_latency);
        let disk = self.disk.clone();
        let exit = ExitReason::default();
        let process_exit = exit.clone();
        let mut started = None;
        world.start(self.id, || {
            let (env, handles) = sim::env_on(seed, disk);
            started = Some(handles.clone());
            main_task(ProcessContext {
                env,
                handles,
                exit: process_exit,
            })
        });
        self.process = Some(Process {
            handles: started.expect("the world calls the start closure"),
            origin_ms: millis(world.now()),
            exit,
        });
        self.set_wall_skew(self.wall_skew_ms);
    }

    /// Stops the process.
    pub fn stop(&mut self, world: &mut World, crash: CrashKind) {
        // Power off first, so that nothing is written or sent while the tasks are dropped.
        self.disk.power_off();
        world.kill(self.id);
        self.process = None;
        self.disk = match crash {
            CrashKind::Killed => self.disk.kill(),
            CrashKind::PowerCut => self.disk.crash(),
        };
    }

    /// Returns what stopped the process during the last step, if anything did.
    pub fn died(&self) -> Option<(CrashKind, String)> {
        let process = self.process.as_ref()?;
        if let Some(why) = process.exit.get() {
            return Some((CrashKind::Killed, why));
        }
        (self.disk.is_crashed()).then(|| (CrashKind::PowerCut, "power cut".to_owned()))
    }

    /// Returns whether the wall clock is wrong or the disk is slow.
    pub fn is_degraded(&self) -> bool {
        self.wall_skew_ms != 0 || self.sync_latency > self.normal_sync_latency
    }

    /// Sets the wall clock skew, for later incarnations too.
    pub fn set_wall_skew(&mut self, skew_ms: i64) {
        self.wall_skew_ms = skew_ms;
        if let Some(process) = &self.process {
            process
                .handles
                .clock
                .skew_wall(process.origin_ms.saturating_add(skew_ms));
        }
    }

    /// Tells the process that its host was suspended for this long, while its clock rate was zero.
    pub fn add_suspension(&self, time: Duration) {
        if let Some(process) = &self.process {
            process.handles.clock.suspend(time);
        }
    }

    /// Sets the sync latency, for later incarnations too.
    pub fn set_sync_latency(&mut self, latency: Duration) {
        self.sync_latency = latency;
        self.disk.set_sync_latency(latency);
    }

    /// Cuts the power after `writes` more disk writes.
    pub fn cut_power_after(&self, writes: u64) {
        self.disk.crash_at(self.disk.mutations() + writes);
    }

    pub fn add_fault(&self, fault: Fault) {
        self.disk.add_fault(fault);
    }

    /// Limits the disk's free space to this many bytes.
    pub fn fill_up(&self, left: u64) {
        let used = DISK_BYTES.saturating_sub(self.disk.available());
        self.disk.set_limit(Some(used.saturating_add(left)));
    }

    /// Durably empties the metadata database under this directory.
    ///
    /// # Errors
    /// If the disk fails right now. The database is unchanged then.
    pub fn lose_metadata(&self, dir: &Path) -> Result<()> {
        let engine = ModelEngine::open(&self.disk, &dir.join("meta"));
        let mut all = Vec::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            all.push(KvOp::Delete(key.to_vec().into()));
            true
        };
        engine.begin_read()?.scan(&[], None, &mut visit)?;
        engine.commit(all)
    }

    /// Durably deletes everything in a chunk directory, as if its disk were pulled.
    pub fn pull_chunk_disk(&self, dir: &str) {
        at_once(SimDisks::erase(&self.disk, dir));
    }

    /// Creates a directory for `dfs disk add`.
    pub fn create_chunk_dir(&self, dir: &str) {
        at_once(async { drop(self.disk.create_dir(Path::new(dir)).await) });
    }

    /// Clears all disk faults, and restores the normal latency and size.
    pub fn restore_disk(&mut self) {
        self.disk.clear_faults();
        self.disk.set_limit(Some(DISK_BYTES));
        self.set_sync_latency(self.normal_sync_latency);
    }
}

/// Returns the initial time of every wall clock.
pub fn wall_at_start() -> dfs_core::types::WallTime {
    sim::SimClock::manual().wall()
}

/// Runs disk operations between two steps, without their latency.
fn at_once(operations: impl Future<Output = ()>) {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build();
    (runtime.expect("a runtime without I/O cannot fail to build")).block_on(operations);
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
