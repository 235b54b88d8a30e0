//! Writes a chunk to its acting set while it arrives.
//!
//! A client sends a chunk to one node of its acting set. That node verifies and stores a replicated
//! chunk, and concurrently passes it along a `chain` of the others, which verify it too. `encode` does
//! the same for an erasure code. The node responds once the quorum is met, and the remaining writes continue
//! in the background. `handoff` replaces the nodes that fail.

use crate::caller::Caller;
use crate::chunk::component::Chunks;
use crate::chunk::forward::{
    Fanout, FragmentWrite, STALL_TIMEOUT, SYNC_TIMEOUT, forward_fragment, with_timeout,
};
use crate::chunk::handoff::{ChunkContent, ChunkWrites, ReplicaSource};
use crate::chunk::pins::ChunkPin;
use crate::chunk::quorum::{Holder, Quorum};
use crate::chunk::slices::SliceReader;
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::{CHUNK_BYTES_MAX, SMALL_CHUNK_BYTES_MAX};
use dfs_core::types::{Ack, ChunkId, Compression, FragmentId, FragmentLayout, NodeId};
use dfs_env::worker::detach;
use dfs_net::Stream;
use dfs_proto::{ChunkCheck, call};
use dfs_store::chunks::{DiskWriter, FragmentTrailer, ReadPlan};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::sync::Arc;
use std::time::Duration;

/// Bytes of a stored replica that are read and sent in one piece.
const PIECE_BYTES: usize = 512 << 10;

/// How [`Chunks::replicate`] stores a chunk.
#[derive(Clone, Copy, Default)]
pub(crate) struct ReplicateOptions {
    pub ack: Ack,
    pub compression: Compression,
    /// Ask each node first, and send nothing to one that has an intact copy.
    pub asks_first: bool,
}

impl Chunks {
    /// Receives one chunk from a client; its bytes follow the request on the stream. Returns the
    /// number of durable replicas or fragments once they satisfy the request's ack level.
    ///
    /// The client then gets a proof for the chunk, so this node must hash all bytes, even if it has the
    /// chunk already.
    ///
    /// # Errors
    /// `usage` for an invalid length or redundancy; `denied` for a redundancy that is not in use;
    /// `corrupt` for wrong bytes; `redirect`, `busy`, `no_space` or `unavailable`.
    pub(crate) async fn put(
        self: &Arc<Self>,
        caller: &Caller,
        request: call::client::PutChunk,
        stream: &mut Stream,
    ) -> Result<u32> {
        self.cluster.signer(caller.uid).verify(&request.ticket)?;
        let chunk = request.chunk;
        let len = request.len;
        ensure_valid(chunk.into(), len)?;
        self.cluster
            .ensure_redundancy_in_use(chunk.redundancy)
            .await?;
        let compression = self.usable_compression(request.compression).await;
        let mut counted_len = len;
        if chunk.redundancy.is_erasure_coded() {
            // A fragment takes a writer of its store like a large chunk, however short it is.
            counted_len = len.max(SMALL_CHUNK_BYTES_MAX as u32);
        }
        let permit = caller
            .acquire_write_permit(counted_len, &self.admin_permits)
            .await?;
        let view = self.cluster.view();
        let quorum = self.quorum(&view, chunk, request.ack);
        if !self.may_lead_write(&quorum) {
            let why = format!("chunk {chunk} does not belong on node {}", self.local.id);
            return Err(Error::new(Code::Redirect, why));
        }
        let mut content = ChunkContent {
            len,
            compression,
            source: ReplicaSource::Stream,
        };
        let writes = if chunk.redundancy.is_erasure_coded() {
            let parity_bytes = FragmentLayout::new(chunk.redundancy, len).raw_bytes() as u32 - len;
            let _memory = caller
                .acquire_parity_memory(parity_bytes, &self.admin_permits, &self.parity_memory)
                .await?;
            Box::pin(self.encode_from_stream(&quorum, &content, stream)).await?
        } else {
            self.replicate_from_stream(&quorum, &mut content, stream)
                .await?
        };
        drop(permit);
        let link = self.cluster.peers().link();
        let durable = self.await_quorum(&quorum, writes, &content);
        stream.report_progress(&link, Box::pin(durable)).await
    }

