//! The operations of `ChunkDisks` that ask all working disks at once. They have the meaning and the
//! errors of the `ChunkStore` methods with the same names. The result from a disk that has failed
//! meanwhile is discarded (invariant 1).

use crate::chunks::disks::set::{ChunkDisks, Working};
use crate::chunks::hash::{first_page, next_page};
use crate::chunks::index::rows::ChunkUsage;
use crate::chunks::io::ReadPlan;
use crate::chunks::layout::fragment_len;
use crate::chunks::reader::ChunkReader;
use crate::chunks::repair::StoredCopy;
use crate::chunks::store::ChunkStore;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, ChunkId, ChunkRange, Compression, FragmentId, Redundancy};
use futures::future::{BoxFuture, join_all};
use futures::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Most chunks that one call of `check_from` verifies.
const CHECKED_CHUNKS_MAX: usize = 4_096;
/// After this time it starts no further one. Its reads yield to clients, and its caller has a timeout.
const CHECK_TIME_MAX: std::time::Duration = std::time::Duration::from_secs(20);

/// The result of verifying a range of chunks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ChunkCheckReport {
    /// Chunks checked.
    pub chunks: u64,
    /// Total size of the checked chunks.
    pub bytes: u64,
    /// Corrupt or missing copies, each with file and offset.
    pub problems: Vec<String>,
    /// The first chunk that was not checked; `None` if the check reached the end.
    pub next: Option<ChunkHash>,
}

impl ChunkDisks {
    /// Returns the earliest result that is not `None`, and cancels the other lookups. Otherwise returns
    /// the earliest error.
    pub(super) fn find<T, F>(
        &self,
        ask: impl Fn(Arc<ChunkStore>) -> F + Send + Sync + 'static,
    ) -> BoxFuture<'_, Result<Option<T>>>
    where
        T: Send + 'static,
        F: Future<Output = Result<Option<T>>> + Send + 'static,
    {
        Box::pin(async move {
            let mut first_error = None;
            let _lookup = self.moves.begin_lookup();
            let mut lookups = FuturesUnordered::new();
            for (disk, store) in self.working() {
                let lookup = ask(store);
                lookups.push(async move { (lookup.await, disk) });
            }
            while let Some((result, disk)) = lookups.next().await {
                match result {
                    _ if disk.health.has_failed() => {}
                    Ok(Some(found)) => return Ok(Some(found)),
                    Ok(None) => {}
                    Err(error) => first_error = first_error.or(Some(error)),
                }
            }
            first_error.map_or(Ok(None), Err)
        })
    }

