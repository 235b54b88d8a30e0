//! Reserves disk space, so that deletes, flushes and purges still work on a full disk. Used by
//! `node`.
//!
//! `DIR/reserve` is filled soon after startup and truncated when a flush or the log runs out of
//! space. It is allocated without being written, because log syncs would queue behind that many
//! zeros.

use dfs_core::error::{Error, Result};
use dfs_core::limits::MIB;
use dfs_env::{Disk, OpenMode};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Enough for a flush that was not postponed, including the pages that LMDB copies.
pub const RESERVE_BYTES: u64 = 256 * MIB;
/// Below this much free space, new data is rejected but deletes continue. Free space is checked
/// up to five times a second; this covers what a fast disk can write between checks, plus the
/// log's next segment.
pub const LOW_SPACE_BYTES: u64 = 768 * MIB;
/// Below this much free space, a replica that cannot apply its entries accepts no more. New data is
/// already rejected then, so only such a replica could fill the disk further.
pub const SCARCE_SPACE_BYTES: u64 = LOW_SPACE_BYTES / 2;
/// Space is allocated in steps of this size.
const STEP_BYTES: u64 = 8 * MIB;

/// The file `DIR/reserve`.
pub struct Reserve {
    disk: Arc<dyn Disk>,
    path: PathBuf,
}

impl Reserve {
    /// Refers to the reserve of the data directory `dir`, without touching the disk.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> Reserve {
        Reserve {
            disk,
            path: dir.join("reserve"),
        }
    }

    /// Fills the reserve if there is plenty of free space. Called at startup and when space has
    /// been freed; cheap if the reserve is already full.
    pub async fn fill(&self) -> Result<()> {
        let failed = |e: std::io::Error| Error::io("fill", &self.path, &e);
        let exists = self.disk.exists(&self.path).await.map_err(failed)?;
        let mode = if exists {
            OpenMode::Write
        } else {
            OpenMode::CreateNew
        };
        let file = self.disk.open(&self.path, mode).await.map_err(failed)?;
        let mut at = file.len().await.map_err(failed)?;
        while at < RESERVE_BYTES {
            let parent = self.path.parent().unwrap_or(Path::new("/"));
            let space = self.disk.space(parent).await.map_err(failed)?;
            if space.available < 2 * LOW_SPACE_BYTES {
                return Ok(());
            }
            let step = STEP_BYTES.min(RESERVE_BYTES - at);
            file.allocate(at, step).await.map_err(failed)?;
            at += step;
        }
        Ok(())
    }

    /// Returns the reserved space to the file system, for a flush that ran out of space.
    pub async fn release(&self) -> Result<()> {
        let failed = |e: std::io::Error| Error::io("truncate", &self.path, &e);
        if !self.disk.exists(&self.path).await.map_err(failed)? {
            return Ok(());
        }
        let file = self
            .disk
            .open(&self.path, OpenMode::Write)
            .await
            .map_err(failed)?;
        file.set_len(0).await.map_err(failed)
    }
}
