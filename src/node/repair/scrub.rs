//! The scrub: slowly verifies every stored chunk and record, so that corruption is found while
//! other copies exist. A corrupt chunk is taken out of use at once and fetched again. A replica
//! with corrupt records is repaired or replaced.
//!
//! The worker keeps the time, and starts a task for each run that is due (`scrub_jobs`). So all disks are
//! read at once, and none waits for another. Runs and requests survive restarts.

use crate::repair::component::Repair;
use crate::repair::scrub_jobs::{Job, JobState};
use dfs_core::error::{Code, Result};
use dfs_env::worker::{Errors, Progress, RunRequests, Worker};
use dfs_proto::ScrubInfo;
use dfs_store::chunks::{DiskScrub, ScrubDisk, ScrubStep};
use dfs_store::scrub_checkpoint::{self, ScrubCheckpoints, ScrubTarget};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks for whether a run is due, and between estimates of what it has left.
const POLL_INTERVAL: Duration = Duration::from_secs(60);
/// Interval between checkpoints. A restart loses at most this much progress.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(600);
/// Delay before a failed run resumes.
const RETRY_DELAY: Duration = Duration::from_secs(600);

/// The records, or a working disk, with its job.
struct Assignment {
    target: ScrubTarget,
    job: Arc<Job>,
    disk: Option<ScrubDisk>,
}

/// Scrubs the chunks and records. It is busy while any of its tasks runs.
#[derive(Default)]
pub(crate) struct ScrubWorker {
    /// Uptime is accounted for up to this time.
    accounted_until: Duration,
    saved_at: Duration,
}

impl ScrubWorker {
    /// Adds the elapsed uptime, starts the runs that are due, and saves the checkpoints if that is due.
    async fn tick(&mut self, repair: &Arc<Repair>, errors: &Errors) {
        let now = repair.env.clock.now();
        let ran = now.saturating_sub(self.accounted_until).as_millis();
        let ran = u64::try_from(ran).unwrap_or(u64::MAX);
        self.accounted_until = now;
        for job in repair.scrub.jobs.lock().values() {
            job.state.lock().add_uptime(ran);
        }
        for assignment in repair.scrub_assignments() {
            assignment.report();
            if assignment.job.claim(assignment.target, now) {
                let task = repair.clone().run_scrub(assignment, errors.clone());
                repair.env.spawn.spawn("scrub run", Box::pin(task));
            }
        }
        if now.saturating_sub(self.saved_at) >= CHECKPOINT_INTERVAL {
            self.saved_at = now;
            repair.save_scrub_checkpoints().await;
        }
    }
}

impl Worker for ScrubWorker {
    type Component = Repair;
    const NAME: &'static str = "scrub";
    const WORKS_FIRST: bool = true;

    async fn start(&mut self, repair: &Arc<Repair>) {
        repair.load_scrub_checkpoints().await;
        self.accounted_until = repair.env.clock.now();
        self.saved_at = self.accounted_until;
    }

    async fn wait(&mut self, repair: &Arc<Repair>) {
        let _ = tokio::time::timeout(POLL_INTERVAL, repair.scrub.changed.notified()).await;
    }

    async fn work(&mut self, repair: &Arc<Repair>, errors: &Errors) {
        self.tick(repair, errors).await;
        while (repair.scrub.present().iter()).any(|job| job.state.lock().has_task) {
            self.wait(repair).await;
            self.tick(repair, errors).await;
        }
    }

    /// Counts the bytes of the disks that have an unfinished run.
    fn progress(repair: &Repair) -> Option<Progress> {
        let mut progress = None;
        for job in repair.scrub.present() {
            let state = job.state.lock();
            let run = state.checkpoint.run.as_ref();
            if let Some(run) = run.filter(|run| run.position.is_some()) {
                let sum = progress.get_or_insert(Progress { done: 0, total: 0 });
                sum.done += run.read_bytes;
                sum.total += run.read_bytes + state.remaining_bytes;
            }
        }
        progress
    }
}

impl Assignment {
    /// Updates what operators see of the disk.
    fn report(&self) {
        if let Some(disk) = &self.disk {
            let state = self.job.state.lock();
            disk.report(state.checkpoint.completed, state.is_overdue());
        }
    }
}

impl Repair {
    /// Has this node verify all that it stores, in runs that begin after this call.
    pub(crate) async fn request_scrub(&self) {
        self.load_scrub_checkpoints().await;
        // A disk that was just added has no job yet.
        self.scrub_assignments();
        for job in self.scrub.jobs.lock().values() {
            job.requests.request();
        }
        self.scrub.changed.notify_one();
        self.save_scrub_checkpoints().await;
    }

    /// Returns the scrub progress of all working disks together. A scrub counts as running until it is
    /// complete, also while it waits to begin or to resume after a failure.
    pub(crate) fn local_scrub_status(&self) -> ScrubInfo {
        let mut info = ScrubInfo {
            node: self.local.id,
            verified: 0,
            chunks: self.storage.chunk_store().totals().0,
            corrupt: 0,
            running: false,
        };
        for job in self.scrub.present() {
            info.running |= job.is_running();
            let state = job.state.lock();
            info.verified += state.checkpoint.verified;
            info.corrupt += state.checkpoint.corrupt;
        }
        info
    }

