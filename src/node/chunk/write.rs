//! Replicates chunks: writes a chunk to its acting set while it arrives.
//!
//! # Writing
//! A client sends a chunk to one node of its acting set. That node verifies and stores the chunk,
//! and concurrently forwards it to the others, which verify it too. It responds once the requested
//! number of copies is durable; the remaining writes continue in the background. `handoff`
//! replaces the nodes that fail.

use crate::caller::Caller;
use crate::chunk::component::Chunks;
use crate::chunk::forward::{STALL_TIMEOUT, SYNC_TIMEOUT, forward_chunk, with_timeout};
use crate::chunk::handoff::Copies;
use crate::peers::Peers;
use crate::worker::detach::detach;
use bytes::{Buf, Bytes, BytesMut};
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::CHUNK_BYTES_MAX;
use dfs_core::types::{Ack, ChunkHash, ChunkRange, Epoch, NodeId, Redundancy};
use dfs_env::WRITE_ALIGN;
use dfs_net::Stream;
use dfs_proto::{ChunkCheck, WriteTicket, call};
use dfs_store::chunks::DiskWriter;
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout};

/// Bytes received or sent in one piece.
const PIECE_BYTES: usize = 512 << 10;
/// Bytes collected before they are passed on: an efficient size for one hash update, write and
/// send.
const SLICE_BYTES: usize = 1 << 20;
/// On a slow link a slice is passed on after this time, however small it is. The nodes that it is
/// forwarded to would otherwise see a stalled stream.
const SLICE_TIME_MAX: Duration = Duration::from_secs(2);
/// To nodes farther away than this, the start of a chunk is passed on in slices of
/// `FIRST_SLICES_BYTES`. The slow start of their connections then overlaps with that of the client's.
const FAR_BEYOND: Duration = Duration::from_millis(10);
const FIRST_SLICES_BYTES: usize = SLICE_BYTES / 16;
/// Pieces queued for one target node. A slow node lags by at most this many.
const QUEUED_PIECES_MAX: usize = 4;

/// A chunk write in flight to one node.
pub(super) struct CopyWrite {
    node: NodeId,
    pieces: Option<mpsc::Sender<Bytes>>,
    /// Aborts the write when a value is sent.
    cancel: Option<oneshot::Sender<()>>,
    done: BoxFuture<'static, Result<()>>,
}

impl CopyWrite {
    /// Ends the input and waits until the node has stored the chunk.
    async fn finish(mut self) -> Result<()> {
        self.pieces = None;
        self.done.await
    }

    /// Aborts the write, and discards what is buffered for it.
    fn cancel(&mut self) {
        self.pieces = None;
        if let Some(cancel) = self.cancel.take() {
            // The write may have ended.
            let _ = cancel.send(());
        }
    }

    /// Adds this write, whose input is complete, to those of its chunk.
    fn add_to(self, copies: &mut Copies) {
        let node = self.node;
        copies.add_write(node, Box::pin(async move { (node, self.finish().await) }));
    }
}

impl Chunks {
    /// Receives one chunk from a client; its bytes follow the request on the stream. Returns the
    /// number of durable copies once there are as many as `ack` requires.
    ///
    /// The client then gets a proof for the chunk, so this node must hash all bytes, even if it has the
    /// chunk already.
    pub(crate) async fn put(
        self: &Arc<Self>,
        caller: &Caller,
        ticket: &WriteTicket,
        chunk: ChunkRange,
        ack: Ack,
        stream: &mut Stream,
    ) -> Result<u32> {
        self.cluster.signer(caller.uid).verify(ticket)?;
        if chunk.chunk.redundancy != Redundancy::DEFAULT {
            return Err(Error::usage("only the default redundancy is supported"));
        }
        let hash = chunk.chunk.hash;
        let len = chunk.chunk_len;
        let permit = caller
            .acquire_write_permit(len, &self.admin_permits)
            .await?;
        let view = self.cluster.view();
        let quorum = self.quorum(&view, hash, ack);
        if !self.may_lead_write(&quorum) {
            let why = format!("chunk {hash} does not belong on node {}", self.local.id);
            return Err(Error::new(Code::Redirect, why));
        }
        let epoch = view.newest_epoch();
        let targets = self.write_targets(&quorum, Some(self.local.id));
        let others = targets.into_iter().filter(|node| *node != self.local.id);
        let mut forwards: Vec<CopyWrite> = others
            .map(|node| self.start_forward(node, hash, len, epoch))
            .collect();
        let stored = self
            .store_from_stream(
                hash,
                len,
                stream,
                &mut forwards,
                quorum.copies.saturating_sub(1),
            )
            .await;
        drop(permit);
        // End the forwarded streams even if the local write failed.
        forwards
            .iter_mut()
            .for_each(|forward| forward.pieces = None);
        stored?;
        let mut writes = Copies::default();
        writes.add_durable(self.local.id);
        for forward in forwards {
            forward.add_to(&mut writes);
        }
        let link = self.cluster.peers().link();
        let durable = self.await_quorum(&quorum, writes, None);
        stream.report_progress(&link, Box::pin(durable)).await
    }

