//! The ordered stream of a range of a version, for a consumer of any speed.
//!
//! A stream fetches as far ahead as its window allows, but only with memory that is free in the pool's
//! `read` share. Without any, it continues with one small piece at a time, so a stalled consumer
//! blocks no other. A stream of an entire file checks the file's hash before it yields the last piece.

use crate::download::cache::Purpose;
use crate::download::file_hash::check_file_hash;
use crate::download::piece::{Piece, PieceSource};
use crate::download::read_ahead::{READ_AHEAD_BYTES_DEFAULT, ReadAhead};
use crate::download::reader::Reader;
use crate::transfer::memory::MemoryPermit;
use crate::version::{OpenVersion, PlacedExtent};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{GROUP_BYTES, KIB, MIB, SMALL_CHUNK_BYTES_MAX};
use dfs_core::types::ChunkHash;
use dfs_env::Env;
use futures::future::{self, BoxFuture, FutureExt};
use futures::stream::{self, BoxStream, StreamExt, TryStreamExt};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use tokio::sync::oneshot;

/// Pieces of one stream in flight, however small, because each may use a QUIC stream. This many
/// groups fill the half window that a read-ahead requests at once.
const PIECES_MAX: usize = 128;
/// The piece that a stream may hold outside the memory pool.
const UNRESERVED_BYTES: u64 = 256 * KIB;
/// The largest piece of a hole. Its list of references to static zeros takes 32 KiB.
const HOLE_BYTES_MAX: u64 = 256 * MIB;

/// The state of one stream.
struct OrderedRead {
    reader: Arc<Reader>,
    purpose: Purpose,
    window: ReadAhead,
    /// All bytes of the stream.
    bytes: Range<u64>,
    /// The bytes that are in no piece yet.
    rest: Range<u64>,
    pending: VecDeque<PendingPiece>,
    /// The memory of the piece that the consumer got last.
    _consumed: Option<MemoryPermit>,
    /// `None`: the stream has no file hash to check.
    file_check: Option<FileCheck>,
}

/// A piece that is being fetched, or waits for the consumer.
struct PendingPiece {
    parts: BoxFuture<'static, Result<Vec<Bytes>>>,
    /// What it takes of the window.
    window_bytes: u64,
    memory: Option<MemoryPermit>,
}

/// The hash that a file must have, and the hasher of the pieces so far.
struct FileCheck {
    expected: ChunkHash,
    hasher: BoxFuture<'static, Result<Box<blake3::Hasher>>>,
}

impl Reader {
    /// Yields the verified bytes of a range in order, and ends after an error. Nothing is fetched
    /// before the stream is polled, and dropping it cancels its fetches.
    pub(crate) fn stream(
        self: Arc<Self>,
        bytes: Range<u64>,
        window: ReadAhead,
    ) -> BoxStream<'static, Result<Bytes>> {
        let read = OrderedRead::new(self, bytes, window, Purpose::Read);
        let pieces = stream::try_unfold(read, |mut read| async move {
            let parts = read.next().await?;
            Ok::<_, Error>(parts.map(|parts| (stream::iter(parts).map(Ok::<_, Error>), read)))
        });
        pieces.try_flatten().boxed()
    }

    /// Returns the verified bytes of a range, in consecutive parts.
    pub(crate) async fn read(self: &Arc<Self>, bytes: Range<u64>) -> Result<Vec<Bytes>> {
        self.read_for(Purpose::Read, bytes).await
    }

    /// Like [`read`](Self::read). The purpose must not be read-ahead, which may end early.
    pub(crate) fn read_for(
        self: &Arc<Self>,
        purpose: Purpose,
        bytes: Range<u64>,
    ) -> BoxFuture<'static, Result<Vec<Bytes>>> {
        debug_assert_ne!(purpose, Purpose::ReadAhead);
        let window = ReadAhead::fixed(READ_AHEAD_BYTES_DEFAULT.max(bytes.end - bytes.start));
        let mut read = OrderedRead::new(self.clone(), bytes, window, purpose);
        Box::pin(async move {
            let mut all = Vec::new();
            while let Some(parts) = read.next().await? {
                all.extend(parts);
            }
            Ok(all)
        })
    }

    /// Records a positional read, and streams what is likely to be read next into the cache. Returns the
    /// purpose of that read. As in Linux, one at the start of the file is taken for sequential.
    pub(crate) fn read_ahead_of(self: &Arc<Self>, read: &Range<u64>) -> Purpose {
        let mut window = self.read_ahead.lock();
        let ahead = window.after(read);
        if read.start > 0 && !window.is_sequential() {
            return Purpose::RandomRead;
        }
        drop(window);
        let bytes = ahead.start..ahead.end.min(self.version.file.size);
        if bytes.is_empty() {
            return Purpose::Read;
        }
        let window = ReadAhead::fixed(ahead.end - ahead.start);
        let mut read = OrderedRead::new(self.clone(), bytes, window, Purpose::ReadAhead);
        // Errors are ignored: the read that needs these bytes fetches them again.
        let fill = async move { while let Ok(Some(_)) = read.next().await {} };
        let next = ahead.end..ahead.end.saturating_add(ahead.end - ahead.start);
        let task = future::join(fill, load_extents(self.version.clone(), next)).map(drop);
        let env = self.version.client.env();
        env.spawn.spawn("read-ahead", task.boxed());
        Purpose::Read
    }

    /// Evicts what a scan has just read, if the file is larger than the cache. The scan then reuses a
    /// few buffers, instead of filling fresh memory with bytes that it would displace itself.
    pub(crate) fn drop_behind(&self, read: Range<u64>) {
        let file = &self.version.file;
        let Some(cache) = &self.cache else {
            return;
        };
        let fits = file.size.saturating_sub(file.hole_bytes()) <= cache.capacity_bytes();
        if fits || !self.read_ahead.lock().is_scanning() {
            return;
        }
        for (bytes, extent) in self.version.cached_extents(read.clone()) {
            if let Some(range) = extent.chunk() {
                let in_chunk = |at: u64| at.saturating_sub(bytes.start) + u64::from(range.offset);
                cache.evict(*range, in_chunk(read.start)..in_chunk(read.end));
            }
        }
    }
}

