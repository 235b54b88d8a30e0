//! Limits the bandwidth of a transfer (`--bwlimit`).

use dfs_core::token_bucket::TokenBucket;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How much unused time may be made up for later. Without any, each late wakeup of the timer would
/// lower the rate.
const BURST: Duration = Duration::from_millis(50);

/// A token bucket that all streams of a transfer share, in the order in which they ask.
pub(crate) struct RateLimit {
    pub(crate) bytes_per_second: u64,
    bucket: Mutex<TokenBucket<Instant>>,
}

impl RateLimit {
    /// Creates a limit; 0 counts as 1.
    pub(crate) fn new(bytes_per_second: u64) -> RateLimit {
        RateLimit {
            bytes_per_second: bytes_per_second.max(1),
            bucket: Mutex::new(
                TokenBucket::per_second(bytes_per_second)
                    .with_burst(BURST)
                    .emptied(Instant::now()),
            ),
        }
    }

    /// Waits until `bytes` more may be transferred.
    pub(crate) async fn acquire(&self, bytes: u64) {
        let now = Instant::now();
        let delay = self.bucket.lock().take(bytes, now);
        if !delay.is_zero() {
            tokio::time::sleep_until(now + delay).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn concurrent_streams_share_the_rate_and_idle_time_is_not_saved_up() {
        let limit = RateLimit::new(1_000);
        tokio::time::advance(Duration::from_secs(60)).await;
        let started = Instant::now();
        let stream = async || {
            for _ in 0..100 {
                limit.acquire(20).await;
            }
        };
        tokio::join!(stream(), stream());
        let millis = started.elapsed().as_millis();
        assert!((3_900..=4_010).contains(&millis), "{millis}");
    }
}
