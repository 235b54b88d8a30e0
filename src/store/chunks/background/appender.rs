//! The only writer of packs. This task does group commit: it takes all queued operations, appends
//! their records with one write and one sync, writes tombstones, updates the index and replies.
//!
//! Ordering within a batch: a new record is durable before an older record of the same chunk gets
//! its tombstone; each change is durable before it enters the index; and the index is updated
//! before the caller gets its reply.

use crate::chunks::background::ops::{Op, Put, PutReply, Reply, respond};
use crate::chunks::core::Core;
use crate::chunks::index::batch::IndexBatch;
use crate::chunks::index::rows::{Location, PackRow, RecordAddress, Update};
use crate::chunks::layout::{self, RecordHeader, Tombstone};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::ChunkHash;
use dfs_env::DiskFile;
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use tokio::sync::mpsc;

/// Zeros between a record's data and the next record.
static PADDING: [u8; layout::ALIGN as usize] = [0; layout::ALIGN as usize];

/// Bytes before the start of a batch that are also dropped from the page cache. The kernel drops
/// only complete pages, in the groups that it allocated them in, so earlier batches leave some
/// cached.
const DROP_CACHE_LOOKBACK_BYTES: u64 = 4 << 20;
const PAGE_BYTES: u64 = 4_096;

/// The active pack is closed for compaction once half of it and this many bytes are dead. On a full
/// disk, no append would ever close it.
const ACTIVE_DEAD_BYTES_MAX: u64 = 4 << 20;

/// The pack that receives appends.
pub(crate) struct ActivePack {
    pub pack: u64,
    pub file: Arc<dyn DiskFile>,
}

pub(crate) struct Appender {
    core: Arc<Core>,
    ops: mpsc::Receiver<Op>,
    active: Option<ActivePack>,
    /// Larger than the number of any pack on disk.
    next_pack: u64,
    /// An operation that did not fit into the previous batch.
    carry: Option<Op>,
}

/// A record to append, with the reply channels of duplicate puts of the same chunk.
struct PendingAppend {
    put: Put,
    before: Option<Location>,
    duplicates: Vec<PutReply>,
}

/// A record that needs a tombstone.
struct PendingTombstone {
    hash: ChunkHash,
    address: RecordAddress,
    len: u32,
    /// `None` if a newer record replaced this one; the index is then already up to date.
    reply: Option<Reply>,
}

impl Appender {
    pub fn new(
        core: Arc<Core>,
        ops: mpsc::Receiver<Op>,
        active: Option<ActivePack>,
        next_pack: u64,
    ) -> Self {
        Appender {
            core,
            ops,
            active,
            next_pack,
            carry: None,
        }
    }

    /// Runs until all senders are dropped.
    pub async fn run(mut self) {
        while let Some(ops) = self.next_batch().await {
            self.process_batch(ops).await;
        }
    }

    /// Takes the queued operations, up to one pack's worth. Two operations on the same chunk share
    /// a batch only if both are uploads.
    async fn next_batch(&mut self) -> Option<Vec<Op>> {
        let first = match self.carry.take() {
            Some(op) => op,
            None => self.ops.recv().await?,
        };
        let exclusive = first.is_exclusive();
        let upload = |op: &Op| matches!(op, Op::Put(put) if put.moved_from.is_none());
        let mut bytes = first.record_bytes();
        let mut seen: HashMap<ChunkHash, bool> = HashMap::new();
        seen.extend(first.hash().map(|hash| (hash, upload(&first))));
        let mut batch = vec![first];
        while !exclusive && batch.len() < self.core.options.batch_records_max {
            let Ok(op) = self.ops.try_recv() else { break };
            bytes += op.record_bytes();
            let earlier = op.hash().and_then(|hash| seen.get(&hash).copied());
            let conflicts = earlier.is_some_and(|earlier| !earlier || !upload(&op));
            if op.is_exclusive() || conflicts || bytes > self.core.options.pack_bytes_max {
                self.carry = Some(op);
                break;
            }
            seen.extend(op.hash().map(|hash| (hash, upload(&op))));
            batch.push(op);
        }
        Some(batch)
    }

    async fn process_batch(&mut self, mut ops: Vec<Op>) {
        if let Err(error) = self.admit(&ops).await {
            return ops.into_iter().for_each(|op| op.reject(&error));
        }
        if ops.len() == 1 && ops[0].is_exclusive() {
            return match ops.pop() {
                Some(Op::Retire { pack, reply }) => respond(reply, self.retire(pack).await),
                Some(Op::Roll { reply }) => {
                    self.active = None;
                    respond(reply, Ok(()));
                }
                _ => unreachable!("only these operations are exclusive"),
            };
        }
        let hashes = ops.iter().filter_map(Op::hash).collect();
        let located = match self.core.index.get_many(hashes).await {
            Ok(located) => located,
            Err(error) => return ops.into_iter().for_each(|op| op.reject(&error)),
        };
        let (appends, mut removals) = self.plan(ops, located);
        removals.extend(self.append(appends).await);
        self.remove_records(removals).await;
        self.close_if_half_dead();
    }

