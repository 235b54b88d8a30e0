//! Makes a rescue copy of an open file, and refuses the writes of a user who has too many.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dfs_client::limits::{MIB, NAME_BYTES_MAX};
use dfs_client::types::DfsPath;
use dfs_client::{Code, Error, FileHandle, Result, names};
use fuser::{Errno, OpenFlags};
use tokio::task::unconstrained;
use tokio::time::timeout;

use crate::errno;
use crate::files::file::{Content, OpenFile, Writer};
use crate::files::follow::is_transient;
use crate::files::table::Files;
use crate::inodes::MAX_AGE;
use crate::kernel::Caller;
use crate::rescue::{Draft, RescueDirs, RescueRecord};

/// Bytes that are copied at a time.
const PIECE_BYTES: u64 = MIB;

/// How long a copy waits for a piece. The cluster may be the reason why it is needed.
const PIECE_TIMEOUT: Duration = Duration::from_secs(10);

/// Unreadable pieces after which a copy stops asking the cluster: 16 chunks of the default size. A
/// revoked identity would otherwise send a request for each piece of a huge file.
const FAILURES_MAX: usize = 256;

/// A copy has the file's unchanged bytes too, if they are no more than this or than the changed ones.
const UNCHANGED_BYTES_MAX: u64 = MIB;

/// How long a write waits for the local disk to tell how much the copies take.
const COUNT_TIMEOUT: Duration = Duration::from_secs(2);

/// A copy that is being written.
struct LocalCopy {
    draft: Arc<Draft>,
    /// Why it lacks bytes that it should have.
    unreadable: Option<Error>,
    /// The ranges that it lacks.
    missing: Vec<Range<u64>>,
    failures: usize,
    /// Whether only the bytes in memory are still worth trying.
    has_given_up: bool,
}

impl Files {
    /// Fails with ENOSPC while the rescue copies of a writer take all the space that they may.
    pub(in crate::files) async fn ensure_rescue_space(&self, writer: Writer) -> errno::Result<()> {
        let options = &self.inodes.options;
        let uid = self.owner_of_copies(writer.uid);
        let now = self.clock();
        let known = self.allowances.rescued.lock().get(&uid).copied();
        let is_valid =
            |(used, at): &(u64, Duration)| *used < options.rescue_bytes || now < *at + MAX_AGE;
        let used = match known.filter(is_valid) {
            Some((used, _)) => used,
            None => {
                let dirs = options.rescue_dirs.clone();
                let count = self.inodes.env.run_blocking(move || dirs.used_bytes(uid));
                let used = Box::pin(timeout(COUNT_TIMEOUT, count)).await.unwrap_or(0);
                self.allowances.rescued.lock().insert(uid, (used, now));
                used
            }
        };
        if used < options.rescue_bytes {
            return Ok(());
        }
        let error = Error::new(
            Code::NoSpace,
            "the rescue copies have reached --conflicts-size",
        );
        let error = error.at(options
            .rescue_dirs
            .dir_of(uid)
            .unwrap_or_default()
            .display());
        let hint = "list them with `dfs mount --conflicts`, copy them back, and delete them";
        errno::report("write", &error.hint(hint));
        Err(Errno::ENOSPC)
    }

    /// The uids of pods are no users of the host, and must not get `--conflicts-size` each.
    fn owner_of_copies(&self, uid: u32) -> u32 {
        if self.inodes.volume.is_some() {
            return Writer::of_mount().uid;
        }
        RescueDirs::owner_for(uid)
    }

    /// Returns who gets the rescue copy of a file that the caller opens for writing. While several users
    /// write it, that is its owner, because none of them may get the bytes of another.
    pub(in crate::files) fn writer_after_open(
        &self,
        caller: &Caller,
        file: &OpenFile,
        content: &Content,
        flags: OpenFlags,
    ) -> Writer {
        if !self.inodes.ids.kernel_checks {
            return Writer::of_mount();
        }
        let stat = file.view.lock().stat.clone();
        let is_under_policy = self.inodes.is_under_policy(&stat);
        let is_shared = content.writer.is_some_and(|it| it.uid != caller.uid)
            && (content.is_unsaved || content.local_copy.is_some() || self.has_writer(stat.id));
        if is_shared && is_under_policy {
            return Writer::of_mount();
        } else if is_shared {
            let uid = self.inodes.ids.local_uid(stat.uid);
            return Writer {
                uid,
                may_read: true,
            };
        }
        let may_read = flags.0 & libc::O_ACCMODE == libc::O_RDWR
            || !is_under_policy && (self.inodes.ids).surely_allows(caller, &stat, libc::R_OK);
        Writer {
            uid: caller.uid,
            may_read,
        }
    }

    /// Returns a name for a copy of this file that no other copy has.
    pub(in crate::files) fn name_of_local_copy(&self, path: &DfsPath) -> PathBuf {
        // That leaves room for the extensions.
        let name = self.name_of_copy(path, 1, NAME_BYTES_MAX - 32);
        let name = format!("{name}-{:016x}", self.inodes.env.rng.u64());
        names::to_local(&name).into_owned().into()
    }

