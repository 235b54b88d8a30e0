//! Replicates chunks: writes a chunk to its acting set while it arrives.
//!
//! # Writing
//! A client sends a chunk to one node of its acting set. That node verifies and stores the chunk,
//! and concurrently forwards it to the others, which verify it too. It responds once the requested
//! number of copies is durable; the remaining writes continue in the background. An unresponsive
//! node is skipped, and the next node on the ring takes a handoff copy. Copies that are missing
//! from the acting set are recorded as repair hints.

use crate::caller::Caller;
use crate::chunk::buffers::{SLICE_BYTES, SliceBuffers};
use crate::chunk::component::Chunks;
use crate::chunk::forward::{STALL_TIMEOUT, SYNC_TIMEOUT, forward_chunk, with_timeout};
use crate::cluster::view::ClusterState;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::CHUNK_BYTES_MAX;
use dfs_core::types::{Ack, ChunkHash, ChunkRange, Epoch, NodeId, Redundancy};
use dfs_net::Stream;
use dfs_proto::{ClientResponse, WriteTicket, call};
use dfs_store::chunks::ChunkWriter;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};

/// Bytes received or sent in one piece.
const PIECE_BYTES: usize = 512 << 10;
/// Pieces queued for one target node. A slow node lags by at most this many.
const QUEUED_PIECES_MAX: usize = 4;

/// A chunk write in flight to one node.
pub(super) struct CopyWrite {
    node: NodeId,
    pieces: Option<mpsc::Sender<Bytes>>,
    done: oneshot::Receiver<Result<()>>,
}

impl CopyWrite {
    /// Ends the input and waits until the node has stored the chunk.
    async fn finish(mut self) -> Result<()> {
        self.pieces = None;
        let stopped = |_| Error::unavailable("the node is stopping");
        self.done.await.map_err(stopped)?
    }
}

impl Chunks {
    /// Receives one chunk from a client; its bytes follow the request on the stream. Responds once
    /// as many copies are durable as `ack` requires.
    ///
    /// The response has a proof for the chunk, so this node must hash all bytes, even if it has the
    /// chunk already.
    pub(crate) async fn put(
        self: &Arc<Self>,
        caller: &Caller,
        ticket: &WriteTicket,
        chunk: ChunkRange,
        ack: Ack,
        stream: &mut Stream,
    ) -> Result<ClientResponse> {
        self.cluster.signer(caller.uid).verify(ticket)?;
        if chunk.chunk.redundancy != Redundancy::DEFAULT {
            return Err(Error::usage("only the default redundancy is supported"));
        }
        let (hash, len) = (chunk.chunk.hash, chunk.chunk_len);
        let permit = caller.acquire_write_permit(len).await?;
        let view = self.cluster.view();
        let acting_set = self.trusted_acting_set(&view, &hash);
        if !acting_set.contains(&self.local.id) {
            let why = format!("chunk {hash} does not belong on node {}", self.local.id);
            return Err(Error::new(Code::Redirect, why));
        }
        let epoch = view.newest_epoch();
        let others = acting_set
            .iter()
            .copied()
            .filter(|node| *node != self.local.id);
        let mut forwards: Vec<CopyWrite> = others
            .map(|node| self.start_forward(node, hash, len, epoch))
            .collect();
        let stored = self
            .store_from_stream(hash, len, stream, &mut forwards)
            .await;
        drop(permit);
        // End the forwarded streams even if the local write failed.
        forwards
            .iter_mut()
            .for_each(|forward| forward.pieces = None);
        stored?;
        let needed = ack.needed(acting_set.len());
        let durable = self.await_durable_copies(hash, 1, forwards, needed, &view, None);
        let copies = durable.await?;
        let proof = self.cluster.signer(caller.uid).sign(chunk)?;
        Ok(ClientResponse::PutChunk { copies, proof })
    }