    /// Returns the compression that a client requests, unless no policy has enabled it.
    async fn usable_compression(&self, requested: Compression) -> Compression {
        let is_usable =
            || requested == Compression::Off || self.cluster.view().has_storage_policies();
        if !is_usable() {
            // The view may be stale. Without the root group, the chunk stays uncompressed.
            let _ = Box::pin(self.cluster.catch_up_with_root()).await;
        }
        if is_usable() {
            requested
        } else {
            Compression::Off
        }
    }

    /// Stores a replica from a stream and forwards its bytes as they arrive. Returns all writes once
    /// the bytes are verified: this node or another has made them durable. So a slow local disk does not
    /// delay a write for which the others suffice.
    async fn replicate_from_stream(
        self: &Arc<Self>,
        quorum: &Quorum<'_>,
        content: &mut ChunkContent,
        stream: &mut Stream,
    ) -> Result<ChunkWrites> {
        let replica = FragmentId::from(quorum.chunk);
        let own = (self.local.id, replica);
        let mut others = self.write_targets(quorum, Some(own));
        others.retain(|holder| *holder != own);
        let (forwards, relayed) = self.start_chains(quorum, &others, content);
        let mut fanout = Fanout {
            peers: self.cluster.peers(),
            quorum,
            independent: relayed.iter().map(|it| it.next).chain([own]).collect(),
            writes: forwards,
        };
        let (pin, mut writer) = self.begin_write(replica, content).await?;
        let mut slices = SliceReader::new(content.len);
        while let Some(slice) = slices.next(stream).await? {
            fanout.send(replica, &slice, stream).await;
            writer.write(slice).await?;
        }
        let finishing = writer.finish().inspect(move |_| drop(pin));
        let local = detach(&self.env, "store chunk", finishing.boxed()).shared();
        let forwards: Vec<_> = (fanout.writes.into_iter())
            .map(|write| (write.holder, write.finish(None).shared()))
            .collect();
        let mut remote: FuturesUnordered<_> = forwards.iter().map(|it| it.1.clone()).collect();
        let is_stored_remotely = async {
            while let Some(stored) = remote.next().await {
                if stored.is_ok() {
                    return true;
                }
            }
            false
        };
        tokio::select! {
            biased;
            stored = local.clone() => stored?,
            true = is_stored_remotely => {}
        }
        let mut writes = ChunkWrites::since(self.env.clock.now());
        match local.peek() {
            Some(Ok(())) => writes.add_durable(own),
            _ => writes.add(own, local.clone().boxed()),
        }
        for (holder, write) in forwards {
            writes.add(holder, write.boxed());
        }
        content.source = ReplicaSource::LocalWrite(local);
        self.add_relayed(&mut writes, relayed, content);
        Ok(writes)
    }

    /// Stores in-memory content of at most `EMBEDDED_BYTES_MAX` with the redundancy of its id. Fails
    /// like [`Chunks::replicate`].
    pub(crate) async fn store_from_memory(
        self: &Arc<Self>,
        chunk: ChunkId,
        bytes: Bytes,
        options: ReplicateOptions,
    ) -> Result<()> {
        if !chunk.redundancy.is_erasure_coded() {
            return self.replicate(chunk, bytes, options).await;
        }
        self.cluster
            .ensure_redundancy_in_use(chunk.redundancy)
            .await?;
        let content = ChunkContent {
            len: bytes.len() as u32,
            compression: options.compression,
            source: ReplicaSource::Stream,
        };
        let view = self.cluster.view();
        let quorum = self.quorum(&view, chunk, options.ack);
        let writes = Box::pin(self.encode_from_memory(&quorum, &content, bytes)).await?;
        Box::pin(self.await_quorum(&quorum, writes, &content))
            .await
            .map(drop)
    }

