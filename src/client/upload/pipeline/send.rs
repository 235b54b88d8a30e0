//! Sends one chunk on its own stream to the least loaded owner that works. That owner passes it on
//! and responds once the requested number of copies is durable. If its link is slow, the upload is
//! hedged (`conn::hedge`).
//!
//! # Busy nodes
//! A node limits the concurrent chunk writes of each user, over all of that user's clients, and
//! rejects the excess with `busy`. The client retries until the chunk is accepted. The wait can far
//! exceed the timeout, which is meant to detect stalls, so it does not count as long as nodes
//! occasionally accept a chunk from this client.

use crate::api::error::{is_transient, user_error};
use crate::conn::connection::NodeConnection;
use crate::conn::retry::{Backoff, Retry};
use crate::conn::transport::BulkStream;
use crate::rpc::busy::BusyWait;
use crate::rpc::component::RequestFrame;
use crate::upload::pipeline::uploader::Uploader;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::MIB;
use dfs_core::types::NodeId;
use dfs_proto::call::{ClientCall, client as call};
use dfs_proto::{ClientResponse, Proof};
use futures::FutureExt;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// Maximum rounds over a chunk's owners, even if each makes progress.
const ROUNDS_MAX: u32 = 32;
/// Delay between the request and the data after a node was busy. A node that is still busy rejects
/// the request sooner (`PERMIT_TIMEOUT` on the node), so no bandwidth is wasted. A round trip is
/// added.
const DATA_DELAY_AFTER_BUSY: Duration = Duration::from_millis(300);
/// How long an owner may send no packets at all before the next is tried.
const UNRESPONSIVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a responsive owner may make no progress. It may be waiting for another owner or for its
/// disk. Acknowledged bytes are progress, and so is the owner's report that it is forwarding them.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How long to wait for the error response after a node has stopped reading.
const REASON_TIMEOUT: Duration = Duration::from_secs(2);
/// A chunk of this size can fill the queue of a link.
const BULK_BYTES_MIN: u64 = MIB;

impl Uploader {
    /// Sends a chunk until it is acknowledged, and returns its proof. Idempotent, because chunks are
    /// content-addressed. Calls `on_progress` with the number of bytes sent so far.
    ///
    /// # Errors
    /// `no_space` if all owners are full.
    pub(crate) async fn put_chunk(
        &self,
        request: call::PutChunk,
        bytes: Bytes,
        on_progress: &(dyn Fn(u64) + Sync),
    ) -> Result<Proof> {
        let client = &self.client;
        let timeout = client.rpc.timeout();
        let chunk = request.chunk;
        let mut retry = Retry::within(timeout);
        let mut busy_wait = BusyWait::begin(&client.rpc);
        let mut rounds = 0;
        let mut chunk_send = ChunkSend {
            uploader: self,
            frame: client.rpc.encode_request(&request.into_request()),
            bytes,
            on_progress,
            progress: Mutex::default(),
            was_busy: false,
        };
        let mut owners = client.rpc.owners_of(chunk, false).await?;
        loop {
            let cause = match chunk_send.try_owners(&owners).await {
                Ok(proof) => {
                    busy_wait.succeeded();
                    return Ok(proof);
                }
                Err(error) if is_transient(&error) => error,
                Err(error) => return Err(error),
            };
            chunk_send.was_busy = cause.code == Code::Busy;
            rounds += u32::from(!busy_wait.extend_if_busy(&cause, true, &mut retry));
            if rounds > ROUNDS_MAX {
                return Err(user_error(cause));
            }
            let progress = chunk_send.progress.get_mut();
            retry.extend_deadline(std::mem::take(&mut progress.moving_time));
            if std::mem::take(&mut progress.advanced) {
                retry.reset(timeout);
            }
            let paused = retry
                .pause(&*client.env().rng, cause, Backoff::Normal)
                .await;
            paused.map_err(user_error)?;
            owners = client.rpc.owners_of(chunk, true).await?;
        }
    }
}

/// The state of one chunk upload, over all owners and rounds.
struct ChunkSend<'a> {
    uploader: &'a Uploader,
    frame: RequestFrame,
    bytes: Bytes,
    on_progress: &'a (dyn Fn(u64) + Sync),
    progress: Mutex<SendProgress>,
    /// An owner was busy in the last round.
    was_busy: bool,
}

/// What the attempts have achieved.
#[derive(Default)]
struct SendProgress {
    /// The most bytes that a responsive node accepted in one attempt. Sending the same bytes again,
    /// without an acknowledgement, is not progress.
    high_water_bytes: u64,
    /// A responsive node accepted more bytes than in any earlier attempt.
    advanced: bool,
    /// How long the attempts of this round outlasted their stall timeouts, because they moved.
    moving_time: Duration,
}

