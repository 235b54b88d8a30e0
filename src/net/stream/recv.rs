//! The receiving direction of a stream: reads frames and raw bytes, charges frames to the memory
//! budget, and aborts if the peer stalls. Part of `Stream`.

use crate::budget::{Budget, Permit};
use crate::error::{self, abort};
use crate::options::transfer_timeout_with;
use crate::stall::{Awaited, StallDetector};
use crate::stream::raw::RawRecv;
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::FRAME_BYTES_MAX;
use futures::FutureExt;
use quinn::VarInt;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Memory reserved for a frame before any of its body has arrived.
const FRAME_RESERVE_BYTES: usize = 64 * 1024;
/// Fixed overhead charged per frame, in KiB: even a small frame costs a task and a stream.
const FRAME_OVERHEAD_KIB: usize = 4;
/// How long a frame waits for budget. The wait is short because unread data fills the connection
/// window, which blocks streams that do have budget.
const BUDGET_WAIT: Duration = Duration::from_millis(150);
/// Packets taken from a stream in one read.
const PACKETS_PER_READ: usize = 32;
/// A length prefix that no frame follows: the peer is still working on the request.
pub(super) const PROGRESS_REPORT: [u8; 4] = 0xffff_fffe_u32.to_le_bytes();

/// The receiving direction. Dropping it before its end tells the peer to stop sending.
pub struct RecvHalf {
    stream: RawRecv,
    detector: Arc<StallDetector>,
    pub(super) stall_timeout: Duration,
    /// Data read from the stream but not yet returned, in order. No element is empty.
    unread: VecDeque<Bytes>,
    /// The budget charged for the frames received so far, held until the stream is dropped. `None`
    /// on the client side.
    charge: Option<FrameCharge>,
}

/// Limits on the frame memory of one connection.
#[derive(Clone)]
pub(crate) struct FrameLimits {
    /// The connection's memory budget, in KiB.
    pub(crate) memory: Arc<Budget>,
    /// The size of a connection's budget, in KiB. Response reserves are fractions of it.
    pub(crate) connection_kib_max: usize,
    /// Maximum frame length.
    pub(crate) frame_bytes_max: usize,
}

struct FrameCharge {
    /// In KiB.
    permit: Permit,
    connection_kib_max: usize,
    frame_bytes_max: usize,
}

impl RecvHalf {
    /// Wraps a direction. With `limits`, its frames are charged to a budget.
    pub(super) fn new(
        stream: RawRecv,
        detector: Arc<StallDetector>,
        stall_timeout: Duration,
        limits: Option<FrameLimits>,
    ) -> RecvHalf {
        RecvHalf {
            stream,
            detector,
            stall_timeout,
            unread: VecDeque::new(),
            charge: limits.map(|limits| FrameCharge {
                permit: Permit::new(limits.memory),
                connection_kib_max: limits.connection_kib_max,
                frame_bytes_max: limits.frame_bytes_max,
            }),
        }
    }

    pub(super) fn transfer_timeout(&self, bytes: u64) -> Duration {
        transfer_timeout_with(self.stall_timeout, bytes)
    }

    pub(super) fn release_charge(&mut self) {
        if let Some(charge) = &mut self.charge {
            charge.permit.release_all();
        }
    }

    /// Raises the stream's charge to `bytes`, provided that `eighths` eighths of the budget remain.
    /// Waits up to `wait` for that, and then returns false.
    pub(super) async fn charge_response(
        &mut self,
        bytes: usize,
        eighths: usize,
        wait: Duration,
    ) -> bool {
        let Some(charge) = &mut self.charge else {
            return true;
        };
        let reserve = charge.connection_kib_max / 8 * eighths;
        let more = (bytes / 1_024).saturating_sub(charge.permit.acquired());
        more == 0 || charge.permit.acquire(more, reserve, wait).await
    }

    /// Receives the next frame, or `None` at the end of the stream. Waits indefinitely for the
    /// frame to start, then at most the stall timeout between its parts.
    ///
    /// # Errors
    /// `unavailable` if the peer is gone, stalls, or sends a truncated frame or one longer than
    /// `FRAME_BYTES_MAX`; `busy` if the peer did not accept the request or the frame budget is
    /// exhausted.
    pub async fn recv_frame(&mut self) -> Result<Option<Bytes>> {
        loop {
            match self.recv_length().await? {
                None => return Ok(None),
                Some(length) if self.is_progress_report(length) => {}
                Some(length) => return self.recv_frame_of(length).await.map(Some),
            }
        }
    }

