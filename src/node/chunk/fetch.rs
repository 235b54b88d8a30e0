//! Makes a missing or corrupt fragment durable on this node: copies it from a node that has it, or
//! else rebuilds it from k others. Called by `repair` and for confirmations. `batch` copies many
//! packed fragments at once.
//!
//! If too few intact copies are left, `assemble` uses the corrupt ones: `inspect` finds what is left
//! of them, and `plan` chooses the sources.

mod assemble;
mod batch;
mod inspect;
mod plan;

use crate::chunk::component::Chunks;
use crate::chunk::forward::{STALL_TIMEOUT, with_timeout};
use crate::chunk::gather::REPAIR_BLOCK_BYTES_MAX;
use crate::chunk::pins::ChunkPin;
use crate::chunk::quorum::Holder;
use crate::chunk::search::{FIND_TIMEOUT, FragmentSearch};
use crate::chunk::slices::receive_exactly;
use crate::chunk::write::ensure_valid;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{Compression, FragmentId, FragmentLayout, NodeId};
use dfs_net::Stream;
use dfs_proto::call::{self, FragmentHead, PeerCall};
use dfs_store::chunks::{DiskWriter, FragmentTrailer, Reservation};
use futures::future::{BoxFuture, try_join};
use std::ops::Range;
use std::sync::Arc;

pub(crate) use crate::chunk::search::{Absence, is_lost};

impl Chunks {
    /// Copies or rebuilds a fragment of a chunk of `len` bytes, and stores it locally.
    ///
    /// # Errors
    /// `not_found` or `corrupt` if the chunk is lost ([`is_lost`]); otherwise the error of a node.
    pub(crate) async fn fetch(self: &Arc<Self>, fragment: FragmentId, len: u32) -> Result<()> {
        let fetched = self.fetch_or_classify(fragment, len).await;
        fetched.map_err(|(_, error)| error)
    }

