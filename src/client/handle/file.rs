//! The file handle: opening, reading and writing.

use crate::client::Client;
use crate::download::fetch::Fetcher;
use crate::download::piece::ChunkSource;
use crate::handle::cache::Purpose;
use crate::handle::dirty::{Dirty, Span, cut_group};
use crate::handle::options::HandleOptions;
use crate::handle::reader::Reader;
use crate::transfer::window::Window;
use crate::upload::options::PutOptions;
use crate::upload::spool::Spool;
use bytes::Bytes;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::{FILE_BYTES_MAX, GROUP_BYTES};
use dfs_core::types::{ChunkRange, DfsPath, ETag, Extent, FileInfo};
use dfs_proto::Proof;
use std::ops::Range;
use std::sync::Arc;

/// An open regular file, for positional reads and writes.
///
/// The handle sees the version that it has opened, with its own changes, whatever others do to the
/// file or its name. Others see those changes all at once, when [`commit`](FileHandle::commit)
/// succeeds. Dropping the handle discards them.
///
/// Reads take `&self` and may run concurrently. Every byte is verified against its chunk's hash.
///
/// # Example
/// ```no_run
/// use dfs_client::types::DfsPath;
/// use dfs_client::{Client, HandleOptions, Result};
///
/// # async fn example(client: Client) -> Result<()> {
/// let path = DfsPath::parse("/images/disk.img")?;
/// let mut file = client.open(&path, &HandleOptions::default()).await?;
/// let header = file.read_at(0, 512).await?;
/// file.write_at(1 << 30, &header).await?;
/// println!("the new version is {}", file.commit().await?);
/// file.close().await;
/// # Ok(())
/// # }
/// ```
pub struct FileHandle {
    pub(super) client: Client,
    pub(super) path: DfsPath,
    pub(super) options: HandleOptions,
    /// The version that a commit replaces; `None`: the file must not exist. It is newer than `base`
    /// if the handle could not open the version that it has committed.
    pub(super) etag: Option<ETag>,
    /// `None`: the empty file.
    pub(super) base: Option<Arc<Reader>>,
    pub(super) dirty: Dirty,
    /// Holds the chunks in `dirty`.
    pub(super) spool: Option<Spool>,
    pub(super) has_changes: bool,
}

impl Client {
    /// Opens a regular file. Links are not followed; see [`Client::follow_links`].
    ///
    /// # Errors
    /// `not_found` if there is no such file or version; `conflict` if it is no regular file.
    pub async fn open(&self, path: &DfsPath, options: &HandleOptions) -> Result<FileHandle> {
        let version = self.open_version(path, options.version, options.level);
        let base = Reader::new(version.await?, options).await?;
        Ok(FileHandle {
            etag: Some(base.version.file.etag()),
            dirty: Dirty::clean(base.version.file.size),
            base: Some(base),
            has_changes: false,
            ..self.create(path, options)
        })
    }

    /// Returns the handle of a new, empty file. Sends no request: the first commit creates the
    /// file, and fails with `exists` if the name is taken by then.
    pub fn create(&self, path: &DfsPath, options: &HandleOptions) -> FileHandle {
        FileHandle {
            client: self.clone(),
            path: path.clone(),
            options: options.clone(),
            etag: None,
            base: None,
            dirty: Dirty::default(),
            spool: None,
            has_changes: true,
        }
    }
}

impl FileHandle {
    /// Returns the path to which the handle commits.
    pub fn path(&self) -> &DfsPath {
        &self.path
    }

    /// Tells the handle that its file has been renamed. A commit still replaces only its version.
    pub fn set_path(&mut self, path: DfsPath) {
        self.path = path;
    }

    /// Returns the size in bytes, including uncommitted changes.
    pub fn size(&self) -> u64 {
        self.dirty.size()
    }

    /// Returns the version that was opened or last committed; `None` for a file not yet created.
    pub fn etag(&self) -> Option<ETag> {
        self.etag
    }

