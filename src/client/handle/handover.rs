//! Passes handles to another process of the same user, with their uncommitted changes.
//!
//! Only bytes that are in memory are copied. The new process takes over the tickets and pins of the
//! versions, and the uploads of spilled bytes. Handles can share those, so they are saved once for all
//! handles, and named by their index. Both processes must have the same clock.

use crate::client::Client;
use crate::download::reader::Reader;
use crate::handle::buffer::Buffer;
use crate::handle::content::{Content, DirtyBytes};
use crate::handle::file::FileHandle;
use crate::handle::mapping::StalePages;
use crate::handle::options::HandleOptions;
use crate::handle::pieces::{Piece, Pieces};
use crate::handle::place::Spilled;
use crate::handle::source::ContentSource;
use crate::handle::version::Version;
use crate::upload::pipeline::spool::{SavedSpool, Spool};
use crate::version::{OpenVersion, SavedVersion};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ChunkRange, DfsPath, ETag, FileId, FileInfo};
use dfs_proto::{AttrChanges, RequestedRole};
use futures::future::BoxFuture;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// A [`FileHandle`] on its way to another process. The fields are those of the handle.
#[derive(Serialize, Deserialize)]
pub struct SavedHandle {
    path: DfsPath,
    parent: Option<FileId>,
    version: Option<usize>,
    info: Option<FileInfo>,
    content: SavedContent,
    attrs: AttrChanges,
    role: Option<RequestedRole>,
    is_in_doubt: bool,
    own: Option<(ETag, Duration)>,
    has_foreign_changes: bool,
    stale_pages: Option<Vec<Vec<SavedPiece>>>,
}

/// What the saved handles refer to.
#[derive(Serialize, Deserialize)]
pub struct SavedSources {
    /// Each with its reader, if it was resolved.
    versions: Vec<(ETag, Option<usize>)>,
    readers: Vec<SavedVersion>,
    spools: Vec<SavedSpool>,
}

/// The fields are those of [`Content`].
#[derive(Serialize, Deserialize)]
struct SavedContent {
    base: Vec<SavedPiece>,
    base_size: u64,
    kept: u64,
    dirty: Vec<SavedPiece>,
    mapped: Vec<Range<u64>>,
    size: u64,
    extended_to: u64,
    appended_from: Option<u64>,
    is_truncated: bool,
    is_replaced: bool,
}

/// The `len` bytes of a source from `at` on, which are at `offset` in the file.
#[derive(Serialize, Deserialize)]
struct SavedPiece {
    offset: u64,
    source: SavedSource,
    at: u64,
    len: u64,
}

#[derive(Serialize, Deserialize)]
enum SavedSource {
    Hole,
    /// Exactly the bytes of the piece, in consecutive parts.
    Memory(Vec<Bytes>),
    /// A spool, and the chunks of one buffer in it.
    Spilled(usize, Vec<ChunkRange>),
    Version(usize),
}

/// Saved bytes beyond those of the buffers in memory: copies within a file, and the overflow file.
const EXTRA_BYTES_MAX: u64 = 64 << 20;

/// Saves handles. Once another process has restored them, this one must neither use nor drop them.
#[derive(Default)]
pub struct HandleSaver {
    versions: Indexed<Version>,
    spools: Indexed<Spool>,
    /// The bytes of buffers that it has copied, and their limit.
    copied_bytes: u64,
    copied_bytes_max: u64,
}

/// Restores handles. Until [`finish`](HandleRestorer::finish), the other process may still go on with them,
/// so dropping this or a handle releases no pin and aborts no upload.
pub struct HandleRestorer {
    client: Client,
    options: HandleOptions,
    saved_versions: Vec<(ETag, Option<usize>)>,
    /// Each is made for the first handle that has it. Only resolved ones are shared, which need no path.
    versions: HashMap<usize, Arc<Version>>,
    readers: Vec<Arc<Reader>>,
    spools: Vec<Arc<Spool>>,
}

/// Objects in the order in which they were first seen.
struct Indexed<T> {
    items: Vec<Arc<T>>,
    by_address: HashMap<usize, usize>,
}