    /// Returns what can be scrubbed now. Creates the jobs of new disks, and drops those of former ones.
    fn scrub_assignments(&self) -> Vec<Assignment> {
        let store = self.storage.chunk_store();
        let mut targets = BTreeMap::from([(ScrubTarget::Records, None)]);
        for disk in store.scrub_disks() {
            targets.insert(disk.target(), Some(disk));
        }
        // A failed disk may return, and its id may be unknown.
        let keeps_all = store.failed_count() > 0;
        let mut jobs = self.scrub.jobs.lock();
        jobs.retain(|target, job| {
            job.state.lock().is_present = targets.contains_key(target);
            keeps_all || targets.contains_key(target)
        });
        let mut assignments = Vec::new();
        for (target, disk) in targets {
            let job = jobs.entry(target).or_default().clone();
            job.state.lock().is_present = true;
            assignments.push(Assignment { target, job, disk });
        }
        assignments
    }

    /// Reads the checkpoints, unless that has been done.
    async fn load_scrub_checkpoints(&self) {
        let mut is_loaded = self.scrub.is_loaded.lock().await;
        if *is_loaded {
            return;
        }
        match scrub_checkpoint::read(&*self.env.disk, &self.local.data).await {
            Ok(saved) => {
                let mut jobs = self.scrub.jobs.lock();
                for (target, checkpoint) in saved {
                    jobs.entry(target).or_default().state.lock().checkpoint = checkpoint;
                }
            }
            Err(error) => {
                tracing::warn!(%error, "cannot read the scrub checkpoints; starting a scrub");
                for assignment in self.scrub_assignments() {
                    assignment.job.state.lock().make_due();
                }
            }
        }
        *is_loaded = true;
    }

    /// Only logs a failure, because a full or failing disk needs its scrub too.
    async fn save_scrub_checkpoints(&self) {
        let _saving = self.scrub.is_loaded.lock().await;
        let mut checkpoints = ScrubCheckpoints::new();
        for (target, job) in self.scrub.jobs.lock().iter() {
            checkpoints.insert(*target, job.to_save());
        }
        let disk = &*self.env.disk;
        if let Err(error) = scrub_checkpoint::write(disk, &self.local.data, &checkpoints).await {
            tracing::warn!(%error, "cannot write the scrub checkpoints");
        }
    }

    /// The task of a claimed job.
    async fn run_scrub(self: Arc<Self>, assignment: Assignment, errors: Errors) {
        let job = &assignment.job;
        let disk = assignment.disk.as_ref();
        let outcome = match disk {
            Some(disk) => self.scrub_disk(job, disk).await,
            None => self.scrub_records().await.map(|()| true),
        };
        match outcome {
            Ok(true) => {
                job.state.lock().finish_run(self.env.clock.wall());
                assignment.report();
                self.save_scrub_checkpoints().await;
                job.requests.finish_run();
            }
            Ok(false) => {}
            // The failure of a disk has its own report.
            Err(_) if disk.is_some_and(|disk| !disk.is_working()) => {}
            Err(error) => {
                tracing::warn!(%error, "scrub failed; resuming later");
                errors.record(&error);
                job.state.lock().not_before = self.env.clock.now() + RETRY_DELAY;
            }
        }
        job.state.lock().has_task = false;
        self.scrub.changed.notify_one();
    }

    /// Runs or resumes the scrub of a disk. Returns false if a request has preempted it.
    async fn scrub_disk(&self, job: &Job, disk: &ScrubDisk) -> Result<bool> {
        let run = job.state.lock().checkpoint.run.clone().unwrap_or_default();
        let mut scrub = disk.scrub(run.position)?;
        let mut estimate_at = Duration::ZERO;
        loop {
            let began = self.env.clock.now();
            if began >= estimate_at {
                estimate_at = began + POLL_INTERVAL;
                let remaining_bytes = scrub.remaining_bytes();
                job.state.lock().remaining_bytes = remaining_bytes;
            }
            let Some(step) = scrub.step().await? else {
                break;
            };
            self.record_scrub_step(&mut job.state.lock(), &scrub, &step);
            let due = began + job.state.lock().time_for(step.read_bytes);
            let pause = due.saturating_sub(self.env.clock.now());
            // The only place at which the scrub of a disk yields to clients.
            let pause = pause.max(self.throttle.pause_since(began));
            let is_preempted = |it: &RunRequests| !run.is_requested && it.needs_run();
            let preempted = job.requests.wait_until(is_preempted);
            if tokio::time::timeout(pause, preempted).await.is_ok() {
                return Ok(false);
            }
        }
        let done = job.state.lock().checkpoint.clone();
        let disk = disk.dir().display();
        tracing::info!(%disk, verified = done.verified, corrupt = done.corrupt, "scrub ended");
        Ok(true)
    }

    /// Counts a step, and has its corrupt chunks repaired.
    fn record_scrub_step(&self, state: &mut JobState, scrub: &DiskScrub, step: &ScrubStep) {
        state.remaining_bytes = state.remaining_bytes.saturating_sub(step.read_bytes);
        let checkpoint = &mut state.checkpoint;
        checkpoint.verified += step.chunks;
        checkpoint.corrupt += step.bad.len() as u64;
        if let Some(run) = &mut checkpoint.run {
            run.read_bytes += step.read_bytes;
            run.position = Some(scrub.position().clone());
        }
        self.totals().scrubbed.inc_by(step.chunks);
        self.totals().corrupt.inc_by(step.bad.len() as u64);
        for (fragment, error) in &step.bad {
            if error.code == Code::Corrupt {
                tracing::error!(chunk = %fragment, %error, "scrub found a corrupt chunk");
                self.chunks.repair_queue().enqueue(*fragment);
            } else {
                // The file cannot be opened. That needs an operator.
                tracing::error!(chunk = %fragment, %error, "scrub cannot read a chunk");
            }
        }
    }
}
