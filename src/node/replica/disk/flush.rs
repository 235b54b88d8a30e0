//! Background tasks that flush the metadata, merge its sorted runs, and purge the logs.

use crate::replica::manager::{Replicas, RunningReplica};
use dfs_core::error::{Code, Result};
use dfs_core::limits::GIB;
use dfs_core::types::{GroupId, LogIndex};
use dfs_env::worker::{Errors, Worker, detach};
use dfs_store::meta::MergeBacklog;
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Interval between checks for whether a flush is due. The memtable limit bounds what accumulates
/// in between.
const FLUSH_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A node is busy if its memtable grows by this much within `flush_after`.
const BUSY_GROWTH_BYTES: usize = 32 << 10;

/// A memtable of this size takes some milliseconds to flush.
const EARLY_FLUSH_BYTES_MIN: usize = 1 << 20;

/// A busy node postpones a flush until at most this multiple of `flush_after` has passed.
const POSTPONED_FACTOR_MAX: u32 = 15;

/// A node that is low on space flushes this many times as often, so that the blocks which its deletions
/// rewrite fit into the reserved space.
const LOW_SPACE_SPEEDUP: u32 = 8;

/// Disk space that a flush may need for each byte of the memtable: a block of 32 KiB for each deletion.
const FLUSH_SPACE_FACTOR: u64 = 512;

/// A flush is postponed only while this much space would remain after it. Uploads to the same disk
/// go on during a long flush, and must not take the space that it needs.
const POSTPONE_SPACE_BYTES_MIN: u64 = 16 * GIB;

/// Newest entries that each replica retains, as far as the retained segments allow: ten seconds of
/// full load, at about 40 bytes of memory each. A replica that was briefly away then needs no Raft
/// snapshot, whichever node leads when it returns.
const RETAINED_ENTRIES: u64 = 100_000;

/// Flushed entries beyond the retained ones at which a group's log is purged.
const COMPACT_ENTRIES: u64 = 10_000;

/// Purges the logs after each flush, concurrently with later flushes. Purging is slow for a replica
/// with much to apply, and only flushes bound the memory that applying uses meanwhile.
#[derive(Default)]
pub(crate) struct CompactionWorker;

impl Worker for CompactionWorker {
    type Component = Replicas;
    const NAME: &'static str = "compaction";

    async fn wait(&mut self, replicas: &Arc<Replicas>) {
        replicas.flushed.notified().await;
    }

    async fn work(&mut self, replicas: &Arc<Replicas>, _: &Errors) {
        replicas.compact_logs().await;
    }
}

/// Decides when a memtable below its size limit is flushed.
///
/// A larger flush makes a larger run, which takes part in fewer merges, and its deletions share more
/// blocks. A busy node therefore waits for more changes.
#[derive(Default)]
struct FlushTimer {
    /// End of the latest flush.
    flushed_at: Duration,
    /// When the flush was last postponed, and the size of the memtable then.
    postponed: Option<(Duration, usize)>,
}

impl FlushTimer {
    /// `bytes` is the size of the memtable, and `available` the free disk space.
    fn is_due(&mut self, now: Duration, after: Duration, bytes: usize, available: u64) -> bool {
        let waited = now.saturating_sub(self.flushed_at);
        let space_needed = POSTPONE_SPACE_BYTES_MIN + FLUSH_SPACE_FACTOR * bytes as u64;
        if available < space_needed || waited >= after.saturating_mul(POSTPONED_FACTOR_MAX) {
            return waited >= after;
        }
        let (since, bytes_then) = self.postponed.unwrap_or((self.flushed_at, 0));
        if now.saturating_sub(since) < after {
            return false;
        }
        let is_busy = bytes.saturating_sub(bytes_then) >= BUSY_GROWTH_BYTES;
        self.postponed = is_busy.then_some((now, bytes));
        !is_busy
    }

    fn restart(&mut self, now: Duration) {
        self.flushed_at = now;
        self.postponed = None;
    }
}

/// Flushes the metadata when a flush is due, and then wakes the [`CompactionWorker`]. Merges sorted
/// runs in between.
#[derive(Default)]
pub(crate) struct FlushWorker {
    timer: FlushTimer,
    /// The size of the memtable at the previous check.
    previous_bytes: usize,
}

impl Worker for FlushWorker {
    type Component = Replicas;
    const NAME: &'static str = "flush";

    async fn start(&mut self, replicas: &Arc<Replicas>) {
        self.timer.restart(replicas.env.clock.now());
    }

    async fn wait(&mut self, replicas: &Arc<Replicas>) {
        replicas.env.wait_for_tick(FLUSH_POLL_INTERVAL).await;
    }

    async fn work(&mut self, replicas: &Arc<Replicas>, errors: &Errors) {
        self.flush_if_due(replicas, errors).await;
        if let Err(error) = replicas.merge_runs().await {
            tracing::debug!(%error, "merge of sorted runs postponed");
        }
    }
}

