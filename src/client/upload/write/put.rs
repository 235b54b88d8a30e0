//! Uploads or appends to one file, from memory, a local file, a pipe or the body of a request.

use crate::api::error::is_transient;
use crate::api::options::OpIds;
use crate::client::Files;
use crate::transfer::local::LocalFile;
use crate::transfer::progress::{NoProgress, Progress};
use crate::transfer::report::PutReport;
use crate::upload::attrs::CopiedAttrs;
use crate::upload::options::PutOptions;
use crate::upload::pipeline::store::{LOOKUP_BYTES_MIN, LastChunk, StoreOptions};
use crate::upload::source::UploadSource;
use crate::upload::write::commit::PendingWrite;
use crate::upload::write::replay::Attempt;
use crate::upload::write::target::{Placement, WriteTarget};
use crate::upload::write::writer::Writer;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{ChunkId, DfsPath, ETag, Precondition};
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use std::path::Path;
use std::pin::pin;
use tokio::io::AsyncRead;

/// Largest file whose chunk is located and looked up during the reservation, which saves a round trip.
/// It is read and hashed once for that, and again to be sent.
const PREFETCH_BYTES_MAX: u64 = MIB;

/// The content that [`Files::put`] and [`Files::append`] write.
pub enum Input<'a> {
    /// Bytes in memory.
    Bytes(Bytes),
    /// A local file, with its holes; a put also keeps its mode and modification time. A link is
    /// followed. A pipe, a device or a file of unknown size is read to its end. If an earlier put of
    /// the same content was interrupted, only the missing chunks are sent.
    File(&'a Path),
    /// A stream of unknown length, such as standard input. Memory is bounded by the window.
    Reader(&'a mut (dyn AsyncRead + Send + Unpin)),
    /// The body of a request, and the length that its sender has declared, if any. All bodies, also
    /// those of other access keys, share the client's memory for uploads equally.
    Body(BoxStream<'a, Result<Bytes>>, Option<u64>),
}

impl Files<'_> {
    /// Stores `input` as a new version of the file `to`. The version appears atomically.
    ///
    /// # Errors
    /// `exists` or `conflict` if the condition in `options` fails; `usage` if the supplied id was
    /// used for other content; `no_space` if the cluster is full; `unavailable`, with
    /// `may_have_happened` set if the outcome is unknown.
    ///
    /// Nothing is committed if `input` cannot be read. The error is `conflict` if a local file changed
    /// during the upload, and `usage` for a directory or a body that differs from its declared length.
    pub async fn put(
        self,
        input: Input<'_>,
        to: &DfsPath,
        options: &PutOptions,
        progress: &dyn Progress,
    ) -> Result<PutReport> {
        let writer = Writer::new(self.client, options, progress);
        let target = |attrs| writer.replacing(to, attrs);
        writer.put_input(input, target).await
    }

    /// Short for a [`put`](Self::put) of [`Input::Bytes`] that reports no progress.
    pub async fn put_bytes(
        self,
        data: Bytes,
        to: &DfsPath,
        options: &PutOptions,
    ) -> Result<PutReport> {
        self.put(Input::Bytes(data), to, options, &NoProgress).await
    }

    /// Like [`put`](Self::put), for a caller that writes many files at once: those of up to 256 KiB
    /// share requests, always under an automatic id and with the default `ack`.
    #[doc(hidden)]
    pub async fn put_shared(
        self,
        input: Input<'_>,
        to: &DfsPath,
        options: &PutOptions,
    ) -> Result<ETag> {
        let writer = Writer::new(self.client, options, &NoProgress);
        let (mut source, attrs) = writer.open_input(input).await?;
        let target = writer.replacing(to, attrs);
        let small = source.read_if_small(self.client.env(), self.client.embedded_bytes_max());
        let Some(bytes) = small.await? else {
            return Ok(writer.put_single(target, source).await?.etag);
        };
        let precondition = self.precondition(&target).await?;
        let op = PendingWrite::embedded(target, precondition, bytes).op_by_path();
        Ok(self.rpc.change_shared(op).await?.etag)
    }

    /// Adds `input` to the end of the file `to` as a new version, or creates the file. The bytes
    /// appear atomically and exactly once, and concurrent appends never conflict. Up to 256 KiB take
    /// one request.
    ///
    /// # Errors
    /// `conflict` if `to` is not a regular file; otherwise as for [`put`](Self::put).
    pub async fn append(
        self,
        input: Input<'_>,
        to: &DfsPath,
        options: &PutOptions,
        progress: &dyn Progress,
    ) -> Result<PutReport> {
        let writer = Writer::new(self.client, options, progress);
        let target = |_| WriteTarget::new(to, Placement::Append);
        writer.put_input(input, target).await
    }
}

impl Writer<'_> {
    /// Returns the target that replaces `to` under the command's condition.
    pub(crate) fn replacing(&self, to: &DfsPath, attrs: CopiedAttrs) -> WriteTarget {
        WriteTarget {
            attrs,
            requested_mode: self.options.mode,
            ..WriteTarget::new(to, Placement::Replace(self.options.overwrite))
        }
    }

    /// Writes `input` to the target that `target` makes of its attributes.
    async fn put_input(
        &self,
        input: Input<'_>,
        target: impl FnOnce(CopiedAttrs) -> WriteTarget,
    ) -> Result<PutReport> {
        let (source, attrs) = self.open_input(input).await?;
        self.put_single(target(attrs), source).await
    }

    /// Returns the source of `input`, and the attributes for its copy.
    async fn open_input<'s>(&self, input: Input<'s>) -> Result<(UploadSource<'s>, CopiedAttrs)> {
        let source = match input {
            Input::File(local) => return self.open(local).await,
            Input::Bytes(data) => UploadSource::Memory(data),
            Input::Reader(reader) => UploadSource::pipe(reader, self.may_replay()),
            Input::Body(body, size) => UploadSource::body(body, size, self.may_replay()),
        };
        Ok((source, self.fidelity.of_stream()))
    }

    /// Opens a local path that the user has named.
    pub(crate) async fn open(&self, local: &Path) -> Result<(UploadSource<'static>, CopiedAttrs)> {
        let local = local.to_owned();
        let fidelity = self.fidelity;
        let open = move || UploadSource::local(LocalFile::open(&local)?, &local, &fidelity);
        self.client.env().run_blocking(open).await
    }

    /// Returns whether the command may have run before, so that its content must be identified.
    fn may_replay(&self) -> bool {
        matches!(self.options.op, OpIds::Given(_))
    }

    /// Like [`put`](Self::put), for a command that has no other file.
    pub(crate) fn put_single<'s>(
        &'s self,
        target: WriteTarget,
        mut source: UploadSource<'s>,
    ) -> BoxFuture<'s, Result<PutReport>> {
        Box::pin(async move {
            if let Some(size) = source.size() {
                self.progress.expect(1, size);
            }
            // Read a small body before the target's version, so that a slow sender causes no conflict.
            if source.is_body() {
                let client = self.client;
                let small = source
                    .read_if_small(client.env(), client.embedded_bytes_max())
                    .await;
                if let Some(bytes) = small.map_err(|error| error.at(&target.path))? {
                    source = UploadSource::Memory(bytes);
                }
            }
            let report = self.put(&target, source).await?;
            self.progress.put(&report);
            Ok(report)
        })
    }

    /// Writes `source` to `target`, at most once under the command's operation id.
    pub(crate) async fn put(
        &self,
        target: &WriteTarget,
        mut source: UploadSource<'_>,
    ) -> Result<PutReport> {
        // Pinned here, or `attempt` would hold two more copies of this large future.
        let attempt = {
            let write = pin!(async {
                let precondition = self.client.files().precondition(target).await?;
                let prepared =
                    self.prepare_put(target, precondition, &mut source, LastChunk::InCommit);
                self.commit(prepared.await?).await
            });
            self.attempt(target, write).await
        };
        let done = match attempt.map_err(|error| error.at(&target.path))? {
            Attempt::Done(report) => return Ok(report),
            Attempt::Repeated(reply) => {
                let identity = source.identity(self.client.env()).await?;
                let hash = (!source.has_holes()).then_some(identity);
                self.replay(target, reply, target.digest(&identity), hash)
            }
        };
        done.map_err(|error| error.at(&target.path))
    }

    /// Embeds or uploads the content of `source`.
    pub(crate) async fn prepare_put(
        &self,
        target: &WriteTarget,
        precondition: Precondition,
        source: &mut UploadSource<'_>,
        last_chunk: LastChunk,
    ) -> Result<PendingWrite> {
        let client = self.client;
        if let Some(bytes) = source
            .read_if_small(client.env(), client.embedded_bytes_max())
            .await?
        {
            self.uploader.pacer.throttle(bytes.len() as u64).await;
            self.progress.advance(bytes.len() as u64);
            return Ok(PendingWrite::embedded(target.clone(), precondition, bytes));
        }
        // Boxed to keep this future small: most files are embedded.
        let uploaded = Box::pin(self.upload(target, precondition, source, last_chunk)).await;
        if source.is_body() {
            return uploaded;
        }
        uploaded.map_err(with_resume_hint)
    }

    async fn upload(
        &self,
        target: &WriteTarget,
        precondition: Precondition,
        source: &mut UploadSource<'_>,
        last_chunk: LastChunk,
    ) -> Result<PendingWrite> {
        let client = self.client;
        let op = |upload| target.reserve(upload, precondition);
        let reserve = client
            .rpc
            .pool()
            .racing_during(self.uploader.reserve(&target.path, &op));
        let prefetch = self.prefetch(&target.path, precondition, source);
        let (upload, unknown_chunk) = tokio::join!(reserve, prefetch);
        let upload = upload?;
        let options = StoreOptions {
            hashes_content: true,
            last_chunk,
            is_new_file: precondition == Precondition::Absent,
            unknown_chunk,
            progress: self.progress,
            ..StoreOptions::default()
        };
        let content = upload.store(source, options).await?;
        let mut write = PendingWrite::new(target.clone(), precondition, content);
        // A sparse file has no hash. It is read again only if a repetition may need its digest.
        if source.has_holes() && self.options.op != OpIds::Automatic {
            let identify = async {
                let identity = source.identity(client.env()).await?;
                source.check_unchanged(client.env()).await?;
                Ok(identity)
            };
            write.digest = target.digest(&upload.run(identify).await?);
        }
        Ok(write)
    }

    /// Fetches the owners of what is most likely the only chunk of a small source, and looks it up if
    /// it is worth that. Returns it if the lookup has not found it. Ignores errors, which surface later.
    async fn prefetch(
        &self,
        path: &DfsPath,
        precondition: Precondition,
        source: &mut UploadSource<'_>,
    ) -> Option<ChunkId> {
        let client = self.client;
        let pool = client.rpc.pool();
        let is_worth_it = |size: &u64| {
            *size <= PREFETCH_BYTES_MAX && pool.only_node().is_none() && pool.has_slow_round_trips()
        };
        let size = source.size().filter(is_worth_it)?;
        // The policy is not known yet, so this guesses the default.
        let chunk = ChunkId::from(source.identity(client.env()).await.ok()?);
        let is_unknown = async {
            let shard = pool.routes(|routes| routes.shard_of_entry(path));
            (precondition != Precondition::Absent || size >= LOOKUP_BYTES_MIN)
                && matches!(client.files().known_chunk(shard, chunk).await, Ok(None))
        };
        let (is_unknown, _) = tokio::join!(is_unknown, client.rpc.owners_of(chunk, false));
        is_unknown.then_some(chunk)
    }
}

fn with_resume_hint(error: Error) -> Error {
    if !is_transient(&error) || error.may_have_happened {
        return error;
    }
    error.hint("run the same command again to resume; stored chunks are not sent twice")
}
