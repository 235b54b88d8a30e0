//! Adapts the node's log to openraft's storage for one group. Built by `RaftGroup::start`; called
//! by openraft, and by `node` for a stopped replica. Caches nothing, because the log has its own
//! tail cache.
//!
//! Any log error, whether immediate or from a sync, stops the group, since it is then unknown what
//! is durable.

use crate::format::stored;
use crate::types::{Entry, LogId, Types, Vote, log_id, position};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, LogIndex};
use dfs_store::wal::{GroupState, LogEntry, LogPosition, Synced, Wal};
use futures::future::BoxFuture;
use futures::{Stream, stream};
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Bytes per log read, for replication and for applying. Keeps a message far below the frame
/// limit.
pub(crate) const READ_BYTES_MAX: usize = 1 << 20;

/// The log interface that `raft` needs. The methods have the same meaning as those of [`Wal`].
/// Tests substitute a log whose syncs they control.
pub trait LogStore: Send + Sync + 'static {
    fn state(&self, group: GroupId) -> GroupState;
    fn ready(&self) -> BoxFuture<'_, ()>;
    fn append(&self, group: GroupId, entries: Vec<LogEntry>, done: Synced) -> Result<()>;
    fn save_vote(&self, group: GroupId, vote: Bytes) -> BoxFuture<'_, Result<()>>;
    fn save_committed(&self, group: GroupId, committed: Bytes);
    fn truncate_after(
        &self,
        group: GroupId,
        last: Option<LogPosition>,
    ) -> BoxFuture<'_, Result<()>>;
    fn purge(&self, group: GroupId, upto: LogPosition) -> BoxFuture<'_, Result<()>>;
    fn bytes_after(&self, group: GroupId, index: LogIndex) -> u64;
    fn read(
        &self,
        group: GroupId,
        from: LogIndex,
        to: LogIndex,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Vec<LogEntry>>>;
}

impl LogStore for Wal {
    fn state(&self, group: GroupId) -> GroupState {
        Wal::state(self, group)
    }
    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(Wal::ready(self))
    }
    fn append(&self, group: GroupId, entries: Vec<LogEntry>, done: Synced) -> Result<()> {
        Wal::append(self, group, entries, done)
    }
    fn save_vote(&self, group: GroupId, vote: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(Wal::save_vote(self, group, vote))
    }
    fn save_committed(&self, group: GroupId, committed: Bytes) {
        Wal::save_committed(self, group, committed)
    }
    fn truncate_after(
        &self,
        group: GroupId,
        last: Option<LogPosition>,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(Wal::truncate_after(self, group, last))
    }
    fn purge(&self, group: GroupId, upto: LogPosition) -> BoxFuture<'_, Result<()>> {
        Box::pin(Wal::purge(self, group, upto))
    }
    fn bytes_after(&self, group: GroupId, index: LogIndex) -> u64 {
        Wal::bytes_after(self, group, index)
    }
    fn read(
        &self,
        group: GroupId,
        from: LogIndex,
        to: LogIndex,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Vec<LogEntry>>> {
        Box::pin(Wal::read(self, group, from, to, bytes_max))
    }
}

/// Purges the log up to the applied position if a snapshot moved the state past it. This repairs a
/// power loss between installing the snapshot and purging. The removed entries are obsolete or were
/// never committed.
pub(crate) async fn align_with_state(
    log: &dyn LogStore,
    group: GroupId,
    applied: LogPosition,
) -> Result<()> {
    let state = log.state(group);
    let purged = state.purged.unwrap_or_default();
    let last = state.last.unwrap_or_default();
    if applied.index <= purged.index {
        return Ok(());
    }
    if last.index >= applied.index {
        let after = applied.index.next();
        let entries = log
            .read(group, applied.index, after, READ_BYTES_MAX)
            .await?;
        if entries.first().is_some_and(|e| e.position == applied) {
            return Ok(());
        }
        log.truncate_after(group, state.purged).await?;
    }
    log.purge(group, applied).await
}

