//! A temporary snapshot, which is renewed in the background while its guard exists.

use crate::api::options::OpIds;
use crate::client::{Client, Snapshots};
use crate::snapshot::manage::SnapshotReport;
use dfs_core::error::{Reason, Result};
use dfs_core::limits::TEMPORARY_SNAPSHOT_TTL_MS;
use dfs_core::types::{DfsPath, Name, SnapshotId, SnapshotOrigin};
use dfs_proto::{SnapshotInfo, SnapshotStep};
use futures::future::{BoxFuture, select};
use std::time::Duration;
use tokio::sync::oneshot;

/// The time between renewals. The snapshot survives 22 failed ones in a row.
const RENEW_EVERY: Duration = Duration::from_millis(TEMPORARY_SNAPSHOT_TTL_MS / 24);

/// Keeps a temporary snapshot from expiring. If the guard is dropped without
/// [`remove`](Self::remove), the cluster removes the snapshot within a day.
#[derive(Debug)]
pub struct TemporarySnapshot {
    client: Client,
    dir: DfsPath,
    created: SnapshotReport,
    /// Dropping it ends the renewals.
    _renewer: oneshot::Sender<()>,
}

impl<'a> Snapshots<'a> {
    /// Like [`Snapshots::create`], for a snapshot that expires if this process dies.
    pub fn create_temporary(
        self,
        dir: &'a DfsPath,
        name: Option<&'a Name>,
        origin: SnapshotOrigin,
    ) -> BoxFuture<'a, Result<TemporarySnapshot>> {
        Box::pin(async move {
            let step = SnapshotStep::Create {
                name: name.cloned(),
                origin,
                temporary: true,
            };
            let created = self
                .change_snapshot(dir, name, step, &OpIds::Automatic)
                .await?;
            let (renewer, dropped) = oneshot::channel();
            let renewals = renew(self.client.clone(), dir.clone(), created.snapshot.attrs.id);
            let task = Box::pin(async move {
                select(dropped, Box::pin(renewals)).await;
            });
            self.client.env().spawn.spawn("snapshot renewal", task);
            Ok(TemporarySnapshot {
                client: self.client.clone(),
                dir: dir.clone(),
                created,
                _renewer: renewer,
            })
        })
    }
}

impl TemporarySnapshot {
    /// Returns `DIR/.snap/NAME`.
    pub fn path(&self) -> &DfsPath {
        &self.created.path
    }

    /// Returns the name and the attributes.
    pub fn info(&self) -> &SnapshotInfo {
        &self.created.snapshot
    }

    /// Removes the snapshot, if it still exists.
    ///
    /// # Errors
    /// Those of [`Snapshots::change`]. The snapshot then expires.
    pub async fn remove(self) -> Result<()> {
        let snapshots = self.client.snapshots();
        let ids = OpIds::Automatic;
        match snapshots
            .remove_listed(&self.dir, self.info(), true, &ids)
            .await
        {
            Err(error) if !error.is(Reason::NoSuchSnapshot) => Err(error),
            _ => Ok(()),
        }
    }
}

/// Renews a snapshot until it no longer exists.
async fn renew(client: Client, dir: DfsPath, id: SnapshotId) {
    loop {
        tokio::time::sleep(RENEW_EVERY).await;
        let step = SnapshotStep::Renew { id };
        match client
            .snapshots()
            .change(&dir, step, &OpIds::Automatic)
            .await
        {
            Ok(_) => {}
            Err(error) if error.is(Reason::NoSuchSnapshot) => return,
            Err(error) => tracing::warn!(%dir, %error, "cannot renew a temporary snapshot"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use dfs_core::types::ShardTime;
    use dfs_shard::state::snapshots::home;

    /// Lets the paused clock and the shard's time advance, and returns whether the snapshot has
    /// expired at any time.
    async fn expires_within(cluster: &TestCluster, renewals: u32) -> bool {
        for _ in 0..renewals {
            tokio::time::sleep(RENEW_EVERY).await;
            let mut state = cluster.state();
            state.shard.time += RENEW_EVERY.as_millis() as u64;
            let snapshots = home::by_name(&state.shard.keyspace).unwrap();
            if snapshots[0].1.has_expired(ShardTime(state.shard.time)) {
                return true;
            }
        }
        false
    }

    #[tokio::test(start_paused = true)]
    async fn a_snapshot_is_renewed_across_an_outage_until_its_guard_is_dropped() {
        let cluster = TestCluster::one();
        cluster.state().shard.user.user.admin = true;
        let client = cluster.client(None).await;
        let root = DfsPath::root();
        let created = client
            .snapshots()
            .create_temporary(&root, None, SnapshotOrigin::Backup);
        let guard = created.await.unwrap();
        cluster.faults(|faults| faults.busy = u32::MAX);
        assert!(!expires_within(&cluster, 3).await);
        cluster.faults(|faults| faults.busy = 0);
        assert!(!expires_within(&cluster, 50).await);
        drop(guard);
        assert!(expires_within(&cluster, 25).await);
    }
}
