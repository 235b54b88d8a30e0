//! Puts the lost and offline chunks of a cluster back from a repository. A blob that holds an entire
//! chunk has the chunk's hash, so no path and no backup has to be named. It changes no metadata and
//! keeps no state: a second run finds what the first has left.

use crate::format::{BlobHash, BlobRef};
use crate::repository::{BlobReader, Repository};
use bytes::{Bytes, BytesMut};
use dfs_client::admin::{ChunkRepairer, ChunkState, LostFile, UnreadableChunk};
use dfs_client::{Client, Progress};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkId, GroupId, Redundancy};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, stream};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet, HashSet};

/// Chunks for which the listings of all backups are read once.
const SEARCHED_CHUNKS_MAX: usize = 65_536;
/// Chunks that are remembered, so that those which shards share count once.
const COUNTED_ONCE_MAX: usize = 1 << 20;
/// File versions that a report names.
const NAMED_FILES_MAX: usize = 10_000;
/// A kind of chunk is given up after this many failed writes in a row. Each may take the timeout.
const FAILURES_MAX: u32 = 32;

/// How [`repair_chunks`] works.
#[derive(Clone, Copy, Debug)]
pub struct RepairOptions {
    /// Reads and verifies the chunks, but stores none.
    pub dry_run: bool,
    /// Chunks in flight, as far as the client's memory allows.
    pub jobs: usize,
}

/// What [`repair_chunks`] has done, or would do.
#[derive(Debug, Default)]
pub struct RepairReport {
    /// The chunks that are stored again, and their bytes.
    pub repaired: u64,
    pub repaired_bytes: u64,
    /// The chunks that stay lost, and those that stay offline.
    pub lost: u64,
    pub offline: u64,
    /// Those of them of which the backups have only parts.
    pub partial: u64,
    /// The file versions that stay unreadable, current ones first.
    pub files: BTreeSet<LostFile>,
    /// Further versions may be unreadable.
    pub omits_files: bool,
    /// The shards that did not respond. Each was reported to the progress.
    pub failed_shards: u64,
}

impl RepairReport {
    /// Returns whether no chunk is known to be unreadable any more.
    pub fn is_complete(&self) -> bool {
        self.lost + self.offline + self.failed_shards == 0
    }
}

/// The blobs that make up a chunk, each with its offset.
type Parts = Vec<(u32, BlobRef)>;

struct RepairRun<'a> {
    client: &'a Client,
    repository: &'a Repository,
    reader: BlobReader,
    repairer: ChunkRepairer,
    options: RepairOptions,
    progress: &'a dyn Progress,
    /// The failed writes since the last success, by redundancy and by whether the chunks are lost.
    failures: Mutex<BTreeMap<(Redundancy, bool), u32>>,
    counted: HashSet<ChunkId>,
    report: RepairReport,
}

/// Stores again every unreadable chunk whose bytes the repository has, whichever backup they are from.
///
/// # Errors
/// `denied` for an ordinary user, or a wrong key; any failure of the repository's storage.
pub fn repair_chunks<'a>(
    client: &'a Client,
    repository: &'a Repository,
    options: RepairOptions,
    progress: &'a dyn Progress,
) -> BoxFuture<'a, Result<RepairReport>> {
    Box::pin(async move {
        let mut run = RepairRun {
            client,
            repository,
            reader: repository.reader().await?,
            repairer: client.files().chunk_repairer(),
            options,
            progress,
            failures: Mutex::default(),
            counted: HashSet::new(),
            report: RepairReport::default(),
        };
        let mut scan = client.admin().scan_losses();
        let mut left = Vec::new();
        while let Some((shard, chunks)) = scan.next().await {
            match chunks {
                Ok(chunks) => {
                    let chunks = run.repair_from_blobs(chunks).await?;
                    left.extend(chunks.into_iter().map(|chunk| (shard, chunk)));
                }
                Err(error) if error.code == Code::Denied => return Err(error),
                Err(error) => {
                    progress.failed(&error.at(format!("shard {shard}")));
                    run.report.failed_shards += 1;
                }
            }
            if left.len() >= SEARCHED_CHUNKS_MAX {
                run.finish(std::mem::take(&mut left)).await?;
            }
        }
        run.finish(left).await?;
        Ok(run.report)
    })
}

