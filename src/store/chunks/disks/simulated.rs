//! `SimDisks`: chunk directories on a simulated host, and what an operator does to them. Used by
//! tests and the simulation.

use crate::chunks::disks::access::{DiskAccess, DiskLock};
use dfs_core::error::Result;
use dfs_env::sim::{SimDisk, SimHandles};
use dfs_env::{Disk, KvEngine, KvOp};
use futures::future::BoxFuture;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Chunk directories that are on the host's simulated disk, unless another one is mounted there.
pub struct SimDisks {
    host: SimHandles,
    mounts: BTreeMap<PathBuf, SimDisk>,
}

impl SimDisks {
    /// Returns access to the directories of a host.
    pub fn new(host: SimHandles) -> SimDisks {
        let mounts = BTreeMap::new();
        SimDisks { host, mounts }
    }

    /// Puts a directory on a disk of its own.
    pub fn mount(mut self, dir: impl AsRef<Path>, disk: SimDisk) -> SimDisks {
        self.mounts.insert(dir.as_ref().to_owned(), disk);
        self
    }

    /// Durably empties a directory, as if its disk were gone. Clear the injected faults first: files
    /// that cannot be removed stay.
    pub async fn erase(disk: &SimDisk, dir: impl AsRef<Path>) {
        let dir = dir.as_ref();
        let mut parents = BTreeSet::new();
        for (path, _) in disk.files() {
            if path.starts_with(dir) && disk.remove(&path).await.is_ok() {
                parents.extend(path.parent().map(Path::to_owned));
            }
        }
        for parent in parents {
            let _ = disk.sync_dir(&parent).await;
        }
        if disk.files().iter().any(|(path, _)| path.starts_with(dir)) {
            return;
        }
        // A directory cannot be removed, so the empty ones are moved away.
        for name in disk.list(dir).await.unwrap_or_default() {
            let away = PathBuf::from(format!("/erased-{}", disk.mutations()));
            let _ = disk.rename(&dir.join(name), &away).await;
        }
        let _ = disk.sync_dir(dir).await;
    }
}

impl DiskAccess for SimDisks {
    fn disk(&self, dir: &Path) -> Arc<dyn Disk> {
        Arc::new(self.mounts.get(dir).unwrap_or(&self.host.disk).clone())
    }

    fn lock<'a>(&'a self, _: &'a Path) -> BoxFuture<'a, Result<DiskLock>> {
        Box::pin(std::future::ready(Ok(Box::new(()) as DiskLock)))
    }

    fn file_system(&self, dir: &Path) -> u64 {
        let mount = self.mounts.keys().position(|mount| mount == dir);
        mount.map_or(0, |at| at as u64 + 1)
    }

    fn open_index(&self, path: &Path) -> Result<Arc<dyn KvEngine>> {
        Ok(self.host.engine(path))
    }

    fn remove_index(&self, path: &Path) -> Result<()> {
        let engine = self.host.engine(path);
        let mut ops = Vec::new();
        engine.begin_read()?.scan(&[], None, &mut |key, _| {
            ops.push(KvOp::Delete(key.to_vec().into()));
            true
        })?;
        engine.commit(ops)
    }
}
