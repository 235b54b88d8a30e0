//! Confirms which nodes store a chunk. Used before commits, and by fsck and the removal of excess
//! replicas. A confirmation counts as an arrival for GC, unless copies are only being counted.
//!
//! If nodes of the acting set were full or unresponsive during a write, handoff nodes took their
//! copies. Handoff copies count for a commit just as they did for the write.

use crate::caller::Caller;
use crate::chunk::component::Chunks;
use crate::cluster::view::ClusterState;
use crate::peers::ensure_result_count;
use crate::replica::handle::Group;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::{COPIES, HAVE_HASHES_MAX};
use dfs_core::types::{Ack, ChunkHash, NodeId, ShardTime};
use dfs_proto::{ChunkCheck, ClientResponse, Op, Proof, call};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::time::Duration;

/// Timeout for one confirmation request.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(2);

/// A node's response: the node, the indexes of the chunks it was asked about, and which of them it
/// has.
type Confirmation = (NodeId, Vec<usize>, Result<Vec<bool>>);

/// How many copies of a chunk were confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CopyCount {
    /// Nodes of the acting set that have the chunk. When an ack level is checked, handoff nodes
    /// count too.
    pub copies: usize,
    /// Size of the acting set.
    pub acting_set_size: usize,
    /// Nodes of the acting set that did not respond. They may have the chunk.
    pub unresponsive: usize,
}

impl CopyCount {
    /// Returns whether the confirmed copies satisfy an ack level.
    pub fn is_enough(self, ack: Ack) -> bool {
        self.copies >= ack.needed(self.acting_set_size)
    }
}

impl Chunks {
    /// Returns the acting set that this node may rely on. While it has no contact with the root
    /// group it treats no node as down. Otherwise a partitioned node would accept fewer copies the
    /// longer it is isolated.
    pub(super) fn trusted_acting_set(&self, view: &ClusterState, hash: &ChunkHash) -> Vec<NodeId> {
        match self.cluster.has_fresh_revocations() {
            true => view.acting_set(hash),
            false => view.rings.newest().owners(hash, COPIES).to_vec(),
        }
    }