    /// Stores in-memory content as a replicated chunk on as many nodes of its acting set, or handoff
    /// nodes, as the ack level requires. This node need not be one of them.
    ///
    /// # Errors
    /// `unavailable` or `no_space` if too few nodes stored it.
    pub(crate) async fn replicate(
        self: &Arc<Self>,
        chunk: ChunkId,
        bytes: Bytes,
        options: ReplicateOptions,
    ) -> Result<()> {
        debug_assert!(!chunk.redundancy.is_erasure_coded());
        let len = u32::try_from(bytes.len())
            .map_err(|_| Error::usage("the chunk is larger than 4 GiB"))?;
        self.cluster
            .ensure_redundancy_in_use(chunk.redundancy)
            .await?;
        let content = ChunkContent {
            len,
            compression: options.compression,
            source: ReplicaSource::Memory(bytes.clone()),
        };
        let view = self.cluster.view();
        let quorum = self.quorum(&view, chunk, options.ack);
        let mut others = self.write_targets(&quorum, None);
        if others.is_empty() {
            return Err(Error::unavailable("no node is available to store chunks"));
        }
        let own = (self.local.id, FragmentId::from(chunk));
        let is_target = others.contains(&own);
        others.retain(|holder| *holder != own);
        let mut writes = ChunkWrites::since(self.env.clock.now());
        // A copy that is present may not be compressed yet.
        if options.asks_first && options.compression == Compression::Off {
            for holder in &others {
                let write = self.clone().store_unless_present(*holder, content.clone());
                writes.add(*holder, Box::pin(write));
            }
        } else {
            let (forwards, relayed) = self.start_chains(&quorum, &others, &content);
            for mut forward in forwards {
                forward.send(bytes.clone()).await;
                writes.add(forward.holder, forward.finish(None));
            }
            self.add_relayed(&mut writes, relayed, &content);
        }
        if is_target {
            // If the other nodes suffice, give up early, so that content does not pile up behind a
            // slow local disk.
            let admit_timeout = if quorum.survives_node_losses(&others) {
                STALL_TIMEOUT
            } else {
                SYNC_TIMEOUT
            };
            let this = self.clone();
            let content = content.clone();
            let task = async move {
                this.store_locally(own.1, &content, bytes, admit_timeout)
                    .await
            };
            writes.add(own, detach(&self.env, "store chunk", Box::pin(task)));
        }
        self.await_quorum(&quorum, writes, &content).await.map(drop)
    }

    /// Stores a replica on a node, unless the node confirms one. Either counts as an arrival for GC.
    async fn store_unless_present(
        self: Arc<Self>,
        holder: Holder,
        content: ChunkContent,
    ) -> Result<()> {
        let (node, replica) = holder;
        match self.confirm_on(node, vec![replica], ChunkCheck::Read).await {
            Ok(lengths) if lengths == [Some(u64::from(content.len))] => Ok(()),
            _ => self.store_replica(holder, &content).await,
        }
    }

    /// Returns whether this node stores any of these fragments; false if its index does not tell soon.
    pub(crate) async fn has_any(&self, fragments: Vec<FragmentId>) -> bool {
        let lookup = self.storage.chunk_store().have_many(fragments);
        let lengths = with_timeout(STALL_TIMEOUT, lookup).await;
        lengths.is_ok_and(|lengths| lengths.iter().any(Option::is_some))
    }

    /// Receives a fragment that another node forwards or copies, followed by its trailer if it is
    /// erasure-coded. Returns once it is verified and durable.
    pub(crate) async fn receive_copy(
        &self,
        request: call::PutChunk,
        stream: &mut Stream,
    ) -> Result<()> {
        let call::PutChunk { fragment, len, .. } = request;
        if fragment.chunk.redundancy.is_erasure_coded() {
            // Parity and the trailer pause while other parts of the chunk reach the encoder. That
            // node enforces the client's rate, and resets this stream if the client fails.
            stream.set_stall_timeout(stream.transfer_timeout(len.into()));
        }
        let (_pin, mut writer) = self.begin_copy(&request).await?;
        let layout = FragmentLayout::new(fragment.chunk.redundancy, len);
        let mut slices = SliceReader::new(layout.fragment_len(fragment.index));
        while let Some(slice) = slices.next(stream).await? {
            writer.write(slice).await?;
        }
        let mut trailer = BytesMut::new();
        let mut missing = FragmentTrailer::encoded_len(fragment, len.into());
        while missing > 0 {
            writer.release_budget();
            match stream.recv_into(&mut trailer, missing).await? {
                0 => return Err(Error::usage(format!("chunk {fragment} has no trailer"))),
                received => missing -= received,
            }
        }
        let trailer = FragmentTrailer::decode(fragment, len.into(), &trailer)?;
        writer.finish_with(trailer).await
    }

