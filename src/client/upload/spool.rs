//! An upload that is never committed. It keeps the spilled chunks of a file handle referenced, and
//! so repaired and safe from GC, until a write names them. Its own content is just those chunks in
//! the order of their arrival.

use crate::client::Client;
use crate::error::unexpected_response;
use crate::rpc::call::Destination;
use crate::rpc::route::for_shard;
use crate::transfer::progress::NoProgress;
use crate::upload::options::PutOptions;
use crate::upload::reservation::{Suspended, Upload};
use crate::upload::stage::Stager;
use crate::upload::writer::Writer;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::HAVE_HASHES_MAX;
use dfs_core::types::{ChunkHash, ChunkRange, DfsPath, Precondition};
use dfs_proto::{ClientRequest, ClientResponse, Proof};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use std::time::Duration;
use tokio::sync::watch;

/// How long [`Spool::close`] waits. A reservation that is left behind expires.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(2);

/// A reservation that a background task extends, and aborts once this is dropped.
pub(crate) struct Spool {
    client: Client,
    options: PutOptions,
    upload: Suspended,
    /// Where the next chunk is staged. No offset is used twice, so that a request that arrives late
    /// cannot replace a chunk.
    end: u64,
    stop: watch::Sender<()>,
}

impl Spool {
    /// Reserves an upload to `path`, whatever that is now.
    pub(crate) async fn reserve(
        client: &Client,
        path: &DfsPath,
        options: PutOptions,
    ) -> Result<Spool> {
        let writer = Writer::new(client, &options, &NoProgress);
        let upload = Upload::reserve(&writer, path, Precondition::Any).await?;
        let (upload, (stop, stopped)) = (upload.suspend(), watch::channel(()));
        let task = hold(client.clone(), upload.clone(), stopped);
        client.core.env.spawn.spawn("spool", Box::pin(task));
        Ok(Spool {
            client: client.clone(),
            options,
            upload,
            end: 0,
            stop,
        })
    }

    /// Cuts runs of bytes into chunks, and stores and stages those. Each run comes with an offset,
    /// from which the offsets of its chunks are counted.
    pub(crate) async fn store(
        &mut self,
        runs: Vec<(u64, Bytes)>,
    ) -> Result<Vec<(u64, ChunkRange)>> {
        let writer = Writer::new(&self.client, &self.options, &NoProgress);
        let (upload, stager) = (Upload::resume(&writer, &self.upload), Stager::default());
        let mut stores = Vec::new();
        for (mut offset, mut rest) in runs {
            while !rest.is_empty() {
                let bytes = rest.split_to(rest.len().min(upload.chunk_bytes as usize));
                let len = bytes.len() as u64;
                stores.push(store_chunk(&upload, &stager, bytes, offset, self.end));
                (offset, self.end) = (offset + len, self.end + len);
            }
        }
        let concurrency = writer.window.chunk_concurrency(upload.chunk_bytes);
        let stores = stream::iter(stores).buffer_unordered(concurrency);
        let stored = stores.boxed().try_collect().await;
        self.upload = upload.suspend();
        stored
    }

    /// Returns a fresh proof for each of these ranges of stored chunks.
    ///
    /// # Errors
    /// `not_found` if the upload has expired, or has been purged with its directory.
    pub(crate) async fn proofs(&self, ranges: &[ChunkRange]) -> Result<Vec<Proof>> {
        let writer = Writer::new(&self.client, &self.options, &NoProgress);
        let upload = Upload::resume(&writer, &self.upload);
        let mut proofs = Vec::with_capacity(ranges.len());
        for ranges in ranges.chunks(HAVE_HASHES_MAX) {
            proofs.extend(loop {
                match known(&upload, ranges).await? {
                    Some(proofs) => break proofs,
                    None if upload.relocate().await? => {}
                    None => return Err(Error::from(Reason::NoSuchUpload)),
                }
            });
        }
        Ok(proofs)
    }

    /// Aborts the upload, and waits briefly until that is done.
    pub(crate) async fn close(self) {
        self.stop.send_replace(());
        let _ = tokio::time::timeout(CLOSE_WAIT_MAX, self.stop.closed()).await;
    }
}

async fn hold(client: Client, upload: Suspended, mut stopped: watch::Receiver<()>) {
    let options = PutOptions::default();
    let writer = Writer::new(&client, &options, &NoProgress);
    let upload = Upload::resume(&writer, &upload);
    let _ = upload.run(stopped.changed().map(Ok)).await;
    upload.abort().await;
}

/// Returns the chunk with its `offset`, once it is staged at `staged_at`.
fn store_chunk<'a>(
    upload: &'a Upload<'a>,
    stager: &'a Stager,
    bytes: Bytes,
    offset: u64,
    staged_at: u64,
) -> BoxFuture<'a, Result<(u64, ChunkRange)>> {
    async move {
        let (env, hashed) = (&upload.writer.client.core.env, bytes.clone());
        let hash = env.run_blocking(move || ChunkHash::of(&hashed)).await;
        let mut held = [upload.store(hash, bytes, false).await?];
        let stage = |proofs: Vec<Proof>| stager.stage(upload, staged_at, proofs[0]);
        upload.refer_to(&mut held, stage).await?;
        Ok((offset, held[0].range))
    }
    .boxed()
}

/// Returns `None` unless the shard in which the upload was last seen has all the chunks.
async fn known(upload: &Upload<'_>, ranges: &[ChunkRange]) -> Result<Option<Vec<Proof>>> {
    let (shard, chunks) = (upload.shard(), ranges.iter().map(|range| range.chunk));
    let request = for_shard(shard, ClientRequest::Known(chunks.collect()));
    let client = upload.writer.client;
    match client.call(Destination::Shard(shard), &request).await {
        Ok(ClientResponse::Proofs(proofs)) if proofs.len() == ranges.len() => {
            Ok(proofs.into_iter().collect())
        }
        Ok(_) => Err(unexpected_response("one proof per chunk")),
        Err(error) if error.code == Code::Redirect => Ok(None),
        Err(error) => Err(error),
    }
}
