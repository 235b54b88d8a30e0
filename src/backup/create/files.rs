//! Stores the content of files. Each extent becomes one blob, and is fetched only if the repository
//! lacks it.

use crate::create::entry::file_entry;
use crate::create::run::BackupRun;
use crate::format::{BackupEntry, BackupExtent, BlobHash, BlobRef};
use crate::repository::BlobKind;
use bytes::Bytes;
use dfs_client::{ExportExtent, ExportFile};
use dfs_core::error::Result;
use dfs_core::limits::MIB;
use dfs_core::types::{ChunkRange, DfsPath, FileInfo, FileVersion, Kind, Name};
use futures::future::{BoxFuture, join_all};
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::collections::HashMap;
use std::sync::atomic::Ordering;

/// Files up to this size are held in memory as a whole, and stored in batches.
pub(super) const SMALL_BYTES_MAX: u64 = MIB;
/// Extents of one large file in flight, as far as the memory allows.
const EXTENTS_IN_FLIGHT: usize = 16;

/// A file that is new, or has changed since the previous backup.
pub(super) struct ChangedFile {
    pub(super) path: DfsPath,
    pub(super) name: Name,
    /// Bytes of a regular file, and otherwise 0.
    pub(super) size: u64,
    pub(super) previous: Option<BackupEntry>,
    pub(super) validator: Option<String>,
    pub(super) source: FileSource,
}

/// Which version of its name a [`ChangedFile`] is.
pub(super) enum FileSource {
    /// That of the snapshot, outside a versioned tree.
    Unversioned,
    /// That of the snapshot as it was listed, and where its other versions most likely are.
    Current(Box<FileInfo>, DfsPath),
    /// An old one. Its path is in the live tree.
    Old(FileVersion),
}

/// The blobs of a file's previous backup that hold part of a chunk, by chunk, offset and length.
type KnownSlices = HashMap<(BlobHash, u32, u32), BlobRef>;

enum FetchedExtent {
    /// A hole, or an extent that the repository has.
    Known(BackupExtent),
    /// Its bytes, and its place in a chunk unless it is inline.
    New(Bytes, Option<ChunkRange>),
}

