//! The `Clock` trait: the only source of time for higher layers.

use dfs_core::types::WallTime;
use std::time::Duration;

/// Monotonic and wall time. Sleeping uses `tokio::time`, which the simulation also controls.
pub trait Clock: Send + Sync + 'static {
    /// Monotonic time since an arbitrary origin (the process's start).
    fn now(&self) -> Duration;
    /// Time that the host has spent suspended since an arbitrary origin, accurate to about a
    /// millisecond. [`now`](Self::now) does not count this time.
    fn suspended(&self) -> Duration;
    /// Wall-clock time. It may be wrong or jump, so the safety of data never depends on it.
    fn wall(&self) -> WallTime;
}

/// Returns the duration from `time` to the next multiple of `every` that is strictly later. Timers
/// aligned this way fire together, so an idle host wakes once for all of them.
pub fn until_next_tick(time: Duration, every: Duration) -> Duration {
    let every = every.as_nanos().max(1);
    let left = every - time.as_nanos() % every;
    Duration::from_nanos(u64::try_from(left).unwrap_or(u64::MAX))
}
