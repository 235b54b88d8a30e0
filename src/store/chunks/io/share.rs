//! Divides the time of one disk between clients and background work.
//!
//! Background work takes a **turn** for each run that it reads or writes. While clients use the disk,
//! a pause follows each turn. Otherwise the turns follow each other at once, one at a time if the disk
//! seeks. Clients never wait here, and turns are granted in order, so nothing starves.

use dfs_core::limits::MIB;
use dfs_env::Clock;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::MutexGuard;

/// The disk counts as contended for this long after a client's request. One client that reads from
/// dozens of disks returns to each within this time.
const CONTENDED_FOR: Duration = Duration::from_millis(500);
/// The pause is this multiple of the turn. Clients need more than half of the disk's time to keep half
/// of their rate, because a short read waits for the rest of a long run.
const PAUSE_FACTOR: u32 = 4;
/// What a hard disk needs for a turn: two seeks, and the transfer at 160 MiB/s. A turn that takes longer
/// has waited for clients, which counts as part of its pause.
const SEEK_TIME: Duration = Duration::from_millis(16);
const TRANSFER_BYTES_PER_MS: u64 = 160 * MIB / 1_000;
/// Shorter pauses are added up, because timers round them up to a millisecond.
const PAUSE_MIN: Duration = Duration::from_millis(4);

pub(crate) struct DiskShare {
    clock: Arc<dyn Clock>,
    seeks: bool,
    contended_until: Mutex<Duration>,
    /// The end of the pause. Locked during a turn.
    resume_at: tokio::sync::Mutex<Duration>,
}

/// The right to use the disk for one run. It ends when it is dropped.
pub(crate) struct Turn<'a> {
    clock: &'a dyn Clock,
    began: Duration,
    /// The most of its duration that counts as its own work.
    work_max: Duration,
    /// `None` if it delays no other turn.
    resume_at: Option<MutexGuard<'a, Duration>>,
}

impl DiskShare {
    pub fn new(clock: Arc<dyn Clock>, seeks: bool) -> DiskShare {
        DiskShare {
            clock,
            seeks,
            contended_until: Mutex::default(),
            resume_at: Default::default(),
        }
    }

    /// Records that a client uses the disk.
    pub fn record_client(&self) {
        *self.contended_until.lock() = self.clock.now() + CONTENDED_FOR;
    }

    /// Waits for a turn that transfers up to `bytes`. The caller must hold neither another turn nor the lock
    /// `appending`, and must wait for nothing but this disk during the turn.
    pub async fn turn(&self, bytes: u64) -> Turn<'_> {
        if !self.seeks && !self.is_contended() {
            return self.begin(bytes, None);
        }
        let mut resume_at = self.resume_at.lock().await;
        let pause = resume_at.saturating_sub(self.clock.now());
        if !self.is_contended() {
            *resume_at = Duration::ZERO;
        } else if pause >= PAUSE_MIN {
            tokio::time::sleep(pause).await;
        }
        self.begin(bytes, Some(resume_at))
    }

    /// Admits a client's request at once, and background work in its turn.
    pub async fn admit(&self, is_background: bool, bytes: u64) -> Turn<'_> {
        if is_background {
            return self.turn(bytes).await;
        }
        self.record_client();
        self.begin(bytes, None)
    }

    fn is_contended(&self) -> bool {
        self.clock.now() < *self.contended_until.lock()
    }

    fn begin<'a>(&'a self, bytes: u64, resume_at: Option<MutexGuard<'a, Duration>>) -> Turn<'a> {
        Turn {
            clock: &*self.clock,
            began: self.clock.now(),
            work_max: SEEK_TIME + Duration::from_millis(bytes / TRANSFER_BYTES_PER_MS),
            resume_at,
        }
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        if let Some(resume_at) = self.resume_at.as_deref_mut() {
            let took = self.clock.now().saturating_sub(self.began);
            let work = took.min(self.work_max);
            *resume_at = self.began.max(*resume_at) + work + work * PAUSE_FACTOR;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;
    use tokio::time::{Instant, sleep};

    /// Returns the milliseconds that 11 concurrent runs of 4 MiB and this duration take.
    async fn total_ms(seeks: bool, has_clients: bool, run_ms: u64) -> u128 {
        let share = &DiskShare::new(dfs_env::sim::env(1).0.clock, seeks);
        let began = Instant::now();
        let use_disk = move || has_clients.then(|| share.record_client());
        use_disk();
        let runs = (0..11).map(|_| async move {
            let _turn = share.turn(4 * MIB).await;
            sleep(Duration::from_millis(run_ms)).await;
            use_disk();
        });
        join_all(runs).await;
        began.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn background_work_pauses_only_for_clients_and_never_for_long() {
        assert_eq!(total_ms(false, false, 30).await, 30);
        assert_eq!(total_ms(true, false, 30).await, 11 * 30);
        for seeks in [false, true] {
            assert_eq!(total_ms(seeks, true, 30).await, 11 * 30 + 10 * 120);
            // Of a longer run, 41 ms are its own.
            assert_eq!(total_ms(seeks, true, 100).await, 10 * 5 * 41 + 100);
            assert_eq!(total_ms(seeks, true, 400).await, 11 * 400);
        }
    }
}
