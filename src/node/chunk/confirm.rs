//! Confirms which nodes store a chunk. Used before commits, and by fsck and the removal of excess
//! replicas. A confirmation counts as an arrival for GC, unless copies are only being counted.
//!
//! If nodes of the acting set were full or unresponsive during a write, handoff nodes took their
//! copies. Handoff copies count for a commit just as they did for the write. If a chunk has too few
//! copies even so, the confirmation has more made.

use crate::caller::Caller;
use crate::chunk::add_copies::COPY_WAIT;
use crate::chunk::component::Chunks;
use crate::chunk::quorum::Quorum;
use crate::peers::ensure_result_count;
use crate::replica::group::Group;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::HAVE_HASHES_MAX;
use dfs_core::types::{Ack, ChunkHash, NodeId, ShardTime};
use dfs_proto::{ChunkCheck, ClientResponse, Op, Proof, call};
use futures::StreamExt;
use futures::stream::{self, FuturesUnordered};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for one confirmation request.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// The handoff nodes are asked too if the acting set has not confirmed enough copies within this
/// time. Asking them is cheap.
const HANDOFF_DELAY: Duration = Duration::from_millis(50);
/// Chunks of one request that get further copies concurrently.
const COPY_CONCURRENCY: usize = 8;

/// A node's response: the node, the indexes of the chunks it was asked about, and which of them it
/// has.
type Confirmation = (NodeId, Vec<usize>, Result<Vec<bool>>);

/// How many copies of a chunk were confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CopyCount {
    /// Nodes of the acting set that have the chunk.
    pub copies: usize,
    /// Size of the acting set.
    pub acting_set_size: usize,
    /// Nodes of the acting set that did not respond. They may have the chunk.
    pub unresponsive: usize,
}

/// What the nodes have said about one chunk that is to be referenced.
struct Confirmed<'v> {
    quorum: Quorum<'v>,
    len: u64,
    holders: Vec<NodeId>,
    /// The nodes that responded without having the chunk.
    lacking: Vec<NodeId>,
}

impl Chunks {
    /// Returns the stored length of each of these chunks, for a node that is about to reference
    /// them or to delete its own copy. Counts as their arrival for GC, except with
    /// [`ChunkCheck::CountOnly`].
    pub(crate) async fn confirm_locally(
        &self,
        hashes: Vec<ChunkHash>,
        check: ChunkCheck,
    ) -> Result<Vec<Option<u64>>> {
        self.storage.chunk_store().ensure_responsive()?;
        let mut pins = Vec::new();
        if check != ChunkCheck::CountOnly {
            for hash in &hashes {
                pins.push(self.pins.pin(*hash).await);
            }
        }
        let mut stored = Vec::with_capacity(hashes.len());
        match check {
            ChunkCheck::Known => stored = self.storage.chunk_store().have_many(hashes).await?,
            ChunkCheck::Present | ChunkCheck::CountOnly => {
                for hash in hashes {
                    stored.push(self.storage.chunk_store().confirm_present(hash).await?);
                }
            }
            ChunkCheck::Read => {
                for hash in hashes {
                    stored.push(self.storage.chunk_store().confirm(hash).await?);
                }
            }
        }
        drop(pins);
        Ok(stored)
    }

    /// Counts, for each chunk in order, the nodes of its acting set that store it durably with the
    /// right length. Confirmed copies are kept for the grace period, unless they are only being
    /// counted.
    ///
    /// # Errors
    /// No node responded.
    pub(crate) async fn confirm_on_acting_sets(
        &self,
        wanted: &[(ChunkHash, u64)],
        check: ChunkCheck,
    ) -> Result<Vec<CopyCount>> {
        let view = self.cluster.view();
        let acting_sets: Vec<_> = wanted
            .iter()
            .map(|(hash, _)| view.acting_set(hash))
            .collect();
        let count = |acting_set: &Vec<NodeId>| CopyCount {
            copies: 0,
            acting_set_size: acting_set.len(),
            unresponsive: 0,
        };
        let mut counts: Vec<CopyCount> = acting_sets.iter().map(count).collect();
        let mut requests = FuturesUnordered::new();
        for (node, indexes) in indexes_by_node(acting_sets) {
            requests.push(self.ask(node, indexes, wanted, check));
        }
        let mut first_error = None;
        let mut has_response = false;
        while let Some((_, indexes, held)) = requests.next().await {
            match held {
                Ok(held) => {
                    has_response = true;
                    for (at, has) in indexes.into_iter().zip(held) {
                        counts[at].copies += usize::from(has);
                    }
                }
                Err(error) => {
                    indexes.iter().for_each(|at| counts[*at].unresponsive += 1);
                    first_error.get_or_insert(error);
                }
            }
        }
        first_error
            .filter(|_| !has_response)
            .map_or(Ok(counts), Err)
    }