impl RepairRun<'_> {
    /// Repairs the chunks that are one blob each, and returns the others.
    async fn repair_from_blobs(
        &mut self,
        mut chunks: Vec<UnreadableChunk>,
    ) -> Result<Vec<UnreadableChunk>> {
        let entire = |it: &UnreadableChunk| {
            let hash = it.chunk.hash.into();
            (*it, vec![(0, BlobRef { hash, len: it.len })])
        };
        let repaired = self.repair_all(chunks.iter().map(entire).collect()).await?;
        chunks.retain(|it| !repaired.contains(&it.chunk));
        Ok(chunks)
    }

    /// Repairs the chunks that slices make up, and reports the others with their files.
    async fn finish(&mut self, left: Vec<(GroupId, UnreadableChunk)>) -> Result<()> {
        if left.is_empty() {
            return Ok(());
        }
        let hash_of = |it: &UnreadableChunk| BlobHash::from(it.chunk.hash);
        let backups = self.repository.backups().await?.backups;
        let wanted = left.iter().map(|(_, it)| hash_of(it)).collect();
        let slices = self.reader.slices(&backups, wanted).await?;
        let distinct = BTreeMap::from_iter(left.iter().map(|(_, it)| (it.chunk, *it)));
        let covered = |it: UnreadableChunk| Some((it, slices.cover(hash_of(&it), it.len)?));
        let covered = distinct.into_values().filter_map(covered).collect();
        let repaired = self.repair_all(covered).await?;
        let mut by_shard: BTreeMap<GroupId, Vec<ChunkId>> = BTreeMap::new();
        for (shard, it) in left {
            if repaired.contains(&it.chunk) {
                continue;
            }
            by_shard.entry(shard).or_default().push(it.chunk);
            if self.is_new(it.chunk) {
                self.report.lost += u64::from(it.state == ChunkState::Lost);
                self.report.offline += u64::from(it.state != ChunkState::Lost);
                self.report.partial += u64::from(slices.has_any(hash_of(&it)));
            }
        }
        for (shard, chunks) in by_shard {
            self.name_files(shard, chunks).await;
        }
        Ok(())
    }

    async fn name_files(&mut self, shard: GroupId, chunks: Vec<ChunkId>) {
        let mut has_all = false;
        if self.report.files.len() < NAMED_FILES_MAX {
            match self.client.admin().files_with_chunks(shard, chunks).await {
                Ok((files, is_complete)) => {
                    self.report.files.extend(files);
                    has_all = is_complete;
                }
                Err(error) => self.progress.failed(&error.at(format!("shard {shard}"))),
            }
        }
        self.report.omits_files |= !has_all;
    }

    /// Returns whether a chunk has not been counted yet.
    fn is_new(&mut self, chunk: ChunkId) -> bool {
        if self.counted.len() < COUNTED_ONCE_MAX {
            self.counted.insert(chunk)
        } else {
            !self.counted.contains(&chunk)
        }
    }

    /// Repairs chunks concurrently, and returns those for which that has worked.
    async fn repair_all(
        &mut self,
        chunks: Vec<(UnreadableChunk, Parts)>,
    ) -> Result<HashSet<ChunkId>> {
        let mut repairs = Vec::with_capacity(chunks.len());
        for (chunk, parts) in chunks {
            let repair = self.repair(chunk, parts);
            repairs.push(repair.map(move |result| (chunk, result)).boxed());
        }
        let mut repairs = stream::iter(repairs).buffer_unordered(self.options.jobs.max(1));
        let mut repaired = Vec::new();
        while let Some((chunk, result)) = repairs.next().await {
            if result? {
                repaired.push(chunk);
            }
        }
        drop(repairs);
        for it in &repaired {
            if self.is_new(it.chunk) {
                self.report.repaired += 1;
                self.report.repaired_bytes += u64::from(it.len);
            }
        }
        Ok(repaired.into_iter().map(|it| it.chunk).collect())
    }

    /// Returns false if the blobs do not yield the chunk, or the cluster does not take it.
    async fn repair(&self, lost: UnreadableChunk, parts: Parts) -> Result<bool> {
        let UnreadableChunk { chunk, len, state } = lost;
        let _memory = self.repairer.memory().acquire(len.into()).await;
        let kind = (chunk.redundancy, state == ChunkState::Lost);
        if self.failures.lock().get(&kind) >= Some(&FAILURES_MAX) {
            return Ok(false);
        }
        let bytes = match self.assemble(lost, parts).await {
            Ok(bytes) => bytes,
            Err(error) if error.code == Code::Corrupt => return Ok(false),
            Err(error) => return Err(error),
        };
        if !self.options.dry_run
            && let Err(error) = self.repairer.store(chunk, bytes).await
        {
            let mut failures = self.failures.lock();
            let count = failures.entry(kind).or_default();
            if *count == 0 {
                self.progress.failed(&error.at(format!("chunk {chunk}")));
            }
            *count += 1;
            return Ok(false);
        }
        self.failures.lock().remove(&kind);
        self.progress.advance(len.into());
        Ok(true)
    }

    /// Returns the verified bytes of a chunk.
    ///
    /// # Errors
    /// `corrupt` if a blob is lost, or the blobs are not the chunk's.
    async fn assemble(&self, lost: UnreadableChunk, parts: Parts) -> Result<Bytes> {
        let entire = BlobRef {
            hash: lost.chunk.hash.into(),
            len: lost.len,
        };
        if parts == [(0, entire)] {
            return self.reader.read(entire).await;
        }
        let mut joined = BytesMut::with_capacity(lost.len as usize);
        for (offset, blob) in parts {
            let slice = self.reader.read(blob).await?;
            joined.truncate(offset as usize);
            joined.extend_from_slice(&slice);
        }
        let verify = move || (BlobRef::of(&joined) == entire).then(|| joined.freeze());
        let verified = self.repository.env().run_blocking(verify).await;
        verified.ok_or_else(|| Error::corrupt("the parts do not match the chunk's hash"))
    }
}
