//! The state that the chunk store's handles and tasks share, and the read path for both packed and
//! large chunks.

use crate::chunks::corruption::{Corruption, ReadFailure};
use crate::chunks::fail_stop::FailStop;
use crate::chunks::hash::hash_of;
use crate::chunks::index::Index;
use crate::chunks::index::rows::{Location, RecordAddress};
use crate::chunks::large::LargeFiles;
use crate::chunks::layout;
use crate::chunks::options::ChunkOptions;
use crate::chunks::pack::files::{ActivePack, Packs};
use crate::chunks::pack::ops::{Op, Put};
use crate::chunks::quarantine::Quarantine;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::ChunkHash;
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

/// A chunk opened for reading: the verified bytes of a small one, or the file of a large one.
pub(super) enum ChunkHandle {
    Small(Bytes),
    Large(Arc<crate::chunks::large::LargeChunk>),
}

impl ChunkHandle {
    pub fn len(&self) -> u64 {
        match self {
            ChunkHandle::Small(bytes) => bytes.len() as u64,
            ChunkHandle::Large(chunk) => chunk.outboard.len(),
        }
    }
}

impl Core {
    /// Queues a put for the appender, or with `None` a removal. Returns the channel of its reply.
    pub async fn enqueue(
        &self,
        hash: ChunkHash,
        put: Option<Put>,
    ) -> oneshot::Receiver<Result<bool>> {
        let (reply, response) = oneshot::channel();
        // If the appender has stopped, the reply channel closes.
        let _ = self.ops.send(Op { hash, put, reply }).await;
        response
    }

    /// Like [`Core::enqueue`], but waits for the reply: whether anything had to be written.
    pub async fn submit(&self, hash: ChunkHash, put: Option<Put>) -> Result<bool> {
        let response = self.enqueue(hash, put).await;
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
    pub async fn usable_location(&self, hash: ChunkHash) -> Result<Option<Location>> {
        let location = self.index.get(hash).await?;
        Ok(location.filter(|location| !self.is_unusable(&hash, location)))
    }

    /// Returns true if the copy is quarantined or its pack cannot be opened.
    pub fn is_unusable(&self, hash: &ChunkHash, location: &Location) -> bool {
        let unopenable = match location {
            Location::Pack { address, .. } => self.packs.is_unopenable(address.pack),
            Location::File { .. } => false,
        };
        unopenable || self.quarantine.contains(hash)
    }

    /// Opens a chunk. Reads and verifies a small one; opens a large one and verifies its outboard.
    pub async fn open_chunk(&self, hash: ChunkHash) -> Result<ChunkHandle> {
        for _ in 0..MOVES_FOLLOWED_MAX {
            let Some(location) = self.index.get(hash).await? else {
                return Err(Error::not_found(format!(
                    "chunk {hash} is not on this node"
                )));
            };
            let handle = match location {
                Location::Pack { address, len } => {
                    let read = self.read_record(address, len, hash).await;
                    read.map(ChunkHandle::Small)
                }
                Location::File { len } => self.large.open(hash, len).await.map(ChunkHandle::Large),
            };
            match handle {
                Ok(handle) => return Ok(handle),
                Err(ReadFailure::Other(error)) => return Err(error),
                Err(ReadFailure::Corrupt(corruption)) => {
                    return Err(self.report_corruption(hash, corruption));
                }
                // The chunk was moved or removed since the lookup, or its file is lost.
                Err(ReadFailure::Missing) => {
                    self.large.wait_for_directory(hash).await;
                    if self.index.get(hash).await? == Some(location) {
                        return Err(self.report_corruption(hash, self.missing_file(hash, location)));
                    }
                }
            }
        }
        Err(
            Error::unavailable(format!("chunk {hash} was moved repeatedly during the read"))
                .hint("try again"),
        )
    }

    /// Reads a range of an opened chunk. The range must be within bounds.
    pub async fn read_range(
        &self,
        hash: ChunkHash,
        handle: &ChunkHandle,
        range: Range<u64>,
    ) -> Result<Bytes> {
        // Invariant 2: the hash does not cover what follows the data in its file.
        assert!(range.end <= handle.len());
        match handle {
            ChunkHandle::Small(bytes) => Ok(bytes.slice(range.start as usize..range.end as usize)),
            ChunkHandle::Large(_) if range.is_empty() => Ok(Bytes::new()),
            ChunkHandle::Large(chunk) => {
                self.large.read(chunk, range).await.map_err(|corruption| {
                    self.large.evict(hash);
                    self.report_corruption(hash, corruption)
                })
            }
        }
    }

    pub fn missing_file(&self, hash: ChunkHash, location: Location) -> Corruption {
        let (path, offset) = match location {
            Location::Pack { address, .. } => (self.packs.path(address.pack), address.offset),
            Location::File { .. } => (self.large.path(hash), 0),
        };
        Corruption::new(&path, offset, "the file is missing")
    }

    /// Reads and verifies one record of a pack.
    pub async fn read_record(
        &self,
        address: RecordAddress,
        len: u32,
        hash: ChunkHash,
    ) -> Result<Bytes, ReadFailure> {
        let bytes = self.packs.read_raw(address, len, hash).await?;
        if hash_of(&self.env, bytes.clone()).await == hash {
            return Ok(bytes);
        }
        let path = self.packs.path(address.pack);
        Err(Corruption::new(&path, address.offset, "the data does not match its hash").into())
    }

    /// Quarantines the copy, logs the corruption once and returns the error for it.
    pub fn report_corruption(&self, hash: ChunkHash, corruption: Corruption) -> Error {
        let is_new = !self.quarantine.contains(&hash);
        self.quarantine.add(hash);
        let error = corruption.into_error(hash);
        if is_new {
            tracing::error!(%hash, %error, "a stored chunk is corrupt");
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
