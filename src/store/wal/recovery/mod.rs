//! Opens a log: reads its segments, replays them, creates a new segment and starts the writer.
//! Called by `Wal::open_with`.
//!
//! `scan` finds the records of a segment, `classify` decides which of them were synced, and
//! `replay` applies them. `salt` provides the salt without which no record is recognized.

mod classify;
mod replay;
mod salt;
pub(super) mod scan;

use crate::resync::resync;
use crate::retry::read_with_retries;
use crate::wal::format::{self, CHECKPOINT_COPIES, GroupMeta, SegmentHeader, UNKNOWN_GROUPS};
use crate::wal::segment::{self, Preallocator};
use crate::wal::shared::Shared;
use crate::wal::state::{Group, Segment, State};
use crate::wal::types::WalOptions;
use crate::wal::writer::Writer;
use crate::wal::writer::create::{PreviousSegment, create_segment};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::GroupId;
use dfs_env::{DiskFile, Env, OpenMode};
use parking_lot::Mutex;
use replay::{RecoveredGroup, Replay};
use scan::SegmentInput;
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{Notify, watch};

/// An existing segment, opened for recovery.
struct OpenedSegment {
    number: u64,
    header: Option<SegmentHeader>,
    file: Arc<dyn DiskFile>,
    bytes: u64,
}

/// Opens or creates the log in `dir`.
pub(super) async fn open(env: Env, dir: &Path, options: WalOptions) -> Result<Arc<Shared>> {
    let create_error = |e: std::io::Error| Error::io("create the log directory", dir, &e);
    env.disk.create_dir(dir).await.map_err(create_error)?;
    let mut segments = open_segments(&env, dir).await?;
    let headers: Vec<_> = (segments.iter())
        .map(|opened| (opened.number, opened.header.map(|header| header.salt)))
        .collect();
    let copy = salt::read(env.disk.as_ref(), dir).await?;
    let known = salt::resolve(dir, &headers, copy)?;
    let salt = known.unwrap_or_else(|| env.rng.u64());
    let mut replayed = replay(dir, &segments, salt).await?;
    if let Some(before) = replay_without_failed_startup(dir, &segments, &replayed, salt).await? {
        tracing::warn!(
            log = %dir.display(),
            "log data that the previous startup could not read is readable again"
        );
        // The new segment replaces this one, under the same number.
        segments.pop();
        replayed = before;
    }
    for note in &replayed.notes {
        tracing::warn!(log = %dir.display(), "{note}");
    }
    if let Some(last) = segments.last() {
        // After this resync, everything that was read counts as synced.
        let failed = |e| Error::io("rewrite and sync", segment::path(dir, last.number), &e);
        let unsynced = replayed.synced_end..replayed.end;
        resync(last.file.as_ref(), unsynced).await.map_err(failed)?;
    }
    let disk = env.disk.clone();
    let shared = start(env, dir, options, salt, segments, replayed).await?;
    if copy.is_none() {
        // Write the copy only after the first segment exists: a copy without segments means that
        // they were lost.
        salt::write(disk.as_ref(), dir, salt).await?;
    }
    Ok(shared)
}

/// Opens all segments in order, and removes leftover preallocated files.
async fn open_segments(env: &Env, dir: &Path) -> Result<Vec<OpenedSegment>> {
    let listed = |e: std::io::Error| Error::io("list the log", dir, &e);
    let names = env.disk.list(dir).await.map_err(listed)?;
    for preallocated in names.iter().filter(|name| segment::is_preallocated(name)) {
        let removed = |e: std::io::Error| Error::io("remove", dir.join(preallocated), &e);
        env.disk
            .remove(&dir.join(preallocated))
            .await
            .map_err(removed)?;
    }
    let mut numbers: Vec<u64> = names
        .iter()
        .filter_map(|name| segment::number(name))
        .collect();
    numbers.sort_unstable();
    let mut found = Vec::with_capacity(numbers.len());
    for number in numbers {
        let path = segment::path(dir, number);
        let failed = |e: std::io::Error| Error::io("open", &path, &e);
        let file = env
            .disk
            .open(&path, OpenMode::Write)
            .await
            .map_err(failed)?;
        let bytes = file.len().await.map_err(failed)?;
        if bytes > u64::from(u32::MAX) {
            let what = format!("a log segment has {bytes} bytes (a segment is below 4 GiB)");
            return Err(Error::corrupt(what).at(path.display()));
        }
        // An unreadable header counts as corrupt.
        let begin = read_with_retries(file.as_ref(), 0, format::RECORDS_OFFSET as usize).await;
        let header = read_header(&path, number, &begin.unwrap_or_default())?;
        found.push(OpenedSegment {
            number,
            header,
            file,
            bytes,
        });
    }
    Ok(found)
}