    /// Asks one node for the chunks at these indexes in `wanted`.
    async fn ask(
        &self,
        node: NodeId,
        indexes: Vec<usize>,
        wanted: &[(ChunkHash, u64)],
        check: ChunkCheck,
    ) -> Confirmation {
        let hashes = indexes.iter().map(|at| wanted[*at].0).collect();
        let held = self.confirm_on(node, hashes, check).await;
        if let Err(error) = &held {
            tracing::debug!(%node, %error, "cannot confirm chunks on a node");
        }
        let fits = |(at, len): (&usize, Option<u64>)| len == Some(wanted[*at].1);
        let has = held.map(|held| indexes.iter().zip(held).map(fits).collect());
        (node, indexes, has)
    }

    /// Confirms that chunks are as durable as `ack` requires, and has copies added where they are
    /// not. Returns, for each chunk in order, `None` or else what it lacks.
    ///
    /// # Errors
    /// No node responded.
    async fn confirm_quorums(
        self: &Arc<Self>,
        wanted: &[(ChunkHash, u64)],
        check: ChunkCheck,
        ack: Ack,
    ) -> Result<Vec<Option<String>>> {
        let view = self.cluster.view();
        let mut chunks = Vec::with_capacity(wanted.len());
        for (hash, len) in wanted {
            chunks.push(Confirmed {
                quorum: self.quorum(&view, *hash, ack),
                len: *len,
                holders: Vec::new(),
                lacking: Vec::new(),
            });
        }
        self.find_copies(&mut chunks, wanted, check).await?;
        let mut copying = Vec::new();
        for chunk in &mut chunks {
            if !chunk.quorum.is_met(&chunk.holders) {
                let lacking = chunk.lacking.clone();
                let quorum = &chunk.quorum;
                let holders = &mut chunk.holders;
                copying.push(self.add_copies(quorum, chunk.len, holders, lacking));
            }
        }
        let copying = stream::iter(copying).buffer_unordered(COPY_CONCURRENCY);
        // The copies that were made in time are recorded.
        let _ = tokio::time::timeout(COPY_WAIT, copying.count()).await;
        let mut shortfalls = Vec::with_capacity(chunks.len());
        for chunk in &chunks {
            let quorum = &chunk.quorum;
            let holders = &chunk.holders;
            let owners = quorum.acting_set.iter();
            let lacking =
                owners.filter(|node| chunk.lacking.contains(node) && !holders.contains(node));
            let is_absent = holders.is_empty()
                && lacking.clone().count() == quorum.acting_set.len()
                && !view.has_owner_down(&quorum.hash);
            if !holders.is_empty() {
                self.repair_queue
                    .hint_missing(lacking.map(|node| (*node, quorum.hash)));
            }
            shortfalls.push(if self.suffices(quorum, holders) {
                None
            } else if is_absent {
                Some("not stored".into())
            } else {
                Some(quorum.describe_shortfall(holders))
            });
        }
        Ok(shortfalls)
    }

    /// Asks the acting sets for the chunks, and the handoff nodes if necessary. Stops once enough
    /// copies are found, or once they can be made without the unresponsive nodes.
    async fn find_copies(
        self: &Arc<Self>,
        chunks: &mut [Confirmed<'_>],
        wanted: &[(ChunkHash, u64)],
        check: ChunkCheck,
    ) -> Result<()> {
        let is_met = |chunk: &Confirmed<'_>| chunk.quorum.is_met(&chunk.holders);
        let acting_sets = chunks.iter().map(|chunk| chunk.quorum.acting_set.clone());
        let mut to_ask = indexes_by_node(acting_sets.collect());
        let mut requests = FuturesUnordered::new();
        let mut pending = Vec::new();
        let mut first_error = None;
        let mut has_response = false;
        let mut asked_handoff = false;
        while !chunks.iter().all(is_met) {
            for (node, indexes) in std::mem::take(&mut to_ask) {
                pending.push(node);
                requests.push(self.ask(node, indexes, wanted, check));
            }
            match tokio::time::timeout(HANDOFF_DELAY, requests.next()).await {
                Ok(Some((node, indexes, held))) => {
                    // A node is asked once as an owner and once as a handoff node.
                    if let Some(at) = pending.iter().position(|other| *other == node) {
                        pending.swap_remove(at);
                    }
                    has_response |= held.is_ok();
                    let held = held.unwrap_or_else(|error| {
                        self.probe(node);
                        first_error.get_or_insert(error);
                        Vec::new()
                    });
                    for (at, has) in indexes.into_iter().zip(held) {
                        if has {
                            chunks[at].holders.push(node)
                        } else {
                            chunks[at].lacking.push(node)
                        }
                    }
                }
                _ if !asked_handoff => {
                    asked_handoff = true;
                    let nodes = chunks.iter().map(|chunk| {
                        if is_met(chunk) {
                            Vec::new()
                        } else {
                            chunk.quorum.handoff_nodes()
                        }
                    });
                    to_ask = indexes_by_node(nodes.collect());
                }
                Ok(None) => break,
                Err(_) => {
                    pending.iter().for_each(|node| self.probe(*node));
                    let can_be_met = |chunk: &Confirmed<'_>| {
                        let nodes = chunk.quorum.extended(&chunk.holders, &chunk.lacking);
                        !chunk.holders.is_empty() && self.suffices(&chunk.quorum, &nodes)
                    };
                    if self.responsive(&pending).is_empty() && chunks.iter().all(can_be_met) {
                        break;
                    }
                }
            }
        }
        first_error.filter(|_| !has_response).map_or(Ok(()), Err)
    }

