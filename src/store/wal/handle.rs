//! `Wal`, the public API of the log: updates the in-memory state, queues records for the writer and
//! waits until they are durable. Does no file I/O itself.

use crate::wal::format::Kind;
use crate::wal::index::Released;
use crate::wal::metrics::WalMetrics;
use crate::wal::shared::Shared;
use crate::wal::state::{Item, Segment, State, Work};
use crate::wal::types::{
    GroupState, LiveRecords, LogEntry, LogPosition, SegmentInfo, Synced, WalOptions,
};
use crate::wal::{read, recovery};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, LogIndex};
use dfs_env::Env;
use parking_lot::MutexGuard;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::oneshot;

/// The write-ahead log of all groups on a node. See the module documentation for its guarantees.
pub struct Wal {
    pub(super) shared: Arc<Shared>,
}

impl Drop for Wal {
    /// Lets the writer drain the queue and exit. Durability does not depend on this.
    fn drop(&mut self) {
        self.shared.state.lock().closing = true;
        self.shared.wake.notify_one();
    }
}

/// Maximum payload bytes in one queue item. A larger append is split.
const ITEM_BYTES_MAX: usize = 4 << 20;

impl Wal {
    /// Like [`Wal::open_with`], with the default options.
    #[cfg(any(test, feature = "testing"))]
    pub async fn open(env: Env, dir: &Path) -> Result<Arc<Wal>> {
        Self::open_with(env, dir, WalOptions::default()).await
    }

    /// Opens or creates the log in `dir` and recovers every group's state.
    ///
    /// # Errors
    /// I/O errors; `corrupt` if no segment header is readable or a segment has the wrong file name;
    /// an unsupported format version. Corruption inside a segment is not an error: see
    /// `Wal::corrupt_entries` and `GroupState::torn_tail`.
    pub async fn open_with(env: Env, dir: &Path, options: WalOptions) -> Result<Arc<Wal>> {
        options.check()?;
        let shared = recovery::open(env, dir, options).await?;
        Ok(Arc::new(Wal { shared }))
    }

    /// Writes the queued records and committed positions, and stops the writer. Later calls fail.
    pub async fn close(&self) {
        self.shared.state.lock().closing = true;
        self.shared.wake.notify_one();
        let mut finished = self.shared.finished.subscribe();
        // The sender lives in `shared`, so waiting cannot fail.
        let _ = finished.wait_for(|finished| *finished).await;
    }

    /// Returns the groups that have any state in the log.
    pub fn groups(&self) -> Vec<GroupId> {
        self.shared.state.lock().groups.keys().copied().collect()
    }

    /// Returns a group's state, including queued changes. An unknown group has an empty state, with
    /// a torn tail if the log has lost records of unknown groups.
    pub fn state(&self, group: GroupId) -> GroupState {
        let state = self.shared.state.lock();
        let Some(known) = state.groups.get(&group) else {
            return GroupState {
                torn_tail: state.unknown_groups_torn_tail,
                ..GroupState::default()
            };
        };
        let some = |position: LogPosition| (position.index.0 > 0).then_some(position);
        GroupState {
            purged: some(known.entries.purged()),
            last: some(known.entries.last()),
            vote: known.vote.clone(),
            committed: known.committed.clone(),
            torn_tail: known.torn_tail,
        }
    }

    /// Returns true while writes are blocked because the disk has no space for another segment.
    pub fn is_full(&self) -> bool {
        self.shared.full.load(Ordering::Relaxed)
    }

    /// Returns what the log has done since it was opened.
    pub fn metrics(&self) -> &WalMetrics {
        &self.shared.metrics
    }

    /// Waits until the queue has space. Call it before `append`.
    pub async fn ready(&self) {
        let is_ready = || {
            let state = self.shared.state.lock();
            state.failed || state.queue_bytes <= self.shared.options.queue_bytes / 4
        };
        dfs_env::wait_until(&self.shared.queue_drained, is_ready).await;
    }

    /// Appends entries. They are readable on return, and durable when `done` is called. Their
    /// indexes must be consecutive and follow the group's last entry.
    ///
    /// # Errors
    /// `failed` if the indexes are not consecutive or a payload exceeds 1 GiB; `busy` if the queue
    /// is full (see `ready`); `unavailable` if the log is closed. After an error, nothing was
    /// appended and `done` is not called.
    pub fn append(&self, group: GroupId, entries: Vec<LogEntry>, done: Synced) -> Result<()> {
        if entries.is_empty() {
            done(Ok(()));
            return Ok(());
        }
        let mut state = self.lock_for_write()?;
        if state.queue_bytes > self.shared.options.queue_bytes {
            let what = "the log's queue is full (the disk cannot keep up with writes)";
            return Err(Error::new(Code::Busy, what));
        }
        let last = state.groups.get(&group).map(|g| g.entries.last_index());
        check_order(group, last.unwrap_or_default(), &entries)?;
        let mut append_id = state.append(group, &entries);
        for (part, done) in split_append(entries, done) {
            let next = append_id.wrapping_add(part.len() as u64);
            let work = Work::Entries {
                append_id,
                entries: part,
                done,
            };
            state.push(Item { group, work });
            append_id = next;
        }
        drop(state);
        self.shared.wake.notify_one();
        Ok(())
    }