impl BackupRun {
    /// Stores one large file or several small ones. Returns the entries of those that are readable.
    pub(super) fn store_files<'a>(
        &'a self,
        files: &'a [ChangedFile],
    ) -> BoxFuture<'a, Result<Vec<BackupEntry>>> {
        Box::pin(async move {
            if let [file] = files
                && file.size > SMALL_BYTES_MAX
            {
                let stored = self.store_large(file).await;
                return Ok(Vec::from_iter(
                    self.unless_unreadable(&file.path, stored).await?,
                ));
            }
            self.store_small(files).await
        })
    }

    async fn store_small(&self, files: &[ChangedFile]) -> Result<Vec<BackupEntry>> {
        let bytes: u64 = files.iter().map(|file| file.size).sum();
        let _memory = self.exporter.memory().acquire(bytes).await;
        let fetches: Vec<_> = files
            .iter()
            .map(|file| self.fetch_small(file).boxed())
            .collect();
        let mut readable = Vec::with_capacity(files.len());
        let mut fetched = Vec::new();
        for (file, result) in files.iter().zip(join_all(fetches).await) {
            if let Some((entry, extents)) = self.unless_unreadable(&file.path, result).await? {
                readable.push((entry, extents.len()));
                fetched.extend(extents);
            }
        }
        let mut stored = self.store_extents(fetched).await?.into_iter();
        let mut entries = Vec::with_capacity(readable.len());
        for (entry, count) in readable {
            let extents = stored.by_ref().take(count).collect();
            entries.push(self.with_extents(entry, extents).await?);
        }
        self.advance(bytes).await;
        Ok(entries)
    }

    async fn fetch_small(&self, file: &ChangedFile) -> Result<(BackupEntry, Vec<FetchedExtent>)> {
        let (open, entry) = self.open(file).await?;
        let slices = self.known_slices(file).await;
        let mut fetched = Vec::new();
        let mut extents = open.extents();
        while let Some(extent) = extents.try_next().await? {
            fetched.push(match self.known_extent(&extent, &slices) {
                Some(known) => FetchedExtent::Known(known),
                None => self.fetch(&open, &extent).await?,
            });
        }
        Ok((entry, fetched))
    }

    /// Returns the open version, and its entry without the extents.
    async fn open(&self, file: &ChangedFile) -> Result<(ExportFile, BackupEntry)> {
        let (version, live_path) = match file.source {
            FileSource::Old(number) => (Some(number), file.path.clone()),
            _ => (None, self.path_then(&file.path)?),
        };
        let open = self.exporter.open(&file.path, version).await?;
        let is_versioned = !matches!(file.source, FileSource::Unversioned);
        let name = file.name.clone();
        let mut entry = file_entry(name, open.info(), open.xattrs(), &live_path, is_versioned);
        entry.validator.clone_from(&file.validator);
        Ok((open, entry))
    }

    /// Stores a file of any size, extent by extent.
    pub(super) async fn store_large(&self, file: &ChangedFile) -> Result<BackupEntry> {
        let slices = self.known_slices(file).await;
        let (open, entry) = self.open(file).await?;
        let stores = open
            .extents()
            .map_ok(|extent| self.store_extent(&open, extent, &slices).boxed());
        let stores = stores.try_buffered(EXTENTS_IN_FLIGHT).boxed();
        let extents: Vec<BackupExtent> = stores.try_collect().await?;
        self.with_extents(entry, extents).await
    }

    async fn store_extent(
        &self,
        file: &ExportFile,
        extent: ExportExtent,
        slices: &KnownSlices,
    ) -> Result<BackupExtent> {
        let stored = match self.known_extent(&extent, slices) {
            Some(known) => known,
            None => {
                let _memory = self.exporter.memory().acquire(extent.bytes()).await;
                let fetched = self.fetch(file, &extent).await?;
                self.store_extents(vec![fetched]).await?[0]
            }
        };
        self.advance(extent.bytes()).await;
        Ok(stored)
    }

    /// Returns the slices of a file's previous backup; none if they cannot be read.
    async fn known_slices(&self, file: &ChangedFile) -> KnownSlices {
        let mut slices = KnownSlices::new();
        if let Some(previous) = &file.previous
            && previous.kind == Kind::File
        {
            for extent in self.reader.extents(previous).await.unwrap_or_default() {
                if let BackupExtent::Slice {
                    blob,
                    chunk,
                    offset,
                } = extent
                {
                    slices.insert((chunk, offset, blob.len), blob);
                }
            }
        }
        slices
    }

    /// Returns the extent of the backup if nothing has to be fetched for it.
    fn known_extent(&self, extent: &ExportExtent, slices: &KnownSlices) -> Option<BackupExtent> {
        if extent.is_hole() {
            return Some(BackupExtent::Hole(extent.bytes()));
        }
        let range = extent.chunk_range()?;
        let hash = BlobHash::from(range.chunk.hash);
        let len = range.len;
        let blob = if range.is_entire() {
            BlobRef { hash, len }
        } else {
            *slices.get(&(hash, range.offset, len))?
        };
        self.writer
            .contains(&blob.hash)
            .then(|| extent_of(blob, Some(range)))
    }

    async fn fetch(&self, file: &ExportFile, extent: &ExportExtent) -> Result<FetchedExtent> {
        let range = extent.chunk_range();
        let _permit = match range {
            Some(_) => self.fetches.acquire().await.ok(),
            None => None,
        };
        let bytes = file.read(extent).await?;
        self.fetched_bytes
            .fetch_add(extent.bytes(), Ordering::Relaxed);
        Ok(FetchedExtent::New(bytes, range))
    }

    /// Adds the new extents to the repository with one call, and returns all extents in order.
    async fn store_extents(&self, fetched: Vec<FetchedExtent>) -> Result<Vec<BackupExtent>> {
        let mut contents = Vec::new();
        for extent in &fetched {
            if let FetchedExtent::New(bytes, _) = extent {
                contents.push(bytes.clone());
            }
        }
        let mut blobs = self.writer.add(BlobKind::Data, contents).await?.into_iter();
        let stored = fetched.into_iter().map(|extent| match extent {
            FetchedExtent::Known(known) => known,
            FetchedExtent::New(_, range) => extent_of(
                blobs.next().expect("there is one blob for each content"),
                range,
            ),
        });
        Ok(stored.collect())
    }

    async fn with_extents(
        &self,
        mut entry: BackupEntry,
        extents: Vec<BackupExtent>,
    ) -> Result<BackupEntry> {
        if extents.len() == 1 {
            // The only blob has the file's hash.
            entry.hash = None;
        }
        self.writer.set_extents(&mut entry, extents).await?;
        Ok(entry)
    }
}

fn extent_of(blob: BlobRef, range: Option<ChunkRange>) -> BackupExtent {
    match range {
        Some(range) if !range.is_entire() => BackupExtent::Slice {
            blob,
            chunk: range.chunk.hash.into(),
            offset: range.offset,
        },
        _ => BackupExtent::Blob(blob),
    }
}