fn read_header(path: &Path, number: u64, begin: &[u8]) -> Result<Option<SegmentHeader>> {
    let header = SegmentHeader::decode(begin).map_err(|found| {
        let what = format!(
            "the log has format {found} (this build reads {})",
            format::FORMAT
        );
        Error::failed(what)
            .at(path.display())
            .hint("start a build that knows this format")
    })?;
    match header {
        Some(header) if header.number != number => {
            let what = format!(
                "this is segment {:016x} of the log (the file was renamed or copied)",
                header.number
            );
            Err(Error::corrupt(what)
                .at(path.display())
                .hint("restore the log directory to its previous state"))
        }
        header => Ok(header),
    }
}

/// Replays the log without its last segment, if that segment was created by a startup that could
/// not read data which is readable now. The segment was never written to, so nothing depends on
/// what that startup dropped.
async fn replay_without_failed_startup(
    dir: &Path,
    segments: &[OpenedSegment],
    replayed: &Replay,
    salt: u64,
) -> Result<Option<Replay>> {
    let Some(header) = unused_last_segment(segments, replayed).filter(|_| any_torn_tail(replayed))
    else {
        return Ok(None);
    };
    let before = &segments[..segments.len() - 1];
    if before.last().map(|last| last.number) != Some(header.number - 1) {
        return Ok(None);
    }
    let mut before = replay(dir, before, salt).await?;
    // Sectors that now read as zeros may have held batches, unless the failed startup read them
    // too.
    let is_read = before.next_batch >= header.first_batch;
    let is_complete = !any_torn_tail(&before) && (is_read || before.end_is_certain);
    before.checkpoint_only = false;
    Ok(is_complete.then_some(before))
}

fn any_torn_tail(replayed: &Replay) -> bool {
    let mut groups = replayed.groups.values();
    groups.any(|group| group.meta.torn_tail.is_some())
}

async fn replay(dir: &Path, segments: &[OpenedSegment], salt: u64) -> Result<Replay> {
    let mut replay = Replay::default();
    // End of the last unreadable range in the last segment.
    let mut unread_to = 0;
    for (at, opened) in segments.iter().enumerate() {
        let next = segments.get(at + 1);
        if let Some(next) = next.filter(|next| opened.number.checked_add(1) != Some(next.number)) {
            let what = format!("the segments from here to {:016x} are missing", next.number);
            replay.note(opened.number, &what);
            replay.mark_all_torn(false);
        }
        let adjacent = next.filter(|next| opened.number.checked_add(1) == Some(next.number));
        let end = adjacent
            .and_then(|next| next.header)
            .map(|header| header.previous_end);
        let declared = opened.header.map_or(0, |header| header.bytes);
        // A length above 4 GiB is invalid, even with a correct checksum.
        let expected_len = declared.min(u64::from(u32::MAX)).max(opened.bytes);
        let path = segment::path(dir, opened.number);
        let (file, unread) = read_all(opened)
            .await
            .map_err(|e| Error::io("read", path, &e))?;
        unread_to = unread;
        replay.replay_segment(&SegmentInput {
            number: opened.number,
            header: opened.header,
            seed: format::checksum_seed(salt, opened.number),
            file,
            limit: end.unwrap_or(expected_len),
            exact: end.is_some(),
            last: next.is_none(),
        });
        let short = match opened.header {
            _ if end.is_some() => None,
            Some(_) => (opened.bytes < declared).then_some("the file is truncated"),
            None => Some("its header is corrupt, so its expected length is unknown"),
        };
        if let Some(what) = short {
            replay.note(opened.number, what);
            replay.mark_all_torn(false);
        }
    }
    let mut replayed = replay.finish();
    // Each unreadable block may hold a batch. Skip that many sequence numbers, so that a later
    // startup can tell that this one did not read the end.
    let unread = unread_to.saturating_sub(replayed.end);
    let batches_max = unread.div_ceil(format::BLOCK);
    replayed.next_batch = replayed.next_batch.saturating_add(batches_max);
    Ok(replayed)
}

/// Reads an entire segment; this is the only time that one is in memory. Also returns the end of
/// the last unreadable range. Such ranges count as corrupt, and are filled with bytes that form no
/// record.
async fn read_all(opened: &OpenedSegment) -> std::io::Result<(Bytes, u64)> {
    let len = usize::try_from(opened.bytes).unwrap_or(usize::MAX);
    match read_with_retries(opened.file.as_ref(), 0, len).await {
        Ok(bytes) => Ok((bytes, 0)),
        Err(error) => {
            tracing::warn!(segment = opened.number, %error, "parts of the log cannot be read");
            read_skipping_errors(opened, len).await
        }
    }
}