    /// Returns the stored length of each of these chunks, for a node that is about to reference
    /// them or to delete its own copy. Counts as their arrival for GC, except with
    /// [`ChunkCheck::CountOnly`].
    pub(crate) async fn confirm_locally(
        &self,
        hashes: Vec<ChunkHash>,
        check: ChunkCheck,
    ) -> Result<Vec<Option<u64>>> {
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
    /// counted. With an ack level, stops waiting for slow nodes once that level is met.
    pub(crate) async fn confirm_on_acting_sets(
        &self,
        wanted: &[(ChunkHash, u64)],
        check: ChunkCheck,
        enough: Option<Ack>,
    ) -> Result<Vec<CopyCount>> {
        let view = self.cluster.view();
        let mut by_node: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        let mut counts = Vec::with_capacity(wanted.len());
        for (at, (hash, _)) in wanted.iter().enumerate() {
            let acting_set = self.trusted_acting_set(&view, hash);
            counts.push(CopyCount {
                copies: 0,
                acting_set_size: acting_set.len(),
                unresponsive: 0,
            });
            for node in acting_set {
                by_node.entry(node).or_default().push(at);
            }
        }
        let mut requests = self.confirm_concurrently(by_node, wanted, check);
        let (mut first_error, mut lacking, mut unresponsive) = (None, Vec::new(), Vec::new());
        while let Some((node, indexes, held)) = requests.next().await {
            match held {
                Ok(held) => {
                    for (at, has) in indexes.into_iter().zip(held) {
                        counts[at].copies += usize::from(has);
                        lacking.extend((!has).then_some((at, node)));
                    }
                }
                Err(error) => {
                    tracing::debug!(%node, %error, "cannot confirm chunks on a node");
                    for at in indexes {
                        counts[at].unresponsive += 1;
                        unresponsive.push((at, node));
                    }
                    first_error.get_or_insert(error);
                }
            }
            if enough.is_some_and(|ack| counts.iter().all(|held| held.is_enough(ack))) {
                break;
            }
        }
        if let Some(ack) = enough {
            // The chunk is about to be referenced, so hint the nodes that lack it if another node
            // has it.
            let missing = lacking.iter().filter(|(at, _)| counts[*at].copies > 0);
            self.repair_queue
                .hint_missing(missing.map(|(at, node)| (*node, wanted[*at].0)));
            lacking.append(&mut unresponsive);
            self.count_handoff_copies(&view, wanted, (check, ack), lacking, &mut counts)
                .await;
        }
        match first_error {
            Some(error)
                if counts
                    .iter()
                    .all(|held| held.unresponsive == held.acting_set_size) =>
            {
                Err(error)
            }
            _ => Ok(counts),
        }
    }

    /// Queries all the nodes concurrently, each for the chunks at its indexes in `wanted`.
    fn confirm_concurrently(
        &self,
        by_node: BTreeMap<NodeId, Vec<usize>>,
        wanted: &[(ChunkHash, u64)],
        check: ChunkCheck,
    ) -> FuturesUnordered<impl Future<Output = Confirmation>> {
        let requests = by_node.into_iter().map(move |(node, indexes)| async move {
            let hashes = indexes.iter().map(|at| wanted[*at].0).collect();
            let held = self.confirm_on(node, hashes, check).await;
            let fits = |(at, len): (&usize, Option<u64>)| len == Some(wanted[*at].1);
            let has: Result<Vec<bool>> =
                held.map(|held| indexes.iter().zip(held).map(fits).collect());
            (node, indexes, has)
        });
        requests.collect()
    }

    /// Adds the handoff copies of chunks that the acting set has, but in too few copies. `lacking`
    /// pairs an index in `wanted` with a node of the acting set that did not confirm that chunk.
    async fn count_handoff_copies(
        &self,
        view: &ClusterState,
        wanted: &[(ChunkHash, u64)],
        (check, ack): (ChunkCheck, Ack),
        lacking: Vec<(usize, NodeId)>,
        counts: &mut [CopyCount],
    ) {
        let mut without: BTreeMap<usize, Vec<NodeId>> = BTreeMap::new();
        for (at, node) in lacking {
            if counts[at].copies > 0 && !counts[at].is_enough(ack) {
                without.entry(at).or_default().push(node);
            }
        }
        let mut by_node: BTreeMap<NodeId, Vec<usize>> = BTreeMap::new();
        for (at, skipped) in without {
            // Skip the same nodes as the write did, because that determines the handoff nodes.
            for node in view.handoff_nodes(&wanted[at].0, &skipped) {
                by_node.entry(node).or_default().push(at);
            }
        }
        let mut requests = self.confirm_concurrently(by_node, wanted, check);
        while let Some((_, indexes, held)) = requests.next().await {
            // A node that does not respond contributes no copies.
            for (at, has) in indexes.into_iter().zip(held.unwrap_or_default()) {
                counts[at].copies += usize::from(has);
            }
            if counts.iter().all(|held| held.is_enough(ack)) {
                break;
            }
        }
    }

    /// Returns whether a handoff node has a chunk. That happens if the chunk was written while its
    /// acting set was unresponsive and has not been backfilled yet.
    async fn is_on_handoff_node(&self, hash: ChunkHash) -> bool {
        let others = self.cluster.view().handoff_nodes(&hash, &[]);
        let by_node = others
            .into_iter()
            .map(|node| self.confirm_on(node, vec![hash], ChunkCheck::Known));
        // Ignore nodes that do not respond: the chunk does not belong on them.
        let response = futures::future::join_all(by_node).await;
        response
            .into_iter()
            .flatten()
            .flatten()
            .any(|len| len.is_some())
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
        &self,
        shard: &Group,
        chunks: BTreeMap<ChunkHash, u64>,
        ack: Ack,
    ) -> Result<Option<ShardTime>> {
        let wanted: Vec<(ChunkHash, u64)> = chunks.into_iter().collect();
        if wanted.is_empty() {
            return Ok(None);
        }
        let since = shard.proposer.time();
        let held = self
            .confirm_on_acting_sets(&wanted, ChunkCheck::Known, Some(ack))
            .await?;
        let too_few = |held: &CopyCount| !held.is_enough(ack);
        let Some(at) = held.iter().position(too_few) else {
            return Ok(Some(since));
        };
        let (hash, held) = (wanted[at].0, held[at]);
        self.repair_queue.request_scan();
        let (copies, needed) = (held.copies, ack.needed(held.acting_set_size));
        let is_gone = copies + held.unresponsive == 0
            && !self.cluster.view().has_owner_down(&hash)
            && !self.is_on_handoff_node(hash).await;
        let why = match is_gone {
            true => format!("chunk {hash} is not stored"),
            false => format!("chunk {hash} is on {copies} of {needed} nodes"),
        };
        Err(Error::new(Code::NotStored, why))
    }

    /// Returns a fresh proof for each of these chunks that is on as many nodes as `ack` requires,
    /// and whose proof has not expired. The confirmation counts as their arrival.
    ///
    /// # Errors
    /// `Reason::BadProof` if a proof was never the caller's.
    pub(crate) async fn confirm_proofs(
        &self,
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
        let counts = self
            .confirm_on_acting_sets(&wanted, ChunkCheck::Read, Some(ack))
            .await?;
        let mut fresh = vec![None; proofs.len()];
        for ((at, range), count) in valid.into_iter().zip(counts) {
            if count.is_enough(ack) {
                fresh[at] = Some(signer.sign(range)?);
            }
        }
        Ok(ClientResponse::Proofs(fresh))
    }
}

/// Returns the chunks that these operations reference, with their lengths.
///
/// # Errors
/// `usage` if they give one chunk two lengths.
pub(crate) fn referenced_chunks(ops: &[Op]) -> Result<BTreeMap<ChunkHash, u64>> {
    let mut wanted = BTreeMap::new();
    for range in ops.iter().flat_map(Op::chunks) {
        let (hash, len) = (range.chunk.hash, u64::from(range.chunk_len));
        if wanted.insert(hash, len).is_some_and(|other| other != len) {
            return Err(Error::usage(format!("chunk {hash} was given two lengths")));
        }
    }
    Ok(wanted)
}