    /// Checks another node's request to store a fragment, and then does [`Chunks::begin_write`].
    pub(super) async fn begin_copy(
        &self,
        request: &call::PutChunk,
    ) -> Result<(ChunkPin, DiskWriter)> {
        let epoch = request.epoch;
        let view = self.cluster.view();
        if epoch < view.newest_epoch() && !view.rings.is_open(epoch) {
            let why = format!("epoch {epoch} of the ring is closed");
            return Err(Error::new(Code::Conflict, why));
        }
        ensure_valid(request.fragment, request.len)?;
        let content = ChunkContent {
            len: request.len,
            compression: request.compression,
            source: ReplicaSource::Stream,
        };
        self.begin_write(request.fragment, &content).await
    }

    /// Opens a local writer. Keep the pin until the write has ended, so that GC cannot delete a copy
    /// that the write treats as stored.
    pub(super) async fn begin_write(
        &self,
        fragment: FragmentId,
        content: &ChunkContent,
    ) -> Result<(ChunkPin, DiskWriter)> {
        let pin = self.pins.pin(fragment).await;
        self.storage.ensure_free_space()?;
        let store = self.storage.chunk_store();
        let opening = store.begin(fragment, content.len.into(), content.compression);
        Ok((pin, opening.await?))
    }

    /// Starts forwarding a fragment to another node.
    pub(super) fn start_forward(&self, holder: Holder, content: &ChunkContent) -> FragmentWrite {
        let (node, fragment) = holder;
        let request = call::PutChunk {
            fragment,
            len: content.len,
            epoch: self.cluster.view().newest_epoch(),
            compression: content.compression,
        };
        self.start_request(node, request)
    }

    /// Like [`Chunks::start_forward`], for a request that may have been placed by another node.
    pub(super) fn start_request(&self, node: NodeId, request: call::PutChunk) -> FragmentWrite {
        let peers = self.cluster.peers().clone();
        FragmentWrite::start(&self.env, (node, request.fragment), request.len, |input| {
            Box::pin(async move { forward_fragment(&peers, node, request, input).await })
        })
    }

    /// Stores an in-memory replica locally. The timeout bounds the wait for the store to admit the
    /// write.
    async fn store_locally(
        &self,
        replica: FragmentId,
        content: &ChunkContent,
        bytes: Bytes,
        admit_timeout: Duration,
    ) -> Result<()> {
        let opening = self.begin_write(replica, content);
        let (_pin, mut writer) = with_timeout(admit_timeout, opening).await?;
        writer.write(bytes).await?;
        writer.finish().await
    }

    /// Stores a replica on a node, from memory or else from the local copy.
    pub(super) async fn store_replica(&self, holder: Holder, content: &ChunkContent) -> Result<()> {
        let (node, replica) = holder;
        if let ReplicaSource::LocalWrite(write) = &content.source {
            write.clone().await?;
        }
        let ReplicaSource::Memory(bytes) = content.source.clone() else {
            let store = self.storage.chunk_store();
            let plan = ReadPlan::for_client(0..content.len.into());
            let mut reader = store.open_for(replica, plan).await?;
            let mut forward = self.start_forward(holder, content);
            while let Some(bytes) = reader.next(PIECE_BYTES).await? {
                forward.send(bytes).await;
            }
            return forward.finish(None).await;
        };
        if node == self.local.id {
            return self
                .store_locally(replica, content, bytes, SYNC_TIMEOUT)
                .await;
        }
        let mut forward = self.start_forward(holder, content);
        forward.send(bytes).await;
        forward.finish(None).await
    }
}

/// Checks a fragment and the length of its chunk that came from the network.
pub(super) fn ensure_valid(fragment: FragmentId, len: u32) -> Result<()> {
    if len == 0 || u64::from(len) > CHUNK_BYTES_MAX {
        return Err(Error::usage(format!(
            "a chunk must have 1 to {CHUNK_BYTES_MAX} bytes"
        )));
    }
    if !fragment.is_valid() || !fragment.chunk.redundancy.is_valid_for(len) {
        return Err(Error::usage(format!(
            "chunk {fragment} has an invalid redundancy for {len} bytes"
        )));
    }
    Ok(())
}
