//! Decides when the written bytes of handles are spilled. A buffer that is full is spilled while
//! its writer fills the next. A writer that finds no memory spills other buffers, and waits.

use crate::api::error::is_transient_or_offline;
use crate::handle::buffer::{Buffer, Pushed, Spilling};
use crate::handle::overflow::Overflow;
use crate::handle::pieces::Piece;
use crate::handle::place::Place;
use crate::transfer::memory::{MemoryPermit, MemoryPool, MemoryShare};
use crate::transfer::pacer::Pacer;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{BATCH_BYTES_MAX, CHUNK_BYTES_DEFAULT, KIB};
use parking_lot::Mutex;
use std::cmp::Reverse;
use std::path::PathBuf;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::time::Instant;

/// The first capacity of a buffer.
const BUFFER_BYTES_MIN: usize = 4 * KIB as usize;
/// The share holds at least this many full buffers: one is filled while three are sent, as in a put.
const BUFFERS_MIN: u64 = 4;
/// Spills that one waiting writer starts at a time.
const SPILLS_STARTED_MAX: usize = 16;
/// How long a writer waits before it looks again, if the memory is just passing to another writer.
const HANDOVER_PAUSE: Duration = Duration::from_millis(5);
/// Bytes that all commits gather into new chunks at a time: two chunks of the default size.
const GATHERED_BYTES_MAX: u64 = 2 * CHUNK_BYTES_DEFAULT;
/// Bytes of the large requests of all commits. Further commits upload their bytes instead.
const EMBEDDING_BYTES_MAX: u64 = 4 * BATCH_BYTES_MAX as u64;

/// The written bytes that are not committed yet, of all handles that have a clone of this. Beyond
/// a limit they are stored in the cluster, uncommitted, and writers wait for that.
///
/// Commits take up to 48 MiB more.
#[derive(Clone)]
pub struct DirtyBuffers(Arc<Shared>);

struct Shared {
    memory: MemoryShare,
    /// The capacity at which a buffer stops growing.
    buffer_bytes_max: usize,
    /// Oldest first. Dropped ones are removed now and then.
    buffers: Mutex<Vec<Weak<Buffer>>>,
    gathering: MemoryShare,
    embedding: MemoryShare,
    pacer: Arc<Pacer>,
    overflow: OnceLock<Arc<Overflow>>,
}

/// The buffer that a handle is filling.
#[derive(Default)]
pub(super) struct Filling {
    buffer: Option<Arc<Buffer>>,
    /// The previous buffer became full, so the next starts at the full size.
    is_streaming: bool,
}

impl DirtyBuffers {
    /// Adds two shares to `pool`: `dirty` with this many bytes, but at least 16 KiB, and `commit`.
    pub fn new(pool: &MemoryPool, bytes: u64) -> DirtyBuffers {
        let bytes = bytes.max(BUFFERS_MIN * BUFFER_BYTES_MIN as u64);
        let buffer_bytes = 1_u64 << (bytes / BUFFERS_MIN).ilog2();
        DirtyBuffers(Arc::new(Shared {
            memory: pool.add_share("dirty", bytes),
            buffer_bytes_max: buffer_bytes.min(CHUNK_BYTES_DEFAULT) as usize,
            buffers: Mutex::default(),
            gathering: pool.add_share("commit", GATHERED_BYTES_MAX),
            embedding: MemoryShare::new(EMBEDDING_BYTES_MAX),
            pacer: Arc::new(Pacer::new(bytes, None)),
            overflow: OnceLock::new(),
        }))
    }

    /// Keeps up to `bytes_max` of what the cluster refuses to take in a file without a name in `dir`, so
    /// that one handle's full quota stops no other. Only the first call has an effect.
    #[must_use]
    pub fn with_overflow(self, dir: PathBuf, bytes_max: u64) -> DirtyBuffers {
        (self.0.overflow).get_or_init(|| Arc::new(Overflow::new(dir, bytes_max)));
        self
    }

    /// Returns the bytes of memory in use now.
    pub fn used_bytes(&self) -> u64 {
        self.0.memory.stats().used_bytes
    }

    /// Returns the limit on the spills that are on the network.
    pub(super) fn pacer(&self) -> Arc<Pacer> {
        self.0.pacer.clone()
    }

    /// Waits until a commit may gather this many bytes, at most one chunk of the default size.
    pub(super) async fn admit_gathering(&self, bytes: u64) -> MemoryPermit {
        self.0.gathering.acquire(bytes).await
    }

    /// Returns the memory for a request with this many bytes, if it is free now.
    pub(super) fn try_embedding(&self, bytes: u64) -> Option<MemoryPermit> {
        self.0.embedding.try_acquire(bytes)
    }

