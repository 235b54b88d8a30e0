//! Appends to packs. This task does group commit: it takes all queued operations, appends
//! their records with one write and one sync, writes tombstones, updates the index and replies.
//!
//! Ordering within a batch: a new record is durable before an older record of the same chunk gets
//! its tombstone; each change is durable before it enters the index; and the index is updated
//! before the caller gets its reply.
//!
//! A commit costs a hard disk three seeks, however small it is. So on such a disk the appender first
//! waits for as many operations as recent commits have seen, but for no longer than the last commit
//! took. ext4's journal batches its syncs in a similar way. A lone writer does not wait.
//!
//! The records of repair have a queue and commits of their own, which take turns of the disk. No two of
//! them follow each other while other operations wait.

use crate::chunks::core::Core;
use crate::chunks::index::batch::IndexBatch;
use crate::chunks::index::rows::{Location, PackRow, RecordAddress};
use crate::chunks::io::share::Turn;
use crate::chunks::layout::{self, Encoding, RecordHeader};
use crate::chunks::options::REPAIR_BATCH_BYTES;
use crate::chunks::pack::files::ActivePack;
use crate::chunks::pack::ops::{Op, Put, Reply};
use crate::chunks::pack::record;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::FragmentId;
use futures::{StreamExt, stream};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, watch};

/// Bytes before the start of a batch that are also dropped from the page cache. The kernel drops
/// only complete pages, in the groups that it allocated them in, so earlier batches leave some
/// cached.
const DROP_CACHE_LOOKBACK_BYTES: u64 = 4 << 20;
const PAGE_BYTES: u64 = 4_096;

/// Maximum number of operations in one group commit.
const BATCH_OPS_MAX: usize = 1_024;
/// Maximum bytes in one group commit. More would save few syncs, and delay all chunks in it.
const BATCH_BYTES_MAX: u64 = 16 << 20;
/// Maximum wait for further operations: about one small commit of a hard disk.
const COMMIT_DELAY_MAX: Duration = Duration::from_millis(40);
/// On a disk that seeks, a background commit waits while records arrive at most this far apart, and
/// for at most this long. The gap is about the time of a sync.
const BACKGROUND_GAP: Duration = Duration::from_millis(30);
const BACKGROUND_DELAY_MAX: Duration = Duration::from_millis(250);

pub(crate) struct Appender {
    core: Arc<Core>,
    /// Larger than the number of any pack on disk.
    next_pack: u64,
    /// The most operations that were lately in one batch or queued behind it.
    expected_ops: usize,
    last_commit_time: Duration,
}

/// A record to append, with the reply channels of all puts of its chunk.
struct PendingAppend {
    id: FragmentId,
    put: Put,
    before: Option<Location>,
    replies: Vec<Reply>,
}

/// A record that needs a tombstone.
struct PendingTombstone {
    id: FragmentId,
    address: RecordAddress,
    encoding: Encoding,
    /// `None` if a newer record replaced this one; the index is then already up to date.
    reply: Option<Reply>,
}

impl Appender {
    pub fn new(core: Arc<Core>, next_pack: u64) -> Appender {
        Appender {
            core,
            next_pack,
            expected_ops: 0,
            last_commit_time: Duration::ZERO,
        }
    }

    /// Runs until the store is dropped.
    pub async fn run(
        mut self,
        mut ops: mpsc::Receiver<Op>,
        background_ops: mpsc::Receiver<Op>,
        mut stop: watch::Receiver<()>,
    ) {
        let core = self.core.clone();
        let next = |queue| next_background_batch(&core, queue);
        let mut background = stream::unfold(background_ops, next).boxed();
        let mut queued = Vec::new();
        loop {
            // Add to what the last batch left over, but wait only if that is nothing.
            let free = BATCH_OPS_MAX - queued.len();
            let has_work = !queued.is_empty();
            tokio::select! {
                biased;
                _ = stop.changed() => return,
                Some((batch, _turn)) = background.next() => {
                    self.process_all(batch).await;
                    // The next turn may be due already, so the waiting operations go first.
                    queued.extend(std::iter::from_fn(|| ops.try_recv().ok()).take(free));
                    if queued.is_empty() {
                        continue;
                    }
                }
                _ = ops.recv_many(&mut queued, free) => {}
                () = std::future::ready(()), if has_work => {}
            }
            if core.io.seeks {
                self.wait_for_more(&mut ops, &mut queued).await;
            }
            let _appending = core.appending.lock().await;
            let len = self.batch_len(&queued);
            let batch = queued.drain(..len).collect();
            let started = core.env.clock.now();
            self.process_batch(batch).await;
            self.last_commit_time = core.env.clock.now().saturating_sub(started);
            let seen = (len + queued.len() + ops.len()).min(BATCH_OPS_MAX);
            self.expected_ops = seen.max(self.expected_ops * 3 / 4);
        }
    }

