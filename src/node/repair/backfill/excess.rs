//! Deletes excess replicas and fragments: those that belong on other nodes. They are left by ring
//! changes, handoffs and degraded writes. Called at the end of a backfill scan.
//!
//! One is deleted only if every node of a complete acting set has confirmed its own, which protects
//! that for the grace period, and the local one has been unused for that long. So nothing is deleted
//! while an owner is down and no node is spare, and a lost chunk keeps its remaining fragments. Each
//! chunk is decided on its own, regardless of other chunks that are missing here; only that lets a
//! full disk regain space.
//!
//! There is one exception. A ring change can give a full node another fragment of the same chunk,
//! for which it has no space while it keeps the old one. See [`substitutes`].

use crate::chunk::quorum::survives;
use crate::chunk::survey::ChunkSurvey;
use crate::cluster::view::ClusterState;
use crate::repair::backfill::scan::BackfillScan;
use crate::repair::component::Repair;
use crate::repair::topology::ScanTopology;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, FragmentId, NodeId, Redundancy};
use dfs_proto::ChunkCheck;
use dfs_ring::{Placement, nodes_of};
use dfs_store::chunks;
use std::collections::BTreeSet;
use std::time::Duration;

/// Stored chunks listed per page.
const PAGE_CHUNKS: usize = 1_024;
/// A copy is kept for this long after its last use.
const GRACE: Duration = Duration::from_secs(60);

impl Repair {
    /// Deletes the excess replicas whose acting set has them. Keeps those that were used recently
    /// or are not fully replicated yet.
    pub(super) async fn delete_excess_replicas(
        &self,
        topology: &ScanTopology,
        scan: &mut BackfillScan,
    ) -> Result<()> {
        let mut from = Some(ChunkHash([0; 32]));
        while let Some(start) = from {
            let view = self.cluster.view();
            if ScanTopology::of(&view) != *topology {
                return Ok(());
            }
            let as_of = self.env.clock.now();
            let page = self
                .storage
                .chunk_store()
                .list(start, None, PAGE_CHUNKS)
                .await?;
            let last = page.last().filter(|_| page.len() >= PAGE_CHUNKS);
            from = last.and_then(|(fragment, _)| chunks::next_hash(fragment.chunk.hash));
            self.delete_excess_page(page, &view, as_of, scan).await?;
            self.throttle.pause(as_of).await;
        }
        self.backfill.set_excess(scan.excess);
        Ok(())
    }

    /// Deletes those of these stored fragments that are excess and safe to delete, and counts the
    /// excess ones that remain.
    async fn delete_excess_page(
        &self,
        page: Vec<(FragmentId, u64)>,
        view: &ClusterState,
        as_of: Duration,
        scan: &mut BackfillScan,
    ) -> Result<()> {
        let pins = self.chunks.pins();
        let ring_nodes = view.rings.newest().nodes().len();
        let mut fragments = Vec::new();
        let mut surveys = Vec::new();
        for (fragment, len) in page {
            let acting_set = view.acting_set(fragment.chunk);
            if acting_set.contains(&(self.local.id, fragment)) {
                continue;
            }
            scan.excess += 1;
            if acting_set.len() < required_holders(fragment.chunk.redundancy, ring_nodes) {
                continue;
            }
            if pins.is_old(&fragment, as_of, GRACE) {
                fragments.push(fragment);
                surveys.push(ChunkSurvey::new(fragment.chunk, len, acting_set));
            } else {
                scan.recently_used += 1;
            }
        }
        if self.storage.ensure_chunk_space().is_err() {
            self.ask_substitutes_instead(&fragments, &mut surveys).await;
        }
        self.chunks.survey(&mut surveys, ChunkCheck::Present).await;
        for (fragment, survey) in fragments.into_iter().zip(surveys) {
            // After a change of the ring, the fragment may belong here again.
            let changed = ScanTopology::of(&self.cluster.view()) != ScanTopology::of(view);
            if changed || survey.holders.len() < survey.asked.len() {
                continue;
            }
            let Some(lock) = pins.try_lock_for_delete(fragment, as_of, GRACE) else {
                scan.recently_used += 1;
                continue;
            };
            self.storage.chunk_store().remove(fragment).await?;
            drop(lock);
            scan.excess -= 1;
            scan.moved += 1;
        }
        Ok(())
    }

