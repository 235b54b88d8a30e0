//! Decides how the data of fragments is read and written: past the page cache or through it, and in
//! how long runs. It verifies nothing.
//!
//! | | a disk that does not seek | a disk that seeks |
//! |---|---|---|
//! | a client reads | directly at first, and through the page cache once `history` has seen the bytes | through the page cache, into which a run is read ahead |
//! | background work reads | directly | directly, a run at a time, into the reader's memory |
//! | a write that is synced | directly, as far as it is aligned | through the page cache, which makes it one run |
//!
//! A run is the part of the reader's span in one aligned block of `run_bytes`. So all requests of a
//! stream ask for the same runs, in whatever order they arrive.
//!
//! `share` makes background work yield to clients.

mod history;
pub(super) mod share;

use crate::chunks::options::ChunkOptions;
use bytes::Bytes;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::FragmentId;
use dfs_env::{DiskFile, Env};
use history::ReadHistory;
use parking_lot::Mutex;
use share::DiskShare;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Runs of one disk that background readers hold in memory. Further readers get no runs.
const BACKGROUND_RUNS_MAX: usize = 8;

/// What a reader is going to do. It affects only the cost of its reads, which may go anywhere.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadPlan {
    /// The bytes of the fragment that it reads in order, perhaps through several readers. The span may
    /// extend past the fragment. Empty: each read stands alone.
    pub span: Range<u64>,
    /// It scrubs, repairs or moves the fragment. Its reads come from the disk, cache nothing,
    /// and yield to clients.
    pub is_background: bool,
}

impl ReadPlan {
    /// The plan of background work that reads all of a fragment.
    pub const BACKGROUND: ReadPlan = ReadPlan {
        span: 0..u64::MAX,
        is_background: true,
    };

    /// Returns the plan of a client that reads these bytes of a fragment.
    pub fn for_client(span: Range<u64>) -> ReadPlan {
        ReadPlan {
            span,
            is_background: false,
        }
    }
}

/// What the readers and writers of one disk share.
pub(super) struct DiskIo {
    pub seeks: bool,
    pub share: DiskShare,
    run_bytes: u64,
    history: Mutex<ReadHistory>,
    background_runs: Arc<Semaphore>,
}

/// The reads of one reader from one file or pack.
pub(super) struct PlannedReads {
    io: Arc<DiskIo>,
    id: FragmentId,
    plan: ReadPlan,
    last_run: Mutex<Run>,
}

#[derive(Default)]
struct Run {
    /// Offsets in the file.
    range: Range<u64>,
    /// Empty if the run is in the page cache, or could not be read.
    bytes: Bytes,
}

/// The memory of a background run, which counts until its last piece has been sent.
struct RunBuffer {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl DiskIo {
    /// Finds out what kind of disk the store in `dir` has.
    pub async fn open(env: &Env, dir: &Path, options: &ChunkOptions) -> Arc<DiskIo> {
        let seeks = match options.disk_seeks {
            Some(seeks) => seeks,
            None => env.disk.seeks(dir).await,
        };
        if seeks {
            tracing::info!(dir = %dir.display(), "the disk seeks; reading and writing in long runs");
        }
        Arc::new(DiskIo {
            seeks,
            share: DiskShare::new(env.clock.clone(), seeks),
            run_bytes: options.run_bytes,
            history: Mutex::new(ReadHistory::new(options.page_cache_bytes)),
            background_runs: Arc::new(Semaphore::new(BACKGROUND_RUNS_MAX)),
        })
    }

    pub fn reads(self: &Arc<Self>, id: FragmentId, plan: &ReadPlan) -> PlannedReads {
        PlannedReads {
            io: self.clone(),
            id,
            plan: plan.clone(),
            last_run: Mutex::default(),
        }
    }

    /// Writes the parts, and syncs the file.
    pub async fn write_sync(
        &self,
        file: &dyn DiskFile,
        offset: u64,
        mut parts: Vec<Bytes>,
    ) -> io::Result<()> {
        if self.seeks {
            // Unaligned parts would otherwise follow the direct ones, with a seek for each.
            file.write_at(offset, std::mem::take(&mut parts)).await?;
        }
        file.write_bulk_sync(offset, parts).await
    }
}

impl PlannedReads {
    /// Returns the bytes of the fragment that are best read together with `wanted`, including those.
    /// `None`: the disk does not seek.
    pub fn run_around(&self, wanted: &Range<u64>) -> Option<Range<u64>> {
        if !self.io.seeks {
            return None;
        }
        let span = &self.plan.span;
        if wanted.end <= span.start || span.end <= wanted.start {
            return Some(wanted.clone());
        }
        let run_bytes = self.io.run_bytes;
        let start = (wanted.start / run_bytes * run_bytes).max(span.start);
        let end = wanted.end.next_multiple_of(run_bytes).min(span.end);
        Some(start.min(wanted.start)..end.max(wanted.end))
    }

    /// Returns how many bytes at the start of the fragment are best read with what precedes them.
    pub fn leading_bytes(&self) -> u64 {
        match self.plan.span {
            Range { start: 0, end } => end.min(self.io.run_bytes).next_multiple_of(GROUP_BYTES),
            _ => 0,
        }
    }

    /// If the disk seeks, fetches a range of the file at once for the reads that follow. Those report
    /// any error.
    pub async fn prefetch(&self, file: &dyn DiskFile, range: Range<u64>) {
        if !self.io.seeks || contains(&self.last_run.lock().range, &range) {
            return;
        }
        *self.last_run.lock() = Run::default();
        let mut bytes = Bytes::new();
        let len = range.end - range.start;
        let _turn = self.io.share.admit(self.plan.is_background, len).await;
        if self.plan.is_background {
            let Ok(_permit) = self.io.background_runs.clone().try_acquire_owned() else {
                return;
            };
            if let Ok(read) = file.read_once(range.start, len as usize).await {
                bytes = Bytes::from_owner(RunBuffer {
                    bytes: read,
                    _permit,
                });
            }
        } else {
            file.read_ahead(range.clone()).await;
        }
        *self.last_run.lock() = Run { range, bytes };
    }

    /// Reads up to `len` bytes that a client's first read may cache: headers, hashes or a whole record.
    pub async fn read(&self, file: &dyn DiskFile, at: u64, len: usize) -> io::Result<Bytes> {
        if !self.plan.is_background {
            self.io.share.record_client();
            return file.read_at(at, len).await;
        }
        let prefetched = self.last_run.lock().slice(at, len);
        if let Some(bytes) = prefetched {
            return Ok(bytes);
        }
        let _turn = self.io.share.turn(len as u64).await;
        file.read_once(at, len).await
    }

    /// Like [`PlannedReads::read`], for the stored form of the bytes `plain` of the fragment.
    pub async fn read_data(
        &self,
        file: &dyn DiskFile,
        at: u64,
        len: usize,
        plain: &Range<u64>,
    ) -> io::Result<Bytes> {
        let has_history = !self.plan.is_background && !self.io.seeks;
        if has_history && !self.io.history.lock().record(self.id, plain) {
            self.io.share.record_client();
            return file.read_once(at, len).await;
        }
        self.read(file, at, len).await
    }
}

impl Run {
    fn slice(&self, at: u64, len: usize) -> Option<Bytes> {
        let from = usize::try_from(at.checked_sub(self.range.start)?).ok()?;
        let to = from.checked_add(len)?;
        (to <= self.bytes.len()).then(|| self.bytes.slice(from..to))
    }
}

impl AsRef<[u8]> for RunBuffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn contains(outer: &Range<u64>, inner: &Range<u64>) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}
