//! One share of the transfer memory: grants permits for bytes in the order of arrival, and reuses
//! large buffers, because the kernel zeroes each new page, which costs as much as hashing it.
//!
//! A permit is separate from its buffer. A connection to a dead node may keep a buffer until it times
//! out, and that must not stop other transfers.

use bytes::Bytes;
use dfs_core::limits::SMALL_CHUNK_BYTES_MAX;
use dfs_core::types::Redundancy;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The least memory for one upload. Smaller chunks would cost too many requests and
/// references. If a share is too small to give each upload this much, they take turns.
pub(super) const SHARE_BYTES_MIN: u64 = SMALL_CHUNK_BYTES_MAX;
/// The smallest buffer that is reused. The allocator already caches smaller ones.
const POOLED_BYTES_MIN: usize = 256 << 10;

/// A bound on bytes in memory: a share of a [`MemoryPool`](crate::MemoryPool), or a part of one.
/// Its clones count against the same bound.
#[derive(Clone)]
pub struct MemoryShare {
    state: Arc<ShareState>,
    /// The free bytes of each limit that applies: the narrowest first, the entire share last.
    limits: Arc<[Arc<Semaphore>]>,
    /// The size of the narrowest limit.
    limit_bytes: u64,
}

/// What all parts of a share have in common.
#[derive(Default)]
struct ShareState {
    limit_bytes: u64,
    used_bytes: AtomicU64,
    waiting: AtomicU64,
    members: AtomicU64,
    /// Buffers for reuse. Empty while the share has neither permits nor members.
    idle: Mutex<Vec<Vec<u8>>>,
}

/// The gauges of a share.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShareStats {
    /// The size of the share.
    pub limit_bytes: u64,
    /// The bytes of all its permits.
    pub used_bytes: u64,
    /// The requests that wait for a permit.
    pub waiting: u64,
}

/// Reserved memory. Dropping it returns the bytes to the share.
pub struct MemoryPermit {
    share: MemoryShare,
    bytes: u64,
    permits: Vec<OwnedSemaphorePermit>,
}

/// One of the uploads among which a share is divided equally.
pub(crate) struct ShareMember {
    share: MemoryShare,
    /// Its chunks do not shrink below this size.
    chunk_bytes_min: u64,
    /// The shortest chunk that its erasure code can have; 0 for replicas.
    pub(crate) coded_bytes_min: usize,
}

/// A buffer that returns to its share when it is dropped.
pub(crate) struct PooledBuffer {
    pub(crate) bytes: Vec<u8>,
    state: Arc<ShareState>,
}

/// Counts one waiting request until it is dropped.
struct Waiter<'a>(&'a ShareState);

impl MemoryShare {
    pub(crate) fn new(limit_bytes: u64) -> MemoryShare {
        let limit_bytes = limit_bytes.clamp(1, Semaphore::MAX_PERMITS as u64);
        MemoryShare {
            state: Arc::new(ShareState {
                limit_bytes,
                ..ShareState::default()
            }),
            limits: Arc::new([Arc::new(Semaphore::new(limit_bytes as usize))]),
            limit_bytes,
        }
    }

    /// Returns a part of this share, for one user or one transfer. Its permits count against both
    /// limits. A request that exceeds the part's limit does not queue in front of other parts.
    pub fn limited_to(&self, limit_bytes: u64) -> MemoryShare {
        let limit_bytes = limit_bytes.clamp(1, self.limit_bytes);
        let mut limits = vec![Arc::new(Semaphore::new(limit_bytes as usize))];
        limits.extend_from_slice(&self.limits);
        MemoryShare {
            state: self.state.clone(),
            limits: limits.into(),
            limit_bytes,
        }
    }

    /// Returns this part without the limits above it, so that it neither waits for other parts nor
    /// blocks them. Its permits still show in the gauges.
    pub(crate) fn without_outer_limits(&self) -> MemoryShare {
        MemoryShare {
            limits: Arc::new([self.limits[0].clone()]),
            ..self.clone()
        }
    }

    /// Returns the most bytes that this share, or this part of it, grants at a time.
    pub fn limit_bytes(&self) -> u64 {
        self.limit_bytes
    }

    /// Returns whether this value has a clone or a permit.
    pub fn is_referenced(&self) -> bool {
        Arc::strong_count(&self.limits) > 1
    }

    /// Returns the gauges of the entire share.
    pub fn stats(&self) -> ShareStats {
        ShareStats {
            limit_bytes: self.state.limit_bytes,
            used_bytes: self.state.used_bytes.load(Relaxed),
            waiting: self.state.waiting.load(Relaxed),
        }
    }

    /// Waits until `bytes` are free. A request above the limit waits for the entire limit.
    pub async fn acquire(&self, bytes: u64) -> MemoryPermit {
        let bytes = bytes.min(self.limit_bytes).min(u32::MAX.into());
        if let Some(permit) = self.try_acquire(bytes) {
            return permit;
        }
        self.state.waiting.fetch_add(1, Relaxed);
        let _waiter = Waiter(&self.state);
        let mut permits = Vec::new();
        for limit in self.limits.iter() {
            let permit = limit.clone().acquire_many_owned(bytes as u32).await;
            permits.push(permit.expect("the semaphore is never closed"));
        }
        self.grant(bytes, permits)
    }

    /// Returns a permit if `bytes` are free now.
    pub(crate) fn try_acquire(&self, bytes: u64) -> Option<MemoryPermit> {
        let count = u32::try_from(bytes).ok()?;
        let limits = self.limits.iter();
        let permits = limits.map(|limit| limit.clone().try_acquire_many_owned(count).ok());
        Some(self.grant(bytes, permits.collect::<Option<_>>()?))
    }

