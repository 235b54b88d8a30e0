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
use crate::chunks::pack::files::Packs;
use crate::chunks::quarantine::Quarantine;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::ChunkHash;
use dfs_env::Env;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{Notify, Semaphore};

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
    /// Number of the pack that receives appends; 0 if there is none.
    pub active_pack: AtomicU64,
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
    /// Returns true if at least half of the pack is dead and it is not the active pack.
    pub fn is_compactable(&self, pack: u64) -> bool {
        let Some(row) = self.index.row(pack) else {
            return false;
        };
        let used = row.end.saturating_sub(layout::data_start(row.slots));
        pack != self.active_pack.load(Ordering::Acquire)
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
        let reason = "the file is missing".to_string();
        Corruption {
            path,
            offset,
            reason,
        }
    }

    /// Reads and verifies one record of a pack.
    pub async fn read_record(
        &self,
        address: RecordAddress,
        len: u32,
        hash: ChunkHash,
    ) -> Result<Bytes, ReadFailure> {
        let bytes = self.packs.read_raw(address, len, hash).await?;
        if hash_of(&self.env, vec![bytes.clone()]).await == hash {
            return Ok(bytes);
        }
        Err(ReadFailure::Corrupt(Corruption {
            path: self.packs.path(address.pack),
            offset: address.offset,
            reason: "the data does not match its hash".to_string(),
        }))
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
