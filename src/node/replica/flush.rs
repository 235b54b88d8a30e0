//! Background tasks that flush the metadata and then purge the logs.

use crate::replica::manager::{Replicas, RunningReplica};
use crate::worker::{Errors, Worker};
use dfs_core::error::{Code, Result};
use dfs_core::types::{GroupId, LogIndex};
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Interval between checks for whether a flush is due. The memtable limit bounds what accumulates
/// in between.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Newest entries that each replica retains, as far as the retained segments allow: ten seconds of
/// full load, at about 40 bytes of memory each. A replica that was briefly away then needs no Raft
/// snapshot, whichever node leads when it returns.
const RETAINED_ENTRIES: u64 = 100_000;

/// Flushed entries beyond the retained ones at which a group's log is purged.
const COMPACT_ENTRIES: u64 = 10_000;

/// Purges the logs after each flush, concurrently with later flushes. Purging is slow for a replica
/// with much to apply, and only flushes bound the memory that applying uses meanwhile.
pub(crate) struct CompactionWorker {
    replicas: Arc<Replicas>,
    flushed: Arc<Notify>,
}

impl CompactionWorker {
    pub(crate) fn new(replicas: Arc<Replicas>, flushed: Arc<Notify>) -> Self {
        Self { replicas, flushed }
    }
}

impl Worker for CompactionWorker {
    const NAME: &'static str = "compaction";

    async fn wait(&mut self) {
        self.flushed.notified().await;
    }

    async fn work(&mut self, _: &Errors) {
        self.replicas.compact_logs().await;
    }
}

/// Flushes the metadata when a flush is due, and then wakes the [`CompactionWorker`].
pub(crate) struct FlushWorker {
    replicas: Arc<Replicas>,
    flushed: Arc<Notify>,
    flush_out_of_space: Arc<AtomicBool>,
    /// End of the latest flush.
    last: Duration,
}

impl FlushWorker {
    pub(crate) fn new(
        replicas: Arc<Replicas>,
        flushed: Arc<Notify>,
        flush_out_of_space: Arc<AtomicBool>,
    ) -> Self {
        Self {
            replicas,
            flushed,
            flush_out_of_space,
            last: Duration::ZERO,
        }
    }
}

impl Worker for FlushWorker {
    const NAME: &'static str = "flush";

    async fn start(&mut self) {
        self.last = self.replicas.env.clock.now();
    }

    async fn wait(&mut self) {
        self.replicas.env.wait_for_tick(FLUSH_POLL_INTERVAL).await;
    }

    async fn work(&mut self, errors: &Errors) {
        let replicas = &self.replicas;
        let waited = replicas.env.clock.now().saturating_sub(self.last);
        let due = waited >= replicas.storage.meta_store().options().after
            && replicas.storage.meta_store().has_unflushed();
        if !due && !replicas.storage.meta_store().needs_flush() {
            return;
        }
        let done = replicas.flush_metadata().await;
        let is_full = matches!(&done, Err(error) if error.code == Code::NoSpace);
        self.flush_out_of_space.store(is_full, Ordering::Relaxed);
        match done {
            Ok(()) => self.flushed.notify_one(),
            Err(error) => {
                tracing::error!(
                    %error,
                    "metadata flush failed; writes are rejected until it succeeds"
                );
                errors.record(&error);
                if is_full && let Err(error) = replicas.storage.reserve().release().await {
                    tracing::error!(%error, "cannot release the reserved space");
                    errors.record(&error);
                }
            }
        }
        self.last = replicas.env.clock.now();
    }
}

impl Replicas {
    /// Flushes at these thresholds instead of the node's own, as far as they are given.
    pub(crate) fn override_flush(&self, bytes: Option<usize>, after: Option<Duration>) {
        self.storage.meta_store().override_options(bytes, after);
    }

    /// Flushes the metadata, then purges the flushed part of each log where that frees something.
    pub(crate) async fn flush_and_compact(&self) -> Result<()> {
        self.flush_metadata().await?;
        self.compact_logs().await;
        Ok(())
    }

    async fn flush_metadata(&self) -> Result<()> {
        let started = self.env.clock.now();
        let flushed = self
            .storage
            .meta_store()
            .flush(&self.context.raft_env, self.storage.wal())
            .await?;
        let took = self.env.clock.now().saturating_sub(started);
        tracing::debug!(
            records = flushed.records,
            bytes = flushed.bytes,
            took = %format_args!("{took:.1?}"),
            "flushed metadata"
        );
        Ok(())
    }

    /// Purges all logs concurrently, so that a replica with much to apply delays no other.
    async fn compact_logs(&self) {
        // A purge is itself recorded in the log. If the log is full, wait for a later flush.
        if self.storage.wal().is_full() {
            return;
        }
        let all = self.all().into_iter();
        let compacted = all.filter_map(|(group, running)| {
            let upto = self.log_purge_index(group, &running)?;
            Some(async move {
                if let Err(error) = running.raft().compact(upto).await {
                    tracing::debug!(%group, %error, "log purge postponed");
                }
            })
        });
        join_all(compacted).await;
    }

    /// Returns the index up to which a replica's log should be purged now, if that frees something.
    fn log_purge_index(&self, group: GroupId, running: &RunningReplica) -> Option<LogIndex> {
        if running.machine().is_stuck() {
            // Nothing new of this replica is flushed, and the next compaction would wait for it.
            return None;
        }
        let (_, flushed) = self.storage.meta_store().replica(group)?;
        let purged = self.storage.wal().state(group).purged;
        let purged = purged.map_or(0, |purged| purged.index.0);
        let flushed = flushed.applied.position.index.0;
        // Purging up to this index frees segments.
        let old = self
            .storage
            .wal()
            .last_index_in_old_segments(group)
            .map_or(0, |old| old.0);
        let old = old.min(flushed);
        let many = flushed.saturating_sub(RETAINED_ENTRIES);
        let frees = old > purged || many.saturating_sub(purged) >= COMPACT_ENTRIES;
        frees.then_some(LogIndex(old.max(many)))
    }
}