    /// Like [`Self::fetch`], and says how bad a failure is.
    pub(crate) fn fetch_or_classify<'a>(
        self: &'a Arc<Self>,
        fragment: FragmentId,
        len: u32,
    ) -> BoxFuture<'a, std::result::Result<(), (Absence, Error)>> {
        Box::pin(async move {
            ensure_valid(fragment, len).map_err(|error| (Absence::Temporary, error))?;
            let mut search = FragmentSearch::for_repair(self, fragment, len);
            match self.copy_or_rebuild(fragment, &mut search).await {
                Ok(true) => Ok(()),
                Ok(false) => Err((search.absence(), search.error())),
                // Only the search may declare a chunk lost.
                Err(error) if is_lost(&error) => {
                    Err((Absence::Temporary, Error::failed(error.message)))
                }
                Err(error) => Err((Absence::Temporary, error)),
            }
        })
    }

    /// Returns false if the search found too few sources. An error is this node's own.
    async fn copy_or_rebuild(
        &self,
        fragment: FragmentId,
        search: &mut FragmentSearch,
    ) -> Result<bool> {
        // The only node has nothing to download, and must report a loss also when it is full.
        if (self.cluster.view().members()).any(|member| member.node != self.local.id) {
            self.storage.ensure_chunk_space()?;
        }
        if self.repair_in_place(fragment).await? {
            return Ok(true);
        }
        let mut may_rebuild = fragment.chunk.redundancy.is_erasure_coded();
        loop {
            if let Some(holder) = search.holder_of(fragment) {
                match self.fetch_from(holder.0, fragment, search.chunk_len).await {
                    Ok(()) => return Ok(true),
                    Err(error) if error.code == Code::NoSpace => return Err(error),
                    Err(error) => search.record_failure(holder, error),
                }
            } else if may_rebuild && search.decodable_set().is_some() {
                if self.rebuild(fragment, search).await? {
                    return Ok(true);
                }
                // The rebuild has asked all nodes, and may have come across a copy.
                may_rebuild = false;
            } else if !search.widen().await {
                // While nodes are down, many chunks may be absent without any corruption.
                let may_be_corrupt = search.absence() == Absence::Lost
                    || search.has_met_corruption
                    || self.storage.chunk_store().is_quarantined(fragment);
                return Ok(may_be_corrupt && self.assemble(fragment).await?.is_some());
            }
        }
    }

    /// Tries to repair a fragment that is marked corrupt from its own data, which may be intact.
    /// Returns true if no fetch is needed.
    pub(crate) async fn repair_in_place(&self, fragment: FragmentId) -> Result<bool> {
        let _pin = self.pins.pin(fragment).await;
        self.storage.chunk_store().repair_locally(fragment).await
    }

    /// Stores a fragment block by block, each verified against the chunk's hash. Returns false, and
    /// stores nothing, if the search finds too few sources.
    async fn rebuild(&self, fragment: FragmentId, search: &mut FragmentSearch) -> Result<bool> {
        let len = fragment_len(fragment, search.chunk_len);
        let Some(first) = search.gather(fragment.index, 0, len).await else {
            return Ok(false);
        };
        let disk = self.storage.chunk_store().reserve(len.into());
        let opening = self.begin_repair(&disk, fragment, search.chunk_len, first.compression);
        let (_pin, mut writer) = opening.await?;
        let mut written = first.bytes.len() as u32;
        writer.write(first.bytes).await?;
        while written < len {
            let Some(block) = search.gather(fragment.index, written, len - written).await else {
                return Ok(false);
            };
            written += block.bytes.len() as u32;
            writer.write(block.bytes).await?;
        }
        let trailer = FragmentTrailer::new(first.outboard);
        writer.finish_with(Some(trailer)).await?;
        Ok(true)
    }

    /// Like [`Chunks::begin_write`], for a write that yields to clients.
    async fn begin_repair(
        &self,
        disk: &Reservation,
        fragment: FragmentId,
        chunk_len: u32,
        compression: Compression,
    ) -> Result<(ChunkPin, DiskWriter)> {
        let pin = self.pins.pin(fragment).await;
        self.storage.ensure_free_space()?;
        let store = self.storage.chunk_store();
        let opening = store.begin_repair(disk, fragment, chunk_len.into(), compression);
        Ok((pin, opening.await?))
    }

    /// Copies a fragment of a chunk of `chunk_len` bytes from one node, and returns once it is verified
    /// and durable. Each block is a request, so no stream stays unread while a disk yields to clients.
    pub(super) async fn fetch_from(
        &self,
        node: NodeId,
        fragment: FragmentId,
        chunk_len: u32,
    ) -> Result<()> {
        ensure_valid(fragment, chunk_len)?;
        let len = fragment_len(fragment, chunk_len);
        let block_at = |offset: u32| {
            let end = len.min(offset + REPAIR_BLOCK_BYTES_MAX);
            Box::pin(self.fetch_range((node, fragment), offset..end))
        };
        let (head, mut block) = block_at(0).await?;
        let trailer = FragmentTrailer::decode(fragment, chunk_len.into(), &head.trailer)?;
        let disk = self.storage.chunk_store().reserve(len.into());
        let opening = self.begin_repair(&disk, fragment, chunk_len, head.compression);
        let (_pin, mut writer) = opening.await?;
        let mut received = block.len() as u32;
        while received < len {
            let ((_, next), ()) = try_join(block_at(received), writer.write(block)).await?;
            received += next.len() as u32;
            block = next;
        }
        writer.write(block).await?;
        writer.finish_with(trailer).await
    }

    /// Receives a range of a fragment from another node, for a repair.
    pub(super) async fn fetch_range(
        &self,
        (node, fragment): Holder,
        range: Range<u32>,
    ) -> Result<(FragmentHead, Bytes)> {
        let len = range.end - range.start;
        let request = call::GetChunk {
            fragment,
            offset: range.start,
            len,
            is_repair: true,
        };
        let mut stream = self.open_to_source(node).await?;
        let asked = self.env.clock.now();
        let frame = match self.ask_source(&mut stream, request.encode()).await {
            // Breaking off a stream also discards what its receiver has not read yet.
            Err(error) if self.env.clock.now().saturating_sub(asked) < FIND_TIMEOUT => {
                return Err(self.explain_broken_transfer(node, fragment, error).await);
            }
            frame => frame?,
        };
        let head = call::GetChunk::decode_response(&frame)?;
        if head.len != len {
            return Err(Error::failed(format!(
                "unexpected response from the node ({} bytes instead of {len})",
                head.len
            )));
        }
        match receive_exactly(&mut stream, len as usize).await {
            Ok(bytes) => Ok((head, bytes)),
            Err(error) => Err(self.explain_broken_transfer(node, fragment, error).await),
        }
    }

    async fn open_to_source(&self, node: NodeId) -> Result<Stream> {
        self.ensure_worth_dialling(node)?;
        let peers = self.cluster.peers();
        let opened = with_timeout(peers.with_round_trips(STALL_TIMEOUT), peers.open(node)).await;
        if opened.is_err() {
            self.repair_queue
                .mark_unreachable(node, self.env.clock.now());
        }
        opened
    }

    /// Sends a request, and returns the frame that precedes the bytes.
    async fn ask_source(&self, stream: &mut Stream, request: Vec<u8>) -> Result<Bytes> {
        let timeout = self.cluster.peers().with_round_trips(FIND_TIMEOUT);
        let stall_timeout = stream.set_stall_timeout(timeout);
        stream.send_frame(&request).await?;
        let frame = stream.recv_response().await?;
        stream.set_stall_timeout(stall_timeout);
        Ok(frame)
    }

    /// A node that finds its copy corrupt while it sends it can only break off the stream. Returns
    /// `corrupt` if that is what has happened, and otherwise the error of the stream.
    async fn explain_broken_transfer(
        &self,
        node: NodeId,
        fragment: FragmentId,
        error: Error,
    ) -> Error {
        match self.fragments_on(node, fragment.chunk, false).await {
            Ok(intact) if !intact.contains(&fragment) => Error::corrupt(format!(
                "the copy of chunk {fragment} on node {node} is corrupt"
            )),
            _ => error,
        }
    }

    /// Has a node, which may be this one, replace parity that does not match its chunk. Such parity
    /// was computed wrongly, so it matches its own checksums and a scrub cannot find it.
    pub(crate) fn report_wrong_parity(
        self: &Arc<Self>,
        node: NodeId,
        fragment: FragmentId,
        chunk_len: u32,
    ) {
        let this = self.clone();
        let task = async move {
            let result = if node == this.local.id {
                this.replace_wrong_parity(fragment, chunk_len).await
            } else {
                let request = call::WrongParity {
                    fragment,
                    chunk_len,
                };
                this.cluster.peers().call(node, request, FIND_TIMEOUT).await
            };
            if let Err(error) = result {
                tracing::warn!(%node, %fragment, %error, "cannot replace wrong parity");
            }
        };
        self.env.spawn.spawn("replace parity", Box::pin(task));
    }

    /// Rebuilds a local parity fragment. It is replaced only once the new one is durable.
    async fn replace_wrong_parity(
        self: &Arc<Self>,
        fragment: FragmentId,
        chunk_len: u32,
    ) -> Result<()> {
        let stored = self.storage.chunk_store().have(fragment).await?;
        if !fragment.is_parity() || stored != Some(chunk_len.into()) {
            return Err(Error::not_found("this node has no such parity"));
        }
        // A report that is dropped is repeated by the next read that needs the fragment.
        let Ok(_permit) = self.parity_repair_permit.try_acquire() else {
            return Ok(());
        };
        let mut search = FragmentSearch::for_repair(self, fragment, chunk_len);
        if !self.rebuild(fragment, &mut search).await? {
            return Err(search.error());
        }
        Ok(())
    }
}

/// Returns the uncompressed bytes of a fragment of a chunk of `chunk_len` bytes.
pub(crate) fn fragment_len(fragment: FragmentId, chunk_len: u32) -> u32 {
    FragmentLayout::new(fragment.chunk.redundancy, chunk_len).fragment_len(fragment.index)
}