    async fn process_all(&mut self, mut ops: Vec<Op>) {
        let core = self.core.clone();
        while !ops.is_empty() {
            let _appending = core.appending.lock().await;
            let len = self.batch_len(&ops);
            let batch = ops.drain(..len).collect();
            self.process_batch(batch).await;
        }
    }

    /// Waits briefly for the expected operations, unless the batch is full.
    async fn wait_for_more(&self, ops: &mut mpsc::Receiver<Op>, queued: &mut Vec<Op>) {
        let filling = async {
            while queued.len() < self.expected_ops && self.batch_len(queued) == queued.len() {
                // The core has a sender, so the queue is never closed.
                ops.recv_many(queued, BATCH_OPS_MAX - queued.len()).await;
            }
        };
        let _ = tokio::time::timeout(self.last_commit_time.min(COMMIT_DELAY_MAX), filling).await;
    }

    /// Returns how many of the operations form the next batch: at least one, and otherwise a bounded
    /// size. Two operations on the same chunk share a batch only if both are uploads with the same
    /// codec.
    fn batch_len(&self, ops: &[Op]) -> usize {
        let bytes_max = BATCH_BYTES_MAX.min(self.core.options.pack_bytes_max);
        let mut bytes = 0;
        let mut seen = HashMap::new();
        for (at, op) in ops.iter().enumerate() {
            let put = op.put.as_ref();
            bytes = put.map_or(bytes, |put| layout::record_end(bytes, op.id, put.encoding));
            let upload = put.filter(|put| put.moved_from.is_none());
            let codec = upload.map(|put| put.encoding.codec);
            let earlier = seen.insert(op.id, codec);
            let conflicts = earlier.is_some_and(|earlier| codec.is_none() || earlier != codec);
            if conflicts || bytes > bytes_max {
                return at.max(1);
            }
        }
        ops.len()
    }

    async fn process_batch(&mut self, ops: Vec<Op>) {
        let located = match self.locate(&ops).await {
            Ok(located) => located,
            Err(error) => return respond(ops.into_iter().map(|op| op.reply), Err(error)),
        };
        let (appends, mut removals) = self.plan(ops, located);
        removals.extend(self.append(appends).await);
        self.remove_records(removals).await;
    }

    fn active(&self) -> Option<(ActivePack, PackRow)> {
        let active = self.core.active_pack.lock().clone()?;
        let row = self.core.index.row(active.pack)?;
        Some((active, row))
    }

    /// Returns the current locations of the chunks, once the index can take more changes. If it has no
    /// space for a flush, puts are rejected at its limit and removals at four times the limit.
    async fn locate(&self, ops: &[Op]) -> Result<Vec<Option<Location>>> {
        self.core.guard.check()?;
        let limit = self.core.options.index_changes_max;
        let has_puts = ops.iter().any(|op| op.put.is_some());
        let hard_limit = if has_puts { limit } else { 4 * limit };
        self.core.index.flush_over(limit, hard_limit).await?;
        // The store may have stopped during the flush.
        self.core.guard.check()?;
        let ids = ops.iter().map(|op| op.id).collect();
        self.core.index.get_many(ids).await
    }

