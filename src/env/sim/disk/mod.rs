//! An in-memory disk that tracks readable and durable state separately, counts every operation,
//! injects faults, and can lose power. Used by tests and the simulation.
//!
//! The state after a crash is chosen at random, from the seed and the number of earlier mutating
//! operations:
//! 1. A file keeps all synced data and any part of the unsynced data, torn at 512-byte sectors.
//! 2. Each directory entry independently reverts to its state at the directory's last sync or at
//!    any later moment.
//! 3. A KV engine keeps every commit that returned. A commit in flight is applied fully or not at
//!    all.
//!
//! Killing the process without a power loss loses nothing: see [`SimDisk::kill`].
//!
//! `names` implements `Disk` and `file` implements `DiskFile`. Both work on the shared `state`,
//! which holds the directory `tree`, each file's `inode` and `content`, each `engine_state`, and
//! the `fault` plan.

mod content;
pub(super) mod engine_state;
mod fault;
mod file;
mod inode;
mod names;
mod state;
#[cfg(test)]
mod tests;
mod tree;

pub use fault::{Fault, FaultError, OpKind};

use crate::sim::disk::engine_state::EngineState;
use bytes::Bytes;
use content::Content;
use fault::{FaultPlan, Verdict, crashed};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use state::State;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tree::{InodeRef, Tree};

/// Interval at which a hung operation checks whether it may go on.
const HANG_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The disk of one simulated host. Clones share the same disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<State>>,
}

/// Fault injection and inspection.
impl SimDisk {
    /// Creates an empty disk. The seed determines the state left by crashes and failed operations.
    pub fn new(seed: u64) -> Self {
        Self::with_state(seed, Tree::default(), BTreeMap::new(), None)
    }

    fn with_state(
        seed: u64,
        tree: Tree,
        engines: BTreeMap<PathBuf, EngineState>,
        limit: Option<u64>,
    ) -> Self {
        let allocated = |(_, file): (PathBuf, InodeRef)| file.lock().live().allocated();
        let used = tree.files().into_iter().map(allocated).sum();
        let state = State {
            seed,
            rng: StdRng::seed_from_u64(seed),
            used,
            tree,
            engines,
            plan: FaultPlan::default(),
            limit,
            latency: Duration::ZERO,
            hung: None,
        };
        SimDisk {
            state: Arc::new(Mutex::new(state)),
        }
    }

    /// Cuts the power during the `mutation`th mutating operation, counted from 1 since this disk
    /// was created. Every later operation fails.
    pub fn crash_at(&self, mutation: u64) {
        self.state.lock().plan.crash_at(mutation);
    }

    /// Cuts the power now.
    pub fn power_off(&self) {
        self.state.lock().plan.crashed = true;
    }

    /// Returns true once the power is cut or the process is killed.
    pub fn is_crashed(&self) -> bool {
        self.state.lock().plan.crashed
    }

    /// Returns the number of mutating operations so far, which is the number of crash points in a
    /// run.
    pub fn mutations(&self) -> u64 {
        self.state.lock().plan.mutations
    }

    /// Returns the number of operations of one kind so far.
    pub fn count(&self, op: OpKind) -> u64 {
        self.state.lock().plan.counts.get(&op).copied().unwrap_or(0)
    }

    /// Makes matching operations fail from now on.
    pub fn add_fault(&self, fault: Fault) {
        self.state.lock().plan.add(fault);
    }

    /// Simulates a bad sector: every read that overlaps this range of the file fails.
    pub fn add_bad_range(&self, path: &Path, range: Range<u64>) {
        self.state.lock().plan.add_bad_range(path, range);
    }

    /// Makes all operations below a directory wait until [`clear_faults`](Self::clear_faults) or a
    /// restart. KV engines go on, because their calls would block the whole simulation.
    pub fn hang(&self, dir: impl Into<PathBuf>) {
        self.state.lock().hung = Some(dir.into());
    }

    async fn wait_while_hung(&self, path: &Path) {
        let covers = |dir: &PathBuf| path.starts_with(dir);
        let is_hung = || self.state.lock().hung.as_ref().is_some_and(covers);
        while is_hung() {
            tokio::time::sleep(HANG_POLL_INTERVAL).await;
        }
    }

    /// Removes all faults and bad ranges, and ends a hang.
    pub fn clear_faults(&self) {
        let mut state = self.state.lock();
        state.plan.clear_faults();
        state.hung = None;
    }

    /// Sets the disk's capacity in bytes; `None` is unlimited. Files count in 4 KiB pages, KV
    /// engines by their bytes.
    pub fn set_limit(&self, bytes: Option<u64>) {
        self.state.lock().limit = bytes;
    }

