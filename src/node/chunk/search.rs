//! Finds the nodes from which one read or repair gets the fragments of a chunk, and classifies a failure.
//!
//! A search starts where the ring expects the fragments. It asks all other nodes before it gives up,
//! because a degraded write may have left a fragment anywhere.

use crate::chunk::component::Chunks;
use crate::chunk::forward::with_timeout;
use crate::chunk::quorum::Holder;
use crate::cluster::view::ClusterState;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkId, FragmentId, NodeId};
use dfs_proto::{ChunkCheck, call};
use dfs_ring::nodes_of;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a node to locate a chunk.
pub(super) const FIND_TIMEOUT: Duration = Duration::from_secs(2);
/// Nodes within this round trip are equally near. Beyond it, each doubling counts.
const NEAR_MS: u128 = 10;

/// Why a fragment could not be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// Another attempt may succeed.
    Temporary,
    /// Only nodes that are offline may have what is missing.
    Unavailable,
    /// All nodes have responded, and they have fewer than k intact fragments.
    Lost,
}

/// What one read or repair knows about the fragments of a chunk.
pub(super) struct FragmentSearch {
    pub(super) chunks: Arc<Chunks>,
    pub(super) chunk: ChunkId,
    pub(super) chunk_len: u32,
    view: Arc<ClusterState>,
    /// The holders that have not failed, best first.
    holders: Vec<Holder>,
    /// The holders that are not tried again, including the one under repair.
    rejected: BTreeSet<Holder>,
    /// The nodes that were asked what they have. Each is asked once per block, which bounds the search.
    asked: BTreeSet<NodeId>,
    responded: BTreeSet<NodeId>,
    /// The nodes that failed without saying what they have, in the order of their failures.
    failed: Vec<(NodeId, Error)>,
    /// The latest report of a missing or corrupt fragment.
    last_loss: Option<Error>,
    /// A holder has reported that its copy is corrupt.
    pub(super) has_met_corruption: bool,
    pub(super) is_repair: bool,
}

impl FragmentSearch {
    /// Starts a search for any fragments of a chunk.
    pub(super) fn for_read(chunks: &Arc<Chunks>, chunk: ChunkId, chunk_len: u32) -> FragmentSearch {
        let view = chunks.cluster.view();
        let mut holders = view.read_candidates(chunk);
        if chunk.redundancy.is_erasure_coded() {
            holders.retain(|(node, _)| !view.is_silent(*node) && !chunks.is_unresponsive(*node));
        } else {
            // Some owners may have been full when the chunk was written.
            holders.extend(view.handoff_nodes(chunk, &nodes_of(&holders)));
        }
        // Removed nodes stay in open epochs until backfill ends, and never respond.
        holders.retain(|(node, _)| view.address(*node).is_some());
        let mut search = FragmentSearch {
            chunks: chunks.clone(),
            chunk,
            chunk_len,
            view,
            holders,
            rejected: BTreeSet::new(),
            asked: BTreeSet::new(),
            responded: BTreeSet::new(),
            failed: Vec::new(),
            last_loss: None,
            has_met_corruption: false,
            is_repair: false,
        };
        search.sort_holders();
        search
    }

    /// Starts a search for the sources of a fragment that this node needs.
    pub(super) fn for_repair(
        chunks: &Arc<Chunks>,
        fragment: FragmentId,
        chunk_len: u32,
    ) -> FragmentSearch {
        let mut search = FragmentSearch::for_read(chunks, fragment.chunk, chunk_len);
        let own = (chunks.local.id, fragment);
        // Other fragments are read only where they are confirmed. A failed read starts a repair on
        // its node, so the owners of a lost chunk would keep each other busy.
        search
            .holders
            .retain(|holder| holder.1 == fragment && *holder != own);
        search.rejected.insert(own);
        search.is_repair = true;
        search
    }