    fn close_if_half_dead(&mut self) {
        let active = self.active.as_ref();
        let row = active.and_then(|active| self.core.index.row(active.pack));
        if row.is_some_and(|row| row.dead_bytes >= ACTIVE_DEAD_BYTES_MAX.max(row.end / 2)) {
            self.active = None;
            (self.core.active_pack).store(0, std::sync::atomic::Ordering::Release);
            self.core.compaction.notify_one();
        }
    }

    /// Bounds the number of unflushed index changes. If the index has no space for a flush, puts
    /// are rejected at the limit and removals at four times the limit.
    async fn admit(&self, ops: &[Op]) -> Result<()> {
        self.core.guard.check()?;
        let limit = self.core.options.index_changes_max;
        let pending = self.core.index.pending();
        if pending < limit {
            return Ok(());
        }
        let puts = ops.iter().any(|op| matches!(op, Op::Put(_)));
        match self.core.index.flush().await {
            Err(error) if puts || pending >= limit.saturating_mul(4) => Err(error),
            _ => self.core.guard.check(),
        }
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
        let mut at: HashMap<ChunkHash, usize> = HashMap::new();
        for (op, before) in ops.into_iter().zip(located) {
            match (op, before) {
                (Op::Put(put), _) if at.contains_key(&put.hash) => {
                    appends[at[&put.hash]].duplicates.push(put.reply);
                }
                (Op::Put(put), before) => {
                    let needed = match put.moved_from {
                        Some(from) => {
                            matches!(before, Some(Location::Pack { address, .. }) if address == from)
                        }
                        None => before.is_none_or(|here| self.core.is_unusable(&put.hash, &here)),
                    };
                    if needed {
                        at.insert(put.hash, appends.len());
                        appends.push(PendingAppend {
                            put,
                            before,
                            duplicates: Vec::new(),
                        });
                    } else {
                        respond(put.reply, Ok(true));
                    }
                }
                (Op::Remove { hash, reply }, Some(Location::Pack { address, len })) => {
                    removals.push(PendingTombstone {
                        hash,
                        address,
                        len,
                        reply: Some(reply),
                    });
                }
                (Op::Remove { reply, .. }, _) => respond(reply, Ok(())),
                (op @ (Op::Retire { .. } | Op::Roll { .. }), _) => {
                    op.reject(&Error::failed(
                        "an exclusive operation cannot be part of a batch",
                    ));
                }
            }
        }
        (appends, removals)
    }

    /// Appends records with one write and one sync, updates the index and replies. Returns the
    /// replaced records, which need tombstones.
    async fn append(&mut self, appends: Vec<PendingAppend>) -> Vec<PendingTombstone> {
        if appends.is_empty() {
            return Vec::new();
        }
        let addresses = match self.write(&appends).await {
            Ok(addresses) => addresses,
            Err(error) => {
                for append in appends {
                    for reply in append.duplicates.into_iter().chain([append.put.reply]) {
                        respond(reply, Err(error.clone()));
                    }
                }
                return Vec::new();
            }
        };
        let mut index_batch = IndexBatch::new(&self.core.index);
        let mut removals = Vec::new();
        let mut replies = Vec::new();
        for (append, address) in appends.into_iter().zip(addresses) {
            let Put { hash, len, .. } = append.put;
            index_batch.set_location(hash, append.before, Some(Location::Pack { address, len }));
            if let Some(row) = index_batch.row(address.pack) {
                row.records += 1;
                row.end = address.offset + layout::record_bytes(len);
            }
            if let Some(Location::Pack { address, len }) = append.before {
                index_batch.mark_dead(address, len);
                // A record that compaction copied needs no tombstone: its pack will be removed.
                if append.put.moved_from.is_none() {
                    removals.push(PendingTombstone {
                        hash,
                        address,
                        len,
                        reply: None,
                    });
                }
            }
            self.core.quarantine.remove(&hash);
            replies.extend(append.duplicates);
            replies.push(append.put.reply);
        }
        index_batch.apply();
        replies
            .into_iter()
            .for_each(|reply| respond(reply, Ok(false)));
        removals
    }

    /// Writes and syncs the records. After an error, none of them counts as stored.
    async fn write(&mut self, appends: &[PendingAppend]) -> Result<Vec<RecordAddress>> {
        let bytes: u64 = appends
            .iter()
            .map(|append| layout::record_bytes(append.put.len))
            .sum();
        let (pack, file, start) = self.pack_with_space(appends.len() as u32, bytes).await?;
        let mut parts = Vec::with_capacity(appends.len() * 3);
        let mut addresses = Vec::with_capacity(appends.len());
        let mut offset = start;
        for PendingAppend { put, .. } in appends {
            let header = RecordHeader {
                pack,
                offset,
                len: put.len,
                hash: put.hash,
            };
            parts.push(Bytes::copy_from_slice(&header.encode()));
            parts.extend(put.data.iter().cloned());
            let padding = layout::align(u64::from(put.len)) - u64::from(put.len);
            parts.push(Bytes::from_static(&PADDING[..padding as usize]));
            addresses.push(RecordAddress { pack, offset });
            offset += layout::record_bytes(put.len);
        }
        if let Err(error) = file.write_sync(start, parts).await {
            let path = self.core.packs.path(pack);
            let error = self.core.guard.failed_write("write to pack", &path, &error);
            // Truncate the partial write. If that fails too, stop appending to this pack.
            if file.set_len(start).await.is_err() {
                self.active = None;
            }
            return Err(error);
        }
        // Pages that are read later are cached again. Keep the last page, which the next append
        // extends.
        file.drop_cache(
            start.saturating_sub(DROP_CACHE_LOOKBACK_BYTES),
            offset & !(PAGE_BYTES - 1),
        );
        Ok(addresses)
    }

