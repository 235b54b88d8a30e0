//! The file handle: opening, its attributes, and reading.

use crate::api::error::lacks_permission;
use crate::client::Files;
use crate::download::reader::Reader;
use crate::handle::compaction::Candidates;
use crate::handle::content::Content;
use crate::handle::dirty::Filling;
use crate::handle::in_flight::InFlight;
use crate::handle::mapping::StalePages;
use crate::handle::options::HandleOptions;
use crate::handle::place::Place;
use crate::handle::slice::FileSlice;
use crate::handle::source::ContentSource;
use crate::handle::version::Version;
use crate::upload::pipeline::spool::SpoolOptions;
use crate::upload::pipeline::uploader::Uploader;
use crate::version::OpenVersion;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{DfsPath, ETag, FileId, FileInfo, Generation};
use dfs_proto::{AttrChanges, RequestedRole};
use futures::future::BoxFuture;
use std::sync::Arc;
use std::time::Duration;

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
/// let mut file = client.files().open(&path, &HandleOptions::default()).await?;
/// let header = file.read_at(0, 512).await?;
/// file.write_at(1 << 30, &header).await?;
/// println!("the new version is {}", file.commit().await?);
/// file.close().await;
/// # Ok(())
/// # }
/// ```
pub struct FileHandle {
    /// The path of `place`. Slices share it.
    pub(super) path: Arc<DfsPath>,
    pub(super) place: Arc<Place>,
    pub(super) options: HandleOptions,
    /// The directory in which a commit may create the file; `None`: whichever has the path.
    pub(super) parent: Option<FileId>,
    /// The base, which a commit replaces; `None`: the file must not exist.
    pub(super) version: Option<Arc<Version>>,
    /// The attributes of the base, if they are known.
    pub(super) info: Option<FileInfo>,
    pub(super) content: Content,
    pub(super) filling: Filling,
    pub(super) candidates: Candidates,
    /// The attributes that the next commit changes.
    pub(super) attrs: AttrChanges,
    /// The role of its commits; `None`: the client's.
    pub(super) role: Option<RequestedRole>,
    /// A commit whose outcome the handle has not seen yet.
    pub(super) in_flight: Option<InFlight>,
    /// The changes may have been committed, and there is no way to find out.
    pub(super) is_in_doubt: bool,
    /// The last version that the handle has committed, and when it last kept such a version, by the
    /// client's clock.
    pub(super) own: Option<(ETag, Duration)>,
    pub(super) has_foreign_changes: bool,
    /// `None` unless the file may have a writable mapping.
    pub(super) stale_pages: Option<StalePages>,
}

impl<'a> Files<'a> {
    /// Opens a regular file. Links are not followed; see [`Fs::follow_links`](crate::Fs::follow_links). Concurrent calls
    /// share a request.
    ///
    /// # Errors
    /// `not_found` if there is no such file or version; `conflict` if it is no regular file.
    pub fn open(
        self,
        path: &'a DfsPath,
        options: &'a HandleOptions,
    ) -> BoxFuture<'a, Result<FileHandle>> {
        Box::pin(async move {
            let wanted = (path.clone(), options.version);
            let resolved = self.rpc.resolve_shared(wanted, options.level).await?;
            let version = OpenVersion::new(self.client, path, resolved).map_err(|e| e.at(path))?;
            let reader = options.open_reader(version)?;
            let mut handle = self.create(path, options);
            handle.start_at(reader.version.file.clone(), Some(reader));
            Ok(handle)
        })
    }

    /// Opens the version of a regular file that a stat has returned. Sends no request until the
    /// stored content is needed, so a user without read permission can append to it or replace it.
    #[doc(hidden)]
    pub fn open_known(self, path: &DfsPath, file: FileInfo, options: &HandleOptions) -> FileHandle {
        let mut handle = self.create(path, options);
        handle.start_at(file, None);
        handle
    }

    /// Returns the handle of a new, empty file. Sends no request: the first commit creates the
    /// file, and fails with `exists` if the name is taken by then.
    pub fn create(self, path: &DfsPath, options: &HandleOptions) -> FileHandle {
        let uploader = Uploader {
            client: self.client.clone(),
            ack: options.ack,
            pacer: options.dirty.pacer(),
            memory: self.client.memory().upload.clone(),
            policies: Arc::default(),
        };
        let spools = SpoolOptions::new(uploader, options.posix);
        FileHandle {
            path: Arc::new(path.clone()),
            place: Place::new(self.client, path, spools, options.cache.clone()),
            options: options.clone(),
            parent: None,
            version: None,
            info: None,
            content: Content::default(),
            filling: Filling::default(),
            candidates: Candidates::default(),
            attrs: AttrChanges::default(),
            role: None,
            in_flight: None,
            is_in_doubt: false,
            own: None,
            has_foreign_changes: false,
            stale_pages: None,
        }
    }
}

