//! The schedule and state of a node's scrubbers: one for each disk, and one for the metadata records.
//!
//! A chunk may be the first of one run and the last of the next. So a run must end within
//! [`VERIFIED_WITHIN`] of the beginning of the previous one, and begins after half of that time.
//! Only uptime counts.
//!
//! A request preempts a scheduled run. During a requested run it adds another one, because
//! frequent requests must not keep the scrubber from reaching the last chunks.

use dfs_core::limits::MIB;
use dfs_core::types::WallTime;
use dfs_env::worker::RunRequests;
use dfs_store::scrub_checkpoint::{ScrubCheckpoint, ScrubRun, ScrubTarget};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

const DAY_SECONDS: u64 = 24 * 3_600;
/// Each chunk is verified at least this often. Otherwise the scrub of its disk is overdue.
const VERIFIED_WITHIN: Duration = Duration::from_secs(30 * DAY_SECONDS);
/// Interval between the beginnings of two runs over a disk.
const DISK_INTERVAL: Duration = Duration::from_secs(15 * DAY_SECONDS);
/// A scheduled run plans to end this much early, for what its estimate misses.
const MARGIN: Duration = Duration::from_secs(DAY_SECONDS);
/// Interval between record checks.
const RECORD_INTERVAL: Duration = Duration::from_secs(7 * DAY_SECONDS);
/// The lowest read rate of a scheduled run: about a twentieth of what a hard disk can do.
const BYTES_PER_SECOND_MIN: u64 = 8 * MIB;

/// The scrubbers of one node.
#[derive(Default)]
pub(super) struct Scrub {
    pub jobs: Mutex<BTreeMap<ScrubTarget, Arc<Job>>>,
    /// Held while the checkpoints are read or written. True once they have been read.
    pub is_loaded: tokio::sync::Mutex<bool>,
    /// Notified after a request, and when a task ends.
    pub changed: Notify,
}

/// One scrubber.
#[derive(Default)]
pub(super) struct Job {
    pub state: Mutex<JobState>,
    pub requests: RunRequests,
}

#[derive(Default)]
pub(super) struct JobState {
    pub checkpoint: ScrubCheckpoint,
    /// False while its disk has failed. It continues if the disk returns.
    pub is_present: bool,
    pub has_task: bool,
    /// A failed run does not resume before this time.
    pub not_before: Duration,
    /// The latest estimate of the current run.
    pub remaining_bytes: u64,
}

impl Scrub {
    /// Returns the jobs of the records and the working disks.
    pub fn present(&self) -> Vec<Arc<Job>> {
        let mut jobs = Vec::from_iter(self.jobs.lock().values().cloned());
        jobs.retain(|job| job.state.lock().is_present);
        jobs
    }
}

impl Job {
    /// Begins or resumes a run if one is due. If it returns true, the caller starts its task.
    pub fn claim(&self, target: ScrubTarget, now: Duration) -> bool {
        let mut state = self.state.lock();
        if state.has_task {
            return false;
        }
        if self.requests.needs_run() {
            self.requests.start_run();
            begin(&mut state.checkpoint, true);
        } else if state.checkpoint.run.is_none() && state.age() >= interval(target) {
            begin(&mut state.checkpoint, false);
        } else if state.checkpoint.run.is_none() || now < state.not_before {
            return false;
        }
        state.has_task = true;
        true
    }

    /// Returns the checkpoint to save. After a restart, one new run serves all requests.
    pub fn to_save(&self) -> ScrubCheckpoint {
        let state = self.state.lock();
        let mut checkpoint = state.checkpoint.clone();
        if self.requests.needs_run() {
            begin(&mut checkpoint, true);
        }
        checkpoint
    }

    /// Returns whether a run is unfinished, or waits to begin.
    pub fn is_running(&self) -> bool {
        let state = self.state.lock();
        state.has_task || state.checkpoint.run.is_some() || self.requests.is_pending()
    }
}

impl JobState {
    pub fn add_uptime(&mut self, ms: u64) {
        let checkpoint = &mut self.checkpoint;
        checkpoint.age_ms = checkpoint.age_ms.saturating_add(ms);
        if let Some(run) = &mut checkpoint.run {
            run.elapsed_ms = run.elapsed_ms.saturating_add(ms);
        }
    }