    /// Returns the attributes that this version had when the handle read them, if it has.
    pub fn info(&self) -> Option<&FileInfo> {
        let file = &self.base.as_ref()?.version.file;
        (Some(file.etag()) == self.etag).then_some(file)
    }

    /// Returns whether there is anything to commit.
    pub fn is_dirty(&self) -> bool {
        self.has_changes
    }

    /// Returns `len` bytes from `offset` on; fewer only at the end of the file. Holes are zeros.
    ///
    /// # Errors
    /// `corrupt` if no node has an intact copy; `conflict` with `Reason::VersionExpired` if the
    /// version was dropped while the handle could not reach the cluster to pin it.
    pub async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes> {
        let bytes = offset..self.size().min(offset.saturating_add(len as u64));
        if bytes.is_empty() {
            return Ok(Bytes::new());
        }
        if let Some(base) = &self.base {
            base.read_ahead_of(&bytes);
        }
        self.read(bytes).await.map_err(|e| e.at(&self.path))
    }

    /// Writes at `offset`. A gap after the end of the file becomes a hole.
    ///
    /// A write that starts or ends within a stored group of 64 KiB first reads that group.
    ///
    /// # Errors
    /// `usage` if the file would be too large; those of [`read_at`](FileHandle::read_at); those of
    /// an upload, once the dirty data exceeds its limit. A failed write of more than that limit may
    /// have been applied in part.
    pub async fn write_at(&mut self, mut offset: u64, data: &[u8]) -> Result<()> {
        if offset.saturating_add(data.len() as u64) > FILE_BYTES_MAX {
            return Err(Reason::FileTooLarge.at(&self.path));
        }
        for part in data.chunks(self.options.dirty_bytes_max.max(GROUP_BYTES) as usize) {
            let end = offset + part.len() as u64;
            self.prepare_change(offset..end).await?;
            let part = Extent::Inline(Bytes::copy_from_slice(part));
            self.dirty.put(offset, part);
            (self.has_changes, offset) = (true, end);
        }
        Ok(())
    }

    /// Writes at the end of the file as this handle sees it. To add to a file that others change
    /// too, use [`Client::append_bytes`]. Fails like [`write_at`](FileHandle::write_at).
    pub async fn append(&mut self, data: &[u8]) -> Result<()> {
        self.write_at(self.size(), data).await
    }

    /// Cuts the file to this size, or extends it with a hole. Fails like
    /// [`write_at`](FileHandle::write_at).
    pub async fn truncate(&mut self, size: u64) -> Result<()> {
        if size > FILE_BYTES_MAX {
            return Err(Reason::FileTooLarge.at(&self.path));
        }
        self.prepare_change(size..size).await?;
        self.has_changes |= size != self.size();
        self.dirty.resize(size);
        Ok(())
    }

    /// Discards uncommitted changes, and waits briefly until the cluster has released what the
    /// handle holds. Dropping the handle does the same in the background.
    pub async fn close(self) {
        release(self.base, self.spool).await;
    }

    /// Spills unless these bytes fit in memory, and loads the groups that their ends would cut.
    async fn prepare_change(&mut self, bytes: Range<u64>) -> Result<()> {
        let prepared = async {
            let needed = self.dirty.memory_bytes() + (bytes.end - bytes.start);
            if needed > self.options.dirty_bytes_max {
                self.spill(&self.path.clone()).await?;
            }
            for offset in [bytes.start, bytes.end] {
                if let Some(group) = self.group_cut_by(offset).await? {
                    let data = self.read(group.clone()).await?;
                    self.dirty.put(group.start, Extent::Inline(data));
                }
            }
            Ok(())
        };
        prepared.await.map_err(|e: Error| e.at(&self.path))
    }