    /// Saves a group's vote. Durable on return.
    pub async fn save_vote(&self, group: GroupId, vote: Bytes) -> Result<()> {
        let durable = {
            let mut state = self.lock_for_write()?;
            state.groups.entry(group).or_default().vote = Some(vote.clone());
            self.queue_control_record(&mut state, group, Kind::Vote, vote, Released::default())
        };
        self.wait(durable).await
    }

    /// Saves a group's committed position with the next batch, without a sync of its own. It is
    /// lost if the log is already closed.
    pub fn save_committed(&self, group: GroupId, committed: Bytes) {
        let mut state = self.shared.state.lock();
        state.groups.entry(group).or_default().committed = Some(committed);
        state.committed.insert(group);
        drop(state);
        self.shared.wake.notify_one();
    }

    /// Drops the entries after `last` (`None`: all). Durable on return.
    ///
    /// # Errors
    /// `failed` if `last` is before the purged position or after the last entry.
    pub async fn truncate_after(&self, group: GroupId, last: Option<LogPosition>) -> Result<()> {
        let durable = {
            let mut state = self.lock_for_write()?;
            let entries = state.groups.get(&group).map(|g| &g.entries);
            let purged = entries.map(|e| e.purged()).unwrap_or_default();
            let last = last.unwrap_or(purged);
            let end = entries.map(|e| e.last_index()).unwrap_or_default();
            if last.index < purged.index || last.index > end {
                let what = format!(
                    "group {group}: cannot truncate the log after entry {} (it has entries {} \
                     to {end})",
                    last.index,
                    purged.index.next()
                );
                return Err(Error::failed(what));
            }
            let released = state.truncate(group, last.index);
            self.queue_control_record(&mut state, group, Kind::Truncate, Bytes::new(), released)
        };
        self.wait(durable).await
    }

    /// Drops the entries up to `upto`. Also starts the log of a bootstrapped group: if the log is
    /// empty, `upto` may be any position, and the log continues after it.
    pub async fn purge(&self, group: GroupId, upto: LogPosition) -> Result<()> {
        let durable = {
            let mut state = self.lock_for_write()?;
            let entries = state.groups.get(&group).map(|g| &g.entries);
            let purged = entries.map(|e| e.purged()).unwrap_or_default();
            if upto.index <= purged.index {
                return Ok(());
            }
            let released = state.purge(group, upto);
            self.queue_control_record(&mut state, group, Kind::Purge, Bytes::new(), released)
        };
        self.wait(durable).await
    }

    /// Removes a group with all its state, including its vote. Durable on return.
    pub async fn remove_group(&self, group: GroupId) -> Result<()> {
        let durable = {
            let mut state = self.lock_for_write()?;
            let released = state.remove(group);
            self.queue_control_record(&mut state, group, Kind::Remove, Bytes::new(), released)
        };
        self.wait(durable).await
    }

    /// Clears a group's torn-tail state, after a quorum has reported what it may have lost. Durable
    /// on return.
    pub async fn clear_torn_tail(&self, group: GroupId) -> Result<()> {
        let durable = {
            let mut state = self.lock_for_write()?;
            let unknown = state
                .unknown_groups_torn_tail
                .filter(|_| !state.groups.contains_key(&group));
            let torn_tail = state
                .groups
                .get(&group)
                .map_or(unknown, |known| known.torn_tail);
            if torn_tail.is_none() {
                return Ok(());
            }
            state.groups.entry(group).or_default().torn_tail = None;
            self.queue_control_record(
                &mut state,
                group,
                Kind::ClearTornTail,
                Bytes::new(),
                Released::default(),
            )
        };
        self.wait(durable).await
    }

