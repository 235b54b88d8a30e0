//! A bidirectional stream of length-prefixed frames with raw bytes between them. Created by
//! `Connection` and `Server`; used by all higher layers. `send` and `recv` are its two directions.
//! Below them, `raw` is a QUIC stream or a pair of `pipe`s.

mod pipe;
pub(crate) mod raw;
pub(crate) mod recv;
pub(crate) mod send;

use crate::error::{abort, malformed};
use crate::link::Link;
use crate::stall::{ActivityMeter, Awaited, StallDetector};
use crate::stream::raw::RawStream;
use crate::stream::recv::{FrameLimits, PROGRESS_REPORT, RecvHalf};
use crate::stream::send::SendHalf;
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Code, Error, Result};
use futures::FutureExt;
use futures::future::{Either, select};
use quinn::VarInt;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Interval between progress reports: well below any stall timeout of a request.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);
/// For this fraction of the stall timeout, a request waits for its response with a plain timer. Most
/// responses arrive by then, and need no record of when the request was delivered.
const PLAIN_WAIT_DIVISOR: u32 = 8;

/// Both directions of a stream. Any error leaves the affected direction unusable.
pub struct Stream {
    send: SendHalf,
    recv: RecvHalf,
    detector: Arc<StallDetector>,
}

impl Stream {
    /// Wraps a raw stream. An inbound stream has `limits`, and its frames are charged to a budget.
    pub(crate) fn new(
        raw: impl Into<RawStream>,
        detector: &Arc<StallDetector>,
        stall_timeout: Duration,
        limits: Option<FrameLimits>,
    ) -> Stream {
        let RawStream(send, recv) = raw.into();
        Stream {
            send: SendHalf::new(send, detector.clone(), stall_timeout, limits.is_some()),
            recv: RecvHalf::new(recv, detector.clone(), stall_timeout, limits),
            detector: detector.clone(),
        }
    }

    /// Returns a value that both ends of this TLS connection share, and no other connection has
    /// (RFC 9266).
    ///
    /// # Errors
    /// `failed` for a stream within the process.
    pub fn channel_binding(&self) -> Result<[u8; 32]> {
        let exported = self.detector.connection.as_ref().and_then(|connection| {
            let mut binding = [0; 32];
            connection
                .export_keying_material(&mut binding, b"EXPORTER-Channel-Binding", b"")
                .ok()?;
            Some(binding)
        });
        exported.ok_or_else(|| Error::failed("the stream has no TLS connection"))
    }

    /// Sets how long any further operation may make no progress. Returns the previous limit.
    pub fn set_stall_timeout(&mut self, limit: Duration) -> Duration {
        self.send.stall_timeout = limit;
        std::mem::replace(&mut self.recv.stall_timeout, limit)
    }

    /// Sends a request of one frame, and returns the response frame. Fails like `Connection::call`.
    pub(crate) async fn call(mut self, request: &[Bytes]) -> Result<Bytes> {
        self.send_frame_vectored(request).await?;
        let result = self.recv_response().await;
        result.map_err(|e| {
            if e.code.is_retryable() {
                e
            } else {
                e.unknown_outcome()
            }
        })
    }

    /// Ends the request and receives the response frame. The stall timeout restarts while the
    /// request is being delivered, and with each progress report.
    ///
    /// # Errors
    /// As [`RecvHalf::recv_frame`]; `unavailable` if there is no response.
    pub async fn recv_response(&mut self) -> Result<Bytes> {
        self.send.finish_request()?;
        let remote = self.detector.remote;
        let limit = self.recv.stall_timeout;
        loop {
            self.wait_for_response().await.unwrap_or_else(|| {
                let why = format!("no response from {remote} within {limit:.1?}");
                Err(Error::unavailable(why))
            })?;
            match self.recv.recv_length().await? {
                None => return Err(malformed(remote, "the stream ended without a response")),
                Some(length) if self.recv.is_progress_report(length) => {}
                Some(length) => return self.recv.recv_frame_of(length).await,
            }
        }
    }

    /// Waits until the peer sends something. `None`: it has stalled.
    async fn wait_for_response(&mut self) -> Option<Result<()>> {
        let detector = &self.detector;
        let limit = self.recv.stall_timeout;
        let plain = limit / PLAIN_WAIT_DIVISOR;
        let mut readable = pin!(self.recv.readable());
        if let Ok(readable) = timeout(plain, &mut readable).await {
            return Some(readable);
        }
        let delivered = self.send.delivered();
        let rest = limit - plain;
        // Boxed, so that the future of every request stays small.
        let slow = Box::pin(async move {
            let first = select(readable, Box::pin(delivered));
            match detector.wait(Awaited::Delivery, rest, first).await? {
                Either::Left((readable, _)) => Some(readable),
                Either::Right((_, readable)) => detector.wait(Awaited::Frame, rest, readable).await,
            }
        });
        slow.await
    }

