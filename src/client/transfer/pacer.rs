//! Paces a transfer on the network: its bandwidth limit, and how many chunks it has in flight. All
//! files of the transfer share one pacer.

use crate::transfer::gate::Gate;
use dfs_core::limits::{KIB, MIB};
use dfs_core::token_bucket::TokenBucket;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How much unused time may be made up for later. Without any, each late wakeup of the timer would
/// lower the rate.
const BURST: Duration = Duration::from_millis(50);

/// Bytes of one file in flight that saturate any network: as much as one connection accepts at a
/// time.
const SATURATION_BYTES: u64 = 48 << 20;
/// One chunk being transmitted, one being synced and one being read.
const CONCURRENT_CHUNKS_MIN: u64 = 3;

/// Under a bandwidth limit, pieces are so small that this many streams each move one per second.
/// A stream that pauses for long would be taken for stalled.
const PIECES_PER_SECOND: u64 = 64;
/// Under a bandwidth limit, a download sends this many requests per second, each after a round trip.
const BURSTS_PER_SECOND: u64 = 4;

/// Maximum chunks of one file in flight, however small, because each uses a stream.
const CONCURRENT_CHUNKS_MAX: usize = 64;

/// The network limits of one transfer. Its memory comes from the client's pool.
pub struct Pacer {
    window_bytes: u64,
    bytes_per_second: Option<u64>,
    /// Enforces that rate. All streams share it, in the order in which they ask.
    bucket: Option<Mutex<TokenBucket<Instant>>>,
    /// Admits the bytes that are on the network.
    pub(crate) gate: Gate,
}

impl Pacer {
    /// Creates a pacer for at most `window_bytes` in flight. `None`: the bandwidth is unlimited.
    pub fn new(window_bytes: u64, bytes_per_second: Option<u64>) -> Pacer {
        let bytes_per_second = bytes_per_second.map(|rate| rate.max(1));
        let bucket = bytes_per_second.map(|rate| TokenBucket::per_second(rate).with_burst(BURST));
        Pacer {
            window_bytes,
            bytes_per_second,
            bucket: bucket.map(|bucket| Mutex::new(bucket.emptied(Instant::now()))),
            gate: Gate::new(window_bytes),
        }
    }

    /// Waits until the bandwidth limit allows `bytes` more. A stream calls this for each piece.
    pub async fn throttle(&self, bytes: u64) {
        if let Some(bucket) = &self.bucket {
            let now = Instant::now();
            let delay = bucket.lock().take(bytes, now);
            if !delay.is_zero() {
                tokio::time::sleep_until(now + delay).await;
            }
        }
    }

    /// Returns how many bytes a stream moves at a time: the granularity of progress, throttling and
    /// stall detection.
    pub(crate) fn piece_bytes(&self) -> usize {
        let rate = self.bytes_per_second;
        let bytes = rate.map_or(MIB, |rate| rate / PIECES_PER_SECOND);
        bytes.clamp(KIB, MIB) as usize
    }

    /// Returns how many bytes a download may request at once; `None`: the bandwidth is unlimited.
    pub fn burst_bytes(&self) -> Option<u64> {
        let rate = self.bytes_per_second?;
        Some(rate.div_ceil(BURSTS_PER_SECOND))
    }

    /// Returns how many bytes of a file with chunks of this size to transfer at a time: no more than
    /// saturate the network. Concurrent chunks share the bandwidth and finish together, so each extra
    /// one must be sent again after an interruption.
    pub(crate) fn bytes_in_flight(&self, chunk_bytes: u64) -> u64 {
        let saturation_bytes = match self.bytes_per_second {
            Some(rate) => rate.min(SATURATION_BYTES),
            None => SATURATION_BYTES,
        };
        let useful_bytes = saturation_bytes.max(chunk_bytes.saturating_mul(CONCURRENT_CHUNKS_MIN));
        useful_bytes.min(self.window_bytes)
    }

    /// Returns [`Pacer::bytes_in_flight`] as a number of chunks, at least one.
    pub(crate) fn chunk_concurrency(&self, chunk_bytes: u64) -> usize {
        let chunks = self.bytes_in_flight(chunk_bytes) / chunk_bytes.max(1);
        (chunks as usize).clamp(1, CONCURRENT_CHUNKS_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_streams_share_the_rate_and_idle_time_is_not_saved_up() {
        let pacer = Pacer::new(MIB, Some(1_000));
        tokio::time::advance(Duration::from_secs(60)).await;
        let started = Instant::now();
        let stream = async || {
            for _ in 0..100 {
                pacer.throttle(20).await;
            }
        };
        tokio::join!(stream(), stream());
        let millis = started.elapsed().as_millis();
        assert!((3_900..=4_010).contains(&millis), "{millis}");
    }

    #[test]
    fn concurrency_follows_the_window_and_the_chunk_size() {
        assert_eq!(Pacer::new(KIB, None).chunk_concurrency(MIB), 1);
        let pacer = Pacer::new(128 * MIB, None);
        assert_eq!(pacer.chunk_concurrency(16 * MIB), 3);
        assert_eq!(pacer.chunk_concurrency(64 * MIB), 2);
        assert_eq!(pacer.chunk_concurrency(4 * MIB), 12);
        assert_eq!(pacer.chunk_concurrency(1), CONCURRENT_CHUNKS_MAX);
    }
}