impl FlushWorker {
    async fn flush_if_due(&mut self, replicas: &Arc<Replicas>, errors: &Errors) {
        let store = replicas.storage.meta_store();
        let now = replicas.env.clock.now();
        let mut after = store.options().after;
        if replicas.storage.is_low_on_space() {
            after /= LOW_SPACE_SPEEDUP;
        }
        let bytes = store.active_bytes();
        if bytes.abs_diff(std::mem::replace(&mut self.previous_bytes, bytes)) < BUSY_GROWTH_BYTES {
            store.release_free_blocks();
        }
        let available = match replicas.storage.last_space() {
            Some(space) if !replicas.storage.is_low_on_space() => space.available,
            _ => 0,
        };
        let due = store.has_unflushed() && self.timer.is_due(now, after, bytes, available);
        if !due && !store.needs_flush() {
            return;
        }
        let done = replicas.flush_metadata().await;
        let is_full = matches!(&done, Err(error) if error.code == Code::NoSpace);
        replicas
            .flush_out_of_space
            .store(is_full, Ordering::Relaxed);
        match done {
            Ok(()) => replicas.flushed.notify_one(),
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
        self.timer.restart(replicas.env.clock.now());
    }
}

impl Replicas {
    /// Flushes at these thresholds instead of the node's own, as far as they are given.
    pub(crate) fn override_flush(&self, bytes: Option<usize>, after: Option<Duration>) {
        self.store().override_options(bytes, after);
    }

    /// Flushes the metadata, then purges the flushed part of each log where that frees something.
    pub(crate) async fn flush_and_compact(&self) -> Result<()> {
        self.flush_metadata().await?;
        self.compact_logs().await;
        Ok(())
    }

    /// Returns true if a flush now would shorten the next one noticeably, and can neither fill the disk
    /// nor add a run to too many.
    pub(crate) fn is_worth_flushing(&self) -> bool {
        let store = self.store();
        store.active_bytes() >= EARLY_FLUSH_BYTES_MIN
            && !self.storage.is_low_on_space()
            && (store.merge_backlog()).is_ok_and(|it| it < MergeBacklog::Excessive)
    }

    /// Flushes the metadata if that is worth it, and goes on even if the caller stops waiting.
    pub(crate) async fn flush_early(self: &Arc<Self>) -> Result<()> {
        let this = self.clone();
        let flush = async move {
            if this.is_worth_flushing() {
                this.flush_metadata().await?;
                this.flushed.notify_one();
            }
            Ok(())
        };
        detach(&self.env, "flush", Box::pin(flush)).await
    }

    pub(crate) async fn flush_metadata(&self) -> Result<()> {
        let started = self.env.clock.now();
        let flushed = self
            .store()
            .flush(self.raft_env(), self.storage.wal())
            .await?;
        self.flush_out_of_space.store(false, Ordering::Relaxed);
        let took = self.env.clock.now().saturating_sub(started);
        tracing::debug!(
            records = flushed.records,
            bytes = flushed.bytes,
            took = %format_args!("{took:.1?}"),
            "flushed metadata"
        );
        Ok(())
    }

    /// Merges sorted runs until a flush may be due. With too many runs, the flush has to wait, and so
    /// do writers once the memtable is full.
    async fn merge_runs(&self) -> Result<()> {
        let store = self.store();
        let until = self.env.clock.now() + store.options().after;
        loop {
            // While a read view is open, a merge needs new pages, and must not take those of a flush.
            let least = if self.storage.is_low_on_space() {
                MergeBacklog::Excessive
            } else {
                MergeBacklog::Normal
            };
            let goes_on = match store.merge_runs(self.raft_env(), least).await? {
                MergeBacklog::Empty => false,
                MergeBacklog::Normal => !store.needs_flush() && self.env.clock.now() < until,
                MergeBacklog::Excessive => true,
            };
            if !goes_on {
                return Ok(());
            }
        }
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
        let (_, flushed) = self.store().replica(group)?;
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
        let upto = old.max(many);
        assert!(
            upto <= flushed,
            "system invariant 1: purging unflushed entries"
        );
        frees.then_some(LogIndex(upto))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the second of the first flush, given the memtable's size at each second.
    fn first_flush(available: u64, bytes_at: impl Fn(usize) -> usize) -> Option<usize> {
        let mut timer = FlushTimer::default();
        let after = Duration::from_secs(2);
        (1..100).find(|second| {
            let now = Duration::from_secs(*second as u64);
            timer.is_due(now, after, bytes_at(*second), available)
        })
    }

    #[test]
    fn only_a_busy_node_postpones_its_flush_and_not_for_ever() {
        assert_eq!(first_flush(u64::MAX, |second| second << 10), Some(2));
        assert_eq!(first_flush(u64::MAX, |second| second.min(6) << 20), Some(8));
        assert_eq!(first_flush(u64::MAX, |second| second << 20), Some(30));
    }

    #[test]
    fn a_flush_is_not_postponed_until_it_outgrows_the_disk() {
        assert_eq!(first_flush(0, |second| second << 20), Some(2));
        let available = POSTPONE_SPACE_BYTES_MIN + (FLUSH_SPACE_FACTOR << 22);
        assert_eq!(first_flush(available, |second| second << 20), Some(5));
    }
}
