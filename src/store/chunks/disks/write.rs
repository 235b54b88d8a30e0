//! Chooses the disk for a chunk and writes the chunk there.
//!
//! A chunk goes to the disk that it is being written to, else to a disk that has a copy, else to
//! one that is drawn in proportion to free space. So the disks fill up at the same time, and
//! concurrent writes are spread over all of them. Repair reserves the least busy disk instead.

use crate::chunks::disks::disk::{ChunkDisk, describe};
use crate::chunks::disks::set::{ChunkDisks, Targets, Working};
use crate::chunks::disks::stall::DiskMonitor;
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::layout::fragment_len;
use crate::chunks::options::{REPAIR_BATCH_BYTES, REPAIR_BYTES_PER_DISK};
use crate::chunks::writer::ChunkWriter;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{Compression, FragmentId};
use futures::future::{BoxFuture, join_all};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Directs all writes of a chunk to one disk, until it is dropped or that disk fails.
pub(super) struct Target {
    targets: Arc<Targets>,
    id: FragmentId,
    pub disk: Arc<ChunkDisk>,
    admitted_bytes: u64,
}

impl Target {
    /// Counts bytes as used until the write ends, whatever a measurement finds meanwhile.
    fn admit(&mut self, bytes: u64) {
        self.admitted_bytes = bytes;
        self.disk.admitted_bytes.fetch_add(bytes, Ordering::Relaxed);
        self.disk.charge(bytes);
    }
}

impl Drop for Target {
    fn drop(&mut self) {
        let admitted = &self.disk.admitted_bytes;
        admitted.fetch_sub(self.admitted_bytes, Ordering::Relaxed);
        let mut targets = self.targets.lock();
        if let Some((disk, users)) = targets.get_mut(&self.id)
            && Arc::ptr_eq(disk, &self.disk)
        {
            *users -= 1;
            if *users == 0 {
                targets.remove(&self.id);
            }
        }
    }
}

/// Directs some writes of repair to one disk, so that they share a sync, and counts them as its load.
pub struct Reservation {
    /// `None` if there is no choice.
    disk: Option<Arc<ChunkDisk>>,
    bytes: u64,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Some(disk) = &self.disk {
            disk.repair_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// A [`ChunkWriter`] on one of the node's disks.
pub struct DiskWriter {
    writer: ChunkWriter,
    data_monitor: Arc<DiskMonitor>,
    target: Target,
    /// The flag to set after the write, if another disk has a copy.
    pub(super) needs_consolidation: Option<Arc<AtomicBool>>,
}

impl DiskWriter {
    /// See [`ChunkWriter::skip_hashing`].
    pub fn skip_hashing(&mut self) {
        self.writer.skip_hashing();
    }

    /// See [`ChunkWriter::write`].
    ///
    /// # Errors
    /// Also `unavailable` if the disk has failed or hangs; another attempt goes to another disk.
    pub async fn write(&mut self, bytes: Bytes) -> Result<()> {
        let writing = pin!(self.writer.write(bytes));
        let written = unless_hung(&self.data_monitor, &self.target, writing).await;
        unless_failed(&self.target, written)
    }

    /// See [`ChunkWriter::release_budget`].
    pub fn release_budget(&mut self) {
        self.writer.release_budget();
    }

    /// Like [`DiskWriter::finish_with`], for a replica.
    pub fn finish(self) -> BoxFuture<'static, Result<()>> {
        self.finish_with(None)
    }

    /// See [`ChunkWriter::finish_with`].
    ///
    /// # Errors
    /// Also `unavailable` if the disk has failed or hangs; another attempt goes to another disk.
    pub fn finish_with(self, trailer: Option<FragmentTrailer>) -> BoxFuture<'static, Result<()>> {
        Box::pin(async move {
            let finishing = pin!(self.writer.finish_with(trailer));
            let finished = unless_hung(&self.data_monitor, &self.target, finishing).await;
            if let Some(flag) = &self.needs_consolidation {
                flag.store(true, Ordering::Release);
            }
            unless_failed(&self.target, finished)
        })
    }
}

/// Waits for a step of a write, unless its disk or that of its index hangs.
async fn unless_hung<T>(
    data: &DiskMonitor,
    target: &Target,
    step: Pin<&mut impl Future<Output = Result<T>>>,
) -> Result<T> {
    let step = pin!(data.unless_hung(step));
    target.disk.health.monitor.unless_hung(step).await
}

