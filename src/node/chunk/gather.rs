//! Gets one verified block of an erasure-coded fragment, from its holder or by decoding the blocks of
//! k others. Degraded reads and rebuilds consist of such steps.
//!
//! Each block is a request of its own and is received at once. A stream for an entire fragment would
//! stay unread while a client is slow, and fill the window of the connection between two nodes.

use crate::chunk::component::Chunks;
use crate::chunk::erasure::stripe::{Block, Stripe};
use crate::chunk::forward::with_timeout;
use crate::chunk::quorum::Holder;
use crate::chunk::search::{FIND_TIMEOUT, FragmentSearch};
use crate::chunk::slices::receive_exactly;
use crate::chunk::turns::REPAIR_WAIT_MAX;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{Compression, FragmentId};
use dfs_proto::call::{self, PeerCall};
use dfs_store::chunks::{FragmentTrailer, Outboard, ReadPlan};
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Most bytes of one block. A holder verifies this many before it responds, so it can report corruption.
const BLOCK_BYTES_MAX: u32 = 512 << 10;
/// Most bytes of the k blocks of a stripe.
const STRIPE_BYTES_MAX: u32 = 4 << 20;
/// The same two for a repair. Its block is one run of a hard disk.
pub(super) const REPAIR_BLOCK_BYTES_MAX: u32 = 4 << 20;
const REPAIR_STRIPE_BYTES_MAX: u32 = 32 << 20;
/// Stall timeout of the first attempt with a holder: half of a client's, which thus need not fail over.
const FIRST_TRY_TIMEOUT: Duration = Duration::from_millis(500);

/// Bytes of a fragment, with what every fragment of its chunk stores.
pub(super) struct FragmentBlock {
    pub(super) bytes: Bytes,
    pub(super) outboard: Arc<Outboard>,
    pub(super) compression: Compression,
}

/// What one holder has of a stripe. Only the holder has verified the bytes.
pub(super) struct HeldBlock {
    pub(super) bytes: Bytes,
    /// `None` for a replica.
    pub(super) trailer: Option<FragmentTrailer>,
    compression: Compression,
}

/// The result of reading a stripe from some holders.
enum Attempt {
    Verified(FragmentBlock),
    /// A holder has failed or is wrong, and is no longer used.
    HolderDropped,
    /// The result does not match the chunk's hash, and it is not known which holder is wrong.
    Mismatch,
}

impl FragmentSearch {
    /// Returns up to `len_max` verified bytes of a fragment, from `offset` on. The range consists of
    /// entire groups of the fragment. `None`: no further holder exists; see [`FragmentSearch::error`].
    pub(super) async fn gather(
        &mut self,
        index: u8,
        offset: u32,
        len_max: u32,
    ) -> Option<FragmentBlock> {
        let code = self.chunk.redundancy;
        let group = GROUP_BYTES as u32;
        let (block_max, stripe_max) = if self.is_repair {
            (REPAIR_BLOCK_BYTES_MAX, REPAIR_STRIPE_BYTES_MAX)
        } else {
            (BLOCK_BYTES_MAX, STRIPE_BYTES_MAX)
        };
        let share = stripe_max / u32::from(code.data) / group * group;
        let stripe = Stripe {
            code,
            chunk_len: self.chunk_len,
            offset,
            len: len_max.min(share).min(block_max).next_multiple_of(group),
        };
        let wanted = self.chunk.fragment(index);
        // Each round drops a holder or finds a new one.
        loop {
            let direct = self.holder_of(wanted).filter(|_| !wanted.is_parity());
            if let Some(sources) = direct
                .map(|holder| vec![holder])
                .or_else(|| self.decodable_set())
            {
                match self.try_sources(&sources, stripe, index).await {
                    Attempt::Verified(block) => {
                        self.record_progress();
                        return Some(block);
                    }
                    Attempt::HolderDropped => continue,
                    Attempt::Mismatch => {}
                }
            }
            if !self.widen().await {
                return None;
            }
        }
    }

    async fn try_sources(&mut self, sources: &[Holder], stripe: Stripe, wanted: u8) -> Attempt {
        let chunks = self.chunks.clone();
        let _permit = if self.is_repair {
            let bytes = stripe.len * sources.len() as u32;
            chunks.rebuild_memory.acquire_many(bytes).await
        } else {
            chunks.stripe_permits.acquire().await
        };
        let Some(read) = self.read_blocks(sources, stripe).await else {
            return Attempt::HolderDropped;
        };
        let blocks = with_indexes(sources, &read);
        let recover = move || {
            let outboard = read[0].outboard.clone();
            let mut requested = read.iter().map(|block| block.compression);
            Some(FragmentBlock {
                bytes: stripe.recover(&outboard, &blocks, wanted)?,
                outboard,
                compression: requested
                    .find(|one| *one != Compression::Off)
                    .unwrap_or_default(),
            })
        };
        match chunks.env.run_blocking(recover).await {
            Some(block) => Attempt::Verified(block),
            None => self.drop_wrong_holders(stripe).await,
        }
    }

