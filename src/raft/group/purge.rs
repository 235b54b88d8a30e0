//! Purges a prefix of the log at the request of `node`, retaining the entries that other replicas
//! still need.

use crate::error;
use crate::group::compaction::{Follower, LagTracker, LogIndexes};
use crate::group::replica::RaftGroup;
use crate::types::Types;
use dfs_core::error::{Error, Result};
use dfs_core::types::LogIndex;
use futures::future::BoxFuture;
use openraft::RaftMetrics;
use openraft::async_runtime::WatchReceiver;
use std::time::Duration;
use tokio::time::timeout;

/// Time limit for openraft to register a snapshot, which is only a few bytes of metadata.
const COMPACT_TIMEOUT: Duration = Duration::from_secs(10);

impl RaftGroup {
    /// Purges the log up to `upto` or the last synced flush, whichever is lower. A leader retains
    /// the entries that lagging members and snapshot receivers need, and purges entries that it is
    /// currently sending a moment later.
    ///
    /// # Errors
    /// `unavailable` if the replica has stopped, or if its apply backlog delays registering the
    /// flush. The log is still purged up to the previously registered flush, because the delay may
    /// occur on every call.
    pub fn compact(&self, upto: LogIndex) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let flushed = self.state.flushed().position.index.0;
            let upto = self.purgeable_index(flushed.min(upto.0));
            assert!(upto <= flushed, "only flushed entries may be purged");
            let mut metrics = self.raft.metrics();
            if upto <= purged(&metrics.borrow_watched()) {
                return Ok(());
            }
            let registered = |m: &RaftMetrics<Types>| m.snapshot.as_ref().map_or(0, |id| id.index);
            if registered(&metrics.borrow_watched()) < upto {
                let triggered = self.raft.trigger().snapshot().await;
                triggered.map_err(|e| error::fatal(&e))?;
                let wait = metrics.wait_until(move |m| registered(m) >= upto);
                if let Ok(Err(_)) = timeout(COMPACT_TIMEOUT, wait).await {
                    return Err(error::stopped());
                }
            }
            let registered = registered(&metrics.borrow_watched());
            if upto.min(registered) > purged(&metrics.borrow_watched()) {
                let purge = self.raft.trigger().purge_log(upto.min(registered)).await;
                purge.map_err(|e| error::fatal(&e))?;
            }
            if registered >= upto {
                return Ok(());
            }
            Err(Error::unavailable(format!(
                "group {} did not register its flush at entry {flushed} within {COMPACT_TIMEOUT:.1?}",
                self.group
            )))
        })
    }

    /// Returns the highest index, at most the given one, up to which no known replica needs
    /// entries.
    fn purgeable_index(&self, flushed: u64) -> u64 {
        let metrics = self.metrics();
        let Some(matched) = &metrics.replication else {
            // Only a leader tracks and replicates to other replicas.
            self.network.progress_tracker.retain(|_, _| false);
            *self.lag_tracker.lock() = LagTracker::default();
            return flushed;
        };
        let index = |id: u64| matched.get(&id).and_then(|m| m.as_ref().map(|m| m.index));
        // Once a replica has passed both its snapshot and the flushed index, its match index alone
        // says what it needs.
        let needs = |id: u64, from: u64| index(id) < Some(from.max(flushed));
        (self.network.progress_tracker)
            .retain(|id, sent| matched.contains_key(&id) && needs(id, sent.from));
        let sent = self.network.progress_tracker.all();
        let followers: Vec<Follower> = (matched.keys().copied())
            .filter(|id| *id != self.replica.0)
            .map(|id| Follower {
                replica: id,
                matched: index(id),
                snapshot_index: sent.get(&id).map(|sent| sent.from),
                snapshot_bytes: sent.get(&id).map_or(0, |sent| sent.bytes),
                receiving: sent.get(&id).is_some_and(|sent| sent.running),
            })
            .collect();
        let log = LogIndexes {
            purged: purged(&metrics),
            flushed,
            last: metrics.last_log_index.unwrap_or(0),
        };
        let now = self.clock.now();
        let bytes_after = |index| self.bytes_after(index);
        (self.lag_tracker.lock()).purge_index(log, &followers, bytes_after, now)
    }

    /// Returns the number of this group's entries that are still in the log.
    pub fn log_entries(&self) -> u64 {
        let metrics = self.metrics();
        let last = metrics.last_log_index.unwrap_or(0);
        last.saturating_sub(purged(&metrics))
    }
}

fn purged(metrics: &RaftMetrics<Types>) -> u64 {
    metrics.purged.as_ref().map_or(0, |id| id.index)
}
