//! Finds the owners and holders of a file's chunks, for `dfs ring locate` and `dfs explain`.

use crate::caller::Caller;
use crate::chunk::survey::ChunkSurvey;
use crate::cluster::view::ClusterState;
use crate::node::Node;
use dfs_core::error::Result;
use dfs_core::types::{ChunkId, DfsPath, Extent, FragmentId, NodeId, ReadLevel};
use dfs_proto::{ChunkCheck, ChunkLocation, FragmentLocation};
use dfs_ring::{Placement, nodes_of};

impl Node {
    /// Returns the locations of the chunks in a file's first page.
    pub(super) async fn locate_file_chunks(
        &self,
        caller: &Caller,
        path: DfsPath,
    ) -> Result<Vec<ChunkLocation>> {
        let files = vec![(path, None)];
        let read = self
            .meta
            .read_contents(caller, files, ReadLevel::Linearizable, false);
        let content = read.await?.remove(0)?;
        let view = self.cluster.view();
        let mut surveys = Vec::new();
        for range in content.extents.iter().filter_map(Extent::chunk) {
            let asked = possible_holders(&view, range.chunk);
            surveys.push(ChunkSurvey::new(range.chunk, range.chunk_len.into(), asked));
        }
        self.chunks
            .survey(&mut surveys, ChunkCheck::CountOnly)
            .await;
        Ok(surveys.iter().map(|it| describe(&view, it)).collect())
    }
}

/// Returns a chunk's present and former owners and its handoff nodes, each with every fragment,
/// because a degraded write leaves fragments on nodes that own another.
fn possible_holders(view: &ClusterState, chunk: ChunkId) -> Placement {
    let mut candidates = view.read_candidates(chunk);
    candidates.extend(view.handoff_nodes(chunk, &nodes_of(&view.acting_set(chunk))));
    let mut asked = Placement::new();
    for node in nodes_of(&candidates) {
        asked.extend(chunk.fragments().map(|fragment| (node, fragment)));
    }
    asked
}

fn describe(view: &ClusterState, survey: &ChunkSurvey) -> ChunkLocation {
    let location = |owner: Option<NodeId>, fragment: FragmentId| {
        let holders = survey.holders.iter().filter(|(_, held)| *held == fragment);
        FragmentLocation {
            index: fragment.index,
            owner,
            holders: holders.map(|(node, _)| *node).collect(),
        }
    };
    let mut fragments = Vec::new();
    for (owner, fragment) in view.acting_set(survey.chunk) {
        fragments.push(location(Some(owner), fragment));
    }
    for fragment in survey.chunk.fragments() {
        if fragments.iter().all(|it| it.index != fragment.index) {
            fragments.push(location(None, fragment));
        }
    }
    fragments.sort_by_key(|it| it.index);
    ChunkLocation {
        hash: survey.chunk.hash,
        len: survey.len as u32,
        redundancy: survey.chunk.redundancy,
        fragments,
    }
}
