//! Uploads the body of a gateway's request, within the budget that all such uploads share.

use crate::client::Client;
use crate::error::is_transient;
use crate::rpc::change::Change;
use crate::state::budget::Share;
use crate::transfer::progress::NoProgress;
use crate::transfer::report::PutReport;
use crate::transfer::tree_hash::PIECE_BYTES;
use crate::upload::body::{BodyChunk, BodyReader};
use crate::upload::chunk::HeldChunk;
use crate::upload::commit::{ContentSummary, PendingWrite};
use crate::upload::options::PutOptions;
use crate::upload::replay::Attempt;
use crate::upload::reservation::Upload;
use crate::upload::source::Source;
use crate::upload::stage::Stager;
use crate::upload::stream::Streamed;
use crate::upload::target::WriteTarget;
use crate::upload::writer::Writer;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, DfsPath, Extent, UploadId};
use dfs_env::Env;
use dfs_proto::{Data, Op, OpOutput, Proof};
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream};
use futures::{FutureExt, Stream, StreamExt, TryStreamExt};
use tokio::sync::SemaphorePermit;

/// Chunks of one body that are being received, sent or staged.
const CHUNKS_AHEAD_MAX: usize = 4;

/// A chunk that is stored. Unless it is the last, it is staged, and its memory is free again.
struct Stored<'a> {
    len: u64,
    sent_bytes: u64,
    reused_bytes: u64,
    last: Option<(HeldChunk, SemaphorePermit<'a>)>,
}

impl Client {
    /// Like [`put_reader`](Self::put_reader), for a server that receives many streams at once: all
    /// of them, also those of other access keys, share one budget of memory. `size` is the length
    /// that the sender has declared, if any.
    ///
    /// # Errors
    /// As for [`put_bytes`](Self::put_bytes). The error of `body`, or `usage` if its length differs
    /// from `size`; nothing is committed then.
    pub async fn put_stream(
        &self,
        body: impl Stream<Item = Result<Bytes>> + Send + Unpin,
        size: Option<u64>,
        to: &DfsPath,
        options: &PutOptions,
    ) -> Result<PutReport> {
        let writer = Writer::new(self, options, &NoProgress);
        let target = writer.replacing(to, writer.fidelity.of_stream());
        let mut body = BodyReader::new(body, size);
        let small = body.read_if_small(self.core.embedded_bytes_max).await;
        let done = match small.map_err(|error| error.at(to))? {
            Some(bytes) => writer.put(&target, Source::Memory(bytes)).boxed().await,
            None => writer.put_large_body(&target, &mut body).boxed().await,
        };
        done.map_err(|error| error.at(to))
    }

    /// Stores a body for `path`, and executes the operation that `commit` makes of its data and its
    /// hash. `commit` is called only after the body has ended without an error, and may still reject
    /// it. A small body is embedded in that operation; for a large one, `reserve` starts an upload.
    pub(crate) async fn commit_body(
        &self,
        path: &DfsPath,
        reserve: impl FnOnce(UploadId) -> Op + Send,
        mut body: BodyReader<'_>,
        commit: impl FnOnce(Data, Option<ChunkHash>) -> Result<Op> + Send,
    ) -> Result<OpOutput> {
        let small = body.read_if_small(self.core.embedded_bytes_max).await;
        if let Some(bytes) = small.map_err(|error| error.at(path))? {
            let hash = body.hasher.is_some().then(|| ChunkHash::of(&bytes));
            let op = commit(bytes.into(), hash).map_err(|error| error.at(path))?;
            return self.change_shared(op).await;
        }
        let large = async move {
            let options = PutOptions::default();
            let writer = Writer::new(self, &options, &NoProgress);
            let upload = Upload::reserve_by(&writer, path, reserve).await?;
            let streamed = upload.store_body(&mut body).await?;
            let op = match commit(streamed.data, streamed.summary.hash) {
                Ok(op) => op,
                Err(error) => {
                    drop(streamed.last);
                    upload.abort().await;
                    return Err(error);
                }
            };
            let (held, _memory) = streamed.last.unzip();
            let mut held = Vec::from_iter(held);
            upload.commit_by_path(op, Vec::new(), &mut held).await
        };
        // Boxed to keep this future small: most bodies are embedded.
        large.boxed().await.map_err(|error| error.at(path))
    }
}

impl Writer<'_> {
    /// Like [`put`](Self::put), for a body that is too large to be embedded.
    async fn put_large_body(
        &self,
        target: &WriteTarget,
        body: &mut BodyReader<'_>,
    ) -> Result<PutReport> {
        let write = async {
            let precondition = self.client.precondition(target).await?;
            let upload = Upload::reserve(self, &target.path, precondition).await?;
            let streamed = upload.store_body(body).await?;
            let (hash, (held, memory)) = (streamed.summary.hash, streamed.last.unzip());
            let content = target.body(streamed.data, hash);
            let write = PendingWrite {
                digest: hash.map_or(0, |hash| target.digest(&hash)),
                summary: streamed.summary,
                upload: Some(Box::new(upload)),
                held: held.into_iter().collect(),
                _memory: memory,
                ..PendingWrite::new(target.clone(), precondition, content)
            };
            self.commit(write).await
        };
        let attempt = self.attempt(target, write).await?;
        match attempt {
            Attempt::Done(report) => Ok(report),
            Attempt::Repeated(reply) => {
                let hash = body.hash_to_end().await?;
                self.replay(target, reply, target.digest(&hash), Some(hash))
            }
        }
    }
}

