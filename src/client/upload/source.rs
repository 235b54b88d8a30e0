//! The bytes to be uploaded: in memory, in a local file or in a pipe. Cuts them into chunks.

use crate::local::LocalStat;
use crate::transfer::buffers::BufferPool;
use crate::transfer::local::{LocalFile, LocalSource};
use crate::transfer::tree_hash::{PIECE_BYTES, PartHash, PartHasher};
use crate::upload::attrs::{CopiedAttrs, Fidelity};
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Error, Result};
use dfs_core::types::ChunkHash;
use dfs_env::Env;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use tokio::io::{AsyncRead, AsyncReadExt};

/// Minimum growth of a pipe's buffer. The buffer grows as bytes arrive, so a short pipe needs
/// little memory.
const PIPE_GROWTH_BYTES: usize = 256 << 10;
/// In-memory chunks up to this size are hashed inline, because a hop to the blocking pool would
/// cost as much.
const HASH_INLINE_BYTES_MAX: usize = 256 << 10;

/// The source of an upload's bytes.
pub(crate) enum Source<'a> {
    Memory(Bytes),
    File(Arc<LocalFile>),
    Pipe(Pipe<'a>),
}

impl<'a> Source<'a> {
    /// Returns the source for a stream of unknown length. `is_hashed` must be set if
    /// [`identity`](Self::identity) may be called.
    pub(super) fn pipe(reader: impl AsyncRead + Send + Unpin + 'a, is_hashed: bool) -> Source<'a> {
        Source::Pipe(Pipe {
            reader: Box::new(reader),
            peeked: Bytes::new(),
            hasher: is_hashed.then(Box::default),
            has_ended: false,
        })
    }

    /// Returns the source for an opened local path, and the attributes for its copy. Blocking.
    pub(crate) fn local(
        opened: LocalSource,
        path: &Path,
        fidelity: &Fidelity,
    ) -> Result<(Source<'a>, CopiedAttrs)> {
        let pipe = |file| Source::pipe(tokio::fs::File::from_std(file), true);
        Ok(match opened {
            LocalSource::Regular(file) => {
                let attrs = fidelity.of_open_file(&file)?;
                (Source::File(Arc::new(file)), attrs)
            }
            LocalSource::Unsized(file, meta) => (
                pipe(file),
                fidelity.of_local(path, &LocalStat::of_file(&meta))?,
            ),
            LocalSource::Stream(file) => (pipe(file), fidelity.of_stream()),
        })
    }

    /// Returns the size in bytes; `None` for a pipe.
    pub(crate) fn size(&self) -> Option<u64> {
        match self {
            Source::Memory(bytes) => Some(bytes.len() as u64),
            Source::File(file) => Some(file.size()),
            Source::Pipe(_) => None,
        }
    }

    pub(super) fn has_holes(&self) -> bool {
        matches!(self, Source::File(file) if file.has_holes())
    }

    /// Returns the entire content if it has no holes and at most `bytes_max` bytes.
    pub(super) async fn read_if_small(
        &mut self,
        env: &Env,
        bytes_max: u64,
    ) -> Result<Option<Bytes>> {
        if self.size() > Some(bytes_max) || self.has_holes() {
            return Ok(None);
        }
        match self {
            Source::Memory(bytes) => Ok(Some(bytes.clone())),
            Source::File(file) => {
                let file = Arc::clone(file);
                env.run_blocking(move || file.read_all()).await.map(Some)
            }
            Source::Pipe(pipe) => {
                let start = pipe.read(bytes_max as usize + 1).await?;
                if start.len() as u64 <= bytes_max {
                    return Ok(Some(start));
                }
                pipe.peeked = start;
                Ok(None)
            }
        }
    }

    /// Returns the bytes of the first chunk at or after `offset`; `None` if there are no more. For a
    /// pipe they are an upper bound. Chunks end at holes and at multiples of `chunk_bytes`, so that
    /// filling a hole does not shift the others.
    pub(super) fn span_at(&self, offset: u64, chunk_bytes: u64) -> Option<Range<u64>> {
        let run = match self {
            Source::Memory(bytes) => 0..bytes.len() as u64,
            Source::File(file) => {
                let runs = &file.data.runs;
                runs.get(runs.partition_point(|run| run.end <= offset))?
                    .clone()
            }
            Source::Pipe(pipe) if pipe.has_ended && pipe.peeked.is_empty() => return None,
            Source::Pipe(_) => 0..u64::MAX,
        };
        let start = run.start.max(offset);
        let end = run.end.min(start - start % chunk_bytes + chunk_bytes);
        (start < end).then_some(start..end)
    }

    /// Takes the chunk of a span from [`span_at`](Self::span_at). `None`: a pipe has ended.
    pub(super) async fn take(&mut self, span: Range<u64>) -> Result<Option<Part>> {
        let (offset, mut len) = (span.start, (span.end - span.start) as usize);
        let content = match self {
            // A slice of something in memory: its offsets fit `usize`.
            Source::Memory(bytes) => {
                PartContent::Read(bytes.slice(offset as usize..).split_to(len))
            }
            Source::File(file) => PartContent::InFile(Arc::clone(file)),
            Source::Pipe(pipe) => {
                let bytes = pipe.read(len).await?;
                len = bytes.len();
                PartContent::Read(bytes)
            }
        };
        Ok((len > 0).then(|| Part {
            offset,
            len,
            is_last: self.span_at(offset + len as u64, 1).is_none(),
            content,
        }))
    }

    /// Fails with `conflict` if a file has changed since it was opened.
    pub(super) async fn check_unchanged(&mut self, env: &Env) -> Result<()> {
        let Source::File(file) = self else {
            return Ok(());
        };
        let file = Arc::clone(file);
        env.run_blocking(move || file.check_unchanged()).await
    }

    /// Returns a hash that identifies the entire content, however much has been read: its BLAKE3
    /// hash unless it has holes. Reads a pipe to its end.
    pub(crate) async fn identity(&mut self, env: &Env) -> Result<ChunkHash> {
        match self {
            Source::Memory(bytes) => Ok(ChunkHash::of(bytes)),
            Source::File(file) => {
                let file = Arc::clone(file);
                env.run_blocking(move || file.hash_without_holes()).await
            }
            Source::Pipe(pipe) => {
                while !pipe.read(PIPE_GROWTH_BYTES).await?.is_empty() {}
                let hasher = pipe
                    .hasher
                    .as_ref()
                    .expect("the pipe was made to be hashed");
                Ok(ChunkHash(*hasher.finalize().as_bytes()))
            }
        }
    }
}

/// The part of a source that becomes one chunk.
pub(super) struct Part {
    pub(super) offset: u64,
    pub(super) len: usize,
    /// It is known that no other part follows.
    pub(super) is_last: bool,
    content: PartContent,
}

enum PartContent {
    InFile(Arc<LocalFile>),
    Read(Bytes),
}

impl Part {
    /// Returns the bytes with their hashes. Hashes each piece of a file while it is in the CPU cache.
    pub(super) async fn load(
        self,
        mut hasher: PartHasher,
        buffers: &Arc<BufferPool>,
        env: &Env,
    ) -> Result<(Bytes, PartHash)> {
        let is_cheap =
            matches!(self.content, PartContent::Read(_)) && self.len <= HASH_INLINE_BYTES_MAX;
        let buffers = Arc::clone(buffers);
        let load = move || {
            let bytes = match self.content {
                PartContent::Read(bytes) => {
                    hasher.update(&bytes);
                    bytes
                }
                PartContent::InFile(file) => buffers.filled(self.len, |out| {
                    let offsets = (self.offset..).step_by(PIECE_BYTES);
                    for (piece, offset) in out.chunks_mut(PIECE_BYTES).zip(offsets) {
                        file.read_exact_at(piece, offset)?;
                        hasher.update(piece);
                    }
                    Ok::<_, Error>(())
                })?,
            };
            Ok((bytes, hasher.finish()))
        };
        match is_cheap {
            true => load(),
            false => env.run_blocking(load).await,
        }
    }
}

/// A stream that can be read only once. It is never read past its first end of file: a FIFO would
/// continue with its next writer, and a terminal with its next line.
pub(crate) struct Pipe<'a> {
    reader: Box<dyn AsyncRead + Send + Unpin + 'a>,
    /// Bytes that were read and put back.
    peeked: Bytes,
    /// Hashes the bytes as they arrive.
    hasher: Option<Box<blake3::Hasher>>,
    has_ended: bool,
}