    /// Saves the changes of an open file, with its other bytes if those are few, and logs where.
    ///
    /// # Errors
    /// Those of the local disk, and an outage that keeps spilled changes from the copy.
    pub(in crate::files) async fn save_locally(
        &self,
        content: &mut Content,
        cause: &Error,
    ) -> Result<()> {
        let path = content.handle.path().clone();
        let name = content.local_copy.get_or_insert_with(|| {
            self.inodes.counters.local_copies.inc();
            self.name_of_local_copy(&path)
        });
        let name = name.clone();
        let handle = &content.handle;
        let writer = content.writer.unwrap_or_else(Writer::of_mount);
        let mut local = LocalCopy {
            draft: self.start_copy(writer.uid, &name, handle.size()).await?,
            unreadable: None,
            missing: Vec::new(),
            failures: 0,
            has_given_up: false,
        };
        // Save the changed bytes first, because they exist nowhere else.
        let changed = handle.dirty_ranges();
        for bytes in &changed {
            self.copy_range(handle, bytes.clone(), &mut local).await?;
        }
        let lacks_changes = !local.missing.is_empty();
        let outage = local.unreadable.clone().filter(is_transient);
        let unchanged = gaps(&changed, handle.kept_bytes());
        let wants_all =
            writer.may_read && total(&unchanged) <= total(&changed).max(UNCHANGED_BYTES_MAX);
        for bytes in unchanged {
            if wants_all && !local.has_given_up {
                self.copy_range(handle, bytes, &mut local).await?;
            } else {
                local.missing.push(bytes);
            }
        }
        let missing_bytes = total(&local.missing);
        let version = handle.etag().map(|etag| etag.version.0);
        let record = RescueRecord {
            path: path.to_string(),
            cause: cause.message.clone(),
            version: version.filter(|_| missing_bytes > 0),
            missing: joined(local.missing),
            lacks_changes,
        };
        let copy = self.finish_copy(writer.uid, local.draft, record).await?;
        let copy = copy.display();
        let message = "saved the content on this machine; see `dfs mount --conflicts`";
        match local.unreadable {
            None => tracing::error!(%path, %copy, missing_bytes, "{message}"),
            Some(error) => tracing::error!(%path, %copy, missing_bytes, %error, "{message}"),
        }
        outage.map_or(Ok(()), Err)
    }

    pub(in crate::files) async fn start_copy(
        &self,
        uid: u32,
        name: &Path,
        size: u64,
    ) -> Result<Arc<Draft>> {
        let dirs = self.inodes.options.rescue_dirs.clone();
        let name = name.to_owned();
        let uid = self.owner_of_copies(uid);
        let create = move || dirs.create(uid, &name, size);
        self.on_disk(create).await.map(Arc::new)
    }

    pub(in crate::files) async fn finish_copy(
        &self,
        uid: u32,
        draft: Arc<Draft>,
        record: RescueRecord,
    ) -> Result<PathBuf> {
        let finished = self.on_disk(move || draft.finish(&record)).await;
        (self.allowances.rescued.lock()).remove(&self.owner_of_copies(uid));
        finished
    }

    /// Copies the bytes of a range that are in no hole, or records them as missing.
    ///
    /// # Errors
    /// Only those of the local disk.
    async fn copy_range(
        &self,
        handle: &FileHandle,
        mut rest: Range<u64>,
        local: &mut LocalCopy,
    ) -> Result<()> {
        while !rest.is_empty() {
            let needs_cluster =
                handle.needs_cluster(rest.start..rest.end.min(rest.start + PIECE_BYTES));
            let piece = async {
                let data = handle.seek_data(rest.start).await?;
                rest.start = data.unwrap_or(rest.end).min(rest.end);
                let len = PIECE_BYTES.min(rest.end - rest.start) as usize;
                handle.read_at(rest.start, len).await
            };
            let wait = if local.has_given_up && needs_cluster {
                Duration::ZERO
            } else {
                PIECE_TIMEOUT
            };
            let piece = timeout(wait, unconstrained(piece)).await;
            let bytes = rest.start..rest.end.min(rest.start + PIECE_BYTES);
            rest.start = bytes.end;
            let late = |_| Err(Error::unavailable("the cluster does not respond"));
            match piece.unwrap_or_else(late) {
                Ok(data) => {
                    let draft = local.draft.clone();
                    self.on_disk(move || draft.write_at(bytes.start, &data))
                        .await?;
                }
                Err(error) => {
                    local.missing.push(bytes);
                    local.failures += 1;
                    local.has_given_up |= is_transient(&error) || local.failures >= FAILURES_MAX;
                    local.unreadable.get_or_insert(error);
                }
            }
        }
        Ok(())
    }

    pub(in crate::files) async fn on_disk<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
    ) -> Result<T> {
        let done = self.inodes.env.run_blocking(work).await;
        done.map_err(|error| Error::failed(format!("cannot write a rescue copy ({error})")))
    }
}

/// Returns the ranges before `end` that lie between these ordered ones.
fn gaps(ranges: &[Range<u64>], end: u64) -> Vec<Range<u64>> {
    let starts = std::iter::once(0).chain(ranges.iter().map(|it| it.end));
    let ends = ranges.iter().map(|it| it.start.min(end)).chain([end]);
    let gaps = starts.zip(ends).map(|(start, end)| start..end);
    gaps.filter(|gap| !gap.is_empty()).collect()
}

fn total(ranges: &[Range<u64>]) -> u64 {
    ranges.iter().map(|it| it.end - it.start).sum()
}

/// Returns the offset and the length of each run of adjacent ranges, in order.
fn joined(mut ranges: Vec<Range<u64>>) -> Vec<(u64, u64)> {
    ranges.sort_unstable_by_key(|range| range.start);
    let runs = ranges.chunk_by(|a, b| a.end == b.start);
    runs.map(|run| (run[0].start, total(run))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_ranges_are_sorted_and_joined() {
        assert_eq!(joined(vec![9..10, 4..6, 1..4]), [(1, 5), (9, 1)]);
    }

    #[test]
    fn the_unchanged_ranges_end_where_the_file_was_cut() {
        assert_eq!(gaps(&[0..2, 4..5, 9..12], 7), [2..4, 5..7]);
    }
}
