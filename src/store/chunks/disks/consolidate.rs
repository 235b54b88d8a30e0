//! Leaves each chunk on exactly one disk that is not draining: moves the chunks of draining disks,
//! and removes second copies, such as those on an old disk that has returned. It keeps no progress,
//! because each start finds what is left in the indexes.

use crate::chunks::disks::disk::{Setup, describe};
use crate::chunks::disks::files::DiskList;
use crate::chunks::disks::set::{ChunkDisks, Working};
use crate::chunks::hash::{FIRST_HASH, next_page};
use crate::chunks::io::ReadPlan;
use crate::chunks::store::ChunkStore;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, FragmentId};
use dfs_env::ScanThrottle;
use futures::future::{BoxFuture, join_all};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Chunks listed per page.
const PAGE_CHUNKS: usize = 1_024;
/// Chunks handled at once, so that small ones share their syncs.
pub(super) const CONCURRENCY: usize = 8;
/// Bytes copied at once.
const STEP_BYTES: usize = 1 << 20;

impl ChunkDisks {
    /// Makes one pass over all chunks if any may be misplaced, and takes the drained disks out of
    /// the set. The next call retries what was left.
    ///
    /// # Errors
    /// The first error of a chunk; `no_space` ends the pass.
    pub fn consolidate<'a>(&'a self, throttle: &'a ScanThrottle) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            let Some(setup) = self.setup.get() else {
                return Ok(());
            };
            if !self.needs_consolidation.swap(false, Ordering::AcqRel) {
                return Ok(());
            }
            let passed = self.consolidate_all(throttle).await;
            let result = passed.and(self.detach_drained(setup).await);
            *self.drain_error.lock() = result.as_ref().err().map(describe);
            if result.is_err() || self.working().iter().any(|(disk, _)| disk.is_draining()) {
                self.needs_consolidation.store(true, Ordering::Release);
            }
            result
        })
    }

    async fn consolidate_all(&self, throttle: &ScanThrottle) -> Result<()> {
        let mut from = Some(FIRST_HASH);
        let mut first_error = None;
        while let Some(start) = from {
            let mut began = throttle.now();
            let (misplaced, next) = self.misplaced_from(start).await?;
            from = next;
            for batch in misplaced.chunks(CONCURRENCY) {
                let mut moves = Vec::new();
                for id in batch {
                    moves.push(self.consolidate_chunk(*id));
                }
                for result in join_all(moves).await {
                    match result {
                        Err(error) if error.code == Code::NoSpace => return Err(error),
                        // The chunk was removed meanwhile.
                        Err(error) if error.code == Code::NotFound => {}
                        result => first_error = first_error.or(result.err()),
                    }
                }
                throttle.pause(began).await;
                began = throttle.now();
            }
            if from.is_some() {
                throttle.pause(began).await;
            }
        }
        first_error.map_or(Ok(()), Err)
    }

    /// Returns the chunks of one page that are on a draining disk or on several disks, and the
    /// start of the next page.
    async fn misplaced_from(
        &self,
        from: ChunkHash,
    ) -> Result<(Vec<FragmentId>, Option<ChunkHash>)> {
        let mut is_misplaced = BTreeMap::new();
        let mut end = None;
        for (disk, store) in self.working() {
            let page = store.list(from, end, PAGE_CHUNKS).await?;
            end = next_page(&page, PAGE_CHUNKS).or(end);
            for (id, _) in page {
                let entry = is_misplaced.entry(id).and_modify(|is| *is = true);
                entry.or_insert(disk.is_draining());
            }
        }
        is_misplaced.retain(|id, is| *is && end.is_none_or(|end| id.chunk.hash < end));
        Ok((is_misplaced.into_keys().collect(), end))
    }

    async fn consolidate_chunk(&self, id: FragmentId) -> Result<()> {
        let _moving = self.moves.lock(id).await;
        let mut holders = self.holders(id).await?;
        let mut kept = intact_copy(id, &holders).await;
        if kept.is_none() && holders.iter().any(|(disk, _)| disk.is_draining()) {
            self.copy_from_draining(id, &holders).await?;
            holders = self.holders(id).await?;
            kept = intact_copy(id, &holders).await;
        }
        // If all copies are corrupt, repair rewrites one and asks for another pass.
        let Some(kept) = kept else {
            return Ok(());
        };
        self.keep_only(id, &kept, &holders).await.map(drop)
    }

    /// Removes a fragment from all `holders` but `kept`, whose copy the caller has verified. Returns
    /// false if that must wait for another pass.
    pub(super) async fn keep_only(
        &self,
        id: FragmentId,
        kept: &Working,
        holders: &[Working],
    ) -> Result<bool> {
        let (disk, store) = kept;
        // Invariant 4: a running lookup may have asked that disk before it had the fragment.
        self.moves.wait_for_lookups().await;
        // Otherwise a write could be acknowledged on a disk just before its copy is removed there.
        let target = self.direct_writes(id, || Some(disk.clone()));
        let is_target = (target.as_ref()).is_some_and(|target| Arc::ptr_eq(&target.disk, disk));
        if !is_target || store.confirm(id).await?.is_none() || disk.health.has_failed() {
            self.needs_consolidation.store(true, Ordering::Release);
            return Ok(false);
        }
        for (other, store) in holders {
            if !Arc::ptr_eq(other, disk) {
                store.remove(id).await?;
            }
        }
        Ok(true)
    }

    /// Copies a chunk from the first draining disk on which it can be read.
    async fn copy_from_draining(&self, id: FragmentId, holders: &[Working]) -> Result<()> {
        let mut result = Ok(());
        for (disk, store) in holders {
            if !disk.is_draining() {
                continue;
            }
            result = self.copy_from(id, store).await;
            if result.is_ok() {
                break;
            }
        }
        result
    }

    /// Writes a fragment of one disk again, with its compression, to the disk that gets its writes.
    pub(super) async fn copy_from(&self, id: FragmentId, store: &ChunkStore) -> Result<()> {
        let mut reader = store.open_for(id, &ReadPlan::BACKGROUND).await?;
        let mut writer = self
            .begin(id, reader.chunk_len(), reader.compression())
            .await?;
        // The caller removes the other copies, so no pass over the indexes has to find them.
        writer.needs_consolidation = None;
        while let Some(bytes) = reader.next(STEP_BYTES).await? {
            writer.write(bytes).await?;
        }
        writer.finish_with(reader.trailer()).await
    }

    async fn detach_drained(&self, setup: &Setup) -> Result<()> {
        let mut result = Ok(());
        for working in self.working() {
            if !self.is_drained(&working).await? {
                continue;
            }
            let (disk, store) = &working;
            // The operator would erase what may be their last copies.
            if store.may_have_unlisted_chunks() {
                result = Err(unlisted_chunks_error(&disk.dir));
                continue;
            }
            // The active pack is not compacted, and would keep its space.
            store.roll().await?;
            store.compact().await?;
            let _changing = self.changing.lock().await;
            // The drain may have been cancelled meanwhile.
            if self.is_drained(&working).await? && !disk.health.has_failed() {
                self.update_list(setup, &disk.dir, DiskList::remove).await?;
                self.detach(setup, disk).await;
                tracing::info!(disk = %disk.dir.display(), "a drained directory has no chunks left");
            }
        }
        result
    }

    /// Invariant 6. A write that began before the drain may still add a chunk, and no other can.
    async fn is_drained(&self, (disk, store): &Working) -> Result<bool> {
        let is_target = || {
            let targets = self.targets.lock();
            targets.values().any(|(other, _)| Arc::ptr_eq(other, disk))
        };
        if !disk.is_draining() || is_target() {
            return Ok(false);
        }
        Ok(store.list(FIRST_HASH, None, 1).await?.is_empty())
    }
}

fn unlisted_chunks_error(dir: &Path) -> Error {
    Error::failed(format!(
        "{} may have more chunks, in a pack or an index that cannot be read; stop the node, run fsck \
         and start it, or start it without that disk to give them up",
        dir.display()
    ))
}

/// Returns the first of these disks that is not draining and whose copy passes a full verification.
async fn intact_copy(id: FragmentId, holders: &[Working]) -> Option<Working> {
    for (disk, store) in holders {
        if !disk.is_draining()
            && matches!(store.have(id).await, Ok(Some(_)))
            && store.verify(id).await.is_ok()
        {
            return Some((disk.clone(), store.clone()));
        }
    }
    None
}
