//! The state that the chunk store's handles and tasks share, and the read path for both packed and
//! large chunks.

use crate::chunks::corruption::{Corruption, ReadFailure};
use crate::chunks::fail_stop::FailStop;
use crate::chunks::index::Index;
use crate::chunks::index::rows::{Location, RecordAddress};
use crate::chunks::large::LargeFiles;
use crate::chunks::large::file::LargeChunk;
use crate::chunks::layout::{self, Codec, Encoding, Tombstone};
use crate::chunks::options::ChunkOptions;
use crate::chunks::pack::files::{ActivePack, Packs};
use crate::chunks::pack::ops::{Op, Put};
use crate::chunks::pack::ranges::{OutboardCache, PackedChunk};
use crate::chunks::pack::record;
use crate::chunks::quarantine::Quarantine;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::FragmentId;
use dfs_env::Env;
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

/// Maximum number of times that a read follows a record which compaction moves concurrently.
const MOVES_FOLLOWED_MAX: usize = 8;

pub(super) struct Core {
    pub env: Env,
    pub options: ChunkOptions,
    pub guard: Arc<FailStop>,
    pub index: Index,
    pub packs: Packs,
    pub outboards: OutboardCache,
    pub large: LargeFiles,
    pub quarantine: Quarantine,
    /// Notified when a pack may have become eligible for compaction.
    pub compaction: Notify,
    /// The pack that receives appends. After recovery it changes only under `appending`.
    pub active_pack: Mutex<Option<ActivePack>>,
    /// The queue of the appender.
    pub ops: mpsc::Sender<Op>,
    /// Held during each write to a pack, until the index shows it.
    pub appending: tokio::sync::Mutex<()>,
    /// Held during a compaction. The packs that could not be emptied, with their number of dead records
    /// at the time; a pack is retried only after more of its records die.
    pub stuck_packs: tokio::sync::Mutex<HashMap<u64, u32>>,
    /// Memory budget for small chunks, one permit per byte.
    pub queued_bytes: Arc<Semaphore>,
}

/// A chunk opened for reading: the verified bytes of a small one, a record with an outboard, or the
/// file of a large one.
pub(super) enum ChunkHandle {
    Small(Bytes, Encoding),
    Packed(PackedChunk),
    Large(Arc<LargeChunk>),
}

impl ChunkHandle {
    /// Returns the uncompressed bytes of the fragment.
    pub fn len(&self) -> u64 {
        match self {
            ChunkHandle::Small(bytes, _) => bytes.len() as u64,
            ChunkHandle::Packed(chunk) => chunk.encoding.chunk_len.into(),
            ChunkHandle::Large(chunk) => chunk.data.footer.fragment_len(),
        }
    }

    pub fn encoding(&self) -> Encoding {
        match self {
            ChunkHandle::Small(_, encoding) => *encoding,
            ChunkHandle::Packed(chunk) => chunk.encoding,
            ChunkHandle::Large(chunk) => chunk.data.footer.encoding,
        }
    }

    /// Returns the end of the slice that contains `offset`. A slice is read and verified at once.
    pub fn slice_end(&self, offset: u64) -> u64 {
        match self {
            ChunkHandle::Small(..) | ChunkHandle::Packed(_) => self.len(),
            ChunkHandle::Large(chunk) => (offset + 1)
                .next_multiple_of(chunk.data.slice_bytes)
                .min(self.len()),
        }
    }
}

/// The data of a pack record as it is stored, and uncompressed.
pub(super) struct VerifiedRecord {
    pub stored: Bytes,
    pub chunk: Bytes,
    /// Computed from the data; empty unless the codec has one.
    pub outboard: Bytes,
    /// The stored outboard differs from the computed one.
    outboard_corrupt: bool,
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

    /// Returns true if at least half of the pack is dead and it is not the active pack.
    pub fn is_compactable(&self, pack: u64) -> bool {
        let Some(row) = self.index.row(pack) else {
            return false;
        };
        let used = row.end.saturating_sub(layout::data_start(row.slots));
        !self.is_active(pack)
            && row.records > 0
            && (row.dead_bytes.saturating_mul(2) >= used || row.dead_records >= row.records)
    }

    /// Returns a chunk's location, or `None` if the chunk is absent or known to be corrupt.
    pub async fn usable_location(&self, id: FragmentId) -> Result<Option<Location>> {
        let location = self.index.get(id).await?;
        Ok(location.filter(|location| !self.is_unusable(&id, location)))
    }

    /// Returns true if the copy is quarantined or unverified, or its pack cannot be opened.
    pub fn is_unusable(&self, id: &FragmentId, location: &Location) -> bool {
        let unopenable = match location {
            Location::Pack { address, .. } => self.packs.is_unopenable(address.pack),
            Location::File { .. } => false,
        };
        unopenable || self.quarantine.contains(id) || self.quarantine.is_unverified(id)
    }