    pub(crate) async fn confirm_on(
        &self,
        node: NodeId,
        hashes: Vec<ChunkHash>,
        depth: ChunkCheck,
    ) -> Result<Vec<Option<u64>>> {
        if node == self.local.id {
            return self.confirm_locally(hashes, depth).await;
        }
        let count = hashes.len();
        let mut all = Vec::with_capacity(count);
        for part in hashes.chunks(HAVE_HASHES_MAX) {
            let hashes = part.to_vec();
            let request = call::PinChunks {
                hashes,
                check: depth,
            };
            let peers = self.cluster.peers();
            let lengths = peers.call(node, request, CONFIRM_TIMEOUT).await?;
            ensure_result_count(&lengths, part.len())?;
            all.extend(lengths);
        }
        Ok(all)
    }

    /// Ensures that these chunks of a request, from [`referenced_chunks`], are on as many nodes as
    /// `ack` requires, and stay there until the request is applied or rejected. Returns the shard
    /// time from just before, or `None` if there are no chunks.
    ///
    /// # Errors
    /// `not_stored` if a chunk is on too few nodes; `unavailable` if no node responds.
    pub(crate) async fn confirm_for_request(
        self: &Arc<Self>,
        shard: &Group,
        chunks: BTreeMap<ChunkHash, u64>,
        ack: Ack,
    ) -> Result<Option<ShardTime>> {
        let wanted: Vec<(ChunkHash, u64)> = chunks.into_iter().collect();
        if wanted.is_empty() {
            return Ok(None);
        }
        let since = shard.proposer.time();
        let shortfalls = self
            .confirm_quorums(&wanted, ChunkCheck::Known, ack)
            .await?;
        for ((hash, _), shortfall) in wanted.iter().zip(shortfalls) {
            if let Some(shortfall) = shortfall {
                self.repair_queue.request_scan();
                let why = format!("chunk {hash} is {shortfall}");
                return Err(Error::new(Code::NotStored, why));
            }
        }
        Ok(Some(since))
    }

    /// Returns each proof that has not expired and whose chunk is on as many nodes as `ack`
    /// requires. The confirmation counts as the chunks' arrival. It extends no proof, or a reader
    /// could keep one for ever.
    ///
    /// # Errors
    /// `Reason::BadProof` if a proof was never the caller's.
    pub(crate) async fn confirm_proofs(
        self: &Arc<Self>,
        caller: &Caller,
        proofs: Vec<Proof>,
        ack: Ack,
    ) -> Result<ClientResponse> {
        let signer = self.cluster.signer(caller.uid);
        let mut valid = Vec::with_capacity(proofs.len());
        for (at, proof) in proofs.iter().enumerate() {
            match signer.verify(proof) {
                Ok(()) => valid.push((at, proof.right)),
                Err(error) if error.is(Reason::TicketExpired) => {}
                Err(error) => return Err(error),
            }
        }
        let wanted: Vec<(ChunkHash, u64)> = valid
            .iter()
            .map(|(_, range)| (range.chunk.hash, u64::from(range.chunk_len)))
            .collect();
        let shortfalls = self.confirm_quorums(&wanted, ChunkCheck::Read, ack).await?;
        let mut confirmed = vec![None; proofs.len()];
        for ((at, _), shortfall) in valid.into_iter().zip(shortfalls) {
            if shortfall.is_none() {
                confirmed[at] = Some(proofs[at]);
            }
        }
        Ok(ClientResponse::Proofs(confirmed))
    }
}

/// Given the nodes to ask for each chunk, returns the indexes of the chunks for each node.
fn indexes_by_node(nodes: Vec<Vec<NodeId>>) -> BTreeMap<NodeId, Vec<usize>> {
    let mut by_node: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
    for (at, nodes) in nodes.into_iter().enumerate() {
        for node in nodes {
            by_node.entry(node).or_default().push(at);
        }
    }
    by_node
}

/// Returns the chunks that these operations reference, with their lengths.
///
/// # Errors
/// `usage` if they give one chunk two lengths.
pub(crate) fn referenced_chunks(ops: &[Op]) -> Result<BTreeMap<ChunkHash, u64>> {
    let mut wanted = BTreeMap::new();
    for range in ops.iter().flat_map(Op::chunks) {
        let hash = range.chunk.hash;
        let len = u64::from(range.chunk_len);
        if wanted.insert(hash, len).is_some_and(|other| other != len) {
            return Err(Error::usage(format!("chunk {hash} was given two lengths")));
        }
    }
    Ok(wanted)
}
