//! Large chunks, stored one per file: opening with a verified outboard, verified range reads,
//! installing a finished temporary file, and removal. Used by `ChunkStore` and `ChunkWriter`.
//!
//! `outboard` verifies parts of a chunk against its hash.

pub(super) mod outboard;

use crate::chunks::corruption::{Corruption, ReadFailure, open_error};
use crate::chunks::fail_stop::FailStop;
use crate::chunks::hash::run_hashing;
use crate::chunks::index::Index;
use crate::chunks::index::rows::Location;
use crate::chunks::layout::{Footer, HEADER_BYTES};
use crate::chunks::quarantine::Quarantine;
use crate::retry::is_corruption;
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Error, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::ChunkHash;
use dfs_env::{DiskFile, Env, OpenMode};
use outboard::{Outboard, OutboardBuilder, VALUE_BYTES, value_count};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::Semaphore;

/// An open chunk file whose outboard was verified.
pub(super) struct LargeChunk {
    pub path: PathBuf,
    file: Arc<dyn DiskFile>,
    pub outboard: Outboard,
    /// The stored outboard was corrupt, so this one was recomputed from the data, which is intact.
    pub outboard_corrupt: bool,
    /// Bytes read since the file was opened. The first pass over a chunk is dropped from the page
    /// cache, so that a scan of all chunks does not evict the frequently read ones.
    read_bytes: AtomicU64,
}

pub(super) struct LargeFiles {
    env: Env,
    guard: Arc<FailStop>,
    dir: PathBuf,
    group_bytes: u64,
    slice_bytes: u64,
    open_max: usize,
    /// Cache of at most `open_max` open chunk files, the oldest first. It is short enough to search.
    open: Mutex<VecDeque<(ChunkHash, Arc<LargeChunk>)>>,
    /// One lock per prefix directory, held while a file is added to it or removed. The flag is true
    /// once the directory is known to exist.
    prefixes: Vec<tokio::sync::Mutex<bool>>,
    next_temporary: AtomicU64,
    pub writers: Arc<Semaphore>,
}

