//! Pack files: opening, creating and reading records. Knows record addresses, but not which records
//! are live. Used by the appender, reads, recovery and compaction.

use crate::chunks::corruption::{Corruption, ReadFailure, open_error};
use crate::chunks::fail_stop::FailStop;
use crate::chunks::index::rows::RecordAddress;
use crate::chunks::io::PlannedReads;
use crate::chunks::layout::{self, PackHeader, RecordHeader, Tombstone};
use crate::retry::{is_corruption, open_with_retries};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_env::{Disk, DiskFile, OpenMode};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The pack that receives appends.
#[derive(Clone)]
pub(crate) struct ActivePack {
    pub pack: u64,
    pub file: Arc<dyn DiskFile>,
}

pub(crate) struct Packs {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    guard: Arc<FailStop>,
    open_max: usize,
    /// Cache of at most `open_max` open packs. The lowest pack number is evicted first.
    open: Mutex<BTreeMap<u64, Arc<dyn DiskFile>>>,
    /// Packs whose last open failed because of corruption. Disjoint from the cache of open packs,
    /// and changed only under its lock.
    unopenable: Mutex<BTreeSet<u64>>,
}

impl Packs {
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, guard: Arc<FailStop>, open_max: usize) -> Self {
        Packs {
            disk,
            dir,
            guard,
            open_max,
            open: Mutex::new(BTreeMap::new()),
            unopenable: Mutex::new(BTreeSet::new()),
        }
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the path of a pack, such as `packs/0000000012.pack`. The names sort by number.
    pub fn path(&self, pack: u64) -> PathBuf {
        self.dir.join(format!("{pack:010}.pack"))
    }

    /// Returns the sorted numbers of the packs on disk, and the paths of any other files.
    pub async fn list(&self) -> Result<(Vec<u64>, Vec<PathBuf>)> {
        let names = self.disk.list(&self.dir).await;
        let names = names.map_err(|e| Error::io("list packs", &self.dir, &e))?;
        let mut numbers = Vec::new();
        let mut others = Vec::new();
        for name in names {
            let number = name
                .file_name()
                .and_then(|name| name.to_str())
                .and_then(|name| name.strip_suffix(".pack"))
                .and_then(|digits| digits.parse().ok());
            match number {
                Some(number) => numbers.push(number),
                None => others.push(self.dir.join(name)),
            }
        }
        numbers.sort_unstable();
        Ok((numbers, others))
    }

    /// Returns true if corruption prevented the last open of this pack. Its chunks count as absent
    /// until an open succeeds, and every access to one of them tries again.
    pub fn is_unopenable(&self, pack: u64) -> bool {
        self.unopenable.lock().contains(&pack)
    }

    /// Returns the open file of a pack. Retries for a second on corruption errors, unless the pack
    /// is already marked unopenable.
    pub async fn file(&self, pack: u64) -> io::Result<Arc<dyn DiskFile>> {
        if let Some(file) = self.open.lock().get(&pack) {
            return Ok(file.clone());
        }
        let path = self.path(pack);
        let failed_files = self.unopenable.lock().len();
        let opened = if self.is_unopenable(pack) {
            self.disk.open(&path, OpenMode::Write).await
        } else {
            open_with_retries(&*self.disk, &path, OpenMode::Write, failed_files).await
        };
        let file = match opened {
            // A disk that became read-only can still be read.
            Err(e)
                if matches!(
                    e.kind(),
                    ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied
                ) =>
            {
                self.disk.open(&path, OpenMode::Read).await?
            }
            Err(e) if is_corruption(&e) => return self.mark_unopenable(pack, &path, e),
            other => other?,
        };
        self.cache(pack, &file);
        Ok(file)
    }

    /// Like [`Packs::file`], with an error that names the pack.
    pub async fn open(&self, pack: u64) -> Result<Arc<dyn DiskFile>> {
        let file = self.file(pack).await;
        file.map_err(|e| Error::io("open pack", self.path(pack), &e))
    }

    /// Makes the next access open the pack again.
    pub fn evict(&self, pack: u64) {
        self.open.lock().remove(&pack);
    }

    /// Marks a pack as unopenable, unless a concurrent caller has just opened it.
    fn mark_unopenable(
        &self,
        pack: u64,
        path: &Path,
        e: io::Error,
    ) -> io::Result<Arc<dyn DiskFile>> {
        let open = self.open.lock();
        if let Some(file) = open.get(&pack) {
            return Ok(file.clone());
        }
        if self.unopenable.lock().insert(pack) {
            let error = open_error("open pack", path, &e);
            tracing::error!(%error, "cannot open a pack; its chunks count as missing");
        }
        Err(e)
    }

    fn cache(&self, pack: u64, file: &Arc<dyn DiskFile>) {
        let mut open = self.open.lock();
        if open.len() >= self.open_max {
            open.pop_first();
        }
        open.insert(pack, file.clone());
        self.unopenable.lock().remove(&pack);
    }

    /// Creates an empty pack. Its header, tombstone slots and directory entry are durable on
    /// return.
    pub async fn create(&self, pack: u64, slots: u32) -> Result<Arc<dyn DiskFile>> {
        let path = self.path(pack);
        let opened = self.disk.open(&path, OpenMode::CreateNew).await;
        let file = opened.map_err(|e| Error::io("create pack", &path, &e))?;
        let header = PackHeader {
            number: pack,
            slots,
        };
        let mut head = header.encode().to_vec();
        head.resize(layout::data_start(slots) as usize, 0);
        let written = file.write_bulk_sync(0, vec![Bytes::from(head)]).await;
        let synced = match written {
            Ok(()) => self.disk.sync_dir(&self.dir).await,
            Err(error) => Err(error),
        };
        if let Err(error) = synced {
            let error = self.guard.failed_write("create pack", &path, &error);
            // The disk is full, so remove the empty file. If that fails, recovery removes it.
            let _ = self.disk.remove(&path).await;
            return Err(error);
        }
        self.cache(pack, &file);
        Ok(file)
    }

    /// Durably removes a pack's file.
    pub async fn remove(&self, pack: u64) -> Result<()> {
        self.open.lock().remove(&pack);
        let path = self.path(pack);
        match self.disk.remove(&path).await {
            Err(e) if e.kind() != ErrorKind::NotFound => {
                return Err(self.guard.failed_write("remove pack", &path, &e));
            }
            _ => {}
        }
        let synced = self.disk.sync_dir(&self.dir).await;
        synced.map_err(|e| {
            self.guard
                .failed_write("sync packs directory", &self.dir, &e)
        })
    }

    /// Returns the pack of a record that is to be read.
    pub async fn file_of(&self, address: RecordAddress) -> Result<Arc<dyn DiskFile>, ReadFailure> {
        match self.file(address.pack).await {
            Ok(file) => Ok(file),
            Err(e) if e.kind() == ErrorKind::NotFound => Err(ReadFailure::Missing),
            Err(e) if is_corruption(&e) => {
                let reason = format!("the pack cannot be opened ({e})");
                Err(Corruption::new(&self.path(address.pack), address.offset, reason).into())
            }
            Err(e) => {
                let error = open_error("open pack", &self.path(address.pack), &e);
                Err(ReadFailure::Other(error))
            }
        }
    }

    /// Describes the corruption of a record.
    pub fn corruption(&self, header: &RecordHeader, reason: impl Into<String>) -> Corruption {
        Corruption::new(&self.path(header.pack), header.offset, reason)
    }

    /// Reads the unverified bytes of a record from its header up to `end`, or to the end of the pack.
    pub async fn read_raw(
        &self,
        file: &dyn DiskFile,
        header: &RecordHeader,
        end: u64,
        reads: &PlannedReads,
    ) -> Result<Bytes, Corruption> {
        let read = reads.read(file, header.offset, (end - header.offset) as usize);
        (read.await).map_err(|e| self.corruption(header, format!("read error: {e}")))
    }

    /// Returns whether a record's pack can be opened, and is long enough for its data.
    pub async fn is_long_enough(&self, header: &RecordHeader) -> bool {
        let Ok(file) = self.file(header.pack).await else {
            return false;
        };
        let is_complete = |len| header.data_range().end <= len;
        file.len().await.is_ok_and(is_complete)
    }

    /// Returns whether a record has its header, and the pack is long enough for its data.
    pub async fn has_record(&self, header: &RecordHeader) -> bool {
        self.is_long_enough(header).await
            && self.header(header.address()).await == Ok(Some(*header))
    }

    /// Returns the header of the record at an address, or `None` if there is no valid one.
    pub async fn header(&self, address: RecordAddress) -> Result<Option<RecordHeader>> {
        let file = self.open(address.pack).await?;
        // Treat an unreadable header as corrupt: it cannot identify its record.
        let read = file.read_at(address.offset, layout::HEADER_BYTES as usize);
        let bytes = read.await.unwrap_or_default();
        Ok(RecordHeader::decode(&bytes, address.pack, address.offset))
    }

    /// Durably writes tombstones into consecutive slots, starting at `first`.
    ///
    /// # Errors
    /// `unavailable` if the pack cannot be opened. If corruption is the cause, `is_unopenable` then
    /// returns true.
    pub async fn write_tombstones(
        &self,
        pack: u64,
        first: u32,
        tombstones: &[Tombstone],
    ) -> Result<()> {
        let path = self.path(pack);
        let file = self.file(pack).await;
        let file = file.map_err(|e| open_error("open pack", &path, &e))?;
        let offset = layout::HEADER_BYTES + u64::from(first) * layout::TOMBSTONE_BYTES;
        let bytes: Vec<u8> = tombstones.iter().flat_map(|t| t.encode(pack)).collect();
        let written = file.write_bulk_sync(offset, vec![Bytes::from(bytes)]).await;
        written.map_err(|e| self.guard.failed_write("write tombstones", &path, &e))
    }
}