    async fn group_cut_by(&self, offset: u64) -> Result<Option<Range<u64>>> {
        if offset >= self.size() {
            return Ok(None);
        }
        let (bytes, extent) = match self.dirty.spans(offset..offset + 1).remove(0) {
            Span::Dirty(bytes, extent) => (bytes, extent),
            Span::Base(_) => {
                let placed = self.base().version.extent_at(offset).await?;
                (placed.bytes, placed.extent.extent())
            }
        };
        Ok(extent.chunk().and_then(|_| cut_group(bytes, offset)))
    }

    /// Stores the dirty bytes in the spool. They leave memory only once the shard refers to them.
    /// If there is no spool yet, reserves one under `path`.
    pub(super) async fn spill(&mut self, path: &DfsPath) -> Result<()> {
        let runs = self.dirty.coalesce();
        if runs.is_empty() {
            return Ok(());
        }
        let options = self.put_options();
        let spool = match &mut self.spool {
            Some(spool) => spool,
            none => none.insert(Spool::reserve(&self.client, path, options).await?),
        };
        let chunks = spool.store(runs).await?.into_iter();
        let extents = chunks.map(|(offset, range)| (offset, Extent::Chunk(range)));
        self.dirty.spilled(extents);
        Ok(())
    }

    async fn read(&self, bytes: Range<u64>) -> Result<Bytes> {
        let mut parts = Vec::new();
        for span in self.dirty.spans(bytes.clone()) {
            match span {
                Span::Base(bytes) => parts.extend(self.base().read(bytes, Purpose::Read).await?),
                Span::Dirty(covered, extent) => {
                    let start = bytes.start.max(covered.start) - covered.start;
                    let end = bytes.end.min(covered.end) - covered.start;
                    parts.push(match extent {
                        Extent::Hole(_) => vec![0; (end - start) as usize].into(),
                        Extent::Inline(data) => data.slice(start as usize..end as usize),
                        Extent::Chunk(range) => self.read_spilled(range, start..end).await?,
                    });
                }
            }
        }
        Ok(match parts.len() {
            1 => parts.remove(0),
            _ => parts.concat().into(),
        })
    }

    /// Reads these bytes of a spilled extent, counted from its start.
    async fn read_spilled(&self, extent: ChunkRange, bytes: Range<u64>) -> Result<Bytes> {
        let proof = self.proofs(vec![extent]).await?.remove(0);
        let owners = self.client.owners_of(extent.chunk.hash, false).await?;
        let source = ChunkSource {
            range: extent,
            file_offset: 0,
            proof,
            owners: owners.to_vec(),
        };
        let source = source.groups_of(&bytes);
        let fetcher = Fetcher {
            client: &self.client,
            version: None,
            window: &Window::new(source.range.len.into()),
        };
        let groups = fetcher.read(&source, &mut |_| {}).await?;
        Ok(groups.slice(source.position_of(&bytes)))
    }

    /// Returns a fresh proof for each of these spilled ranges.
    pub(super) async fn proofs(&self, ranges: Vec<ChunkRange>) -> Result<Vec<Proof>> {
        match &self.spool {
            Some(spool) => spool.proofs(&ranges).await,
            None => Ok(Vec::new()),
        }
    }

    pub(super) fn base(&self) -> &Reader {
        let base = self.base.as_deref();
        base.expect("without a base, all content is dirty")
    }

    pub(super) fn put_options(&self) -> PutOptions {
        PutOptions {
            ack: self.options.ack,
            ..PutOptions::default()
        }
    }
}

/// Releases what a handle no longer needs.
pub(super) async fn release(base: Option<Arc<Reader>>, spool: Option<Spool>) {
    if let Some(spool) = spool {
        spool.close().await;
    }
    if let Some(base) = base {
        base.version.close().await;
    }
}

impl std::fmt::Debug for FileHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileHandle")
            .field("path", &self.path)
            .field("etag", &self.etag)
            .finish_non_exhaustive()
    }
}
