//! Tells whether the cluster may have unreadable chunks, and lists those of a shard. Copies of trees
//! ask the first, so that they check no chunk of a healthy cluster. `dfs repair --from` needs the second.

use crate::repair::component::Repair;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, GroupId, NodeId};
use dfs_proto::{CHUNK_STATES_MAX, ChunkState, LossPage, NodeDamage, UnreadableChunk, call};
use futures::{FutureExt, StreamExt, stream};
use std::time::Duration;

/// Time for a node to report its damage. It may have to wait for a node that has just died.
const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Nodes that are asked at a time.
const REPORT_CONCURRENCY: usize = 64;
/// A page ends after this time, or once it has `CHUNK_STATES_MAX` chunks.
const PAGE_DURATION: Duration = Duration::from_secs(2);

impl Repair {
    /// Returns whether a node knows of an unreadable chunk, or more nodes may lack copies than the
    /// weakest redundancy tolerates. It asks the nodes themselves, because heartbeats lag.
    pub(crate) async fn has_known_damage(&self) -> bool {
        let view = self.cluster.view();
        let stores_chunks = |node: &NodeId| view.rings.iter().any(|it| it.nodes().contains(node));
        let ring_size = view.rings.newest().nodes().len();
        // A small ring has fewer copies, but a code may still have all its fragments there.
        let in_use = view.redundancies();
        let tolerances = in_use.iter().map(|it| {
            let spare_nodes = ring_size.saturating_sub(it.needed());
            it.tolerance().min(spare_nodes)
        });
        let tolerance = tolerances.min().unwrap_or(0);
        let mut nodes: Vec<NodeId> = view.members().map(|member| member.node).collect();
        // A removed node stays in the older epochs until its chunks are restored or found lost.
        nodes.extend(view.rings.iter().flat_map(|ring| ring.nodes().to_vec()));
        nodes.sort_unstable();
        nodes.dedup();
        let down = self.chunks.nodes_down(&view);
        let mut impaired = 0;
        let mut requests = Vec::new();
        for node in nodes {
            if down.contains(&node) || view.is_down(node) {
                impaired += usize::from(stores_chunks(&node));
            } else {
                requests.push(self.damage_on(node).map(move |it| (node, it)).boxed());
            }
        }
        let mut reports = stream::iter(requests).buffer_unordered(REPORT_CONCURRENCY);
        while impaired <= tolerance {
            match reports.next().await {
                None => return false,
                Some((_, NodeDamage::None)) => {}
                Some((node, NodeDamage::MayLackCopies)) => {
                    impaired += usize::from(stores_chunks(&node));
                }
                Some((_, NodeDamage::Unreadable)) => break,
            }
        }
        true
    }

    async fn damage_on(&self, node: NodeId) -> NodeDamage {
        if node == self.local.id {
            return self.local_damage().await;
        }
        let peers = self.cluster.peers();
        let report = peers.call(node, call::Damage, REPORT_TIMEOUT).await;
        report.unwrap_or(NodeDamage::MayLackCopies)
    }

    /// Returns what this node knows about damage.
    pub(crate) async fn local_damage(&self) -> NodeDamage {
        // Read first: a scan records its losses and the clean epoch together.
        let is_counted = self.clean_epoch() >= self.cluster.view().newest_epoch();
        let progress = *self.backfill.lock();
        if progress.lost + progress.unavailable > 0 || self.chunks.has_recent_loss().await {
            NodeDamage::Unreadable
        } else if !is_counted || self.storage.chunk_store().quarantined_count() > 0 {
            NodeDamage::MayLackCopies
        } else {
            NodeDamage::None
        }
    }

    /// Checks the references of a shard that this node leads, from a hash on.
    pub(crate) async fn list_losses(&self, group: GroupId, from: ChunkHash) -> Result<LossPage> {
        let shard = self.replicas.shard(group)?;
        shard.raft.read_barrier().await?;
        let end = self.env.clock.now() + PAGE_DURATION;
        let mut page = LossPage {
            next: Some(from),
            ..LossPage::default()
        };
        while let Some(from) = page.next {
            let machine = shard.machine.clone();
            let read =
                move || dfs_shard::read::references(&machine.view()?, from, CHUNK_STATES_MAX);
            let references = self.env.run_blocking(read).await?;
            let states = self.chunks.states(&references.chunks).await.states;
            for ((chunk, len), state) in references.chunks.into_iter().zip(states) {
                if state != ChunkState::Stored {
                    page.chunks.push(UnreadableChunk { chunk, len, state });
                }
            }
            page.next = references.next;
            if page.chunks.len() >= CHUNK_STATES_MAX || self.env.clock.now() >= end {
                break;
            }
        }
        if !page.chunks.is_empty() {
            // A chunk may have been collected since its reference was read.
            let chunks: Vec<_> = page.chunks.iter().map(|it| it.chunk).collect();
            let machine = shard.machine.clone();
            let read = move || dfs_shard::read::are_referenced(&machine.view()?, &chunks);
            let mut referenced = self.env.run_blocking(read).await?.into_iter();
            page.chunks.retain(|_| referenced.next() == Some(true));
        }
        if page.next.is_none() {
            // The children come after the references, so that a concurrent split is not missed.
            let (attached, moved) = self.cluster.child_shards_as_leader(group).await?;
            page.children = [attached, moved].concat();
        }
        Ok(page)
    }
}
