//! Decides what to do about log corruption at startup, before the groups start. A replica whose
//! group has other voters stays closed until its log has been repaired from them. A group with a
//! single voter cannot recover lost entries, so continuing requires the operator's consent.

use dfs_core::error::{Error, Result};
use dfs_core::types::GroupId;
use dfs_store::wal::{CorruptEntry, GroupState, LogPosition, Wal};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

/// Fails if the log has corrupt entries, or a torn tail that may have been acknowledged; `accept`
/// allows starting without such a tail, and with a group closed that has such entries. A write that is known to have been interrupted is
/// discarded. Groups that are replicated on other nodes do not fail: those that need repair are
/// returned, with the reason. `flushed` gives each replica's flushed position. In a
/// single-voter group, corrupt entries up to that position are purged, because no replica needs
/// them.
///
/// # Errors
/// `corrupt`, with the segment and offset, or with the group and a hint.
pub(super) async fn validate_logs(
    wal: &Wal,
    dir: &Path,
    accept: bool,
    replicated: &BTreeSet<GroupId>,
    flushed: &BTreeMap<GroupId, LogPosition>,
) -> Result<BTreeMap<GroupId, String>> {
    let is_flushed = |entry: &CorruptEntry| {
        let upto = flushed.get(&entry.group);
        !replicated.contains(&entry.group) && upto.is_some_and(|upto| entry.index <= upto.index)
    };
    let (already_flushed, corrupt): (Vec<_>, Vec<_>) =
        wal.corrupt_entries().into_iter().partition(is_flushed);
    let unrecoverable = corrupt
        .iter()
        .filter(|entry| !accept && !replicated.contains(&entry.group));
    if let Some(entry) = unrecoverable.clone().next() {
        return Err(corrupt_entry_error(entry, unrecoverable.count(), dir));
    }
    let mut needs_repair: BTreeMap<GroupId, String> = BTreeMap::new();
    for entry in &corrupt {
        let first = || format!("its log is corrupt from entry {} on", entry.index);
        needs_repair.entry(entry.group).or_insert_with(first);
    }
    for group in wal.groups() {
        let state = wal.state(group);
        let Some(torn_tail) = state.torn_tail else {
            continue;
        };
        if torn_tail.unwritten {
            tracing::warn!(
                %group,
                "the last log write was interrupted before it was acknowledged; discarding it"
            );
        } else if replicated.contains(&group) {
            let why = || "the last batch of its log is corrupt".to_owned();
            needs_repair.entry(group).or_insert_with(why);
        } else if accept {
            tracing::warn!(
                %group,
                vote_may_be_lost = torn_tail.vote_may_be_lost,
                lost_to = torn_tail.lost_to.map(|index| index.0),
                "discarding the corrupt tail of the log: acknowledged changes may be lost"
            );
        } else {
            return Err(torn_tail_error(&state, dir).at(dir.display()));
        }
    }
    // Write only after all checks have passed: a failed start must change nothing, so that a later
    // start can still find what this one could not read. A replica that needs repair keeps its
    // torn-tail flag, so that it does not vote after another restart either.
    for group in wal.groups() {
        let unwritten = wal
            .state(group)
            .torn_tail
            .is_some_and(|torn_tail| torn_tail.unwritten);
        if unwritten || !needs_repair.contains_key(&group) {
            wal.clear_torn_tail(group).await?;
        }
    }
    for (group, upto) in flushed {
        let count = already_flushed
            .iter()
            .filter(|entry| entry.group == *group)
            .count();
        if count > 0 {
            tracing::warn!(
                %group, count, up_to = %upto.index,
                "purging corrupt log entries that are already flushed"
            );
            wal.purge(*group, *upto).await?;
        }
    }
    Ok(needs_repair)
}

