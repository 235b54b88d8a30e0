//! Limits the bytes that a transfer has on the network to what its link carries in about half a
//! minute. Part of the pacer.
//!
//! Concurrent chunks share the link and finish together. At 1 Mbit/s a full window would take 18
//! minutes, which is longer than a proof lasts. It would also fill the connection's send buffer, and
//! control requests would wait for space in it.

use dfs_core::limits::{CHUNK_BYTES_DEFAULT, KIB};
use parking_lot::Mutex;
use std::time::Duration;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::Instant;

/// The smallest limit, and the most that one transmission counts: one chunk is always admitted.
const LIMIT_KIB_MIN: usize = (CHUNK_BYTES_DEFAULT / KIB) as usize;
/// The limit before any measurement. It saturates any network, fits the send buffer, and takes less
/// than half the lifetime of a proof at 1 Mbit/s.
const INITIAL_LIMIT_KIB: usize = 3 * LIMIT_KIB_MIN;
/// A transmission that ends within this time raises the limit by its size.
const FAST: Duration = Duration::from_secs(10);
/// A transmission that takes longer lowers the limit by its size.
const SLOW: Duration = Duration::from_secs(30);

/// A limit on the bytes in transmission that follows the measured rate.
pub(crate) struct Gate {
    /// In KiB.
    free: Semaphore,
    limit_kib: Mutex<usize>,
    limit_kib_max: usize,
}

/// Bytes in transmission. Dropping it ends the transmission.
pub(crate) struct Transmission<'a> {
    gate: &'a Gate,
    permit: SemaphorePermit<'a>,
    started: Instant,
}

impl Gate {
    /// Creates a gate whose limit may grow to `bytes_max`.
    pub(crate) fn new(bytes_max: u64) -> Gate {
        Gate {
            free: Semaphore::new(INITIAL_LIMIT_KIB),
            limit_kib: Mutex::new(INITIAL_LIMIT_KIB),
            limit_kib_max: ((bytes_max / KIB) as usize).max(INITIAL_LIMIT_KIB),
        }
    }

    /// Waits until `bytes` more may be transmitted.
    pub(crate) async fn admit(&self, bytes: u64) -> Transmission<'_> {
        let kib = bytes.div_ceil(KIB).min(LIMIT_KIB_MIN as u64) as u32;
        let permit = self.free.acquire_many(kib).await;
        Transmission {
            gate: self,
            permit: permit.expect("the gate's semaphore is never closed"),
            started: Instant::now(),
        }
    }
}

impl Drop for Transmission<'_> {
    fn drop(&mut self) {
        let took = self.started.elapsed();
        let kib = self.permit.num_permits();
        let mut limit_kib = self.gate.limit_kib.lock();
        if took < FAST {
            let more = kib.min(self.gate.limit_kib_max - *limit_kib);
            *limit_kib += more;
            self.gate.free.add_permits(more);
        } else if took > SLOW {
            let less = kib.min(*limit_kib - LIMIT_KIB_MIN);
            *limit_kib -= less;
            if let Some(removed) = self.permit.split(less) {
                removed.forget();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::limits::WINDOW_BYTES_DEFAULT;
    use futures::FutureExt;

    /// Transmits as many chunks at once as the gate admits, five times over. Returns their numbers.
    async fn chunks_at_once(gate: &Gate, bytes_per_second: u64) -> Vec<usize> {
        let mut counts = Vec::new();
        for _ in 0..5 {
            let admit = || gate.admit(CHUNK_BYTES_DEFAULT).now_or_never();
            let admitted: Vec<_> = std::iter::from_fn(admit).collect();
            let bytes = admitted.len() as u64 * CHUNK_BYTES_DEFAULT;
            tokio::time::advance(Duration::from_secs(bytes / bytes_per_second)).await;
            counts.push(admitted.len());
        }
        counts
    }

    #[tokio::test(start_paused = true)]
    async fn the_chunks_in_flight_follow_the_rate_of_the_link() {
        let gate = Gate::new(WINDOW_BYTES_DEFAULT);
        assert_eq!(chunks_at_once(&gate, 125_000).await, [3, 1, 1, 1, 1]);
        assert_eq!(chunks_at_once(&gate, 4_000_000).await, [1, 2, 4, 4, 4]);
        assert_eq!(chunks_at_once(&gate, 1 << 30).await, [4, 8, 8, 8, 8]);
        assert_eq!(chunks_at_once(&gate, 125_000).await, [8, 1, 1, 1, 1]);
        assert!(gate.admit(u64::MAX).now_or_never().is_some());
    }
}
