//! Scans one table of a shard for rows that are due, and proposes the tasks that drop them. Called
//! by maintenance and by `dfs gc`. It reads without a barrier, which is safe because the state
//! machine checks each row again.

use crate::replica::group::Group;
use crate::storage::GroupView;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::PURGE_BATCH_DEFAULT;
use dfs_core::types::{ReadLevel, ShardTime, Timestamp};
use dfs_env::ScanThrottle;
use dfs_proto::delegation::DELEGATION_TTL_MS;
use dfs_shard::read;
use dfs_shard::schema::command::MaintenanceTask;
use dfs_shard::schema::keys;
use std::time::Duration;

/// Rows scanned under one read view.
pub(crate) const ROWS_PER_VIEW: usize = 8_192;

/// A kind of row that is dropped when its time has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiring {
    /// With `now`, also those that could still be undeleted.
    Deletions {
        now: bool,
    },
    Uploads,
    Pins,
    Leases,
    Released,
    /// Implicit directories that hold nothing.
    Dirs,
    /// History that only removed snapshots needed.
    History,
    /// Pages and blobs that only removed snapshots needed.
    Retained,
    /// Files whose retentions had all ended at this time, but that still count as locked.
    Retentions(Timestamp),
}

impl Expiring {
    /// Returns the task that drops these rows, or starts to.
    fn task(self, rows: Vec<Bytes>) -> MaintenanceTask {
        let records = PURGE_BATCH_DEFAULT as u32;
        match self {
            Expiring::Deletions { now } => MaintenanceTask::Purge { rows, records, now },
            Expiring::Uploads => MaintenanceTask::DropUploads(rows),
            Expiring::Dirs => MaintenanceTask::PruneDirs(rows),
            Expiring::Pins => MaintenanceTask::DropPins(rows),
            Expiring::Retentions(_) => MaintenanceTask::ClearRetentions(rows),
            Expiring::Leases => MaintenanceTask::DropLeases(rows),
            Expiring::Released => MaintenanceTask::DropReleased { rows, records },
            Expiring::History => MaintenanceTask::DropHistory { rows, records },
            Expiring::Retained => MaintenanceTask::ReleaseRetained { rows, records },
        }
    }

    fn find_due(self, view: &GroupView, from: Option<Bytes>, time: ShardTime) -> Result<read::Due> {
        let limit = ROWS_PER_VIEW;
        match self {
            Expiring::Deletions { now } => read::deletions_due(view, from, time, now, limit),
            Expiring::Uploads => read::uploads_due(view, from, time, limit),
            Expiring::Dirs => read::dirs_due(view, from, limit),
            Expiring::Retentions(wall) => read::retentions_due(view, from, wall, time, limit),
            Expiring::Pins => read::pins_due(view, from, time, limit),
            Expiring::Leases => read::leases_due(view, from, time, limit),
            Expiring::Released => read::released_due(view, from, time, limit),
            Expiring::History => read::history_due(view, from, limit),
            Expiring::Retained => read::retained_due(view, from, limit),
        }
    }
}

/// One scan of a table. It may span several time slices.
pub(crate) struct Sweep {
    rows: Expiring,
    /// Key at which the scan resumes.
    from: Option<Bytes>,
    /// Earliest due time among the rows that it has skipped.
    pub next_due: Option<ShardTime>,
    /// Time spent searching, as opposed to dropping.
    pub scan_time: Duration,
}

impl Sweep {
    pub(crate) fn new(rows: Expiring) -> Sweep {
        Sweep {
            rows,
            from: None,
            next_due: None,
            scan_time: Duration::ZERO,
        }
    }

    /// Drops the due rows. Returns false if it reached the deadline first. Each call makes some
    /// progress.
    ///
    /// # Errors
    /// The error of a failed batch. The scan can be resumed or restarted at any time.
    pub(crate) async fn resume(
        &mut self,
        throttle: &ScanThrottle,
        shard: &Group,
        deadline: Duration,
    ) -> Result<bool> {
        loop {
            let rows = self.rows;
            let from = self.from.clone();
            let time = shard.proposer.time();
            let began = throttle.now();
            let due = read_stale(shard, move |view| rows.find_due(view, from, time)).await?;
            self.scan_time += throttle.now().saturating_sub(began);
            self.next_due = self.next_due.into_iter().chain(due.next_due).min();
            // The task may only recall a delegation, and must then run again during its backoff.
            if rows == Expiring::Dirs
                && !due.found.is_empty()
                && shard.applied_header()?.delegation_counts().total() > 0
            {
                self.next_due = Some(time.plus_ms(DELEGATION_TTL_MS));
            }
            // Each row costs at least one record, so one entry could not finish more rows.
            for batch in due.found.chunks(PURGE_BATCH_DEFAULT) {
                if propose_until_done(throttle, shard, deadline, rows.task(batch.to_vec())).await? {
                    self.from = batch.last().map(|last| keys::successor(last));
                }
                if throttle.now() >= deadline {
                    return Ok(false);
                }
            }
            self.from = due.next;
            if self.from.is_none() || throttle.now() >= deadline {
                return Ok(self.from.is_none());
            }
        }
    }
}

/// Purges all due deletions of a shard. With `now`, purges the others too, releases what only
/// removed snapshots needed, and shortens the delay of all content that has been released.
///
/// # Errors
/// The error of a failed batch. The purge can be restarted at any time.
pub(crate) async fn purge_deletions(
    throttle: &ScanThrottle,
    shard: &Group,
    now: bool,
) -> Result<()> {
    let mut sweep = Sweep::new(Expiring::Deletions { now });
    sweep.resume(throttle, shard, Duration::MAX).await?;
    if now {
        let mut sweep = Sweep::new(Expiring::Retained);
        sweep.resume(throttle, shard, Duration::MAX).await?;
        let task = MaintenanceTask::ReleaseEarly;
        shard.proposer.propose_maintenance(task).await?;
    }
    Ok(())
}

/// Proposes a maintenance task until its work is done, and at least once. Returns false if it
/// reached the deadline first.
pub(crate) async fn propose_until_done(
    throttle: &ScanThrottle,
    shard: &Group,
    deadline: Duration,
    task: MaintenanceTask,
) -> Result<bool> {
    loop {
        let started = throttle.now();
        let done = shard.proposer.propose_maintenance(task.clone()).await?;
        // The pause counts twice, because the step also occupies the log and the other replicas.
        tokio::time::sleep(2 * throttle.pause_since(started)).await;
        if !done.more || throttle.now() >= deadline {
            return Ok(!done.more);
        }
    }
}

/// Reads the locally applied state without a read barrier.
pub(crate) async fn read_stale<T: Send + 'static>(
    shard: &Group,
    read: impl FnOnce(&GroupView) -> Result<T> + Send + 'static,
) -> Result<T> {
    shard.read(ReadLevel::Stale, read).await
}
