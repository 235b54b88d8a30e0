//! Confirms which nodes store a chunk. Used before commits, and by fsck and the removal of excess
//! replicas. A confirmation counts as an arrival for GC, unless copies are only being counted.
//!
//! If nodes of the acting set were full or unresponsive during a write, handoff nodes took their
//! copies. Handoff copies count for a commit just as they did for the write. If a chunk has too few
//! copies even so, the confirmation has more made.

use crate::caller::Caller;
use crate::chunk::add_copies::{COPY_WAIT, ChunkConfirmation};
use crate::chunk::component::Chunks;
use crate::cluster::view::ClusterState;
use crate::peers::ensure_result_count;
use crate::replica::group::Group;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::HAVE_HASHES_MAX;
use dfs_core::types::{Ack, ChunkId, FragmentId, NodeId, Redundancy, ShardTime};
use dfs_proto::{ChunkCheck, ClientResponse, Op, Proof, call};
use dfs_ring::Placement;
use futures::StreamExt;
use futures::stream::{self, FuturesUnordered};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Timeout for one confirmation request.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);
/// The handoff nodes are asked too if the acting set has not confirmed enough copies within this
/// time. Asking them is cheap.
const HANDOFF_DELAY: Duration = Duration::from_millis(50);
/// Chunks of one request that get further copies concurrently.
const COPY_CONCURRENCY: usize = 8;

/// A fragment that a node is asked for, with the position of its chunk in the confirmation.
type FragmentQuery = (usize, FragmentId);

/// Why chunks are confirmed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum ConfirmPurpose {
    /// A request is about to reference them.
    Reference,
    /// An upload would otherwise send them, so they must be as durable as after a write.
    Deduplication,
}

impl Chunks {
    /// Returns the chunk's length for each stored fragment, for a node that is about to reference
    /// them or to delete its own copy. Counts as their arrival for GC, except with
    /// [`ChunkCheck::CountOnly`] and [`ChunkCheck::IndexOnly`].
    pub(crate) async fn confirm_locally(
        &self,
        fragments: Vec<FragmentId>,
        check: ChunkCheck,
    ) -> Result<Vec<Option<u64>>> {
        self.storage.chunk_store().ensure_responsive()?;
        let mut pins = Vec::new();
        if !matches!(check, ChunkCheck::CountOnly | ChunkCheck::IndexOnly) {
            for fragment in &fragments {
                pins.push(self.pins.pin(*fragment).await);
            }
        }
        let mut stored = Vec::with_capacity(fragments.len());
        match check {
            ChunkCheck::Known | ChunkCheck::IndexOnly => {
                stored = self.storage.chunk_store().have_many(fragments).await?;
            }
            ChunkCheck::Present | ChunkCheck::CountOnly => {
                for fragment in fragments {
                    stored.push(self.storage.chunk_store().confirm_present(fragment).await?);
                }
            }
            ChunkCheck::Read => {
                for fragment in fragments {
                    stored.push(self.storage.chunk_store().confirm(fragment).await?);
                }
            }
        }
        drop(pins);
        Ok(stored)
    }