    /// Opens a chunk and verifies its outboard. Reads and verifies a record that has none.
    pub async fn open_chunk(&self, id: FragmentId) -> Result<ChunkHandle> {
        self.open_with(id, false).await
    }

    /// Like [`Core::open_chunk`], but verifies all of a record as it is on disk now.
    pub async fn open_checked(&self, id: FragmentId) -> Result<ChunkHandle> {
        self.open_with(id, true).await
    }

    async fn open_with(&self, id: FragmentId, checks_record: bool) -> Result<ChunkHandle> {
        for _ in 0..MOVES_FOLLOWED_MAX {
            let location = if checks_record {
                self.index.get(id).await?
            } else {
                self.index.get_cached(id).await?
            };
            let Some(location) = location else {
                return Err(Error::not_found(format!("chunk {id} is not on this node")));
            };
            let handle = match location {
                Location::Pack { address, encoding } => {
                    self.open_record(address, encoding, id, checks_record).await
                }
                Location::File { encoding } => {
                    self.large.open(id, encoding).await.map(ChunkHandle::Large)
                }
            };
            match handle {
                Ok(handle) => return Ok(handle),
                Err(ReadFailure::Other(error)) => return Err(error),
                Err(ReadFailure::Corrupt(corruption)) => {
                    return Err(self.report_corruption(id, corruption));
                }
                // The chunk was moved or removed since the lookup, or its file is lost.
                Err(ReadFailure::Missing) => {
                    self.large.wait_for_directory(id).await;
                    if self.index.get(id).await? == Some(location) {
                        return Err(self.report_corruption(id, self.missing_file(id, location)));
                    }
                }
            }
        }
        Err(
            Error::unavailable(format!("chunk {id} was moved repeatedly during the read"))
                .hint("try again"),
        )
    }

    async fn open_record(
        &self,
        address: RecordAddress,
        encoding: Encoding,
        id: FragmentId,
        checks_record: bool,
    ) -> Result<ChunkHandle, ReadFailure> {
        if encoding.codec == Codec::Outboard && !checks_record {
            let opening = PackedChunk::open(&self.packs, &self.outboards, address, encoding, id);
            // If the outboard is corrupt, the hash still verifies the entire chunk.
            if let Some(chunk) = opening.await? {
                return Ok(ChunkHandle::Packed(chunk));
            }
        }
        let record = self.read_record(address, encoding, id).await?;
        if checks_record && record.outboard_corrupt {
            let path = self.packs.path(address.pack);
            let reason = "its outboard is corrupt, but its data is intact";
            return Err(Corruption::new(&path, address.offset, reason).into());
        }
        Ok(ChunkHandle::Small(record.chunk, encoding))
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
            ChunkHandle::Small(bytes, _) => {
                Ok(bytes.slice(range.start as usize..range.end as usize))
            }
            _ if range.is_empty() => Ok(Bytes::new()),
            ChunkHandle::Packed(chunk) => {
                let read = chunk.read(&self.env, range).await;
                read.map_err(|corruption| self.report_corruption(id, corruption))
            }
            ChunkHandle::Large(chunk) => chunk.read(range).await.map_err(|corruption| {
                self.large.evict(id);
                self.report_corruption(id, corruption)
            }),
        }
    }

    pub fn missing_file(&self, id: FragmentId, location: Location) -> Corruption {
        let (path, offset) = match location {
            Location::Pack { address, .. } => (self.packs.path(address.pack), address.offset),
            Location::File { .. } => (self.large.path(id), 0),
        };
        Corruption::new(&path, offset, "the file is missing")
    }

    /// Reads and verifies one record of a pack.
    pub async fn read_record(
        &self,
        address: RecordAddress,
        encoding: Encoding,
        id: FragmentId,
    ) -> Result<VerifiedRecord, ReadFailure> {
        let data_offset = layout::record_data_offset(address.offset, encoding);
        let before_data = data_offset - address.offset - layout::HEADER_BYTES;
        let len = before_data + u64::from(encoding.stored_len);
        let read = self.packs.read_raw(address, encoding, id, len).await?;
        let stored = read.slice(before_data as usize..);
        let decoded = record::decode(&self.env, stored.clone(), encoding, id.chunk.hash).await;
        if let Some((chunk, outboard)) = decoded {
            return Ok(VerifiedRecord {
                stored,
                chunk,
                outboard_corrupt: !read.starts_with(&outboard),
                outboard,
            });
        }
        let path = self.packs.path(address.pack);
        Err(Corruption::new(&path, address.offset, "the data does not match its hash").into())
    }

    /// Quarantines the copy, logs the corruption once and returns the error for it.
    pub fn report_corruption(&self, id: FragmentId, corruption: Corruption) -> Error {
        let is_new = !self.quarantine.contains(&id);
        self.quarantine.add(id);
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