    /// Sets how long a sync takes, in tokio time. The default, zero, completes it at once.
    pub fn set_sync_latency(&self, latency: Duration) {
        self.state.lock().latency = latency;
    }

    /// Cuts the power, if it is still on, and returns the disk that a restart finds. Repeated calls
    /// return the same state.
    pub fn crash(&self) -> SimDisk {
        self.crash_variant(0)
    }

    /// Like [`crash`](Self::crash), with a different random outcome for each `variant`.
    pub fn crash_variant(&self, variant: u64) -> SimDisk {
        self.power_off();
        self.if_crashed(variant)
    }

    /// Returns the disk that a restart would find after a power loss now. This disk keeps running.
    pub fn if_crashed(&self, variant: u64) -> SimDisk {
        let state = self.state.lock();
        // Mix with large multipliers, so that adjacent inputs give unrelated seeds.
        let seed = state
            .seed
            .wrapping_mul(0x9E37_79B9_7F4A_7C15)
            .wrapping_add(state.plan.mutations.wrapping_mul(0xD1B5_4A32_D192_ED03))
            .wrapping_add(variant.wrapping_add(1).wrapping_mul(0x8CB9_2BA7_2F3D_8DD7));
        let tree = state.tree.after_crash(&mut StdRng::seed_from_u64(seed));
        Self::with_state(seed, tree, state.engines.clone(), state.limit)
    }

    /// Kills the process without a power loss. The returned disk has all writes, and unsynced ones
    /// are still not durable. All handles of this disk fail from now on.
    pub fn kill(&self) -> SimDisk {
        let mut state = self.state.lock();
        state.plan.crashed = true;
        let seed = state.rng.random();
        let tree = std::mem::take(&mut state.tree);
        let engines = std::mem::take(&mut state.engines);
        Self::with_state(seed, tree, engines, state.limit)
    }

    /// Returns all files with their lengths, sorted by path.
    pub fn files(&self) -> Vec<(PathBuf, u64)> {
        let files = self.state.lock().tree.files();
        let len = |file: InodeRef| file.lock().live().len();
        files
            .into_iter()
            .map(|(path, file)| (path, len(file)))
            .collect()
    }

    /// Returns a file's readable bytes, without counting an operation.
    pub fn contents(&self, path: &Path) -> Option<Bytes> {
        let file = self.state.lock().tree.file(path).ok()?;
        let inode = file.lock();
        Some(Bytes::from(inode.live().read(0, usize::MAX)))
    }

    /// Flips one bit on the medium. Returns false if the file has no such byte.
    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) -> bool {
        self.corrupt(path, |content| content.flip_bit(offset, bit))
    }

    /// Truncates a file on the medium. Returns false if the file was not longer than `len`.
    pub fn truncate(&self, path: &Path, len: u64) -> bool {
        self.corrupt(path, |content| {
            let longer = content.len() > len;
            content.set_len(content.len().min(len));
            longer
        })
    }

    fn corrupt(&self, path: &Path, mutate: impl FnMut(&mut Content) -> bool) -> bool {
        let mut state = self.state.lock();
        let Ok(file) = state.tree.file(path) else {
            return false;
        };
        let mut inode = file.lock();
        let before = inode.live().allocated();
        let done = inode.corrupt(mutate);
        state.used = state.used + inode.live().allocated() - before;
        done
    }
}

/// Support for `ModelEngine`.
impl SimDisk {
    /// Runs `work` as one operation on the KV engine at `path`, creating the engine if needed.
    pub(crate) fn with_engine<T>(
        &self,
        op: OpKind,
        path: &Path,
        work: impl FnOnce(&mut EngineState) -> T,
    ) -> io::Result<T> {
        let mut state = self.state.lock();
        let verdict = state.plan.admit(op, path)?;
        let survives = verdict == Verdict::Proceed || state.rng.random();
        if let Verdict::Fail(FaultError::NoSpace) = verdict {
            return Err(FaultError::NoSpace.into());
        }
        if !survives {
            return Err(match verdict {
                Verdict::Fail(error) => error.into(),
                Verdict::Proceed | Verdict::PowerCut => crashed(),
            });
        }
        let result = work(state.engines.entry(path.to_owned()).or_default());
        match verdict {
            Verdict::Proceed => Ok(result),
            Verdict::Fail(error) => Err(error.into()),
            Verdict::PowerCut => Err(crashed()),
        }
    }

    /// Returns the bytes that may still be written.
    pub fn available(&self) -> u64 {
        self.state.lock().space().available
    }
}
