//! The state that the chunk store's handles and tasks share, and the read path for both records
//! and files.

use crate::chunks::corruption::{Corruption, ReadFailure};
use crate::chunks::fail_stop::FailStop;
use crate::chunks::index::Index;
use crate::chunks::index::intents::WriteIntents;
use crate::chunks::index::rows::Location;
use crate::chunks::io::{DiskIo, PlannedReads, ReadPlan};
use crate::chunks::large::LargeFiles;
use crate::chunks::large::file::{LargeChunk, Place};
use crate::chunks::layout::{self, Encoding, RecordHeader, Tombstone};
use crate::chunks::options::ChunkOptions;
use crate::chunks::pack::files::{ActivePack, Packs};
use crate::chunks::pack::ops::{Op, Put};
use crate::chunks::pack::record::{self, VerifiedRecord};
use crate::chunks::quarantine::{Generation, Quarantine};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::FragmentId;
use dfs_env::Env;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// Maximum number of times that a read follows a record which compaction moves concurrently.
const MOVES_FOLLOWED_MAX: usize = 8;

pub(super) struct Core {
    pub env: Env,
    pub options: ChunkOptions,
    pub guard: Arc<FailStop>,
    pub index: Index,
    pub intents: WriteIntents,
    pub packs: Packs,
    pub io: Arc<DiskIo>,
    pub large: LargeFiles,
    pub quarantine: Quarantine,
    /// Notified when a pack may have become eligible for compaction.
    pub compaction: Notify,
    /// The next compaction also takes packs with few dead bytes.
    pub compaction_requested: AtomicBool,
    /// The error of the last compaction, if it has lacked space.
    pub compaction_blocked: Mutex<Option<Error>>,
    /// The pack that receives appends. After recovery it changes only under `appending`.
    pub active_pack: Mutex<Option<ActivePack>>,
    /// The queue of the appender.
    pub ops: mpsc::Sender<Op>,
    /// Its queue for the records of repair, which wait for a turn of the disk.
    pub background_ops: mpsc::Sender<Op>,
    /// Held during each write to a pack, until the index shows it.
    pub appending: tokio::sync::Mutex<()>,
    /// Held during a compaction. The packs that could not be emptied, with their number of dead records
    /// at the time; a pack is retried only after more of its records die.
    pub stuck_packs: tokio::sync::Mutex<HashMap<u64, u32>>,
    /// Memory budget for small chunks, one permit per byte.
    pub queued_bytes: Arc<Semaphore>,
    /// The same for other records and for long writes. It is never awaited.
    pub buffer_bytes: Arc<Semaphore>,
}

/// A fragment opened for reading: all of its verified bytes, or one with an outboard.
pub(super) enum ChunkHandle {
    Small(VerifiedRecord, Encoding),
    Large(Arc<LargeChunk>, PlannedReads, Generation),
}

impl ChunkHandle {
    /// Returns the uncompressed bytes of the fragment.
    pub fn len(&self) -> u64 {
        match self {
            ChunkHandle::Small(record, _) => record.fragment.len() as u64,
            ChunkHandle::Large(chunk, ..) => chunk.data.footer.fragment_len(),
        }
    }

    pub fn encoding(&self) -> Encoding {
        match self {
            ChunkHandle::Small(_, encoding) => *encoding,
            ChunkHandle::Large(chunk, ..) => chunk.data.footer.encoding,
        }
    }

    /// Returns the end of the slice that contains `offset`. A slice is read and verified at once.
    pub fn slice_end(&self, offset: u64) -> u64 {
        match self {
            ChunkHandle::Small(..) => self.len(),
            ChunkHandle::Large(chunk, ..) => (offset + 1)
                .next_multiple_of(chunk.data.slice_bytes)
                .min(self.len()),
        }
    }
}

impl Core {
    /// Queues a put for the appender, or with `None` a removal. Returns the channel of its reply.
    pub async fn enqueue(
        &self,
        id: FragmentId,
        put: Option<Put>,
    ) -> oneshot::Receiver<Result<bool>> {
        let (reply, response) = oneshot::channel();
        // If the appender has stopped, the reply channel closes.
        let _ = self.ops.send(Op { id, put, reply }).await;
        response
    }

    /// Like [`Core::enqueue`], but waits for the reply: whether anything had to be written.
    pub async fn submit(&self, id: FragmentId, put: Option<Put>) -> Result<bool> {
        let response = self.enqueue(id, put).await;
        response.await.map_err(|_| stopped())?
    }

    /// Like [`Core::submit`], for a put that yields to clients.
    pub async fn submit_in_background(&self, id: FragmentId, put: Put) -> Result<bool> {
        let (reply, response) = oneshot::channel();
        let put = Some(put);
        let _ = self.background_ops.send(Op { id, put, reply }).await;
        response.await.map_err(|_| stopped())?
    }

    pub fn is_active(&self, pack: u64) -> bool {
        matches!(&*self.active_pack.lock(), Some(active) if active.pack == pack)
    }