    /// Returns a pack that can take the given records and bytes, with its append offset. Creates a
    /// new pack if the active one is too full.
    async fn pack_with_space(
        &mut self,
        records: u32,
        bytes: u64,
    ) -> Result<(u64, Arc<dyn DiskFile>, u64)> {
        let options = &self.core.options;
        if let Some(active) = &self.active {
            let row = self.core.index.row(active.pack).unwrap_or_default();
            let empty = row.records == 0;
            // One tombstone slot is reserved for the retirement marker.
            let fits = row.records.saturating_add(records) < row.slots
                && (empty || row.end.saturating_add(bytes) <= options.pack_bytes_max);
            if fits {
                return Ok((active.pack, active.file.clone(), row.end));
            }
            self.active = None;
            self.core.compaction.notify_one();
        }
        let slots = options.pack_records_max.max(records).saturating_add(1);
        let pack = self.next_pack;
        let file = self.core.packs.create(pack, slots).await?;
        self.next_pack += 1;
        let row = PackRow::empty(slots);
        self.core.index.apply(Update {
            chunks: Vec::new(),
            packs: vec![(pack, Some(row))],
        });
        self.core
            .active_pack
            .store(pack, std::sync::atomic::Ordering::Release);
        self.active = Some(ActivePack {
            pack,
            file: file.clone(),
        });
        Ok((pack, file, row.end))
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
        for (pack, removals) in by_pack {
            let addresses: Vec<RecordAddress> = removals.iter().map(|r| r.address).collect();
            let done = self.write_tombstones(pack, &addresses).await;
            let mut index_batch = IndexBatch::new(&self.core.index);
            if let (Ok(written), Some(row)) = (&done, index_batch.row(pack)) {
                row.tombstones += written;
            }
            let mut replies = Vec::new();
            for removal in removals {
                // A replaced record is already dead in the index, with or without its tombstone.
                let Some(reply) = removal.reply else { continue };
                if done.is_ok() {
                    let PendingTombstone { address, len, .. } = removal;
                    index_batch.set_location(
                        removal.hash,
                        Some(Location::Pack { address, len }),
                        None,
                    );
                    index_batch.mark_dead(address, len);
                    self.core.quarantine.remove(&removal.hash);
                }
                replies.push(reply);
            }
            index_batch.apply();
            for reply in replies {
                respond(reply, done.clone().map(|_| ()));
            }
            if self.core.is_compactable(pack) {
                self.core.compaction.notify_one();
            }
        }
    }

    /// Writes tombstones and returns the number of slots used. Slots run out only after corruption;
    /// a removal then persists only as long as the index does.
    async fn write_tombstones(&self, pack: u64, addresses: &[RecordAddress]) -> Result<u32> {
        let Some(row) = self.core.index.row(pack) else {
            return Ok(0);
        };
        let free = row.slots.saturating_sub(row.tombstones).saturating_sub(1);
        let tombstones: Vec<Tombstone> = addresses
            .iter()
            .take(free as usize)
            .map(|address| Tombstone::Record(address.offset))
            .collect();
        if tombstones.is_empty() {
            return Ok(0);
        }
        match self
            .core
            .packs
            .write_tombstones(pack, row.tombstones, &tombstones)
            .await
        {
            // A missing pack needs no tombstones, and an unopenable one cannot take any. If fsck
            // restores the pack, the next GC cycle collects the removed chunks.
            Err(error) if error.code == Code::NotFound || self.core.packs.is_unopenable(pack) => {
                Ok(0)
            }
            Err(error) => Err(error),
            Ok(()) => Ok(tombstones.len() as u32),
        }
    }

    async fn retire(&self, pack: u64) -> Result<()> {
        let row = self.core.index.row(pack).unwrap_or_default();
        let active = self.active.as_ref().is_some_and(|a| a.pack == pack);
        if active || row.dead_records < row.records {
            return Err(
                Error::new(Code::Conflict, "the pack has live chunks").at(self
                    .core
                    .packs
                    .path(pack)
                    .display()),
            );
        }
        let slot = row.tombstones.min(row.slots.saturating_sub(1));
        self.core
            .packs
            .write_tombstones(pack, slot, &[Tombstone::Retired])
            .await?;
        self.core.index.apply(Update {
            chunks: Vec::new(),
            packs: vec![(pack, None)],
        });
        Ok(())
    }
}
