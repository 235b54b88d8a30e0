//! The only task that writes to the log's files. It does group commit: writes all queued records as
//! one batch, syncs once and runs the callbacks. It also switches, frees and rewrites segments.
//! Started by recovery.
//!
//! `create` makes a new segment, and `rewrite` moves the live records out of the oldest one.

pub(super) mod create;
mod rewrite;

use crate::wal::batch::{self, EncodedBatch, PendingRecord};
use crate::wal::format::{self, CHECKPOINT_COPIES, GroupMeta, Kind, ROW_BYTES, record_bytes};
use crate::wal::segment;
use crate::wal::shared::Shared;
use crate::wal::state::{Item, State, Work};
use create::{ActiveSegment, PreviousSegment, create_segment};
use dfs_core::types::GroupId;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Interval between attempts to create a segment on a full disk.
const DISK_FULL_RETRY: Duration = Duration::from_millis(200);

pub(super) struct Writer {
    pub shared: Arc<Shared>,
    pub active: ActiveSegment,
    /// Sequence of the next batch.
    pub sequence: u64,
    /// Batches up to this one are synced.
    pub synced: u64,
    /// The synced sequence number that the newest batch header records.
    pub recorded_synced: u64,
    /// The state of every group as of the last written batch.
    pub durable: BTreeMap<GroupId, GroupMeta>,
    /// True after a segment switch, and while rewriting makes progress: the oldest segment may be
    /// worth rewriting.
    pub should_rewrite: bool,
}

enum Next {
    Round(Vec<Item>),
    Idle,
    Closed,
}

impl Writer {
    pub async fn run(mut self) {
        let outcome = self.work().await;
        if let Err(error) = outcome {
            let closing = self.shared.state.lock().closing;
            if segment::is_full(&error) && closing {
                // The log was closed while it waited for space. The queued records were never
                // acknowledged.
                self.shared.abort(&error)
            } else {
                self.shared.fail(&error)
            }
        }
        self.shared.preallocator.wait_until_idle().await;
        self.shared.finished.send_replace(true);
    }

    async fn work(&mut self) -> io::Result<()> {
        loop {
            match self.next().await {
                Next::Round(items) => {
                    self.write(items).await?;
                    if self.should_rewrite {
                        self.should_rewrite = self.rewrite_oldest().await?;
                    }
                    self.free_segments().await?;
                }
                Next::Idle => self.write_sync_marker().await?,
                Next::Closed => {
                    if self.needs_sync_marker() {
                        self.write_sync_marker().await?;
                    }
                    return self.active.file.sync().await;
                }
            }
        }
    }

    async fn next(&mut self) -> Next {
        loop {
            if !self.shared.state.lock().queue.is_empty() {
                // Let groups that are about to append join this batch, which saves a sync.
                tokio::task::yield_now().await;
            }
            {
                let mut state = self.shared.state.lock();
                if !state.queue.is_empty() {
                    let free_bytes = self.active.bytes.saturating_sub(self.active.end);
                    let head = record_bytes(0) + format::BLOCK;
                    return Next::Round(
                        state.take(free_bytes.saturating_sub(head), ROW_BYTES as u64),
                    );
                }
                if state.closing {
                    return Next::Closed;
                }
            }
            let wakeup = self.shared.wake.notified();
            if !self.needs_sync_marker() {
                wakeup.await;
            } else if tokio::time::timeout(self.shared.options.sync_marker_after, wakeup)
                .await
                .is_err()
            {
                return Next::Idle;
            }
        }
    }

    fn needs_sync_marker(&self) -> bool {
        self.recorded_synced < self.synced || !self.shared.state.lock().committed.is_empty()
    }

    /// Writes and syncs one batch with all items and as many committed positions as fit, then
    /// notifies the callers.
    pub async fn write(&mut self, items: Vec<Item>) -> io::Result<()> {
        let mut records = Vec::new();
        items.iter().for_each(|item| item.records(&mut records));
        let bytes = size(&records);
        if self.active.end.saturating_add(bytes) > self.active.bytes {
            self.switch(bytes).await?;
        }
        self.add_committed(&mut records);
        let encoded = self.encode_batch(&records);
        let at = self.active.end;
        let parts = encoded.parts;
        let clock = &self.shared.env.clock;
        let metrics = &self.shared.metrics;
        let began = clock.now();
        self.active.file.write_sync(at, parts).await?;
        metrics.syncs.observe(clock.now().saturating_sub(began));
        metrics.written_bytes.inc_by(encoded.bytes);
        self.synced = self.record_written(encoded.bytes, &records);
        self.active.synced_end = self.active.end;
        let locations: Vec<(u64, u32)> = encoded
            .offsets
            .iter()
            .map(|offset| (self.active.number, offset32(at.saturating_add(*offset))))
            .collect();
        self.complete(items, &locations);
        Ok(())
    }

