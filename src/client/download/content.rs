//! Fetches the extents of a version into a part file, and verifies the result.
//!
//! Hashing takes much of a download's CPU time. So if the chunks are subtrees of the file's BLAKE3
//! tree, each is hashed only as that: a matching file hash verifies every byte and its position.
//! Only after a mismatch is each chunk checked against its own hash, and fetched again if it fails.
//! Its owners then verify their copies, which they did not do for the first request.

use crate::download::fetch::Fetcher;
use crate::download::file_hash::{UnorderedFileHasher, check_file_hash};
use crate::download::piece::{ChunkSource, Piece, PieceSource};
use crate::download::request::have_owners_verify;
use crate::download::sink::{FileSink, Region};
use crate::local::PartFile;
use crate::transfer::memory::MemoryShare;
use crate::transfer::pacer::Pacer;
use crate::transfer::progress::Progress;
use crate::transfer::tree_hash::{is_subtree_size, subtree_hasher};
use crate::version::OpenVersion;
use blake3::hazmat::{ChainingValue, HasherExt};
use dfs_core::error::{Reason, Result};
use dfs_core::types::ChunkHash;
use dfs_env::Env;
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;

/// The download of a range of one version.
pub(super) struct ContentDownload<'a> {
    pub(super) version: &'a OpenVersion,
    pub(super) bytes: Range<u64>,
    pub(super) part: &'a Arc<PartFile>,
    pub(super) pacer: &'a Pacer,
    pub(super) memory: &'a MemoryShare,
    pub(super) progress: &'a dyn Progress,
}

/// Where the bytes of a download came from. Holes count as neither.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Transferred {
    pub(super) fetched_bytes: u64,
    pub(super) kept_bytes: u64,
}

/// One pass over the extents.
#[derive(Clone, Copy)]
enum Pass {
    /// Fetches what no earlier run has written. Chunks of `subtree_bytes` are hashed as subtrees.
    First { subtree_bytes: Option<u64> },
    /// Verifies what is in the part file, and fetches what does not match.
    Repair,
}

/// A piece that is in the part file.
struct Written {
    /// The number of the extent, counted from the first that is downloaded.
    index: u64,
    piece: Piece,
    was_kept: bool,
    subtree: Option<ChainingValue>,
}

/// The result of a pass.
#[derive(Default)]
struct Outcome {
    transferred: Transferred,
    /// The file's hash, if it follows from those of the pieces.
    hash: Option<ChunkHash>,
}

