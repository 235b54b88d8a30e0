//! The memory that all streamed uploads and reads of a client share, however many there are.
//!
//! A chunk must be in memory as a whole before it is sent, because its hash selects its owners. So
//! the more uploads there are, the smaller their chunks: each gets an equal share of the budget.

use bytes::Bytes;
use dfs_core::limits::{MIB, PACK_CHUNK_BYTES_MAX};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};

/// Bytes of chunks that are being received, sent or staged: four of the default size, which keeps a
/// single upload at full speed.
const UPLOAD_BYTES: u64 = 64 * MIB;
/// Chunks that all uploads send at a time. Each takes buffers on the nodes that store it.
const SENDS_MAX: usize = 16;
/// Bytes that all reads have fetched ahead of their consumers.
const READ_AHEAD_BYTES: u64 = 64 * MIB;
/// The smallest share of an upload. Smaller chunks would go into packs, which are not made for bulk
/// data. If the budget has too few such shares, uploads take turns.
const SHARE_BYTES_MIN: u64 = PACK_CHUNK_BYTES_MAX;

/// The two budgets. They are separate, so that a read that feeds an upload cannot block it.
pub(crate) struct StreamBudget {
    upload_bytes: u64,
    /// In bytes; granted in the order of arrival.
    for_uploads: Semaphore,
    sends: Semaphore,
    /// Uploads in progress, and the chunks of theirs that wait for memory.
    uploads: AtomicU64,
    waiting: AtomicU64,
    /// Buffers for reuse, because the kernel zeroes each new page. Empty without uploads.
    idle: Mutex<Vec<Vec<u8>>>,
    for_reads: Arc<Semaphore>,
}

/// The most of the budget that one access key may hold, if its user has a rate limit: what it can
/// send in a second. Chunks that wait for that limit would otherwise hold all of it.
pub(crate) struct Allowance {
    bytes: u64,
    free: Arc<Semaphore>,
}

/// One upload's membership in the budget.
pub(crate) struct Share<'a>(&'a Arc<StreamBudget>, Option<&'a Allowance>);

/// The buffer of one chunk. It is reused once the last reference to its bytes is dropped.
pub(crate) struct ChunkBuffer {
    pub(crate) bytes: Vec<u8>,
    budget: Arc<StreamBudget>,
    _allowance: Option<OwnedSemaphorePermit>,
}

/// Counts one waiter until it is dropped.
struct Waiter<'a>(&'a AtomicU64);

impl Default for StreamBudget {
    fn default() -> Self {
        StreamBudget::new(UPLOAD_BYTES, READ_AHEAD_BYTES)
    }
}

impl StreamBudget {
    pub(crate) fn new(upload_bytes: u64, read_ahead_bytes: u64) -> StreamBudget {
        StreamBudget {
            upload_bytes,
            for_uploads: Semaphore::new(upload_bytes as usize),
            sends: Semaphore::new(SENDS_MAX),
            uploads: AtomicU64::new(0),
            waiting: AtomicU64::new(0),
            idle: Mutex::default(),
            for_reads: Arc::new(Semaphore::new(read_ahead_bytes as usize)),
        }
    }

    /// Counts an upload until the result is dropped.
    pub(crate) fn join<'a>(self: &'a Arc<Self>, allowance: Option<&'a Allowance>) -> Share<'a> {
        self.uploads.fetch_add(1, Ordering::Relaxed);
        Share(self, allowance)
    }

    /// Takes memory for a read, if it is free now. A read never waits for it.
    pub(crate) fn try_read_ahead(&self, bytes: u64) -> Option<OwnedSemaphorePermit> {
        let bytes = u32::try_from(bytes).ok()?;
        self.for_reads.clone().try_acquire_many_owned(bytes).ok()
    }

