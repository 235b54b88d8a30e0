//! Finds out whether chunks are stored, offline or lost. A reference in the metadata does not tell.

use crate::caller::Caller;
use crate::chunk::component::{Chunks, RecentLoss};
use crate::chunk::survey::ChunkSurvey;
use crate::cluster::view::ClusterState;
use dfs_core::error::Result;
use dfs_core::types::{ChunkId, NodeId};
use dfs_proto::{ChunkCheck, ChunkState, ChunkStates, Proof};
use futures::future::join_all;
use std::collections::BTreeSet;
use std::time::Duration;

/// Chunks for which all nodes are asked at a time. It bounds the memory of a large cluster.
const SEARCHED_CHUNKS_MAX: usize = 256;
/// How long a node remembers a loss that it has seen. By then the scans of its owners report it.
const LOSS_KEPT_FOR: Duration = Duration::from_secs(600);
/// Chunks of one request that are inspected before they are called lost, and the time for that. A
/// read asks for one chunk, and waits 5 s.
const INSPECTED_CHUNKS_MAX: usize = 8;
const INSPECTION_WAIT: Duration = Duration::from_secs(2);

impl Chunks {
    /// Returns the state of the chunk of each proof. One that repair is about to assemble from corrupt
    /// copies is undecided, so that the client waits for it.
    ///
    /// # Errors
    /// `denied` unless all proofs are the caller's and valid. Anyone could otherwise learn whether the
    /// cluster stores some content.
    pub(crate) async fn states_of_proofs(
        &self,
        caller: &Caller,
        proofs: &[Proof],
    ) -> Result<ChunkStates> {
        let signer = self.cluster.signer(caller.uid);
        let mut chunks = Vec::with_capacity(proofs.len());
        for proof in proofs {
            signer.verify(proof)?;
            chunks.push((proof.right.chunk, proof.right.chunk_len));
        }
        let mut found = self.states(&chunks).await;
        let mut inspections = Vec::new();
        for ((chunk, _), state) in chunks.iter().zip(&mut found.states) {
            if *state == ChunkState::Lost && inspections.len() < INSPECTED_CHUNKS_MAX {
                inspections.push(async move {
                    if self.can_assemble(*chunk).await {
                        *state = ChunkState::Undecided;
                    }
                });
            }
        }
        // A chunk whose inspection has not ended counts as lost.
        let _ = tokio::time::timeout(INSPECTION_WAIT, join_all(inspections)).await;
        Ok(found)
    }

    /// Returns the state of each chunk, given with its length, and records the losses.
    pub(crate) async fn states(&self, chunks: &[(ChunkId, u32)]) -> ChunkStates {
        let found = self.find_states(chunks).await;
        for ((chunk, len), state) in chunks.iter().zip(&found.states) {
            if *state == ChunkState::Lost {
                self.record_loss(*chunk, *len);
            }
        }
        found
    }

    /// Asks the likely holders, and all nodes for the chunks that those lack.
    async fn find_states(&self, chunks: &[(ChunkId, u32)]) -> ChunkStates {
        let view = self.cluster.view();
        let down = self.nodes_down(&view);
        let mut surveys = Vec::with_capacity(chunks.len());
        for (chunk, len) in chunks {
            let mut likely = view.read_candidates(*chunk);
            likely.retain(|(node, _)| !down.contains(node));
            surveys.push(ChunkSurvey::new(*chunk, u64::from(*len), likely));
        }
        self.survey(&mut surveys, ChunkCheck::CountOnly).await;
        let mut doubtful = Vec::from_iter(0..chunks.len());
        doubtful.retain(|at| !surveys[*at].is_readable());
        let mut states = vec![ChunkState::Stored; chunks.len()];
        let mut silent = BTreeSet::new();
        let mut failed = BTreeSet::from_iter(surveys.iter().flat_map(|it| it.unresponsive.clone()));
        // A removed node is still a candidate for a while, but has nothing.
        failed.retain(|node| !view.is_down(*node));
        for part in doubtful.chunks(SEARCHED_CHUNKS_MAX) {
            // No node costs a second timeout.
            let skipped = &down | &failed;
            let mut searches = Vec::with_capacity(part.len());
            for at in part {
                let mut search =
                    ChunkSurvey::everywhere(&view, surveys[*at].chunk, surveys[*at].len);
                search.asked.retain(|(node, _)| !skipped.contains(node));
                search.unresponsive.clone_from(&skipped);
                searches.push(search);
            }
            self.survey(&mut searches, ChunkCheck::CountOnly).await;
            for (at, search) in part.iter().zip(searches) {
                states[*at] = state_of(&search, &down);
                if states[*at] != ChunkState::Stored {
                    silent.extend(&search.unresponsive);
                }
                failed.extend(search.unresponsive);
            }
        }
        let silent = silent.into_iter().collect();
        ChunkStates { states, silent }
    }

    /// Returns the members that are offline, or have not responded for longer than a restart takes.
    pub(crate) fn nodes_down(&self, view: &ClusterState) -> BTreeSet<NodeId> {
        let unanswered = self.cluster.peers().down();
        let members = view.members().map(|member| member.node);
        let others = members.filter(|node| *node != self.local.id);
        others
            .filter(|node| view.is_down(*node) || unanswered.contains(node))
            .collect()
    }

    /// Remembers a lost chunk, and tells its owners, whose next scans report it.
    pub(crate) fn record_loss(&self, chunk: ChunkId, len: u32) {
        let until = self.env.clock.now() + LOSS_KEPT_FOR;
        *self.recent_loss.lock() = Some(RecentLoss { chunk, len, until });
        let acting_set = self.cluster.view().acting_set(chunk);
        self.repair_queue.hint_missing(acting_set);
    }

    /// Returns whether the last loss that this node has recorded still holds.
    pub(crate) async fn has_recent_loss(&self) -> bool {
        let Some(loss) = *self.recent_loss.lock() else {
            return false;
        };
        let holds = self.env.clock.now() < loss.until
            && self.find_states(&[(loss.chunk, loss.len)]).await.states != [ChunkState::Stored];
        if !holds {
            self.recent_loss.lock().take_if(|last| *last == loss);
        }
        holds
    }
}

/// Classifies a survey of all nodes.
fn state_of(search: &ChunkSurvey, down: &BTreeSet<NodeId>) -> ChunkState {
    if search.is_readable() {
        ChunkState::Stored
    } else if search.unresponsive.is_empty() {
        ChunkState::Lost
    } else if search.unresponsive.is_subset(down) {
        ChunkState::Offline
    } else {
        ChunkState::Undecided
    }
}