    /// Ends the appends to the active pack, so that it can be compacted. The caller holds `appending`.
    pub fn close_active_pack(&self) {
        *self.active_pack.lock() = None;
        self.compaction.notify_one();
    }

    /// Writes tombstones for the records at these offsets, and returns the number of slots used. The
    /// caller holds `appending`. Slots run out only after corruption; a removal then persists only as
    /// long as the index does.
    pub async fn write_tombstones(&self, pack: u64, offsets: &[u64]) -> Result<u32> {
        let Some(row) = self.index.row(pack) else {
            return Ok(0);
        };
        let free = row.slots.saturating_sub(row.tombstones).saturating_sub(1);
        let offsets = offsets.iter().copied().take(free as usize);
        let tombstones: Vec<Tombstone> = offsets.map(Tombstone::Record).collect();
        if tombstones.is_empty() {
            return Ok(0);
        }
        self.intents.record(&self.index, &[pack]).await?;
        let packs = &self.packs;
        match packs
            .write_tombstones(pack, row.tombstones, &tombstones)
            .await
        {
            // A missing pack needs no tombstones, and an unopenable one cannot take any. If fsck
            // restores the pack, the next GC cycle collects the removed chunks.
            Err(error) if error.code == Code::NotFound || packs.is_unopenable(pack) => Ok(0),
            Err(error) => Err(error),
            Ok(()) => Ok(tombstones.len() as u32),
        }
    }

    /// Returns a chunk's location, or `None` if the chunk is absent or known to be corrupt.
    pub async fn usable_location(&self, id: FragmentId) -> Result<Option<Location>> {
        let location = self.index.get(id).await?;
        Ok(location.filter(|location| !self.is_unusable(&id, location)))
    }

    /// Returns true if the copy is quarantined or unverified, or its pack cannot be opened.
    pub fn is_unusable(&self, id: &FragmentId, location: &Location) -> bool {
        let unopenable = (location.pack()).is_some_and(|pack| self.packs.is_unopenable(pack));
        unopenable
            || self.quarantine.contains(id)
            || self.quarantine.is_unverified(id, location.pack())
    }

    /// Opens a chunk and verifies its outboard. Reads and verifies a record that has none.
    pub async fn open_chunk(&self, id: FragmentId, plan: &ReadPlan) -> Result<ChunkHandle> {
        self.open_with(id, plan, false).await
    }

    /// Like [`Core::open_chunk`], but relies on nothing that was verified earlier, verifies all of a
    /// record, and fails if only the outboard is corrupt.
    pub async fn open_checked(&self, id: FragmentId, plan: &ReadPlan) -> Result<ChunkHandle> {
        self.open_with(id, plan, true).await
    }

    async fn open_with(
        &self,
        id: FragmentId,
        plan: &ReadPlan,
        is_check: bool,
    ) -> Result<ChunkHandle> {
        for _ in 0..MOVES_FOLLOWED_MAX {
            let since = self.quarantine.generation();
            let location = if is_check {
                self.index.get(id).await?
            } else {
                self.index.get_cached(id).await?
            };
            let Some(location) = location else {
                return Err(Error::not_found(format!("chunk {id} is not on this node")));
            };
            let handle = if is_check {
                self.check_at(id, location, since, plan).await
            } else {
                self.open_at(id, location, since, plan).await
            };
            match handle {
                Ok(handle) => return Ok(handle),
                Err(ReadFailure::Other(error)) => return Err(error),
                Err(ReadFailure::Corrupt(corruption)) => {
                    return Err(self.report_corruption(id, since, corruption));
                }
                // The chunk was moved or removed since the lookup, or its file is lost.
                Err(ReadFailure::Missing) => {
                    self.large.wait_for_directory(id).await;
                    if self.index.get(id).await? == Some(location) {
                        let missing = self.missing_file(id, location);
                        return Err(self.report_corruption(id, since, missing));
                    }
                }
            }
        }
        Err(
            Error::unavailable(format!("chunk {id} was moved repeatedly during the read"))
                .hint("try again"),
        )
    }

    async fn open_at(
        &self,
        id: FragmentId,
        location: Location,
        since: Generation,
        plan: &ReadPlan,
    ) -> Result<ChunkHandle, ReadFailure> {
        let reads = self.io.reads(id, plan);
        if let Some(chunk) = self.large.open.get(id, location) {
            return Ok(ChunkHandle::Large(chunk, reads, since));
        }
        let chunk = Arc::new(match location {
            Location::File { encoding } => self.large.open_chunk(id, encoding, &reads).await?,
            Location::Pack { address, encoding } => {
                let header = RecordHeader::at(address, id, encoding);
                if !encoding.codec.has_outboard() {
                    let record = self.read_record(header, plan).await?;
                    return Ok(ChunkHandle::Small(record, encoding));
                }
                self.open_record(header, &reads).await?
            }
        });
        self.large.open.insert(id, location, chunk.clone());
        // Compaction may have removed the pack, or repair replaced the file, and evicted it meanwhile.
        if (location.pack()).is_some_and(|pack| self.index.row(pack).is_none())
            || self.quarantine.has_contained(&id, since)
        {
            self.large.open.evict(id);
        }
        Ok(ChunkHandle::Large(chunk, reads, since))
    }