    /// Prefers this node, then near ones. Those of one site keep the order of the ring.
    fn sort_holders(&mut self) {
        let peers = self.chunks.cluster.peers();
        self.holders.sort_by_cached_key(|(node, _)| {
            let distance = (peers.round_trip(*node).as_millis() / NEAR_MS).checked_ilog2();
            (
                *node != self.chunks.local.id,
                self.view.is_down(*node),
                distance,
            )
        });
    }

    /// Returns the holders that have not failed, best first.
    pub(super) fn holders(&self) -> &[Holder] {
        &self.holders
    }

    /// Returns the best holder of a fragment.
    pub(super) fn holder_of(&self, fragment: FragmentId) -> Option<Holder> {
        self.holders
            .iter()
            .copied()
            .find(|holder| holder.1 == fragment)
    }

    /// Returns the best holders of k distinct fragments, if there are that many.
    pub(super) fn decodable_set(&self) -> Option<Vec<Holder>> {
        let needed = self.chunk.redundancy.needed();
        let mut seen = BTreeSet::new();
        let distinct = self.holders.iter().filter(|holder| seen.insert(holder.1));
        let chosen: Vec<Holder> = distinct.take(needed).copied().collect();
        (chosen.len() == needed).then_some(chosen)
    }

    /// Returns whether a node has said what it has, and so is known to be alive.
    pub(super) fn has_responded(&self, node: NodeId) -> bool {
        self.responded.contains(&node)
    }

    /// Lets all nodes be asked again, because a block was read. A holder may have been only busy.
    pub(super) fn record_progress(&mut self) {
        self.asked.clear();
    }

    /// Stops using a holder.
    pub(super) fn record_failure(&mut self, holder: Holder, error: Error) {
        self.holders.retain(|other| *other != holder);
        self.has_met_corruption |= error.code == Code::Corrupt;
        if is_lost(&error) {
            // Backfill may bring a missing fragment there, which the node's listing then shows.
            if error.code == Code::Corrupt || !self.chunk.redundancy.is_erasure_coded() {
                self.rejected.insert(holder);
            }
            self.last_loss = Some(error);
        } else {
            self.failed.push((holder.0, error));
        }
    }

    /// Looks for further holders. Returns false if there are none.
    pub(super) async fn widen(&mut self) -> bool {
        let known = self.holders.len();
        if self.chunk.redundancy.is_erasure_coded() {
            self.ask_nodes().await;
            self.sort_holders();
        } else if self.failed.is_empty() {
            // All nodes are tried for a replica only before the chunk is declared lost.
            let replica = FragmentId::from(self.chunk);
            let mut all = self.view.members().map(|member| (member.node, replica));
            self.holders
                .extend(all.find(|holder| !self.rejected.contains(holder)));
        }
        self.holders.len() > known
    }

    /// Asks nodes which fragments they have, until there is a new holder and k fragments are known.
    async fn ask_nodes(&mut self) {
        let known = self.holders.len();
        let chunks = self.chunks.clone();
        let mut unasked = self.unasked_nodes().into_iter();
        let mut pending = FuturesUnordered::new();
        while self.holders.len() == known || self.decodable_set().is_none() {
            while pending.len() < 2 * self.chunk.redundancy.width()
                && let Some(node) = unasked.next()
            {
                let listing = chunks.fragments_on(node, self.chunk, self.is_repair);
                pending.push(async move { (node, listing.await) });
            }
            let Some((node, listing)) = pending.next().await else {
                return;
            };
            self.record_listing(node, listing);
        }
    }

    /// Returns the nodes that are still to be asked, most promising first.
    fn unasked_nodes(&self) -> Vec<NodeId> {
        let likely = nodes_of(&self.view.read_candidates(self.chunk));
        let mut nodes: Vec<NodeId> = self.view.members().map(|member| member.node).collect();
        nodes.retain(|node| !self.asked.contains(node));
        nodes.sort_by_cached_key(|node| (self.view.is_silent(*node), !likely.contains(node)));
        nodes
    }