    /// Stores in-memory content as a chunk on as many nodes of its acting set, or handoff nodes, as
    /// `ack` requires. This node need not be one of them. With `asks_first`, a node that has an intact
    /// copy is not sent another.
    ///
    /// # Errors
    /// `unavailable` or `no_space` if too few nodes stored it.
    pub(crate) async fn replicate(
        self: &Arc<Self>,
        hash: ChunkHash,
        bytes: Bytes,
        ack: Ack,
        asks_first: bool,
    ) -> Result<()> {
        let len = u32::try_from(bytes.len())
            .map_err(|_| Error::usage("the chunk is larger than 4 GiB"))?;
        let view = self.cluster.view();
        let quorum = self.quorum(&view, hash, ack);
        let epoch = view.newest_epoch();
        let targets = self.write_targets(&quorum, None);
        if targets.is_empty() {
            return Err(Error::unavailable("no node is available to store chunks"));
        }
        let mut writes = Copies::default();
        for node in targets.iter().filter(|node| **node != self.local.id) {
            if asks_first {
                let write = self
                    .clone()
                    .store_unless_present(*node, hash, bytes.clone());
                writes.add_write(*node, Box::pin(write));
                continue;
            }
            let mut forward = self.start_forward(*node, hash, len, epoch);
            send_piece(&mut forward, bytes.clone()).await;
            forward.pieces = None;
            forward.add_to(&mut writes);
        }
        if targets.contains(&self.local.id) {
            // If the other nodes suffice, give up early, so that content does not pile up behind a
            // slow local disk.
            let admit_timeout = if targets.len() > quorum.copies {
                STALL_TIMEOUT
            } else {
                SYNC_TIMEOUT
            };
            let local = self.start_local_write(hash, bytes.clone(), admit_timeout);
            local.add_to(&mut writes);
        }
        let stored = self.await_quorum(&quorum, writes, Some(&bytes));
        stored.await.map(drop)
    }

    /// Stores a chunk on a node, unless the node confirms a copy. Either counts as an arrival for GC.
    async fn store_unless_present(
        self: Arc<Self>,
        node: NodeId,
        hash: ChunkHash,
        bytes: Bytes,
    ) -> (NodeId, Result<()>) {
        let stored = match self.confirm_on(node, vec![hash], ChunkCheck::Read).await {
            Ok(lengths) if lengths == [Some(bytes.len() as u64)] => Ok(()),
            _ => self.store_on(node, hash, &bytes).await,
        };
        (node, stored)
    }

    /// Returns whether this node stores any of these chunks; false if its index does not tell soon.
    pub(crate) async fn has_any(&self, hashes: Vec<ChunkHash>) -> bool {
        let lookup = self.storage.chunk_store().have_many(hashes);
        let lengths = with_timeout(STALL_TIMEOUT, lookup).await;
        lengths.is_ok_and(|lengths| lengths.iter().any(Option::is_some))
    }

