//! Opens a version of a file, and streams ranges of it to a consumer of any speed.
//!
//! A stream fetches ahead only as far as its consumer has proved to need, and only with memory that
//! is free in the shared budget. Without any, it goes on with one small piece at a time. So a stalled
//! consumer blocks no other.

use crate::client::Client;
use crate::download::fetch::Fetcher;
use crate::download::piece::{Piece, Source};
use crate::transfer::window::Window;
use crate::version::OpenVersion;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{KIB, MIB, PACK_CHUNK_BYTES_MAX};
use dfs_core::types::{DfsPath, FileInfo, FileVersion, ReadLevel, Xattrs};
use futures::future::FutureExt;
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// Pieces of one stream that are being fetched or wait for the consumer.
const PIECES_AHEAD_MAX: usize = 4;
/// The size of a stream's first pieces. It doubles whenever the consumer has to wait for one.
const PIECE_BYTES_MIN: u64 = 512 * KIB;
/// Four such pieces in flight saturate a fast network.
const PIECE_BYTES_MAX: u64 = 4 * MIB;
/// The piece that a stream may hold outside the budget.
const UNBUDGETED_BYTES: u64 = 256 * KIB;

/// The verified bytes of a range, in order. It ends after an error. Dropping it cancels the read.
pub type ObjectStream = BoxStream<'static, Result<Bytes>>;

/// One version of a file with its attributes. It stays readable for as long as this value or one of
/// its streams lives, even if the file is replaced or removed.
#[derive(Clone)]
pub struct Object {
    pub(super) version: Arc<OpenVersion>,
}

/// The state of one stream.
struct Reader {
    version: Arc<OpenVersion>,
    window: Arc<Window>,
    /// The bytes that no fetch has started for.
    rest: Range<u64>,
    piece_bytes: u64,
    ahead: VecDeque<Fetch>,
    /// The memory of the piece that the consumer got last.
    _consumed: Option<OwnedSemaphorePermit>,
}

/// A piece that a task of its own fetches, because a node abandons a stream that is not read.
struct Fetch {
    bytes: oneshot::Receiver<Result<Bytes>>,
    memory: Option<OwnedSemaphorePermit>,
}

impl Client {
    /// Opens a version (`None`: the current one) of anything but a directory. That takes one request,
    /// which concurrent linearizable calls share, and which also returns inline content.
    ///
    /// # Errors
    /// `not_found`; `denied` without read permission; `conflict` for a directory.
    pub async fn open_object(
        &self,
        path: &DfsPath,
        version: Option<FileVersion>,
        level: ReadLevel,
    ) -> Result<Object> {
        let resolved = self.resolve_shared((path.clone(), version), level).await?;
        let version = OpenVersion::new(self, path, resolved).map_err(|error| error.at(path))?;
        let version = Arc::new(version);
        Ok(Object { version })
    }
}

impl Object {
    /// Returns the path by which the version was opened.
    pub fn path(&self) -> &DfsPath {
        &self.version.path
    }

    /// Returns the attributes of the version.
    pub fn file(&self) -> &FileInfo {
        &self.version.file
    }

    /// Returns the extended attributes of the version.
    pub fn xattrs(&self) -> &Xattrs {
        &self.version.xattrs
    }

    /// Returns a stream of these bytes. Nothing is fetched before it is polled.
    ///
    /// # Errors
    /// `conflict` unless the file is a regular one; `usage` if the range exceeds it. The stream fails
    /// like [`Client::cat`].
    pub fn read(&self, range: Range<u64>) -> Result<ObjectStream> {
        let (version, size) = (self.version.clone(), self.file().size);
        version.ensure_regular()?;
        if range.start > range.end || range.end > size {
            let Range { start, end } = range;
            let why = format!("the range from {start} to {end} is not within its {size} bytes");
            return Err(Error::usage(why).at(self.path()));
        }
        if range.is_empty() {
            return Ok(stream::empty().boxed());
        }
        if version.file.content.pages().is_none() {
            return Ok(read_inline(version, range).into_stream().boxed());
        }
        version.expect_to_read(range.end - range.start);
        let path = version.path.clone();
        let reader = Reader {
            version,
            window: Arc::new(Window::new(PIECES_AHEAD_MAX as u64 * PIECE_BYTES_MAX)),
            rest: range,
            piece_bytes: PIECE_BYTES_MIN,
            ahead: VecDeque::new(),
            _consumed: None,
        };
        let pieces = stream::try_unfold(reader, |reader| reader.next().boxed());
        Ok(pieces.map_err(move |error| error.at(&path)).boxed())
    }
}

