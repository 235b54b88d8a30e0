//! Runs the rules of all buckets about hourly. Every gateway looks for buckets that are due, and the
//! schedule is stored in the buckets, so it depends neither on one node nor on its uptime.

use super::claim;
use super::report::Report;
use super::run::Run;
use crate::gateway::Gateway;
use dfs_client::types::{DfsPath, Kind};
use dfs_client::worker::{Errors, Runner, Worker};
use dfs_client::{Code, LifecycleRecord, ListOptions, Result, ScanThrottle, Setting};
use futures::future::BoxFuture;
use futures::{StreamExt, stream};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const RUNS_PER_DAY: u32 = 24;
/// How often a gateway looks at the buckets between two of their runs.
const POLLS_PER_RUN: u32 = 6;
/// The shortest time between two polls, and how soon a new `lifecycle_day` is noticed.
const TICK: Duration = Duration::from_secs(1);
/// The shortest time after which another gateway continues a run that has saved no progress.
const LEASE_MIN: Duration = Duration::from_secs(10);
/// How often a run saves its progress within a lease.
const SAVES_PER_LEASE: u32 = 10;
/// A run is interrupted after this time, so that a large bucket does not starve the others.
const TURN_MAX: Duration = Duration::from_secs(30 * 60);
/// The buckets that one gateway works on at a time.
const CONCURRENT_BUCKETS: usize = 4;

/// Applies the rules of the gateway's buckets until the future is dropped, which is safe at any time.
pub fn run_on_schedule(gateway: &Gateway, runner: &Runner) -> BoxFuture<'static, ()> {
    gateway
        .metrics()
        .record_lifecycle(Report::default().counts());
    runner.run::<LifecycleWorker>(&Arc::new(Scheduler {
        gateway: gateway.clone(),
        buckets_left: AtomicU64::new(0),
    }))
}

/// Polls all buckets, and applies the rules of those that are due.
#[derive(Default)]
struct LifecycleWorker {
    /// The start of the latest poll.
    polled_at: Option<Duration>,
}

impl Worker for LifecycleWorker {
    type Component = Scheduler;
    const NAME: &'static str = "lifecycle";

    async fn wait(&mut self, scheduler: &Arc<Scheduler>) {
        let env = scheduler.gateway.env();
        if let Some(polled_at) = self.polled_at {
            env.wait_for_tick(TICK).await;
            while env.clock.now() < polled_at + scheduler.interval() / POLLS_PER_RUN {
                env.wait_for_tick(TICK).await;
            }
        }
        while scheduler.gateway.node().ensure_ready().is_err() {
            env.wait_for_tick(TICK).await;
        }
    }

    async fn work(&mut self, scheduler: &Arc<Scheduler>, errors: &Errors) {
        self.polled_at = Some(scheduler.gateway.env().clock.now());
        match scheduler.poll(errors).await {
            // No bucket was created yet.
            Err(error) if error.code == Code::NotFound => {}
            Err(error) => {
                tracing::warn!(%error, "cannot list the buckets for their lifecycle rules");
                errors.record(&error);
            }
            Ok(()) => {}
        }
    }

    fn queue_length(scheduler: &Scheduler) -> Option<u64> {
        Some(scheduler.buckets_left.load(Ordering::Relaxed))
    }
}

struct Scheduler {
    gateway: Gateway,
    /// The buckets that the running poll has listed and not finished.
    buckets_left: AtomicU64,
}

impl Scheduler {
    fn interval(&self) -> Duration {
        Duration::from_millis(self.gateway.node().setting(Setting::LifecycleDay)) / RUNS_PER_DAY
    }

    fn lease(&self) -> Duration {
        LEASE_MIN.max(self.interval() / POLLS_PER_RUN / 2)
    }