    /// Receives a chunk that another node forwards or copies.
    pub(crate) async fn receive_copy(
        &self,
        hash: ChunkHash,
        len: u32,
        epoch: Epoch,
        stream: &mut Stream,
    ) -> Result<()> {
        let view = self.cluster.view();
        if epoch < view.newest_epoch() && !view.rings.is_open(epoch) {
            let why = format!("epoch {epoch} of the ring is closed");
            return Err(Error::new(Code::Conflict, why));
        }
        self.store_from_stream(hash, len, stream, &mut [], 0).await
    }

    /// Stores a chunk from a stream and forwards its bytes as they arrive. Returns once the local
    /// copy is verified and durable. `needed` of the forwards are waited for, however slow they are.
    pub(super) async fn store_from_stream(
        &self,
        hash: ChunkHash,
        len: u32,
        stream: &mut Stream,
        forwards: &mut [CopyWrite],
        needed: usize,
    ) -> Result<()> {
        if len == 0 || u64::from(len) > CHUNK_BYTES_MAX {
            return Err(Error::usage(format!(
                "a chunk must have 1 to {CHUNK_BYTES_MAX} bytes"
            )));
        }
        // Pin until the end, so that GC cannot delete a copy that this write treats as stored.
        let _pin = self.pins.pin(hash).await;
        self.storage.ensure_free_space()?;
        let mut writer = self
            .storage
            .chunk_store()
            .begin(hash, u64::from(len))
            .await?;
        let peers = self.cluster.peers();
        receive_bytes(&mut writer, len, stream, peers, forwards, needed).await?;
        writer.finish().await
    }

    /// Starts forwarding a chunk to another node.
    fn start_forward(&self, node: NodeId, hash: ChunkHash, len: u32, epoch: Epoch) -> CopyWrite {
        let (pieces, receive) = mpsc::channel(QUEUED_PIECES_MAX);
        let (cancel, cancelled) = oneshot::channel();
        let peers = self.cluster.peers().clone();
        let task = async move {
            let request = call::PutChunk { hash, len, epoch };
            tokio::select! {
                biased;
                Ok(()) = cancelled => Err(Error::unavailable(format!("node {node} is too slow"))),
                forwarded = forward_chunk(&peers, node, request, receive) => forwarded,
            }
        };
        let done = detach(&self.env, "forward chunk", Box::pin(task));
        CopyWrite {
            node,
            pieces: Some(pieces),
            cancel: Some(cancel),
            done,
        }
    }

    /// Starts storing an in-memory chunk locally in its own task, because this node may be as slow
    /// as any other in the acting set.
    fn start_local_write(
        self: &Arc<Self>,
        hash: ChunkHash,
        bytes: Bytes,
        admit_timeout: Duration,
    ) -> CopyWrite {
        let this = self.clone();
        let task = async move { this.store_locally(hash, &bytes, admit_timeout).await };
        let done = detach(&self.env, "store chunk", Box::pin(task));
        CopyWrite {
            node: self.local.id,
            pieces: None,
            cancel: None,
            done,
        }
    }

    /// Copies a locally stored chunk to another node.
    pub(super) async fn copy_to(&self, node: NodeId, hash: ChunkHash) -> Result<()> {
        let mut reader = self.storage.chunk_store().open_read(hash).await?;
        let len = u32::try_from(reader.chunk_len())
            .map_err(|_| Error::failed("the chunk is larger than 4 GiB"))?;
        let epoch = self.cluster.view().newest_epoch();
        let mut forward = self.start_forward(node, hash, len, epoch);
        while let Some(bytes) = reader.next(PIECE_BYTES).await? {
            send_piece(&mut forward, bytes).await;
        }
        forward.finish().await
    }

    /// Stores an in-memory chunk locally. The timeout bounds the wait for the store to admit the
    /// write.
    async fn store_locally(
        &self,
        hash: ChunkHash,
        bytes: &Bytes,
        admit_timeout: Duration,
    ) -> Result<()> {
        let _pin = self.pins.pin(hash).await;
        self.storage.ensure_free_space()?;
        let opening = self.storage.chunk_store().begin(hash, bytes.len() as u64);
        let mut writer = with_timeout(admit_timeout, opening).await?;
        writer.write(bytes.clone()).await?;
        writer.finish().await
    }