impl std::fmt::Debug for Object {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut object = f.debug_struct("Object");
        object.field("path", self.path()).finish_non_exhaustive()
    }
}

async fn read_inline(version: Arc<OpenVersion>, range: Range<u64>) -> Result<Bytes> {
    let content = version.inline_content().await?;
    let content = content.filter(|content| content.len() as u64 == version.file.size);
    let corrupt = || Error::corrupt("its content does not match its size").at(&version.path);
    let content = content.ok_or_else(corrupt)?;
    Ok(content.slice(range.start as usize..range.end as usize))
}

impl Reader {
    async fn next(mut self) -> Result<Option<(Bytes, Reader)>> {
        self._consumed = None;
        let is_behind = |fetch: &Fetch| fetch.bytes.is_empty();
        if self.ahead.front().is_some_and(is_behind) {
            self.piece_bytes = PIECE_BYTES_MAX.min(2 * self.piece_bytes);
        }
        while !self.rest.is_empty() && self.ahead.len() < PIECES_AHEAD_MAX {
            let Some(fetch) = self.start_fetch().await? else {
                break;
            };
            self.ahead.push_back(fetch);
        }
        let Some(Fetch { bytes, memory }) = self.ahead.pop_front() else {
            return Ok(None);
        };
        let stopped = |_| Error::unavailable("the client is stopping");
        let bytes = bytes.await.map_err(stopped)??;
        self._consumed = memory;
        Ok(Some((bytes, self)))
    }

    /// Starts to fetch the next piece. `None`: there is no memory for it, and the stream has others.
    async fn start_fetch(&mut self) -> Result<Option<Fetch>> {
        let (start, core) = (self.rest.start, &self.version.client.core);
        let extent = self.version.extent_at(start).await?;
        let (base, limit) = (extent.bytes.start, extent.bytes.end.min(self.rest.end));
        // Pieces end on verification groups, so that none is fetched twice.
        let end_of = |bytes: u64| limit.min(start - (start - base) % bytes + bytes);
        // A node reads a packed chunk as a whole, so one request for it is cheapest.
        let end = match limit - start <= PACK_CHUNK_BYTES_MAX {
            true => limit,
            false => end_of(self.piece_bytes),
        };
        let (end, memory) = match core.budget.try_read_ahead(end - start) {
            Some(memory) => (end, Some(memory)),
            None if self.ahead.is_empty() => (end_of(UNBUDGETED_BYTES), None),
            None => return Ok(None),
        };
        let piece = Piece::new(extent, &(start..end));
        let (version, window) = (self.version.clone(), self.window.clone());
        let (mut sender, bytes) = oneshot::channel();
        let task = async move {
            let fetched = tokio::select! {
                biased;
                () = sender.closed() => return,
                fetched = fetch(&version, &window, piece) => fetched,
            };
            // The stream may have been dropped just now.
            let _ = sender.send(fetched);
        };
        core.env.spawn.spawn("read ahead", Box::pin(task));
        self.rest.start = end;
        Ok(Some(Fetch { bytes, memory }))
    }
}

async fn fetch(version: &OpenVersion, window: &Window, piece: Piece) -> Result<Bytes> {
    match &piece.source {
        Source::Hole => Ok(vec![0; piece.len() as usize].into()),
        Source::Inline(bytes) => Ok(bytes.clone()),
        Source::Chunk(source) => {
            let fetcher = Fetcher {
                client: &version.client,
                version: Some(version),
                window,
            };
            let groups = fetcher.read(source, &mut |_| {}).await?;
            Ok(groups.slice(source.position_of(&piece.bytes)))
        }
    }
}
