//! Pack compaction: copies the live records of a pack to the active pack, marks the old pack as
//! retired, and removes it. `policy` chooses the packs. Run by `ChunkStore`.
//!
//! Every step is crash-safe. A copied record counts only once it is durable, and the later of two
//! records of a chunk wins. The retirement marker is written only when the pack has no live record.
//! Recovery removes retired packs.
//!
//! A corrupt record that is live keeps its pack, because repair may need its intact groups.

mod policy;

use crate::chunks::core::{Core, stopped};
use crate::chunks::layout::{RecordHeader, Tombstone, data_start};
use crate::chunks::pack::ops::Put;
use crate::chunks::pack::record::{self, VerifiedRecord};
use crate::chunks::pack::scan::{RUN_BYTES, Scan, Step};
use dfs_core::config::units::human_size;
use dfs_core::error::{Code, Error, Result};
use dfs_env::ScanThrottle;
use policy::{Choice, Conditions};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;

/// Interval at which the free space is compared with the dead bytes, and a failure is retried.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// The same while space is lacking. That check writes nothing.
const BLOCKED_POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Delay after a removal. Removals come in bursts, and the next may make a copy unnecessary.
const REMOVAL_DELAY: Duration = Duration::from_millis(200);
/// The pause after each step, in percent of its time. It leaves clients half of the disk's time.
const PAUSE_PERCENT: u64 = 100;

/// Compacts the packs that are due, the most dead first, and returns the number removed.
///
/// # Errors
/// `no_space` if the live records of none of the remaining ones fit.
pub(crate) async fn compact_all(core: &Core) -> Result<u64> {
    let done = compact_due(core).await;
    let lack = done.as_ref().err().filter(|it| it.code == Code::NoSpace);
    *core.compaction_blocked.lock() = lack.cloned();
    done
}

async fn compact_due(core: &Core) -> Result<u64> {
    let mut stuck = core.stuck_packs.lock().await;
    let is_requested = core.compaction_requested.swap(false, Ordering::Relaxed);
    let throttle = ScanThrottle::new(core.env.clock.clone(), || PAUSE_PERCENT);
    let mut removed = 0;
    loop {
        let mut candidates = core.index.rows();
        candidates.retain(|pack, row| {
            policy::is_candidate(row) && stuck.get(pack) != Some(&row.dead_records)
        });
        if candidates.is_empty() {
            return Ok(removed);
        }
        for pack in packs_with_corruption(core).await? {
            candidates.remove(&pack);
        }
        let conditions = conditions(core, is_requested).await?;
        let pack = match policy::choose(&candidates, conditions) {
            Choice::Pack(pack) => pack,
            Choice::NoSpace(needed) => return Err(no_space(core, needed)),
            Choice::Nothing => return Ok(removed),
        };
        let emptied = match compact(core, pack, &throttle).await {
            // A missing or unopenable pack must not block the others.
            Err(error) if error.code == Code::NotFound || core.packs.is_unopenable(pack) => false,
            other => other?,
        };
        if emptied {
            stuck.remove(&pack);
            removed += 1;
        } else {
            // As of before the attempt, because the record that kept the pack may just have died.
            stuck.insert(pack, candidates[&pack].dead_records);
        }
    }
}

async fn conditions(core: &Core, is_requested: bool) -> Result<Conditions> {
    let dir = core.packs.dir();
    let space = core.env.disk.space(dir).await;
    let space = space.map_err(|e| Error::io("measure the free space of", dir, &e))?;
    Ok(Conditions {
        total_bytes: space.total,
        available_bytes: space.available,
        is_requested,
        active_pack: core.active_pack.lock().as_ref().map(|active| active.pack),
    })
}

/// Returns the packs with a quarantined record. Copying their other records would free nothing.
async fn packs_with_corruption(core: &Core) -> Result<BTreeSet<u64>> {
    let located = core.index.get_many(core.quarantine.all()).await?;
    Ok(located
        .iter()
        .flatten()
        .filter_map(|it| it.pack())
        .collect())
}

fn no_space(core: &Core, needed: u64) -> Error {
    let why = format!("it needs {} of free space", human_size(needed));
    Error::new(Code::NoSpace, why).at(core.packs.dir().display())
}

