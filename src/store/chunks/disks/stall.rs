//! `DiskMonitor`: tells a disk that makes no progress from one that is busy or slow, and fails
//! requests quickly while it hangs. `watched` counts the operations. `node` takes the samples and
//! declares the disk hung, because that also depends on the disks of other nodes.

use dfs_core::error::{Error, Result};
use parking_lot::Mutex;
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// A shorter stall is never unusual. It leaves time for a failover within 3 s.
const UNUSUAL_AFTER_MIN: Duration = Duration::from_millis(1_200);
/// A longer stall is always unusual: a chunk write times out by then.
const UNUSUAL_AFTER_MAX: Duration = Duration::from_secs(10);
/// Between the two, a stall is unusual at this multiple of the longest recent one.
const UNUSUAL_FACTOR: u32 = 3;
/// The longest recent stall is forgotten at one second in this many.
const FORGET_DIVISOR: u32 = 100;

/// Operations that stall independently. A frozen file system still reads, and the page cache of a
/// hung device still takes writes.
#[derive(Clone, Copy)]
pub(super) enum OpClass {
    Read,
    Write,
    Sync,
}

/// For how long a disk has had operations in flight without completing one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stall {
    /// Zero if the disk is idle or makes progress.
    pub lasted: Duration,
    /// It has lasted much longer than the recent stalls of this disk.
    pub is_unusual: bool,
}

/// Watches the progress of one disk.
#[derive(Default)]
pub struct DiskMonitor {
    /// By [`OpClass`].
    counters: [Counters; 3],
    history: Mutex<History>,
    hung: watch::Sender<bool>,
    io_errors: AtomicU64,
}

#[derive(Default)]
struct Counters {
    in_flight: AtomicU64,
    /// Since the last sample.
    completed: AtomicU64,
}

#[derive(Default)]
struct History {
    /// By [`OpClass`]; `None` if nothing was in flight at the last sample.
    stalled: [Option<Duration>; 3],
    /// The longest recent stall that has ended.
    longest: Duration,
}

/// Counts one operation as in flight until it is dropped.
pub(super) struct InFlight<'a>(&'a Counters);

impl InFlight<'_> {
    pub fn complete(self) {
        self.0.completed.fetch_add(1, Ordering::Relaxed);
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.in_flight.fetch_sub(1, Ordering::Relaxed);
    }
}

impl DiskMonitor {
    /// Counts an error if it comes from the device or from a damaged file system.
    pub(super) fn record_error(&self, error: &std::io::Error) {
        use libc::{EBADMSG, EIO, ENODEV, ENXIO, EROFS, EUCLEAN};
        if let Some(EIO | ENXIO | ENODEV | EROFS | EBADMSG | EUCLEAN) = error.raw_os_error() {
            self.io_errors.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of operations that have ended with such an error.
    pub fn io_errors(&self) -> u64 {
        self.io_errors.load(Ordering::Relaxed)
    }

    pub(super) fn start(&self, class: OpClass) -> InFlight<'_> {
        let counters = &self.counters[class as usize];
        counters.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlight(counters)
    }

    /// Returns the current stall. Call it every `interval`. A late call counts the same, so time in
    /// which the process did not run is not held against the disk.
    pub fn sample(&self, interval: Duration) -> Stall {
        let take = |counters: &Counters| counters.completed.swap(0, Ordering::Relaxed) > 0;
        let completed = self.counters.each_ref().map(take);
        let History { stalled, longest } = &mut *self.history.lock();
        *longest = longest.saturating_sub(interval / FORGET_DIVISOR);
        for (class, stalled) in stalled.iter_mut().enumerate() {
            let is_busy = self.counters[class].in_flight.load(Ordering::Relaxed) > 0;
            // A sync reaches the device, so other operations merely wait their turn.
            if !is_busy || completed[class] || completed[OpClass::Sync as usize] {
                let ended = stalled.take().unwrap_or_default();
                *longest = ended.max(*longest).min(UNUSUAL_AFTER_MAX / UNUSUAL_FACTOR);
            }
            if is_busy {
                *stalled = Some(stalled.map_or(Duration::ZERO, |so_far| so_far + interval));
            }
        }
        let lasted = stalled.iter().flatten().copied().max().unwrap_or_default();
        let is_unusual = lasted >= UNUSUAL_AFTER_MIN.max(*longest * UNUSUAL_FACTOR);
        Stall { lasted, is_unusual }
    }

    /// Returns whether the disk was declared hung, and has not responded since.
    pub fn is_hung(&self) -> bool {
        *self.hung.borrow()
    }

    pub(super) fn set_hung(&self, is_hung: bool) {
        self.hung.send_replace(is_hung);
    }

    /// Waits for `work`, which must be safe to cancel.
    ///
    /// # Errors
    /// Its own; `unavailable` as soon as the disk is hung.
    pub(super) async fn unless_hung<T>(
        &self,
        work: Pin<&mut impl Future<Output = Result<T>>>,
    ) -> Result<T> {
        let mut hung = self.hung.subscribe();
        tokio::select! {
            biased;
            _ = hung.wait_for(|is_hung| *is_hung) => Err(hung_error()),
            done = work => done,
        }
    }
}

pub(super) fn hung_error() -> Error {
    Error::unavailable("a disk of the node does not respond").hint("`dfs status` names the disk")
}

#[cfg(test)]
mod tests {
    use super::*;

    const STEP: Duration = Duration::from_millis(300);

    /// Runs an operation for this many samples, while others complete. Returns whether it stalled
    /// for unusually long.
    fn is_unusual(disk: &DiskMonitor, class: OpClass, samples: u32, others: OpClass) -> bool {
        let operation = disk.start(class);
        let mut stall = Stall::default();
        for _ in 0..samples {
            disk.start(others).complete();
            stall = disk.sample(STEP);
        }
        operation.complete();
        assert_eq!(disk.sample(STEP), Stall::default());
        stall.is_unusual
    }

    #[test]
    fn a_long_queue_is_no_stall_but_the_page_cache_hides_none() {
        let check = |class, others| is_unusual(&DiskMonitor::default(), class, 100, others);
        assert!(!check(OpClass::Read, OpClass::Read));
        assert!(!check(OpClass::Write, OpClass::Sync));
        assert!(check(OpClass::Write, OpClass::Read));
        assert!(check(OpClass::Sync, OpClass::Write));
    }

    #[test]
    fn a_disk_that_is_always_slow_is_unusual_only_once() {
        let disk = DiskMonitor::default();
        let sync = |samples| is_unusual(&disk, OpClass::Sync, samples, OpClass::Read);
        assert!(sync(10));
        assert!((0..100).all(|_| !sync(10)));
        assert!(sync(40));
        assert!((0..1_000).all(|_| !sync(1)));
        assert!(sync(10), "the slow time is forgotten");
    }
}