    async fn poll(&self, errors: &Errors) -> Result<()> {
        let directory = self.gateway.buckets().directory();
        // With attributes, one unavailable shard would delay the whole page.
        let mut pages = self
            .gateway
            .node_client()
            .fs()
            .list(directory, ListOptions::default());
        while let Some(page) = pages.next_page().await? {
            let mut buckets = Vec::new();
            for (name, entry) in page.entries {
                if entry.kind() == Kind::Dir {
                    buckets.push(directory.join(&name)?);
                }
            }
            self.buckets_left
                .store(buckets.len() as u64, Ordering::Relaxed);
            stream::iter(buckets)
                .for_each_concurrent(CONCURRENT_BUCKETS, |bucket| self.visit(bucket, errors))
                .await;
        }
        Ok(())
    }

    async fn visit(&self, bucket: DfsPath, errors: &Errors) {
        match self.run_if_due(&bucket, errors).await {
            // The bucket or its rules were deleted meanwhile.
            Err(error) if error.code == Code::NotFound => {}
            Err(error) => {
                self.gateway.metrics().record_lifecycle([("failed", 1)]);
                tracing::warn!(%bucket, %error, "a run of lifecycle rules has failed");
                errors.record(&format!("{bucket}: {}", error.message));
            }
            Ok(()) => {}
        }
        self.buckets_left.fetch_sub(1, Ordering::Relaxed);
    }

    async fn run_if_due(&self, bucket: &DfsPath, errors: &Errors) -> Result<()> {
        let node = self.gateway.node_client();
        let info = node.objects().lifecycle(bucket).await?;
        let at = self.gateway.env().clock.wall();
        // New rules wait for one interval, which leaves time for a dry run.
        let Some(found) = info.record.clone() else {
            let idle = LifecycleRecord {
                at,
                ..LifecycleRecord::default()
            };
            return claim::save(node, bucket, None, idle).await.map(drop);
        };
        if !claim::is_free(&found, at, self.interval(), self.lease()) {
            return Ok(());
        }
        let mut run = Run::of(node, bucket, info, false).await?;
        run.skip_to(&found.position);
        let result = self.take_turn(bucket, found, &mut run).await;
        self.record(bucket, run.report(), errors);
        result
    }

    /// Takes steps for as long as the bucket has this record, or one that this call has saved.
    async fn take_turn(
        &self,
        bucket: &DfsPath,
        mut record: LifecycleRecord,
        run: &mut Run,
    ) -> Result<()> {
        let env = self.gateway.env();
        let node = self.gateway.node_client();
        let gateway = self.gateway.clone();
        let throttle = ScanThrottle::new(env.clock.clone(), move || {
            gateway.node().setting(Setting::ScanPause)
        });
        let holder = env.rng.u64().max(1);
        let started = env.clock.now();
        let mut next_save = started;
        let mut has_more = Ok(true);
        loop {
            let began = env.clock.now();
            let ends = has_more != Ok(true) || began >= started + TURN_MAX;
            if ends || began >= next_save {
                let position = match &has_more {
                    Ok(has_more) => has_more.then(|| run.position()),
                    // The step may have passed keys that it has not deleted.
                    Err(_) => Some(&record.position[..]),
                };
                let error = run.report().errors.first();
                let mut new = claim::advanced(&record, env.clock.wall(), holder, position, error);
                if let Err(error) = &has_more {
                    // The run that takes over repeats the step, and can clear this.
                    new.failure = Some(claim::describe(error));
                }
                if !claim::save(node, bucket, Some(record), new.clone()).await? || ends {
                    return has_more.map(drop);
                }
                record = new;
                next_save = began + self.lease() / SAVES_PER_LEASE;
            }
            has_more = run.step().await;
            throttle.pause(began).await;
        }
    }

    fn record(&self, bucket: &DfsPath, report: &Report, errors: &Errors) {
        self.gateway.metrics().record_lifecycle(report.counts());
        for error in &report.errors {
            tracing::warn!(%bucket, %error, "a lifecycle rule was not applied");
            errors.record(error);
        }
        if *report != Report::default() {
            let Report {
                expired,
                erased_versions,
                erased_markers,
                aborted_uploads,
                retained,
                failed,
                ..
            } = *report;
            tracing::info!(
                %bucket, expired, erased_versions, erased_markers, aborted_uploads, retained, failed,
                "applied lifecycle rules"
            );
        }
    }
}
