//! The chunk index: maps each fragment to its location. Recent changes are kept in memory, on top of a
//! KV engine. Used by the store, the appender, recovery and compaction.
//!
//! The engine is only a cache of what the packs and chunk files contain. Changes are flushed to it
//! in batches, after they are durable on disk. Recovery brings it up to date at open, from scratch
//! if necessary.
//!
//! An unreadable row affects only its own chunk, which counts as absent until repair rewrites the
//! chunk and its row. Such a row never causes data to be removed, and the next open rebuilds the
//! index ([`Index::reset`]).
//!
//! `rows` defines what the index stores, `engine` how it is stored, and `batch` stages changes.
//! `intents` tells recovery which packs may be ahead of it.

pub(super) mod batch;
mod engine;
pub(super) mod intents;
pub(super) mod rows;
use crate::chunks::fail_stop::FailStop;
use crate::chunks::index::engine::{chunk_key, clear, get_row, list_merged, load, ops};
use crate::chunks::index::rows::{ChunkTotals, Delta, Location, PackRow, Update};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, FragmentId};
use dfs_env::{Env, KvEngine};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::Notify;

/// Maximum number of unreadable rows that are tracked; an index with more is useless.
const UNREADABLE_MAX: usize = 65_536;
/// Locations that are cached for reads, at about 100 bytes each: 64 GiB of chunks of the default size.
const CACHED_LOCATIONS_MAX: usize = 4_096;

#[derive(Default)]
struct MemoryState {
    active: Delta,
    /// The delta being flushed. It is kept if the commit fails for lack of space.
    frozen: Option<Arc<Delta>>,
    /// The current rows of all packs.
    rows: BTreeMap<u64, PackRow>,
    totals: ChunkTotals,
    /// Chunks whose row in the engine is unreadable, until they are rewritten. The totals still
    /// count them.
    unreadable: BTreeSet<FragmentId>,
    /// True if anything else in the engine is unreadable: a pack row, the totals or a key.
    corrupt: bool,
    /// The current locations of chunks that were read recently.
    cached: BTreeMap<FragmentId, Location>,
    /// Counts the updates, so that a lookup which overlaps one is not cached.
    updates: u64,
}

/// The chunk index. Invariants:
///
/// 1. A lookup checks `active`, then `frozen`, then the engine; the first hit is authoritative.
/// 2. A change reaches the engine only after it is durable in a pack or a directory.
pub(super) struct Index {
    env: Env,
    engine: Arc<dyn KvEngine>,
    guard: Arc<FailStop>,
    memory: Mutex<MemoryState>,
    /// Serializes flushes.
    flushing: tokio::sync::Mutex<()>,
    /// Notified when there are changes to flush.
    pub dirty: Notify,
}

impl Index {
    /// Loads the pack rows and totals; chunk rows stay in the engine. If they are unreadable, the
    /// index starts empty and [`Index::is_corrupt`] returns true.
    pub async fn open(env: Env, engine: Arc<dyn KvEngine>, guard: Arc<FailStop>) -> Result<Self> {
        let from = engine.clone();
        let mut memory = MemoryState::default();
        match env.run_blocking(move || load(from.as_ref())).await {
            Ok((rows, totals)) => (memory.rows, memory.totals) = (rows, totals),
            Err(error) if error.code == Code::Corrupt => memory.corrupt = true,
            Err(error) => return Err(error),
        }
        Ok(Index {
            env,
            engine,
            guard,
            memory: Mutex::new(memory),
            flushing: tokio::sync::Mutex::new(()),
            dirty: Notify::new(),
        })
    }

    pub fn engine(&self) -> Arc<dyn KvEngine> {
        self.engine.clone()
    }

    /// Returns true if any corruption has been found in the engine.
    pub fn is_corrupt(&self) -> bool {
        self.unreadable() > 0
    }

    /// Returns the number of unreadable rows found so far.
    pub fn unreadable(&self) -> u64 {
        let memory = self.memory.lock();
        memory.unreadable.len() as u64 + u64::from(memory.corrupt)
    }

    /// Empties the index, so that recovery can rebuild it from packs and chunk files. Call it only
    /// at open, before the index is in use.
    pub async fn reset(&self) -> Result<()> {
        *self.memory.lock() = MemoryState::default();
        let engine = self.engine.clone();
        self.env.run_blocking(move || clear(engine.as_ref())).await
    }