    fn grant(&self, bytes: u64, permits: Vec<OwnedSemaphorePermit>) -> MemoryPermit {
        self.state.used_bytes.fetch_add(bytes, Relaxed);
        MemoryPermit {
            share: self.clone(),
            bytes,
            permits,
        }
    }

    /// Counts an upload until the result is dropped.
    pub(crate) fn join(&self) -> ShareMember {
        self.state.members.fetch_add(1, Relaxed);
        ShareMember {
            share: self.clone(),
            chunk_bytes_min: SHARE_BYTES_MIN,
            coded_bytes_min: 0,
        }
    }

    /// Returns an empty buffer for `capacity` bytes, for which the caller holds a permit.
    pub(crate) fn buffer(&self, capacity: usize) -> PooledBuffer {
        let mut buffer = self.take_buffer(capacity);
        buffer.bytes.clear();
        buffer
    }

    /// Like [`MemoryShare::buffer`], but the buffer has `len` bytes, which may be those of another
    /// transfer. The caller must overwrite all of them.
    pub(crate) fn buffer_to_overwrite(&self, len: usize) -> PooledBuffer {
        let mut buffer = self.take_buffer(len);
        buffer.bytes.resize(len, 0);
        buffer
    }

    fn take_buffer(&self, capacity: usize) -> PooledBuffer {
        let bytes = if capacity < POOLED_BYTES_MIN {
            Vec::with_capacity(capacity)
        } else {
            // Few different sizes make reuse likely.
            self.state.reuse_or_allocate(capacity.next_power_of_two())
        };
        self.state.trim_idle();
        let state = self.state.clone();
        PooledBuffer { bytes, state }
    }
}

impl std::fmt::Debug for MemoryShare {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("MemoryShare").field(&self.stats()).finish()
    }
}

impl ShareState {
    /// Frees as many idle bytes as it allocates, so that reuse does not raise the peak.
    fn reuse_or_allocate(&self, capacity: usize) -> Vec<u8> {
        let mut idle = self.idle.lock();
        if let Some(at) = idle.iter().rposition(|idle| idle.capacity() == capacity) {
            return idle.swap_remove(at);
        }
        let mut freed = 0;
        while freed < capacity
            && let Some(other) = idle.pop()
        {
            freed += other.capacity();
        }
        Vec::with_capacity(capacity)
    }

    /// Frees the idle buffers that do not fit beside the permits, or all if the share is unused.
    fn trim_idle(&self) {
        let mut idle = self.idle.lock();
        if self.is_unused() {
            idle.clear();
        }
        let mut bytes = self.used_bytes.load(Relaxed);
        idle.retain(|buffer| {
            bytes += buffer.capacity() as u64;
            bytes <= self.limit_bytes
        });
    }

    fn is_unused(&self) -> bool {
        self.used_bytes.load(Relaxed) == 0 && self.members.load(Relaxed) == 0
    }
}

impl MemoryPermit {
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Adds another permit of the same share, for a buffer that grows.
    pub(crate) fn merge(&mut self, mut other: MemoryPermit) {
        self.bytes += std::mem::take(&mut other.bytes);
        self.permits.append(&mut other.permits);
    }
}

impl Drop for MemoryPermit {
    fn drop(&mut self) {
        self.share.state.used_bytes.fetch_sub(self.bytes, Relaxed);
        self.share.state.trim_idle();
    }
}

impl ShareMember {
    /// Keeps the chunks of this upload from shrinking below `bytes`.
    pub(crate) fn at_least(mut self, bytes: u64) -> ShareMember {
        self.chunk_bytes_min = self.chunk_bytes_min.max(bytes);
        self
    }

    /// Notes the redundancy of this upload, which decides where a slow body may be cut.
    pub(crate) fn coded_with(mut self, redundancy: Redundancy) -> ShareMember {
        self.coded_bytes_min = redundancy.coded_bytes_min() as usize;
        self
    }

    /// Returns `chunk_bytes`, halved until it fits this upload's part of the share. A chunk must be
    /// in memory as a whole before it is sent, because its hash selects its owners.
    pub(crate) fn chunk_bytes(&self, mut chunk_bytes: u64) -> u64 {
        let state = &self.share.state;
        let mut fair_bytes = state.limit_bytes / state.members.load(Relaxed);
        if self.share.limit_bytes < state.limit_bytes {
            // Half, so that one chunk arrives while another is sent.
            fair_bytes = fair_bytes.min(self.share.limit_bytes / 2);
        }
        while chunk_bytes > fair_bytes && chunk_bytes / 2 >= self.chunk_bytes_min {
            chunk_bytes /= 2;
        }
        chunk_bytes
    }
}

impl Drop for ShareMember {
    fn drop(&mut self) {
        self.share.state.members.fetch_sub(1, Relaxed);
        self.share.state.trim_idle();
    }
}

impl PooledBuffer {
    /// Returns the bytes. The buffer is reused once the last reference to them is dropped.
    pub(crate) fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for PooledBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for PooledBuffer {
    fn drop(&mut self) {
        let mut idle = self.state.idle.lock();
        if self.bytes.capacity() >= POOLED_BYTES_MIN && !self.state.is_unused() {
            idle.push(std::mem::take(&mut self.bytes));
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.waiting.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
impl MemoryShare {
    pub(super) fn idle_bytes(&self) -> u64 {
        let idle = self.state.idle.lock();
        idle.iter().map(|buffer| buffer.capacity() as u64).sum()
    }
}
