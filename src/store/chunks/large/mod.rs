//! Fragments with an outboard, which are read in parts. This file has those that are stored one per
//! file: their paths, installing a finished temporary file, and removal. Records share the rest.
//!
//! - `encoder` produces the stored form, and `temporary` writes it to a file.
//! - `file` reads a fragment, and `open` keeps it for the next read.
//! - `verifier`: the stored hashes, made of an `outboard` or a fragment's `trailer`.
//! - `frames`, `frame_cache`: compressed data.

pub(super) mod encoder;
pub(super) mod file;
mod frame_cache;
pub(super) mod frames;
mod open;
pub(super) mod outboard;
pub(super) mod temporary;
pub(super) mod trailer;
pub(super) mod verifier;

use crate::chunks::corruption::{Corruption, ReadFailure, open_error};
use crate::chunks::fail_stop::FailStop;
use crate::chunks::index::Index;
use crate::chunks::index::rows::Location;
use crate::chunks::io::{DiskIo, PlannedReads, ReadPlan};
use crate::chunks::layout::{Encoding, Footer, HEADER_BYTES, VALUE_BYTES, file_name};
use crate::chunks::quarantine::Quarantine;
use crate::retry::is_corruption;
use dfs_core::error::{Error, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::FragmentId;
use dfs_env::{DiskFile, Env, OpenMode};
use file::{FileData, LargeChunk, Place, read_footer};
use frame_cache::FrameCache;
use open::OpenChunks;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::{MutexGuard, Semaphore};

pub(super) struct LargeFiles {
    env: Env,
    guard: Arc<FailStop>,
    dir: PathBuf,
    group_bytes: u64,
    slice_bytes: u64,
    io: Arc<DiskIo>,
    pub open: OpenChunks,
    /// One lock per prefix directory, held while a file is added to it or removed. The flag is true
    /// once the directory is known to exist.
    prefixes: Vec<tokio::sync::Mutex<bool>>,
    next_temporary: AtomicU64,
    frame_cache: Arc<FrameCache>,
    pub writers: Arc<Semaphore>,
}

impl LargeFiles {
    pub fn new(
        env: Env,
        guard: Arc<FailStop>,
        io: Arc<DiskIo>,
        dir: PathBuf,
        options: &crate::chunks::options::ChunkOptions,
    ) -> Self {
        LargeFiles {
            guard,
            dir,
            group_bytes: u64::from(options.group_bytes),
            slice_bytes: options.slice_bytes,
            io,
            open: OpenChunks::new(options.open_chunks_max),
            frame_cache: Arc::default(),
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
    pub fn path(&self, id: FragmentId) -> PathBuf {
        self.prefix_dir(id.chunk.hash.0[0])
            .join(&file_name(id)[2..])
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
    pub async fn ensure_path_usable(&self, quarantine: &Quarantine, id: FragmentId) -> Result<()> {
        let path = self.path(id);
        if quarantine.contains(&id) && self.has_corrupt_inode(&path).await {
            Err(corrupt_inode_error(&path))
        } else {
            Ok(())
        }
    }

    /// Returns the footer of a new file. Nodes exchange the outboards of erasure-coded chunks, so their
    /// group size is fixed.
    pub fn new_footer(&self, id: FragmentId, encoding: Encoding) -> Footer {
        let group_bytes = if id.chunk.redundancy.is_erasure_coded() {
            GROUP_BYTES
        } else {
            self.group_bytes
        };
        Footer {
            id,
            encoding,
            group_bytes: group_bytes as u32,
        }
    }

    /// Waits for any install or removal in this chunk's prefix directory, so that the index matches
    /// the directory.
    pub async fn wait_for_directory(&self, id: FragmentId) {
        let _held = self.prefixes[usize::from(id.chunk.hash.0[0])].lock().await;
    }

    /// Returns the unverified data of a fragment in a file or a pack.
    pub fn data_at(&self, place: Place, footer: Footer) -> FileData {
        let cache = self.frame_cache.clone();
        FileData::new(self.env.clone(), place, footer, self.slice_bytes, cache)
    }

    /// Opens a chunk file and verifies its outboard. An intact footer overrides the `indexed` encoding,
    /// because a compressed file may have replaced the one that was looked up.
    pub async fn open_chunk(
        &self,
        id: FragmentId,
        indexed: Encoding,
        reads: &PlannedReads,
    ) -> Result<LargeChunk, ReadFailure> {
        let path = self.path(id);
        let file = self.open_file(&path).await?;
        let expected = self.new_footer(id, indexed);
        if expected.is_valid() {
            let at = u64::from(indexed.stored_len);
            let tail = at..at + expected.hashes_len() as u64 + HEADER_BYTES;
            reads.prefetch(file.as_ref(), tail).await;
        }
        let stored = read_footer(file.as_ref(), reads).await;
        let stored = stored.filter(|it| it.id == id);
        let footer = stored.unwrap_or(expected);
        if !footer.is_valid() {
            return Err(Corruption::new(&path, 0, "its footer is corrupt").into());
        }
        let hashes_offset = footer.encoding.stored_len.into();
        let hashes = reads.read(file.as_ref(), hashes_offset, footer.hashes_len());
        let hashes = hashes.await.unwrap_or_default();
        let place = Place {
            path,
            file,
            data_offset: 0,
            hashes_offset,
        };
        let data = self.data_at(place, footer);
        Ok(LargeChunk::open(data, reads, &hashes, stored.is_none()).await?)
    }

    /// Checks the length and footer of a chunk file, and returns its encoding. Does not read the data.
    pub async fn check_footer(&self, id: FragmentId) -> Result<Encoding, ReadFailure> {
        let path = self.path(id);
        let file = self.open_file(&path).await?;
        match self.footer_of(id, file.as_ref()).await {
            Some(footer) => Ok(footer.encoding),
            None => Err(Corruption::new(&path, 0, "the file was truncated or overwritten").into()),
        }
    }

    /// Returns the footer of a chunk file, or `None` unless it is intact and has this id.
    pub async fn footer_of(&self, id: FragmentId, file: &dyn DiskFile) -> Option<Footer> {
        let footer = read_footer(file, &self.io.reads(id, &ReadPlan::default())).await;
        footer.filter(|footer| footer.id == id)
    }

    /// Copies a file's encoding from its footer to the index. They differ if the process died between
    /// replacing the file with a compressed one and flushing the index, or if recovery could not read
    /// the footer.
    pub async fn reindex(&self, index: &Index, id: FragmentId) -> Result<()> {
        let _held = self.prefixes[usize::from(id.chunk.hash.0[0])].lock().await;
        let before = index.get(id).await?;
        if let Some(Location::File { .. }) = before
            && let Ok(encoding) = self.check_footer(id).await
        {
            index.set_file(id, before, Some(Location::File { encoding }));
        }
        Ok(())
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

    /// Infers a chunk's length from its file size, for use when the footer is corrupt. The result
    /// is right only for a complete, uncompressed replica with the current group size.
    pub async fn infer_len(&self, file: &dyn DiskFile) -> Option<u64> {
        let rest = file.len().await.ok()?.checked_sub(HEADER_BYTES)?;
        if rest <= self.group_bytes {
            return Some(rest);
        }
        let group = self.group_bytes.checked_add(VALUE_BYTES as u64)?;
        rest.checked_sub(rest.div_ceil(group).checked_mul(VALUE_BYTES as u64)?)
    }

    /// Renames a synced temporary file to its final path, and syncs the directory. Returns the lock
    /// of the directory, under which the caller indexes the file, and the chunk's previous location.
    /// Returns `None` if a better file is there.
    ///
    /// # Errors
    /// `unavailable` if a corrupt inode blocks the path; another node can store the chunk.
    pub async fn install(
        &self,
        index: &Index,
        quarantine: &Quarantine,
        temporary: &Path,
        id: FragmentId,
        encoding: Encoding,
    ) -> Result<Option<(MutexGuard<'_, bool>, Option<Location>)>> {
        let mut dir_exists = self.prefixes[usize::from(id.chunk.hash.0[0])].lock().await;
        let dir = self.prefix_dir(id.chunk.hash.0[0]);
        if !*dir_exists {
            let create = self.env.disk.create_dir(&dir).await;
            create.map_err(|e| self.guard.failed_write("create directory", &dir, &e))?;
            *dir_exists = true;
        }
        let path = self.path(id);
        let before = index.get(id).await?;
        // A concurrent write has just installed a compressed copy.
        if let Some(Location::File { encoding: stored }) = before
            && stored.compression() > encoding.compression()
            && !quarantine.contains(&id)
        {
            // If this fails, the next open removes the file.
            let _ = self.env.disk.remove(temporary).await;
            return Ok(None);
        }
        if let Err(e) = self.env.disk.rename(temporary, &path).await {
            if self.has_corrupt_inode(&path).await {
                quarantine.add(id);
                return Err(corrupt_inode_error(&path));
            }
            return Err(self.guard.failed_write("rename chunk", &path, &e));
        }
        self.open.evict(id);
        self.sync_dir(&dir).await?;
        Ok(Some((dir_exists, before)))
    }

    /// Durably removes the file that [`LargeFiles::install`] has just moved, under the same lock.
    pub async fn uninstall(&self, id: FragmentId) -> Result<()> {
        let path = self.path(id);
        let removed = self.env.disk.remove(&path).await;
        removed.map_err(|e| self.guard.failed_write("remove chunk", &path, &e))?;
        self.sync_dir(&self.prefix_dir(id.chunk.hash.0[0])).await
    }

    /// Durably removes a chunk's file if it exists, whether or not it is indexed. A file with a
    /// corrupt inode is only dropped from the index; if fsck restores it, the next GC cycle
    /// collects it.
    pub async fn remove(
        &self,
        index: &Index,
        quarantine: &Quarantine,
        id: FragmentId,
    ) -> Result<()> {
        let _held = self.prefixes[usize::from(id.chunk.hash.0[0])].lock().await;
        let path = self.path(id);
        let before = index.get(id).await?;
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
        self.open.evict(id);
        self.sync_dir(&self.prefix_dir(id.chunk.hash.0[0])).await?;
        if before.is_some() {
            index.set_file(id, before, None);
        }
        if corrupt_inode {
            quarantine.add(id)
        } else {
            quarantine.remove(&id)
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