    /// Confirms that chunks are as durable as `ack` requires, and has copies added where they are
    /// not. Returns, for each chunk in order, `None` or else what it lacks.
    ///
    /// # Errors
    /// No node responded, or a redundancy is not in use.
    async fn confirm_quorums(
        self: &Arc<Self>,
        wanted: &[(ChunkId, u64)],
        purpose: ConfirmPurpose,
        ack: Ack,
    ) -> Result<Vec<Option<String>>> {
        let redundancies: BTreeSet<_> = wanted.iter().map(|(id, _)| id.redundancy).collect();
        for redundancy in redundancies {
            self.cluster.ensure_redundancy_in_use(redundancy).await?;
        }
        let view = self.cluster.view();
        let mut chunks = Vec::with_capacity(wanted.len());
        for (id, len) in wanted {
            chunks.push(ChunkConfirmation {
                quorum: self.quorum(&view, *id, ack),
                len: *len,
                excuses_offline_owners: purpose == ConfirmPurpose::Reference,
                asked: Vec::new(),
                has_asked_handoff_nodes: false,
                holders: Vec::new(),
                leaving: Vec::new(),
                lacking: Vec::new(),
            });
        }
        let check = match purpose {
            ConfirmPurpose::Reference => ChunkCheck::Known,
            ConfirmPurpose::Deduplication => ChunkCheck::Read,
        };
        self.find_copies(&view, &mut chunks, check).await?;
        let mut copying = Vec::new();
        for chunk in &mut chunks {
            if !self.is_confirmed(chunk) {
                copying.push(self.add_copies(chunk));
            }
        }
        let copying = stream::iter(copying).buffer_unordered(COPY_CONCURRENCY);
        // The copies that were made in time are recorded.
        let _ = tokio::time::timeout(COPY_WAIT, copying.count()).await;
        let mut shortfalls = Vec::with_capacity(chunks.len());
        for chunk in &chunks {
            let quorum = &chunk.quorum;
            let holders = &chunk.holders;
            let owners = quorum.acting_set.iter().copied();
            let lacking = owners.filter(|it| chunk.lacking.contains(it) && !holders.contains(it));
            let has_responded = |it| chunk.lacking.contains(it) || holders.contains(it);
            let is_absent = chunk.sources().is_none()
                && quorum.acting_set.iter().all(has_responded)
                && !view.has_owner_down(quorum.chunk);
            if quorum.is_recoverable(holders) {
                self.repair_queue.hint_missing(lacking);
            }
            let is_enough = self.is_confirmed(chunk) || self.suffices(quorum, holders);
            shortfalls.push(if is_enough {
                None
            } else if is_absent && holders.is_empty() {
                Some("not stored".into())
            } else if is_absent {
                Some("not stored: too few of its fragments are left".into())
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
        view: &ClusterState,
        chunks: &mut [ChunkConfirmation<'_>],
        check: ChunkCheck,
    ) -> Result<()> {
        let mut to_ask = queries_by_node(chunks, |chunk| chunk.quorum.acting_set.clone());
        let mut requests = FuturesUnordered::new();
        let mut pending = Vec::new();
        let mut first_error = None;
        let mut has_response = false;
        // Go on even if offline owners are excused, to pin the extra fragments of a degraded write.
        while !chunks.iter().all(ChunkConfirmation::is_met) {
            for (node, queries) in std::mem::take(&mut to_ask) {
                pending.push(node);
                let fragments = queries.iter().map(|(_, fragment)| *fragment).collect();
                requests.push(async move {
                    (node, queries, self.confirm_on(node, fragments, check).await)
                });
            }
            let response = tokio::time::timeout(HANDOFF_DELAY, requests.next()).await;
            if let Ok(Some((node, queries, lengths))) = response {
                // A node is asked once as an owner and again as a handoff node.
                if let Some(at) = pending.iter().position(|other| *other == node) {
                    pending.swap_remove(at);
                }
                has_response |= lengths.is_ok();
                let lengths = lengths.unwrap_or_else(|error| {
                    tracing::debug!(%node, %error, "cannot confirm chunks on a node");
                    self.probe(node);
                    first_error.get_or_insert(error);
                    Vec::new()
                });
                let is_in_ring = view.rings.newest().nodes().contains(&node);
                for ((at, fragment), len) in queries.into_iter().zip(lengths) {
                    chunks[at].record((node, fragment), len, is_in_ring);
                }
                continue;
            }
            let is_awaited = pending.iter().any(|node| !self.is_unresponsive(*node));
            to_ask = queries_by_node(chunks, |chunk| self.further_places(view, chunk, is_awaited));
            if !to_ask.is_empty() {
                continue;
            }
            pending.iter().for_each(|node| self.probe(*node));
            let can_be_met = |chunk: &ChunkConfirmation<'_>| {
                let planned = chunk.quorum.extended(&chunk.holders, &chunk.lacking);
                chunk.sources().is_some() && self.suffices(&chunk.quorum, &planned)
            };
            if pending.is_empty() || (!is_awaited && chunks.iter().all(can_be_met)) {
                break;
            }
        }
        first_error.filter(|_| !has_response).map_or(Ok(()), Err)
    }

    /// Returns the places outside the acting set to ask now. `is_awaited` says whether responses are
    /// still expected.
    fn further_places(
        &self,
        view: &ClusterState,
        chunk: &mut ChunkConfirmation<'_>,
        is_awaited: bool,
    ) -> Placement {
        let id = chunk.quorum.chunk;
        let is_coded = id.redundancy.is_erasure_coded();
        // Each missing fragment has many possible places, so wait until few are missing.
        let is_early = is_coded && is_awaited && !chunk.quorum.is_recoverable(&chunk.holders);
        if chunk.has_asked_handoff_nodes || is_early || chunk.is_met() {
            return Placement::new();
        }
        chunk.has_asked_handoff_nodes = true;
        let mut places = chunk.quorum.handoff_nodes(&chunk.holders);
        // A ring change can give new owners to the only replica, or to most fragments.
        if id.redundancy != Redundancy::DEFAULT {
            let former = view.read_candidates(id).into_iter();
            places.extend(former.filter(|(node, _)| !view.is_down(*node)));
        }
        places
    }

    /// Runs [`Self::confirm_locally`] on a node, which may be this one.
    pub(crate) async fn confirm_on(
        &self,
        node: NodeId,
        fragments: Vec<FragmentId>,
        depth: ChunkCheck,
    ) -> Result<Vec<Option<u64>>> {
        if node == self.local.id {
            return self.confirm_locally(fragments, depth).await;
        }
        let count = fragments.len();
        let mut all = Vec::with_capacity(count);
        for part in fragments.chunks(HAVE_HASHES_MAX) {
            let fragments = part.to_vec();
            let request = call::PinChunks {
                fragments,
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
        chunks: BTreeMap<ChunkId, u64>,
        ack: Ack,
    ) -> Result<Option<ShardTime>> {
        let wanted: Vec<(ChunkId, u64)> = chunks.into_iter().collect();
        if wanted.is_empty() {
            return Ok(None);
        }
        let since = shard.proposer.time();
        let shortfalls = self
            .confirm_quorums(&wanted, ConfirmPurpose::Reference, ack)
            .await?;
        for ((chunk, _), shortfall) in wanted.iter().zip(shortfalls) {
            if let Some(shortfall) = shortfall {
                self.repair_queue.request_scan();
                let why = format!("chunk {chunk} is {shortfall}");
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
        let wanted: Vec<(ChunkId, u64)> = valid
            .iter()
            .map(|(_, range)| (range.chunk, u64::from(range.chunk_len)))
            .collect();
        let shortfalls = self
            .confirm_quorums(&wanted, ConfirmPurpose::Deduplication, ack)
            .await?;
        let mut confirmed = vec![None; proofs.len()];
        for ((at, _), shortfall) in valid.into_iter().zip(shortfalls) {
            if shortfall.is_none() {
                confirmed[at] = Some(proofs[at]);
            }
        }
        Ok(ClientResponse::Proofs(confirmed))
    }
}

/// Groups the places of all chunks by node, without those that were asked before.
fn queries_by_node(
    chunks: &mut [ChunkConfirmation<'_>],
    places: impl Fn(&mut ChunkConfirmation<'_>) -> Placement,
) -> BTreeMap<NodeId, Vec<FragmentQuery>> {
    let mut by_node: BTreeMap<NodeId, Vec<FragmentQuery>> = BTreeMap::new();
    for (at, chunk) in chunks.iter_mut().enumerate() {
        for (node, fragment) in places(chunk) {
            if !chunk.asked.contains(&(node, fragment)) {
                chunk.asked.push((node, fragment));
                by_node.entry(node).or_default().push((at, fragment));
            }
        }
    }
    by_node
}

/// Returns the chunks that these operations reference, with their lengths.
///
/// # Errors
/// `usage` if they give one chunk two lengths.
pub(crate) fn referenced_chunks(ops: &[Op]) -> Result<BTreeMap<ChunkId, u64>> {
    let mut wanted = BTreeMap::new();
    for range in ops.iter().flat_map(Op::chunks) {
        let chunk = range.chunk;
        let len = u64::from(range.chunk_len);
        if wanted.insert(chunk, len).is_some_and(|other| other != len) {
            return Err(Error::usage(format!("chunk {chunk} was given two lengths")));
        }
    }
    Ok(wanted)
}
