//! Pack recovery at open: brings the index up to date with the packs, truncates unacknowledged
//! writes, and reports corruption. Chunk files are recovered separately.
//!
//! Records are replayed in address order, and the last record of a chunk wins. A record with a
//! tombstone is treated as a put followed by a removal.

use crate::chunks::core::Core;
use crate::chunks::corruption::open_error;
use crate::chunks::index::batch::IndexBatch;
use crate::chunks::index::rows::{Location, PackRow, RecordAddress};
use crate::chunks::layout::{
    self, HEADER_BYTES, PackHeader, RecordHeader, TOMBSTONE_BYTES, Tombstone,
};
use crate::chunks::pack::files::ActivePack;
use crate::chunks::pack::scan::{Scan, Step};
use crate::chunks::recovery::findings::Recovered;
use crate::chunks::recovery::index::{drop_from_index, flush_index_if_needed};
use crate::resync::resync;
use crate::retry::{is_corruption, read_with_retries};
use dfs_core::error::{Error, Result};
use dfs_core::types::FragmentId;
use dfs_env::DiskFile;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

/// Records looked up in the index at once.
const BATCH: usize = 512;

/// A pack being recovered.
struct PackRecovery {
    pack: u64,
    file: Arc<dyn DiskFile>,
    file_len: u64,
    newest: bool,
    header_intact: bool,
    /// The index has a row for this pack, so only the part after its indexed end is scanned.
    indexed: bool,
    /// The index has a row for this pack or a later one. So it may have been written after the last
    /// flush, or an earlier start could not open it.
    is_before_index_end: bool,
    row: PackRow,
    /// Offsets of the records whose tombstones are not yet in the index.
    tombstoned: BTreeSet<u64>,
    retired: bool,
}

/// Recovers the packs that may be ahead of the index, oldest first.
pub(super) async fn recover_packs(core: &Core, out: &mut Recovered) -> Result<()> {
    let (packs, others) = core.packs.list().await?;
    for path in others {
        out.report_corruption(format!("{}: not a file of this store", path.display()));
    }
    let newest = packs.last().copied().unwrap_or(0);
    // An index that had no space for a flush still has the row of a removed pack. With its number, a
    // new pack would count as indexed.
    out.next_pack = newest.saturating_add(1).max(core.index.packs_end());
    let mut opened = BTreeSet::new();
    let indexed = core.intents.indexed_packs(&core.index);
    for &pack in &packs {
        if indexed.contains(&pack) && pack != newest {
            opened.insert(pack);
            continue;
        }
        if let Err(e) = core.packs.file(pack).await
            && is_corruption(&e)
        {
            // Its chunks count as missing. Keep the file: a later startup rescans it if it can be
            // opened.
            out.report_corruption(open_error("open pack", &core.packs.path(pack), &e).to_string());
            out.has_unread_pack = true;
            continue;
        }
        opened.insert(pack);
        recover_pack(core, pack, pack == newest, out).await?;
        flush_index_if_needed(core).await?;
    }
    let mut lost = core.index.rows();
    lost.retain(|pack, _| !opened.contains(pack));
    if !lost.is_empty() {
        let chunks = drop_from_index(core, |header| lost.contains_key(&header.pack)).await?;
        if chunks > 0 {
            let names: Vec<String> = lost.keys().map(u64::to_string).collect();
            let dir = core.packs.dir().display();
            let names = names.join(", ");
            out.report_corruption(format!(
                "{dir}: packs {names} are missing with {chunks} chunks"
            ));
        }
        // An unopenable pack keeps an empty row, so that all its records are verified if it
        // returns.
        for (pack, row) in lost {
            let empty = packs.contains(&pack).then(|| PackRow::empty(row.slots));
            core.index.set_pack(pack, empty);
        }
    }
    Ok(())
}

async fn recover_pack(core: &Core, pack: u64, newest: bool, out: &mut Recovered) -> Result<()> {
    let mut recovery = open_pack(core, pack, newest, out).await?;
    if newest {
        resync_newest_pack(core, &recovery).await?;
    }
    read_tombstones(core, &mut recovery, out).await?;
    apply_tombstones(core, &recovery).await?;
    if recovery.retired {
        core.index.set_pack(pack, None);
        return core.packs.remove(pack).await;
    }
    if recovery.indexed && recovery.file_len < recovery.row.end {
        return recover_truncated_pack(core, recovery, out).await;
    }
    let (good_end, tail_unreadable) = scan_records(core, &mut recovery, out).await?;
    let mut row = core.index.row(pack).unwrap_or_default();
    if newest && row.records == 0 && !recovery.header_intact && !tail_unreadable {
        out.report_crash_leftover(format!(
            "{}: removed; its creation was interrupted and it has no records",
            core.packs.path(pack).display()
        ));
        core.index.set_pack(pack, None);
        return core.packs.remove(pack).await;
    }
    if newest && row.records > 0 && !recovery.header_intact && !recovery.indexed {
        out.report_corruption(corrupt_header_message(core, pack));
    }
    row.end = if newest {
        good_end
    } else {
        recovery.file_len.max(good_end)
    };
    if newest && recovery.file_len > good_end && !tail_unreadable {
        truncate_tail(core, &recovery, good_end, out).await?;
    }
    core.index.set_pack(pack, Some(row));
    let usable = newest && recovery.header_intact && !tail_unreadable;
    if usable && row.end.is_multiple_of(layout::ALIGN) && row.end < core.options.pack_bytes_max {
        *core.active_pack.lock() = Some(ActivePack {
            pack,
            file: recovery.file,
        });
    }
    Ok(())
}