impl Pipe<'_> {
    /// Reads `len` bytes, or fewer at the end.
    async fn read(&mut self, len: usize) -> Result<Bytes> {
        let peeked = self.peeked.split_to(self.peeked.len().min(len));
        let mut buffer = BytesMut::from(&peeked[..]);
        while buffer.len() < len && !self.has_ended {
            let (filled, missing) = (buffer.len(), len - buffer.len());
            buffer.reserve(missing.min(PIPE_GROWTH_BYTES.max(filled)));
            let mut limited = (&mut self.reader).take(missing as u64);
            let read = limited.read_buf(&mut buffer).await;
            let read = read.map_err(|e| Error::failed(format!("cannot read the input ({e})")))?;
            self.has_ended = read == 0;
            if let Some(hasher) = &mut self.hasher {
                hasher.update(&buffer[filled..]);
            }
        }
        Ok(buffer.freeze())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::bytes;
    use std::os::unix::fs::FileExt;

    /// Returns the offset and length of each part, and which of them are marked as the last.
    async fn parts(source: &mut Source<'_>, chunk_bytes: u64) -> Vec<(u64, usize, bool)> {
        let (mut parts, mut offset) = (Vec::new(), 0);
        while let Some(span) = source.span_at(offset, chunk_bytes)
            && let Some(part) = source.take(span).await.unwrap()
        {
            offset = part.offset + part.len as u64;
            parts.push((part.offset, part.len, part.is_last));
        }
        parts
    }

    fn env() -> Env {
        dfs_env::real::env(tokio::runtime::Handle::current())
    }

    #[tokio::test]
    async fn pipe_is_cut_into_full_chunks_and_a_remainder() {
        let data = bytes(500_000, 1);
        let mut source = Source::pipe(&data[..], false);
        assert_eq!(
            source
                .read_if_small(&env(), dfs_core::limits::EMBEDDED_BYTES_MAX)
                .await
                .unwrap(),
            None
        );
        let (full, rest) = (200_000, (400_000, 100_000, true));
        let expected = [(0, full, false), (200_000, full, false), rest];
        assert_eq!(parts(&mut source, 200_000).await, expected);
    }

    #[tokio::test]
    async fn pipe_is_identified_in_full_from_any_position() {
        let data = bytes(600_000, 1);
        for read in [0, 1, 300_000, 700_000] {
            let mut source = Source::pipe(&data[..], true);
            source.take(0..read).await.unwrap();
            let identity = source.identity(&env()).await.unwrap();
            assert_eq!(identity, ChunkHash::of(&data), "{read}");
        }
    }

    #[tokio::test]
    async fn chunks_of_a_sparse_file_end_at_holes_and_at_multiples_of_the_chunk_size() {
        const MIB: u64 = 1 << 20;
        let file = tempfile::NamedTempFile::new().unwrap();
        file.as_file().set_len(64 * MIB).unwrap();
        let written = file.as_file().write_all_at(&[1; 12_288], 4 * MIB - 4_096);
        written.unwrap();
        let Ok(LocalSource::Regular(file)) = LocalFile::open(file.path()) else {
            panic!("the file is regular");
        };
        let expected = [(4 * MIB - 4_096, 4_096, false), (4 * MIB, 8_192, true)];
        assert_eq!(parts(&mut Source::File(file.into()), MIB).await, expected);
    }
}
