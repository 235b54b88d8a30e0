//! Reads entries from the cache or, verified, from the segments. Called by `Wal::read`.

use crate::retry::read_with_retries;
use crate::wal::format;
use crate::wal::index::EntryLocation;
use crate::wal::segment::RecordRef;
use crate::wal::shared::Shared;
use crate::wal::types::{LogEntry, LogPosition};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, LogIndex};
use dfs_env::DiskFile;
use std::sync::Arc;

/// Nearby records are fetched with one read of at most this many bytes.
const SPAN_BYTES_MAX: u64 = 1 << 20;
/// Largest gap (records of other groups) that such a read may span.
const GAP_BYTES_MAX: u64 = 16 << 10;
/// Maximum number of read attempts. The writer may move an entry during a read, but not this often
/// in a row.
const ATTEMPTS_MAX: usize = 4;

/// Where to read an entry from.
enum EntrySource {
    Memory(Bytes),
    Disk {
        segment: u64,
        file: Arc<dyn DiskFile>,
        record: RecordRef,
    },
}

/// Reads the entries in `from..to`; see `Wal::read`.
pub(super) async fn read(
    shared: &Shared,
    group: GroupId,
    from: LogIndex,
    to: LogIndex,
    bytes_max: usize,
) -> Result<Vec<LogEntry>> {
    for _ in 0..ATTEMPTS_MAX {
        let plan = plan(shared, group, from, to, bytes_max)?;
        if let Some(entries) = fetch(shared, group, plan).await? {
            return Ok(entries);
        }
    }
    let what = format!("group {group}: log entry {from} was moved repeatedly during the read");
    Err(Error::unavailable(what).hint("try again"))
}

fn plan(
    shared: &Shared,
    group: GroupId,
    from: LogIndex,
    to: LogIndex,
    bytes_max: usize,
) -> Result<Vec<(LogPosition, EntrySource)>> {
    let state = shared.state.lock();
    let mut out: Vec<(LogPosition, EntrySource)> = Vec::new();
    let Some(known) = state.groups.get(&group) else {
        return Ok(out);
    };
    if from < to && from <= known.entries.purged().index {
        let purged = known.entries.purged().index;
        let what = format!("group {group}: entry {from} is not in the log (purged up to {purged})");
        return Err(Error::not_found(what));
    }
    let mut bytes = 0usize;
    let mut index = from;
    while index < to {
        let (Some(meta), Some(position)) =
            (known.entries.get(index), known.entries.position(index))
        else {
            break;
        };
        bytes = bytes.saturating_add(meta.length as usize);
        if bytes > bytes_max && !out.is_empty() {
            break;
        }
        let (_, offset) = meta.location.on_disk().unwrap_or_default();
        let record = RecordRef {
            group,
            position,
            offset,
            length: meta.length,
        };
        let source = match (known.cached(index), meta.location) {
            (Some(payload), _) => EntrySource::Memory(payload.clone()),
            (None, EntryLocation::Synced { segment, .. }) => {
                let file = state.segments.get(&segment).map(|s| s.file.clone());
                let file = file.ok_or_else(|| corruption_error(shared, segment, &record))?;
                EntrySource::Disk {
                    segment,
                    file,
                    record,
                }
            }
            _ if !out.is_empty() => break,
            (None, EntryLocation::Corrupt { segment, .. }) => {
                return Err(corruption_error(shared, segment, &record));
            }
            (None, EntryLocation::Pending { .. }) => {
                let what = format!("group {group}: entry {index} is neither in memory nor on disk");
                return Err(Error::failed(what));
            }
        };
        match source {
            EntrySource::Memory(_) => shared.metrics.cache_hits.inc(),
            EntrySource::Disk { .. } => shared.metrics.cache_misses.inc(),
        };
        out.push((position, source));
        index = index.next();
    }
    Ok(out)
}

