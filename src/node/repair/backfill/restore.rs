//! Restores the fragments that a backfill scan finds missing: ranks them by what the other nodes
//! have, and copies or rebuilds them in that order.
//!
//! A node restores only its own fragment of a chunk. So the fragment of an offline owner is rebuilt
//! only if a node is spare, and otherwise causes no work. What it has no space for goes to `handoff`.

use crate::chunk::fetch::Absence;
use crate::chunk::survey::ChunkSurvey;
use crate::repair::backfill::backlog::Priority;
use crate::repair::backfill::jobs::{self, Job, Missing};
use crate::repair::backfill::scan::BackfillScan;
use crate::repair::component::Repair;
use crate::repair::gc::ReferenceSource;
use crate::repair::topology::ScanTopology;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::FragmentId;
use dfs_proto::ChunkCheck;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::VecDeque;
use std::time::Duration;

/// A round starts no further job after this time, or after this many failures. The scan then handles
/// the failures, and sends the pending repair hints.
const ROUND_TIME_MAX: Duration = Duration::from_secs(10);
const ROUND_FAILURES_MAX: usize = 256;
/// Chunks that are surveyed together. It bounds the memory of a survey.
const SURVEYED_CHUNKS_MAX: usize = 1_024;

/// What a job has done about one fragment.
enum Outcome {
    /// It is verified and durable.
    Restored,
    /// Its batch did not bring it, so it needs a job of its own.
    Undelivered,
    Failed(Absence, Error),
}

impl Repair {
    /// Counts fragments that belong on this node, each given with its chunk's length, and adds the
    /// missing ones to the backlog.
    pub(super) async fn check_assigned(
        &self,
        mut assigned: Vec<(FragmentId, u32)>,
        scan: &mut BackfillScan,
    ) -> Result<()> {
        for (fragment, _) in &assigned {
            scan.wanted.add(fragment.chunk);
        }
        assigned.retain(|(fragment, _)| !scan.is_known_missing(fragment));
        let missing = self.filter_missing(&assigned).await?;
        // Those on an adopted disk need no fetch, but are missing until they are verified.
        let chunks = self.storage.chunk_store();
        let absent = chunks.without_unverified(missing.clone()).await?;
        let unverified = (missing.len() - absent.len()) as u64;
        scan.unverified += unverified;
        scan.missing += unverified;
        for part in absent.chunks(SURVEYED_CHUNKS_MAX) {
            self.add_to_backlog(part, scan).await;
        }
        self.backfill
            .record_missing(scan.missing + scan.backlog.count());
        assigned.retain(|it| missing.binary_search(it).is_err());
        for part in assigned.chunks(SURVEYED_CHUNKS_MAX) {
            self.find_unreadable(part, scan).await;
        }
        Ok(())
    }

    /// Returns those of these fragments that are not stored locally, sorted.
    pub(super) async fn filter_missing(
        &self,
        wanted: &[(FragmentId, u32)],
    ) -> Result<Vec<(FragmentId, u32)>> {
        let fragments = wanted.iter().map(|(fragment, _)| *fragment).collect();
        let stored = self.storage.chunk_store().have_many(fragments).await?;
        let mut missing: Vec<_> = wanted
            .iter()
            .zip(stored)
            .filter(|((_, len), stored)| *stored != Some(u64::from(*len)))
            .map(|(wanted, _)| *wanted)
            .collect();
        missing.sort_unstable();
        Ok(missing)
    }

    async fn add_to_backlog(&self, missing: &[(FragmentId, u32)], scan: &mut BackfillScan) {
        if self.uses_handoff_nodes() {
            return self.add_unless_handed_off(missing, scan).await;
        }
        let view = self.cluster.view();
        let mut surveys = Vec::with_capacity(missing.len());
        for (fragment, len) in missing {
            let candidates = view.read_candidates(fragment.chunk);
            surveys.push(ChunkSurvey::new(
                fragment.chunk,
                u64::from(*len),
                candidates,
            ));
        }
        self.chunks
            .survey(&mut surveys, ChunkCheck::IndexOnly)
            .await;
        let now = self.env.clock.now();
        for ((fragment, len), survey) in missing.iter().zip(&surveys) {
            let priority = Priority::of(survey, self.local.id);
            scan.backlog.add(*fragment, *len, priority, now);
        }
    }

    /// Checks the chunks of these stored fragments if the ring has fewer than k running nodes. A
    /// failed fetch usually reveals an unreadable chunk, but then no node may have one to make.
    async fn find_unreadable(&self, stored: &[(FragmentId, u32)], scan: &mut BackfillScan) {
        let view = self.cluster.view();
        let ring = view.rings.newest().nodes();
        let running = ring.iter().filter(|node| !view.is_down(**node)).count();
        let mut fragments = Vec::new();
        let mut surveys = Vec::new();
        for (fragment, len) in stored {
            if running < fragment.chunk.redundancy.needed() {
                fragments.push(*fragment);
                surveys.push(ChunkSurvey::everywhere(
                    &view,
                    fragment.chunk,
                    u64::from(*len),
                ));
            }
        }
        self.chunks
            .survey(&mut surveys, ChunkCheck::CountOnly)
            .await;
        for (fragment, survey) in fragments.into_iter().zip(surveys) {
            if survey.is_readable() {
                continue;
            }
            let absence = if survey.unresponsive.is_empty() {
                Absence::Lost
            } else {
                Absence::Unavailable
            };
            scan.record_unreadable(fragment, absence);
        }
    }

