//! Reads verified ranges of a record with an outboard, and caches the verified outboards.

use crate::chunks::corruption::{Corruption, ReadFailure};
use crate::chunks::hash::run_hashing;
use crate::chunks::index::rows::RecordAddress;
use crate::chunks::large::outboard::{Outboard, outboard_bytes};
use crate::chunks::layout::{Encoding, record_data_offset};
use crate::chunks::pack::files::Packs;
use bytes::Bytes;
use dfs_core::types::{ChunkHash, FragmentId};
use dfs_env::{DiskFile, Env};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Under 1 KiB each, and few enough to search.
const CACHED_OUTBOARDS_MAX: usize = 256;

/// An open record whose header and outboard were verified, so its offsets are those of its chunk. It
/// stays readable if compaction removes its pack.
pub(crate) struct PackedChunk {
    pub encoding: Encoding,
    path: PathBuf,
    file: Arc<dyn DiskFile>,
    data_offset: u64,
    cached: Arc<CachedOutboard>,
}

/// The outboards that were read last, the oldest first. A record never changes, so they never become
/// stale.
#[derive(Default)]
pub(crate) struct OutboardCache(Mutex<VecDeque<Arc<CachedOutboard>>>);

struct CachedOutboard {
    /// Where the record's header and this outboard were found.
    address: RecordAddress,
    outboard: Outboard,
    /// Bytes of the chunk that were read. As for a chunk file, the first pass bypasses the page cache.
    read_bytes: AtomicU64,
}

impl PackedChunk {
    /// Opens a record with an outboard. Returns `None` if the outboard is corrupt.
    pub async fn open(
        packs: &Packs,
        cache: &OutboardCache,
        address: RecordAddress,
        encoding: Encoding,
        id: FragmentId,
    ) -> Result<Option<PackedChunk>, ReadFailure> {
        let hash = id.chunk.hash;
        let cached = match cache.get(address, hash) {
            Some(cached) => cached,
            None => {
                let len = u64::from(encoding.chunk_len);
                let group_bytes = encoding.record_group_bytes();
                let stored_len = outboard_bytes(len, group_bytes) as u64;
                let stored = packs.read_raw(address, encoding, id, stored_len).await?;
                let Some(outboard) = Outboard::verified(hash, len, group_bytes, &stored) else {
                    return Ok(None);
                };
                cache.insert(address, outboard)
            }
        };
        let file = packs.file_of(address).await?;
        Ok(Some(PackedChunk {
            encoding,
            path: packs.path(address.pack),
            file,
            data_offset: record_data_offset(address.offset, encoding),
            cached,
        }))
    }

    pub fn outboard(&self) -> &Outboard {
        &self.cached.outboard
    }

    /// Reads and verifies the groups of a range that lies within the chunk and is not empty.
    pub async fn read(&self, env: &Env, range: Range<u64>) -> Result<Bytes, Corruption> {
        let groups = self.outboard().align_to_groups(range.clone());
        let start = groups.start;
        let read = self.read_unverified(groups).await?;
        let cached = self.cached.clone();
        let bytes = read.clone();
        let check = move || cached.outboard.check(start, &bytes);
        if let Err(at) = run_hashing(env, read.len(), check).await {
            return Err(self.corruption(at, "the data does not match its hash"));
        }
        Ok(read.slice((range.start - start) as usize..(range.end - start) as usize))
    }

    /// Reads a range of the chunk. A failed or short read is corruption.
    pub async fn read_unverified(&self, range: Range<u64>) -> Result<Bytes, Corruption> {
        let at = self.data_offset + range.start;
        let len = range.end - range.start;
        let before = self.cached.read_bytes.fetch_add(len, Ordering::Relaxed);
        let read = if before < u64::from(self.encoding.chunk_len) {
            self.file.read_once(at, len as usize).await
        } else {
            self.file.read_at(at, len as usize).await
        };
        let read = read.map_err(|e| self.corruption(range.start, format!("read error: {e}")))?;
        if read.len() as u64 != len {
            return Err(self.corruption(range.start, "the pack ends within the record"));
        }
        Ok(read)
    }

    /// Describes corruption at an offset in the chunk.
    fn corruption(&self, offset: u64, reason: impl Into<String>) -> Corruption {
        Corruption::new(&self.path, self.data_offset + offset, reason)
    }
}

impl OutboardCache {
    fn get(&self, address: RecordAddress, hash: ChunkHash) -> Option<Arc<CachedOutboard>> {
        let all = self.0.lock();
        let mut here = all.iter().filter(|it| it.address == address);
        here.rfind(|it| it.outboard.hash() == hash).cloned()
    }

    fn insert(&self, address: RecordAddress, outboard: Outboard) -> Arc<CachedOutboard> {
        let cached = Arc::new(CachedOutboard {
            address,
            outboard,
            read_bytes: AtomicU64::new(0),
        });
        let mut all = self.0.lock();
        all.push_back(cached.clone());
        if all.len() > CACHED_OUTBOARDS_MAX {
            all.pop_front();
        }
        cached
    }
}