impl OrderedRead {
    fn new(reader: Arc<Reader>, bytes: Range<u64>, window: ReadAhead, purpose: Purpose) -> Self {
        let file = &reader.version.file;
        // Inline content was checked when the reader was opened.
        let is_checked = bytes == (0..file.size) && file.content.pages().is_some();
        let file_check = file.hash().filter(|_| is_checked).map(FileCheck::new);
        let share_bytes = reader.version.client.memory().read.limit_bytes();
        OrderedRead {
            reader,
            purpose,
            window: window.limited_to(share_bytes),
            rest: bytes.clone(),
            bytes,
            pending: VecDeque::new(),
            _consumed: None,
            file_check,
        }
    }

    /// Returns the parts of the next piece; `None` at the end.
    async fn next(&mut self) -> Result<Option<Vec<Bytes>>> {
        self._consumed = None;
        if self.pending.front_mut().is_some_and(|it| !it.is_ready()) {
            self.window.grow();
        }
        while !self.rest.is_empty() && self.pending.len() < PIECES_MAX {
            let extent = self.reader.version.extent_at(self.rest.start).await?;
            let Some(piece) = self.start_piece(&extent) else {
                break;
            };
            self.pending.push_back(piece);
        }
        let Some(piece) = self.pending.pop_front() else {
            return Ok(None);
        };
        self._consumed = piece.memory;
        let parts = piece.parts.await?;
        if let Some(check) = self.file_check.take() {
            let env = self.reader.version.client.env();
            let check = check.add(env, parts.clone()).await?;
            if self.rest.is_empty() && self.pending.is_empty() {
                check.finish().await?;
            } else {
                self.file_check = Some(check);
            }
        }
        Ok(Some(parts))
    }

    /// Starts to read the next piece, which is in `extent`. `None`: the window or the share is full.
    fn start_piece(&mut self, extent: &PlacedExtent) -> Option<PendingPiece> {
        let version = &self.reader.version;
        let mut piece = Piece::of_stream(extent.clone(), &self.rest, &self.bytes);
        // The chunk's hash verifies a file that consists of one chunk.
        self.file_check
            .take_if(|check| piece.is_file(version.file.size, check.expected));
        if matches!(piece.source, PieceSource::Hole) {
            piece = self.cut(extent, HOLE_BYTES_MAX);
        } else if piece.len() > SMALL_CHUNK_BYTES_MAX {
            // Smaller ones are not cut, because a node may read a small chunk as a whole.
            piece = self.cut(extent, self.window.piece_bytes());
        }
        let is_first = self.pending.is_empty();
        let pending_bytes: u64 = self.pending.iter().map(|it| it.window_bytes).sum();
        if !is_first && pending_bytes + window_bytes_of(&piece) > self.window.window_bytes() {
            return None;
        }
        let memory = self.reserve(&piece);
        if memory.is_none() {
            if !is_first || self.purpose == Purpose::ReadAhead {
                return None;
            }
            piece = self.cut(extent, UNRESERVED_BYTES);
        }
        self.rest.start = piece.bytes.end;
        let window_bytes = window_bytes_of(&piece);
        let mut parts = self.reader.clone().read_piece(piece, self.purpose).boxed();
        // A task receives the piece while the consumer pauses, because a node abandons a stream
        // that is not read. The only piece of a read is awaited at once, and needs no task.
        let is_only = is_first && self.rest.is_empty();
        if window_bytes > 0 && !is_only {
            // Neither does a piece that is in the cache.
            let may_be_cached = self.purpose != Purpose::ReadAhead && self.reader.cache.is_some();
            parts = match may_be_cached.then(|| (&mut parts).now_or_never()) {
                Some(Some(cached)) => future::ready(cached).boxed(),
                _ => in_background(version.client.env(), parts),
            };
        }
        Some(PendingPiece {
            parts,
            window_bytes,
            memory,
        })
    }