    async fn check_at(
        &self,
        id: FragmentId,
        location: Location,
        since: Generation,
        plan: &ReadPlan,
    ) -> Result<ChunkHandle, ReadFailure> {
        let reason = "its outboard is corrupt, but its data is intact";
        let encoding = location.encoding();
        if let Location::Pack { address, .. } = location {
            let header = RecordHeader::at(address, id, encoding);
            let record = self.read_record(header, plan).await?;
            if record.outboard_corrupt {
                return Err(self.packs.corruption(&header, reason).into());
            }
            return Ok(ChunkHandle::Small(record, encoding));
        }
        // The open file may no longer be the one at its path.
        self.large.open.evict(id);
        let reads = self.io.reads(id, plan);
        let chunk = self.large.open_chunk(id, encoding, &reads).await?;
        if chunk.outboard_corrupt {
            return Err(chunk.data.corrupt_hashes(reason).into());
        }
        if chunk.data.footer.encoding != encoding {
            let reindexed = self.large.reindex(&self.index, id).await;
            reindexed.map_err(ReadFailure::Other)?;
        }
        Ok(ChunkHandle::Large(Arc::new(chunk), reads, since))
    }

    /// Opens a record with an outboard. Its header proves that the offsets are those of this chunk.
    async fn open_record(
        &self,
        header: RecordHeader,
        reads: &PlannedReads,
    ) -> Result<LargeChunk, ReadFailure> {
        let packs = &self.packs;
        let file = packs.file_of(header.address()).await?;
        let data = header.data_range();
        let run = header.offset..data.end.min(data.start + reads.leading_bytes());
        reads.prefetch(&*file, run).await;
        let head = packs.read_raw(&*file, &header, data.start, reads).await?;
        let hashes = record::hashes_in(&header, &head);
        let hashes = hashes.map_err(|reason| packs.corruption(&header, reason))?;
        let place = Place {
            path: packs.path(header.pack),
            file,
            data_offset: data.start,
            hashes_offset: header.offset + layout::HEADER_BYTES,
        };
        let footer = layout::record_footer(header.id, header.encoding);
        let data = self.large.data_at(place, footer);
        Ok(LargeChunk::open(data, reads, &hashes, false).await?)
    }

    /// Reads a range of an opened chunk. The range must be within bounds.
    pub async fn read_range(
        &self,
        id: FragmentId,
        handle: &ChunkHandle,
        range: Range<u64>,
    ) -> Result<Bytes> {
        // Invariant 2: the hash does not cover what follows the data in its file.
        assert!(range.end <= handle.len());
        match handle {
            ChunkHandle::Small(record, _) => {
                let range = range.start as usize..range.end as usize;
                Ok(record.fragment.slice(range))
            }
            _ if range.is_empty() => Ok(Bytes::new()),
            ChunkHandle::Large(chunk, reads, since) => {
                chunk.read(reads, range).await.map_err(|corruption| {
                    self.large.open.evict(id);
                    self.report_corruption(id, *since, corruption)
                })
            }
        }
    }

    pub fn missing_file(&self, id: FragmentId, location: Location) -> Corruption {
        let (path, offset) = match location {
            Location::Pack { address, .. } => (self.packs.path(address.pack), address.offset),
            Location::File { .. } => (self.large.path(id), 0),
        };
        Corruption::new(&path, offset, "the file is missing")
    }

    /// Reads all of a record at once, and verifies it.
    pub async fn read_record(
        &self,
        header: RecordHeader,
        plan: &ReadPlan,
    ) -> Result<VerifiedRecord, ReadFailure> {
        let packs = &self.packs;
        let file = packs.file_of(header.address()).await?;
        let reads = self.io.reads(header.id, plan);
        let end = header.data_range().end;
        let bytes = packs.read_raw(&*file, &header, end, &reads).await?;
        let decoded = record::decode(&self.env, header, bytes).await;
        Ok(decoded.map_err(|reason| packs.corruption(&header, reason))?)
    }

    /// Quarantines the copy that was looked up in generation `since`, unless repair has replaced it.
    /// Logs the corruption once and returns the error for it.
    pub fn report_corruption(
        &self,
        id: FragmentId,
        since: Generation,
        corruption: Corruption,
    ) -> Error {
        let is_new = self.quarantine.add_unless_replaced(id, since);
        let error = corruption.into_error(id);
        if is_new {
            tracing::error!(chunk = %id, %error, "a stored chunk is corrupt");
        }
        error
    }
}

/// Waits for permits of one of the store's budgets.
pub(super) async fn acquire(budget: &Arc<Semaphore>, permits: u32) -> OwnedSemaphorePermit {
    let permit = budget.clone().acquire_many_owned(permits).await;
    permit.expect("the semaphores of a chunk store are never closed")
}

pub(crate) fn stopped() -> Error {
    Error::unavailable("the chunk store has stopped").hint("restart the node")
}
