//! Background task that measures the free pages of the metadata database and of the chunk indexes,
//! and returns them to the file system.

use crate::replica::manager::Replicas;
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_env::KvEngine;
use dfs_env::worker::{Errors, Worker};
use dfs_store::reserve::LOW_SPACE_BYTES;
use std::sync::Arc;
use std::time::Duration;

/// Interval between measurements.
const MEASURE_INTERVAL: Duration = Duration::from_secs(1);
/// Pause between releases on a disk with space, and after a failed one.
const RELEASE_PAUSE: Duration = Duration::from_secs(60);
/// On a disk that is nearly full, the pause is this multiple of the time that a release took.
const SHORT_PAUSE_FACTOR: u32 = 10;
/// A disk with less free space than this is nearly full.
const NEARLY_FULL_BYTES: u64 = 2 * LOW_SPACE_BYTES;
/// The least free space in a database that is released, on a disk with space and on one that is
/// nearly full. Every flush frees pages that the next ones use again.
const FREE_BYTES_MIN: u64 = 64 * MIB;
const NEARLY_FULL_FREE_BYTES_MIN: u64 = MIB;

/// While the memtable is this large, and for [`RELEASE_PAUSE`] afterwards, a disk with space keeps
/// its free pages. Random keys make each flush free and reuse a page per record.
const BUSY_MEMTABLE_BYTES: usize = 16 << 20;

/// Counts and releases the free pages of the databases.
#[derive(Default)]
pub(crate) struct ReclaimWorker {
    /// The earliest time for the next release.
    next: Duration,
    /// The same on a disk that is nearly full.
    next_if_full: Duration,
}

/// A database and its bytes on disk.
struct Database {
    engine: Arc<dyn KvEngine>,
    used: u64,
    /// The part of `used` that holds no record.
    free: u64,
}

impl Database {
    fn is_worth_releasing(&self, is_nearly_full: bool) -> bool {
        if is_nearly_full {
            self.free >= NEARLY_FULL_FREE_BYTES_MIN
        } else {
            self.free >= FREE_BYTES_MIN.max(self.used / 10)
        }
    }
}

impl ReclaimWorker {
    async fn measure(replicas: &Arc<Replicas>) -> Result<Vec<Database>> {
        let storage = &replicas.storage;
        let mut engines = storage.chunk_store().index_engines();
        engines.push(storage.meta_store().engine());
        let measure = |engine: Arc<dyn KvEngine>| {
            let free = engine.free_bytes()?;
            let used = if free > 0 { engine.used_bytes()? } else { 0 };
            Ok(Database { engine, used, free })
        };
        let storage = storage.clone();
        let all = move || {
            storage.measure_metadata();
            engines.into_iter().map(measure).collect()
        };
        replicas.env.run_blocking(all).await
    }

    async fn reclaim(&mut self, replicas: &Arc<Replicas>) -> Result<()> {
        let databases = Self::measure(replicas).await?;
        let env = &replicas.env;
        let storage = &replicas.storage;
        let free: u64 = databases.iter().map(|it| it.free).sum();
        let space = storage.last_space();
        let is_nearly_full = space.is_some_and(|it| it.available < NEARLY_FULL_BYTES + free);
        let began = env.clock.now();
        if storage.meta_store().active_bytes() >= BUSY_MEMTABLE_BYTES {
            self.next = began + RELEASE_PAUSE;
        }
        let next = if is_nearly_full {
            self.next_if_full
        } else {
            self.next
        };
        let is_due = |it: &Database| began >= next && it.is_worth_releasing(is_nearly_full);
        let (due, others): (Vec<_>, Vec<_>) = databases.into_iter().partition(is_due);
        // Pages that are being released must not count twice.
        storage.set_free_page_bytes(others.iter().map(|it| it.free).sum());
        if due.is_empty() {
            return Ok(());
        }
        let release = move || {
            let results: Vec<_> = (due.iter().map(|it| it.engine.release_free_space())).collect();
            results.into_iter().collect::<Result<()>>()
        };
        let released = env.run_blocking(release).await;
        let now = env.clock.now();
        let short_pause = match released {
            Ok(()) => RELEASE_PAUSE.min(now.saturating_sub(began) * SHORT_PAUSE_FACTOR),
            Err(_) => RELEASE_PAUSE,
        };
        self.next = now + RELEASE_PAUSE;
        self.next_if_full = now + short_pause;
        // What a reader or the file system has held back counts again.
        storage.set_free_page_bytes(
            Self::measure(replicas)
                .await?
                .iter()
                .map(|it| it.free)
                .sum(),
        );
        released
    }
}

impl Worker for ReclaimWorker {
    type Component = Replicas;
    const NAME: &'static str = "free pages";
    const WORKS_FIRST: bool = true;

    async fn wait(&mut self, replicas: &Arc<Replicas>) {
        replicas.env.wait_for_tick(MEASURE_INTERVAL).await;
    }

    async fn work(&mut self, replicas: &Arc<Replicas>, errors: &Errors) {
        if let Err(error) = self.reclaim(replicas).await {
            tracing::warn!(%error, "cannot return the free pages of a database to the file system");
            errors.record(&error);
        }
    }
}