    /// Changes the survey of each fragment that has [`substitutes`] to ask those. That pins them, so two
    /// full nodes cannot each delete a copy on which the other relies.
    async fn ask_substitutes_instead(&self, fragments: &[FragmentId], surveys: &mut [ChunkSurvey]) {
        let mut searches = Vec::with_capacity(surveys.len());
        for survey in surveys.iter() {
            let nodes = nodes_of(&survey.asked);
            let mut asked = Vec::new();
            if nodes.contains(&self.local.id) {
                for node in nodes {
                    asked.extend(survey.chunk.fragments().map(|fragment| (node, fragment)));
                }
            }
            searches.push(ChunkSurvey::new(survey.chunk, survey.len, asked));
        }
        self.chunks
            .survey(&mut searches, ChunkCheck::CountOnly)
            .await;
        // Two fragments of a chunk on this node would pin each other in every scan.
        let mut decided = BTreeSet::new();
        for ((fragment, survey), search) in fragments.iter().zip(surveys).zip(&searches) {
            let owner = survey.asked.iter().find(|it| it.1 == *fragment);
            if owner.is_some_and(|it| search.holders.contains(it))
                && let Some(others) = substitutes(search, (self.local.id, *fragment))
                && decided.insert(fragment.chunk)
            {
                survey.asked = others;
            }
        }
    }
}

/// Returns all other copies in the acting set, if a chunk survives as many failures with only those as
/// it does with this copy too.
fn substitutes(search: &ChunkSurvey, copy: (NodeId, FragmentId)) -> Option<Placement> {
    let chunk = search.chunk;
    let mut others = search.holders.clone();
    others.retain(|holder| *holder != copy);
    let is_unchanged =
        |losses| survives(chunk, &others, losses) == survives(chunk, &search.holders, losses);
    let suffice = search.unresponsive.is_empty()
        && search.is_readable()
        && (0..=chunk.redundancy.tolerance()).all(is_unchanged);
    suffice.then_some(others)
}

/// Returns the size of a complete acting set in a ring of this many nodes, up or down. A small ring
/// has one replica on each node, but an erasure code needs all its fragments.
fn required_holders(redundancy: Redundancy, ring_nodes: usize) -> usize {
    if redundancy.is_erasure_coded() {
        redundancy.width()
    } else {
        ring_nodes.clamp(1, redundancy.width())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::ChunkId;

    /// Returns a survey that has found these fragments of a 2+2 chunk on each node.
    fn found(nodes: &[&[u8]]) -> ChunkSurvey {
        let chunk = ChunkId {
            hash: ChunkHash([1; 32]),
            redundancy: Redundancy { data: 2, parity: 2 },
        };
        let mut search = ChunkSurvey::new(chunk, 9, Vec::new());
        for (node, indexes) in (1..).zip(nodes) {
            let held = indexes.iter().map(|it| (NodeId(node), chunk.fragment(*it)));
            search.holders.extend(held);
        }
        search
    }

    /// Either may go, but without both the chunk would survive only one failure.
    #[test]
    fn two_duplicates_that_make_up_for_each_other_pin_each_other() {
        let search = found(&[&[1], &[0, 1], &[2, 3], &[2, 3]]);
        let first = search.holders[0];
        let second = search.holders[4];
        assert!(substitutes(&search, first).unwrap().contains(&second));
        assert!(substitutes(&search, second).unwrap().contains(&first));
    }

    #[test]
    fn a_full_node_gives_up_only_a_duplicate_that_adds_no_tolerance() {
        let can = |nodes: &[&[u8]]| {
            let search = found(nodes);
            substitutes(&search, search.holders[0]).is_some()
        };
        assert!(can(&[&[0], &[0], &[1]]));
        assert!(
            can(&[&[0], &[0, 1], &[1], &[2], &[3]]),
            "another owner has had space for two"
        );
        assert!(!can(&[&[0], &[0]]), "the chunk is lost");
        assert!(!can(&[&[0], &[0, 1], &[2]]));
        assert!(!can(&[&[0], &[0], &[1], &[1]]));
    }

    #[test]
    fn a_small_ring_lowers_the_required_replicas_but_not_the_fragments() {
        let required = |redundancy: &str| {
            [0, 2, 3, 9].map(|nodes| required_holders(redundancy.parse().unwrap(), nodes))
        };
        assert_eq!(required("1x"), [1, 1, 1, 1]);
        assert_eq!(required("3x"), [1, 2, 3, 3]);
        assert_eq!(required("5x"), [1, 2, 3, 5]);
        assert_eq!(required("4+2"), [6, 6, 6, 6]);
    }
}
