//! The reservation of one upload, and the requests that address it.
//!
//! An upload is addressed by its directory's inode, so it follows renames of its ancestors. If that
//! takes it to another shard, the old shard redirects and `FindDir` names the new one.
//!
//! Only the commit is sent under a caller-supplied operation id. So a put that failed halfway can
//! be repeated under the same id. A repeated command looks for the reply at the path that it names,
//! so a commit at another path is announced by a marker.

use crate::api::error::{invalid_response, is_transient, user_error};
use crate::conn::retry::{Backoff, Retry};
use crate::rpc::call::Destination;
use crate::rpc::change::ChangeRequest;
use crate::state::batcher::Batcher;
use crate::state::opid::OpId;
use crate::upload::pipeline::uploader::Uploader;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::limits::{CHUNK_BYTES_MAX, TICKET_TTL_MS};
use dfs_core::types::{
    ChunkHash, ChunkId, ChunkRange, Compression, DfsPath, Extent, GroupId, Redundancy, Revision,
    RouteKey, UploadId,
};
use dfs_proto::call::client as call;
use dfs_proto::{Effect, EntryRef, Op, OpOutput, Origin, Proof, UploadRef, WriteTicket};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which a reservation is extended and its ticket replaced.
const EXTEND_INTERVAL: Duration = Duration::from_millis(TICKET_TTL_MS / 3);

/// Returns the operation that starts the upload with this id. It has the effect of `Op::Reserve`.
pub(crate) type ReserveOp<'a> = &'a (dyn Fn(UploadId) -> Op + Sync);

/// A reservation in a shard, and the state needed to upload under it.
pub(crate) struct Upload {
    pub(super) uploader: Uploader,
    pub(crate) reference: UploadRef,
    /// The size in which to cut the content.
    pub(super) chunk_bytes: u64,
    /// How the policy of its directory had new chunks stored when it was reserved.
    pub(crate) redundancy: Redundancy,
    /// Shorter chunks are replicated. 0: only those that are too short for the code.
    pub(super) coded_bytes_min: u32,
    pub(super) compression: Compression,
    /// The offsets and proofs of the chunks that wait to be staged.
    pub(super) stager: Batcher<(u64, Proof), ()>,
    pub(super) totals: Mutex<StagedTotals>,
    place: Mutex<UploadPlace>,
    /// `None`: one must be fetched. Locked meanwhile.
    ticket: tokio::sync::Mutex<Option<WriteTicket>>,
}

/// What an upload has staged.
#[derive(Default)]
pub(super) struct StagedTotals {
    /// The end of the last extent.
    pub(super) size: u64,
    /// The bytes that are not in holes.
    pub(super) data_bytes: u64,
}

/// An [`Upload`] on its way to another process.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedUpload {
    reference: UploadRef,
    chunk_bytes: u64,
    redundancy: Redundancy,
    compression: Compression,
    place: UploadPlace,
}

/// Where an upload was last seen.
#[derive(Clone, Serialize, Deserialize)]
struct UploadPlace {
    origin: Origin,
    path: DfsPath,
}

impl Uploader {
    /// Starts an upload to `path`.
    pub(crate) async fn reserve(&self, path: &DfsPath, op: ReserveOp<'_>) -> Result<Arc<Upload>> {
        self.reserve_with(path, op, None).await
    }

    /// Like [`reserve`](Self::reserve), perhaps with another redundancy than new content gets there.
    pub(super) async fn reserve_with(
        &self,
        path: &DfsPath,
        op: ReserveOp<'_>,
        redundancy_instead: Option<Redundancy>,
    ) -> Result<Arc<Upload>> {
        let id = UploadId(self.client.env().rng.bytes16());
        let mut sent = self
            .client
            .rpc
            .send(&ChangeRequest::new(vec![op(id)]))
            .await?;
        let ticket = sent.tickets.pop();
        let unexpected = || invalid_response("a reservation");
        let effect = sent.into_single()?.1.effect;
        let Effect::Reserved {
            dir,
            origin,
            chunk_bytes: chunk_bytes @ 1..=CHUNK_BYTES_MAX,
            redundancy,
            coded_bytes_min,
            compression,
        } = effect
        else {
            return Err(unexpected());
        };
        let name = path.name().ok_or_else(unexpected)?;
        let entry = EntryRef { dir, name };
        let path = path.clone();
        Ok(Arc::new(Upload {
            uploader: self.clone(),
            reference: UploadRef { entry, id },
            chunk_bytes,
            redundancy: redundancy_instead.unwrap_or(redundancy),
            coded_bytes_min,
            compression,
            stager: Batcher::serial(),
            totals: Mutex::default(),
            place: Mutex::new(UploadPlace { origin, path }),
            ticket: ticket.into(),
        }))
    }
}