    /// Compares the blocks of all known holders, and drops and reports those that are wrong.
    async fn drop_wrong_holders(&mut self, stripe: Stripe) -> Attempt {
        let holders = self.holders().to_vec();
        let Some(read) = self.read_blocks(&holders, stripe).await else {
            return Attempt::HolderDropped;
        };
        let blocks = with_indexes(&holders, &read);
        let find = move || stripe.find_wrong(&read[0].outboard, &blocks);
        let wrong = self.chunks.env.run_blocking(find).await;
        if wrong.is_empty() {
            return Attempt::Mismatch;
        }
        for at in wrong {
            let (node, fragment) = holders[at];
            tracing::warn!(%node, %fragment, "a fragment does not match its chunk's hash");
            let error = if fragment.is_parity() {
                self.chunks
                    .report_wrong_parity(node, fragment, self.chunk_len);
                Error::corrupt(format!("chunk {fragment} on node {node} is wrong"))
            } else {
                // Its holder has just verified the stored bytes against the same hash.
                Error::unavailable(format!("node {node} has sent wrong bytes"))
            };
            self.record_failure(holders[at], error);
        }
        Attempt::HolderDropped
    }

    /// Reads a stripe from all these holders at once. `None`: some have failed, and are dropped.
    async fn read_blocks(
        &mut self,
        holders: &[Holder],
        stripe: Stripe,
    ) -> Option<Vec<FragmentBlock>> {
        let chunks = self.chunks.clone();
        let mut reads = Vec::new();
        for holder in holders {
            let timeout = if self.has_responded(holder.0) {
                FIND_TIMEOUT
            } else {
                FIRST_TRY_TIMEOUT
            };
            reads.push(chunks.read_block(*holder, stripe, timeout, self.is_repair));
        }
        let results = join_all(reads).await;
        let mut blocks = Vec::new();
        for (holder, result) in holders.iter().zip(results) {
            match result {
                Ok(block) => blocks.push(block),
                Err(error) => {
                    if error.code == Code::Unavailable {
                        chunks.probe(holder.0);
                    }
                    self.record_failure(*holder, error);
                }
            }
        }
        (blocks.len() == holders.len()).then_some(blocks)
    }
}

impl Chunks {
    async fn read_block(
        &self,
        holder: Holder,
        stripe: Stripe,
        timeout: Duration,
        is_repair: bool,
    ) -> Result<FragmentBlock> {
        let block = self
            .read_stripe_on(holder, stripe, timeout, is_repair)
            .await?;
        Ok(FragmentBlock {
            bytes: block.bytes,
            outboard: outboard_of(block.trailer)?,
            compression: block.compression,
        })
    }

    /// Reads a holder's part of a stripe. Its copy may be quarantined.
    pub(super) async fn read_stripe_on(
        &self,
        holder: Holder,
        stripe: Stripe,
        timeout: Duration,
        is_repair: bool,
    ) -> Result<HeldBlock> {
        let (node, fragment) = holder;
        if node == self.local.id {
            let read = self.read_local_block(fragment, stripe, is_repair);
            let timeout = if is_repair { REPAIR_WAIT_MAX } else { timeout };
            let read = with_timeout(timeout, read).await;
            return read.inspect_err(|error| self.queue_unreadable(fragment, error));
        }
        let range = stripe.range_in(fragment.index);
        let (head, bytes) = if is_repair {
            self.fetch_range(holder, range).await?
        } else {
            let request = call::GetChunk {
                fragment,
                offset: range.start,
                len: range.end - range.start,
                is_repair,
            };
            let peers = self.cluster.peers();
            let timeout = peers.with_round_trips(timeout);
            let mut stream = with_timeout(timeout, peers.open(node)).await?;
            stream.set_stall_timeout(timeout);
            stream.send_frame(&request.encode()).await?;
            let head = call::GetChunk::decode_response(&stream.recv_response().await?)?;
            (head, receive_exactly(&mut stream, range.len()).await?)
        };
        let trailer = FragmentTrailer::decode(fragment, stripe.chunk_len.into(), &head.trailer)?;
        Ok(HeldBlock {
            bytes,
            trailer,
            compression: head.compression,
        })
    }

    async fn read_local_block(
        &self,
        fragment: FragmentId,
        stripe: Stripe,
        is_repair: bool,
    ) -> Result<HeldBlock> {
        let range = stripe.range_in(fragment.index);
        let range = u64::from(range.start)..u64::from(range.end);
        let plan = ReadPlan {
            span: range.clone(),
            is_background: is_repair,
        };
        let reader = self.open_local(fragment, plan).await?;
        let bytes = reader.read(range).await?;
        Ok(HeldBlock {
            bytes,
            trailer: reader.trailer(),
            compression: reader.compression(),
        })
    }
}

/// Returns the chunk's outboard from the trailer that every erasure-coded fragment has.
pub(super) fn outboard_of(trailer: Option<FragmentTrailer>) -> Result<Arc<Outboard>> {
    let outboard = trailer.map(|trailer| trailer.outboard);
    outboard.ok_or_else(|| Error::failed("a replica was read as a fragment"))
}

fn with_indexes(holders: &[Holder], blocks: &[FragmentBlock]) -> Vec<Block> {
    let indexes = holders.iter().map(|(_, fragment)| fragment.index);
    indexes
        .zip(blocks.iter().map(|block| block.bytes.clone()))
        .collect()
}