/// The index of the snapshot that is being passed to openraft, if any.
///
/// If the log has a conflicting entry at the snapshot's index, openraft first truncates everything
/// not known to be committed, then installs the snapshot. The truncated entries may include some
/// that this replica acknowledged and that were committed without its knowledge. A power loss
/// between the two steps would lose them while the leader relies on them. The log therefore defers
/// the truncation until the snapshot is installed.
#[derive(Clone, Default)]
pub(crate) struct Installing(Arc<Mutex<Option<LogIndex>>>);

impl Installing {
    /// Marks a snapshot at index `at` as being installed until the guard is dropped.
    pub(crate) fn begin(&self, at: LogIndex) -> InstallingGuard {
        let other = self.0.lock().replace(at);
        assert!(other.is_none(), "a replica receives one snapshot at a time");
        InstallingGuard(self.clone())
    }

    fn covers(&self, after: Option<LogPosition>) -> bool {
        let index = after.map_or(LogIndex(0), |p| p.index);
        self.0.lock().is_some_and(|at| index < at)
    }
}

pub(crate) struct InstallingGuard(Installing);

impl Drop for InstallingGuard {
    fn drop(&mut self) {
        *self.0.0.lock() = None;
    }
}

/// The latest indexes that openraft has passed to the log. Its metrics show them only later.
#[derive(Default)]
pub(crate) struct LogIndexes {
    appended: AtomicU64,
    committed: AtomicU64,
}

impl LogIndexes {
    pub(crate) fn appended(&self) -> u64 {
        self.appended.load(Ordering::Relaxed)
    }

    pub(crate) fn committed(&self) -> u64 {
        self.committed.load(Ordering::Relaxed)
    }
}

/// One group's part of a node's log. Clones only read.
#[derive(Clone)]
pub(crate) struct GroupLog {
    store: Arc<dyn LogStore>,
    group: GroupId,
    installing: Installing,
    pub(crate) indexes: Arc<LogIndexes>,
    /// The argument of a truncation that is deferred until a snapshot is installed.
    deferred_truncation: Option<Option<LogPosition>>,
}

impl GroupLog {
    pub(crate) fn new(store: Arc<dyn LogStore>, group: GroupId, installing: Installing) -> Self {
        GroupLog {
            store,
            group,
            installing,
            indexes: Arc::default(),
            deferred_truncation: None,
        }
    }

    /// Performs any deferred truncation, because the snapshot is installed or the log is about to
    /// change.
    async fn apply_deferred_truncation(&mut self) -> io::Result<()> {
        if let Some(last) = self.deferred_truncation.take() {
            let done = self.store.truncate_after(self.group, last).await;
            done.map_err(io::Error::other)?;
        }
        Ok(())
    }

    /// Reads the entries in `from..to`: at least one, and otherwise at most [`READ_BYTES_MAX`]
    /// bytes.
    async fn read_page(&self, from: u64, to: u64) -> io::Result<Vec<Entry>> {
        let entries = self
            .store
            .read(self.group, LogIndex(from), LogIndex(to), READ_BYTES_MAX)
            .await
            .map_err(io::Error::other)?;
        if entries.is_empty() {
            return Err(io::Error::other(format!(
                "the log of group {} returned no entry in {from}..{to}",
                self.group
            )));
        }
        entries
            .into_iter()
            .map(|entry| stored::entry_from_log(entry).map_err(io::Error::other))
            .collect()
    }
}

/// Converts any index range to `start..end`.
fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}

impl RaftLogReader<Types> for GroupLog {
    /// Returns the entries in the range that the log still has. openraft uses this only for short
    /// ranges.
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        let (start, end) = bounds(&range);
        let state = self.store.state(self.group);
        let mut from = start.max(index_after(state.purged));
        let end = end.min(index_after(state.last));
        let mut entries = Vec::new();
        while from < end {
            let page = self.read_page(from, end).await?;
            from = from.saturating_add(page.len() as u64);
            entries.extend(page);
        }
        Ok(entries)
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        if start >= end {
            return Ok(Vec::new());
        }
        self.read_page(start, end).await
    }

    /// Streams the entries to apply page by page. openraft collects all that one advance of the
    /// commit index covers before it applies any ("Apply backpressure" in the crate documentation).
    async fn entries_stream<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = io::Result<Entry>> + OptionalSend {
        let (from, end) = bounds(&range);
        let start = (self.clone(), VecDeque::new(), from);
        stream::try_unfold(start, move |(log, mut page, mut from)| async move {
            if page.is_empty() && from < end {
                page = log.read_page(from, end).await?.into();
                from = from.saturating_add(page.len() as u64);
            }
            Ok(page.pop_front().map(|entry| (entry, (log, page, from))))
        })
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        let vote = self.store.state(self.group).vote;
        vote.map(|bytes| stored::decode_vote(&bytes).map_err(io::Error::other))
            .transpose()
    }
}

