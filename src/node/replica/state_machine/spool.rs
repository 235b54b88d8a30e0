//! Temporary files for Raft snapshots in transit, in a dedicated directory. Used when building and
//! when receiving a snapshot. Nothing in the directory is needed after a restart.

use dfs_core::error::{Error, Result};
use dfs_core::types::GroupId;
use dfs_env::{Disk, Env};
use std::path::{Path, PathBuf};

/// Directory for Raft snapshots in transit, relative to the data directory.
pub(crate) const SPOOL_DIR: &str = "images";

/// Creates the directory, and deletes any files left by an earlier run.
pub(crate) async fn clear(disk: &dyn Disk, dir: &Path) -> Result<()> {
    let failed = |verb: &'static str| move |e: std::io::Error| Error::io(verb, dir, &e);
    disk.create_dir(dir).await.map_err(failed("make"))?;
    for name in disk.list(dir).await.map_err(failed("list"))? {
        let left = dir.join(name);
        let removed = disk.remove(&left).await;
        removed.map_err(|e| Error::io("remove", &left, &e))?;
    }
    Ok(())
}

/// The path of a new spool file, which is deleted on drop.
pub(crate) struct SpoolFile {
    env: Env,
    path: PathBuf,
}

impl SpoolFile {
    pub(crate) fn new(env: &Env, dir: &Path, group: GroupId) -> SpoolFile {
        let name = format!("{group}-{:016x}", env.rng.u64());
        SpoolFile {
            env: env.clone(),
            path: dir.join(name),
        }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        let disk = self.env.disk.clone();
        let path = std::mem::take(&mut self.path);
        let remove = async move {
            // The file may never have been created. Leftovers are deleted at the next start.
            if let Err(error) = disk.remove(&path).await {
                tracing::debug!(
                    path = %path.display(), %error,
                    "cannot delete a spooled Raft snapshot"
                );
            }
        };
        self.env.spawn.spawn("spool cleanup", Box::pin(remove));
    }
}
