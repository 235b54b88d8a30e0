//! Moves chunks to the disks that have less than their share, such as one that was just added. It
//! keeps no progress, because each step is planned from the totals of the indexes.

use crate::chunks::disks::balance::{DiskLoad, next_transfer, shares};
use crate::chunks::disks::consolidate::CONCURRENCY;
use crate::chunks::disks::set::{ChunkDisks, Working};
use crate::chunks::hash::FIRST_HASH;
use crate::chunks::store::ChunkStore;
use dfs_core::error::{Code, Result};
use dfs_core::types::{ChunkHash, FragmentId, FragmentLayout};
use dfs_env::{ScanThrottle, Space};
use futures::future::{BoxFuture, join_all};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Fragments that one step considers. The next step is planned with new measurements.
const STEP_FRAGMENTS: usize = 128;

impl ChunkDisks {
    /// Moves chunks until the disks are balanced, or a step finds nothing to move. Returns the number
    /// of fragments moved. Balanced disks cost no I/O.
    ///
    /// # Errors
    /// The first failure of a disk. The next call continues.
    pub fn rebalance<'a>(&'a self, throttle: &'a ScanThrottle) -> BoxFuture<'a, Result<u64>> {
        Box::pin(async move {
            let mut moved = 0;
            let result = loop {
                match self.rebalance_step(throttle).await {
                    Ok(0) => break Ok(moved),
                    Ok(more) => moved += more,
                    Err(error) => break Err(error),
                }
            };
            for disk in self.disks() {
                disk.incoming_bytes.store(0, Ordering::Relaxed);
            }
            result
        })
    }

    /// Moves some fragments between two disks, and returns their number.
    async fn rebalance_step(&self, throttle: &ScanThrottle) -> Result<u64> {
        let disks = self.working();
        let loads: Option<Vec<DiskLoad>> = disks.iter().map(load_of).collect();
        let loads = loads.unwrap_or_default();
        let Some(transfer) = next_transfer(&loads) else {
            return Ok(0);
        };
        let source = &disks[transfer.from];
        let target = &disks[transfer.to];
        let fragments = select_fragments(&source.1, transfer.bytes).await?;
        if fragments.is_empty() {
            return Ok(0);
        }
        if target.0.incoming_bytes.load(Ordering::Relaxed) == 0 {
            tracing::info!(disk = %target.0.dir.display(), "moving chunks to a disk that is below its share");
        }
        for (at, share) in shares(&loads).into_iter().enumerate() {
            let incoming = &disks[at].0.incoming_bytes;
            if at == transfer.to || incoming.load(Ordering::Relaxed) > 0 {
                incoming.store(
                    share.saturating_sub(loads[at].chunk_bytes),
                    Ordering::Relaxed,
                );
            }
        }
        let mut moved = 0;
        for batch in fragments.chunks(CONCURRENCY) {
            let began = throttle.now();
            let mut moves = Vec::new();
            for id in batch {
                moves.push(self.move_fragment(*id, source, target));
            }
            for result in join_all(moves).await {
                match result {
                    // It is in quarantine now, and will be repaired.
                    Err(error) if matches!(error.code, Code::NotFound | Code::Corrupt) => {}
                    result => moved += u64::from(result?),
                }
            }
            throttle.pause(began).await;
        }
        Ok(moved)
    }

    /// Moves a fragment, unless it is gone, corrupt or being written to another disk. Returns whether
    /// it has moved. After a failure, [`ChunkDisks::consolidate`] removes the second copy.
    pub(super) async fn move_fragment(
        &self,
        id: FragmentId,
        from: &Working,
        to: &Working,
    ) -> Result<bool> {
        let _moving = self.moves.lock(id).await;
        let (disk, store) = to;
        let target = self.direct_writes(id, || Some(disk.clone()));
        if !target
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(&it.disk, disk))
        {
            return Ok(false);
        }
        if from.1.have(id).await?.is_none() {
            return Ok(false);
        }
        let moved: Result<bool> = async {
            self.copy_from(id, &from.1).await?;
            store.verify(id).await?;
            self.keep_only(id, to, std::slice::from_ref(from)).await
        }
        .await;
        if moved.is_err() {
            self.needs_consolidation.store(true, Ordering::Release);
        }
        moved
    }
}

/// Returns `None` for a disk that drains, hangs or is not measured. Any of these pauses rebalancing,
/// because shares without that disk would be temporary.
fn load_of((disk, store): &Working) -> Option<DiskLoad> {
    let space = disk.space().filter(|_| !disk.health.monitor.is_hung())?;
    Some(DiskLoad {
        file_system: disk.file_system,
        space: Space {
            total: space.total,
            available: disk.free_bytes(),
        },
        chunk_bytes: store.totals().1,
    })
}

/// Returns fragments of up to `bytes_left` in total. They start at a random hash, so that every disk
/// keeps a part of each range of the ring, and no corrupt fragments block the way.
async fn select_fragments(store: &ChunkStore, mut bytes_left: u64) -> Result<Vec<FragmentId>> {
    let start = ChunkHash::of(&store.core.env.rng.u64().to_le_bytes());
    let mut page = store.list(start, None, STEP_FRAGMENTS).await?;
    if page.len() < STEP_FRAGMENTS {
        let missing = STEP_FRAGMENTS - page.len();
        page.extend(store.list(FIRST_HASH, Some(start), missing).await?);
    }
    let mut selected = Vec::new();
    for (id, chunk_len) in page {
        let layout = FragmentLayout::new(id.chunk.redundancy, chunk_len as u32);
        if let Some(left) = bytes_left.checked_sub(layout.fragment_len(id.index).into()) {
            bytes_left = left;
            selected.push(id);
        }
    }
    Ok(selected)
}