    /// Returns the entries in `from..to` in order, limited by `bytes_max` (but at least one) and by
    /// the end of the log.
    ///
    /// # Errors
    /// `not_found` if `from` is purged, even during the call; `corrupt`, with segment and offset,
    /// if the first requested entry is corrupt.
    pub async fn read(
        &self,
        group: GroupId,
        from: LogIndex,
        to: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<LogEntry>> {
        read::read(&self.shared, group, from, to, bytes_max).await
    }

    /// Returns the group's highest index that a completed sync covers. A durable purge covers all
    /// indexes up to its position, even those that the log never held.
    pub fn synced(&self, group: GroupId) -> LogIndex {
        let state = self.shared.state.lock();
        state.groups.get(&group).map_or(LogIndex(0), |g| g.synced)
    }

    /// Returns the payload bytes of the entries after `index`.
    pub fn bytes_after(&self, group: GroupId, index: LogIndex) -> u64 {
        let state = self.shared.state.lock();
        let known = state.groups.get(&group);
        known.map_or(0, |g| g.entries.bytes_after(index))
    }

    /// Frees the memory of the synced entries up to `upto`. They remain readable from the disk.
    pub fn uncache(&self, group: GroupId, upto: LogIndex) {
        self.shared.state.lock().uncache(group, upto);
    }

    /// Waits until `synced(group) >= index`; forever if that entry is never appended.
    pub async fn wait_synced(&self, group: GroupId, index: LogIndex) {
        let mut rounds = self.shared.rounds.subscribe();
        while self.synced(group) < index {
            // The sender lives in `shared`, so waiting cannot fail.
            let _ = rounds.changed().await;
        }
    }

    /// Returns all segments, oldest first.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        let state = self.shared.state.lock();
        let info = |(number, segment): (&u64, &Segment)| SegmentInfo {
            number: *number,
            bytes: segment.bytes,
            live: segment
                .live
                .values()
                .fold(LiveRecords::default(), |sum, live| LiveRecords {
                    records: sum.records.saturating_add(live.records),
                    bytes: sum.bytes.saturating_add(live.bytes),
                }),
        };
        state.segments.iter().map(info).collect()
    }

    /// Returns a group's last entry before the newest [`segments_kept`](WalOptions::segments_kept)
    /// segments. Purging every group up to this index frees the older segments.
    pub fn last_index_in_old_segments(&self, group: GroupId) -> Option<LogIndex> {
        let state = self.shared.state.lock();
        let kept = self.shared.options.segments_kept.max(1);
        let oldest = *state.segments.keys().rev().nth(kept - 1)?;
        let mut old = state.segments.range(..oldest);
        if !old.any(|(_, segment)| segment.live.contains_key(&group)) {
            // No old segment has records of this group, so skip the search of its entries.
            return None;
        }
        state.groups.get(&group)?.entries.last_before(oldest)
    }

    /// Locks the state; fails if the log no longer accepts writes.
    pub(super) fn lock_for_write(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.shared.state.lock();
        if state.closing || state.failed {
            return Err(stopped());
        }
        Ok(state)
    }

    /// Queues a control record at the group's current in-memory position.
    fn queue_control_record(
        &self,
        state: &mut State,
        group: GroupId,
        kind: Kind,
        payload: Bytes,
        released: Released,
    ) -> oneshot::Receiver<()> {
        let (done, durable) = oneshot::channel();
        let entries = state.groups.get(&group).map(|g| &g.entries);
        let position = match kind {
            Kind::Purge => entries.map(|e| e.purged()),
            _ => entries.map(|e| e.last()),
        };
        let work = Work::Control {
            kind,
            position: position.unwrap_or_default(),
            payload,
            released,
            done,
        };
        state.push(Item { group, work });
        self.shared.wake.notify_one();
        durable
    }

    pub(super) async fn wait(&self, durable: oneshot::Receiver<()>) -> Result<()> {
        durable.await.map_err(|_| stopped())
    }
}

fn stopped() -> Error {
    Error::unavailable("the write-ahead log has stopped (a write failed, or the node is stopping)")
        .unknown_outcome()
}

fn check_order(group: GroupId, last: LogIndex, entries: &[LogEntry]) -> Result<()> {
    let mut expected = last.next();
    for entry in entries {
        let found = entry.position.index;
        if found != expected {
            let what = format!(
                "group {group}: cannot append entry {found} to the log (expected {expected})"
            );
            return Err(Error::failed(what));
        }
        if entry.payload.len() > 1 << 30 {
            let what = format!(
                "group {group}: entry {found} has {} bytes (limit 1 GiB)",
                entry.payload.len()
            );
            return Err(Error::failed(what));
        }
        expected = expected.next();
    }
    Ok(())
}

/// Splits a large append into parts. The callback goes with the last part.
fn split_append(entries: Vec<LogEntry>, done: Synced) -> Vec<(Vec<LogEntry>, Option<Synced>)> {
    let mut parts: Vec<(Vec<LogEntry>, Option<Synced>)> = Vec::new();
    let mut bytes = 0;
    for entry in entries {
        bytes += entry.payload.len();
        match parts.last_mut() {
            Some((part, _)) if bytes <= ITEM_BYTES_MAX => part.push(entry),
            _ => {
                bytes = entry.payload.len();
                parts.push((vec![entry], None));
            }
        }
    }
    if let Some((_, last)) = parts.last_mut() {
        *last = Some(done);
    }
    parts
}