impl HandleSaver {
    /// Saves a handle, and changes nothing.
    ///
    /// # Errors
    /// `unavailable` while the outcome of its commit is not known; `failed` if the handles so far would take
    /// much more memory than they do.
    pub fn save<'a>(&'a mut self, handle: &'a FileHandle) -> BoxFuture<'a, Result<SavedHandle>> {
        let FileHandle {
            path,
            place: _,
            options,
            parent,
            version,
            info,
            content,
            filling: _,
            candidates: _,
            attrs,
            role,
            in_flight,
            is_in_doubt,
            own,
            has_foreign_changes,
            stale_pages,
        } = handle;
        self.copied_bytes_max = 2 * options.dirty.used_bytes() + EXTRA_BYTES_MAX;
        Box::pin(async move {
            if in_flight.is_some() {
                return Err(Error::unavailable("the outcome of its commit is not known").at(path));
            }
            let mut moves = Vec::new();
            for earlier in stale_pages.iter().flat_map(|stale| &stale.0) {
                moves.push(self.pieces(earlier).await?);
            }
            Ok(SavedHandle {
                path: DfsPath::clone(path),
                parent: *parent,
                version: version.as_ref().map(|it| self.versions.index_of(it)),
                info: info.clone(),
                content: self.content(content).await?,
                attrs: attrs.clone(),
                role: *role,
                is_in_doubt: *is_in_doubt,
                own: *own,
                has_foreign_changes: *has_foreign_changes,
                stale_pages: stale_pages.is_some().then_some(moves),
            })
        })
    }

    /// Returns what the saved handles refer to.
    pub async fn finish(self) -> SavedSources {
        let mut readers = Indexed::default();
        let mut save_version = |version: &Arc<Version>| {
            let reader = version.resolved();
            (version.etag, reader.map(|it| readers.index_of(&it)))
        };
        let mut saved = SavedSources {
            versions: Vec::from_iter(self.versions.items.iter().map(&mut save_version)),
            readers: Vec::new(),
            spools: Vec::from_iter(self.spools.items.iter().map(|spool| spool.save())),
        };
        for reader in readers.items {
            saved.readers.push(reader.version.save().await);
        }
        saved
    }

    async fn content(&mut self, content: &Content) -> Result<SavedContent> {
        let Content {
            base,
            base_size,
            kept,
            dirty,
            dirty_bytes: _,
            mapped,
            size,
            extended_to,
            appended_from,
            is_truncated,
            is_replaced,
        } = content;
        Ok(SavedContent {
            base: self.pieces(base).await?,
            base_size: *base_size,
            kept: *kept,
            dirty: self.pieces(dirty).await?,
            mapped: mapped.ranges(),
            size: *size,
            extended_to: *extended_to,
            appended_from: *appended_from,
            is_truncated: *is_truncated,
            is_replaced: *is_replaced,
        })
    }

    async fn pieces(&mut self, pieces: &Pieces<ContentSource>) -> Result<Vec<SavedPiece>> {
        let mut saved = Vec::new();
        for (offset, Piece { source, at, len }) in Vec::from_iter(pieces.iter()) {
            let source = match source {
                ContentSource::Hole => SavedSource::Hole,
                ContentSource::Version(it) => SavedSource::Version(self.versions.index_of(it)),
                ContentSource::Buffer(buffer) => match buffer.spilled() {
                    Some(it) => {
                        SavedSource::Spilled(self.spools.index_of(&it.spool), it.chunks.clone())
                    }
                    None => {
                        self.copied_bytes += *len;
                        if self.copied_bytes > self.copied_bytes_max {
                            return Err(Error::failed(
                                "the open files have too many unsaved bytes",
                            )
                            .hint("close them, or make room in their quotas"));
                        }
                        SavedSource::Memory(buffer.read(*at, *len).await?)
                    }
                },
            };
            saved.push(SavedPiece {
                offset,
                source,
                at: *at,
                len: *len,
            });
        }
        Ok(saved)
    }
}

impl HandleRestorer {
    /// Takes over the versions and uploads. The handles will have these options.
    pub fn new(client: &Client, options: &HandleOptions, saved: SavedSources) -> Result<Self> {
        let mut restorer = HandleRestorer {
            client: client.clone(),
            options: options.clone(),
            saved_versions: saved.versions,
            versions: HashMap::new(),
            readers: Vec::new(),
            spools: Vec::new(),
        };
        for version in saved.readers {
            let version = OpenVersion::restore(client, version)?;
            restorer.readers.push(options.open_reader(version)?);
        }
        let any = client.files().create(&DfsPath::root(), options);
        for spool in saved.spools {
            let spool = Spool::restore(spool, &any.place.spools);
            restorer.spools.push(Arc::new(spool));
        }
        Ok(restorer)
    }

