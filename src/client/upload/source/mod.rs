//! The bytes to be uploaded: in memory, in a local file, in a stream or in a backup. Cuts them into
//! parts.
//!
//! - `part`: what a source yields; `stream`: pipes and the bodies of requests

pub(crate) mod part;
mod stream;

use crate::local::LocalStat;
use crate::transfer::local::{LocalFile, LocalSource};
use crate::transfer::memory::{MemoryShare, ShareMember};
use crate::transfer::restore::{PartStore, RestoreFile};
use crate::upload::attrs::{CopiedAttrs, Fidelity};
use crate::upload::source::part::{Part, PartBytes};
use crate::upload::source::stream::{StreamInput, StreamSource};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::ChunkHash;
use dfs_env::Env;
use futures::stream::BoxStream;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use tokio::io::AsyncRead;

/// The source of an upload's bytes.
pub(crate) enum UploadSource<'a> {
    Memory(Bytes),
    File(Arc<LocalFile>),
    Stream(Box<StreamSource<'a>>),
    /// Each of its parts becomes one chunk.
    Backup(Arc<RestoreFile>, Arc<dyn PartStore>),
}

impl<'a> UploadSource<'a> {
    /// Returns the source for a stream of unknown length. `is_hashed` must be set if
    /// [`identity`](Self::identity) may be called.
    pub(crate) fn pipe(
        reader: impl AsyncRead + Send + Unpin + 'a,
        is_hashed: bool,
    ) -> UploadSource<'a> {
        let input = StreamInput::Pipe(Box::new(reader));
        UploadSource::Stream(Box::new(StreamSource::new(input, None, is_hashed)))
    }

    /// Like [`pipe`](Self::pipe), for the body of a request. It fails unless it has the length that
    /// its sender has `declared`, if any.
    pub(crate) fn body(
        frames: BoxStream<'a, Result<Bytes>>,
        declared: Option<u64>,
        is_hashed: bool,
    ) -> UploadSource<'a> {
        let input = StreamInput::Body(frames);
        UploadSource::Stream(Box::new(StreamSource::new(input, declared, is_hashed)))
    }

    /// Returns the source for an opened local path, and the attributes for its copy. Blocking.
    pub(crate) fn local(
        opened: LocalSource,
        path: &Path,
        fidelity: &Fidelity,
    ) -> Result<(UploadSource<'a>, CopiedAttrs)> {
        let pipe = |file| UploadSource::pipe(tokio::fs::File::from_std(file), true);
        Ok(match opened {
            LocalSource::Regular(file) => {
                let attrs = fidelity.of_open_file(&file)?;
                (UploadSource::File(Arc::new(file)), attrs)
            }
            LocalSource::Unsized(file, meta) => (
                pipe(file),
                fidelity.of_local(path, &LocalStat::of_file(&meta))?,
            ),
            LocalSource::Stream(file) => (pipe(file), fidelity.of_stream()),
        })
    }

    /// Returns the size in bytes; `None` for a stream.
    pub(crate) fn size(&self) -> Option<u64> {
        match self {
            UploadSource::Memory(bytes) => Some(bytes.len() as u64),
            UploadSource::File(file) => Some(file.size()),
            UploadSource::Backup(file, _) => Some(file.size),
            UploadSource::Stream(_) => None,
        }
    }

    /// Returns the size that the sender of a stream has declared, if any.
    pub(crate) fn declared_size(&self) -> Option<u64> {
        match self {
            UploadSource::Stream(stream) => stream.declared,
            UploadSource::Memory(_) | UploadSource::File(_) | UploadSource::Backup(..) => None,
        }
    }

    pub(crate) fn has_holes(&self) -> bool {
        match self {
            UploadSource::File(file) => file.has_holes(),
            UploadSource::Backup(file, _) => file.has_holes(),
            UploadSource::Memory(_) | UploadSource::Stream(_) => false,
        }
    }

    pub(crate) fn is_body(&self) -> bool {
        matches!(self, UploadSource::Stream(stream) if matches!(stream.input, StreamInput::Body(_)))
    }

    /// Returns whether this is a body that has reported an error.
    pub(crate) fn has_failed(&self) -> bool {
        matches!(self, UploadSource::Stream(stream) if stream.has_failed)
    }

    /// Returns the hash of the bytes that were read so far; `None` unless this is a hashed stream.
    pub(crate) fn running_hash(&self) -> Option<ChunkHash> {
        match self {
            UploadSource::Stream(stream) => stream.running_hash(),
            UploadSource::Memory(_) | UploadSource::File(_) | UploadSource::Backup(..) => None,
        }
    }

    /// Returns the entire content if it has no holes and at most `bytes_max` bytes.
    pub(crate) async fn read_if_small(
        &mut self,
        env: &Env,
        bytes_max: u64,
    ) -> Result<Option<Bytes>> {
        if self.size() > Some(bytes_max) || self.has_holes() {
            return Ok(None);
        }
        match self {
            UploadSource::Memory(bytes) => Ok(Some(bytes.clone())),
            UploadSource::File(file) => {
                let file = Arc::clone(file);
                env.run_blocking(move || file.read_all()).await.map(Some)
            }
            UploadSource::Stream(stream) => stream.read_if_small(bytes_max).await,
            // A restore embeds its small files itself, in batches.
            UploadSource::Backup(..) => Ok(None),
        }
    }

    /// Returns the next part once `memory` admits it; `None` if there are no more. `offset` is the end
    /// of the previous part. Only a body has a `member`. After a call has failed or was cancelled,
    /// only [`identity`](Self::identity) may follow.
    pub(crate) async fn next_part(
        &mut self,
        offset: u64,
        chunk_bytes: u64,
        memory: &MemoryShare,
        member: Option<&ShareMember>,
    ) -> Result<Option<Part>> {
        match self {
            UploadSource::Memory(bytes) => {
                let size = bytes.len() as u64;
                Ok(first_span(offset..size, chunk_bytes).map(|span| Part {
                    is_last: span.end == size,
                    bytes: PartBytes::InMemory(bytes.slice(span.start as usize..span.end as usize)),
                    memory: None,
                    span,
                }))
            }
            UploadSource::File(file) => {
                let runs = &file.data.runs;
                let run = runs.get(runs.partition_point(|run| run.end <= offset));
                let span =
                    run.and_then(|run| first_span(run.start.max(offset)..run.end, chunk_bytes));
                let Some(span) = span else {
                    return Ok(None);
                };
                let permit = memory.acquire(span.end - span.start).await;
                Ok(Some(Part {
                    is_last: span.end == runs[runs.len() - 1].end,
                    bytes: PartBytes::InFile(Arc::clone(file), span.clone()),
                    memory: Some(permit),
                    span,
                }))
            }
            UploadSource::Backup(file, store) => {
                let index = file.parts.partition_point(|part| part.span.end <= offset);
                let Some(part) = file.parts.get(index) else {
                    return Ok(None);
                };
                let permit = memory.acquire(part.bytes()).await;
                Ok(Some(Part {
                    is_last: index + 1 == file.parts.len(),
                    bytes: PartBytes::Backup(part.clone(), store.clone()),
                    memory: Some(permit),
                    span: part.span.clone(),
                }))
            }
            UploadSource::Stream(pipe) if member.is_none() => {
                // An idle pipe keeps its permit for any time, which must not block other uploads.
                let window = memory.without_outer_limits();
                pipe.next_part(chunk_bytes, &window, None).await
            }
            UploadSource::Stream(body) => body.next_part(chunk_bytes, memory, member).await,
        }
    }

    /// Fails with `conflict` if a file has changed since it was opened.
    pub(crate) async fn check_unchanged(&mut self, env: &Env) -> Result<()> {
        let UploadSource::File(file) = self else {
            return Ok(());
        };
        let file = Arc::clone(file);
        env.run_blocking(move || file.check_unchanged()).await
    }

    /// Returns a hash that identifies the entire content, however much has been read: its BLAKE3
    /// hash unless it has holes. Reads a stream to its end.
    pub(crate) async fn identity(&mut self, env: &Env) -> Result<ChunkHash> {
        match self {
            UploadSource::Memory(bytes) => Ok(ChunkHash::of(bytes)),
            UploadSource::File(file) => {
                let file = Arc::clone(file);
                env.run_blocking(move || file.hash_without_holes()).await
            }
            UploadSource::Stream(stream) => stream.hash_to_end().await,
            UploadSource::Backup(file, _) => file
                .hash()
                .ok_or_else(|| Error::failed("the file has no hash")),
        }
    }
}

