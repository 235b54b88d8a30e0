//! Fetches a missing or corrupt copy of a chunk from another node. Called by `repair`.

use crate::chunk::component::Chunks;
use crate::chunk::forward::{STALL_TIMEOUT, with_timeout};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, NodeId};
use dfs_proto::ChunkCheck;
use dfs_proto::call::{self, PeerCall};
use std::collections::BTreeSet;
use std::time::Duration;

/// Timeout for a node to locate a chunk.
const FIND_TIMEOUT: Duration = Duration::from_secs(2);
/// Nodes within this round trip are equally near. Beyond it, each doubling counts.
const NEAR_MS: u128 = 10;

/// Why a chunk could not be fetched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Absence {
    /// Another attempt may succeed.
    Temporary,
    /// Only nodes that are offline may have an intact copy.
    Unavailable,
    /// No node has an intact copy.
    Lost,
}

impl Chunks {
    /// Fetches a complete chunk from any node that has it and stores it locally.
    ///
    /// # Errors
    /// `not_found` or `corrupt` if every node of the cluster reported that ([`is_lost`]); otherwise
    /// the error of a node that could not serve it.
    pub(crate) async fn fetch(&self, hash: ChunkHash, len: u32) -> Result<()> {
        self.fetch_from_any(hash, len, &mut Absence::Temporary)
            .await
    }

    /// Like [`Self::fetch`], and says how bad a failure is.
    pub(crate) async fn fetch_or_classify(
        &self,
        hash: ChunkHash,
        len: u32,
    ) -> std::result::Result<(), (Absence, Error)> {
        let mut absence = Absence::Temporary;
        let fetched = self.fetch_from_any(hash, len, &mut absence).await;
        fetched.map_err(|error| {
            if is_lost(&error) {
                (Absence::Lost, error)
            } else {
                (absence, error)
            }
        })
    }

    /// Implements [`Self::fetch`]. Sets `absence` if only offline nodes may have the chunk.
    async fn fetch_from_any(&self, hash: ChunkHash, len: u32, absence: &mut Absence) -> Result<()> {
        // The only node has nothing to download, and must report a loss also when it is full.
        if (self.cluster.view().members()).any(|member| member.node != self.local.id) {
            self.storage.ensure_chunk_space()?;
        }
        if self.repair_in_place(hash).await? {
            return Ok(());
        }
        let view = self.cluster.view();
        let mut readers = view.read_candidates(&hash);
        // Add the handoff nodes: some owners may have been full when the chunk was written.
        readers.extend(view.handoff_nodes(&hash, &readers));
        // Skip removed nodes. They stay in open epochs until backfill ends, and never respond.
        readers.retain(|node| view.address(*node).is_some());
        // Try all other nodes last, in case a copy was written elsewhere.
        // Prefer near nodes. The sort is stable, so those of one site keep the order of the ring.
        let peers = self.cluster.peers();
        let distance = |node| (peers.round_trip(node).as_millis() / NEAR_MS).checked_ilog2();
        readers.sort_by_cached_key(|node| (view.is_down(*node), distance(*node)));
        let likely = readers.len();
        readers.extend(view.members().map(|node| node.node));
        let mut seen = BTreeSet::from([self.local.id]);
        readers.retain(|node| seen.insert(*node));
        let mut last_error = Error::not_found(format!("no other node has chunk {hash}"));
        let mut may_be_on_live_node = false;
        for (at, node) in readers.into_iter().enumerate() {
            if at >= likely && !is_lost(&last_error) {
                // Query all nodes only before declaring a chunk lost.
                break;
            }
            match self.fetch_from(node, hash, len).await {
                Ok(()) => return Ok(()),
                Err(error) if error.code == Code::NoSpace => return Err(error),
                // Keep the earlier error: a node that did not respond may have the chunk.
                Err(error) if is_lost(&error) && !is_lost(&last_error) => {}
                Err(error) => {
                    may_be_on_live_node |= !is_lost(&error) && !view.is_down(node);
                    last_error = error;
                }
            }
        }
        if !may_be_on_live_node {
            *absence = Absence::Unavailable;
        }
        Err(last_error)
    }

    /// Tries to repair a copy that is marked corrupt from its own data, which may be intact.
    /// Returns true if no fetch is needed.
    pub(crate) async fn repair_in_place(&self, hash: ChunkHash) -> Result<bool> {
        let _pin = self.pins.pin(hash).await;
        self.storage.chunk_store().repair_locally(hash).await
    }

    pub(super) async fn fetch_from(&self, node: NodeId, hash: ChunkHash, len: u32) -> Result<()> {
        let is_down = self.cluster.view().is_down(node);
        let now = self.env.clock.now();
        if is_down && self.repair_queue.was_recently_unreachable(node, now) {
            // The node may have the chunk, so this error must not mark it as lost.
            return Err(Error::unavailable(format!("node {node} is down")));
        }
        let request = call::GetChunk {
            hash,
            offset: 0,
            len,
        };
        let peers = self.cluster.peers();
        let opened = with_timeout(peers.with_round_trips(STALL_TIMEOUT), peers.open(node)).await;
        if opened.is_err() {
            self.repair_queue
                .mark_unreachable(node, self.env.clock.now());
        }
        let mut stream = opened?;
        let stall_timeout = stream.set_stall_timeout(FIND_TIMEOUT);
        stream.send_frame(&request.encode()).await?;
        let asked = self.env.clock.now();
        let frame = match stream.recv_response().await {
            // Breaking off a stream also discards what its receiver has not read yet.
            Err(error) if self.env.clock.now().saturating_sub(asked) < FIND_TIMEOUT => {
                return Err(self.explain_broken_transfer(node, hash, error).await);
            }
            frame => frame?,
        };
        stream.set_stall_timeout(stall_timeout);
        let announced = call::GetChunk::decode_response(&frame)?;
        if announced != len {
            return Err(Error::failed(format!(
                "unexpected response from the node ({announced} bytes instead of {len})"
            )));
        }
        let stored = self.store_from_stream(hash, len, &mut stream, &mut [], 0);
        match stored.await {
            Err(error) if error.code != Code::NoSpace && !is_lost(&error) => {
                drop(stream);
                Err(self.explain_broken_transfer(node, hash, error).await)
            }
            stored => stored,
        }
    }

    /// A node that finds its copy corrupt while it sends it can only break off the stream. Returns
    /// `corrupt` if that is what has happened, and otherwise the error of the stream.
    async fn explain_broken_transfer(&self, node: NodeId, hash: ChunkHash, error: Error) -> Error {
        let request = call::PinChunks {
            hashes: vec![hash],
            check: ChunkCheck::CountOnly,
        };
        match self.cluster.peers().call(node, request, FIND_TIMEOUT).await {
            Ok(lengths) if lengths == [None] => Error::corrupt(format!(
                "the copy of chunk {hash} on node {node} is corrupt"
            )),
            _ => error,
        }
    }
}

/// Returns whether a fetch error means that the chunk is lost: no node has an intact copy.
pub(crate) fn is_lost(error: &Error) -> bool {
    matches!(error.code, Code::NotFound | Code::Corrupt)
}