    /// Stores in-memory content as a chunk on as many nodes of its acting set, or handoff nodes, as
    /// `ack` requires. This node need not be one of them.
    ///
    /// # Errors
    /// `unavailable` if too few nodes stored it.
    pub(crate) async fn replicate(
        self: &Arc<Self>,
        hash: ChunkHash,
        bytes: Bytes,
        ack: Ack,
    ) -> Result<()> {
        let len = u32::try_from(bytes.len())
            .map_err(|_| Error::usage("the chunk is larger than 4 GiB"))?;
        let view = self.cluster.view();
        let (acting_set, epoch) = (self.trusted_acting_set(&view, &hash), view.newest_epoch());
        if acting_set.is_empty() {
            return Err(Error::unavailable("no node is available to store chunks"));
        }
        let others = acting_set
            .iter()
            .copied()
            .filter(|node| *node != self.local.id);
        let mut forwards = Vec::with_capacity(acting_set.len());
        for node in others {
            let mut forward = self.start_forward(node, hash, len, epoch);
            send_piece(&mut forward, bytes.clone()).await;
            forward.pieces = None;
            forwards.push(forward);
        }
        let needed = ack.needed(acting_set.len());
        if acting_set.contains(&self.local.id) {
            // If the other nodes suffice, give up early, so that content does not pile up behind a
            // slow local disk.
            let admit_timeout = match forwards.len() >= needed {
                true => STALL_TIMEOUT,
                false => SYNC_TIMEOUT,
            };
            forwards.push(self.start_local_write(hash, bytes.clone(), admit_timeout));
        }
        let stored = self.await_durable_copies(hash, 0, forwards, needed, &view, Some(&bytes));
        stored.await.map(drop)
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
        self.store_from_stream(hash, len, stream, &mut []).await
    }

    /// Stores a chunk from a stream and forwards its bytes as they arrive. Returns once the local
    /// copy is verified and durable.
    pub(super) async fn store_from_stream(
        &self,
        hash: ChunkHash,
        len: u32,
        stream: &mut Stream,
        forwards: &mut [CopyWrite],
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
        receive_bytes(&mut writer, len, stream, forwards).await?;
        writer.finish().await
    }

