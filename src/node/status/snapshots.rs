//! Keeps the [`SnapshotVitals`] of the shards that this node leads in memory, for its heartbeat and its
//! metrics. Only a recovery can corrupt a snapshot, so only a recovered cluster looks for corruption.

use crate::replica::activity::Visits;
use crate::replica::group::Group;
use crate::status::component::Status;
use crate::status::vitals::snapshots::SnapshotVitals;
use crate::storage::GroupView;
use dfs_core::error::Result;
use dfs_core::types::{ClusterIncarnation, GroupId, ReadLevel};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::{DirSnapshots, HealthCheck};
use dfs_shard::state::snapshots::home;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between refreshes: well below that of scrapes.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);
/// Checks in one heartbeat. An outage can delay the schedules of hundreds of directories.
const CHECKS_MAX: usize = 16;

/// Refreshes the snapshot vitals.
#[derive(Default)]
pub(crate) struct SnapshotVitalsWorker {
    visits: Visits,
    /// The applied index at which each shard was last read, so that an idle one is not read again.
    read_at: BTreeMap<GroupId, u64>,
    /// The incarnation of the cluster in which each shard was last searched for corruption.
    searched_in: BTreeMap<GroupId, ClusterIncarnation>,
    /// The shard of the latest search. Searches take turns, because one may keep failing.
    searched_last: GroupId,
}

impl Worker for SnapshotVitalsWorker {
    type Component = Status;
    const NAME: &'static str = "snapshot vitals";

    async fn wait(&mut self, status: &Arc<Status>) {
        status.env.wait_for_tick(REFRESH_INTERVAL).await;
    }

    async fn work(&mut self, status: &Arc<Status>, errors: &Errors) {
        let led = status.replicas.due_leaders(&mut self.visits, |id| {
            self.read_at.remove(id);
            self.searched_in.remove(id);
            status.snapshots.lock().remove(id);
        });
        let mut result = Ok(());
        for shard in led {
            result = result.and(self.refresh(status, &shard).await);
        }
        if let Err(error) = result.and(self.search_next(status).await)
            && !error.code.is_retryable()
        {
            errors.record(&error);
        }
    }
}

impl SnapshotVitalsWorker {
    async fn refresh(&mut self, status: &Status, shard: &Group) -> Result<()> {
        let applied = shard.raft.applied();
        if self.read_at.get(&shard.id) == Some(&applied) {
            return Ok(());
        }
        self.visits.again(shard.id);
        let read = |view: &GroupView| Ok((home::listing(view)?, home::monitored(view)?));
        let (listing, monitored) = shard.read(ReadLevel::Stale, read).await?;
        self.read_at.insert(shard.id, applied);
        let mut all = status.snapshots.lock();
        match shard.machine.prefix() {
            Some(path) if listing != DirSnapshots::default() || !monitored.is_empty() => {
                let vitals = all.entry(shard.id).or_default();
                vitals.update(&path, listing);
                for (dir, listing) in monitored {
                    vitals.add_copies(dir.as_str(), &listing);
                }
            }
            _ => drop(all.remove(&shard.id)),
        }
        Ok(())
    }

    /// Looks for corrupt snapshots in one shard that has not been searched since the last recovery.
    async fn search_next(&mut self, status: &Status) -> Result<()> {
        let incarnation = status.cluster.view().cluster.incarnation;
        let mut due = Vec::from_iter(status.snapshots.lock().keys().copied());
        due.retain(|id| self.searched_in.get(id).copied().unwrap_or_default() < incarnation);
        let next = due.iter().find(|id| **id > self.searched_last);
        let Some(&shard) = next.or(due.first()) else {
            return Ok(());
        };
        self.searched_last = shard;
        let (corrupt, failure) = status.incomplete_snapshots(shard).await?;
        failure.map_or(Ok(()), Err)?;
        if let Some(vitals) = status.snapshots.lock().get_mut(&shard) {
            vitals.corrupt = corrupt;
        }
        // While the recovery is open, further shards may be replaced.
        if !status.cluster.is_recovering() {
            self.searched_in.insert(shard, incarnation);
        }
        Ok(())
    }
}

impl Status {
    /// Returns the most severe checks about the snapshots of the shards that this node leads.
    pub(super) fn snapshot_checks(&self) -> Vec<HealthCheck> {
        let now = self.env.clock.wall();
        let check = |(shard, vitals): (&GroupId, &SnapshotVitals)| vitals.checks(*shard, now);
        let mut checks = Vec::from_iter(self.snapshots.lock().iter().flat_map(check));
        checks.sort_by_key(|check| Reverse(check.severity));
        checks.truncate(CHECKS_MAX);
        checks
    }
}