/// Compacts one pack. Returns false if a live record could not be copied.
async fn compact(core: &Core, pack: u64, throttle: &ScanThrottle) -> Result<bool> {
    let row = {
        let _appending = core.appending.lock().await;
        if core.is_active(pack) {
            core.close_active_pack();
        }
        core.index.row(pack)
    };
    let Some(row) = row else {
        return Ok(true);
    };
    if row.dead_records < row.records {
        copy_live(core, pack, data_start(row.slots)..row.end, throttle).await?;
    }
    let began = throttle.now();
    if !retire(core, pack).await? {
        return Ok(false);
    }
    core.index.flush_if_space().await?;
    core.large.open.evict_pack(pack);
    core.packs.remove(pack).await?;
    throttle.pause(began).await;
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
    match core.packs.write_tombstones(pack, slot, &marker).await {
        // A missing pack needs no marker.
        Err(error) if error.code != Code::NotFound => return Err(error),
        _ => {}
    }
    core.index.set_pack(pack, None);
    Ok(true)
}

/// Copies the live records of a pack, one run at a time. Stops at the first that is corrupt.
async fn copy_live(
    core: &Core,
    pack: u64,
    range: Range<u64>,
    throttle: &ScanThrottle,
) -> Result<()> {
    let file = core.packs.open(pack).await?;
    let len_max = core.options.chunk_bytes_max;
    let mut run_start = range.start;
    let mut scan = Scan::new(core.env.clone(), file, pack, range, false, len_max).in_runs();
    let mut live = Vec::new();
    let mut began = throttle.now();
    while let Some(step) = scan.next().await {
        // A record with a corrupt header stays live, so the pack is kept.
        let Step::Record(header) = step else { continue };
        let since = core.quarantine.generation();
        if core.index.get(header.id).await? == Some(header.location()) {
            match read_verified(core, &mut scan, header).await {
                Ok(record) => live.push((header, record)),
                Err(reason) => {
                    let corruption = core.packs.corruption(&header, reason);
                    core.report_corruption(header.id, since, corruption);
                    return Ok(());
                }
            }
        }
        if header.end() - run_start >= RUN_BYTES {
            append(core, std::mem::take(&mut live)).await?;
            throttle.pause(began).await;
            began = throttle.now();
            run_start = header.end();
        }
    }
    append(core, live).await?;
    throttle.pause(began).await;
    Ok(())
}

/// Returns the copy to append, or why the record is corrupt.
async fn read_verified(core: &Core, scan: &mut Scan, header: RecordHeader) -> Result<Put, String> {
    let bytes = scan.read_record(&header).await;
    let bytes = bytes.map_err(|error| format!("read error: {error}"))?;
    let VerifiedRecord { stored, hashes, .. } = record::decode(&core.env, header, bytes).await?;
    Ok(Put {
        data: vec![stored],
        hashes,
        encoding: header.encoding,
        moved_from: Some(header.address()),
        _permits: [None, None],
    })
}

/// Queues the copies together, so that they share a sync, and waits until they are durable. They are
/// already in memory, and their run bounds them.
async fn append(core: &Core, records: Vec<(RecordHeader, Put)>) -> Result<()> {
    let mut moves = Vec::new();
    for (header, put) in records {
        let len = u64::from(header.encoding.stored_len);
        moves.push((len, core.enqueue(header.id, Some(put)).await));
    }
    for (len, done) in moves {
        if done.await.map_err(|_| stopped())?? {
            (core.options.rewritten_bytes).fetch_add(len, Ordering::Relaxed);
        }
    }
    Ok(())
}

/// Runs compaction after removals and while the disk fills, until the store is dropped.
pub(crate) async fn run(core: Arc<Core>, mut stop: watch::Receiver<()>) {
    tokio::select! {
        biased;
        _ = stop.changed() => {}
        () = compact_repeatedly(&core) => {}
    }
}

async fn compact_repeatedly(core: &Core) {
    loop {
        let was_blocked = core.compaction_blocked.lock().is_some();
        let interval = if was_blocked {
            BLOCKED_POLL_INTERVAL
        } else {
            POLL_INTERVAL
        };
        let _ = tokio::time::timeout(interval, core.compaction.notified()).await;
        tokio::time::sleep(REMOVAL_DELAY).await;
        match compact_all(core).await {
            Err(error) if was_blocked && error.code == Code::NoSpace => {}
            Err(error) => tracing::warn!(%error, "cannot compact a pack; will retry later"),
            Ok(_) => {}
        }
    }
}