    /// Fetches the fragments of the backlog, the most endangered first.
    ///
    /// # Errors
    /// `busy` if the topology has changed, because other chunks may then be more endangered.
    pub(super) async fn fetch_backlog(
        &self,
        topology: &ScanTopology,
        scan: &mut BackfillScan,
        is_last_batch: bool,
    ) -> Result<()> {
        for (priority, fragments) in scan.backlog.take() {
            if scan
                .backlog
                .postpone(priority, fragments.len(), is_last_batch)
            {
                scan.record_postponed(priority, &fragments);
                continue;
            }
            self.ensure_scan_topology(topology)?;
            let sources = if self.storage.ensure_chunk_space().is_ok() {
                self.chunks.locate_sources(&fragments).await
            } else {
                vec![None; fragments.len()]
            };
            let mut jobs = jobs::plan(fragments, sources);
            while !jobs.is_empty() {
                self.ensure_scan_topology(topology)?;
                let failed = self.run_round(&mut jobs, topology, priority, scan).await;
                self.handle_failures(failed, priority, scan).await;
                self.send_repair_hints().await;
            }
        }
        Ok(())
    }

    /// Runs the first jobs, as many at once as the disks can take, and returns the failures. It waits
    /// for nothing but the jobs, because one that is not polled may keep a disk's turn.
    async fn run_round(
        &self,
        jobs: &mut VecDeque<Job>,
        topology: &ScanTopology,
        priority: Priority,
        scan: &mut BackfillScan,
    ) -> Vec<(Missing, Absence, Error)> {
        let deadline = self.env.clock.now() + ROUND_TIME_MAX;
        let in_flight_max = jobs::in_flight_bytes_max(self.storage.chunk_store().writable_count());
        let mut in_flight = 0;
        let mut running = FuturesUnordered::new();
        let mut failed = Vec::new();
        loop {
            let may_start = self.env.clock.now() < deadline
                && failed.len() < ROUND_FAILURES_MAX
                && self.ensure_scan_topology(topology).is_ok();
            while may_start
                && in_flight < in_flight_max
                && let Some(job) = jobs.pop_front()
            {
                in_flight += job.cost();
                running.push(async move { (job.cost(), self.run_job(&job).await) });
            }
            let Some((cost, outcomes)) = running.next().await else {
                return failed;
            };
            in_flight -= cost;
            let now = self.env.clock.now();
            for (missing, outcome) in outcomes {
                match outcome {
                    Outcome::Restored => {
                        scan.moved += 1;
                        scan.backlog.record_restored(priority);
                        let was_misplaced = priority == Priority::HandedOff;
                        self.backfill.record_scan_fetch(missing, was_misplaced, now);
                    }
                    Outcome::Undelivered => jobs.push_back(Job::single(missing)),
                    Outcome::Failed(absence, error) => failed.push((missing, absence, error)),
                }
            }
        }
    }

    async fn run_job(&self, job: &Job) -> Vec<(Missing, Outcome)> {
        // Some may have arrived while they waited in the backlog.
        let missing = self.filter_missing(&job.fragments).await;
        let missing = missing.unwrap_or_else(|_| job.fragments.clone());
        let mut delivered = None;
        if let Some(node) = job.source.filter(|_| !missing.is_empty()) {
            delivered = Some(self.chunks.fetch_batch(node, &missing).await);
        }
        let mut outcomes = Vec::with_capacity(missing.len());
        for (fragment, len) in missing {
            let outcome = match &delivered {
                Some(delivered) if delivered.contains(&fragment) => Outcome::Restored,
                Some(_) => Outcome::Undelivered,
                None => match self.chunks.fetch_or_classify(fragment, len).await {
                    Ok(()) => Outcome::Restored,
                    Err((absence, error)) => Outcome::Failed(absence, error),
                },
            };
            outcomes.push(((fragment, len), outcome));
        }
        outcomes
    }

    /// Hands off the fragments for which there is no space, and counts the others.
    async fn handle_failures(
        &self,
        failed: Vec<(Missing, Absence, Error)>,
        priority: Priority,
        scan: &mut BackfillScan,
    ) {
        let mut lost = Vec::new();
        let mut rejected = Vec::new();
        for ((fragment, len), absence, error) in failed {
            if error.code == Code::NoSpace {
                rejected.push((fragment, len));
            } else if absence == Absence::Lost {
                lost.push((fragment, len));
            } else {
                scan.record_missing(fragment, len, absence);
                tracing::debug!(%fragment, %error, "cannot fetch a chunk");
            }
        }
        lost.extend(self.hand_off(rejected, priority, scan).await);
        // A chunk may have been collected while it waited in the backlog.
        let chunks = lost.iter().map(|(fragment, _)| fragment.chunk).collect();
        let referenced = self.query_references(chunks).await.unwrap_or_default();
        for (at, (fragment, len)) in lost.into_iter().enumerate() {
            if referenced.get(at) != Some(&false) {
                scan.record_missing(fragment, len, Absence::Lost);
            }
        }
    }
}
