//! Stores one chunk of an upload, unless the user has stored it before, and stores it again if it is
//! lost before the shard refers to it.

use crate::api::error::{exactly, is_transient};
use crate::client::Files;
use crate::conn::retry::Retry;
use crate::rpc::call::Destination;
use crate::transfer::memory::MemoryPermit;
use crate::transfer::progress::Progress;
use crate::upload::pipeline::references::as_unavailable;
use crate::upload::pipeline::reservation::Upload;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{ChunkId, ChunkRange, GroupId};
use dfs_proto::Proof;
use dfs_proto::call::client as call;
use std::sync::atomic::{AtomicU64, Ordering};

/// How often one chunk is sent again.
const RESENDS_MAX: u32 = 32;

/// A chunk that is stored, but that nothing refers to yet. The cluster does not repair such a chunk,
/// so its bytes are kept.
pub(super) struct HeldChunk {
    pub(super) range: ChunkRange,
    bytes: Bytes,
    proof: Proof,
    /// How often it was sent; 0 if it was already stored.
    sends: u64,
    _memory: Option<MemoryPermit>,
}

impl HeldChunk {
    /// Returns the bytes sent, counting each transmission.
    pub(super) fn sent_bytes(&self) -> u64 {
        self.sends * u64::from(self.range.len)
    }

    /// Returns the bytes that never had to be sent.
    pub(super) fn reused_bytes(&self) -> u64 {
        u64::from(self.range.len).saturating_sub(self.sent_bytes())
    }
}

impl Upload {
    /// Ensures that a chunk is stored on its owners, and reports its length as progress. `is_new`
    /// skips the deduplication lookup.
    pub(super) async fn store_chunk(
        &self,
        range: ChunkRange,
        bytes: Bytes,
        memory: Option<MemoryPermit>,
        is_new: bool,
        progress: &dyn Progress,
    ) -> Result<HeldChunk> {
        let reported = AtomicU64::new(0);
        let report = |done: u64| {
            let before = reported.fetch_max(done, Ordering::Relaxed);
            progress.advance(done.saturating_sub(before));
        };
        let look_up = async {
            if is_new {
                return Ok(None);
            }
            self.look_up(range).await
        };
        // Fetch the owners concurrently, before it is known whether they are needed.
        let (known, _) = tokio::try_join!(
            look_up,
            self.uploader.client.rpc.owners_of(range.chunk, false)
        )?;
        let proof = match known {
            Some(proof) => proof,
            None => self.send_chunk(range, &bytes, &report).await?,
        };
        report(u64::from(range.len));
        Ok(HeldChunk {
            range,
            bytes,
            proof,
            sends: u64::from(known.is_none()),
            _memory: memory,
        })
    }

    /// Sends a request that refers to chunks, given the proof of the held `chunk`, if any. While the
    /// shard misses a chunk or rejects that proof, stores the chunk again and repeats the request.
    /// `shared` are the proofs of the other chunks, whose bytes the client does not have.
    pub(super) async fn refer_to<T, F: Future<Output = Result<T>>>(
        &self,
        mut chunk: Option<&mut HeldChunk>,
        shared: &[Proof],
        request: impl Fn(Option<Proof>) -> F,
    ) -> Result<T> {
        let rpc = &self.uploader.client.rpc;
        let mut retry = Retry::within(rpc.timeout());
        let mut resends = 0;
        loop {
            let proof = chunk.as_ref().map(|chunk| chunk.proof);
            let cause = match request(proof).await {
                Err(error) if error.code == Code::NotStored => error,
                Err(error) if is_stale_ticket(&error) && chunk.is_some() => error,
                done => return done,
            };
            if resends == RESENDS_MAX {
                return Err(as_unavailable(cause));
            }
            let files = self.uploader.client.files();
            let unreadable = Box::pin(files.await_copies(shared, cause, &mut retry)).await?;
            let mut chunks = shared.iter().map(|proof| proof.right.chunk);
            if let Some(error) = chunks.find_map(|chunk| unreadable.error_of(chunk)) {
                return Err(error);
            }
            if let Some(chunk) = &mut chunk
                && Box::pin(self.store_again(chunk)).await?
            {
                resends += 1;
                retry.reset(rpc.timeout());
            }
        }
    }

    /// Makes sure that a chunk is stored and has a valid proof. Returns whether it had to be sent.
    async fn store_again(&self, chunk: &mut HeldChunk) -> Result<bool> {
        let confirmed = self.confirm(chunk.proof).await?;
        chunk.proof = match confirmed {
            Some(proof) => proof,
            None => self.send_chunk(chunk.range, &chunk.bytes, &|_| {}).await?,
        };
        chunk.sends += u64::from(confirmed.is_none());
        Ok(confirmed.is_none())
    }

    /// Returns a proof if this user has stored the bytes of `range`, which is an entire chunk of any
    /// redundancy or cluster, with the redundancy of this upload.
    pub(crate) async fn look_up_equal(&self, range: ChunkRange) -> Result<Option<Proof>> {
        if !range.is_entire() {
            return Ok(None);
        }
        self.look_up(self.chunk_of(range.chunk.hash, range.len))
            .await
    }

    /// Returns a proof if this user has stored the chunk in the shard and it has enough copies.
    async fn look_up(&self, range: ChunkRange) -> Result<Option<Proof>> {
        let client = &self.uploader.client;
        match client
            .files()
            .known_chunk(self.shard(), range.chunk)
            .await?
        {
            Some(proof) if proof.right == range => self.confirm(proof).await,
            _ => Ok(None),
        }
    }

    /// Returns the proof if it is still valid and the chunk has as many copies as the write requires.
    async fn confirm(&self, proof: Proof) -> Result<Option<Proof>> {
        let request = call::Confirm {
            proofs: vec![proof],
            ack: self.uploader.ack,
        };
        match self
            .uploader
            .client
            .rpc
            .call(Destination::Any, request)
            .await
        {
            Err(error) if !is_transient(&error) => {
                tracing::debug!(%error, "cannot confirm a chunk; sending it instead");
                Ok(None)
            }
            response => Ok(exactly(1, response?)?[0]),
        }
    }

    async fn send_chunk(
        &self,
        range: ChunkRange,
        bytes: &Bytes,
        on_progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Proof> {
        let _transmission = self.uploader.pacer.gate.admit(range.len.into()).await;
        let mut rejected = None;
        loop {
            let ticket = self.ticket(rejected).await?;
            let request = call::PutChunk {
                ticket,
                chunk: range.chunk,
                len: range.len,
                ack: self.uploader.ack,
                compression: self.compression,
            };
            match self
                .uploader
                .put_chunk(request, bytes.clone(), on_progress)
                .await
            {
                Err(error) if is_stale_ticket(&error) && rejected.is_none() => {
                    rejected = Some(ticket);
                }
                sent => return sent,
            }
        }
    }
}

impl Files<'_> {
    /// Returns a proof if this user has stored the chunk in the shard.
    pub(crate) async fn known_chunk(self, shard: GroupId, chunk: ChunkId) -> Result<Option<Proof>> {
        let request = call::Known(vec![chunk]);
        match self.rpc.call(Destination::Shard(shard), request).await {
            // The shard is gone. The next request of the upload finds the new one.
            Err(error) if error.code == Code::Redirect => Ok(None),
            response => Ok(exactly(1, response?)?[0]),
        }
    }
}

/// Returns whether a ticket or proof has expired, or the key that signed it has.
fn is_stale_ticket(error: &Error) -> bool {
    error.is(Reason::TicketExpired) || error.is(Reason::BadProof)
}
