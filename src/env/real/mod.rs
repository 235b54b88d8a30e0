//! The production implementations of the environment traits, and the only place that creates
//! threads. Used by the process's entry points; all other code sees an [`Env`].
//!
//! `clock`, `rng`, `spawn`, `disk` and `lmdb` implement one trait each. `pool` is the thread pool
//! of `spawn` and `disk`, and `file` holds the system calls on an open file. `limits` checks the
//! limits of the process, and `usage` measures what it uses.
//! `mounts` reads the tables of file systems, and `procfs` the fields of files in `/proc`.
//! `encryption` finds out whether a directory is encrypted, and `seeks` whether it is on a hard disk.

mod clock;
mod disk;
#[cfg(test)]
mod disk_tests;
pub mod encryption;
mod file;
pub mod limits;
pub(crate) mod lmdb;
pub mod mounts;
mod pool;
pub mod procfs;
mod rng;
mod seeks;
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

/// Threads for hashing and KV engine commits, beyond one per processor, since commits wait for the disk.
const EXTRA_BLOCKING_THREADS: usize = 4;
/// Threads for reads, writes, syncs and directory operations, and again for the syncs of chunks. More
/// concurrent syncs gain nothing.
const DISK_THREADS: usize = 16;
/// Threads only for `write_sync`, so that a log append never queues behind large writes: one for each
/// writer of append-only files.
const LOG_THREADS: usize = 4;

/// Returns the production environment. Tasks run on the runtime of `handle`; threads start on demand.
pub fn env(handle: Handle) -> Env {
    let processors = std::thread::available_parallelism().map_or(2, usize::from);
    Env {
        clock: Arc::new(RealClock::new()),
        rng: Arc::new(OsRng),
        spawn: Arc::new(RealSpawn::new(handle, processors + EXTRA_BLOCKING_THREADS)),
        disk: Arc::new(RealDisk::new(DISK_THREADS, LOG_THREADS)),
    }
}
