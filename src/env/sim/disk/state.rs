//! The state of a simulated disk and the effect of one operation on it. Used by the disk and its
//! files, under one lock.

use crate::disk::{OpenMode, Space};
use crate::sim::disk::engine_state::EngineState;
use crate::sim::disk::fault::{FaultError, FaultPlan, OpKind, Verdict};
use crate::sim::disk::inode::UnsyncedChange;
use crate::sim::disk::tree::{InodeRef, Tree};
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The capacity that `Disk::space` reports for a disk without a limit: 1 TiB.
const UNLIMITED_BYTES: u64 = 1 << 40;

pub(super) struct State {
    pub seed: u64,
    pub rng: StdRng,
    pub tree: Tree,
    pub engines: BTreeMap<PathBuf, EngineState>,
    pub plan: FaultPlan,
    /// Bytes allocated to files that are still linked.
    pub used: u64,
    pub limit: Option<u64>,
    pub latency: Duration,
    /// Operations on paths below this directory do not return.
    pub hung: Option<PathBuf>,
}

impl State {
    pub fn space(&self) -> Space {
        let total = self.limit.unwrap_or(UNLIMITED_BYTES);
        let engine_bytes: u64 = self.engines.values().map(EngineState::bytes).sum();
        Space {
            total,
            available: total.saturating_sub(self.used.saturating_add(engine_bytes)),
        }
    }

    /// Applies a change to a file, subject to the capacity limit and the fault plan.
    pub fn change(
        &mut self,
        op: OpKind,
        path: &Path,
        file: &InodeRef,
        change: UnsyncedChange,
    ) -> io::Result<()> {
        let verdict = self.plan.admit(op, path)?;
        let mut inode = file.lock();
        let needed = match &change {
            UnsyncedChange::Write { offset, data } => {
                inode.live().would_allocate(*offset, data.len() as u64)
            }
            UnsyncedChange::Zero { offset, len } => inode.live().would_allocate(*offset, *len),
            UnsyncedChange::SetLen(_) => 0,
        };
        if self.limit.is_some() && needed > self.space().available {
            return Err(FaultError::NoSpace.into());
        }
        let change = match (verdict, change) {
            (Verdict::Fail(_), UnsyncedChange::Write { offset, data }) => {
                // A failed write may have written a prefix.
                let part = self.rng.random_range(0..=data.len());
                let data = data.slice(..part);
                Some(UnsyncedChange::Write { offset, data })
            }
            (Verdict::Fail(_), _) => None,
            (Verdict::Proceed | Verdict::PowerCut, change) => Some(change),
        };
        if let Some(change) = change {
            let before = inode.live().allocated();
            inode.change(change);
            if inode.links > 0 {
                self.used = self.used + inode.live().allocated() - before;
            }
        }
        verdict.into_result()
    }

    /// Drops one link of a file, and frees its space with the last link.
    pub fn unlink(&mut self, file: &InodeRef) {
        let mut inode = file.lock();
        inode.links = inode.links.saturating_sub(1);
        if inode.links == 0 {
            self.used -= inode.live().allocated();
        }
    }

    /// Runs a directory operation. If power is lost during it, its effect is applied but unsynced.
    pub fn change_directory<T>(
        &mut self,
        op: OpKind,
        path: &Path,
        work: impl FnOnce(&mut Self) -> io::Result<T>,
    ) -> io::Result<T> {
        let verdict = self.plan.admit(op, path)?;
        if let Verdict::Fail(error) = verdict {
            return Err(error.into());
        }
        let done = work(self)?;
        verdict.into_result().map(|()| done)
    }

    pub fn open(&mut self, path: &Path, mode: OpenMode) -> io::Result<InodeRef> {
        if mode == OpenMode::CreateNew {
            return self.change_directory(OpKind::Create, path, |state| state.tree.create(path));
        }
        self.plan.admit(OpKind::Open, path)?.into_result()?;
        self.tree.file(path)
    }
}