    /// Like `find`, for operations that report an absent chunk as `not_found`.
    fn read_any<T, F>(
        &self,
        id: FragmentId,
        ask: impl Fn(Arc<ChunkStore>) -> F + Send + Sync + 'static,
    ) -> BoxFuture<'_, Result<T>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        Box::pin(async move {
            let found = self.find(move |store| {
                let read = ask(store);
                async move {
                    match read.await {
                        Err(error) if error.code == Code::NotFound => Ok(None),
                        read => read.map(Some),
                    }
                }
            });
            let absent = || Error::not_found(format!("chunk {id} is not on this node"));
            found.await?.ok_or_else(absent)
        })
    }

    /// Returns the results of all disks, or the first error once all have been asked.
    fn on_each<T, F>(
        &self,
        ask: impl Fn(Arc<ChunkStore>) -> F + Send + Sync + 'static,
    ) -> BoxFuture<'_, Result<Vec<T>>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T>> + Send + 'static,
    {
        Box::pin(async move {
            let mut lookups = Vec::new();
            let _lookup = self.moves.begin_lookup();
            for (disk, store) in self.working() {
                let lookup = ask(store);
                lookups.push(async move { (lookup.await, disk) });
            }
            let mut results = join_all(lookups).await;
            results.retain(|(_, disk)| !disk.health.has_failed());
            results.into_iter().map(|(result, _)| result).collect()
        })
    }

    fn sum(&self, count: impl Fn(&ChunkStore) -> u64) -> u64 {
        self.working().iter().map(|(_, store)| count(store)).sum()
    }

    /// See [`ChunkStore::have`].
    pub fn have(&self, id: FragmentId) -> BoxFuture<'_, Result<Option<u64>>> {
        self.find(move |store| async move { store.have(id).await })
    }

    /// See [`ChunkStore::confirm`].
    pub fn confirm(&self, id: FragmentId) -> BoxFuture<'_, Result<Option<u64>>> {
        self.find(move |store| async move { store.confirm(id).await })
    }

    /// See [`ChunkStore::confirm_present`].
    pub fn confirm_present(&self, id: FragmentId) -> BoxFuture<'_, Result<Option<u64>>> {
        self.find(move |store| async move { store.confirm_present(id).await })
    }

    /// See [`ChunkStore::have_many`].
    pub fn have_many(&self, ids: Vec<FragmentId>) -> BoxFuture<'_, Result<Vec<Option<u64>>>> {
        Box::pin(async move {
            let mut all = vec![None; ids.len()];
            let ask = move |store: Arc<ChunkStore>| {
                let ids = ids.clone();
                async move { store.have_many(ids).await }
            };
            for lengths in self.on_each(ask).await? {
                for (known, len) in all.iter_mut().zip(lengths) {
                    *known = known.or(len);
                }
            }
            Ok(all)
        })
    }

    /// See [`ChunkStore::compression`].
    pub fn compression(&self, id: FragmentId) -> BoxFuture<'_, Result<Option<Compression>>> {
        self.find(move |store| async move { store.compression(id).await })
    }

    /// See [`ChunkStore::fragments_of`].
    pub fn fragments_of(&self, chunk: ChunkId) -> BoxFuture<'_, Result<Vec<FragmentId>>> {
        Box::pin(async move {
            let ask = move |store: Arc<ChunkStore>| async move { store.fragments_of(chunk).await };
            let mut ids = self.on_each(ask).await?.concat();
            ids.sort_unstable();
            ids.dedup();
            Ok(ids)
        })
    }

    /// See [`ChunkStore::read`].
    pub fn read(&self, id: FragmentId, offset: u64, len: u64) -> BoxFuture<'_, Result<Bytes>> {
        self.read_any(
            id,
            move |store| async move { store.read(id, offset, len).await },
        )
    }

    /// See [`ChunkStore::read_with_outboards`]. The ranges are those of `replica`.
    pub fn read_with_outboards<'a>(
        &'a self,
        replica: FragmentId,
        ranges: &[ChunkRange],
    ) -> BoxFuture<'a, Result<Vec<(Bytes, Bytes)>>> {
        let ranges: Arc<[ChunkRange]> = ranges.into();
        self.read_any(replica, move |store| {
            let ranges = ranges.clone();
            async move { store.read_with_outboards(&ranges).await }
        })
    }

    /// See [`ChunkStore::open_read`].
    pub fn open_read(&self, id: FragmentId) -> BoxFuture<'_, Result<ChunkReader>> {
        self.open_for(id, ReadPlan::default())
    }

    /// See [`ChunkStore::open_for`].
    pub fn open_for(&self, id: FragmentId, plan: ReadPlan) -> BoxFuture<'_, Result<ChunkReader>> {
        self.read_any(id, move |store| {
            let plan = plan.clone();
            async move { store.open_for(id, &plan).await }
        })
    }

    /// See [`ChunkStore::verify`].
    pub fn verify(&self, id: FragmentId) -> BoxFuture<'_, Result<u64>> {
        self.read_any(id, move |store| async move { store.verify(id).await })
    }

    /// See [`ChunkStore::repair_locally`].
    pub fn repair_locally(&self, id: FragmentId) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            let ask = move |store: Arc<ChunkStore>| async move {
                let repaired = store.repair_locally(id).await;
                repaired.map(|repaired| repaired.then_some(()))
            };
            match self.find(ask).await {
                // Another disk may have space for a fetched copy.
                Err(error) if error.code == Code::NoSpace && self.has_chunk_dirs() => Ok(false),
                repaired => Ok(repaired?.is_some()),
            }
        })
    }

    /// See [`ChunkStore::inspect`].
    pub fn inspect(&self, id: FragmentId) -> BoxFuture<'_, Result<Option<StoredCopy>>> {
        self.find(move |store| async move { store.inspect(id).await })
    }

    /// Removes a chunk from all working disks. A copy on a failed disk reappears if that disk
    /// returns; it is unreferenced or in excess then, and is removed again.
    pub fn remove(&self, id: FragmentId) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            // Invariant 5.
            let _removing = if self.has_chunk_dirs() {
                Some(self.moves.lock(id).await)
            } else {
                None
            };
            let ask = move |store: Arc<ChunkStore>| async move { store.remove(id).await };
            self.on_each(ask).await.map(drop)
        })
    }

    /// See [`ChunkStore::list`]. A chunk that is on several disks is listed once.
    pub fn list(
        &self,
        from: ChunkHash,
        to: Option<ChunkHash>,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<(FragmentId, u64)>>> {
        Box::pin(async move {
            let ask =
                move |store: Arc<ChunkStore>| async move { store.list(from, to, limit).await };
            let pages = self.on_each(ask).await?;
            let merged: BTreeMap<FragmentId, u64> = pages.into_iter().flatten().collect();
            Ok(first_page(merged, limit))
        })
    }

    /// Verifies one page of chunks in hash order, starting at `from`, or fewer once `bytes_max` bytes have
    /// been read. Corruption is listed in the report, not returned as an error.
    pub async fn check_from(&self, from: ChunkHash, bytes_max: u64) -> Result<ChunkCheckReport> {
        let page = self.list(from, None, CHECKED_CHUNKS_MAX).await?;
        let mut report = ChunkCheckReport {
            next: next_page(&page, CHECKED_CHUNKS_MAX),
            ..ChunkCheckReport::default()
        };
        let mut previous = None;
        let clock = &self.data_store().core.env.clock;
        let deadline = clock.now() + CHECK_TIME_MAX;
        for (id, chunk_len) in page {
            let hash = Some(id.chunk.hash);
            if (report.bytes >= bytes_max || clock.now() >= deadline) && hash != previous {
                report.next = hash;
                break;
            }
            previous = hash;
            match self.verify(id).await {
                // Removed since it was listed.
                Err(error) if error.code == Code::NotFound => continue,
                Err(error) => report.problems.push(error.to_string()),
                Ok(_) => {}
            }
            report.chunks += 1;
            report.bytes += u64::from(fragment_len(id, chunk_len as u32));
        }
        Ok(report)
    }

    /// See [`ChunkStore::flush_index`].
    pub fn flush_index(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let ask = |store: Arc<ChunkStore>| async move { store.flush_index().await };
            self.on_each(ask).await.map(drop)
        })
    }

    /// Returns the sum of [`ChunkStore::usage`] over the working disks.
    pub fn usage(&self) -> BTreeMap<Redundancy, ChunkUsage> {
        let mut all: BTreeMap<Redundancy, ChunkUsage> = BTreeMap::new();
        for (_, store) in self.working() {
            for (redundancy, usage) in store.usage() {
                *all.entry(redundancy).or_default() += usage;
            }
        }
        all
    }

    /// Returns the number of fragments on the working disks, and the bytes of their data on disk.
    pub fn totals(&self) -> (u64, u64) {
        let chunks = self.sum(|store| store.totals().0);
        (chunks, self.sum(|store| store.totals().1))
    }

    /// See [`ChunkStore::dead_bytes`].
    pub fn dead_bytes(&self) -> u64 {
        self.sum(ChunkStore::dead_bytes)
    }

    /// Returns the bytes that compaction has copied on all disks since the start.
    pub fn rewritten_bytes(&self) -> u64 {
        let options = &self.data_store().core.options;
        options.rewritten_bytes.load(Ordering::Relaxed)
    }

    /// See [`ChunkStore::request_compaction`].
    pub fn request_compaction(&self) {
        for (_, store) in self.working() {
            store.request_compaction();
        }
    }

    /// Describes each disk that has no space to compact its packs, with what to do.
    pub fn blocked_compactions(&self) -> Vec<String> {
        let describe = |(disk, store): &Working| {
            let why = store.core.compaction_blocked.lock().clone()?.message;
            Some(format!(
                "it cannot free the space of deleted chunks in {} ({why}); remove other files \
                 from that file system, or enlarge it",
                disk.dir.display()
            ))
        };
        self.working().iter().filter_map(describe).collect()
    }

    /// See [`ChunkStore::quarantined_count`].
    pub fn quarantined_count(&self) -> u64 {
        self.sum(ChunkStore::quarantined_count)
    }

    /// Returns whether a copy of the fragment is known to be corrupt.
    pub fn is_quarantined(&self, id: FragmentId) -> bool {
        self.sum(|store| store.core.quarantine.contains(&id).into()) > 0
    }

    /// See [`ChunkStore::unreadable_rows`].
    pub fn unreadable_rows(&self) -> u64 {
        self.sum(ChunkStore::unreadable_rows)
    }

    /// See [`ChunkStore::corruption_at_open`].
    pub fn corruption_at_open(&self) -> Vec<String> {
        let working = self.working();
        let found = working.iter().map(|(_, store)| store.corruption_at_open());
        found.flatten().cloned().collect()
    }
}