    /// Makes a run due at once, because the time of the last one is unknown.
    pub fn make_due(&mut self) {
        self.checkpoint.age_ms = DISK_INTERVAL.as_secs() * 1_000;
    }

    pub fn finish_run(&mut self, now: WallTime) {
        if let Some(run) = self.checkpoint.run.take() {
            self.checkpoint.age_ms = run.elapsed_ms;
            self.checkpoint.completed = Some(now);
        }
        self.remaining_bytes = 0;
    }

    fn is_requested(&self) -> bool {
        (self.checkpoint.run.as_ref()).is_some_and(|run| run.is_requested)
    }

    pub fn is_overdue(&self) -> bool {
        self.age() > VERIFIED_WITHIN
    }

    /// Returns how long the read of this many bytes should take, at the lowest rate that ends the run
    /// in time. No rate limits a run that was requested or is late.
    pub fn time_for(&self, bytes: u64) -> Duration {
        let left = (VERIFIED_WITHIN - MARGIN).saturating_sub(self.age());
        if self.is_requested() || left.as_secs() == 0 {
            return Duration::ZERO;
        }
        let rate = BYTES_PER_SECOND_MIN.max(self.remaining_bytes / left.as_secs());
        Duration::from_micros(bytes.saturating_mul(1_000_000) / rate)
    }

    fn age(&self) -> Duration {
        Duration::from_millis(self.checkpoint.age_ms)
    }
}

fn interval(target: ScrubTarget) -> Duration {
    match target {
        ScrubTarget::Records => RECORD_INTERVAL,
        ScrubTarget::DataDir | ScrubTarget::Disk(_) => DISK_INTERVAL,
    }
}

/// Replaces any unfinished run with one that covers everything.
fn begin(checkpoint: &mut ScrubCheckpoint, is_requested: bool) {
    checkpoint.verified = 0;
    checkpoint.corrupt = 0;
    checkpoint.run = Some(ScrubRun {
        is_requested,
        ..ScrubRun::default()
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Scrubs a disk for a year, an hour at a time. Returns its runs, and whether it was ever overdue.
    fn a_year(target: ScrubTarget, stored: u64, bytes_per_hour_max: u64) -> (u64, bool) {
        let job = Job::default();
        let mut runs = 0;
        let mut was_overdue = false;
        for _ in 0..365 * 24 {
            if job.claim(target, Duration::ZERO) {
                job.state.lock().remaining_bytes = stored;
            }
            let mut state = job.state.lock();
            let micros_per_gib = state.time_for(1 << 30).as_micros().max(1) as u64;
            let read = bytes_per_hour_max.min((HOUR_MS << 30) / micros_per_gib * 1_000);
            state.remaining_bytes = state.remaining_bytes.saturating_sub(read);
            state.add_uptime(HOUR_MS);
            was_overdue |= state.is_overdue();
            if state.has_task && state.remaining_bytes == 0 {
                state.finish_run(WallTime(0));
                state.has_task = false;
                runs += 1;
            }
        }
        (runs, was_overdue)
    }

    #[test]
    fn a_disk_that_keeps_the_scheduled_rate_is_never_overdue() {
        for tebibytes in [0_u64, 1, 20, 80, 1_000] {
            let (runs, was_overdue) = a_year(ScrubTarget::DataDir, tebibytes << 40, u64::MAX);
            assert!((23..=24).contains(&runs), "{tebibytes} TiB: {runs} runs");
            assert!(!was_overdue, "{tebibytes} TiB");
        }
    }

    #[test]
    fn a_disk_that_takes_more_than_half_of_the_time_is_overdue() {
        let hours = |days: u64| days * 24;
        assert!(!a_year(ScrubTarget::DataDir, hours(14) << 30, 1 << 30).1);
        assert!(a_year(ScrubTarget::DataDir, hours(16) << 30, 1 << 30).1);
    }

    #[test]
    fn records_are_checked_weekly() {
        assert_eq!(a_year(ScrubTarget::Records, 0, u64::MAX), (52, false));
    }
}
