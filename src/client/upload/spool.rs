//! An upload of a file handle. Most are never committed: they keep its spilled chunks referenced,
//! and so repaired and safe from GC, until a write names them. Their content is just those chunks in
//! the order of their arrival.

use crate::client::Client;
use crate::error::unexpected_response;
use crate::rpc::call::Destination;
use crate::rpc::change::Change;
use crate::transfer::progress::NoProgress;
use crate::upload::options::PutOptions;
use crate::upload::reservation::{Suspended, Upload};
use crate::upload::stage::Stager;
use crate::upload::writer::Writer;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::HAVE_HASHES_MAX;
use dfs_core::types::{
    Ack, ChunkHash, ChunkId, ChunkRange, DfsPath, Extent, Precondition, UploadId,
};
use dfs_proto::{ClientRequest, ClientResponse, Op, PosixOptions, Proof};
use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// How long [`SpoolOptions::wait_until_closed`] waits. A reservation that is left behind expires.
const CLOSE_WAIT_MAX: Duration = Duration::from_secs(2);

/// What the spools of one handle have in common.
#[derive(Clone)]
pub(crate) struct SpoolOptions {
    ack: Ack,
    /// The owner of a file may reserve its name whatever the mode.
    posix: bool,
    /// Has a receiver for each upload that has not been aborted.
    open: watch::Sender<()>,
}

/// A reservation that a background task extends, and aborts once this is dropped.
pub(crate) struct Spool {
    client: Client,
    options: PutOptions,
    id: UploadId,
    upload: Mutex<Suspended>,
    stager: Stager,
    /// Where the next chunk is staged. No offset is used twice, so that a request that arrives late
    /// cannot replace a chunk.
    end: AtomicU64,
    /// An offset at which each stored chunk is staged.
    offsets: Mutex<BTreeMap<ChunkId, u64>>,
    _stop: watch::Sender<()>,
}

impl SpoolOptions {
    pub(crate) fn new(ack: Ack, posix: bool) -> SpoolOptions {
        let open = watch::Sender::new(());
        SpoolOptions { ack, posix, open }
    }

    /// Waits briefly until all spools are dropped and their uploads aborted.
    pub(crate) async fn wait_until_closed(&self) {
        let _ = tokio::time::timeout(CLOSE_WAIT_MAX, self.open.closed()).await;
    }
}

impl Spool {
    /// Reserves an upload to `path`, whatever that is now.
    pub(crate) async fn reserve(
        client: &Client,
        path: &DfsPath,
        shared: &SpoolOptions,
    ) -> Result<Spool> {
        let options = PutOptions {
            ack: shared.ack,
            ..PutOptions::default()
        };
        let reserve = |upload| {
            let op = Op::Reserve {
                path: path.clone(),
                upload,
                precondition: Precondition::Any,
            };
            match shared.posix {
                true => op.posix(PosixOptions::default()),
                false => op,
            }
        };
        let writer = Writer::new(client, &options, &NoProgress);
        let upload = Upload::reserve_by(&writer, path, reserve).await?;
        let (id, upload) = (upload.reference.id, upload.suspend());
        let (stop, stopped) = watch::channel(());
        let task = hold(
            client.clone(),
            upload.clone(),
            stopped,
            shared.open.subscribe(),
        );
        client.core.env.spawn.spawn("spool", Box::pin(task));
        Ok(Spool {
            client: client.clone(),
            options,
            id,
            upload: Mutex::new(upload),
            stager: Stager::default(),
            end: AtomicU64::new(0),
            offsets: Mutex::default(),
            _stop: stop,
        })
    }

    pub(crate) fn id(&self) -> UploadId {
        self.id
    }

    /// Returns how many bytes it was given to store.
    pub(crate) fn bytes(&self) -> u64 {
        self.end.load(Ordering::Relaxed)
    }

    /// Cuts bytes into chunks of equal length, and stores and stages those.
    pub(crate) async fn store(&self, mut rest: Bytes) -> Result<Vec<ChunkRange>> {
        let writer = self.writer();
        let upload = self.resume(&writer);
        let mut stores = Vec::new();
        while !rest.is_empty() {
            let bytes = rest.split_to(rest.len().min(upload.chunk_bytes as usize));
            let staged_at = self.end.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            stores.push(store_chunk(&upload, self, bytes, staged_at));
        }
        let concurrency = writer.window.chunk_concurrency(upload.chunk_bytes);
        let stores = stream::iter(stores).buffered(concurrency);
        let stored = stores.boxed().try_collect().await;
        *self.upload.lock() = upload.suspend();
        stored
    }