async fn read_skipping_errors(opened: &OpenedSegment, len: usize) -> std::io::Result<(Bytes, u64)> {
    /// Filler for unreadable sectors. It is not zero, so that it is not mistaken for unused space.
    const UNREADABLE: u8 = 0xff;
    const STEP: usize = 4_096;
    let mut out = Vec::with_capacity(len);
    let mut readable = false;
    let mut unread_to = 0;
    while out.len() < len {
        let step = STEP.min(len - out.len());
        match opened.file.read_at(out.len() as u64, step).await {
            Ok(bytes) if bytes.len() == step => {
                readable = true;
                out.extend_from_slice(&bytes);
            }
            Ok(_) => break,
            Err(error) if !readable && out.len() + step >= len => return Err(error),
            Err(_) => {
                out.resize(out.len() + step, UNREADABLE);
                unread_to = out.len() as u64;
            }
        }
    }
    Ok((out.into(), unread_to))
}

async fn start(
    env: Env,
    dir: &Path,
    options: WalOptions,
    salt: u64,
    mut segments: Vec<OpenedSegment>,
    replayed: Replay,
) -> Result<Arc<Shared>> {
    let (number, end, sequence) = match unused_last_segment(&segments, &replayed) {
        Some(header) => {
            segments.pop();
            let sequence = header.first_batch.max(1);
            (header.number - 1, header.previous_end, sequence)
        }
        None => {
            let last = segments.last().map_or(0, |last| last.number);
            (last, replayed.end, replayed.next_batch.max(1))
        }
    };
    let previous = PreviousSegment {
        number,
        end,
        sequence,
        synced: sequence - 1,
    };
    let durable: BTreeMap<GroupId, GroupMeta> = replayed
        .groups
        .iter()
        .map(|(group, recovered)| (*group, recovered.meta.clone()))
        .collect();
    let has_torn_tail = any_torn_tail(&replayed);
    let state = build_state(&segments, replayed.groups);
    let shared = Arc::new(Shared {
        env: env.clone(),
        dir: dir.to_path_buf(),
        options,
        salt,
        state: Mutex::new(state),
        wake: Notify::new(),
        queue_drained: Notify::new(),
        rounds: watch::Sender::new(0),
        finished: watch::Sender::new(false),
        preallocator: Arc::new(Preallocator::default()),
        full: Default::default(),
        metrics: Default::default(),
    });
    let create_error = |e: std::io::Error| Error::io("create a log segment in", dir, &e);
    let active = create_segment(&shared, &durable, &previous, 0)
        .await
        .map_err(create_error)?;
    let mut writer = Writer {
        shared: shared.clone(),
        active,
        sequence: sequence + CHECKPOINT_COPIES,
        synced: sequence + CHECKPOINT_COPIES - 1,
        recorded_synced: sequence + CHECKPOINT_COPIES - 1,
        durable,
        should_rewrite: false,
    };
    // With a torn tail, a segment that looks unneeded may only have been unreadable. Keep it until
    // the next write.
    if !has_torn_tail {
        writer.free_segments().await.map_err(create_error)?;
    }
    env.spawn.spawn("wal", Box::pin(writer.run()));
    Ok(shared)
}

/// Returns the header of the last segment if that segment holds only its checkpoint. The new
/// segment then replaces it by rename, so that repeated failed startups do not fill the disk. Both
/// before and after the rename, there is exactly one segment with this number, with an equivalent
/// checkpoint.
fn unused_last_segment(segments: &[OpenedSegment], replayed: &Replay) -> Option<SegmentHeader> {
    let header = segments.last()?.header?;
    (replayed.checkpoint_only && header.number > 0).then_some(header)
}

/// Builds the in-memory state from the recovered groups.
fn build_state(segments: &[OpenedSegment], groups: BTreeMap<GroupId, RecoveredGroup>) -> State {
    let mut state = State::default();
    for opened in segments {
        let segment = Segment {
            file: opened.file.clone(),
            bytes: opened.bytes,
            live: BTreeMap::new(),
        };
        state.segments.insert(opened.number, segment);
    }
    for (group, recovered) in groups {
        if group == UNKNOWN_GROUPS {
            state.unknown_groups_torn_tail = recovered.meta.torn_tail;
            continue;
        }
        for (_, meta) in recovered.entries.iter() {
            if let Some((segment, _)) = meta.location.on_disk() {
                state.add_live(group, segment, meta.length);
            }
        }
        let known = Group::recovered(recovered.entries, recovered.meta);
        state.groups.insert(group, known);
    }
    state
}
