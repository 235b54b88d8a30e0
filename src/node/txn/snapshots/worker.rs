//! Background task that runs the snapshot schedules of the shards that this node leads, and cleans
//! up their expired and removed snapshots. Each job gets its own task, because it may wait long for
//! a shard without a leader.

use crate::replica::activity::Visits;
use crate::replica::group::Group;
use crate::storage::GroupView;
use crate::txn::coordinator::Coordinator;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, ReadLevel};
use dfs_env::worker::{Errors, Worker};
use dfs_shard::read;
use dfs_shard::schema::snapshot_home::Schedule;
use dfs_shard::state::snapshots::home;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;

/// Interval between polls: a fraction of the shortest schedule.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// Pause after a failed run of a schedule.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);
/// After a run, the schedules of a shard pause this many times as long as it took. Runs that outlast
/// their interval would otherwise keep the shards below it frozen.
const PAUSE_FACTOR: u32 = 3;
/// Interval between the cleanups of a shard with snapshot rows. Each wakes their home shards.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(300);
/// The same after a new snapshot, for which a schedule has usually removed an old one.
const EAGER_CLEANUP_INTERVAL: Duration = Duration::from_secs(5);

/// Runs the schedules and cleanups of all shards that this node leads.
#[derive(Default)]
pub(crate) struct SnapshotWorker {
    visits: Visits,
    known: BTreeMap<GroupId, ShardJobs>,
}

impl Worker for SnapshotWorker {
    type Component = Coordinator;
    const NAME: &'static str = "directory snapshots";

    async fn wait(&mut self, coordinator: &Arc<Coordinator>) {
        coordinator.env.wait_for_tick(POLL_INTERVAL).await;
    }

    async fn work(&mut self, coordinator: &Arc<Coordinator>, errors: &Errors) {
        let forget = |group: &GroupId| drop(self.known.remove(group));
        for shard in coordinator.replicas.due_leaders(&mut self.visits, forget) {
            let jobs = self.known.entry(shard.id).or_default();
            match jobs.refresh(&shard).await {
                Ok(()) => {
                    jobs.start_schedule(coordinator, &shard, errors);
                    jobs.start_cleanup(coordinator, &shard, errors);
                }
                Err(error) if error.code.is_retryable() => {}
                Err(error) => errors.record(&error),
            }
            if jobs.needs_polling(&shard) {
                self.visits.again(shard.id);
            }
        }
    }
}

/// What the leader knows of one shard.
#[derive(Default)]
struct ShardJobs {
    /// The applied index at which the next two fields were read.
    applied: u64,
    schedules: Vec<Schedule>,
    /// The sequence number of its newest snapshot row; 0 if it has none.
    newest: u64,
    /// `newest` at the start of the last cleanup, and the time of that start.
    cleaned_newest: u64,
    cleaned_at: Duration,
    /// Held while the job runs.
    schedule_running: Arc<Mutex<()>>,
    cleanup_running: Arc<Mutex<()>>,
}

impl ShardJobs {
    /// Returns whether a job may become due before the worker visits a quiesced shard anyway.
    fn needs_polling(&self, shard: &Group) -> bool {
        self.applied != shard.raft.applied()
            || !self.schedules.is_empty()
            || self.newest > self.cleaned_newest
            || self.newest > 0 && shard.machine.prefix().is_none()
    }

    async fn refresh(&mut self, shard: &Group) -> Result<()> {
        let applied = shard.raft.applied();
        if applied != self.applied {
            let query = |view: &GroupView| Ok((read::header(view)?, home::record(view)?));
            let (header, record) = shard.read(ReadLevel::Stale, query).await?;
            self.newest = header.snapshot_summary().newest;
            self.schedules = record.schedules.into_values().collect();
            self.applied = applied;
        }
        Ok(())
    }

    fn start_schedule(&self, coordinator: &Arc<Coordinator>, shard: &Arc<Group>, errors: &Errors) {
        let now = coordinator.env.clock.wall();
        let due = Vec::from_iter(self.schedules.iter().filter(|it| it.is_due(now)).cloned());
        // After a loss of data, new snapshots must not displace those that may still have it.
        if due.is_empty() || shard.machine.prefix().is_none() || coordinator.cluster.is_recovering()
        {
            return;
        }
        let Ok(running) = self.schedule_running.clone().try_lock_owned() else {
            return;
        };
        let this = coordinator.clone();
        let shard = shard.clone();
        let errors = errors.clone();
        let job = async move {
            let began = this.env.clock.now();
            let mut has_failed = false;
            for schedule in due {
                if let Err(error) = this.run_schedule(&shard, &schedule.info).await
                    && shard.raft.is_leader()
                {
                    tracing::warn!(shard = %shard.id, %error, "a scheduled snapshot failed; retrying soon");
                    errors.record(&error);
                    has_failed = true;
                }
            }
            let pause = if has_failed {
                RETRY_INTERVAL
            } else {
                PAUSE_FACTOR * this.env.clock.now().saturating_sub(began)
            };
            tokio::time::sleep(pause).await;
            drop(running);
        };
        coordinator
            .env
            .spawn
            .spawn("snapshot schedule", Box::pin(job));
    }

    fn start_cleanup(
        &mut self,
        coordinator: &Arc<Coordinator>,
        shard: &Arc<Group>,
        errors: &Errors,
    ) {
        let interval = if self.newest == 0 {
            return;
        } else if self.newest > self.cleaned_newest {
            EAGER_CLEANUP_INTERVAL
        } else if shard.machine.prefix().is_none() {
            coordinator.limits.removed_cleanup_interval
        } else {
            CLEANUP_INTERVAL
        };
        let now = coordinator.env.clock.now();
        if now < self.cleaned_at + interval {
            return;
        }
        let Ok(running) = self.cleanup_running.clone().try_lock_owned() else {
            return;
        };
        self.cleaned_newest = self.newest;
        self.cleaned_at = now;
        let this = coordinator.clone();
        let shard = shard.clone();
        let errors = errors.clone();
        let job = async move {
            if let Err(error) = this.clean_up_snapshots(&shard).await {
                tracing::debug!(shard = %shard.id, %error, "cannot drop removed snapshots yet");
                errors.record(&error);
            }
            drop(running);
        };
        coordinator
            .env
            .spawn
            .spawn("snapshot cleanup", Box::pin(job));
    }
}
