//! Frees the oldest segment by rewriting its live records at the end of the log. This is done if
//! there are few of them, or if the log has grown long because a group does not purge. Runs in the
//! writer task.

use crate::wal::format::{self, ROW_BYTES, record_bytes};
use crate::wal::index::{EntryLocation, Released};
use crate::wal::segment::RecordRef;
use crate::wal::state::{Item, ROUND_BYTES_MAX, Segment, State, Work};
use crate::wal::types::LogEntry;
use crate::wal::writer::Writer;
use dfs_core::types::{GroupId, LogIndex};
use dfs_env::DiskFile;
use std::io;
use std::sync::Arc;

/// A log with more than this multiple of its target segment count is considered pinned by a group
/// that does not purge, such as a replica that waits for other nodes.
const PINNED_FACTOR: usize = 2;

/// The records to rewrite from one segment.
struct Plan {
    number: u64,
    file: Arc<dyn DiskFile>,
    /// Each record, with whether it is already marked corrupt.
    records: Vec<(RecordRef, bool)>,
    /// Corrupt entries whose term and leader are unknown.
    unidentified: Vec<(GroupId, LogIndex)>,
    /// True if the log is pinned; corrupt entries then may not keep the segment alive.
    pinned: bool,
}

impl Writer {
    /// Rewrites live records of the oldest segment, if worthwhile, so that it can be freed. Writes
    /// at most one batch, because appends wait meanwhile. Returns false if there is nothing more to
    /// do for now.
    pub async fn rewrite_oldest(&mut self) -> io::Result<bool> {
        let Some(plan) = self.plan_rewrite() else {
            return Ok(false);
        };
        let segment = plan.number;
        let pinned = plan.pinned;
        let flag_corrupt =
            |entry, detach| mark_corrupt(&mut self.shared.state.lock(), entry, segment, detach);
        plan.unidentified
            .into_iter()
            .for_each(|entry| flag_corrupt(entry, pinned));
        let seed = format::checksum_seed(self.shared.salt, segment);
        let mut items = Vec::new();
        let mut again = true;
        for (record, corrupt) in plan.records {
            let length = format::BLOCK as usize + record.length as usize;
            let offset = u64::from(record.offset);
            let group = record.group;
            let index = record.position.index;
            let payload = match plan.file.read_at(offset, length).await {
                Ok(bytes) => record.extract_payload(&bytes, offset, seed),
                Err(error) => {
                    tracing::warn!(segment, offset, %group, %error, "a log record cannot be read");
                    if !corrupt {
                        // Retry after the next segment switch. In a pinned log, a second failure
                        // detaches the entry from this segment.
                        again = false;
                        if pinned {
                            flag_corrupt((group, index), false);
                        }
                        continue;
                    }
                    None
                }
            };
            let Some(payload) = payload else {
                tracing::warn!(segment, offset, %group, "a log record is corrupt");
                flag_corrupt((group, index), pinned);
                continue;
            };
            let entry = LogEntry {
                position: record.position,
                payload,
            };
            items.push(Item {
                group,
                work: Work::Rewrite {
                    entries: vec![entry],
                    done: None,
                },
            });
        }
        if !items.is_empty() {
            self.write(items).await?;
        }
        Ok(again)
    }

    /// Plans one batch of live records from the oldest segment, if there are too many segments and
    /// either these records are few and intact, or the log is pinned.
    fn plan_rewrite(&self) -> Option<Plan> {
        let state = self.shared.state.lock();
        let options = &self.shared.options;
        if state.segments.len() <= options.segments_kept {
            return None;
        }
        let (number, oldest) = state.segments.first_key_value()?;
        let few = live_bytes(oldest) <= options.segment_bytes / 8;
        let mut plan = Plan {
            number: *number,
            file: oldest.file.clone(),
            records: Vec::new(),
            unidentified: Vec::new(),
            pinned: is_pinned(&state, options.segments_kept),
        };
        if plan.number >= self.active.number || !(few || plan.pinned) {
            return None;
        }
        let mut bytes = 0;
        for group in oldest.live.keys() {
            let entries = &state.groups.get(group)?.entries;
            for (index, meta) in entries.iter() {
                let (segment, offset, corrupt) = match meta.location {
                    EntryLocation::Synced { segment, offset } => (segment, offset, false),
                    EntryLocation::Corrupt { segment, offset } => (segment, offset, true),
                    EntryLocation::Pending { .. } => continue,
                };
                if segment != plan.number {
                    continue;
                }
                if corrupt && !plan.pinned {
                    return None;
                }
                if !meta.identified {
                    plan.unidentified.push((*group, index));
                } else if bytes < ROUND_BYTES_MAX {
                    // Include corrupt entries too: the read error may have been transient.
                    bytes += record_bytes(meta.length as usize) + ROW_BYTES as u64;
                    let record = RecordRef {
                        group: *group,
                        position: entries.position(index)?,
                        offset,
                        length: meta.length,
                    };
                    plan.records.push((record, corrupt));
                }
            }
        }
        let any = !plan.records.is_empty() || !plan.unidentified.is_empty();
        any.then_some(plan)
    }
}

/// Returns true if the log is far longer than its target and at least half of it is garbage, so
/// that rewriting frees more than it writes.
fn is_pinned(state: &State, segments_kept: usize) -> bool {
    let segments = state.segments.values();
    let (bytes, live) = segments.fold((0, 0), |(bytes, live), segment| {
        (bytes + segment.bytes, live + live_bytes(segment))
    });
    state.segments.len() > PINNED_FACTOR * segments_kept && 2 * live <= bytes
}

fn live_bytes(segment: &Segment) -> u64 {
    segment.live.values().map(|live| live.bytes).sum()
}

/// Marks an entry as corrupt if it is still in this segment. The entry keeps the segment alive
/// unless it is detached from it. A detached entry is still known: the checkpoints record that it
/// exists, and its neighbours identify it.
fn mark_corrupt(state: &mut State, (group, index): (GroupId, LogIndex), number: u64, detach: bool) {
    let known = state.groups.get_mut(&group);
    let Some(meta) = known.and_then(|known| known.entries.get_mut(index)) else {
        return;
    };
    let Some((segment, offset)) = meta.location.on_disk() else {
        return;
    };
    if segment != number {
        return;
    }
    if !detach {
        meta.location = EntryLocation::Corrupt { segment, offset };
        return;
    }
    let mut released = Released::default();
    released.add(meta);
    meta.location = EntryLocation::MISSING;
    state.release(group, &released);
}