/// Returns the first part of a run of data. Parts end at multiples of `chunk_bytes`, so that filling
/// a hole does not shift the others.
fn first_span(run: Range<u64>, chunk_bytes: u64) -> Option<Range<u64>> {
    let end = run.end.min((run.start + 1).next_multiple_of(chunk_bytes));
    (run.start < end).then_some(run.start..end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::bytes;
    use crate::transfer::memory::MemoryPool;
    use std::os::unix::fs::FileExt;

    /// Returns the offset and length of each part, and which of them are marked as the last.
    async fn parts(source: &mut UploadSource<'_>, chunk_bytes: u64) -> Vec<(u64, u64, bool)> {
        let memory = MemoryPool::default().upload;
        let mut parts = Vec::new();
        let mut offset = 0;
        while let Some(part) = source
            .next_part(offset, chunk_bytes, &memory, None)
            .await
            .unwrap()
        {
            offset = part.span.end;
            parts.push((part.span.start, offset - part.span.start, part.is_last));
        }
        parts
    }

    fn env() -> Env {
        dfs_env::real::env(tokio::runtime::Handle::current())
    }

    #[tokio::test]
    async fn pipe_is_cut_into_full_chunks_and_a_remainder() {
        let data = bytes(500_000, 1);
        let mut source = UploadSource::pipe(&data[..], false);
        assert_eq!(
            source
                .read_if_small(&env(), dfs_core::limits::EMBEDDED_BYTES_MAX)
                .await
                .unwrap(),
            None
        );
        let full = 200_000;
        let rest = (400_000, 100_000, true);
        let expected = [(0, full, false), (200_000, full, false), rest];
        assert_eq!(parts(&mut source, 200_000).await, expected);
    }

    #[tokio::test]
    async fn pipe_is_identified_in_full_from_any_position() {
        let data = bytes(600_000, 1);
        for read in [0, 1, 300_000, 700_000] {
            let mut source = UploadSource::pipe(&data[..], true);
            if read > 0 {
                let memory = MemoryPool::default().upload;
                source.next_part(0, read, &memory, None).await.unwrap();
            }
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
        assert_eq!(
            parts(&mut UploadSource::File(file.into()), MIB).await,
            expected
        );
    }
}