fn corrupt_header_message(core: &Core, pack: u64) -> String {
    let path = core.packs.path(pack);
    format!("{} at byte 0: the pack's header is corrupt", path.display())
}

async fn open_pack(
    core: &Core,
    pack: u64,
    newest: bool,
    out: &mut Recovered,
) -> Result<PackRecovery> {
    let path = core.packs.path(pack);
    let file = core.packs.open(pack).await?;
    let file_len = file.len().await;
    let file_len = file_len.map_err(|e| Error::io("read size of pack", &path, &e))?;
    let head = read_with_retries(file.as_ref(), 0, HEADER_BYTES as usize).await;
    let head = head.unwrap_or_default();
    let header = PackHeader::decode(&head).filter(|header| header.number == pack);
    let known = core.index.row(pack);
    let is_before_index_end = pack < core.index.packs_end();
    if header.is_none() {
        let problem = corrupt_header_message(core, pack);
        if newest && known.is_none() {
            // Its creation may have been interrupted; the record scan decides.
            out.report_crash_leftover(problem)
        } else {
            out.report_corruption(problem)
        }
    }
    // Without a header or a row, the slot count is unknown, and the scan searches for records.
    let slots = match (&header, &known) {
        (Some(header), _) => header.slots,
        (None, Some(row)) => row.slots,
        (None, None) => 0,
    };
    let start = layout::data_start(slots);
    // The row must exist before an index batch can update its counters.
    let row = known.unwrap_or_else(|| PackRow::empty(slots));
    core.index.set_pack(pack, Some(row));
    Ok(PackRecovery {
        pack,
        file,
        file_len,
        newest,
        // A pack that is shorter than its header and slots was never fully created.
        header_intact: header.is_some() && file_len >= start,
        indexed: known.is_some(),
        is_before_index_end,
        row,
        tombstoned: BTreeSet::new(),
        retired: false,
    })
}

/// Rewrites and syncs the header, the tombstone slots and the unindexed tail of the newest pack,
/// which may never have been synced. Older packs need no resync: their records were synced before
/// the next pack was created, or by an earlier startup, and a lost tombstone only brings back an
/// unreferenced chunk.
async fn resync_newest_pack(core: &Core, recovery: &PackRecovery) -> Result<()> {
    let head = 0..layout::data_start(recovery.row.slots).min(recovery.file_len);
    let tail = recovery.row.end.max(head.end)..recovery.file_len;
    for range in [head, tail] {
        let path = core.packs.path(recovery.pack);
        let resynced = resync(recovery.file.as_ref(), range).await;
        resynced.map_err(|e| {
            let verb = "resync the tail of a pack";
            core.guard.failed_write(verb, &path, &e)
        })?;
    }
    Ok(())
}

/// Reads the tombstones that are not yet in the index.
async fn read_tombstones(
    core: &Core,
    recovery: &mut PackRecovery,
    out: &mut Recovered,
) -> Result<()> {
    let PackRecovery { pack, row, .. } = *recovery;
    let from = HEADER_BYTES + u64::from(row.tombstones) * TOMBSTONE_BYTES;
    let slots = row.slots.saturating_sub(row.tombstones) as usize;
    let path = core.packs.path(pack);
    let len = slots * TOMBSTONE_BYTES as usize;
    let read = read_with_retries(recovery.file.as_ref(), from, len);
    let bytes = read.await.unwrap_or_else(|error| {
        let path = path.display();
        out.report_corruption(format!(
            "{path} at byte {from}: tombstones cannot be read ({error})"
        ));
        bytes::Bytes::new()
    });
    let mut used = 0;
    let (slots, _) = bytes.as_chunks::<{ TOMBSTONE_BYTES as usize }>();
    for (index, slot) in slots.iter().enumerate() {
        match Tombstone::decode(slot, pack) {
            Tombstone::Free => continue,
            Tombstone::Record(offset) => {
                recovery.tombstoned.insert(offset);
            }
            Tombstone::Retired => recovery.retired = true,
            Tombstone::Corrupt => {
                let at = from + index as u64 * TOMBSTONE_BYTES;
                out.report_corruption(format!(
                    "{} at byte {at}: a tombstone is corrupt",
                    path.display()
                ));
            }
        }
        used = index as u32 + 1;
    }
    recovery.row.tombstones += used;
    Ok(())
}

