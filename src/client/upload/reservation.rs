//! The reservation of one upload, and the requests that address it.
//!
//! An upload is addressed by its directory's inode, so it follows renames of its ancestors. If that
//! takes it to another shard, the old shard redirects and `FindDir` names the new one.
//!
//! Only the commit is sent under a caller-supplied operation id. So a put that failed halfway can
//! be repeated under the same id. A repeated command looks for the reply at the path that it names,
//! so a commit at another path is announced by a marker.

use crate::conn::retry::{Backoff, Retry};
use crate::error::{is_transient, unexpected_response, user_error};
use crate::rpc::call::Destination;
use crate::rpc::change::Change;
use crate::rpc::route::for_shard;
use crate::state::opid::OpId;
use crate::upload::writer::Writer;
use dfs_core::error::{Code, Result};
use dfs_core::limits::{CHUNK_BYTES_MAX, TICKET_TTL_MS};
use dfs_core::types::{ChunkHash, DfsPath, Extent, GroupId, Precondition, Revision, UploadId};
use dfs_proto::{
    ClientRequest, ClientResponse, Effect, EntryRef, Op, OpOutput, Origin, Staged, UploadRef,
    WriteTicket,
};
use parking_lot::Mutex;
use std::convert::Infallible;
use std::time::Duration;

/// Interval at which a reservation is extended and its ticket replaced.
const EXTEND_INTERVAL: Duration = Duration::from_millis(TICKET_TTL_MS / 3);

/// A reservation in a shard, and the state needed to upload under it.
pub(crate) struct Upload<'a> {
    pub(super) writer: &'a Writer<'a>,
    pub(super) reference: UploadRef,
    /// The size in which to cut the content.
    pub(super) chunk_bytes: u64,
    /// The target probably did not exist at the reservation.
    pub(super) is_new_file: bool,
    /// A chunk that was looked up during the reservation, and not found.
    pub(super) unknown_chunk: Option<ChunkHash>,
    place: Mutex<Place>,
    /// `None`: one must be fetched. Locked meanwhile.
    ticket: tokio::sync::Mutex<Option<WriteTicket>>,
}

/// An upload without its writer, for an owner that lives longer than one command.
#[derive(Clone)]
pub(super) struct Suspended {
    reference: UploadRef,
    chunk_bytes: u64,
    place: Place,
    ticket: Option<WriteTicket>,
}

/// Where an upload was last seen.
#[derive(Clone)]
struct Place {
    origin: Origin,
    path: DfsPath,
}

