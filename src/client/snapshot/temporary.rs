//! Temporary snapshots and holds: leases that are renewed in the background while their guard exists.

use crate::api::options::OpIds;
use crate::client::{Client, Snapshots};
use crate::snapshot::by_time::path_in;
use crate::snapshot::manage::SnapshotReport;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::limits::{SNAPSHOT_HOLD_TTL_MS, TEMPORARY_SNAPSHOT_TTL_MS};
use dfs_core::types::{DfsPath, Name, SnapshotOrigin};
use dfs_proto::{SnapshotInfo, SnapshotStep};
use futures::future::{BoxFuture, select};
use std::time::Duration;
use tokio::sync::oneshot;

/// The time between renewals. The snapshot survives 22 failed ones in a row.
const RENEW_EVERY: Duration = Duration::from_millis(TEMPORARY_SNAPSHOT_TTL_MS / 24);
/// The same for a hold, which survives 13.
const RENEW_HOLD_EVERY: Duration = Duration::from_millis(SNAPSHOT_HOLD_TTL_MS / 15);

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

/// Keeps a snapshot from being removed. If the guard is dropped without
/// [`release`](Self::release), the hold ends within 15 minutes.
#[derive(Debug)]
pub struct SnapshotHold {
    client: Client,
    dir: DfsPath,
    info: SnapshotInfo,
    holder: u64,
    /// Dropping it ends the renewals. `None`: there is no hold.
    renewer: Option<oneshot::Sender<()>>,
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
            let id = created.snapshot.attrs.id;
            let renewer = self.keep_renewed(dir, SnapshotStep::Renew { id }, RENEW_EVERY);
            Ok(TemporarySnapshot {
                client: self.client.clone(),
                dir: dir.clone(),
                created,
                _renewer: renewer,
            })
        })
    }

    /// Holds a snapshot while the guard exists: no schedule or mirror removes it, and a user only by
    /// force. A user who may not remove the snapshot cannot hold it either, and gets a guard without
    /// a hold. So does one who has too many holds.
    ///
    /// # Errors
    /// Those of [`Snapshots::get`] and [`Snapshots::change`], except `denied` for the hold.
    pub fn hold(self, dir: &'a DfsPath, name: &'a Name) -> BoxFuture<'a, Result<SnapshotHold>> {
        Box::pin(async move {
            let info = self.get(dir, name).await?;
            let id = info.attrs.id;
            let holder = self.client.env().rng.u64();
            let step = SnapshotStep::Hold { id, holder };
            let renewer = match self.change(dir, step.clone(), &OpIds::Automatic).await {
                Ok(_) => Some(self.keep_renewed(dir, step, RENEW_HOLD_EVERY)),
                Err(error) if matches!(error.code, Code::Denied | Code::NoSpace) => None,
                Err(error) => return Err(error.at(dir.snapshot(name)?)),
            };
            Ok(SnapshotHold {
                client: self.client.clone(),
                dir: dir.clone(),
                info,
                holder,
                renewer,
            })
        })
    }

    /// Repeats a step in the background until the result is dropped.
    fn keep_renewed(
        self,
        dir: &DfsPath,
        step: SnapshotStep,
        every: Duration,
    ) -> oneshot::Sender<()> {
        let (renewer, dropped) = oneshot::channel();
        let renewals = renew(self.client.clone(), dir.clone(), step, every);
        let task = Box::pin(async move {
            select(dropped, Box::pin(renewals)).await;
        });
        self.client.env().spawn.spawn("snapshot renewal", task);
        renewer
    }
}

impl SnapshotHold {
    /// Returns the snapshot's name and attributes.
    pub fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    /// Returns false if the user could not hold the snapshot, which may then be removed at any time.
    pub fn is_held(&self) -> bool {
        self.renewer.is_some()
    }

    /// Ends the hold. If that fails, it expires.
    pub async fn release(mut self) {
        if self.renewer.take().is_some() {
            let step = SnapshotStep::Release {
                id: self.info.attrs.id,
                holder: self.holder,
            };
            self.client.snapshots().try_briefly(&self.dir, step).await;
        }
    }
}

impl TemporarySnapshot {
    /// Returns `DIR/.snap/NAME`.
    pub fn path(&self) -> &DfsPath {
        &self.created.path
    }

    /// Returns the directory that has the snapshot.
    pub fn dir(&self) -> &DfsPath {
        &self.dir
    }

    /// Returns where the snapshot has a live path at or below its directory.
    ///
    /// # Errors
    /// `usage` if the path is too long.
    pub fn path_of(&self, live: &DfsPath) -> Result<DfsPath> {
        path_in(self.path(), &self.dir, live)
    }

    /// Returns the name and the attributes.
    pub fn info(&self) -> &SnapshotInfo {
        &self.created.snapshot
    }

    /// Removes the snapshot, if it still exists. One that another command holds expires with that hold.
    ///
    /// # Errors
    /// Those of [`Snapshots::change`]. The snapshot then expires.
    pub async fn remove(self) -> Result<()> {
        let snapshots = self.client.snapshots();
        snapshots.retire(&self.dir, self.info()).await.map(drop)
    }
}

/// Repeats a renewal until its snapshot no longer exists.
async fn renew(client: Client, dir: DfsPath, step: SnapshotStep, every: Duration) {
    loop {
        tokio::time::sleep(every).await;
        match client
            .snapshots()
            .change(&dir, step.clone(), &OpIds::Automatic)
            .await
        {
            Ok(_) => {}
            Err(error) if error.is(Reason::NoSuchSnapshot) => return,
            Err(error) => tracing::warn!(%dir, %error, "cannot renew the lease on a snapshot"),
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