fn corrupt_entry_error(entry: &CorruptEntry, count: usize, dir: &Path) -> Error {
    let CorruptEntry { group, index, .. } = entry;
    let (file, at) = match entry.location {
        Some((segment, offset)) => (
            dir.join(format!("{segment:016x}.wal")),
            format!(" at byte {offset}"),
        ),
        None => (dir.to_owned(), String::new()),
    };
    let others = match count {
        1 => String::new(),
        _ => format!(", and {} more", count - 1),
    };
    Error::corrupt(format!(
        "entry {index} of group {group} is corrupt{at}{others} (checksum mismatch; it held \
         acknowledged changes)"
    ))
    .at(file.display())
    .hint(
        "check the disk, then restore the data directory from a backup; or give up the changes \
         from this entry on: start once with --accept-lost-tail and run `dfs recover \
         --corrupt-logs`",
    )
}

fn torn_tail_error(state: &GroupState, dir: &Path) -> Error {
    let last = state.last.map_or(0, |last| last.index.0);
    let upto = match state.torn_tail.and_then(|torn_tail| torn_tail.lost_to) {
        Some(index) => format!(" up to entry {index}"),
        None => String::new(),
    };
    Error::corrupt(format!(
        "the last batch of the log is corrupt after entry {last}{upto} and may have held \
         acknowledged changes"
    ))
    .at(dir.display())
    .hint(
        "restore the data directory from a backup, or start once with --accept-lost-tail to \
         continue without them",
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;
    use dfs_core::types::LogIndex;
    use dfs_env::sim::{self, SimDisk};
    use dfs_store::wal::{LogEntry, WalOptions};
    use std::sync::Arc;

    const GROUP: GroupId = GroupId(3);

    fn at(index: u64) -> LogPosition {
        LogPosition {
            term: 1,
            leader: 1,
            index: LogIndex(index),
        }
    }

    async fn open(disk: &SimDisk) -> Arc<Wal> {
        let (env, _) = sim::env_on(1, disk.clone());
        let options = WalOptions {
            segment_bytes: 64 << 10,
            ..WalOptions::default()
        };
        let wal = Wal::open_with(env, Path::new("/log"), options).await;
        wal.unwrap()
    }

    /// A single node has flushed everything. Its disk returns bad data for part of the log at one
    /// start, and good data at a later one.
    #[tokio::test(start_paused = true)]
    async fn a_failed_start_leaves_the_log_unchanged() {
        let disk = SimDisk::new(1);
        let wal = open(&disk).await;
        for index in 1..=3 {
            let entry = LogEntry {
                position: at(index),
                payload: format!("entry {index}").into(),
            };
            wal.append(GROUP, vec![entry], Box::new(|_| {})).unwrap();
            wal.wait_synced(GROUP, LogIndex(index)).await;
        }
        wal.close().await;
        let mut disk = disk.kill();
        let segment = Path::new("/log/0000000000000001.wal");
        let bytes = disk.contents(segment).unwrap();
        let second = bytes.windows(7).position(|found| found == b"entry 2");
        let second = second.unwrap() as u64;
        // Corrupt the entry and its batch header, so that the batch's group is unknown.
        let flip_bits = |disk: &SimDisk| {
            assert!([second, second - 256].map(|at| disk.flip_bit(segment, at, 0)) == [true; 2]);
        };
        let flushed = BTreeMap::from([(GROUP, at(3))]);
        let alone = BTreeSet::new();
        flip_bits(&disk);
        for _ in 0..2 {
            let wal = open(&disk).await;
            let validated = validate_logs(&wal, Path::new("/log"), false, &alone, &flushed).await;
            assert_eq!(validated.unwrap_err().code, Code::Corrupt);
            wal.close().await;
            disk = disk.kill();
        }
        flip_bits(&disk);
        let wal = open(&disk).await;
        let validated = validate_logs(&wal, Path::new("/log"), false, &alone, &flushed).await;
        assert_eq!(validated.unwrap(), BTreeMap::new());
        let state = wal.state(GROUP);
        assert_eq!((state.purged, state.last), (None, Some(at(3))));
    }
}