    /// Returns a handle with the same content and changes. Fails like [`FileHandle::write_at`].
    pub fn restore(&mut self, saved: SavedHandle) -> BoxFuture<'_, Result<FileHandle>> {
        Box::pin(async move {
            let mut handle = self.client.files().create(&saved.path, &self.options);
            let version = saved.version.map(|index| self.version(&handle, index));
            handle.version = version.transpose()?;
            if let Some(moves) = saved.stale_pages {
                let mut stale = StalePages::default();
                for earlier in moves {
                    stale.push(self.pieces(&mut handle, earlier).await?);
                }
                handle.stale_pages = Some(stale);
            }
            handle.content = self.content(&mut handle, saved.content).await?;
            Ok(FileHandle {
                parent: saved.parent,
                info: saved.info,
                attrs: saved.attrs,
                role: saved.role,
                is_in_doubt: saved.is_in_doubt,
                own: saved.own,
                has_foreign_changes: saved.has_foreign_changes,
                ..handle
            })
        })
    }

    /// Leaves the versions and uploads to the handles, once the other process has given them up.
    pub fn finish(mut self) {
        self.readers.clear();
        self.spools.clear();
    }

    async fn content(&mut self, handle: &mut FileHandle, saved: SavedContent) -> Result<Content> {
        let base = self.pieces(handle, saved.base).await?;
        // As after a commit, the changes get buffers of their own.
        handle.filling.end();
        let dirty = self.pieces(handle, saved.dirty).await?;
        let mut content = Content {
            base,
            base_size: saved.base_size,
            kept: saved.kept,
            dirty_bytes: DirtyBytes::of(&dirty),
            dirty,
            mapped: Pieces::default(),
            size: saved.size,
            extended_to: saved.extended_to,
            appended_from: saved.appended_from,
            is_truncated: saved.is_truncated,
            is_replaced: saved.is_replaced,
        };
        for bytes in saved.mapped {
            content.mark_mapped(bytes.start, bytes.end.saturating_sub(bytes.start));
        }
        Ok(content)
    }

    async fn pieces(
        &mut self,
        handle: &mut FileHandle,
        saved: Vec<SavedPiece>,
    ) -> Result<Pieces<ContentSource>> {
        let mut pieces = Pieces::default();
        for piece in saved {
            let SavedPiece {
                mut offset,
                at,
                len,
                ..
            } = piece;
            let source = match piece.source {
                SavedSource::Hole => ContentSource::Hole,
                SavedSource::Version(index) => ContentSource::Version(self.version(handle, index)?),
                SavedSource::Spilled(index, chunks) => {
                    let spool = item(&self.spools, index)?;
                    let buffer = Buffer::of(handle.place.clone(), Spilled { spool, chunks });
                    ContentSource::Buffer(Arc::new(buffer))
                }
                SavedSource::Memory(parts) => {
                    for part in parts {
                        pieces.put_all(offset, handle.buffer(&part).await?);
                        offset += part.len() as u64;
                    }
                    continue;
                }
            };
            pieces.put(offset, Piece { source, at, len });
        }
        Ok(pieces)
    }

    fn version(&mut self, handle: &FileHandle, index: usize) -> Result<Arc<Version>> {
        let (etag, reader) = item(&self.saved_versions, index)?;
        let reader = reader.map(|index| item(&self.readers, index)).transpose()?;
        let new = || Version::new(etag, &handle.place, &self.options, reader);
        Ok(self.versions.entry(index).or_insert_with(new).clone())
    }
}

impl Drop for HandleRestorer {
    fn drop(&mut self) {
        self.readers.drain(..).for_each(std::mem::forget);
        self.spools.drain(..).for_each(std::mem::forget);
    }
}

impl<T> Indexed<T> {
    fn index_of(&mut self, item: &Arc<T>) -> usize {
        let known = self.by_address.entry(Arc::as_ptr(item).addr());
        *known.or_insert_with(|| {
            self.items.push(item.clone());
            self.items.len() - 1
        })
    }
}

impl<T> Default for Indexed<T> {
    fn default() -> Self {
        Indexed {
            items: Vec::new(),
            by_address: HashMap::new(),
        }
    }
}

fn item<T: Clone>(items: &[T], index: usize) -> Result<T> {
    let missing = || Error::corrupt("a saved file handle refers to a missing source");
    items.get(index).cloned().ok_or_else(missing)
}