impl<'a> Upload<'a> {
    /// Reserves `path`. The precondition is checked now only to fail early.
    pub(super) async fn reserve(
        writer: &'a Writer<'a>,
        path: &DfsPath,
        precondition: Precondition,
    ) -> Result<Upload<'a>> {
        let reserve = |upload| Op::Reserve {
            path: path.clone(),
            upload,
            precondition,
        };
        let mut upload = Upload::reserve_by(writer, path, reserve).await?;
        upload.is_new_file = precondition == Precondition::Absent;
        Ok(upload)
    }

    /// Reserves `path` with an operation that has the effect of `Op::Reserve`.
    pub(super) async fn reserve_by(
        writer: &'a Writer<'a>,
        path: &DfsPath,
        reserve: impl FnOnce(UploadId) -> Op,
    ) -> Result<Upload<'a>> {
        let id = UploadId(writer.client.core.env.rng.bytes16());
        let change = Change::new(vec![reserve(id)]);
        let mut sent = writer.client.send(&change).await?;
        let ticket = sent.tickets.pop();
        let (
            Effect::Reserved {
                dir,
                origin,
                chunk_bytes: chunk_bytes @ 1..=CHUNK_BYTES_MAX,
            },
            Some(name),
        ) = (sent.into_single()?.1.effect, path.name())
        else {
            return Err(unexpected_response("a reservation"));
        };
        let (entry, path) = (EntryRef { dir, name }, path.clone());
        Ok(Upload {
            writer,
            reference: UploadRef { entry, id },
            chunk_bytes,
            is_new_file: true,
            unknown_chunk: None,
            place: Mutex::new(Place { origin, path }),
            ticket: ticket.into(),
        })
    }

    pub(super) fn suspend(self) -> Suspended {
        Suspended {
            reference: self.reference,
            chunk_bytes: self.chunk_bytes,
            place: self.place.into_inner(),
            ticket: self.ticket.into_inner(),
        }
    }

    pub(super) fn resume(writer: &'a Writer<'a>, upload: &Suspended) -> Upload<'a> {
        Upload {
            writer,
            reference: upload.reference.clone(),
            chunk_bytes: upload.chunk_bytes,
            is_new_file: false,
            unknown_chunk: None,
            place: Mutex::new(upload.place.clone()),
            ticket: upload.ticket.into(),
        }
    }

    /// Returns the shard that had the upload when it was last seen.
    pub(super) fn shard(&self) -> GroupId {
        self.place.lock().origin.shard
    }

    /// Returns the path that the target had when the upload was last seen.
    pub(super) fn path(&self) -> DfsPath {
        self.place.lock().path.clone()
    }

    /// Sends a change to the shard that has the upload. Returns the first rejection, or else the
    /// result of the last operation. The operations must be idempotent if there are several.
    /// A commit has the path that its command names.
    pub(super) async fn send(&self, mut change: Change) -> Result<(OpId, OpOutput)> {
        let client = self.writer.client;
        let mut retry = Retry::within(client.core.timeout).with_warning();
        let named = change.path.take();
        loop {
            change.path.clone_from(&named);
            let sent = match client.earlier_response(&change).await? {
                Some(earlier) => earlier,
                None => {
                    change.path = Some(self.path());
                    if named.is_some() && named != change.path {
                        Box::pin(client.record_moved(&change.ids)).await?;
                    }
                    client.send_to_shard(self.shard(), &change).await?
                }
            };
            let outputs: Result<Vec<OpOutput>> = sent.results.into_iter().collect();
            match outputs {
                Err(cause) if cause.code == Code::Redirect => {
                    let backoff = match self.relocate().await? {
                        true => Backoff::Immediate,
                        false => Backoff::Quick,
                    };
                    let paused = retry.pause(&*client.core.env.rng, cause, backoff);
                    paused.await.map_err(user_error)?;
                }
                outputs => {
                    let last = sent.ids.last().copied().zip(outputs?.pop());
                    return last.ok_or_else(|| unexpected_response("one result per operation"));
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

    /// Returns the upload as the data of a write that expects these totals.
    pub(super) fn staged(&self, size: u64, hole_bytes: u64) -> Staged {
        Staged {
            upload: self.reference.id,
            size,
            hole_bytes,
        }
    }

    /// Asks where the upload's directory is now. Returns whether that is another shard.
    pub(super) async fn relocate(&self) -> Result<bool> {
        let (client, entry) = (self.writer.client, &self.reference.entry);
        let (origin, dir) = (self.place.lock().origin, entry.dir);
        let request = ClientRequest::FindDir { origin, dir };
        let ClientResponse::Dir { shard, path } = client.call(Destination::Any, &request).await?
        else {
            return Err(unexpected_response("the place of a directory"));
        };
        let path = path.join(&entry.name)?;
        if shard == origin.shard {
            self.place.lock().path = path;
            return Ok(false);
        }
        client.refresh_routes(origin.shard).await;
        // Do not keep the old origin: that shard may be merged and destroyed.
        let revision = Revision(0);
        let origin = Origin { shard, revision };
        *self.place.lock() = Place { origin, path };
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
            let request = for_shard(shard, ClientRequest::UploadTicket(self.reference.clone()));
            let response = self.writer.client.call(Destination::Shard(shard), &request);
            match response.await {
                Ok(ClientResponse::WriteTicket(ticket)) => return Ok(ticket),
                Ok(_) => return Err(unexpected_response("a ticket")),
                Err(error) if is_transient(&error) && self.relocate().await? => {}
                Err(error) => return Err(user_error(error)),
            }
        }
    }

    /// Runs `work`, and keeps the reservation alive meanwhile. Aborts it if the work fails for good.
    /// After a transient failure it stays, so that another run finds its chunks.
    pub(super) async fn run<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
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
            let extend = Change::new(vec![self.stage_op(0, Vec::new())]);
            if let Err(error) = Box::pin(self.send(extend)).await {
                tracing::debug!(%error, "cannot extend a reservation");
            }
            *self.ticket.lock().await = None;
        }
    }

    /// Aborts the reservation. If that fails, it expires on its own.
    pub(super) async fn abort(&self) {
        let abort = Change::new(vec![Op::Abort(self.reference.clone())]);
        if let Err(error) = Box::pin(self.send(abort)).await {
            tracing::debug!(%error, "cannot abort an upload; its reservation will expire");
        }
    }
}