    /// Splits operations into records to append and tombstones to write. Replies at once to
    /// operations that need neither.
    fn plan(
        &self,
        ops: Vec<Op>,
        located: Vec<Option<Location>>,
    ) -> (Vec<PendingAppend>, Vec<PendingTombstone>) {
        let mut appends: Vec<PendingAppend> = Vec::new();
        let mut removals = Vec::new();
        let mut at: HashMap<FragmentId, usize> = HashMap::new();
        for (Op { id, put, reply }, before) in ops.into_iter().zip(located) {
            match (put, before) {
                (Some(_), _) if at.contains_key(&id) => appends[at[&id]].replies.push(reply),
                (Some(put), _) if self.is_needed(id, &put, before) => {
                    at.insert(id, appends.len());
                    appends.push(PendingAppend {
                        id,
                        put,
                        before,
                        replies: vec![reply],
                    });
                }
                (None, Some(Location::Pack { address, encoding })) => {
                    removals.push(PendingTombstone {
                        id,
                        address,
                        encoding,
                        reply: Some(reply),
                    })
                }
                _ => respond([reply], Ok(false)),
            }
        }
        (appends, removals)
    }

    fn is_needed(&self, id: FragmentId, put: &Put, before: Option<Location>) -> bool {
        match put.moved_from {
            Some(from) => matches!(before, Some(Location::Pack { address, .. }) if address == from),
            // The file would stay behind, and return after the record's removal.
            None if matches!(before, Some(Location::File { .. })) => false,
            None => before.is_none_or(|here| {
                here.is_superseded_by(id, put.encoding) || self.core.is_unusable(&id, &here)
            }),
        }
    }

    /// Appends records with one write and one sync, updates the index and replies. Returns the
    /// replaced records, which need tombstones.
    async fn append(&mut self, appends: Vec<PendingAppend>) -> Vec<PendingTombstone> {
        if appends.is_empty() {
            return Vec::new();
        }
        let written = self.write(&appends).await;
        let mut index_batch = IndexBatch::new(&self.core.index);
        let mut removals = Vec::new();
        let headers = written.as_deref().unwrap_or_default();
        for (append, header) in appends.iter().zip(headers) {
            index_batch.add_record(header);
            index_batch.set_location(append.id, append.before, Some(header.location()));
            // A record that compaction copied needs no tombstone: its pack will be removed.
            if let Some(Location::Pack { address, encoding }) = append.before
                && append.put.moved_from.is_none()
            {
                removals.push(PendingTombstone {
                    id: append.id,
                    address,
                    encoding,
                    reply: None,
                });
            }
        }
        index_batch.apply();
        for header in headers {
            self.core.quarantine.remove(&header.id);
        }
        let replies = appends.into_iter().flat_map(|append| append.replies);
        respond(replies, written.map(|_| true));
        removals
    }

    /// Writes and syncs the records. After an error, none of them counts as stored.
    async fn write(&mut self, appends: &[PendingAppend]) -> Result<Vec<RecordHeader>> {
        let (ActivePack { pack, file }, start) = self.pack_with_space(appends).await?;
        // Invariant 4: a scan finds only aligned records.
        assert!(start.is_multiple_of(layout::ALIGN));
        let mut parts = Vec::with_capacity(appends.len() * 4);
        let mut headers = Vec::with_capacity(appends.len());
        let mut offset = start;
        for PendingAppend { id, put, .. } in appends {
            assert_eq!(
                put.data.iter().map(Bytes::len).sum::<usize>(),
                put.encoding.stored_len as usize,
                "invariant 1"
            );
            let header = RecordHeader {
                pack,
                offset,
                encoding: put.encoding,
                id: *id,
            };
            parts.extend(record::parts(&header, &put.hashes, &put.data));
            headers.push(header);
            offset = header.end();
        }
        if let Err(error) = self.core.io.write_sync(&*file, start, parts).await {
            let path = self.core.packs.path(pack);
            let error = self.core.guard.failed_write("write to pack", &path, &error);
            // Truncate the partial write. If that fails too, stop appending to this pack.
            if file.set_len(start).await.is_err() {
                self.core.close_active_pack();
            }
            return Err(error);
        }
        // Pages that are read later are cached again. Keep the last page, which the next append
        // extends.
        file.drop_cache(
            start.saturating_sub(DROP_CACHE_LOOKBACK_BYTES),
            offset & !(PAGE_BYTES - 1),
        );
        Ok(headers)
    }