    fn record_listing(&mut self, node: NodeId, listing: Result<Vec<FragmentId>>) {
        self.asked.insert(node);
        self.failed.retain(|(other, _)| *other != node);
        match listing {
            Ok(fragments) => {
                self.responded.insert(node);
                for holder in fragments.into_iter().map(|fragment| (node, fragment)) {
                    if !self.rejected.contains(&holder) && !self.holders.contains(&holder) {
                        self.holders.push(holder);
                    }
                }
            }
            Err(error) => self.failed.push((node, error)),
        }
    }

    /// Classifies a search that cannot be widened.
    pub(super) fn absence(&self) -> Absence {
        if self.failed.is_empty() {
            Absence::Lost
        } else if self.failed.iter().all(|(node, _)| self.view.is_down(*node)) {
            Absence::Unavailable
        } else {
            Absence::Temporary
        }
    }

    /// Returns the error of a search that cannot be widened. [`is_lost`] tells whether it is final.
    pub(super) fn error(&self) -> Error {
        let chunk = self.chunk;
        let last_failure = self.failed.last().map(|(_, error)| error);
        if !chunk.redundancy.is_erasure_coded() {
            let absent = || Error::not_found(format!("no other node has chunk {chunk}"));
            return last_failure
                .or(self.last_loss.as_ref())
                .cloned()
                .unwrap_or_else(absent);
        }
        let needed = chunk.redundancy.needed();
        let too_few = format!("fewer than {needed} fragments of chunk {chunk}");
        let Some(cause) = last_failure else {
            return Error::not_found(format!("{too_few} are intact"));
        };
        let failed: BTreeSet<NodeId> = self.failed.iter().map(|(node, _)| *node).collect();
        let is_down = |node: &NodeId| self.view.is_silent(*node) || self.chunks.is_gone(*node);
        if !failed.iter().all(is_down) {
            return Error::unavailable(format!("{too_few} can be read: {}", cause.message));
        }
        Error::chunk_offline(&Vec::from_iter(failed))
    }
}

impl Chunks {
    /// Returns the fragments of a chunk that a node has, unless it knows them to be corrupt.
    pub(super) async fn fragments_on(
        &self,
        node: NodeId,
        chunk: ChunkId,
        is_repair: bool,
    ) -> Result<Vec<FragmentId>> {
        if node == self.local.id {
            let listing = self.storage.chunk_store().fragments_of(chunk);
            return with_timeout(FIND_TIMEOUT, listing).await;
        }
        if is_repair {
            self.ensure_worth_dialling(node)?;
        }
        let request = call::PinChunks {
            fragments: chunk.fragments().collect(),
            // A repair reads the fragments next, which checks the disk.
            check: if is_repair {
                ChunkCheck::IndexOnly
            } else {
                ChunkCheck::CountOnly
            },
        };
        let lengths = self.cluster.peers().call(node, request, FIND_TIMEOUT).await;
        if lengths.is_err() {
            self.repair_queue
                .mark_unreachable(node, self.env.clock.now());
        }
        let listed = chunk.fragments().zip(lengths?);
        Ok(listed
            .filter_map(|(fragment, len)| len.map(|_| fragment))
            .collect())
    }

    /// Keeps repairs from waiting for the same offline node again and again.
    pub(super) fn ensure_worth_dialling(&self, node: NodeId) -> Result<()> {
        let now = self.env.clock.now();
        let is_down = self.cluster.view().is_down(node);
        if is_down && self.repair_queue.was_recently_unreachable(node, now) {
            // The node may have the chunk, so this error must not mark it as lost.
            return Err(Error::unavailable(format!("node {node} is down")));
        }
        Ok(())
    }
}

/// Returns whether a fetch error means that the chunk is lost: too few intact fragments exist.
pub(crate) fn is_lost(error: &Error) -> bool {
    matches!(error.code, Code::NotFound | Code::Corrupt)
}