impl ContentDownload<'_> {
    /// Fetches and verifies the range. Discards the part file if no later run can finish it.
    pub(super) async fn run(&self) -> Result<Transferred> {
        let error = match self.fetch_and_hash().await {
            Ok(Outcome { transferred, hash }) => match hash.zip(self.expected_hash()) {
                Some((found, expected)) => match check_file_hash(found, expected) {
                    Ok(()) => return Ok(transferred),
                    Err(mismatch) => mismatch,
                },
                None => return Ok(transferred),
            },
            Err(error) if error.is(Reason::VersionExpired) => error,
            Err(error) => return Err(error),
        };
        let part = self.part.clone();
        self.env().run_blocking(move || part.discard()).await;
        Err(error)
    }

    /// Returns an outcome with a hash whenever one is expected.
    async fn fetch_and_hash(&self) -> Result<Outcome> {
        let subtree_bytes = self.subtree_bytes().await?;
        let first = self.run_pass(Pass::First { subtree_bytes }).await?;
        if subtree_bytes.is_none() || first.hash == self.expected_hash() {
            return Ok(first);
        }
        tracing::debug!(path = %self.version.path, "file hash mismatch; verifying each chunk");
        let hash = self.run_pass(Pass::Repair).await?.hash;
        Ok(Outcome { hash, ..first })
    }

    /// Returns the hash that the part file must have.
    fn expected_hash(&self) -> Option<ChunkHash> {
        let file = &self.version.file;
        file.hash().filter(|_| self.bytes == (0..file.size))
    }

    /// Returns the length of the first extent, if a file cut at multiples of it consists of
    /// several subtrees that its hash verifies.
    async fn subtree_bytes(&self) -> Result<Option<u64>> {
        if self.expected_hash().is_none() || self.bytes.is_empty() {
            return Ok(None);
        }
        let bytes = self.version.extent_at(0).await?.bytes.end;
        Ok((is_subtree_size(bytes) && bytes < self.bytes.end).then_some(bytes))
    }

    async fn run_pass(&self, pass: Pass) -> Result<Outcome> {
        let size = self.version.file.size;
        let expected = self.expected_hash();
        let mut written = (self.version.pieces(self.bytes.clone()).enumerate())
            .map(|(index, piece)| self.write_piece(index as u64, piece, pass))
            .buffer_unordered(
                self.pacer
                    .chunk_concurrency(self.version.mean_chunk_bytes()),
            )
            .boxed();
        let mut outcome = Outcome::default();
        // `None` once a piece is not a subtree.
        let mut tree = Some(UnorderedFileHasher::default());
        while let Some(done) = written.try_next().await? {
            match (&done.piece.source, done.was_kept) {
                (PieceSource::Hole, _) => {}
                (_, true) => outcome.transferred.kept_bytes += done.piece.len(),
                (_, false) => outcome.transferred.fetched_bytes += done.piece.len(),
            }
            match (&mut tree, done.subtree) {
                (Some(tree), Some(subtree)) => tree.add(done.index, subtree),
                _ => tree = None,
            }
            outcome.hash = expected.filter(|hash| done.piece.is_file(size, *hash));
        }
        if expected.is_some() && outcome.hash.is_none() {
            let part = self.part.clone();
            outcome.hash = Some(match tree {
                Some(tree) => tree.finish(),
                None => self.env().run_blocking(move || part.hash()).await?,
            });
        }
        Ok(outcome)
    }

    /// Boxed, because the compiler cannot otherwise prove that the stream is `Send`.
    fn write_piece(
        &self,
        index: u64,
        piece: Result<Piece>,
        pass: Pass,
    ) -> BoxFuture<'_, Result<Written>> {
        async move {
            let mut written = Written {
                index,
                piece: piece?,
                was_kept: false,
                subtree: None,
            };
            match written.piece.source.clone() {
                PieceSource::Chunk(source) => self.write_chunk(&mut written, &source, pass).await?,
                PieceSource::Inline(data) => {
                    let file = self.part.file.clone();
                    let offset = self.local_offset(&written);
                    let write = move || file.write_all_at(&data, offset);
                    let result = self.env().run_blocking(write).await;
                    result.map_err(|e| self.part.file.write_error(e))?;
                    self.advance(pass, written.piece.len());
                }
                PieceSource::Hole => self.advance(pass, written.piece.len()),
            }
            Ok(written)
        }
        .boxed()
    }

    async fn write_chunk(
        &self,
        written: &mut Written,
        source: &ChunkSource,
        pass: Pass,
    ) -> Result<()> {
        let _permit = self.memory.acquire(source.range.len.into()).await;
        let subtree_offset = self.subtree_offset(&written.piece, pass);
        if self.keep(written, source, pass).await {
            self.advance(pass, written.piece.len());
            return Ok(());
        }
        if matches!(pass, Pass::Repair) && source.range.is_entire() {
            Box::pin(have_owners_verify(&self.version.client, self.pacer, source)).await;
        }
        let region = Region {
            file: self.part.file.clone(),
            wanted: source.position_of(&written.piece.bytes),
            offset: self.local_offset(written),
        };
        let mut sink = FileSink::new(region, subtree_offset);
        let fetcher = Fetcher::of(self.version, self.pacer);
        let mut on_progress = written
            .piece
            .limit_progress(|bytes| self.advance(pass, bytes));
        fetcher.fetch(source, &mut sink, &mut on_progress).await?;
        written.subtree = sink.subtree();
        if self.part.is_resumable() {
            let part = self.part.clone();
            let index = written.index;
            self.env().run_blocking(move || part.mark(index)).await?;
        }
        Ok(())
    }

    /// Returns true if the part file already has the chunk. Part of a chunk cannot be verified
    /// without its outboard, so it is always fetched.
    async fn keep(&self, written: &mut Written, source: &ChunkSource, pass: Pass) -> bool {
        let is_repair = matches!(pass, Pass::Repair);
        if !source.range.is_entire() || !(is_repair || self.part.is_resumed()) {
            return false;
        }
        let part = self.part.clone();
        let index = written.index;
        let range = source.range;
        let offset = self.local_offset(written);
        let subtree_offset = self.subtree_offset(&written.piece, pass);
        let verify = move || {
            (is_repair || part.is_marked(index)).then_some(())?;
            let mut bytes = vec![0; range.len as usize];
            part.file.read_exact_at(&mut bytes, offset).ok()?;
            let subtree = |offset| subtree_hasher(offset).update(&bytes).finalize_non_root();
            (ChunkHash::of(&bytes) == range.chunk.hash).then(|| subtree_offset.map(subtree))
        };
        let kept = self.env().run_blocking(verify).await;
        written.was_kept = kept.is_some();
        written.subtree = kept.flatten();
        written.was_kept
    }

    /// Returns the offset of a piece if this pass hashes it as a subtree of the file.
    fn subtree_offset(&self, piece: &Piece, pass: Pass) -> Option<u64> {
        let Pass::First { subtree_bytes } = pass else {
            return None;
        };
        let start = piece.bytes.start;
        let bytes = subtree_bytes?;
        let end = start.saturating_add(bytes).min(self.bytes.end);
        (start.is_multiple_of(bytes) && piece.bytes.end == end).then_some(start)
    }

    fn local_offset(&self, written: &Written) -> u64 {
        written.piece.bytes.start - self.bytes.start
    }

    fn advance(&self, pass: Pass, bytes: u64) {
        if matches!(pass, Pass::First { .. }) {
            self.progress.advance(bytes);
        }
    }

    fn env(&self) -> &Env {
        self.version.client.env()
    }
}