impl<'a> Upload<'a> {
    /// Executes an operation that consumes the upload and names it by path. It refers either to the
    /// chunks of other files, with these `proofs`, or to those that are `held`.
    pub(super) async fn commit_by_path(
        &self,
        op: Op,
        proofs: Vec<Proof>,
        held: &mut [HeldChunk],
    ) -> Result<OpOutput> {
        let client = self.writer.client;
        let send = |held: Vec<Proof>| {
            let change = Change {
                proofs: [&proofs[..], &held[..]].concat(),
                ..Change::new(vec![op.clone()])
            };
            async move { client.send(&change).await?.into_single() }
        };
        Ok(self.run(self.refer_to(held, send)).await?.1)
    }

    /// Stores all of `body`, and returns the data that a write needs to take it over.
    async fn store_body(&self, body: &mut BodyReader<'_>) -> Result<Streamed<'a>> {
        let client: &'a Client = self.writer.client;
        let share = client.core.budget.join(client.core.allowance.as_ref());
        let stager = Stager::default();
        let (mut summary, mut last) = (ContentSummary::default(), None);
        let work = async {
            let mut chunks = self.store_chunks(body, &share, &stager);
            while let Some(stored) = chunks.try_next().await? {
                summary.size += stored.len;
                summary.sent_bytes += stored.sent_bytes;
                summary.reused_bytes += stored.reused_bytes;
                last = last.take().or(stored.last);
            }
            Ok(())
        };
        if let Err(error) = self.run(work).await {
            // `run` keeps the reservation after a transient failure, which a body may report too.
            if body.has_failed && is_transient(&error) {
                self.abort().await;
            }
            return Err(error);
        }
        let hasher = body.hasher.as_ref();
        summary.hash = hasher.map(|hasher| ChunkHash(*hasher.finalize().as_bytes()));
        let extent = last.as_ref().map(|(chunk, _)| Extent::Chunk(chunk.range));
        let staged_size = summary.size - extent.as_ref().map_or(0, Extent::bytes);
        Ok(Streamed {
            data: Data {
                staged: Some(self.staged(staged_size, 0)),
                extents: extent.into_iter().collect(),
            },
            summary,
            last,
        })
    }

    /// Yields the stored chunks in any order.
    fn store_chunks<'t>(
        &'t self,
        body: &'t mut BodyReader<'_>,
        share: &'t Share<'a>,
        stager: &'t Stager,
    ) -> BoxStream<'t, Result<Stored<'a>>> {
        let env = &self.writer.client.core.env;
        let hashed = stream::try_unfold(body, move |body| async move {
            // If this is cancelled, the hasher is lost together with the bytes that it lacks.
            let hasher = body.hasher.take();
            let Some(chunk) = body.next_chunk(share, self.chunk_bytes).await? else {
                body.hasher = hasher;
                return Ok(None);
            };
            let (hash, hasher) = hash_chunk(env, chunk.bytes.clone(), hasher).await;
            body.hasher = hasher;
            Ok(Some(((hash, chunk), body)))
        });
        let stored =
            hashed.map_ok(move |(hash, chunk)| self.store_chunk(hash, chunk, share, stager));
        stored.try_buffer_unordered(CHUNKS_AHEAD_MAX).boxed()
    }

    /// Boxed, because the compiler cannot otherwise prove that the stream is `Send`.
    fn store_chunk<'t>(
        &'t self,
        hash: ChunkHash,
        chunk: BodyChunk<'a>,
        share: &'t Share<'a>,
        stager: &'t Stager,
    ) -> BoxFuture<'t, Result<Stored<'a>>> {
        let BodyChunk {
            offset,
            bytes,
            is_last,
            memory,
        } = chunk;
        let store = async move {
            let len = bytes.len() as u64;
            let sending = share.admit_send().await;
            let mut held = self.store(hash, bytes, is_last && offset == 0).await?;
            drop(sending);
            if is_last {
                // The commit counts its bytes, because it may send them again.
                return Ok(Stored {
                    len,
                    sent_bytes: 0,
                    reused_bytes: 0,
                    last: Some((held, memory)),
                });
            }
            let stage = |proofs: Vec<Proof>| stager.stage(self, offset, proofs[0]);
            self.refer_to(std::slice::from_mut(&mut held), stage)
                .await?;
            Ok(Stored {
                len,
                sent_bytes: held.sent_bytes(),
                reused_bytes: held.reused_bytes(),
                last: None,
            })
        };
        store.boxed()
    }
}

/// Returns the hash of a chunk, and adds the chunk to the hash of its file, if that is wanted. The
/// chunks have different sizes, so they are not subtrees of the file's hash.
async fn hash_chunk(
    env: &Env,
    bytes: Bytes,
    mut file: Option<Box<blake3::Hasher>>,
) -> (ChunkHash, Option<Box<blake3::Hasher>>) {
    let hash = move || {
        let own = match &mut file {
            None => blake3::hash(&bytes),
            Some(file) if file.count() == 0 => file.update(&bytes).finalize(),
            Some(file) => {
                let mut own = blake3::Hasher::new();
                for piece in bytes.chunks(PIECE_BYTES) {
                    own.update(piece);
                    file.update(piece);
                }
                own.finalize()
            }
        };
        (ChunkHash(*own.as_bytes()), file)
    };
    env.run_blocking(hash).await
}
