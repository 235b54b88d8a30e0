//! The production implementations of the environment traits, and the only place that creates
//! threads. Used by the process's entry points; all other code sees an [`Env`].
//!
//! `clock`, `rng`, `spawn`, `disk` and `lmdb` implement one trait each. `pool` is the thread pool
//! of `spawn` and `disk`, and `file` holds the system calls on an open file. `limits` checks the
//! limits of the process, and `usage` measures what it uses.
//! `mounts` reads the tables of file systems, and `procfs` the fields of files in `/proc`.

mod clock;
mod disk;
#[cfg(test)]
mod disk_tests;
mod file;
pub mod limits;
pub(crate) mod lmdb;
pub mod mounts;
mod pool;
pub mod procfs;
mod rng;
mod spawn;
pub mod usage;

pub use clock::RealClock;
pub use disk::RealDisk;
pub use file::{begin_writeback, drop_cache};
pub use rng::OsRng;
pub use spawn::RealSpawn;

use crate::environment::Env;
use std::sync::Arc;
use tokio::runtime::Handle;

/// Sizes of the thread pools. Threads start on demand.
#[derive(Clone, Copy, Debug)]
pub struct Threads {
    /// For `Spawn::blocking`: hashing, KV engine commits, compression.
    pub blocking: usize,
    /// For reads, writes, syncs and directory operations.
    pub disk: usize,
    /// Only for `write_sync`, so that a log append never queues behind large writes.
    pub log: usize,
}

impl Default for Threads {
    /// Blocking: one per processor plus 4, since commits wait for the disk. Disk: 16, beyond which
    /// concurrent syncs of separate files gain nothing. Log: 4, one for each writer of append-only
    /// files.
    fn default() -> Self {
        let processors = std::thread::available_parallelism().map_or(2, usize::from);
        Threads {
            blocking: processors + 4,
            disk: 16,
            log: 4,
        }
    }
}

/// Returns the production environment; tasks run on the runtime of `handle`.
pub fn env(handle: Handle) -> Env {
    env_with(handle, Threads::default())
}

/// Like [`env()`], with the given pool sizes (each at least 1).
pub fn env_with(handle: Handle, threads: Threads) -> Env {
    Env {
        clock: Arc::new(RealClock::new()),
        rng: Arc::new(OsRng),
        spawn: Arc::new(RealSpawn::new(handle, threads.blocking)),
        disk: Arc::new(RealDisk::new(threads.disk, threads.log)),
    }
}