/// Returns the index after a position, or 0 (openraft's first index) for `None`.
fn index_after(position: Option<LogPosition>) -> u64 {
    position.map_or(0, |p| p.index.0.saturating_add(1))
}

impl RaftLogStorage<Types> for GroupLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.store.state(self.group);
        Ok(LogState {
            last_purged_log_id: state.purged.map(log_id),
            last_log_id: state.last.map(log_id),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let bytes = stored::encode_vote(vote);
        (self.store.save_vote(self.group, bytes).await).map_err(io::Error::other)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        if let Some(committed) = committed {
            self.indexes
                .committed
                .store(committed.index, Ordering::Relaxed);
            let bytes = codec::encode(&position(&committed)).into();
            self.store.save_committed(self.group, bytes);
        }
        Ok(())
    }

    /// Returns the commit position, capped at the last entry. A follower may learn that an entry is
    /// committed before syncing it, and lose it in a crash. The remaining log is still a prefix of
    /// the committed log, and the leader resends the rest.
    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let state = self.store.state(self.group);
        let (Some(committed), Some(last)) = (state.committed, state.last) else {
            return Ok(None);
        };
        let committed: LogPosition = codec::decode(&committed).map_err(io::Error::other)?;
        let known = if committed.index > last.index {
            last
        } else {
            committed
        };
        Ok(Some(log_id(known)))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries = Vec::from_iter(entries.into_iter().map(stored::entry_to_log));
        if let Some(last) = entries.last() {
            (self.indexes.appended).store(last.position.index.0, Ordering::Relaxed);
        }
        self.apply_deferred_truncation().await?;
        // Wait for queue space: an error here would stop the group, whereas a slow disk should only
        // delay it.
        self.store.ready().await;
        let done: Synced = Box::new(move |result| callback.io_completed(result));
        (self.store.append(self.group, entries, done)).map_err(io::Error::other)
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let last = last.as_ref().map(position);
        if self.installing.covers(last) {
            self.deferred_truncation = Some(last);
            return Ok(());
        }
        self.deferred_truncation = None;
        (self.store.truncate_after(self.group, last).await).map_err(io::Error::other)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        self.apply_deferred_truncation().await?;
        (self.store.purge(self.group, position(&upto)).await).map_err(io::Error::other)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::group::replica::RaftGroup;
    use crate::tests::model::{GROUP, ModelLog};
    use crate::types::log_id_if_any;
    use dfs_env::sim::{self, SimDisk};
    use dfs_store::wal::WalOptions;
    use std::path::Path;
    use std::time::Duration;

    fn at(term: u64, index: u64) -> LogPosition {
        LogPosition {
            term,
            leader: 1,
            index: LogIndex(index),
        }
    }

    /// Returns a log with entries 2 to 10 of term 3.
    async fn filled() -> Arc<ModelLog> {
        let log = ModelLog::bootstrapped();
        let entries = (2..=10).map(|index| LogEntry {
            position: at(3, index),
            payload: codec::encode(&stored::Payload::Blank).into(),
        });
        (log.append(GROUP, entries.collect(), Box::new(|_| {}))).unwrap();
        log
    }

    #[tokio::test]
    async fn truncation_is_deferred_until_the_snapshot_is_installed() {
        let store = filled().await;
        let installing = Installing::default();
        let mut log = GroupLog::new(store.clone(), GROUP, installing.clone());
        let guard = installing.begin(LogIndex(8));
        log.truncate_after(log_id_if_any(at(3, 4))).await.unwrap();
        assert_eq!(store.entries(), 9);
        // After the install, openraft purges the log up to the snapshot.
        log.purge(log_id_if_any(at(4, 8)).unwrap()).await.unwrap();
        assert_eq!(store.entries(), 0);
        assert_eq!(store.state(GROUP).last, Some(at(4, 8)));
        drop(guard);

        let store = filled().await;
        let mut log = GroupLog::new(store.clone(), GROUP, installing.clone());
        let guard = installing.begin(LogIndex(8));
        log.truncate_after(log_id_if_any(at(3, 9))).await.unwrap();
        assert_eq!(
            store.entries(),
            8,
            "a truncation past the snapshot is not deferred"
        );
        log.truncate_after(log_id_if_any(at(3, 4))).await.unwrap();
        drop(guard);
        log.truncate_after(log_id_if_any(at(3, 3))).await.unwrap();
        assert_eq!(store.entries(), 2);
    }

    #[tokio::test]
    async fn log_that_lags_or_conflicts_with_the_state_is_purged_up_to_it() {
        let cases = [
            // Applied position, remaining entries, last position.
            (at(3, 10), 9, at(3, 10)),
            (at(3, 6), 9, at(3, 10)),
            (at(2, 90), 0, at(2, 90)),
            // A conflicting entry at the applied index: none of these was ever committed.
            (at(4, 10), 0, at(4, 10)),
            (at(4, 6), 0, at(4, 6)),
        ];
        for (applied, left, last) in cases {
            let log = filled().await;
            for _ in 0..2 {
                align_with_state(&*log, GROUP, applied).await.unwrap();
                assert_eq!(log.entries(), left, "{applied:?}");
                assert_eq!(log.state(GROUP).last, Some(last), "{applied:?}");
            }
        }
        let empty = Arc::<ModelLog>::default();
        align_with_state(&*empty, GROUP, LogPosition::default())
            .await
            .unwrap();
        assert_eq!(empty.state(GROUP), GroupState::default());
    }

    #[tokio::test(start_paused = true)]
    async fn commit_position_can_be_reset_before_a_start() {
        let (env, _handles) = sim::env_on(1, SimDisk::new(1));
        let options = WalOptions {
            segment_bytes: 64 << 10,
            ..WalOptions::default()
        };
        let wal = Wal::open_with(env, Path::new("/log"), options).await;
        let wal = wal.unwrap();
        let entries = (1..=4).map(|index| LogEntry {
            position: at(1, index),
            payload: codec::encode(&stored::Payload::Blank).into(),
        });
        (wal.append(GROUP, entries.collect(), Box::new(|_| {}))).unwrap();
        let mut log = GroupLog::new(wal.clone(), GROUP, Installing::default());
        for (saved, applied) in [(4, 2), (3, 1)] {
            let saved = log_id_if_any(at(1, saved));
            log.save_committed(saved).await.unwrap();
            assert_eq!(log.read_committed().await.unwrap(), saved);
            let applied = at(1, applied);
            RaftGroup::reset_committed(&wal, GROUP, applied);
            let known = log.read_committed().await.unwrap();
            assert_eq!(known, log_id_if_any(applied));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn append_waits_when_the_log_queue_is_full() {
        let (env, handles) = sim::env_on(1, SimDisk::new(1));
        let options = WalOptions {
            segment_bytes: 64 << 10,
            queue_bytes: 10_000,
            ..WalOptions::default()
        };
        let wal = Wal::open_with(env, Path::new("/log"), options).await;
        let wal = wal.unwrap();
        handles.disk.set_sync_latency(Duration::from_millis(100));
        let mut log = GroupLog::new(wal.clone(), GROUP, Installing::default());
        for index in 1..=40 {
            let payload = stored::Payload::Command(&[7; 1_000]);
            let entry = LogEntry {
                position: at(1, index),
                payload: codec::encode(&payload).into(),
            };
            let entry = stored::entry_from_log(entry).unwrap();
            log.append([entry], IOFlushed::noop()).await.unwrap();
        }
        wal.wait_synced(GROUP, LogIndex(40)).await;
    }
}