impl ChunkSend<'_> {
    /// Tries each owner once, until one succeeds.
    async fn try_owners(&self, owners: &[NodeId]) -> Result<Proof> {
        let pool = self.uploader.client.rpc.pool();
        let len = self.bytes.len() as u64;
        if len >= BULK_BYTES_MIN {
            pool.dial_ahead(owners).await;
        }
        let mut order = pool.rank_by_load(owners, len);
        pool.put_nearest_first(&mut order).await;
        let mut cause = Error::unavailable("no owner of the chunk can be reached");
        let mut full = 0;
        // An upload that is delayed on purpose says nothing about its link.
        let may_hedge = !self.was_busy && self.uploader.pacer.burst_bytes().is_none();
        let send = |node| self.send_to(node, order.len() == 1).boxed();
        for (position, node) in order.iter().enumerate() {
            let others = if may_hedge {
                &order[position + 1..]
            } else {
                &[]
            };
            match pool.hedge(*node, others, len, send).await {
                Err(error) if error.code == Code::NoSpace => {
                    full += 1;
                    if full == order.len() {
                        return Err(error);
                    }
                }
                Err(error) if is_transient(&error) => {
                    tracing::debug!(%error, %node, "cannot send a chunk to an owner");
                    // Prefer a `busy` error: that owner will accept the chunk eventually.
                    if cause.code != Code::Busy {
                        cause = error;
                    }
                }
                ended => return ended,
            }
        }
        Err(cause)
    }

    async fn send_to(&self, node: NodeId, is_sole_owner: bool) -> Result<Proof> {
        let rpc = &self.uploader.client.rpc;
        let mut connect_timeout = rpc.timeout();
        let mut stall_timeout = rpc.timeout();
        if !is_sole_owner {
            connect_timeout = rpc
                .pool()
                .dial_timeout(UNRESPONSIVE_TIMEOUT.min(rpc.timeout()));
            stall_timeout = STALL_TIMEOUT.min(rpc.timeout());
        }
        let conn = rpc.pool().connect_to(node, connect_timeout).await?;
        let mut sent = 0;
        let started = Instant::now();
        let len = self.bytes.len() as u64;
        let mut transfer = conn.track_transfer(len);
        let done = {
            let mut report = |now: u64| {
                sent = now;
                (self.on_progress)(now);
            };
            let sending = self.transmit(&conn, stall_timeout, &mut report);
            tokio::select! {
                biased;
                done = sending => done,
                () = rpc.pool().wait_until_unresponsive(&conn, UNRESPONSIVE_TIMEOUT) => Err(conn.no_response_error()),
            }
        };
        // Only the response shows how fast the node is, because QUIC accepts a chunk at once.
        if done.is_ok() {
            transfer.advance(len);
        }
        let mut progress = self.progress.lock();
        progress.moving_time += started.elapsed().saturating_sub(stall_timeout);
        if sent > progress.high_water_bytes && !conn.is_unresponsive() {
            progress.high_water_bytes = sent;
            progress.advanced = true;
        }
        done
    }

    /// Sends the request followed by the chunk's bytes, and waits for the response.
    async fn transmit(
        &self,
        conn: &NodeConnection,
        stall_timeout: Duration,
        report: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Proof> {
        let mut stream = conn.open(stall_timeout).await?;
        if let Err(error) = self.send(conn, &mut *stream, report).await {
            // A node that rejects the chunk stops reading and sends the reason.
            let reason = tokio::time::timeout(REASON_TIMEOUT, stream.recv_response()).await;
            return match reason.map(|reason| reason.map(|frame| codec::decode(&frame))) {
                Ok(Ok(Ok(ClientResponse::Failed(reason)))) => {
                    conn.record_response();
                    Err(reason)
                }
                _ => Err(error),
            };
        }
        let reply = stream.recv_response().await?;
        conn.record_response();
        call::PutChunk::decode_response(&reply)
    }

    async fn send(
        &self,
        conn: &NodeConnection,
        stream: &mut dyn BulkStream,
        report: &mut (dyn FnMut(u64) + Send),
    ) -> Result<()> {
        stream.send_frame(self.frame.bytes()).await?;
        if self.was_busy {
            tokio::time::sleep(DATA_DELAY_AFTER_BUSY + conn.round_trip()).await;
        }
        let mut rest = self.bytes.clone();
        while !rest.is_empty() {
            let piece = rest.split_to(rest.len().min(self.uploader.pacer.piece_bytes()));
            self.uploader.pacer.throttle(piece.len() as u64).await;
            stream.send_bytes(piece).await?;
            report((self.bytes.len() - rest.len()) as u64);
        }
        Ok(())
    }
}
