//! Segment files: naming, preallocation, and extracting a record. Used by the writer and by
//! recovery; contains no policy.

use crate::wal::format::{BLOCK, RecordHeader};
use crate::wal::types::LogPosition;
use bytes::Bytes;
use dfs_core::types::GroupId;
use dfs_env::{Disk, DiskFile, Env, OpenMode};
use parking_lot::Mutex;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Notify;

/// Bytes of zeros written and synced at once, so that preallocation does not delay the log's own
/// syncs for long.
const ZERO_STEP_BYTES: u64 = 4 << 20;

const SUFFIX: &str = "wal";

/// Returns the path of a segment.
pub(super) fn path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:016x}.{SUFFIX}"))
}

/// Parses a segment number from a path; `None` if it is not a segment name.
pub(super) fn number(path: &Path) -> Option<u64> {
    let name = path.file_name()?.to_str()?;
    let digits = name.strip_suffix(SUFFIX)?.strip_suffix('.')?;
    (digits.len() == 16)
        .then(|| u64::from_str_radix(digits, 16).ok())
        .flatten()
}

/// Returns true if the path is that of a preallocated file.
pub(super) fn is_preallocated(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str());
    name.is_some_and(|name| name.starts_with(PREALLOCATED_PREFIX))
}

const PREALLOCATED_PREFIX: &str = "spare-";

/// A preallocated file that is not yet part of the log.
pub(super) type PreallocatedFile = (PathBuf, Arc<dyn DiskFile>);

#[derive(Default)]
enum Stage {
    #[default]
    Missing,
    Preparing,
    Ready(PreallocatedFile),
}

/// Preallocates the next segment. The file is zeroed and synced in the background, so that a
/// segment switch costs one small write and later writes allocate nothing.
#[derive(Default)]
pub(super) struct Preallocator {
    stage: Mutex<Stage>,
    changed: Notify,
    /// The file of a freed segment, durably renamed, to be reused for the next preallocation.
    recycled: Mutex<Option<PreallocatedFile>>,
    next_name: AtomicU64,
}

impl Preallocator {
    /// Returns a unique path for a preallocated file.
    pub fn path(&self, dir: &Path) -> PathBuf {
        let number = self.next_name.fetch_add(1, Ordering::Relaxed);
        dir.join(format!("{PREALLOCATED_PREFIX}{number:x}"))
    }

    /// Returns true if no freed file is waiting to be recycled.
    pub fn can_recycle(&self) -> bool {
        self.recycled.lock().is_none()
    }

    /// Keeps the file of a freed segment for reuse. Its rename must be durable.
    pub fn recycle(&self, file: PreallocatedFile) {
        *self.recycled.lock() = Some(file);
    }

    fn is_missing(&self) -> bool {
        matches!(*self.stage.lock(), Stage::Missing)
    }

    /// Waits until no preallocation is running.
    pub async fn wait_until_idle(&self) {
        while matches!(*self.stage.lock(), Stage::Preparing) {
            self.changed.notified().await;
        }
    }

    fn take_ready(&self) -> Option<PreallocatedFile> {
        let mut stage = self.stage.lock();
        match std::mem::take(&mut *stage) {
            Stage::Ready(file) => Some(file),
            other => {
                *stage = other;
                None
            }
        }
    }

    /// Starts preallocating a file, unless one is ready or in progress. An error is only logged;
    /// `take` will hit it again.
    pub fn prepare(self: &Arc<Self>, env: &Env, dir: &Path, bytes: u64) {
        {
            let mut stage = self.stage.lock();
            if !matches!(*stage, Stage::Missing) {
                return;
            }
            *stage = Stage::Preparing;
        }
        let preallocator = self.clone();
        let disk = env.disk.clone();
        let dir = dir.to_path_buf();
        let task = async move {
            let prepared = preallocator.preallocate(disk.as_ref(), &dir, bytes).await;
            *preallocator.stage.lock() = match prepared {
                Ok(file) => Stage::Ready(file),
                Err(error) => {
                    tracing::warn!(%error, "cannot preallocate the log's next segment");
                    Stage::Missing
                }
            };
            preallocator.changed.notify_one();
        };
        env.spawn.spawn("wal-preallocate", Box::pin(task));
    }

    /// Returns a preallocated file. Waits for one in progress, or creates one inline.
    pub async fn take(&self, env: &Env, dir: &Path, bytes: u64) -> io::Result<PreallocatedFile> {
        while !self.is_missing() {
            if let Some(file) = self.take_ready() {
                return Ok(file);
            }
            self.changed.notified().await;
        }
        self.preallocate(env.disk.as_ref(), dir, bytes).await
    }

    async fn preallocate(
        &self,
        disk: &dyn Disk,
        dir: &Path,
        bytes: u64,
    ) -> io::Result<PreallocatedFile> {
        let recycled = self.recycled.lock().take();
        let (path, file) = match recycled {
            Some(recycled) => recycled,
            None => {
                let path = self.path(dir);
                let file = disk.open(&path, OpenMode::CreateNew).await?;
                (path, file)
            }
        };
        let prepared = async {
            if file.len().await? > bytes {
                file.set_len(bytes).await?;
            }
            zero(file.as_ref(), 0, bytes).await
        };
        if let Err(error) = prepared.await {
            remove_if_disk_full(disk, &path, &error).await;
            return Err(error);
        }
        Ok((path, file))
    }
}

/// Returns true if a write failed for lack of space, so that a retry may succeed.
pub(super) fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Removes a preallocated file after an out-of-space error, so that it does not use up the
/// remaining space. Its contents are not needed, whatever their state on disk.
pub(super) async fn remove_if_disk_full(disk: &dyn Disk, path: &Path, error: &io::Error) {
    if is_full(error)
        && let Err(error) = disk.remove(path).await
    {
        tracing::warn!(
            %error, path = %path.display(),
            "cannot remove a partly preallocated log file"
        );
    }
}

/// Writes and syncs zeros, a step at a time.
pub(super) async fn zero(file: &dyn DiskFile, from: u64, to: u64) -> io::Result<()> {
    let mut at = from;
    while at < to {
        let step = ZERO_STEP_BYTES.min(to - at);
        file.zero(at, step).await?;
        file.sync().await?;
        at += step;
    }
    Ok(())
}

/// The location and identity of an entry record to read.
#[derive(Clone, Copy, Debug)]
pub(super) struct RecordRef {
    pub group: GroupId,
    pub position: LogPosition,
    pub offset: u32,
    pub length: u32,
}

impl RecordRef {
    /// Returns the end offset of the record, without its padding.
    pub fn end(&self) -> u64 {
        u64::from(self.offset) + BLOCK + u64::from(self.length)
    }

    /// Extracts the payload from segment bytes that start at offset `base`. Returns `None` if the
    /// record there is corrupt or is a different one.
    pub fn extract_payload(&self, bytes: &Bytes, base: u64, seed: u32) -> Option<Bytes> {
        let from = usize::try_from(u64::from(self.offset).checked_sub(base)?).ok()?;
        let header = RecordHeader::decode(bytes.get(from..)?, seed)?;
        let same = header.group == self.group
            && header.position == self.position
            && header.length == self.length
            && header.kind.is_entry();
        let payload_from = from + BLOCK as usize;
        let range = payload_from..payload_from.checked_add(self.length as usize)?;
        bytes.get(range.clone())?;
        let payload = bytes.slice(range);
        (same && crc32c::crc32c(&payload) == header.payload_checksum).then_some(payload)
    }
}
