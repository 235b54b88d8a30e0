//! Has handoff nodes store the fragments that belong on this node, and for which it has no space.
//! Such a fragment is **misplaced**: its chunk has its full redundancy, so it does not keep the node
//! from being clean. `coverage` decides.
//!
//! Nothing records where the copies are. Each scan asks for them, and so replaces those that are
//! gone and makes no others. A handoff node treats its copy as an excess replica, which it deletes
//! only once this node has its own.

use crate::chunk::fetch::Absence;
use crate::chunk::survey::ChunkSurvey;
use crate::cluster::view::ClusterState;
use crate::repair::backfill::backlog::Priority;
use crate::repair::backfill::coverage::Coverage;
use crate::repair::backfill::jobs::Missing;
use crate::repair::backfill::scan::BackfillScan;
use crate::repair::component::Repair;
use dfs_core::error::Code;
use dfs_core::types::NodeId;
use dfs_proto::ChunkCheck;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::time::Duration;

/// Copies that are requested at once: half of what one node accepts, because commits need some too.
const COPY_CONCURRENCY: usize = 8;
/// Time for a handoff node to copy or rebuild one fragment, also on a busy hard disk.
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

impl Repair {
    /// Returns whether a scan must look for missing fragments on the handoff nodes.
    pub(super) fn uses_handoff_nodes(&self) -> bool {
        self.backfill.relies_on_handoffs() || self.storage.ensure_chunk_space().is_err()
    }

    /// Adds missing fragments to the backlog, ranked with their handoff copies. Those that are
    /// covered are only counted while there is no space for them.
    pub(super) async fn add_unless_handed_off(&self, missing: &[Missing], scan: &mut BackfillScan) {
        let view = self.cluster.view();
        let surveys = self.survey_with_handoff_nodes(&view, missing).await;
        let has_space = self.storage.ensure_chunk_space().is_ok();
        let now = self.env.clock.now();
        for (&(fragment, len), survey) in missing.iter().zip(&surveys) {
            if !Coverage::of(&view, survey).covers(self.local.id, fragment) {
                scan.backlog
                    .add(fragment, len, Priority::of(survey, self.local.id), now);
            } else if has_space {
                scan.backlog.add(fragment, len, Priority::HandedOff, now);
            } else {
                scan.record_misplaced(fragment, len);
            }
        }
    }

    /// Has handoff nodes make the fragments that this node has rejected, and counts each as misplaced
    /// or missing. Returns those whose chunks are lost instead. The caller bounds the batch.
    pub(super) async fn hand_off(
        &self,
        rejected: Vec<Missing>,
        priority: Priority,
        scan: &mut BackfillScan,
    ) -> Vec<Missing> {
        let view = self.cluster.view();
        let mut surveys = self.survey_with_handoff_nodes(&view, &rejected).await;
        self.search_unreadable(&view, &mut surveys).await;
        let copied = self.request_copies(&view, &rejected, &surveys).await;
        // Ask again, because another owner may have chosen the same node.
        let changed = Vec::from_iter(copied.iter().map(|at| rejected[*at]));
        let repeated = self.survey_with_handoff_nodes(&view, &changed).await;
        for (at, survey) in copied.into_iter().zip(repeated) {
            let (fragment, len) = rejected[at];
            surveys[at] = survey;
            scan.moved += 1;
            scan.backlog.record_restored(priority);
            self.backfill
                .record_fetch((fragment, len), self.env.clock.now());
        }
        let mut lost = Vec::new();
        for ((fragment, len), survey) in rejected.into_iter().zip(&surveys) {
            if Coverage::of(&view, survey).covers(self.local.id, fragment) {
                scan.record_misplaced(fragment, len);
                if priority != Priority::HandedOff {
                    self.backfill.record_handoff((fragment, len));
                }
            } else if survey.is_readable() || changed.contains(&(fragment, len)) {
                scan.record_missing(fragment, len, Absence::Temporary);
            } else if survey.unresponsive.is_empty() {
                // The survey has counted neither corrupt copies nor those on adopted disks.
                if self.chunks.can_assemble(fragment.chunk).await {
                    scan.record_missing(fragment, len, Absence::Temporary);
                } else {
                    lost.push((fragment, len));
                }
            } else if survey.unresponsive.iter().all(|node| view.is_down(*node)) {
                scan.record_missing(fragment, len, Absence::Unavailable);
            } else {
                scan.record_missing(fragment, len, Absence::Temporary);
            }
        }
        lost
    }

    async fn survey_with_handoff_nodes(
        &self,
        view: &ClusterState,
        missing: &[Missing],
    ) -> Vec<ChunkSurvey> {
        let mut surveys = Vec::with_capacity(missing.len());
        for (fragment, len) in missing {
            surveys.push(Coverage::survey(view, fragment.chunk, u64::from(*len)));
        }
        if !surveys.is_empty() {
            // Before asking, so that no later loss of a disk there goes unnoticed.
            self.backfill.set_relies_on_handoffs(true);
        }
        self.survey_coverage(view, &mut surveys).await;
        surveys
    }