impl FileHandle {
    fn start_at(&mut self, file: FileInfo, reader: Option<Arc<Reader>>) {
        let version = Version::new(file.etag(), &self.place, &self.options, reader);
        self.content = Content::of(&version, file.size);
        self.version = Some(version);
        self.info = Some(file);
    }

    /// Returns the path to which the handle commits.
    pub fn path(&self) -> &DfsPath {
        &self.path
    }

    /// Tells the handle that its file has been renamed. A commit still changes only its file.
    pub fn set_path(&mut self, path: DfsPath) {
        if *self.path != path {
            // The open buffer cannot tell the slices of the old path from none.
            self.filling.end();
            self.place.set_path(path.clone());
            self.path = Arc::new(path);
        }
    }

    /// Lets a commit create a file only in this directory; it fails with `Reason::StalePath` if
    /// another has the path. Only with [`HandleOptions::posix`].
    pub fn set_parent(&mut self, dir: FileId) {
        self.parent = Some(dir);
    }

    /// Returns the size in bytes, including uncommitted changes.
    pub fn size(&self) -> u64 {
        self.content.size()
    }

    /// Returns how many of those bytes are in holes. While there are uncommitted changes it may
    /// return fewer, but never more.
    pub fn hole_bytes(&self) -> u64 {
        let of_base = self.info.as_ref().map_or(0, FileInfo::hole_bytes);
        self.content.hole_bytes_min(of_base)
    }

    /// Returns the version that was opened or last committed; `None` for a file not yet created.
    pub fn etag(&self) -> Option<ETag> {
        self.version.as_ref().map(|version| version.etag)
    }

    /// Returns the attributes of that version, if the handle knows them. With
    /// [`HandleOptions::posix`] it always does, but after a commit they lack the hash and the
    /// location of the content.
    pub fn info(&self) -> Option<&FileInfo> {
        self.info.as_ref()
    }

    /// Returns the generation of the base, if the handle knows its attributes.
    pub fn generation(&self) -> Option<Generation> {
        self.info.as_ref().map(FileInfo::generation)
    }

    /// Tells the handle the attributes of its file after a change that it has not sent itself. Its
    /// content, size and generation stay as they are.
    pub fn attrs_changed(&mut self, file: &FileInfo) {
        let Some(own) = self
            .info
            .as_mut()
            .filter(|own| own.attrs.id == file.attrs.id)
        else {
            return;
        };
        let generation = own.generation();
        own.attrs.clone_from(&file.attrs);
        own.attrs.extensions.set(&generation);
        if own.etag() == file.etag() {
            own.attr_changes = file.attr_changes;
        }
    }

    /// Returns whether there is anything to commit.
    pub fn is_dirty(&self) -> bool {
        self.version.is_none() || self.content.is_changed() || self.attrs != AttrChanges::default()
    }

    /// Returns the ranges with uncommitted changes, in order.
    pub fn dirty_ranges(&self) -> Vec<std::ops::Range<u64>> {
        self.content.dirty_ranges()
    }

    /// Returns how many of the first bytes of the version no truncation has removed.
    pub fn kept_bytes(&self) -> u64 {
        self.content.kept()
    }

    /// Returns whether any of these bytes may have to be fetched.
    pub fn needs_cluster(&self, bytes: std::ops::Range<u64>) -> bool {
        let mut pieces = self.content.pieces(bytes).into_iter();
        pieces.any(|piece| match piece.source {
            ContentSource::Hole => false,
            ContentSource::Buffer(buffer) => buffer.spilled().is_some(),
            ContentSource::Version(_) => true,
        })
    }

