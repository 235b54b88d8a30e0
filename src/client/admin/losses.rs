//! Lists the chunks that the cluster references but cannot read, and stores them again from bytes that
//! the caller has found elsewhere. That changes no metadata, so it heals every version that has them.

use crate::client::{Admin, Files};
use crate::transfer::memory::MemoryShare;
use crate::upload::options::PutOptions;
use crate::upload::pipeline::uploader::Uploader;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::TICKET_TTL_MS;
use dfs_core::types::{ChunkHash, ChunkId, Compression, GroupId};
use dfs_proto::call::client as call;
use dfs_proto::{LOST_CHUNKS_MAX, LostFile, UnreadableChunk, WriteTicket};
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::sync::Mutex;
use tokio::time::Instant;

/// Age at which a write ticket is replaced.
const TICKET_USED_FOR: Duration = Duration::from_millis(TICKET_TTL_MS / 3);
const FIRST_HASH: ChunkHash = ChunkHash([0; 32]);

/// Visits all shards, including those that only snapshots need. Returned by [`Admin::scan_losses`].
pub struct LossScan<'a> {
    admin: Admin<'a>,
    /// The shards that remain, each with the hash at which it continues. The last is next.
    pending: Vec<(GroupId, ChunkHash)>,
    queued: BTreeSet<GroupId>,
}

/// Stores chunks under the ids that files refer to. Returned by [`Files::chunk_repairer`].
pub struct ChunkRepairer {
    uploader: Uploader,
    ticket: Mutex<Option<(Instant, WriteTicket)>>,
}

impl<'a> Admin<'a> {
    /// Starts a search for all lost and offline chunks. It verifies no bytes, so a corrupt copy counts as
    /// intact until a read, a scrub or [`Admin::fsck`] has met it.
    pub fn scan_losses(self) -> LossScan<'a> {
        LossScan {
            admin: self,
            pending: vec![(GroupId::FIRST, FIRST_HASH)],
            queued: BTreeSet::from([GroupId::FIRST]),
        }
    }

    /// Names the file versions of a shard that contain these chunks, current ones first. Also returns
    /// whether those are all: the list ends at about 1 MiB, and covers at most 4,096 chunks.
    ///
    /// # Errors
    /// `denied` for an ordinary user; `unavailable` if the shard does not respond.
    pub async fn files_with_chunks(
        self,
        shard: GroupId,
        mut chunks: Vec<ChunkId>,
    ) -> Result<(Vec<LostFile>, bool)> {
        let fits = chunks.len() <= LOST_CHUNKS_MAX;
        chunks.truncate(LOST_CHUNKS_MAX);
        let (files, is_complete) = self.call(call::LostFiles { shard, chunks }).await?;
        Ok((files, fits && is_complete))
    }
}

impl Files<'_> {
    /// Returns what stores the chunks of a [`LossScan`] again.
    pub fn chunk_repairer(self) -> ChunkRepairer {
        ChunkRepairer {
            uploader: Uploader::new(self.client, &PutOptions::default()),
            ticket: Mutex::default(),
        }
    }
}

impl LossScan<'_> {
    /// Returns a shard with its next unreadable chunks, which may be none. Shards share chunks, so one may
    /// be listed again. After the error of a shard, the scan goes on with the others that it knows.
    pub async fn next(&mut self) -> Option<(GroupId, Result<Vec<UnreadableChunk>>)> {
        let (shard, from) = self.pending.pop()?;
        let page = Box::pin(self.admin.call(call::LostChunks { shard, from })).await;
        let others = match &page {
            Ok(page) => {
                self.pending.extend(page.next.map(|next| (shard, next)));
                page.children.clone()
            }
            Err(_) => self.admin.rpc.pool().routes(|routes| routes.shards()),
        };
        let new = others.into_iter().filter(|it| self.queued.insert(*it));
        self.pending.extend(new.map(|it| (it, FIRST_HASH)));
        Some((shard, page.map(|page| page.chunks)))
    }
}

impl ChunkRepairer {
    /// Returns the memory that bounds the chunks which the caller holds.
    pub fn memory(&self) -> &MemoryShare {
        &self.uploader.memory
    }

    /// Stores a chunk with the redundancy in its id. The nodes verify the bytes against its hash.
    ///
    /// # Errors
    /// `corrupt` for other bytes; `denied` for an ordinary user, or if the redundancy is no longer in
    /// use; `no_space` or `unavailable` if too few nodes can store it.
    pub fn store(&self, chunk: ChunkId, bytes: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let len = u32::try_from(bytes.len());
            let request = call::PutChunk {
                ticket: self.ticket().await?,
                chunk,
                len: len.map_err(|_| Error::usage("the chunk is larger than 4 GiB"))?,
                ack: self.uploader.ack,
                compression: Compression::Off,
            };
            self.uploader.put_chunk(request, bytes, &|_| {}).await?;
            Ok(())
        })
    }

    async fn ticket(&self) -> Result<WriteTicket> {
        let mut cached = self.ticket.lock().await;
        match *cached {
            Some((received, ticket)) if received.elapsed() < TICKET_USED_FOR => Ok(ticket),
            _ => {
                let admin = self.uploader.client.admin();
                let ticket = admin.call(call::RepairTicket).await?;
                *cached = Some((Instant::now(), ticket));
                Ok(ticket)
            }
        }
    }
}