impl Upload {
    pub(super) fn save(&self) -> SavedUpload {
        SavedUpload {
            reference: self.reference.clone(),
            chunk_bytes: self.chunk_bytes,
            redundancy: self.redundancy,
            compression: self.compression,
            place: self.place.lock().clone(),
        }
    }

    /// Returns the upload of another process, to keep it alive. It does not know what that has staged.
    pub(super) fn restore(saved: SavedUpload, uploader: &Uploader) -> Upload {
        Upload {
            uploader: uploader.clone(),
            reference: saved.reference,
            chunk_bytes: saved.chunk_bytes,
            redundancy: saved.redundancy,
            // It stores nothing.
            coded_bytes_min: 0,
            compression: saved.compression,
            stager: Batcher::serial(),
            totals: Mutex::default(),
            place: Mutex::new(saved.place),
            ticket: None.into(),
        }
    }

    /// Returns the entire chunk that `len` bytes with this hash become in this upload.
    pub(super) fn chunk_of(&self, hash: ChunkHash, len: u32) -> ChunkRange {
        self.shortened_chunk_of(hash, len, len)
    }

    /// Like [`chunk_of`](Self::chunk_of), for bytes that a gateway has cut off what would have been a
    /// chunk of `uncut_len`. The policy's minimum applies to that, so the load does not decide the space.
    pub(super) fn shortened_chunk_of(
        &self,
        hash: ChunkHash,
        len: u32,
        uncut_len: u32,
    ) -> ChunkRange {
        let uncut = self
            .redundancy
            .for_chunk_from(self.coded_bytes_min, uncut_len);
        let redundancy = uncut.for_chunk(len);
        ChunkRange::entire(ChunkId { hash, redundancy }, len)
    }

    /// Returns the shard that had the upload when it was last seen.
    pub(super) fn shard(&self) -> GroupId {
        self.place.lock().origin.shard
    }

    /// Returns the path that the target had when the upload was last seen.
    pub(crate) fn path(&self) -> DfsPath {
        self.place.lock().path.clone()
    }

    /// Sends a change to the shard that has the upload. Returns the first rejection, or else the
    /// result of the last operation. The operations must be idempotent if there are several.
    /// The `path` of a commit is the one that the user named, even if the upload has moved since.
    pub(super) async fn send(&self, mut change: ChangeRequest) -> Result<(OpId, OpOutput)> {
        let client = &self.uploader.client;
        let mut retry = Retry::within(client.rpc.timeout()).with_warning();
        let named = change.path.take();
        loop {
            change.path.clone_from(&named);
            let sent = match client.rpc.earlier_response(&change).await? {
                Some(earlier) => earlier,
                None => {
                    change.path = Some(self.path());
                    if named.is_some() && named != change.path {
                        Box::pin(client.rpc.record_moved(&change.ids)).await?;
                    }
                    client.rpc.send_to_shard(self.shard(), &change).await?
                }
            };
            let outputs: Result<Vec<OpOutput>> = sent.results.into_iter().collect();
            match outputs {
                Err(cause) if cause.code == Code::Redirect => {
                    let backoff = if self.relocate().await? {
                        Backoff::Immediate
                    } else {
                        Backoff::Quick
                    };
                    let paused = retry.pause(&*client.env().rng, cause, backoff);
                    paused.await.map_err(user_error)?;
                }
                outputs => {
                    let last = sent.ids.last().copied().zip(outputs?.pop());
                    return last.ok_or_else(|| invalid_response("one result per operation"));
                }
            }
        }
    }

