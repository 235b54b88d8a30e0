//! Pack compaction: copies the live records of a half-dead pack to the active pack, marks the old
//! pack as retired, and removes it. Run by `ChunkStore`.
//!
//! Every step is crash-safe. A copied record counts only once it is durable, and the later of two
//! records of a chunk wins. The retirement marker is written only when the pack has no live record.
//! Recovery removes retired packs.

use crate::chunks::core::{Core, acquire, stopped};
use crate::chunks::corruption::ReadFailure;
use crate::chunks::io::ReadPlan;
use crate::chunks::layout::{Tombstone, data_start};
use crate::chunks::pack::ops::Put;
use crate::chunks::pack::scan::{Scan, Step};
use dfs_core::error::Result;
use std::sync::Arc;
use tokio::sync::{oneshot, watch};

/// Maximum number of record copies in flight.
const MOVES_MAX: usize = 32;
/// Their bytes: one batch of the appender. The rest of the memory budget stays free for new chunks.
const MOVED_BYTES_MAX: u64 = 16 << 20;

/// Pause before a compaction that failed, as for lack of space, is tried again.
const RETRY_PAUSE: std::time::Duration = std::time::Duration::from_secs(30);

/// Compacts every eligible pack and returns the number removed.
pub(crate) async fn compact_all(core: &Core) -> Result<u64> {
    let mut stuck = core.stuck_packs.lock().await;
    let mut removed = 0;
    let mut packs = Vec::from_iter(core.index.rows());
    // Fewest live records first: a fully dead pack frees space without needing any.
    packs.sort_by_key(|(_, row)| row.records.saturating_sub(row.dead_records));
    for (pack, row) in packs {
        if !core.is_compactable(pack) || stuck.get(&pack) == Some(&row.dead_records) {
            continue;
        }
        let emptied = match compact(core, pack).await {
            // An unopenable pack must not block the others.
            Err(_) if core.packs.is_unopenable(pack) => false,
            other => other?,
        };
        if emptied {
            stuck.remove(&pack);
            removed += 1;
        } else {
            let dead = core.index.row(pack).map_or(0, |row| row.dead_records);
            stuck.insert(pack, dead);
        }
    }
    Ok(removed)
}

/// Compacts one pack. Returns false if a live record could not be copied.
async fn compact(core: &Core, pack: u64) -> Result<bool> {
    let Some(row) = core.index.row(pack) else {
        return Ok(true);
    };
    if row.dead_records < row.records {
        copy_live(core, pack, data_start(row.slots)..row.end).await?;
    }
    if !retire(core, pack).await? {
        return Ok(false);
    }
    core.index.flush_if_space().await?;
    core.large.open.evict_pack(pack);
    core.packs.remove(pack).await?;
    Ok(true)
}

/// Writes the retirement marker of a pack and drops its row. Returns false if it has live records.
async fn retire(core: &Core, pack: u64) -> Result<bool> {
    let _appending = core.appending.lock().await;
    core.guard.check()?;
    // Invariant 1: a record that is appended to a retired pack would be lost.
    assert!(!core.is_active(pack), "a closed pack is never reopened");
    let row = core.index.row(pack).unwrap_or_default();
    if row.dead_records < row.records {
        return Ok(false);
    }
    let slot = row.tombstones.min(row.slots.saturating_sub(1));
    let marker = [Tombstone::Retired];
    core.packs.write_tombstones(pack, slot, &marker).await?;
    core.index.set_pack(pack, None);
    Ok(true)
}

async fn copy_live(core: &Core, pack: u64, range: std::ops::Range<u64>) -> Result<()> {
    let file = core.packs.open(pack).await?;
    let len_max = core.options.chunk_bytes_max;
    let mut scan = Scan::new(core.env.clone(), file, pack, range, false, len_max);
    let mut moves = Vec::new();
    let mut moved_bytes = 0;
    while let Some(step) = scan.next().await {
        // A record with a corrupt header stays live, so the pack is kept.
        let Step::Record(header) = step else { continue };
        let address = header.address();
        if core.index.get(header.id).await? != Some(header.location()) {
            continue;
        }
        let permit = acquire(&core.queued_bytes, header.encoding.stored_len).await;
        // Through the page cache, in which the scan has read ahead.
        let record = match core.read_record(header, &ReadPlan::default()).await {
            Ok(record) => record,
            Err(ReadFailure::Corrupt(corruption)) => {
                core.report_corruption(header.id, corruption);
                continue;
            }
            Err(ReadFailure::Missing) => continue,
            Err(ReadFailure::Other(error)) => return Err(error),
        };
        let put = Put {
            data: vec![record.stored],
            hashes: record.hashes,
            encoding: header.encoding,
            moved_from: Some(address),
            _permits: [Some(permit), None],
        };
        moves.push(core.enqueue(header.id, Some(put)).await);
        moved_bytes += u64::from(header.encoding.stored_len);
        if moves.len() >= MOVES_MAX || moved_bytes >= MOVED_BYTES_MAX {
            moved_bytes = 0;
            wait_for_moves(&mut moves).await?;
        }
    }
    wait_for_moves(&mut moves).await
}

async fn wait_for_moves(moves: &mut Vec<oneshot::Receiver<Result<bool>>>) -> Result<()> {
    for done in moves.drain(..) {
        done.await.map_err(|_| stopped())??;
    }
    Ok(())
}

/// Runs compaction whenever a pack may have become eligible, until the store is dropped.
pub(crate) async fn run(core: Arc<Core>, mut stop: watch::Receiver<()>) {
    let mut has_failed = false;
    loop {
        tokio::select! {
            biased;
            _ = stop.changed() => return,
            () = core.compaction.notified() => {}
            () = tokio::time::sleep(RETRY_PAUSE), if has_failed => {}
        }
        let done = compact_all(&core).await;
        has_failed = done.is_err();
        if let Err(error) = done {
            tracing::warn!(%error, "cannot compact a pack; will retry later");
        }
    }
}
