//! STATFS: the cluster's capacity with the redundancy of the mounted directory, for `df`.

use super::state::Namespace;
use crate::errno::{self, Result};
use crate::kernel::Statfs;
use dfs_client::types::DfsPath;
use std::time::Duration;

/// How long a capacity is used. The nodes report theirs once a second, and summing them is not cheap.
const CAPACITY_MAX_AGE: Duration = Duration::from_secs(5);
/// How long a call waits for a newer capacity. `umount` and `df` must work without a quorum.
const CAPACITY_WAIT_MAX: Duration = Duration::from_secs(2);

impl Namespace {
    /// Returns the latest capacity that is known soon; zero if none is. The number of files has no
    /// limit, which is reported as zero too.
    pub async fn statfs(&self) -> Result<Statfs> {
        let now = self.inodes.start();
        let is_young = (self.capacity.lock()).is_some_and(|(_, at)| now < at + CAPACITY_MAX_AGE);
        if !is_young {
            self.refresh_capacity();
            drop(tokio::time::timeout(CAPACITY_WAIT_MAX, self.capacity_request.lock()).await);
        }
        let capacity = self.capacity.lock().map(|(capacity, _)| capacity);
        Ok(Statfs {
            total_bytes: capacity.map_or(0, |capacity| capacity.total_bytes),
            free_bytes: capacity.map_or(0, |capacity| capacity.available_bytes),
            files: 0,
            free_files: 0,
        })
    }

    /// Starts to read the capacity, unless that is in flight.
    fn refresh_capacity(&self) {
        let Ok(in_flight) = self.capacity_request.clone().try_lock_owned() else {
            return;
        };
        let inodes = self.inodes.clone();
        let latest = self.capacity.clone();
        let task = async move {
            let fs = inodes.client.fs();
            let request = move |dir: DfsPath| async move { fs.capacity(&dir).await };
            match inodes.with_path(inodes.live_root, request).await {
                Ok(capacity) => *latest.lock() = Some((capacity, inodes.start())),
                Err(error) => _ = errno::report("statfs", &error),
            }
            drop(in_flight);
        };
        self.inodes.env.spawn.spawn("mount-statfs", Box::pin(task));
    }
}