    /// Returns why the cluster has refused written bytes, for as long as they are in the
    /// [overflow file](crate::DirtyBuffers::with_overflow). Further writes would only fill that.
    pub fn refusal(&self) -> Option<Error> {
        let mut refusal = self.place.refusal.lock();
        refusal.as_ref()?;
        let buffers = self.content.dirty_buffers();
        if buffers.iter().any(|buffer| buffer.is_local()) {
            return refusal.clone();
        }
        // Otherwise they are committed, or still on their way to that file.
        refusal.take().filter(|_| !buffers.is_empty())
    }

    /// Returns whether [`replace`](FileHandle::replace) is the only change of the content.
    pub fn is_only_replaced(&self) -> bool {
        self.content.is_replaced() && self.size() == 0
    }

    /// Returns whether the content has taken in another writer's changes since the last call.
    pub fn take_foreign_changes(&mut self) -> bool {
        std::mem::take(&mut self.has_foreign_changes)
    }

    /// Returns a snapshot of `len` bytes from `offset` on; of fewer only at the end of the file.
    pub fn slice(&self, offset: u64, len: u64) -> FileSlice {
        let end = self.size().min(offset.saturating_add(len));
        FileSlice {
            pieces: self.content.pieces(offset..end),
            path: self.path.clone(),
        }
    }

    /// Returns `len` bytes from `offset` on; fewer only at the end of the file. Holes are zeros.
    ///
    /// # Errors
    /// `corrupt` if no node has an intact copy; `conflict` with `Reason::VersionExpired` if the
    /// version was dropped before the handle could pin it, or with `Reason::StalePath` if it had
    /// not been resolved yet and the file is not at the handle's path.
    pub async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes> {
        self.slice(offset, len as u64).read().await
    }

    /// Returns the first offset from `offset` on that is not in a hole, as `SEEK_DATA` does. `None`:
    /// there is none before the end. Fails like [`read_at`](FileHandle::read_at).
    pub async fn seek_data(&self, offset: u64) -> Result<Option<u64>> {
        let found = self.seek(offset, false).await?;
        Ok((found < self.size()).then_some(found))
    }

    /// Returns the first offset from `offset` on that is in a hole or at the end, as `SEEK_HOLE`
    /// does. `None`: `offset` is not before the end. Fails like [`read_at`](FileHandle::read_at).
    pub async fn seek_hole(&self, offset: u64) -> Result<Option<u64>> {
        let found = self.seek(offset, true).await?;
        Ok((offset < self.size()).then_some(found))
    }

    async fn seek(&self, mut offset: u64, wants_hole: bool) -> Result<u64> {
        while offset < self.size() {
            let piece = self.content.first_piece(offset..self.size());
            let found = piece.starts_with_hole().await;
            match found.map_err(|error| error.at(&self.path))? {
                (is_hole, _) if is_hole == wants_hole => break,
                (_, len) => offset += len,
            }
        }
        Ok(offset)
    }

    /// Makes the content independent of the file's name, so that it stays readable after the file
    /// is removed or replaced. Most handles are so already, and send no request. Fails like
    /// [`read_at`](FileHandle::read_at).
    pub async fn pin(&self) -> Result<()> {
        for version in self.content.base_versions() {
            match version.reader().await {
                // Such a handle cannot read in any case.
                Err(error) if lacks_permission(&error) => {}
                resolved => drop(resolved?),
            }
        }
        Ok(())
    }

    /// Discards uncommitted changes, and waits briefly until the cluster has released what the
    /// handle holds. Dropping the handle does the same in the background.
    pub async fn close(self) {
        let reader = self.version.as_ref().and_then(|version| version.resolved());
        let spools = self.place.spools.clone();
        drop(self);
        spools.wait_until_closed().await;
        // Slices and copies may still read it.
        if let Some(reader) = reader.and_then(Arc::into_inner) {
            reader.version.close().await;
        }
    }
}

impl std::fmt::Debug for FileHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FileHandle")
            .field("path", &self.path)
            .field("etag", &self.etag())
            .finish_non_exhaustive()
    }
}