    /// Returns the next piece, up to a multiple of `bytes` within its chunk or hole. So pieces end on
    /// verification groups, and no group is fetched twice.
    fn cut(&self, extent: &PlacedExtent, bytes: u64) -> Piece {
        let start = self.rest.start;
        let skipped = extent.stored().chunk().map_or(0, |it| it.offset.into());
        let end = start.saturating_add(bytes - (start - extent.bytes.start + skipped) % bytes);
        Piece::of_stream(
            extent.clone(),
            &(start..end.min(self.rest.end)),
            &self.bytes,
        )
    }

    /// Returns the memory for a piece, if it is free now. Each piece counts as at least one group,
    /// which bounds their number. Filling the cache leaves half of the share to actual reads.
    fn reserve(&self, piece: &Piece) -> Option<MemoryPermit> {
        let share = &self.reader.version.client.memory().read;
        let stats = share.stats();
        if self.purpose == Purpose::ReadAhead && stats.used_bytes >= stats.limit_bytes / 2 {
            return None;
        }
        share.try_acquire(piece.fetched_bytes().max(GROUP_BYTES))
    }
}

impl PendingPiece {
    /// Returns whether the consumer would get this piece without waiting.
    fn is_ready(&mut self) -> bool {
        let Some(parts) = (&mut self.parts).now_or_never() else {
            return false;
        };
        self.parts = future::ready(parts).boxed();
        true
    }
}

impl FileCheck {
    fn new(expected: ChunkHash) -> FileCheck {
        let hasher = future::ok(Box::default()).boxed();
        FileCheck { expected, hasher }
    }

    /// Starts to hash the next piece, which the consumer can use meanwhile.
    async fn add(mut self, env: &Env, parts: Vec<Bytes>) -> Result<FileCheck> {
        let mut hasher = self.hasher.await?;
        let update = move || {
            for part in parts {
                hasher.update(&part);
            }
            Ok(hasher)
        };
        let task_env = env.clone();
        let hashing = async move { task_env.run_blocking(update).await };
        self.hasher = in_background(env, hashing.boxed());
        Ok(self)
    }

    async fn finish(self) -> Result<()> {
        let found = self.hasher.await?.finalize();
        check_file_hash(ChunkHash(*found.as_bytes()), self.expected)
    }
}

/// Fetches the extents of these bytes, so that their read need not wait for one page after another.
async fn load_extents(version: Arc<OpenVersion>, mut bytes: Range<u64>) {
    while bytes.start < bytes.end.min(version.file.size)
        && let Ok(extent) = version.extent_at(bytes.start).await
    {
        bytes.start = extent.bytes.end;
    }
}

fn window_bytes_of(piece: &Piece) -> u64 {
    match piece.source {
        PieceSource::Chunk(_) => piece.len(),
        PieceSource::Hole | PieceSource::Inline(_) => 0,
    }
}

/// Runs `work` in a task, and returns its result. Dropping the returned future cancels the task.
fn in_background<T: Send + 'static>(
    env: &Env,
    work: BoxFuture<'static, Result<T>>,
) -> BoxFuture<'static, Result<T>> {
    let (mut sender, receiver) = oneshot::channel();
    let task = async move {
        let result = tokio::select! {
            biased;
            () = sender.closed() => return,
            result = work => result,
        };
        // The receiver may have been dropped just now.
        let _ = sender.send(result);
    };
    env.spawn.spawn("read", task.boxed());
    let stopped = |_| Err(Error::unavailable("the client is stopping"));
    receiver
        .map(move |sent| sent.unwrap_or_else(stopped))
        .boxed()
}
