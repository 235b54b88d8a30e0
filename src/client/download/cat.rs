//! Streams a file to a writer in order, prefetching extents within the window.

use crate::client::Client;
use crate::download::fetch::Fetcher;
use crate::download::file_hash::check_file_hash;
use crate::download::options::GetOptions;
use crate::download::piece::{Piece, Source};
use crate::transfer::progress::Progress;
use crate::transfer::report::GetReport;
use crate::version::OpenVersion;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::KIB;
use dfs_core::types::{ChunkHash, Content, DfsPath, Special};
use dfs_env::Env;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use std::collections::VecDeque;
use std::ops::Range;
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// What a hole is written from.
static ZEROS: [u8; 256 << 10] = [0; 256 << 10];

/// The writer, and the hash of what it has been given.
struct Output<'a> {
    to: &'a mut (dyn AsyncWrite + Send + Unpin),
    env: &'a Env,
    progress: &'a dyn Progress,
    /// `None`: there is no file hash to check.
    hasher: Option<Box<blake3::Hasher>>,
}

impl Client {
    /// Writes a remote file, or a range of it, to `to` in order, then flushes `to`. Holes are
    /// written as zeros. Each chunk is verified before it is written. Memory is bounded by the
    /// window. The read finishes whatever happens to the file's name, however long `to` takes.
    ///
    /// # Errors
    /// `usage` for a range outside the file; `conflict` if it is no regular file, or the version
    /// has expired; `corrupt` if no node has an intact copy of a chunk, or, after the last byte, if
    /// an entire file does not match its hash. Some bytes may have been written before any error.
    pub async fn cat(
        &self,
        path: &DfsPath,
        to: &mut (dyn AsyncWrite + Send + Unpin),
        options: &GetOptions,
        progress: &dyn Progress,
    ) -> Result<GetReport> {
        let version = self.open_source(path, options).await?;
        ensure_readable(&version)?;
        let bytes = options.bytes_of(version.file.size);
        let bytes = bytes.map_err(|e| e.at(path))?;
        let mut report = version.report(bytes.end - bytes.start);
        progress.expect(1, report.size);
        version.expect_to_read(report.size);
        let mut output = Output {
            to,
            env: &self.core.env,
            progress,
            hasher: None,
        };
        let written = match version.inline_content().await? {
            Some(content) => {
                let content = content.slice(bytes.start as usize..bytes.end as usize);
                options.window().throttle(report.size).await;
                progress.advance(report.size);
                output.write(content).await.map(|()| report.size)
            }
            None => write_pieces(&version, bytes, &mut output, options).await,
        };
        version.close().await;
        report.fetched_bytes = written.map_err(|e| e.at(path))?;
        output.to.flush().await.map_err(output_error)?;
        progress.got(&report);
        Ok(report)
    }
}

/// Rejects a link or special file, and says what it is.
fn ensure_readable(version: &OpenVersion) -> Result<()> {
    version.ensure_regular().map_err(|error| {
        let Content::Special(Special::Symlink(target)) = &version.file.content else {
            return error;
        };
        let target = String::from_utf8_lossy(target);
        let message = format!("it is a symbolic link to {target:?} (not a regular file)");
        Error { message, ..error }.hint("use -L to follow it")
    })
}

/// Returns the number of bytes that were not in holes.
async fn write_pieces(
    version: &OpenVersion,
    bytes: Range<u64>,
    output: &mut Output<'_>,
    options: &GetOptions,
) -> Result<u64> {
    let (size, progress, window) = (version.file.size, output.progress, &options.window());
    let expected = version.file.hash().filter(|_| bytes == (0..size));
    output.hasher = expected.map(|_| Box::default());
    let fetcher = Fetcher {
        client: &version.client,
        version: Some(version),
        window,
    };
    let concurrency = version.concurrency(window);
    // A piece holds at least this share of the window from its request until it is written.
    let share = options.window_bytes / concurrency as u64 / KIB * KIB;
    let mut pieces = (version.pieces(bytes))
        .then(|piece| async move {
            let bytes = piece.as_ref().map_or(0, Piece::fetched_bytes);
            (piece, window.acquire(bytes.max(share).max(1)).await)
        })
        .map(|(piece, permit)| read(fetcher, piece, progress).map(move |read| (read, permit)))
        .buffered(concurrency)
        .boxed();
    // Pieces that arrived while another was being written; bounded by the window.
    let mut ready = VecDeque::new();
    let mut fetched_bytes = 0;
    loop {
        let next = match ready.pop_front() {
            None => pieces.next().await,
            next => next,
        };
        let Some((read, _permit)) = next else { break };
        let (piece, data) = read?;
        if expected.is_some_and(|hash| piece.is_file(size, hash)) {
            output.hasher = None;
        }
        fetched_bytes += data.as_ref().map_or(0, |_| piece.len());
        let write = output.write_or_fill(data, piece.len());
        tokio::pin!(write);
        // Keep receiving: the consumer may pause for a long time, and a node abandons a stream that
        // is not read.
        loop {
            tokio::select! {
                biased;
                written = &mut write => break written?,
                Some(more) = pieces.next() => ready.push_back(more),
            }
        }
    }
    if let Some((hasher, expected)) = output.hasher.take().zip(expected) {
        check_file_hash(ChunkHash(*hasher.finalize().as_bytes()), expected)?;
    }
    Ok(fetched_bytes)
}

/// Returns a piece with its verified bytes; none for a hole.
fn read<'a>(
    fetcher: Fetcher<'a>,
    piece: Result<Piece>,
    progress: &'a dyn Progress,
) -> BoxFuture<'a, Result<(Piece, Option<Bytes>)>> {
    async move {
        let piece = piece?;
        let mut unreported = piece.len();
        let mut on_progress = |bytes: u64| {
            progress.advance(bytes.min(unreported));
            unreported = unreported.saturating_sub(bytes);
        };
        let data = match &piece.source {
            Source::Hole => None,
            Source::Inline(data) => {
                on_progress(piece.len());
                Some(data.clone())
            }
            Source::Chunk(source) => {
                let groups = fetcher.read(source, &mut on_progress).await?;
                Some(groups.slice(source.position_of(&piece.bytes)))
            }
        };
        Ok((piece, data))
    }
    .boxed()
}

impl Output<'_> {
    /// Writes `data`, or else `len` zeros.
    async fn write_or_fill(&mut self, data: Option<Bytes>, mut len: u64) -> Result<()> {
        if let Some(data) = data {
            return self.write(data).await;
        }
        while len > 0 {
            let zeros = &ZEROS[..len.min(ZEROS.len() as u64) as usize];
            self.write(Bytes::from_static(zeros)).await?;
            self.progress.advance(zeros.len() as u64);
            len -= zeros.len() as u64;
        }
        Ok(())
    }

    /// Writes `data` and hashes it meanwhile.
    async fn write(&mut self, data: Bytes) -> Result<()> {
        let (hasher, hashed, env) = (self.hasher.take(), data.clone(), self.env);
        let hash = async move {
            let mut hasher = hasher?;
            let update = move || {
                hasher.update(&hashed);
                hasher
            };
            Some(env.run_blocking(update).await)
        };
        let (hasher, written) = tokio::join!(hash, self.to.write_all(&data));
        self.hasher = hasher;
        written.map_err(output_error)
    }
}

fn output_error(source: std::io::Error) -> Error {
    Error::failed(format!("cannot write the output ({source})"))
}