/// Reads the planned entries. Returns `None` if the first one was moved or dropped meanwhile.
async fn fetch(
    shared: &Shared,
    group: GroupId,
    plan: Vec<(LogPosition, EntrySource)>,
) -> Result<Option<Vec<LogEntry>>> {
    let mut out = Vec::with_capacity(plan.len());
    // The last read: its segment, start offset and bytes.
    let mut window: Option<(u64, u64, Bytes)> = None;
    // After a failed read, read records one by one. Otherwise each record before a bad sector would
    // hit it again.
    let mut one_by_one = false;
    for at in 0..plan.len() {
        let (position, source) = &plan[at];
        let payload = match source {
            EntrySource::Memory(payload) => payload.clone(),
            EntrySource::Disk {
                segment,
                file,
                record,
            } => {
                let seed = format::checksum_seed(shared.salt, *segment);
                let offset = u64::from(record.offset);
                let covered = window.as_ref().is_some_and(|(of, base, bytes)| {
                    of == segment && *base <= offset && record.end() <= base + bytes.len() as u64
                });
                if !covered {
                    let end = if one_by_one {
                        record.end()
                    } else {
                        span_end(&plan[at..], *segment)
                    };
                    let len = usize::try_from(end - offset).unwrap_or(usize::MAX);
                    let bytes = match file.read_at(offset, len).await {
                        Ok(bytes) => bytes,
                        // The unreadable bytes may belong to other records, so retry this record
                        // alone. If that fails too, it counts as corrupt.
                        Err(_) => {
                            one_by_one = true;
                            let own = (record.end() - offset) as usize;
                            let own = read_with_retries(file.as_ref(), offset, own).await;
                            own.unwrap_or_default()
                        }
                    };
                    window = Some((*segment, offset, bytes));
                }
                let found = window
                    .as_ref()
                    .and_then(|(_, base, bytes)| record.extract_payload(bytes, *base, seed));
                match found {
                    Some(payload) => payload,
                    None if out.is_empty() => {
                        return retry_or_report_corruption(shared, *segment, record);
                    }
                    // The caller's next read starts at this entry and reports the problem.
                    None => break,
                }
            }
        };
        out.push(LogEntry {
            position: *position,
            payload,
        });
    }
    debug_assert!(
        out.iter().all(|e: &LogEntry| e.position.index.0 > 0),
        "{group}"
    );
    Ok(Some(out))
}

/// Returns the end offset for a read that starts at the first planned record.
fn span_end(plan: &[(LogPosition, EntrySource)], of: u64) -> u64 {
    let mut begin = None;
    let mut end = 0u64;
    for (_, source) in plan {
        let EntrySource::Disk {
            segment, record, ..
        } = source
        else {
            break;
        };
        let offset = u64::from(record.offset);
        let begin = *begin.get_or_insert(offset);
        let near = end == 0 || (offset >= end && offset - end <= GAP_BYTES_MAX);
        let small = end == 0 || record.end().saturating_sub(begin) <= SPAN_BYTES_MAX;
        if *segment != of || !near || !small {
            break;
        }
        end = record.end();
    }
    end
}

fn retry_or_report_corruption(
    shared: &Shared,
    segment: u64,
    record: &RecordRef,
) -> Result<Option<Vec<LogEntry>>> {
    let index = record.position.index;
    let at = (segment, record.offset);
    if shared.state.lock().mark_corrupt(record.group, index, at) {
        return Err(corruption_error(shared, segment, record));
    }
    Ok(None)
}

fn corruption_error(shared: &Shared, segment: u64, record: &RecordRef) -> Error {
    let path = crate::wal::segment::path(&shared.dir, segment);
    let what = format!(
        "entry {} of group {} is corrupt (segment {segment:016x}, offset {})",
        record.position.index, record.group, record.offset
    );
    Error::corrupt(what)
        .at(path.display())
        .hint("it will be fetched from another replica when the group is reopened")
}