    /// Copies at least one of the first bytes of `data` into a buffer, and returns where they are.
    ///
    /// # Errors
    /// That of a spill, if the memory is full and none succeeds.
    pub(super) async fn push(
        &self,
        place: &Arc<Place>,
        filling: &mut Filling,
        data: &[u8],
    ) -> Result<Piece<Arc<Buffer>>> {
        let bytes_max = self.0.buffer_bytes_max;
        let timeout = place.client.rpc.timeout();
        loop {
            let Some(source) = filling.buffer.clone() else {
                let capacity = if filling.is_streaming {
                    bytes_max
                } else {
                    data.len()
                        .next_power_of_two()
                        .clamp(BUFFER_BYTES_MIN, bytes_max)
                };
                let permit = self.acquire(capacity, timeout).await?;
                let overflow = self.0.overflow.get().cloned();
                let buffer = Buffer::new(place.clone(), &self.0.memory, permit, overflow);
                filling.buffer = Some(self.register(buffer));
                continue;
            };
            match source.push(data, bytes_max) {
                Pushed::Taken { at, len, is_full } => {
                    if is_full {
                        source.spill();
                        filling.buffer = None;
                        filling.is_streaming = true;
                    }
                    let len = len as u64;
                    return Ok(Piece { source, at, len });
                }
                Pushed::Needs(bytes) => source.grow(self.acquire(bytes, timeout).await?),
                Pushed::Sealed => *filling = Filling::default(),
            }
        }
    }

    fn register(&self, buffer: Buffer) -> Arc<Buffer> {
        let buffer = Arc::new(buffer);
        let mut buffers = self.0.buffers.lock();
        if buffers.len() == buffers.capacity() {
            buffers.retain(|buffer| buffer.strong_count() > 0);
            let live = buffers.len();
            buffers.reserve(live);
        }
        buffers.push(Arc::downgrade(&buffer));
        buffer
    }

    async fn acquire(&self, bytes: usize, timeout: Duration) -> Result<MemoryPermit> {
        tokio::select! {
            biased;
            permit = self.0.memory.acquire(bytes as u64) => Ok(permit),
            error = self.free_memory(timeout) => Err(error),
        }
    }

    /// Spills buffers for as long as it is polled. Returns an error once every buffer has failed,
    /// or the cluster has been unavailable for `timeout`.
    async fn free_memory(&self, timeout: Duration) -> Error {
        let started = Instant::now();
        let mut failed = Vec::new();
        let mut last_error = None;
        loop {
            let Some((buffer, spilling)) = self.start_spills(&failed) else {
                match last_error {
                    Some(error) => return error,
                    None => tokio::time::sleep(HANDOVER_PAUSE).await,
                }
                continue;
            };
            match spilling.wait().await {
                Err(error) if is_transient_or_offline(&error) && started.elapsed() >= timeout => {
                    return error;
                }
                Err(error) => {
                    failed.push(buffer);
                    last_error = Some(error);
                }
                // The memory may suffice now, which only the caller can tell.
                Ok(()) => tokio::task::yield_now().await,
            }
        }
    }

    /// Starts to spill the largest buffers until half of the memory is on its way, and returns the
    /// oldest spill. Small files thus stay in memory while a large one keeps the cluster busy.
    fn start_spills(&self, failed: &[Weak<Buffer>]) -> Option<(Weak<Buffer>, Spilling)> {
        let buffers = self.0.buffers.lock().clone();
        let mut oldest = None;
        let mut spilling_bytes = 0;
        let mut others = Vec::new();
        for weak in buffers {
            let has_failed = failed.iter().any(|other| other.ptr_eq(&weak));
            let Some(buffer) = weak.upgrade().filter(|_| !has_failed) else {
                continue;
            };
            match (buffer.memory_bytes(), buffer.spilling()) {
                (0, _) => {}
                (bytes, None) => others.push((bytes, buffer)),
                (bytes, Some(spilling)) => {
                    spilling_bytes += bytes;
                    oldest.get_or_insert((weak, spilling));
                }
            }
        }
        others.sort_by_key(|(bytes, _)| Reverse(*bytes));
        for (bytes, buffer) in others.into_iter().take(SPILLS_STARTED_MAX) {
            if spilling_bytes >= self.0.memory.limit_bytes() / 2 {
                break;
            }
            spilling_bytes += bytes;
            if let Some(spilling) = buffer.spill() {
                oldest.get_or_insert((Arc::downgrade(&buffer), spilling));
            }
        }
        oldest
    }
}

impl Filling {
    /// Seals the buffer, so that the next write starts a small one.
    pub(super) fn end(&mut self) {
        if let Some(buffer) = std::mem::take(self).buffer {
            buffer.seal();
        }
    }
}

impl std::fmt::Debug for DirtyBuffers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("DirtyBuffers").field(&self.0.memory).finish()
    }
}
