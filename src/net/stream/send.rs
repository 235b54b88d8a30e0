//! The sending direction of a stream: writes frames and raw bytes, and aborts if the peer stops
//! reading. Part of `Stream`.

use crate::error::{self, abort};
use crate::options::transfer_timeout_with;
use crate::stall::{Awaited, StallDetector};
use crate::stream::raw::RawSend;
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Error, Result};
use dfs_core::limits::FRAME_BYTES_MAX;
use quinn::VarInt;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::timeout;

/// Frames of at least this size are sent without being copied after their length prefix.
const ZERO_COPY_BYTES_MIN: usize = 16 * 1024;
/// A stream that has sent more than this is bulk data. It yields to all smaller ones, so that
/// control requests do not wait behind it.
const BULK_BYTES_MIN: u64 = 16 * 1024;
const BULK_PRIORITY: i32 = -1;

/// The sending direction. Dropping it without [`SendHalf::finish`] resets it, so the peer sees an
/// error instead of an early end.
pub struct SendHalf {
    stream: RawSend,
    detector: Arc<StallDetector>,
    pub(super) stall_timeout: Duration,
    /// The peer opened the stream, and must read at a minimum rate.
    is_inbound: bool,
    sent_bytes: u64,
    finished: bool,
    /// The stream carries a complete request, which is useless once the stream is dropped.
    is_request: bool,
}

impl SendHalf {
    pub(super) fn new(
        stream: RawSend,
        detector: Arc<StallDetector>,
        stall_timeout: Duration,
        is_inbound: bool,
    ) -> SendHalf {
        SendHalf {
            stream,
            detector,
            stall_timeout,
            is_inbound,
            sent_bytes: 0,
            finished: false,
            is_request: false,
        }
    }

    /// Sends one frame. Returns once QUIC has accepted all of it, which does not mean that it has
    /// arrived.
    ///
    /// # Errors
    /// `usage` if the frame exceeds `FRAME_BYTES_MAX` (nothing is sent); `unavailable` if the peer
    /// is gone, reads nothing for the stall timeout or reads too slowly; `busy` if the peer did not
    /// accept the request.
    pub async fn send_frame(&mut self, frame: &[u8]) -> Result<()> {
        let head = length_prefix(frame.len())?;
        // Use one buffer, so that the length and the body share a packet if they fit.
        let mut framed = BytesMut::with_capacity(head.len() + frame.len());
        framed.extend_from_slice(&head);
        framed.extend_from_slice(frame);
        self.send_bytes(framed.freeze()).await
    }

    /// Like [`SendHalf::send_frame`], for a frame in one or more buffers. A large one is not copied.
    ///
    /// # Errors
    /// As [`SendHalf::send_frame`].
    pub async fn send_frame_vectored(&mut self, frame: &[Bytes]) -> Result<()> {
        if let [only] = frame
            && only.len() < ZERO_COPY_BYTES_MIN
        {
            return self.send_frame(only).await;
        }
        let head = length_prefix(frame.iter().map(Bytes::len).sum())?;
        let mut parts = [&[Bytes::copy_from_slice(&head)], frame].concat();
        self.send_parts(&mut parts, || false).await
    }

    /// Sends raw bytes without copying them.
    ///
    /// # Errors
    /// As [`SendHalf::send_frame`].
    pub async fn send_bytes(&mut self, bytes: Bytes) -> Result<()> {
        self.send_parts(&mut [bytes], || false).await
    }

    /// Sends all parts. A stall is not one if `was_reported` finds a new progress report.
    pub(super) async fn send_parts(
        &mut self,
        parts: &mut [Bytes],
        mut was_reported: impl FnMut() -> bool,
    ) -> Result<()> {
        let bytes: u64 = parts.iter().map(|part| part.len() as u64).sum();
        let was_bulk = self.is_bulk();
        self.sent_bytes += bytes;
        if self.is_bulk() && !was_bulk {
            self.stream.set_priority(BULK_PRIORITY);
        }
        let stream = &mut self.stream;
        let detector = &self.detector;
        let limit = self.stall_timeout;
        let sending = async {
            while parts.iter().any(|part| !part.is_empty()) {
                match (detector.wait(Awaited::Space, limit, stream.write(parts))).await {
                    Some(Ok(())) => {}
                    Some(Err(e)) => return Some(Err(error::from_write_error(&e, detector.remote))),
                    None if was_reported() => {}
                    None => return None,
                }
            }
            Some(Ok(()))
        };
        // The data waits in memory, so limit the total time that a slow reader can hold it.
        let total = if self.is_inbound {
            transfer_timeout_with(limit, bytes)
        } else {
            Duration::MAX
        };
        let sent = timeout(total, sending).await.ok().flatten();
        sent.unwrap_or_else(|| {
            self.reset(abort::STALLED);
            Err(self.detector.stalled(limit))
        })
    }

    fn is_bulk(&self) -> bool {
        self.sent_bytes > BULK_BYTES_MIN
    }

    /// Ends a request, unless the direction was aborted.
    pub(super) fn finish_request(&mut self) -> Result<()> {
        self.is_request = true;
        self.finish()
    }

    /// Resolves once nothing more will be delivered. Returns true if that is because the peer has
    /// acknowledged the end of the stream.
    pub(super) fn delivered(&self) -> impl Future<Output = bool> + use<> {
        self.stream.delivered()
    }

    /// Waits until a finished direction is delivered, and discards the rest if the peer stops
    /// reading. quinn would send all that it has buffered.
    pub async fn linger(mut self) {
        let delivered = self.delivered();
        let waiting = (self.detector).wait(Awaited::Delivery, self.stall_timeout, delivered);
        if waiting.await != Some(true) {
            self.reset(abort::ABANDONED);
        }
    }

    /// Ends the sending direction. Data already sent is still delivered. Idempotent.
    ///
    /// # Errors
    /// `failed` if the direction was aborted earlier.
    pub fn finish(&mut self) -> Result<()> {
        if !self.finished && !self.stream.finish() {
            let remote = self.detector.remote;
            return Err(Error::failed(format!("the stream to {remote} was aborted")));
        }
        self.finished = true;
        Ok(())
    }

    pub(super) fn reset(&mut self, code: VarInt) {
        self.stream.reset(code);
        self.finished = true;
    }
}

/// Returns the length prefix of a frame.
///
/// # Errors
/// `usage` if the frame is too long.
fn length_prefix(bytes: usize) -> Result<[u8; 4]> {
    if bytes > FRAME_BYTES_MAX {
        return Err(Error::usage(format!(
            "the request is too large ({bytes} bytes, at most {FRAME_BYTES_MAX})"
        ))
        .hint("send it in smaller parts"));
    }
    let length = u32::try_from(bytes).expect("FRAME_BYTES_MAX fits 32 bits");
    Ok(length.to_le_bytes())
}

impl Drop for SendHalf {
    fn drop(&mut self) {
        // The rest of a rejected or abandoned request must not share the link with its retry.
        if !self.finished || self.is_request && self.is_bulk() {
            self.reset(abort::ABANDONED);
        }
    }
}