    /// Adds as many unwritten committed positions as fit.
    fn add_committed(&self, records: &mut Vec<PendingRecord>) {
        let mut state = self.shared.state.lock();
        let free_bytes = self.active.bytes.saturating_sub(self.active.end);
        let mut bytes = size(records);
        let waiting: Vec<GroupId> = state.committed.iter().copied().collect();
        for group in waiting {
            let committed = state.groups.get(&group).and_then(|g| g.committed.clone());
            let Some(payload) = committed else {
                state.committed.remove(&group);
                continue;
            };
            bytes += record_bytes(payload.len()) + format::padded(ROW_BYTES as u64);
            if bytes > free_bytes {
                return;
            }
            state.committed.remove(&group);
            records.push(PendingRecord {
                kind: Kind::Committed,
                group,
                position: self.durable.get(&group).map(|m| m.last).unwrap_or_default(),
                payload,
            });
        }
    }

    fn encode_batch(&self, records: &[PendingRecord]) -> EncodedBatch {
        let rows = batch::directory(records, |group| self.durable.get(&group));
        let seed = self.active.seed;
        batch::encode(seed, self.sequence, self.synced, &rows, records)
    }

    /// Updates the writer's state after a batch was written. Returns the batch's sequence number.
    fn record_written(&mut self, bytes: u64, records: &[PendingRecord]) -> u64 {
        for record in records {
            if record.kind == Kind::Remove {
                self.durable.remove(&record.group);
            } else if record.kind != Kind::Rewrite {
                let meta = self.durable.entry(record.group).or_default();
                meta.apply(record.kind, record.position, &record.payload);
            }
        }
        self.recorded_synced = self.synced;
        self.active.end += bytes;
        let sequence = self.sequence;
        self.sequence += 1;
        sequence
    }

    /// Updates the shared state for a durable batch and notifies its callers.
    fn complete(&self, items: Vec<Item>, locations: &[(u64, u32)]) {
        let mut locations = locations.iter().copied();
        let mut callbacks = Vec::new();
        let mut waiting = Vec::new();
        {
            let mut state = self.shared.state.lock();
            for item in items {
                complete_one(
                    &mut state,
                    item,
                    &mut locations,
                    &mut callbacks,
                    &mut waiting,
                );
            }
            state.evict(self.shared.options.cache_bytes);
        }
        for done in callbacks {
            done(Ok(()));
        }
        for done in waiting {
            // The caller may have been cancelled.
            let _ = done.send(());
        }
        self.shared.rounds.send_modify(|round| *round += 1);
        self.shared.queue_drained.notify_waiters();
    }

    /// Appends a sync marker to an idle log: an unsynced batch that records which batches are
    /// synced and carries the committed positions. It lets recovery tell corruption of the last
    /// batch from a torn write.
    async fn write_sync_marker(&mut self) -> io::Result<()> {
        let free_bytes = self.active.bytes.saturating_sub(self.active.end);
        let mut records = Vec::new();
        self.add_committed(&mut records);
        let left = !self.shared.state.lock().committed.is_empty();
        let encoded = self.encode_batch(&records);
        if left || encoded.bytes > free_bytes {
            // The segment is full. The next segment's checkpoint records the same information, so
            // requeue the committed positions for it.
            let taken = records.iter().map(|record| record.group);
            self.shared.state.lock().committed.extend(taken);
            return self.switch(0).await;
        }
        let at = self.active.end;
        self.active.file.write_at(at, encoded.parts).await?;
        self.record_written(encoded.bytes, &records);
        Ok(())
    }

    /// Switches to a new segment with space for `bytes` after its checkpoint.
    async fn switch(&mut self, bytes: u64) -> io::Result<()> {
        self.take_committed();
        let previous = PreviousSegment {
            number: self.active.number,
            end: self.active.synced_end,
            sequence: self.sequence,
            synced: self.synced,
        };
        self.active = self.create_segment_with_retries(&previous, bytes).await?;
        self.sequence += CHECKPOINT_COPIES;
        self.synced = self.sequence - 1;
        self.recorded_synced = self.synced;
        self.should_rewrite = true;
        Ok(())
    }