impl LargeFiles {
    pub fn new(
        env: Env,
        guard: Arc<FailStop>,
        dir: PathBuf,
        options: &crate::chunks::options::ChunkOptions,
    ) -> Self {
        LargeFiles {
            guard,
            dir,
            group_bytes: u64::from(options.group_bytes),
            slice_bytes: options.slice_bytes,
            open_max: options.open_chunks_max,
            open: Mutex::default(),
            prefixes: (0..256).map(|_| tokio::sync::Mutex::new(false)).collect(),
            next_temporary: AtomicU64::new(0),
            writers: Arc::new(Semaphore::new(options.large_writers_max)),
            env,
        }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn temporary_dir(&self) -> PathBuf {
        self.dir.join("tmp")
    }

    pub fn prefix_dir(&self, prefix: u8) -> PathBuf {
        self.dir.join(format!("{prefix:02x}"))
    }

    /// Returns the path of a chunk file: `chunks/ab/cdef…`.
    pub fn path(&self, hash: ChunkHash) -> PathBuf {
        self.prefix_dir(hash.0[0]).join(&hash.to_string()[2..])
    }

    /// Returns a path for a new temporary file. It is unique within this process, and files of
    /// earlier processes were removed at open.
    pub fn temporary_path(&self) -> PathBuf {
        let number = self.next_temporary.fetch_add(1, Ordering::Relaxed);
        self.temporary_dir().join(number.to_string())
    }

    /// Skips the name of a leftover temporary file that cannot be removed.
    pub fn skip_temporary_name(&self, name: &Path) {
        let number = name.to_str().and_then(|name| name.parse::<u64>().ok());
        let next = number.map_or(0, |number| number.saturating_add(1));
        self.next_temporary.fetch_max(next, Ordering::Relaxed);
    }

    /// Returns true if the inode at `path` is corrupt. The file system reads the inode before it
    /// replaces or removes the file, so both fail without effect, and only fsck can free the name.
    pub async fn has_corrupt_inode(&self, path: &Path) -> bool {
        let opened = self.env.disk.open(path, OpenMode::Read).await;
        opened.is_err_and(|e| is_corruption(&e))
    }

    /// Rejects a chunk before its bytes arrive if a corrupt inode is known to block its path.
    ///
    /// # Errors
    /// `unavailable`, as [`LargeFiles::install`] would return later.
    pub async fn ensure_path_usable(&self, quarantine: &Quarantine, hash: ChunkHash) -> Result<()> {
        let path = self.path(hash);
        if quarantine.contains(&hash) && self.has_corrupt_inode(&path).await {
            Err(corrupt_inode_error(&path))
        } else {
            Ok(())
        }
    }

    /// Returns the chunk's open file, from the cache if possible.
    pub async fn open(&self, hash: ChunkHash, len: u64) -> Result<Arc<LargeChunk>, ReadFailure> {
        if let Some((_, chunk)) = self.open.lock().iter().rfind(|(open, _)| *open == hash) {
            return Ok(chunk.clone());
        }
        let chunk = Arc::new(self.open_uncached(hash, len).await?);
        let mut open = self.open.lock();
        open.retain(|(other, _)| *other != hash);
        open.push_back((hash, chunk.clone()));
        if open.len() > self.open_max {
            open.pop_front();
        }
        Ok(chunk)
    }

    /// Waits for any install or removal in this chunk's prefix directory, so that the index matches
    /// the directory.
    pub async fn wait_for_directory(&self, hash: ChunkHash) {
        let _held = self.prefixes[usize::from(hash.0[0])].lock().await;
    }

    /// Evicts the chunk from the cache, so that the next read reopens its file.
    pub fn evict(&self, hash: ChunkHash) {
        self.open.lock().retain(|(other, _)| *other != hash);
    }

    /// Opens a chunk file and verifies its outboard. Recomputes the outboard from the data if the
    /// stored one is corrupt.
    pub async fn open_uncached(
        &self,
        hash: ChunkHash,
        len: u64,
    ) -> Result<LargeChunk, ReadFailure> {
        let path = self.path(hash);
        let file = self.open_file(&path).await?;
        let stored = match self.footer(file.as_ref()).await {
            Some(footer) if footer.hash == hash && footer.len == len => {
                self.stored_outboard(file.as_ref(), &footer).await
            }
            _ => None,
        };
        let outboard_corrupt = stored.is_none();
        let outboard = match stored {
            Some(outboard) => outboard,
            None => {
                self.computed_outboard(file.as_ref(), &path, hash, len)
                    .await?
            }
        };
        Ok(LargeChunk {
            path,
            file,
            outboard,
            outboard_corrupt,
            read_bytes: AtomicU64::new(0),
        })
    }

    /// Checks that a chunk's file has the expected length and footer. Does not read the data.
    pub async fn check_footer(&self, hash: ChunkHash, len: u64) -> Result<(), ReadFailure> {
        let path = self.path(hash);
        let file = self.open_file(&path).await?;
        match self.footer(file.as_ref()).await {
            Some(footer) if footer.hash == hash && footer.len == len => Ok(()),
            _ => Err(Corruption::new(&path, 0, "the file was truncated or overwritten").into()),
        }
    }

    async fn open_file(&self, path: &Path) -> Result<Arc<dyn DiskFile>, ReadFailure> {
        match self.env.disk.open(path, OpenMode::Read).await {
            Ok(file) => Ok(file),
            Err(e) if e.kind() == io::ErrorKind::NotFound => Err(ReadFailure::Missing),
            Err(e) if is_corruption(&e) => {
                Err(Corruption::new(path, 0, format!("it cannot be opened ({e})")).into())
            }
            Err(e) => Err(ReadFailure::Other(open_error("open chunk", path, &e))),
        }
    }

    /// Reads the footer of a chunk file. Returns `None` if it is unreadable or inconsistent with
    /// the file.
    pub async fn footer(&self, file: &dyn DiskFile) -> Option<Footer> {
        let file_len = file.len().await.ok()?;
        let at = file_len.checked_sub(HEADER_BYTES)?;
        let footer = Footer::decode(&file.read_at(at, HEADER_BYTES as usize).await.ok()?)?;
        let group = u64::from(footer.group_bytes);
        let values = value_count(footer.len, group).checked_mul(VALUE_BYTES as u64)?;
        let group_max = self.slice_bytes.min(GROUP_BYTES);
        let fits = footer.len.checked_add(values) == Some(at) && group <= group_max;
        fits.then_some(footer)
    }

    /// Infers a chunk's length from its file size, for use when the footer is corrupt. The result
    /// is wrong if the file was truncated or written with another group size.
    pub async fn infer_len(&self, file: &dyn DiskFile) -> Option<u64> {
        let rest = file.len().await.ok()?.checked_sub(HEADER_BYTES)?;
        if rest <= self.group_bytes {
            return Some(rest);
        }
        let group = self.group_bytes.checked_add(VALUE_BYTES as u64)?;
        rest.checked_sub(rest.div_ceil(group).checked_mul(VALUE_BYTES as u64)?)
    }

    async fn stored_outboard(&self, file: &dyn DiskFile, footer: &Footer) -> Option<Outboard> {
        let group = u64::from(footer.group_bytes);
        let bytes = value_count(footer.len, group).checked_mul(VALUE_BYTES as u64)?;
        let stored = file
            .read_at(footer.len, usize::try_from(bytes).ok()?)
            .await
            .ok()?;
        Outboard::verified(footer.hash, footer.len, group, &stored)
    }

    async fn computed_outboard(
        &self,
        file: &dyn DiskFile,
        path: &Path,
        hash: ChunkHash,
        len: u64,
    ) -> Result<Outboard, ReadFailure> {
        let mut builder = OutboardBuilder::new(self.group_bytes);
        let mut at = 0;
        while at < len {
            let bytes = (len - at).min(self.slice_bytes) as usize;
            let slice = read_exact(file, path, at, bytes).await?;
            builder = update_builder(&self.env, builder, slice).await;
            at += bytes as u64;
        }
        let (found, outboard) = builder.finish();
        if found != hash {
            let reason = "neither its data nor its outboard match its hash";
            return Err(Corruption::new(path, 0, reason).into());
        }
        Ok(outboard)
    }

    /// Reads a range of at most one slice's groups and verifies it.
    async fn read_slice(
        &self,
        chunk: &Arc<LargeChunk>,
        range: Range<u64>,
    ) -> Result<Bytes, Corruption> {
        let aligned = chunk.outboard.align_to_groups(range.clone());
        let bytes = (aligned.end - aligned.start) as usize;
        let read = read_exact(&*chunk.file, &chunk.path, aligned.start, bytes).await?;
        let before = chunk.read_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        if before < chunk.outboard.len() {
            chunk.file.drop_cache(aligned.start, aligned.end);
        }
        let shared = chunk.clone();
        let slice = read.clone();
        let check = move || shared.outboard.check(aligned.start, &slice);
        if let Err(at) = run_hashing(&self.env, bytes, check).await {
            let reason = "the data does not match its hash";
            return Err(Corruption::new(&chunk.path, at, reason));
        }
        let from = (range.start - aligned.start) as usize;
        Ok(read.slice(from..from + (range.end - range.start) as usize))
    }

    /// Reads and verifies a range that lies within the chunk.
    pub async fn read(
        &self,
        chunk: &Arc<LargeChunk>,
        range: Range<u64>,
    ) -> Result<Bytes, Corruption> {
        let first = (range.start / self.slice_bytes + 1).saturating_mul(self.slice_bytes);
        if range.end <= first {
            return self.read_slice(chunk, range).await;
        }
        let mut out = BytesMut::with_capacity((range.end - range.start) as usize);
        let mut at = range.start;
        while at < range.end {
            let next = (at / self.slice_bytes + 1).saturating_mul(self.slice_bytes);
            let slice = self.read_slice(chunk, at..next.min(range.end)).await?;
            at += slice.len() as u64;
            out.extend_from_slice(&slice);
        }
        Ok(out.freeze())
    }

    /// Renames a synced temporary file to its final path, syncs the directory, and adds the chunk
    /// to the index.
    ///
    /// # Errors
    /// `unavailable` if a corrupt inode blocks the path; another node can store the chunk.
    pub async fn install(
        &self,
        index: &Index,
        quarantine: &Quarantine,
        temporary: &Path,
        hash: ChunkHash,
        len: u64,
    ) -> Result<()> {
        let mut dir_exists = self.prefixes[usize::from(hash.0[0])].lock().await;
        let dir = self.prefix_dir(hash.0[0]);
        if !*dir_exists {
            let create = self.env.disk.create_dir(&dir).await;
            create.map_err(|e| self.guard.failed_write("create directory", &dir, &e))?;
            *dir_exists = true;
        }
        let path = self.path(hash);
        let before = index.get(hash).await?;
        if let Err(e) = self.env.disk.rename(temporary, &path).await {
            if self.has_corrupt_inode(&path).await {
                quarantine.add(hash);
                return Err(corrupt_inode_error(&path));
            }
            return Err(self.guard.failed_write("rename chunk", &path, &e));
        }
        self.evict(hash);
        self.sync_dir(&dir).await?;
        index.set_file(hash, before, Some(Location::File { len }));
        quarantine.remove(&hash);
        Ok(())
    }

    /// Durably removes a chunk's file if it exists, whether or not it is indexed. A file with a
    /// corrupt inode is only dropped from the index; if fsck restores it, the next GC cycle
    /// collects it.
    pub async fn remove(
        &self,
        index: &Index,
        quarantine: &Quarantine,
        hash: ChunkHash,
    ) -> Result<()> {
        let _held = self.prefixes[usize::from(hash.0[0])].lock().await;
        let path = self.path(hash);
        let before = index.get(hash).await?;
        if let Some(Location::Pack { .. }) = before {
            return Ok(());
        }
        let removed = self.env.disk.remove(&path).await;
        let corrupt_inode = removed.is_err() && self.has_corrupt_inode(&path).await;
        match removed {
            Err(_) if corrupt_inode => {
                let error = corrupt_inode_error(&path);
                tracing::error!(%error, "cannot delete the file of a removed chunk");
            }
            Err(e) if e.kind() != io::ErrorKind::NotFound => {
                return Err(self.guard.failed_write("remove chunk", &path, &e));
            }
            Err(_) if before.is_none() => return Ok(()),
            _ => {}
        }
        self.evict(hash);
        self.sync_dir(&self.prefix_dir(hash.0[0])).await?;
        if before.is_some() {
            index.set_file(hash, before, None);
        }
        if corrupt_inode {
            quarantine.add(hash)
        } else {
            quarantine.remove(&hash)
        }
        Ok(())
    }

    /// Makes the entries of a directory durable.
    pub async fn sync_dir(&self, dir: &Path) -> Result<()> {
        let synced = self.env.disk.sync_dir(dir).await;
        synced.map_err(|e| self.guard.failed_write("sync directory", dir, &e))
    }
}

fn corrupt_inode_error(path: &Path) -> Error {
    Error::unavailable("the inode of the existing file is corrupt")
        .at(path.display())
        .hint("run fsck on the file system")
}

/// Reads `len` bytes of a chunk file. A failed or short read is corruption.
async fn read_exact(
    file: &dyn DiskFile,
    path: &Path,
    at: u64,
    len: usize,
) -> Result<Bytes, Corruption> {
    let read = file.read_at(at, len).await;
    let read = read.map_err(|e| Corruption::new(path, at, format!("read error: {e}")))?;
    if read.len() != len {
        let end = at + read.len() as u64;
        return Err(Corruption::new(path, end, "the file is truncated"));
    }
    Ok(read)
}

/// Feeds a slice to an outboard builder, on the blocking pool if it is large.
pub(super) async fn update_builder(
    env: &Env,
    mut builder: OutboardBuilder,
    slice: Bytes,
) -> OutboardBuilder {
    let bytes = slice.len();
    let work = move || {
        builder.update(&slice);
        builder
    };
    run_hashing(env, bytes, work).await
}
