//! Asks nodes which fragments of some chunks they store. Backfill ranks its work by the result,
//! `fsck` reports it, and the deletion of excess fragments depends on it.

use crate::chunk::component::Chunks;
use crate::cluster::view::ClusterState;
use dfs_core::types::{ChunkId, FragmentId, NodeId};
use dfs_proto::ChunkCheck;
use dfs_ring::Placement;
use futures::future::join_all;
use std::collections::{BTreeMap, BTreeSet};

/// Fragments per request: enough for many small files, and few enough for a slow disk to find in
/// time.
const FRAGMENTS_PER_REQUEST: usize = 256;

/// Where to look for the fragments of one chunk, and what was found there.
#[derive(Clone, Debug)]
pub(crate) struct ChunkSurvey {
    pub chunk: ChunkId,
    /// Length of the entire chunk in bytes. A fragment that was stored with another does not count.
    pub len: u64,
    /// The nodes to ask, each with a fragment to ask for.
    pub asked: Placement,
    /// Those that store their fragment durably.
    pub holders: Placement,
    /// The asked nodes that are down or did not respond. They may have fragments.
    pub unresponsive: BTreeSet<NodeId>,
}

impl ChunkSurvey {
    pub fn new(chunk: ChunkId, len: u64, asked: Placement) -> ChunkSurvey {
        ChunkSurvey {
            chunk,
            len,
            asked,
            holders: Placement::new(),
            unresponsive: BTreeSet::new(),
        }
    }

    /// Returns a survey that asks every node of the cluster for every fragment.
    pub fn everywhere(view: &ClusterState, chunk: ChunkId, len: u64) -> ChunkSurvey {
        let mut asked = Placement::new();
        for member in view.members() {
            asked.extend(chunk.fragments().map(|fragment| (member.node, fragment)));
        }
        ChunkSurvey::new(chunk, len, asked)
    }

    /// Returns the number of replicas, or of distinct fragments, that were found.
    pub fn found(&self) -> usize {
        if self.chunk.redundancy.is_erasure_coded() {
            BTreeSet::from_iter(self.holders.iter().map(|(_, fragment)| fragment.index)).len()
        } else {
            self.holders.len()
        }
    }

    /// Returns whether what was found suffices to read the chunk.
    pub fn is_readable(&self) -> bool {
        self.found() >= self.chunk.redundancy.needed()
    }
}

impl Chunks {
    /// Asks all nodes of these surveys concurrently, and records their responses. The nodes keep the
    /// fragments for the grace period, as [`Chunks::confirm_locally`] says.
    pub(crate) async fn survey(&self, surveys: &mut [ChunkSurvey], check: ChunkCheck) {
        let mut by_node: BTreeMap<NodeId, Vec<_>> = BTreeMap::new();
        for (at, survey) in surveys.iter().enumerate() {
            for (node, fragment) in &survey.asked {
                by_node.entry(*node).or_default().push((at, *fragment));
            }
        }
        let mut requests = Vec::new();
        for (node, asked) in &by_node {
            let fragments = asked.iter().map(|(_, fragment)| *fragment).collect();
            requests.push(self.survey_node(*node, fragments, check));
        }
        let responses = join_all(requests).await;
        for ((node, asked), lengths) in by_node.into_iter().zip(responses) {
            let mut lengths = lengths.into_iter();
            for (at, fragment) in asked {
                let survey = &mut surveys[at];
                let Some(stored) = lengths.next() else {
                    survey.unresponsive.insert(node);
                    continue;
                };
                if stored == Some(survey.len) {
                    survey.holders.push((node, fragment));
                }
            }
        }
    }

    /// Returns the chunk length of each fragment that a node has. The result ends at the first
    /// request that fails, so that a dead node costs one timeout.
    async fn survey_node(
        &self,
        node: NodeId,
        fragments: Vec<FragmentId>,
        check: ChunkCheck,
    ) -> Vec<Option<u64>> {
        let mut lengths = Vec::new();
        if node != self.local.id && self.cluster.view().is_down(node) {
            return lengths;
        }
        for part in fragments.chunks(FRAGMENTS_PER_REQUEST) {
            match self.confirm_on(node, part.to_vec(), check).await {
                Ok(more) => lengths.extend(more),
                Err(error) => {
                    tracing::debug!(%node, %error, "cannot ask a node for its fragments");
                    break;
                }
            }
        }
        lengths
    }
}
