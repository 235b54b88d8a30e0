//! The hung disks of a node, including that of the data directory. Unlike a failed disk, a hung one
//! keeps its chunks, and is used again as soon as it responds.

use crate::chunks::disks::disk::write_probe;
use crate::chunks::disks::set::{ChunkDisks, Working};
use crate::chunks::disks::stall::{DiskMonitor, hung_error};
use dfs_core::error::Result;
use dfs_core::types::FragmentId;
use dfs_env::Env;
use std::path::PathBuf;
use std::sync::Arc;

/// The data directory, or a chunk directory whose disk has not failed.
pub struct MonitoredDisk {
    pub dir: PathBuf,
    pub monitor: Arc<DiskMonitor>,
    env: Env,
}

impl MonitoredDisk {
    /// Fails the chunk writes to this disk, until it has answered a new synced write.
    pub fn declare_hung(self) {
        let MonitoredDisk { dir, monitor, env } = self;
        monitor.set_hung(true);
        tracing::warn!(disk = %dir.display(), "a disk does not respond; serving without it");
        let disk = env.disk;
        let recovery = async move {
            // An error also ends the hang. Full and failed disks are handled elsewhere.
            if write_probe(&*disk, &dir).await.is_ok() {
                tracing::info!(disk = %dir.display(), "a disk responds again");
            }
            monitor.set_hung(false);
        };
        env.spawn.spawn("probe hung disk", Box::pin(recovery));
    }
}

impl ChunkDisks {
    /// Returns the data directory, and then the other working disks.
    pub fn monitored(&self) -> Vec<MonitoredDisk> {
        let mut all = vec![MonitoredDisk {
            dir: self.data.clone(),
            monitor: self.data_monitor.clone(),
            env: self.data_store().core.env.clone(),
        }];
        for (disk, store) in self.working() {
            if disk.dir != self.data {
                all.push(MonitoredDisk {
                    dir: disk.dir.clone(),
                    monitor: disk.health.monitor.clone(),
                    env: store.core.env.clone(),
                });
            }
        }
        all
    }

    /// Returns whether the disk of the data directory hangs. It has the indexes of all disks.
    pub fn is_data_disk_hung(&self) -> bool {
        self.data_monitor.is_hung()
    }

    /// Checks that this node can serve any chunks.
    ///
    /// # Errors
    /// `unavailable` if the data directory's disk hangs, or all chunk disks do.
    pub fn ensure_responsive(&self) -> Result<()> {
        if self.is_data_disk_hung() {
            return Err(hung_error());
        }
        ensure_one_responds(&self.working())
    }

    /// Checks that a read of this chunk would not wait for a hung disk.
    ///
    /// # Errors
    /// `unavailable` if it would; errors of the indexes.
    pub async fn ensure_readable(&self, id: FragmentId) -> Result<()> {
        self.ensure_responsive()?;
        if self.working().iter().any(is_hung) {
            ensure_one_responds(&self.holders(id).await?)?;
        }
        Ok(())
    }
}

fn is_hung((disk, _): &Working) -> bool {
    disk.health.monitor.is_hung()
}

fn ensure_one_responds(disks: &[Working]) -> Result<()> {
    if !disks.is_empty() && disks.iter().all(is_hung) {
        return Err(hung_error());
    }
    Ok(())
}