    /// Returns the operation that puts `extents` at `offset`. With none, it only extends the
    /// reservation.
    pub(super) fn stage_op(&self, offset: u64, extents: Vec<Extent>) -> Op {
        Op::Stage {
            upload: self.reference.clone(),
            offset,
            extents,
        }
    }

    /// Asks where the upload's directory is now. Returns whether that is another shard.
    pub(super) async fn relocate(&self) -> Result<bool> {
        let client = &self.uploader.client;
        let entry = &self.reference.entry;
        let origin = self.place.lock().origin;
        let dir = entry.dir;
        let found = client
            .rpc
            .call(Destination::Any, call::FindDir { origin, dir })
            .await;
        let path = match &found {
            Ok((_, dir)) => dir.join(&entry.name)?,
            Err(error) if error.is(Reason::DirRemoved) => self.path(),
            Err(error) => return Err(error.clone()),
        };
        client.rpc.refresh_routes(origin.shard).await;
        client
            .rpc
            .complete_routes_to(origin.shard, vec![path.clone()])
            .await;
        // All shards of a divided directory have its inode, so the name decides among them. One without
        // the upload may also refuse to tell the path.
        let owner = client.rpc.shard_of(RouteKey::entry(&path));
        let shard = if owner != origin.shard && client.rpc.dir_of_range(owner) == path.parent() {
            owner
        } else {
            found?.0
        };
        if shard == origin.shard {
            self.place.lock().path = path;
            return Ok(false);
        }
        // Do not keep the old origin: that shard may be merged and destroyed.
        let revision = Revision(0);
        let origin = Origin { shard, revision };
        *self.place.lock() = UploadPlace { origin, path };
        Ok(true)
    }

    /// Returns the ticket for writing chunks. Fetches one if there is none, or if the current one
    /// is the one that a node has `rejected`.
    pub(super) async fn ticket(&self, rejected: Option<WriteTicket>) -> Result<WriteTicket> {
        let mut cached = self.ticket.lock().await;
        match *cached {
            Some(ticket) if Some(ticket) != rejected => Ok(ticket),
            _ => Ok(*cached.insert(Box::pin(self.fetch_ticket()).await?)),
        }
    }

    async fn fetch_ticket(&self) -> Result<WriteTicket> {
        // A read that is redirected is retried until its timeout, so find the shard first.
        self.relocate().await?;
        loop {
            let shard = self.shard();
            let request = call::UploadTicket(self.reference.clone());
            let client = &self.uploader.client;
            match client.rpc.call(Destination::Shard(shard), request).await {
                Ok(ticket) => return Ok(ticket),
                Err(error) if is_transient(&error) && self.relocate().await? => {}
                Err(error) => return Err(user_error(error)),
            }
        }
    }

    /// Runs `work`, and keeps the reservation alive meanwhile. Aborts it if the work fails for good.
    /// After a transient failure it stays, so that another run finds its chunks.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        let done = tokio::select! {
            biased;
            done = work => done,
            never = self.keep_alive() => match never {},
        };
        if done.as_ref().is_err_and(|error| !is_transient(error)) {
            self.abort().await;
        }
        done
    }

    async fn keep_alive(&self) -> Infallible {
        loop {
            tokio::time::sleep(EXTEND_INTERVAL).await;
            self.extend().await;
            *self.ticket.lock().await = None;
        }
    }

    pub(super) async fn extend(&self) {
        let extend = ChangeRequest::new(vec![self.stage_op(0, Vec::new())]);
        if let Err(error) = Box::pin(self.send(extend)).await {
            tracing::debug!(%error, "cannot extend a reservation");
        }
    }

    /// Aborts the reservation. If that fails, it expires on its own.
    pub(super) async fn abort(&self) {
        let abort = ChangeRequest::new(vec![Op::Abort(self.reference.clone())]);
        if let Err(error) = Box::pin(self.send(abort)).await {
            tracing::debug!(%error, "cannot abort an upload; its reservation will expire");
        }
    }
}