/// Removes from the index the chunks that the new tombstones mark as dead.
async fn apply_tombstones(core: &Core, recovery: &PackRecovery) -> Result<()> {
    let pack = recovery.pack;
    let mut index_batch = IndexBatch::new(&core.index);
    if let Some(row) = index_batch.row(pack) {
        row.tombstones = recovery.row.tombstones;
    }
    for &offset in recovery.tombstoned.range(..recovery.row.end) {
        let address = RecordAddress { pack, offset };
        let Some(header) = core.packs.header(address).await? else {
            continue;
        };
        let location = header.location();
        if core.index.get(header.id).await? == Some(location) {
            index_batch.set_location(header.id, Some(location), None);
        }
    }
    index_batch.apply();
    Ok(())
}

/// Indexes the records past the pack's indexed end. Returns the end of the last valid record, and
/// whether any read failed.
async fn scan_records(
    core: &Core,
    recovery: &mut PackRecovery,
    out: &mut Recovered,
) -> Result<(u64, bool)> {
    let pack = recovery.pack;
    let from = recovery.row.end;
    // Hash the data only if the scan may reach a torn write or damage; a cleanly closed pack is complete.
    let verify = recovery.newest || recovery.is_before_index_end || !recovery.header_intact;
    let range = from..recovery.file_len;
    let len_max = core.options.chunk_bytes_max;
    let env = core.env.clone();
    let mut scan = Scan::new(env, recovery.file.clone(), pack, range, verify, len_max);
    let mut good_end = from;
    let mut unreadable_found = false;
    let mut batch = Vec::new();
    while let Some(step) = scan.next().await {
        match step {
            Step::Record(header) => {
                good_end = header.end();
                batch.push(header);
            }
            Step::Corrupt {
                range,
                reason,
                unreadable,
            } => {
                unreadable_found |= unreadable;
                let path = core.packs.path(pack);
                let reason = format!("{reason}; {} bytes skipped", range.end - range.start);
                let problem = format!("{} at byte {}: {reason}", path.display(), range.start);
                // A torn write looks like this: several records, any of which may be intact. They
                // were not acknowledged. If they were, the disk has lost them, and the affected
                // files are found through their chunk references.
                if recovery.newest && !unreadable {
                    out.report_crash_leftover(problem)
                } else {
                    out.report_corruption(problem)
                }
            }
        }
        if batch.len() >= BATCH {
            index_records(core, recovery, std::mem::take(&mut batch)).await?;
        }
    }
    index_records(core, recovery, batch).await?;
    Ok((good_end, unreadable_found))
}

async fn index_records(
    core: &Core,
    recovery: &PackRecovery,
    headers: Vec<RecordHeader>,
) -> Result<()> {
    let ids: Vec<FragmentId> = headers.iter().map(|header| header.id).collect();
    let located = core.index.get_many(ids.clone()).await?;
    let mut locations: HashMap<FragmentId, Option<Location>> =
        ids.into_iter().zip(located).collect();
    let mut index_batch = IndexBatch::new(&core.index);
    for header in headers {
        let address = header.address();
        index_batch.add_record(&header);
        let before = locations.get(&header.id).copied().flatten();
        let newer = match before {
            // The file may have been removed since. If not, its recovery indexes it again.
            None | Some(Location::File { .. }) => true,
            Some(Location::Pack { address: older, .. }) => older <= address,
        };
        if !newer {
            index_batch.mark_dead(&header);
            continue;
        }
        let mut after = Some(header.location());
        index_batch.set_location(header.id, before, after);
        if recovery.tombstoned.contains(&header.offset) {
            index_batch.set_location(header.id, after.take(), None);
        }
        locations.insert(header.id, after);
    }
    index_batch.apply();
    flush_index_if_needed(core).await
}

/// Truncates the newest pack after its last valid record. The removed bytes were unacknowledged or
/// corrupt.
async fn truncate_tail(
    core: &Core,
    recovery: &PackRecovery,
    end: u64,
    out: &mut Recovered,
) -> Result<()> {
    let path = core.packs.path(recovery.pack);
    out.report_crash_leftover(format!(
        "{} at byte {end}: truncated {} bytes after the last valid record",
        path.display(),
        recovery.file_len - end
    ));
    let truncation = match recovery.file.set_len(end).await {
        Ok(()) => recovery.file.sync().await,
        Err(error) => Err(error),
    };
    truncation.map_err(|e| {
        core.guard
            .failed_write("truncate the tail of a pack", &path, &e)
    })
}

/// Handles a pack that is shorter than its indexed end: drops the chunks past the end of the file.
/// The pack takes no more appends.
async fn recover_truncated_pack(
    core: &Core,
    recovery: PackRecovery,
    out: &mut Recovered,
) -> Result<()> {
    let pack = recovery.pack;
    let end = recovery.file_len;
    let past_end = |header: RecordHeader| header.pack == pack && header.data_range().end > end;
    let chunks = drop_from_index(core, past_end).await?;
    out.report_corruption(format!(
        "{} at byte {end}: the pack was {} bytes long; {chunks} chunks are lost",
        core.packs.path(pack).display(),
        recovery.row.end
    ));
    let mut row = core.index.row(pack).unwrap_or_default();
    row.end = end;
    core.index.set_pack(pack, Some(row));
    Ok(())
}
