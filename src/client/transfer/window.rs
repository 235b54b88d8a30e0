//! Limits the bytes in flight, and so the memory, of a transfer, and optionally its bandwidth. One
//! window is shared by all files of the transfer.

use crate::transfer::buffers::BufferPool;
use crate::transfer::gate::Gate;
use crate::transfer::rate::RateLimit;
use dfs_core::limits::{KIB, MIB};
use std::sync::Arc;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Bytes per semaphore permit, so that large windows fit in the permit count.
const PERMIT_BYTES: u64 = 1_024;

/// A budget of bytes. A transfer acquires a permit before it loads data, and releases it when it
/// drops the data.
pub(crate) struct Window {
    units: u32,
    free: Semaphore,
    rate: Option<RateLimit>,
    /// Admits those of these bytes that are on the network.
    pub(crate) gate: Gate,
    /// The buffers that hold these bytes.
    pub(crate) buffers: Arc<BufferPool>,
}

impl Window {
    /// Creates a budget of `bytes`, at least one permit.
    pub(crate) fn new(bytes: u64) -> Self {
        let units = u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX >> 3);
        let units = units.clamp(1, u32::MAX >> 3);
        Window {
            units,
            free: Semaphore::new(units as usize),
            rate: None,
            gate: Gate::new(u64::from(units) * PERMIT_BYTES),
            buffers: Arc::default(),
        }
    }

    /// Limits the bandwidth to this many bytes per second; `None`: unlimited.
    pub(crate) fn with_rate(mut self, bytes_per_second: Option<u64>) -> Self {
        self.rate = bytes_per_second.map(RateLimit::new);
        self
    }

    /// Waits until the bandwidth limit allows `bytes` more. A stream calls this for each piece.
    pub(crate) async fn throttle(&self, bytes: u64) {
        if let Some(rate) = &self.rate {
            rate.acquire(bytes).await;
        }
    }

    /// Returns how many bytes a stream moves at a time: the granularity of progress, throttling and
    /// stall detection.
    pub(crate) fn piece_bytes(&self) -> usize {
        let rate = self.rate.as_ref();
        let bytes = rate.map_or(MIB, |rate| rate.bytes_per_second / PIECES_PER_SECOND);
        bytes.clamp(KIB, MIB) as usize
    }

    /// Returns how many bytes a download may request at once; `None`: the bandwidth is unlimited.
    pub(crate) fn burst_bytes(&self) -> Option<u64> {
        let rate = self.rate.as_ref()?;
        Some(rate.bytes_per_second.div_ceil(BURSTS_PER_SECOND))
    }

    /// Waits until `bytes` are available. A request larger than the window waits for the whole
    /// window.
    pub(crate) async fn acquire(&self, bytes: u64) -> SemaphorePermit<'_> {
        let units = u32::try_from(bytes.div_ceil(PERMIT_BYTES)).unwrap_or(u32::MAX);
        let permit = self.free.acquire_many(units.min(self.units)).await;
        permit.expect("the window's semaphore is never closed")
    }

    /// Returns how many chunks of size `bytes` of one file to transfer concurrently: as many as
    /// fit, at least one, and no more than saturate the network. Concurrent chunks share the
    /// bandwidth and finish together, so each extra one must be sent again after an interruption.
    pub(crate) fn chunk_concurrency(&self, bytes: u64) -> usize {
        let units = bytes.div_ceil(PERMIT_BYTES).max(1);
        let fit = usize::try_from(u64::from(self.units) / units).unwrap_or(usize::MAX);
        let saturation_bytes = match &self.rate {
            Some(rate) => rate.bytes_per_second.min(SATURATION_BYTES),
            None => SATURATION_BYTES,
        };
        let useful = usize::try_from(saturation_bytes / bytes.max(1)).unwrap_or(usize::MAX);
        fit.min(useful.max(CONCURRENT_CHUNKS_MIN))
            .clamp(1, CONCURRENT_CHUNKS_MAX)
    }
}

/// Bytes of one file in flight that saturate any network: as much as one connection accepts at a
/// time.
const SATURATION_BYTES: u64 = 48 << 20;
/// One chunk being transmitted, one being synced and one being read.
const CONCURRENT_CHUNKS_MIN: usize = 3;

/// Under a bandwidth limit, pieces are so small that this many streams each move one per second.
/// A stream that pauses for long would be taken for stalled.
const PIECES_PER_SECOND: u64 = 64;
/// Under a bandwidth limit, a download sends this many requests per second, each after a round trip.
const BURSTS_PER_SECOND: u64 = 4;

/// Maximum chunks of one file in flight, however small, because each uses a stream.
const CONCURRENT_CHUNKS_MAX: usize = 64;

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[test]
    fn never_holds_more_than_its_bytes() {
        let window = Window::new(10 * PERMIT_BYTES);
        let first = window.acquire(6 * PERMIT_BYTES).now_or_never().unwrap();
        assert!(window.acquire(5 * PERMIT_BYTES).now_or_never().is_none());
        drop(first);
        assert!(window.acquire(5 * PERMIT_BYTES).now_or_never().is_some());
    }

    #[test]
    fn chunk_larger_than_the_window_is_admitted_alone() {
        let window = Window::new(PERMIT_BYTES);
        let all = window.acquire(100 * PERMIT_BYTES).now_or_never().unwrap();
        assert!(window.acquire(1).now_or_never().is_none());
        drop(all);
        assert_eq!(window.chunk_concurrency(100 * PERMIT_BYTES), 1);
        let window = Window::new(128 << 20);
        assert_eq!(window.chunk_concurrency(16 << 20), 3);
        assert_eq!(window.chunk_concurrency(64 << 20), 2);
        assert_eq!(window.chunk_concurrency(4 << 20), 12);
        assert_eq!(window.chunk_concurrency(1), CONCURRENT_CHUNKS_MAX);
    }
}