    /// Stores an in-memory chunk on a node, which may be this one.
    pub(super) async fn store_on(
        &self,
        node: NodeId,
        hash: ChunkHash,
        bytes: &Bytes,
    ) -> Result<()> {
        if node == self.local.id {
            return self.store_locally(hash, bytes, SYNC_TIMEOUT).await;
        }
        let len = u32::try_from(bytes.len())
            .map_err(|_| Error::usage("the chunk is larger than 4 GiB"))?;
        let epoch = self.cluster.view().newest_epoch();
        let mut forward = self.start_forward(node, hash, len, epoch);
        send_piece(&mut forward, bytes.clone()).await;
        forward.finish().await
    }
}

/// Streams exactly the announced number of bytes to the local writer and to the other nodes, slice
/// by slice.
async fn receive_bytes(
    writer: &mut DiskWriter,
    len: u32,
    stream: &mut Stream,
    peers: &Peers,
    forwards: &mut [CopyWrite],
    needed: usize,
) -> Result<()> {
    let len = len as usize;
    let mut got = 0;
    let started = Instant::now();
    let is_far = |forward: &CopyWrite| peers.round_trip(forward.node) > FAR_BEYOND;
    let is_far = forwards.iter().any(is_far);
    let link = peers.link();
    let lag_max = peers.with_round_trips(STALL_TIMEOUT);
    while got < len {
        // Enforce a minimum rate, because the writer holds memory and a write permit of the store.
        if started.elapsed() > stream.transfer_timeout(got as u64) {
            let error = format!("a chunk arrives too slowly ({got} of {len} bytes so far)");
            return Err(Error::unavailable(error).hint("try again"));
        }
        let slice_bytes = if is_far && got < SLICE_BYTES {
            FIRST_SLICES_BYTES
        } else {
            SLICE_BYTES
        };
        let wanted = (len - got).min(slice_bytes - got % slice_bytes);
        let Some(slice) = receive_slice(stream, wanted).await? else {
            let error = format!("the chunk's bytes ended before the declared {len}");
            return Err(Error::usage(error));
        };
        got += slice.len();
        for at in 0..forwards.len() {
            let live = forwards.iter().filter(|one| one.pieces.is_some()).count();
            let sending = send_piece(&mut forwards[at], slice.clone());
            if live <= needed {
                stream.report_progress(&link, sending).await;
            } else if timeout(lag_max, sending).await.is_err() {
                // One node on a slow link must not set the pace. Repair brings it the chunk.
                forwards[at].cancel();
            }
        }
        writer.write(slice).await?;
    }
    Ok(())
}

/// Receives `wanted` bytes, or those that arrive within `SLICE_TIME_MAX`. Returns `None` if the stream
/// ends first.
async fn receive_slice(stream: &mut Stream, wanted: usize) -> Result<Option<Bytes>> {
    let mut slice = aligned_buffer(wanted);
    let due = Instant::now() + SLICE_TIME_MAX;
    loop {
        let missing = wanted - slice.len();
        if stream.recv_into(&mut slice, missing).await? == 0 {
            return Ok(None);
        }
        if slice.len() == wanted || Instant::now() >= due {
            return Ok(Some(slice.freeze()));
        }
    }
}

/// Allocates a block-aligned buffer, so that it can be written to disk without a copy.
fn aligned_buffer(capacity: usize) -> BytesMut {
    let mut buffer = BytesMut::with_capacity(capacity + WRITE_ALIGN);
    let before = buffer.as_ptr().align_offset(WRITE_ALIGN);
    buffer.resize(before, 0);
    buffer.advance(before);
    buffer
}

/// Queues one piece for a node, unless its write has ended. A write that stalls ends by itself.
async fn send_piece(forward: &mut CopyWrite, bytes: Bytes) {
    if let Some(pieces) = &forward.pieces
        && pieces.send(bytes).await.is_err()
    {
        forward.pieces = None;
    }
}
