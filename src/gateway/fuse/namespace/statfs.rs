//! STATFS, for `df`: the cluster's capacity with the redundancy of the mounted directory, within the
//! quotas of that directory and of the user.

use super::state::Namespace;
use crate::errno::{self, Result};
use crate::kernel::Statfs;
use dfs_client::types::{DfsPath, QuotaUnit};
use dfs_client::{Capacity, QuotaInfo};
use std::time::Duration;

/// How long a capacity is used. The nodes report theirs once a second, and summing them is not cheap.
const CAPACITY_MAX_AGE: Duration = Duration::from_secs(5);
/// How long a call waits for a newer capacity. `umount` and `df` must work without a quorum.
const CAPACITY_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long the quotas may take within that.
const QUOTAS_WAIT_MAX: Duration = Duration::from_millis(1_500);

impl Namespace {
    /// Returns the latest capacity that is known soon; zero if none is.
    pub async fn statfs(&self) -> Result<Statfs> {
        let now = self.inodes.start();
        let is_young = (self.capacity.lock()).is_some_and(|(_, at)| now < at + CAPACITY_MAX_AGE);
        if !is_young {
            self.refresh_capacity();
            drop(tokio::time::timeout(CAPACITY_WAIT_MAX, self.capacity_request.lock()).await);
        }
        let capacity = self.capacity.lock().map(|(capacity, _)| capacity);
        Ok(capacity.unwrap_or_default())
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
            let request = move |dir: DfsPath| async move {
                // The capacity is known without a quorum, but the quotas are not.
                let quotas = tokio::time::timeout(QUOTAS_WAIT_MAX, fs.quotas(&dir));
                let (capacity, quotas) = futures::join!(fs.capacity(&dir), quotas);
                let quotas = quotas.ok().and_then(|quotas| quotas.ok());
                Ok(within_quotas(capacity?, &quotas.unwrap_or_default()))
            };
            match inodes.with_path(inodes.live_root, request).await {
                Ok(capacity) => *latest.lock() = Some((capacity, inodes.start())),
                Err(error) => _ = errno::report("statfs", &error),
            }
            drop(in_flight);
        };
        self.inodes.env.spawn.spawn("mount-statfs", Box::pin(task));
    }
}

/// Shows, for bytes and for files, the quota that has the least left. Without one, the number of
/// files has no limit, which is reported as zero.
fn within_quotas(capacity: Capacity, quotas: &[QuotaInfo]) -> Statfs {
    let [bytes, files] = QuotaUnit::ALL.map(|unit| {
        let limited = quotas.iter().filter_map(|quota| {
            let limit = quota.limits.limit(unit)?;
            Some((limit.saturating_sub(quota.usage.shown(unit)), limit))
        });
        limited.min()
    });
    let cluster = (capacity.available_bytes, capacity.total_bytes);
    let (free_bytes, total_bytes) = bytes.map_or(cluster, |quota| quota.min(cluster));
    let (free_files, files) = files.unwrap_or_default();
    Statfs {
        total_bytes,
        free_bytes,
        files,
        free_files,
    }
}
