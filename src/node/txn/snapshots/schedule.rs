//! Runs a snapshot schedule on the leader of its home shard.

use crate::replica::group::Group;
use crate::txn::coordinator::Coordinator;
use crate::txn::finish::PreparedTxns;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::ENTRY_ITEMS_MAX;
use dfs_proto::{OpResult, ScheduleInfo};
use dfs_shard::schema::snapshot_home::{ScheduledRun, SnapshotTask};
use std::sync::Arc;
use std::time::Duration;

/// A run that meets other transactions is retried for this long before it counts as failed, after
/// random pauses of up to `BUSY_PAUSE_MS_MAX`.
const BUSY_TIMEOUT: Duration = Duration::from_secs(5);
const BUSY_PAUSE_MS_MAX: u64 = 200;
/// Characters of an error that a schedule stores: a few lines of a terminal.
const ERROR_CHARS_MAX: usize = 300;

impl Coordinator {
    /// Creates the snapshot of a schedule that is due.
    ///
    /// # Errors
    /// Why that failed. The schedule then shows the error too, and stays due.
    pub(super) async fn run_schedule(
        self: &Arc<Self>,
        home: &Arc<Group>,
        schedule: &ScheduleInfo,
    ) -> Result<()> {
        let deadline = self.env.clock.now() + BUSY_TIMEOUT;
        let error = loop {
            match self.try_schedule(home, schedule).await {
                Ok(()) => return Ok(()),
                // It was removed meanwhile, or the previous leader has made this run.
                Err(error) if error.is(Reason::NoSuchSchedule) => return Ok(()),
                Err(error) if error.code == Code::Busy && self.env.clock.now() < deadline => {}
                Err(error) => break error,
            }
            let pause_ms = 1 + self.env.rng.u64() % BUSY_PAUSE_MS_MAX;
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
        };
        let message: String = error.message.chars().take(ERROR_CHARS_MAX).collect();
        if schedule.error.as_ref() != Some(&message) {
            let task = SnapshotTask::ScheduleFailed {
                every_ms: schedule.every_ms,
                due: schedule.next,
                error: message,
            };
            // If this fails, the schedule still shows that it is late.
            let _ = home.proposer.propose_step(None, task.into(), 0).await;
        }
        Err(error)
    }

    async fn try_schedule(
        self: &Arc<Self>,
        home: &Arc<Group>,
        schedule: &ScheduleInfo,
    ) -> Result<()> {
        let accounts = self.cluster.view().cluster.accounts.clone();
        if let Some(author) = accounts
            .users
            .iter()
            .find(|it| it.uid == schedule.author && it.revoked)
        {
            let why = format!("its author {} was removed", author.name);
            return Err(Error::new(Code::Denied, why));
        }
        let leadership = home.proposer.leadership();
        // A leader without a quorum must freeze nothing, because it could not decide.
        home.raft.read_barrier().await?;
        let mut prepared = PreparedTxns::default();
        let proposed = match self.freeze_descendants(home, &mut prepared).await {
            Ok((frozen_since, totals)) => {
                let task = SnapshotTask::RunSchedule(ScheduledRun {
                    every_ms: schedule.every_ms,
                    due: schedule.next,
                    frozen_since,
                    frozen: prepared.participants(),
                    totals,
                });
                home.proposer
                    .propose_step(Some(leadership), task.into(), ENTRY_ITEMS_MAX / 4)
                    .await
            }
            Err(error) => Err(error.without_effect()),
        };
        // A frozen shard that misses the decision asks for it.
        let no_results: &[OpResult] = &[];
        let _ = self
            .finish(home, prepared, proposed.as_ref().and(Ok(no_results)))
            .await;
        proposed?.map(drop).map_err(|why| why.reason.into())
    }
}