    fn record_unreadable(&self, unreadable: &[FragmentId]) {
        let mut memory = self.memory.lock();
        for id in unreadable {
            memory.cached.remove(id);
            // A change made since the read supersedes the unreadable row.
            let still_current =
                memory.find(id).is_none() && memory.unreadable.len() < UNREADABLE_MAX;
            if still_current && memory.unreadable.insert(*id) {
                tracing::error!(
                    chunk = %id,
                    "a row of the pack index cannot be read: its chunk counts as missing until \
                     it is rewritten; a restart rebuilds the index"
                );
            }
        }
    }

    pub fn totals(&self) -> ChunkTotals {
        self.memory.lock().totals.clone()
    }

    pub fn rows(&self) -> BTreeMap<u64, PackRow> {
        self.memory.lock().rows.clone()
    }

    pub fn pack_count(&self) -> usize {
        self.memory.lock().rows.len()
    }

    pub fn dead_bytes(&self) -> u64 {
        let memory = self.memory.lock();
        memory.rows.values().map(|row| row.dead_bytes).sum()
    }

    pub fn row(&self, pack: u64) -> Option<PackRow> {
        self.memory.lock().rows.get(&pack).copied()
    }

    /// Returns the first pack in a range of numbers, with its row.
    pub fn first_row(&self, packs: Range<u64>) -> Option<(u64, PackRow)> {
        let memory = self.memory.lock();
        let (pack, row) = memory.rows.range(packs).next()?;
        Some((*pack, *row))
    }

    /// Returns the number after that of the newest pack.
    pub fn packs_end(&self) -> u64 {
        let memory = self.memory.lock();
        memory.rows.last_key_value().map_or(0, |(pack, _)| pack + 1)
    }

    /// Returns the number of unflushed changes.
    fn pending(&self) -> usize {
        let memory = self.memory.lock();
        memory.active.len() + memory.frozen.as_ref().map_or(0, |f| f.len())
    }

    /// Returns whether the engine may still have a row for a fragment that was removed.
    pub fn has_unflushed_removal(&self, id: FragmentId) -> bool {
        self.memory.lock().find(&id) == Some(None)
    }

    pub async fn get(&self, id: FragmentId) -> Result<Option<Location>> {
        Ok(self.get_many(vec![id]).await?.pop().flatten())
    }

    /// Like [`Index::get`], for a read. A chunk is read in many ranges, and each lookup in the engine
    /// would wait for another thread.
    pub async fn get_cached(&self, id: FragmentId) -> Result<Option<Location>> {
        let updates = {
            let memory = self.memory.lock();
            if let Some(location) = memory.cached.get(&id) {
                return Ok(Some(*location));
            }
            memory.updates
        };
        let found = self.get(id).await?;
        let mut memory = self.memory.lock();
        if let Some(location) = found.filter(|_| memory.updates == updates) {
            if memory.cached.len() == CACHED_LOCATIONS_MAX {
                memory.cached.clear();
            }
            memory.cached.insert(id, location);
        }
        Ok(found)
    }

    /// Returns the locations in the order of `ids`.
    pub async fn get_many(&self, ids: Vec<FragmentId>) -> Result<Vec<Option<Location>>> {
        let known: Vec<Option<Option<Location>>> = {
            let memory = self.memory.lock();
            ids.iter().map(|id| memory.find(id)).collect()
        };
        if known.iter().all(Option::is_some) {
            return Ok(known.into_iter().map(Option::flatten).collect());
        }
        let engine = self.engine.clone();
        let look_up = move || {
            let read = engine.begin_read()?;
            let mut unreadable = Vec::new();
            let mut resolve = |(id, known)| match known {
                Some(known) => Ok(known),
                None => match get_row(read.as_ref(), &chunk_key(id)) {
                    Err(error) if error.code == Code::Corrupt => {
                        unreadable.push(*id);
                        Ok(None)
                    }
                    found => found,
                },
            };
            let found: Result<Vec<_>> = ids.iter().zip(known).map(&mut resolve).collect();
            Ok::<_, Error>((found?, unreadable))
        };
        let (found, unreadable) = self.env.run_blocking(look_up).await?;
        self.record_unreadable(&unreadable);
        Ok(found)
    }

    /// Replaces the row of a pack; `None` removes it.
    pub fn set_pack(&self, pack: u64, row: Option<PackRow>) {
        let mut update = Update::default();
        update.packs.push((pack, row));
        self.apply(update);
    }

    /// Records that the file of a chunk was durably added or removed.
    pub fn set_file(&self, id: FragmentId, before: Option<Location>, after: Option<Location>) {
        let mut update = Update::default();
        update.chunks.push((id, before, after));
        self.apply(update);
    }