    /// Only the side that serves a stream reports progress, so a client cannot keep one open so.
    pub(super) fn is_progress_report(&self, length: usize) -> bool {
        self.charge.is_none() && length == u32::from_le_bytes(PROGRESS_REPORT) as usize
    }

    /// Consumes the progress reports that have arrived, without waiting. Returns true if there were
    /// any. The stream must be at the start of a frame.
    pub(super) fn take_progress_reports(&mut self) -> bool {
        let mut found = false;
        loop {
            let buffered: usize = self.unread.iter().map(Bytes::len).sum();
            if buffered < PROGRESS_REPORT.len() {
                match self.stream.read(usize::MAX).now_or_never() {
                    Some(Ok(Some(part))) => self.unread.push_back(part),
                    // After an error or the end, the next read fails or ends too.
                    _ => return found,
                }
                continue;
            }
            let head = self.unread.iter().flat_map(|part| part.iter());
            if !head.take(PROGRESS_REPORT.len()).eq(&PROGRESS_REPORT) {
                return found;
            }
            for _ in PROGRESS_REPORT {
                self.take_unread(1);
            }
            found = true;
        }
    }

    /// Receives the body of a frame whose length has been read.
    pub(super) async fn recv_frame_of(&mut self, length: usize) -> Result<Bytes> {
        let (max, total) = match &self.charge {
            Some(charge) => (charge.frame_bytes_max, self.transfer_timeout(length as u64)),
            None => (FRAME_BYTES_MAX, Duration::MAX),
        };
        if length > max {
            return Err(self.malformed(&format!("a frame of {length} bytes")));
        }
        let frame = timeout(total, self.recv_body(length)).await;
        frame.unwrap_or_else(|_| Err(self.stalled()))
    }

    /// Receives a frame body, charging and allocating memory as it arrives, so that merely
    /// announcing a frame costs almost nothing. Starts only if the entire frame currently fits;
    /// otherwise many partly received frames would block each other.
    async fn recv_body(&mut self, length: usize) -> Result<Bytes> {
        let mut reserved = length.min(FRAME_RESERVE_BYTES);
        let rest = (length - reserved).div_ceil(1_024);
        let first = reserved / 1_024 + FRAME_OVERHEAD_KIB;
        self.charge(first, rest, BUDGET_WAIT).await?;
        // Copy out of the packets, so that a small retained frame does not pin their buffers.
        let mut frame = BytesMut::with_capacity(reserved);
        while frame.len() < length {
            if frame.len() == reserved {
                let more = reserved.min(length - reserved);
                self.charge(more.div_ceil(1_024), 0, Duration::ZERO).await?;
                reserved += more;
                // Each doubling leaves a freed buffer behind, so skip the last and largest ones.
                // Pages take no memory before they are written.
                let capacity = if reserved < length / 8 {
                    reserved
                } else {
                    length
                };
                frame.reserve(capacity - frame.len());
            }
            match self.recv_bytes(reserved - frame.len()).await? {
                Some(part) => frame.extend_from_slice(&part),
                None => return Err(self.malformed("a truncated frame")),
            }
        }
        Ok(frame.freeze())
    }

    /// Charges `kib` to the budget, provided that `rest` remains available. Waits up to `wait`
    /// for that.
    ///
    /// # Errors
    /// `busy` if too little is available; the request is rejected.
    async fn charge(&mut self, kib: usize, rest: usize, wait: Duration) -> Result<()> {
        if let Some(charge) = &mut self.charge
            && !charge.permit.acquire(kib, rest, wait).await
        {
            self.stop(abort::NOT_SERVED);
            let from = self.detector.remote;
            let why =
                format!("too many large requests at once (a request from {from} was rejected)");
            return Err(Error::new(Code::Busy, why));
        }
        Ok(())
    }

    /// Receives between 1 and `max` raw bytes without copying, or `None` at the end of the stream.
    /// `max` must not be 0.
    ///
    /// # Errors
    /// `unavailable` if the peer is gone or sends nothing for the stall timeout.
    pub async fn recv_bytes(&mut self, max: usize) -> Result<Option<Bytes>> {
        if let Some(part) = self.take_unread(max) {
            return Ok(Some(part));
        }
        let reading = self.stream.read(max);
        match (self
            .detector
            .wait(Awaited::Frame, self.stall_timeout, reading))
        .await
        {
            Some(Ok(part)) => Ok(part),
            Some(Err(e)) => Err(error::from_read_error(&e, self.detector.remote)),
            None => Err(self.stalled()),
        }
    }