    /// Puts extents at an offset, for a write that consumes the upload. Such a spool stores nothing.
    pub(crate) async fn stage(
        &self,
        offset: u64,
        extents: Vec<Extent>,
        proofs: Vec<Proof>,
    ) -> Result<()> {
        let writer = self.writer();
        let upload = self.resume(&writer);
        let change = Change {
            proofs,
            ack: self.options.ack,
            ..Change::new(vec![upload.stage_op(offset, extents)])
        };
        let staged = upload.refer_to(&mut [], |_| upload.send(change.clone()));
        staged.await.map(drop)
    }

    /// Returns a fresh proof for each of these ranges of stored chunks.
    ///
    /// # Errors
    /// `not_found` if the upload has expired, or has been purged with its directory.
    pub(crate) async fn proofs(&self, ranges: &[ChunkRange]) -> Result<Vec<Proof>> {
        let writer = self.writer();
        let upload = self.resume(&writer);
        let mut proofs = Vec::with_capacity(ranges.len());
        for chunks in self.locate(ranges).chunks(HAVE_HASHES_MAX) {
            proofs.extend(loop {
                match staged(&upload, chunks).await? {
                    Some(proofs) => break proofs,
                    None if upload.relocate().await? => {}
                    None => return Err(Error::from(Reason::NoSuchUpload)),
                }
            });
        }
        Ok(proofs)
    }

    /// Returns the chunk of each range, with its offset in the upload.
    fn locate(&self, ranges: &[ChunkRange]) -> Vec<(u64, ChunkId)> {
        let offsets = self.offsets.lock();
        let locate = |range: &ChunkRange| {
            let offset = offsets.get(&range.chunk);
            (*offset.expect("`store` has returned it"), range.chunk)
        };
        ranges.iter().map(locate).collect()
    }

    fn writer(&self) -> Writer<'_> {
        Writer::new(&self.client, &self.options, &NoProgress)
    }

    fn resume<'a>(&self, writer: &'a Writer<'a>) -> Upload<'a> {
        Upload::resume(writer, &self.upload.lock())
    }
}

async fn hold(
    client: Client,
    upload: Suspended,
    mut stopped: watch::Receiver<()>,
    _open: watch::Receiver<()>,
) {
    let options = PutOptions::default();
    let writer = Writer::new(&client, &options, &NoProgress);
    let upload = Upload::resume(&writer, &upload);
    let _ = upload.run(stopped.changed().map(Ok)).await;
    upload.abort().await;
}

/// Returns the chunk once it is staged at `staged_at`.
fn store_chunk<'a>(
    upload: &'a Upload<'a>,
    spool: &'a Spool,
    bytes: Bytes,
    staged_at: u64,
) -> BoxFuture<'a, Result<ChunkRange>> {
    async move {
        let (env, hashed) = (&upload.writer.client.core.env, bytes.clone());
        let hash = env.run_blocking(move || ChunkHash::of(&hashed)).await;
        let mut held = [upload.store(hash, bytes, false).await?];
        let stage = |proofs: Vec<Proof>| spool.stager.stage(upload, staged_at, proofs[0]);
        upload.refer_to(&mut held, stage).await?;
        let range = held[0].range;
        spool.offsets.lock().insert(range.chunk, staged_at);
        Ok(range)
    }
    .boxed()
}

/// Returns `None` unless the shard in which the upload was last seen has all the chunks.
async fn staged(upload: &Upload<'_>, chunks: &[(u64, ChunkId)]) -> Result<Option<Vec<Proof>>> {
    let shard = upload.shard();
    let request = ClientRequest::Staged {
        shard,
        upload: upload.reference.clone(),
        chunks: chunks.to_vec(),
    };
    let client = upload.writer.client;
    let mut response = client.call(Destination::Shard(shard), &request).await;
    if matches!(&response, Err(error) if error.is_unknown_request()) {
        // A leader of version 0.21 misses no chunk in this lookup.
        let known = ClientRequest::Known(chunks.iter().map(|(_, chunk)| *chunk).collect());
        let known = crate::rpc::route::for_shard(shard, known);
        response = client.call(Destination::Shard(shard), &known).await;
    }
    match response {
        Ok(ClientResponse::Proofs(proofs)) if proofs.len() == chunks.len() => {
            Ok(proofs.into_iter().collect())
        }
        Ok(_) => Err(unexpected_response("one proof per chunk")),
        Err(error) if error.code == Code::Redirect => Ok(None),
        Err(error) => Err(error),
    }
}