    /// Makes durable changes visible.
    fn apply(&self, update: Update) {
        let mut memory = self.memory.lock();
        memory.updates += 1;
        for (id, before, after) in update.chunks {
            memory.cached.remove(&id);
            let counted = memory.unreadable.remove(&id);
            let totals = &mut memory.totals;
            if let Some(before) = before {
                totals.remove(id, before.encoding());
            }
            if let Some(after) = after.filter(|_| !counted) {
                totals.add(id, after.encoding());
            }
            memory.active.chunks.insert(id, after);
        }
        for (pack, row) in update.packs {
            match row {
                Some(row) => memory.rows.insert(pack, row),
                None => memory.rows.remove(&pack),
            };
            memory.active.packs.insert(pack, row);
        }
        drop(memory);
        self.dirty.notify_one();
    }

    /// Flushes all changes applied before the call to the engine.
    ///
    /// # Errors
    /// `no_space`: the changes stay in memory and the next flush retries them. Any other error
    /// stops the store.
    pub async fn flush(&self) -> Result<()> {
        let _one = self.flushing.lock().await;
        // Two rounds: first the delta left by a failed flush, then the newer changes.
        for _ in 0..2 {
            let Some(delta) = self.memory.lock().freeze() else {
                return Ok(());
            };
            let engine = self.engine.clone();
            let commit = move || engine.commit(ops(&delta));
            let done = self.env.run_blocking(commit).await;
            if let Err(error) = done {
                return Err(match error.code {
                    Code::NoSpace => error,
                    _ => self.guard.fatal("commit of the pack index", error),
                });
            }
            self.memory.lock().frozen = None;
        }
        Ok(())
    }

    /// Flushes if at least `limit` changes are in memory. A full disk is an error only from `hard_limit`
    /// changes on.
    pub async fn flush_over(&self, limit: usize, hard_limit: usize) -> Result<()> {
        let pending = self.pending();
        if pending < limit {
            return Ok(());
        }
        match self.flush().await {
            Err(error) if error.code == Code::NoSpace && pending < hard_limit => Ok(()),
            flushed => flushed,
        }
    }

    /// Flushes, unless the disk is full. Recovery tolerates a stale index.
    pub async fn flush_if_space(&self) -> Result<()> {
        self.flush_over(0, usize::MAX).await
    }

    /// Lists one page of fragments with `from <= hash < to` in order (`to` `None`: to the end).
    /// Skips chunks whose row is unreadable.
    pub async fn list(
        &self,
        from: ChunkHash,
        to: Option<ChunkHash>,
        limit: usize,
    ) -> Result<Vec<(FragmentId, Location)>> {
        let changed = self.memory.lock().changed(from, to);
        let engine = self.engine.clone();
        let listing = move || list_merged(engine.as_ref(), changed, from, to, limit);
        let listed = self.env.run_blocking(listing).await;
        let corrupt = match &listed {
            Ok(listed) => listed.has_corrupt_key,
            Err(error) => error.code == Code::Corrupt,
        };
        self.memory.lock().corrupt |= corrupt;
        let page = listed?;
        self.record_unreadable(&page.corrupt_rows);
        Ok(page.chunks)
    }
}

impl MemoryState {
    /// Looks up an unflushed change. The outer `None` means that the engine must be consulted.
    fn find(&self, id: &FragmentId) -> Option<Option<Location>> {
        let frozen = || self.frozen.as_ref().and_then(|f| f.chunks.get(id));
        self.active.chunks.get(id).or_else(frozen).copied()
    }

    /// Returns the delta to flush next. If none is frozen, freezes the active one with the current
    /// totals.
    fn freeze(&mut self) -> Option<Arc<Delta>> {
        if self.frozen.is_none() && self.active.len() > 0 {
            let mut delta = std::mem::take(&mut self.active);
            delta.totals = self.totals.clone();
            self.frozen = Some(Arc::new(delta));
        }
        self.frozen.clone()
    }

    fn changed(
        &self,
        from: ChunkHash,
        to: Option<ChunkHash>,
    ) -> BTreeMap<FragmentId, Option<Location>> {
        let from = FragmentId::from(from);
        let mut changed = BTreeMap::new();
        let frozen = self.frozen.iter().flat_map(|f| f.chunks.range(from..));
        for (id, location) in frozen.chain(self.active.chunks.range(from..)) {
            if to.is_none_or(|to| id.chunk.hash < to) {
                changed.insert(*id, *location);
            }
        }
        changed
    }
}