    /// Appends between 1 and `max` available raw bytes to `into` and returns their number, or 0 at
    /// the end of the stream. `max` must not be 0. Suited to long streams, because one call takes
    /// many packets.
    ///
    /// # Errors
    /// As [`RecvHalf::recv_bytes`].
    pub async fn recv_into(&mut self, into: &mut BytesMut, max: usize) -> Result<usize> {
        let put = |part: Bytes| into.extend_from_slice(&part);
        self.recv_many(max, put).await
    }

    /// Like [`RecvHalf::recv_into`], but appends the packets without copying them.
    pub async fn recv_packets(&mut self, into: &mut Vec<Bytes>, max: usize) -> Result<usize> {
        self.recv_many(max, |part| into.push(part)).await
    }

    async fn recv_many(&mut self, max: usize, mut put: impl FnMut(Bytes)) -> Result<usize> {
        if self.unread.is_empty() {
            let mut packets: [Bytes; PACKETS_PER_READ] = Default::default();
            let reading = self.stream.read_many(&mut packets);
            match (self
                .detector
                .wait(Awaited::RawBytes, self.stall_timeout, reading))
            .await
            {
                Some(Ok(())) => {}
                Some(Err(e)) => return Err(error::from_read_error(&e, self.detector.remote)),
                None => return Err(self.stalled()),
            }
            self.detector
                .record_received(packets.iter().map(Bytes::len).sum());
            let filled = packets.into_iter().filter(|packet| !packet.is_empty());
            self.unread.extend(filled);
        }
        let mut taken = 0;
        while taken < max
            && let Some(part) = self.take_unread(max - taken)
        {
            taken += part.len();
            put(part);
        }
        Ok(taken)
    }

    /// Takes up to `max` bytes of buffered data.
    fn take_unread(&mut self, max: usize) -> Option<Bytes> {
        let first = self.unread.front_mut()?;
        if first.len() > max {
            return Some(first.split_to(max));
        }
        self.unread.pop_front()
    }

    /// Waits up to the stall timeout for the first bytes of an inbound stream. Returns false if it
    /// ends without any.
    pub(super) async fn wait_for_first_bytes(&mut self) -> Result<bool> {
        if self.unread.is_empty() {
            // Read only the length prefix, which every request has.
            let first = self.recv_bytes(4).await?;
            self.unread.extend(first);
        }
        Ok(!self.unread.is_empty())
    }

    /// Waits until a frame starts or the stream ends. Cancel-safe.
    pub(super) async fn readable(&mut self) -> Result<()> {
        if self.unread.is_empty() {
            let first = self.recv_some(4).await?;
            self.unread.extend(first);
        }
        Ok(())
    }

    pub(super) async fn recv_length(&mut self) -> Result<Option<usize>> {
        let mut head = [0; 4];
        let mut have = 0;
        while have < head.len() {
            let part = if have == 0 {
                self.recv_some(head.len()).await?
            } else {
                self.recv_bytes(head.len() - have).await?
            };
            match part {
                Some(part) => {
                    head[have..have + part.len()].copy_from_slice(&part);
                    have += part.len();
                }
                None if have == 0 => return Ok(None),
                None => return Err(self.malformed("a truncated frame")),
            }
        }
        Ok(Some(u32::from_le_bytes(head) as usize))
    }

    async fn recv_some(&mut self, max: usize) -> Result<Option<Bytes>> {
        if let Some(part) = self.take_unread(max) {
            return Ok(Some(part));
        }
        let read = self.stream.read(max).await;
        read.map_err(|e| error::from_read_error(&e, self.detector.remote))
    }

    /// Consumes the end of the stream if it has already arrived.
    fn consume_end(&mut self) {
        let _ = self.stream.read(1).now_or_never();
    }

    fn malformed(&mut self, why: &str) -> Error {
        self.stop(abort::MALFORMED);
        error::malformed(self.detector.remote, why)
    }

    fn stalled(&mut self) -> Error {
        self.stop(abort::STALLED);
        self.detector.stalled(self.stall_timeout)
    }

    pub(super) fn stop(&mut self, code: VarInt) {
        self.stream.stop(code);
    }
}

impl Drop for RecvHalf {
    /// Consumes the end of the stream, which usually arrives with the last bytes of the response
    /// but which callers never read. Otherwise every call would cost a packet that tells the peer
    /// to stop.
    fn drop(&mut self) {
        self.consume_end();
    }
}