    /// Returns an empty buffer. Before it allocates one, it frees as many idle bytes, so the idle
    /// buffers and those in use together stay within the budget.
    fn buffer(&self, capacity: usize) -> Vec<u8> {
        let mut idle = self.idle.lock();
        if let Some(at) = idle.iter().position(|idle| idle.capacity() == capacity) {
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
}

impl Allowance {
    /// Returns `None` for a rate of 0, which means no limit.
    pub(crate) fn for_rate(bytes_per_second: u64) -> Option<Allowance> {
        let bytes = bytes_per_second.clamp(SHARE_BYTES_MIN, UPLOAD_BYTES);
        let free = Arc::new(Semaphore::new(bytes as usize));
        (bytes_per_second > 0).then_some(Allowance { bytes, free })
    }

    async fn acquire(&self, bytes: u64) -> OwnedSemaphorePermit {
        let bytes = bytes.min(self.bytes) as u32;
        let permit = self.free.clone().acquire_many_owned(bytes).await;
        permit.expect("the semaphore is never closed")
    }
}

impl<'a> Share<'a> {
    /// Returns the size at whose multiples the upload should cut its content now: `chunk_bytes`,
    /// halved until it fits the share.
    pub(crate) fn chunk_bytes(&self, mut chunk_bytes: u64) -> u64 {
        let share = self.0.upload_bytes / self.0.uploads.load(Ordering::Relaxed);
        // Half, so that one chunk arrives while another is sent.
        let share = self.1.map_or(share, |own| share.min(own.bytes / 2));
        while chunk_bytes > share && chunk_bytes / 2 >= SHARE_BYTES_MIN {
            chunk_bytes /= 2;
        }
        chunk_bytes
    }

    /// Waits for the memory of a chunk of at most `bytes`. The permit is separate from the buffer,
    /// which a connection to a dead node may keep until it times out.
    pub(crate) async fn acquire(&self, bytes: u64) -> (ChunkBuffer, SemaphorePermit<'a>) {
        let budget: &'a Arc<StreamBudget> = self.0;
        // Few different sizes make reuse likely.
        let capacity = bytes.next_power_of_two();
        let charged = capacity.min(budget.upload_bytes) as u32;
        let _waiter = Waiter::new(&budget.waiting);
        let allowance = match self.1 {
            Some(allowance) => Some(allowance.acquire(capacity).await),
            None => None,
        };
        let permit = budget.for_uploads.acquire_many(charged).await;
        let permit = permit.expect("the semaphore is never closed");
        let buffer = ChunkBuffer {
            bytes: budget.buffer(capacity as usize),
            budget: budget.clone(),
            _allowance: allowance,
        };
        (buffer, permit)
    }

    /// Waits until one more chunk may be sent.
    pub(crate) async fn admit_send(&self) -> SemaphorePermit<'_> {
        let permit = self.0.sends.acquire().await;
        permit.expect("the semaphore is never closed")
    }

    /// Returns whether any upload waits for memory.
    pub(crate) fn is_contended(&self) -> bool {
        self.0.waiting.load(Ordering::Relaxed) > 0
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        if self.0.uploads.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.0.idle.lock().clear();
        }
    }
}

impl ChunkBuffer {
    pub(crate) fn freeze(self) -> Bytes {
        Bytes::from_owner(self)
    }
}

impl AsRef<[u8]> for ChunkBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for ChunkBuffer {
    fn drop(&mut self) {
        let mut idle = self.budget.idle.lock();
        if self.budget.uploads.load(Ordering::Relaxed) > 0 {
            self.bytes.clear();
            idle.push(std::mem::take(&mut self.bytes));
        }
    }
}

impl<'a> Waiter<'a> {
    fn new(count: &'a AtomicU64) -> Waiter<'a> {
        count.fetch_add(1, Ordering::Relaxed);
        Waiter(count)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn chunks_shrink_with_the_number_of_uploads() {
        let budget = Arc::new(StreamBudget::default());
        for (uploads, mib) in [(1, 16), (4, 16), (5, 8), (64, 1), (1_000, 1)] {
            let shares: Vec<Share> = (0..uploads).map(|_| budget.join(None)).collect();
            assert_eq!(shares[0].chunk_bytes(16 * MIB), mib * MIB, "{uploads}");
            assert_eq!(shares[0].chunk_bytes(4_096), 4_096);
        }
    }

    #[tokio::test]
    async fn a_rate_limited_key_leaves_the_budget_to_others() {
        let budget = Arc::new(StreamBudget::default());
        let allowance = Allowance::for_rate(4 * MIB);
        let (limited, other) = (budget.join(allowance.as_ref()), budget.join(None));
        let bytes = limited.chunk_bytes(16 * MIB);
        let held = Vec::from_iter(std::iter::from_fn(|| limited.acquire(bytes).now_or_never()));
        assert_eq!((bytes, held.len()), (2 * MIB, 2));
        assert!(other.acquire(32 * MIB).now_or_never().is_some());
        assert!(Allowance::for_rate(0).is_none());
    }

    #[tokio::test]
    async fn idle_buffers_stay_within_the_budget_and_go_with_the_last_upload() {
        let budget = Arc::new(StreamBudget::new(4 * MIB, 0));
        let idle_bytes = || -> usize { budget.idle.lock().iter().map(Vec::capacity).sum() };
        let share = budget.join(None);
        for bytes in [MIB, 4 * MIB, 2 * MIB - 1, MIB] {
            let mut held = Vec::new();
            for _ in 0..4 * MIB / bytes {
                held.push(share.acquire(bytes).await);
            }
            assert_eq!(idle_bytes(), 0);
            drop(held);
            assert_eq!(idle_bytes() as u64, 4 * MIB);
        }
        drop(share);
        assert_eq!(idle_bytes(), 0);
    }
}