    /// Runs `work`, which waits for other nodes, before the response to an inbound request. While
    /// `link` is busy, sends progress reports, so that the requester does not give up and send its
    /// data again. The work needs a timeout of its own.
    pub async fn report_progress<T>(&mut self, link: &Link, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            if let Ok(done) = timeout(REPORT_INTERVAL, &mut work).await {
                return done;
            }
            if link.is_busy() {
                let report = Box::pin(self.send_progress_report());
                // Never cut a report short. If it fails, so does the response.
                if let Either::Left((done, report)) = select(work.as_mut(), report).await {
                    let _ = report.await;
                    return done;
                }
            }
        }
    }

    /// Resolves once the requester has dropped its stream or lost its connection. Valid only before
    /// the response to an inbound request.
    pub fn abandoned(&self) -> impl Future<Output = ()> + use<> {
        self.send.delivered().map(drop)
    }

    /// Restarts the stall timeout of the requester. Valid only before the response to an inbound
    /// request. Fails like [`SendHalf::send_bytes`].
    pub async fn send_progress_report(&mut self) -> Result<()> {
        let report = Bytes::from_static(&PROGRESS_REPORT);
        self.send.send_bytes(report).await
    }

    /// Returns a meter of all that arrives on this stream's connection.
    pub fn activity(&self) -> ActivityMeter {
        ActivityMeter(Arc::downgrade(&self.detector))
    }

    /// Returns the total time allowed for `bytes` bytes to arrive on this stream.
    pub fn transfer_timeout(&self, bytes: u64) -> Duration {
        self.recv.transfer_timeout(bytes)
    }

    /// See [`SendHalf::send_frame`].
    pub async fn send_frame(&mut self, frame: &[u8]) -> Result<()> {
        self.send.send_frame(frame).await
    }

    /// See [`RecvHalf::recv_frame`].
    pub async fn recv_frame(&mut self) -> Result<Option<Bytes>> {
        let frame = self.recv.recv_frame().await;
        if matches!(&frame, Err(error) if error.code == Code::Busy) {
            // The peer may already be waiting for a response, so reset that direction too.
            self.send.reset(abort::NOT_SERVED);
        }
        frame
    }

    /// See [`SendHalf::send_frame_vectored`].
    pub async fn send_frame_vectored(&mut self, frame: &[Bytes]) -> Result<()> {
        self.send.send_frame_vectored(frame).await
    }

    /// See [`SendHalf::send_bytes`].
    pub async fn send_bytes(&mut self, bytes: Bytes) -> Result<()> {
        self.send.send_bytes(bytes).await
    }

    /// Like [`Stream::send_bytes`], for the raw bytes of a request. A peer that does not read them
    /// has not stalled while it reports progress.
    pub async fn send_request_bytes(&mut self, bytes: Bytes) -> Result<()> {
        let was_reported = || self.recv.take_progress_reports();
        self.send.send_parts(&mut [bytes], was_reported).await
    }

    /// Stops charging a small request to the budget, because it may wait for a long time. The
    /// service must bound the number of such requests itself.
    pub fn release_request_charge(&mut self) {
        self.recv.release_charge();
    }

    /// Charges a response to the budget for the lifetime of the stream, since it stays in memory
    /// until the peer reads it. The request has been freed by then, so only the excess over the
    /// request is charged.
    ///
    /// # Errors
    /// `busy` if the budget is exhausted because the peer is not reading its responses.
    pub async fn charge_response(&mut self, bytes: usize) -> Result<()> {
        self.charge_response_with_reserve(bytes, 0, Duration::ZERO)
            .await
    }

    /// Like [`Stream::charge_response`], but only if `eighths` eighths of the peer's budget remain
    /// for its other requests. Waits up to `wait` for that.
    ///
    /// # Errors
    /// As [`Stream::charge_response`].
    pub async fn charge_response_with_reserve(
        &mut self,
        bytes: usize,
        eighths: usize,
        wait: Duration,
    ) -> Result<()> {
        if self.recv.charge_response(bytes, eighths, wait).await {
            return Ok(());
        }
        let why = "too many responses from this node are waiting to be read";
        Err(Error::new(Code::Busy, why).hint("request less at once, or try again"))
    }

    /// See [`RecvHalf::recv_bytes`].
    pub async fn recv_bytes(&mut self, max: usize) -> Result<Option<Bytes>> {
        self.recv.recv_bytes(max).await
    }

    /// See [`RecvHalf::recv_into`].
    pub async fn recv_into(&mut self, into: &mut BytesMut, max: usize) -> Result<usize> {
        self.recv.recv_into(into, max).await
    }

    /// See [`RecvHalf::recv_packets`].
    pub async fn recv_packets(&mut self, into: &mut Vec<Bytes>, max: usize) -> Result<usize> {
        self.recv.recv_packets(into, max).await
    }

    /// See [`SendHalf::finish`].
    pub fn finish(&mut self) -> Result<()> {
        self.send.finish()
    }

    /// Splits the stream into its two directions, for concurrent sending and receiving.
    pub fn split(self) -> (SendHalf, RecvHalf) {
        (self.send, self.recv)
    }

    pub(crate) async fn wait_for_first_bytes(&mut self) -> Result<bool> {
        self.recv.wait_for_first_bytes().await
    }

    /// Aborts both directions with `code`.
    pub(crate) fn abort(mut self, code: VarInt) {
        self.send.reset(code);
        self.recv.stop(code);
    }
}