    /// Runs surveys that were made by [`Coverage::survey`], and adds the swapped fragments.
    async fn survey_coverage(&self, view: &ClusterState, surveys: &mut [ChunkSurvey]) {
        let check = ChunkCheck::IndexOnly;
        self.chunks.survey(surveys, check).await;
        // Each round asks at least one more owner of a chunk for all fragments.
        loop {
            let mut further = Vec::with_capacity(surveys.len());
            for survey in surveys.iter() {
                let places = Coverage::unasked_places(view, survey);
                further.push(ChunkSurvey::new(survey.chunk, survey.len, places));
            }
            if further.iter().all(|it| it.asked.is_empty()) {
                return;
            }
            self.chunks.survey(&mut further, check).await;
            for (survey, more) in surveys.iter_mut().zip(further) {
                survey.asked.extend(more.asked);
                survey.holders.extend(more.holders);
            }
        }
    }

    /// Replaces each survey that has found too little with one of all nodes.
    async fn search_unreadable(&self, view: &ClusterState, surveys: &mut [ChunkSurvey]) {
        let mut unreadable = Vec::new();
        let mut searches = Vec::new();
        for (at, survey) in surveys.iter().enumerate() {
            if !survey.is_readable() {
                unreadable.push(at);
                searches.push(ChunkSurvey::everywhere(view, survey.chunk, survey.len));
            }
        }
        self.chunks
            .survey(&mut searches, ChunkCheck::IndexOnly)
            .await;
        for (at, search) in unreadable.into_iter().zip(searches) {
            surveys[at] = search;
        }
    }

    /// Requests one copy of each fragment that needs one. Returns the positions of those that were made.
    async fn request_copies(
        &self,
        view: &ClusterState,
        rejected: &[Missing],
        surveys: &[ChunkSurvey],
    ) -> Vec<usize> {
        let avoided = &Mutex::new(BTreeSet::new());
        let mut requests = Vec::new();
        for (at, (&missing, survey)) in rejected.iter().zip(surveys).enumerate() {
            let targets = Coverage::of(view, survey).targets(self.local.id, missing.0);
            requests.push(async move {
                let is_made = self.request_copy(missing, survey, targets, avoided).await;
                is_made.then_some(at)
            });
        }
        let results = stream::iter(requests).buffer_unordered(COPY_CONCURRENCY);
        let results: Vec<Option<usize>> = results.collect().await;
        results.into_iter().flatten().collect()
    }

    /// Tries the targets in turn, and returns whether one has stored the fragment. `avoided` has the
    /// nodes that this batch has found full or unresponsive.
    async fn request_copy(
        &self,
        (fragment, len): Missing,
        survey: &ChunkSurvey,
        targets: Vec<NodeId>,
        avoided: &Mutex<BTreeSet<NodeId>>,
    ) -> bool {
        for node in targets {
            if avoided.lock().contains(&node) {
                continue;
            }
            // A random source spreads the load, and a retry gets past one that the target cannot read.
            let (source, _) = survey.holders[self.env.rng.u64() as usize % survey.holders.len()];
            let copy = self
                .chunks
                .request_copy((node, fragment), len, source, COPY_TIMEOUT);
            let Err(error) = copy.await else {
                return true;
            };
            tracing::debug!(%node, %fragment, %error, "cannot hand off a chunk");
            match error.code {
                // It may be making this copy already. The next scan finds out.
                Code::Busy => return false,
                Code::NoSpace | Code::Unavailable => drop(avoided.lock().insert(node)),
                _ => {}
            }
        }
        false
    }

    /// Adds to surveys of acting sets the handoff copies that make up for these owners.
    pub(crate) async fn add_handoff_copies(
        &self,
        view: &ClusterState,
        surveys: &mut [ChunkSurvey],
        owners: &BTreeSet<NodeId>,
    ) {
        let mut short = Vec::new();
        let mut wider = Vec::new();
        for (at, survey) in surveys.iter().enumerate() {
            let mut lacking = survey.asked.clone();
            lacking.retain(|it| owners.contains(&it.0) && !survey.holders.contains(it));
            if !lacking.is_empty() {
                short.push((at, lacking));
                wider.push(Coverage::survey(view, survey.chunk, survey.len));
            }
        }
        self.survey_coverage(view, &mut wider).await;
        for ((at, lacking), found) in short.into_iter().zip(&wider) {
            let mut copies = Coverage::of(view, found).handed_off;
            for (_, fragment) in lacking {
                if let Some(position) = copies.iter().position(|copy| copy.1 == fragment) {
                    surveys[at].holders.push(copies.swap_remove(position));
                }
            }
        }
    }
}