/// Returns the result of a write, or an error if its disk has failed (invariant 1).
fn unless_failed(target: &Target, result: Result<()>) -> Result<()> {
    let disk = &target.disk;
    match (disk.health.failure(), result) {
        (Some(why), _) => {
            let why = format!("disk {} has failed ({why})", disk.dir.display());
            Err(Error::unavailable(why).hint("try again"))
        }
        (None, Err(error)) if error.code == Code::NoSpace => {
            disk.charge(u64::MAX);
            Err(error)
        }
        (None, result) => result,
    }
}

impl ChunkDisks {
    /// Starts writing a fragment of a chunk of `chunk_len` bytes. Waits while too many bytes are in
    /// flight.
    ///
    /// # Errors
    /// `usage` if the chunk is too large; `no_space` if all disks are full or have failed;
    /// `unavailable` if the disk hangs.
    pub fn begin(
        &self,
        id: FragmentId,
        chunk_len: u64,
        compression: Compression,
    ) -> BoxFuture<'_, Result<DiskWriter>> {
        self.begin_on(None, id, chunk_len, compression)
    }

    /// Like [`ChunkDisks::begin`], for a write that yields to clients. It goes to the reserved disk,
    /// unless another has the chunk or is getting it, or that disk takes no more.
    pub async fn begin_repair(
        &self,
        reservation: &Reservation,
        id: FragmentId,
        chunk_len: u64,
        compression: Compression,
    ) -> Result<DiskWriter> {
        let opening = self.begin_on(reservation.disk.clone(), id, chunk_len, compression);
        let mut writer = opening.await?;
        writer.writer.is_background = true;
        Ok(writer)
    }

    /// Chooses the disk for fragments of this total size: the one with the least load for its free
    /// space, among those that repair does not keep busy yet.
    pub fn reserve(&self, bytes: u64) -> Reservation {
        // A longer fragment is written in parts.
        let load = bytes.min(REPAIR_BATCH_BYTES);
        let rank = |(disk, weight): &(Arc<ChunkDisk>, u64)| {
            let before = disk.repair_bytes.load(Ordering::Relaxed);
            let relative = (u128::from(before + load) << u64::BITS) / u128::from(*weight).max(1);
            (before >= REPAIR_BYTES_PER_DISK, relative)
        };
        let chosen = self.candidates(bytes).into_iter().min_by_key(rank);
        let disk = chosen.map(|(disk, _)| disk);
        if let Some(disk) = &disk {
            disk.repair_bytes.fetch_add(load, Ordering::Relaxed);
        }
        Reservation { disk, bytes: load }
    }

    /// Returns the number of chunk disks that take new chunks; 0 if the node has none.
    pub fn writable_count(&self) -> usize {
        self.candidates(0).len()
    }

    fn begin_on(
        &self,
        preferred: Option<Arc<ChunkDisk>>,
        id: FragmentId,
        chunk_len: u64,
        compression: Compression,
    ) -> BoxFuture<'_, Result<DiskWriter>> {
        Box::pin(async move {
            self.ensure_responsive()?;
            let data_monitor = self.data_monitor.clone();
            // Even the only disk is a target, because it may be drained before the write ends.
            let only_disk = || self.disks().into_iter().find(|disk| !disk.is_draining());
            if !self.has_chunk_dirs()
                && let Some(target) = self.direct_writes(id, only_disk)
                && let Some(store) = target.disk.store()
            {
                let opening = pin!(store.begin(id, chunk_len, compression));
                let writer = data_monitor.unless_hung(opening).await?;
                return Ok(DiskWriter {
                    writer,
                    data_monitor,
                    target,
                    needs_consolidation: None,
                });
            }
            let len =
                u32::try_from(chunk_len).map_or(chunk_len, |len| fragment_len(id, len).into());
            let holders = self.holders(id).await?;
            // Each further attempt follows the failure of a disk, or finds one full.
            for _ in 0..self.disks().len() {
                let choose = || self.choose(id, len, &holders, preferred.as_ref());
                let Some(mut target) = self.direct_writes(id, choose) else {
                    break;
                };
                let Some(store) = target.disk.store() else {
                    continue;
                };
                let opening = pin!(store.begin(id, chunk_len, compression));
                let opened = unless_hung(&data_monitor, &target, opening).await;
                match opened {
                    Ok(writer) => {
                        target.admit(len);
                        let is_other = |(disk, _): &Working| !Arc::ptr_eq(disk, &target.disk);
                        let duplicates = holders.iter().any(is_other);
                        return Ok(DiskWriter {
                            writer,
                            data_monitor,
                            target,
                            needs_consolidation: duplicates
                                .then(|| self.needs_consolidation.clone()),
                        });
                    }
                    Err(_) if target.disk.health.has_failed() => {}
                    // For example, the file system has run out of inodes.
                    Err(error) if error.code == Code::NoSpace => {
                        tracing::debug!(error = %describe(&error), "trying another disk");
                        target.disk.charge(u64::MAX);
                    }
                    Err(error) => return Err(error),
                }
            }
            Err(self.no_space(self.attached()?))
        })
    }

    /// Returns the working disks that have a copy of the chunk, intact or not.
    pub(super) async fn holders(&self, id: FragmentId) -> Result<Vec<Working>> {
        let mut lookups = Vec::new();
        for (disk, store) in self.working() {
            lookups.push(async move {
                let location = store.core.index.get(id).await;
                (location, (disk, store))
            });
        }
        let mut holders = Vec::new();
        for (location, working) in join_all(lookups).await {
            if location?.is_some() {
                holders.push(working);
            }
        }
        Ok(holders)
    }

    /// Joins the writes of a chunk that are in flight. If there are none, directs them to the disk
    /// that `choose` returns.
    pub(super) fn direct_writes(
        &self,
        id: FragmentId,
        choose: impl FnOnce() -> Option<Arc<ChunkDisk>>,
    ) -> Option<Target> {
        let mut targets = self.targets.lock();
        let (disk, users) = match targets.get(&id) {
            Some((disk, users)) if !disk.health.has_failed() => (disk.clone(), *users),
            _ => (choose()?, 0),
        };
        targets.insert(id, (disk.clone(), users + 1));
        Some(Target {
            admitted_bytes: 0,
            targets: self.targets.clone(),
            id,
            disk,
        })
    }

    fn choose(
        &self,
        id: FragmentId,
        len: u64,
        holders: &[Working],
        preferred: Option<&Arc<ChunkDisk>>,
    ) -> Option<Arc<ChunkDisk>> {
        // Rewriting a copy needs space only for a moment, so it may use the reserved part.
        if let Some((disk, _)) = holders.iter().find(|(disk, _)| fits(disk, len)) {
            return Some(disk.clone());
        }
        let (disks, weights): (Vec<_>, Vec<_>) = self.candidates(len).into_iter().unzip();
        let preferred = preferred.filter(|it| disks.iter().any(|disk| Arc::ptr_eq(disk, it)));
        preferred
            .or_else(|| draw(id, &weights).map(|at| &disks[at]))
            .cloned()
    }

    /// Returns the disks that take this many new bytes, each with its share of the free space.
    fn candidates(&self, len: u64) -> Vec<(Arc<ChunkDisk>, u64)> {
        let mut disks = self.disks();
        disks.retain(|disk| disk.free_bytes() > 0 && fits(disk, len));
        let responds = |disk: &Arc<ChunkDisk>| !disk.health.monitor.is_hung();
        if disks.iter().any(responds) {
            disks.retain(responds);
        }
        let weight = |disk: &Arc<ChunkDisk>| {
            let sharing = disks.iter().filter(|d| d.file_system == disk.file_system);
            disk.free_bytes().div_ceil(sharing.count() as u64)
        };
        disks
            .iter()
            .map(|disk| (disk.clone(), weight(disk)))
            .collect()
    }
}

fn fits(disk: &ChunkDisk, len: u64) -> bool {
    disk.space().is_some_and(|space| space.available > len)
}

/// Returns an index with a probability in proportion to its weight; `None` if all weights are zero.
/// The end of the hash is the random number.
fn draw(id: FragmentId, weights: &[u64]) -> Option<usize> {
    let random = u128::from(u32::from_le_bytes(*id.chunk.hash.0.last_chunk()?));
    let total: u128 = weights.iter().map(|weight| u128::from(*weight)).sum();
    let point = (total * random) >> u32::BITS;
    let mut end = 0;
    weights.iter().position(|weight| {
        end += u128::from(*weight);
        point < end
    })
}