    /// Returns a pack that can take the records, with its append offset. Creates a
    /// new pack if the active one is too full.
    async fn pack_with_space(&mut self, appends: &[PendingAppend]) -> Result<(ActivePack, u64)> {
        let options = &self.core.options;
        let records = appends.len() as u32;
        if let Some((active, row)) = self.active() {
            let end = appends.iter().fold(row.end, |end, append| {
                layout::record_end(end, append.id, append.put.encoding)
            });
            // One tombstone slot is reserved for the retirement marker.
            let has_slots = row.records.saturating_add(records) < row.slots;
            if has_slots && (row.records == 0 || end <= options.pack_bytes_max) {
                return Ok((active, row.end));
            }
            self.core.close_active_pack();
        }
        let slots = options.pack_records_max.max(records).saturating_add(1);
        let pack = self.next_pack;
        let file = self.core.packs.create(pack, slots).await?;
        self.next_pack += 1;
        let row = PackRow::empty(slots);
        self.core.index.set_pack(pack, Some(row));
        let active = ActivePack { pack, file };
        *self.core.active_pack.lock() = Some(active.clone());
        Ok((active, row.end))
    }

    /// Writes tombstones with one sync per pack, updates the index and replies.
    async fn remove_records(&self, removals: Vec<PendingTombstone>) {
        let mut by_pack: BTreeMap<u64, Vec<PendingTombstone>> = BTreeMap::new();
        for removal in removals {
            by_pack
                .entry(removal.address.pack)
                .or_default()
                .push(removal);
        }
        // One write of the list for all. If that fails, so does each pack below.
        let packs = Vec::from_iter(by_pack.keys().copied());
        let _ = self.core.intents.record(&self.core.index, &packs).await;
        for (pack, removals) in by_pack {
            let offsets: Vec<u64> = removals.iter().map(|it| it.address.offset).collect();
            let done = self.core.write_tombstones(pack, &offsets).await;
            let mut index_batch = IndexBatch::new(&self.core.index);
            if let (Ok(written), Some(row)) = (&done, index_batch.row(pack)) {
                row.tombstones += written;
            }
            let mut removed = Vec::new();
            for removal in &removals {
                // A replaced record is already dead in the index, with or without its tombstone.
                if done.is_ok() && removal.reply.is_some() {
                    let PendingTombstone {
                        address, encoding, ..
                    } = *removal;
                    let location = Location::Pack { address, encoding };
                    index_batch.set_location(removal.id, Some(location), None);
                    removed.push(removal.id);
                }
            }
            index_batch.apply();
            removed
                .iter()
                .for_each(|id| self.core.quarantine.remove(id));
            let replies = removals.into_iter().filter_map(|removal| removal.reply);
            respond(replies, done.map(|_| true));
            self.core.compaction.notify_one();
        }
    }
}

fn respond(replies: impl IntoIterator<Item = Reply>, result: Result<bool>) {
    for reply in replies {
        // The caller may have been cancelled.
        let _ = reply.send(result.clone());
    }
}

/// Collects the records of the next background commit, and waits for its turn. Returns the queue too.
async fn next_background_batch(
    core: &Core,
    mut queue: mpsc::Receiver<Op>,
) -> Option<((Vec<Op>, Turn<'_>), mpsc::Receiver<Op>)> {
    let mut batch = vec![queue.recv().await?];
    if core.io.seeks {
        let filling = async {
            while !is_full(&batch)
                && let Ok(Some(op)) = tokio::time::timeout(BACKGROUND_GAP, queue.recv()).await
            {
                batch.push(op);
            }
        };
        let _ = tokio::time::timeout(BACKGROUND_DELAY_MAX, filling).await;
    }
    let turn = core.io.share.turn(REPAIR_BATCH_BYTES).await;
    while !is_full(&batch)
        && let Ok(op) = queue.try_recv()
    {
        batch.push(op);
    }
    Some(((batch, turn), queue))
}

fn is_full(background_batch: &[Op]) -> bool {
    let puts = background_batch.iter().filter_map(|op| op.put.as_ref());
    let bytes: u64 = puts.map(|put| u64::from(put.encoding.stored_len)).sum();
    bytes >= REPAIR_BATCH_BYTES || background_batch.len() >= BATCH_OPS_MAX
}