    /// Starts forwarding a chunk to another node.
    fn start_forward(&self, node: NodeId, hash: ChunkHash, len: u32, epoch: Epoch) -> CopyWrite {
        let (pieces, receive) = mpsc::channel(QUEUED_PIECES_MAX);
        let (sender, done) = oneshot::channel();
        let peers = self.cluster.peers().clone();
        let task = async move {
            let request = call::PutChunk { hash, len, epoch };
            // The receiver may have stopped waiting.
            let _ = sender.send(forward_chunk(&peers, node, request, receive).await);
        };
        self.env.spawn.spawn("forward chunk", Box::pin(task));
        CopyWrite {
            node,
            pieces: Some(pieces),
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
        let (sender, done) = oneshot::channel();
        let this = self.clone();
        let task = async move {
            // The receiver may have stopped waiting.
            let _ = sender.send(this.store_locally(hash, &bytes, admit_timeout).await);
        };
        self.env.spawn.spawn("store chunk", Box::pin(task));
        CopyWrite {
            node: self.local.id,
            pieces: None,
            done,
        }
    }

    /// Waits until enough copies are durable, counting the local ones that the caller already has.
    /// If writes fail, sends `bytes` or the local copy to handoff nodes. It skips the handoff if no
    /// node of the acting set stored the chunk, because readers ask the acting set.
    async fn await_durable_copies(
        self: &Arc<Self>,
        hash: ChunkHash,
        local_copies: usize,
        forwards: Vec<CopyWrite>,
        needed: usize,
        view: &ClusterState,
        bytes: Option<&Bytes>,
    ) -> Result<u32> {
        let ended = |forward: CopyWrite| async move { (forward.node, forward.finish().await) };
        let mut waiting: FuturesUnordered<_> = forwards.into_iter().map(ended).collect();
        let (mut copies, mut failed_nodes) = (local_copies, Vec::new());
        let mut last_error: Option<Error> = None;
        while copies < needed {
            match waiting.next().await {
                Some((_, Ok(()))) => copies += 1,
                Some((node, Err(error))) => {
                    tracing::debug!(
                        %node, %hash, %error,
                        "a node of the acting set failed to store a chunk"
                    );
                    failed_nodes.push(node);
                    // Report `no_space` only if every node is full; otherwise a retry may succeed.
                    if last_error
                        .as_ref()
                        .is_none_or(|last_error| last_error.code == Code::NoSpace)
                    {
                        last_error = Some(error);
                    }
                }
                None => break,
            }
        }
        for node in view.handoff_nodes(&hash, &failed_nodes) {
            if copies == 0 || copies >= needed {
                break;
            }
            let given = match bytes {
                Some(bytes) => self.store_on(node, hash, bytes).await,
                None => self.copy_to(node, hash).await,
            };
            match given {
                Ok(()) => copies += 1,
                Err(error) => last_error = Some(error),
            }
        }
        // A repair hint is useless if no copy exists.
        if copies > 0 && !failed_nodes.is_empty() {
            self.repair_queue
                .hint_missing(failed_nodes.into_iter().map(|node| (node, hash)));
        }
        if copies >= needed {
            let this = self.clone();
            let rest = async move {
                while let Some((other, done)) = waiting.next().await {
                    if let Err(error) = done {
                        tracing::debug!(
                            node = %other, %hash, %error,
                            "a background chunk write failed"
                        );
                        this.repair_queue.hint_missing([(other, hash)]);
                    }
                }
            };
            self.env
                .spawn
                .spawn("remaining chunk writes", Box::pin(rest));
            return Ok(u32::try_from(copies).unwrap_or(u32::MAX));
        }
        let why = match last_error {
            // A retry would not help.
            Some(full) if copies == 0 && full.code == Code::NoSpace => return Err(full),
            Some(error) => format!(" ({})", error.message),
            None => String::new(),
        };
        Err(Error::unavailable(format!(
            "chunk {hash} is durable on {copies} of the {needed} required nodes{why}"
        ))
        .hint("try again, or require fewer copies with --ack"))
    }

    /// Copies a locally stored chunk to another node.
    async fn copy_to(&self, node: NodeId, hash: ChunkHash) -> Result<()> {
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
    async fn store_on(&self, node: NodeId, hash: ChunkHash, bytes: &Bytes) -> Result<()> {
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
    writer: &mut ChunkWriter,
    len: u32,
    stream: &mut Stream,
    forwards: &mut [CopyWrite],
) -> Result<()> {
    let mut left = len as usize;
    let mut slices = SliceBuffers::for_len(left);
    while left > 0 {
        let wanted = left.min(SLICE_BYTES);
        // Enforce a minimum rate, because the writer holds memory and a write permit of the store.
        let timeout = stream.transfer_timeout(wanted as u64);
        let arriving = slices.fill(wanted, stream);
        let received = match tokio::time::timeout(timeout, arriving).await {
            Ok(received) => received?,
            Err(_) => {
                let error = format!("timed out receiving {wanted} bytes of a chunk");
                return Err(Error::unavailable(error).hint("try again"));
            }
        };
        if received < wanted {
            let got = len as usize - left + received;
            return Err(Error::usage(format!(
                "the chunk's bytes ended early ({got} of {len})"
            )));
        }
        left -= wanted;
        let slice = slices.take();
        for forward in forwards.iter_mut() {
            send_piece(forward, slice.clone()).await;
        }
        writer.write(slice).await?;
    }
    Ok(())
}

/// Queues one piece for a node. Drops the node from the write if it has failed or stalls.
async fn send_piece(forward: &mut CopyWrite, bytes: Bytes) {
    if let Some(pieces) = &forward.pieces {
        let sent = tokio::time::timeout(STALL_TIMEOUT, pieces.send(bytes)).await;
        if !matches!(sent, Ok(Ok(()))) {
            forward.pieces = None;
        }
    }
}
