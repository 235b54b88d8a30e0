//! Restores the fragments that a backfill scan finds missing: ranks them by what the other nodes
//! have, and copies or rebuilds them in that order.
//!
//! A node restores only its own fragment of a chunk. So the fragment of an offline owner is rebuilt
//! only if a node is spare, and otherwise causes no work. What it has no space for goes to `handoff`.

use crate::chunk::fetch::Absence;
use crate::chunk::survey::ChunkSurvey;
use crate::repair::backfill::backlog::Priority;
use crate::repair::backfill::scan::BackfillScan;
use crate::repair::component::Repair;
use crate::repair::gc::ReferenceSource;
use crate::repair::topology::ScanTopology;
use dfs_core::error::{Code, Result};
use dfs_core::types::FragmentId;
use dfs_proto::ChunkCheck;
use futures::{StreamExt, stream};

/// Concurrent fetches: enough to keep several nodes busy, and few enough to leave capacity for user
/// requests.
const FETCH_CONCURRENCY: usize = 4;
/// After this many fetches, a scan checks the topology and sends the pending repair hints.
const FETCHES_PER_ROUND: usize = 256;
/// Chunks that are surveyed together. It bounds the memory of a survey.
const SURVEYED_CHUNKS_MAX: usize = 1_024;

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
            .survey(&mut surveys, ChunkCheck::CountOnly)
            .await;
        let now = self.env.clock.now();
        for ((fragment, len), survey) in missing.iter().zip(&surveys) {
            scan.backlog.add(*fragment, *len, Priority::of(survey), now);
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
            for part in fragments.chunks(FETCHES_PER_ROUND) {
                self.ensure_scan_topology(topology)?;
                // Some may have arrived while they waited in the backlog.
                let missing = self.filter_missing(part).await?;
                self.fetch_fragments(missing, priority, scan).await;
                self.send_repair_hints().await;
            }
        }
        Ok(())
    }

    async fn fetch_fragments(
        &self,
        fragments: Vec<(FragmentId, u32)>,
        priority: Priority,
        scan: &mut BackfillScan,
    ) {
        let mut fetches = stream::iter(fragments)
            .map(|(fragment, len)| async move {
                (
                    fragment,
                    len,
                    self.chunks.fetch_or_classify(fragment, len).await,
                )
            })
            .buffer_unordered(FETCH_CONCURRENCY);
        let mut lost = Vec::new();
        let mut rejected = Vec::new();
        while let Some((fragment, len, fetched)) = fetches.next().await {
            match fetched {
                Ok(()) => {
                    scan.moved += 1;
                    scan.backlog.record_restored(priority);
                    let was_misplaced = priority == Priority::HandedOff;
                    self.backfill
                        .record_scan_fetch(fragment, len, was_misplaced);
                }
                Err((_, error)) if error.code == Code::NoSpace => rejected.push((fragment, len)),
                Err((Absence::Lost, _)) => lost.push((fragment, len)),
                Err((absence, error)) => {
                    scan.record_missing(fragment, len, absence);
                    tracing::debug!(%fragment, %error, "cannot fetch a chunk");
                }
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