    /// Creates a segment, retrying while the disk is full. All writes wait meanwhile: acknowledged
    /// data is safe, and the groups continue on other nodes.
    async fn create_segment_with_retries(
        &self,
        previous: &PreviousSegment,
        bytes: u64,
    ) -> io::Result<ActiveSegment> {
        let shared = &self.shared;
        loop {
            let created = create_segment(shared, &self.durable, previous, bytes).await;
            let waits = match &created {
                Err(error) => segment::is_full(error) && !shared.state.lock().closing,
                Ok(_) => false,
            };
            if shared.full.swap(waits, Ordering::Relaxed) != waits {
                if waits {
                    tracing::warn!("the log is waiting for disk space for its next segment")
                } else {
                    tracing::warn!("the log is no longer waiting for disk space")
                }
            }
            if !waits {
                return created;
            }
            tokio::time::sleep(DISK_FULL_RETRY).await;
        }
    }

    /// Moves the unwritten committed positions into the state for the next checkpoint.
    fn take_committed(&mut self) {
        let mut state = self.shared.state.lock();
        for group in std::mem::take(&mut state.committed) {
            let committed = state.groups.get(&group).and_then(|g| g.committed.clone());
            if committed.is_some() {
                self.durable.entry(group).or_default().committed = committed;
            }
        }
    }

    /// Removes the oldest segments while they have no live records. Removal is strictly oldest
    /// first, because a control record must outlive the records that it drops.
    pub async fn free_segments(&mut self) -> io::Result<()> {
        let mut freed = Vec::new();
        {
            let mut state = self.shared.state.lock();
            while let Some(oldest) = state.segments.first_entry() {
                if *oldest.key() >= self.active.number || !oldest.get().live.is_empty() {
                    break;
                }
                freed.push(oldest.remove_entry());
            }
        }
        if freed.is_empty() {
            return Ok(());
        }
        let shared = &self.shared;
        let disk = &shared.env.disk;
        let mut recycled = None;
        for (number, segment) in freed {
            let path = segment::path(&shared.dir, number);
            if recycled.is_none() && shared.preallocator.can_recycle() {
                let recycled_path = shared.preallocator.path(&shared.dir);
                disk.rename(&path, &recycled_path).await?;
                recycled = Some((recycled_path, segment.file));
            } else {
                disk.remove(&path).await?;
            }
        }
        disk.sync_dir(&shared.dir).await?;
        if let Some(recycled) = recycled {
            shared.preallocator.recycle(recycled);
        }
        Ok(())
    }
}

/// Returns an upper bound on the size of a batch.
fn size(records: &[PendingRecord]) -> u64 {
    let lens = records.iter().map(|record| record.payload.len());
    // Each record may belong to a different group.
    batch::bytes_max(records.len(), lens)
}

/// Narrows an offset to 32 bits. Segments are always smaller than 4 GiB.
fn offset32(offset: u64) -> u32 {
    u32::try_from(offset).expect("a segment is shorter than 4 GiB")
}

fn complete_one(
    state: &mut State,
    item: Item,
    locations: &mut impl Iterator<Item = (u64, u32)>,
    callbacks: &mut Vec<crate::wal::types::Synced>,
    waiting: &mut Vec<tokio::sync::oneshot::Sender<()>>,
) {
    let group = item.group;
    match item.work {
        Work::Entries {
            append_id,
            entries,
            done,
        } => {
            for ((append_id, entry), location) in (append_id..).zip(&entries).zip(&mut *locations) {
                state.mark_synced(group, entry, append_id, location);
            }
            callbacks.extend(done);
        }
        Work::Rewrite { entries, done } => {
            for (entry, location) in entries.iter().zip(&mut *locations) {
                state.mark_moved(group, entry, location);
            }
            waiting.extend(done);
        }
        Work::Control {
            kind,
            position,
            released,
            done,
            ..
        } => {
            locations.next();
            state.release(group, &released);
            if let (Kind::Purge, Some(target)) = (kind, state.groups.get_mut(&group)) {
                let upto = position.index.min(target.entries.purged().index);
                target.synced = target.synced.max(upto);
            }
            waiting.push(done);
        }
    }
}
