//! Receives the bytes of a fragment in slices, which are hashed and forwarded as they arrive.

use bytes::{Bytes, BytesMut};
use dfs_core::error::{Error, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_env::WRITE_ALIGN;
use dfs_net::Stream;
use dfs_store::chunks::aligned_buffer;
use std::time::Duration;
use tokio::time::Instant;

/// Bytes collected before they are passed on. A slice leaves at the full rate of the link, so a larger
/// one would overflow the queue of a switch port that also has another sender.
pub(super) const SLICE_BYTES: usize = GROUP_BYTES as usize;
/// Consecutive slices share an allocation of this size, which the store writes at once.
const BUFFER_BYTES: usize = 1 << 20;
/// On a slow link a slice is passed on after this time, however small it is. The nodes that it is
/// forwarded to would otherwise see a stalled stream.
const SLICE_TIME_MAX: Duration = Duration::from_secs(2);

/// Reads exactly the bytes of one fragment from a stream, slice by slice.
pub(super) struct SliceReader {
    len: usize,
    received: usize,
    started: Instant,
    /// Space for the bytes up to the next multiple of `BUFFER_BYTES`.
    buffer: BytesMut,
    /// Empty between reads; kept for its capacity.
    packets: Vec<Bytes>,
    /// A slice may be a part of the sender's buffer, if the sender is in this process.
    pub may_share: bool,
}

impl SliceReader {
    pub fn new(len: u32) -> SliceReader {
        SliceReader {
            len: len as usize,
            received: 0,
            started: Instant::now(),
            buffer: BytesMut::new(),
            packets: Vec::new(),
            may_share: true,
        }
    }

    /// Returns the next slice, or `None` after the last.
    ///
    /// # Errors
    /// `usage` if the stream ends early; `unavailable` if it stalls or is too slow.
    pub async fn next(&mut self, stream: &mut Stream) -> Result<Option<Bytes>> {
        let len = self.len;
        let got = self.received;
        if got == len {
            return Ok(None);
        }
        // Enforce a minimum rate, because the writer holds memory and a write permit of the store.
        if self.started.elapsed() > stream.transfer_timeout(got as u64) {
            let error = format!("a chunk arrives too slowly ({got} of {len} bytes so far)");
            return Err(Error::unavailable(error).hint("try again"));
        }
        let mut missing = (len - got).min(SLICE_BYTES - got % SLICE_BYTES);
        let due = Instant::now() + SLICE_TIME_MAX;
        while missing > 0 && (self.buffer.is_empty() || Instant::now() < due) {
            let received = stream.recv_packets(&mut self.packets, missing).await?;
            if received == 0 {
                return Err(Error::usage(
                    "the chunk's bytes ended before the declared length",
                ));
            }
            if let Some(slice) = self
                .packets
                .pop_if(|last| self.may_share && is_entire_slice(last))
            {
                self.received += slice.len();
                return Ok(Some(slice));
            }
            if self.buffer.is_empty() && self.buffer.capacity() < missing {
                self.buffer = aligned_buffer((len - got).min(BUFFER_BYTES - got % BUFFER_BYTES));
            }
            for packet in self.packets.drain(..) {
                self.buffer.extend_from_slice(&packet);
            }
            missing -= received;
        }
        self.received += self.buffer.len();
        Ok(Some(self.buffer.split().freeze()))
    }
}

/// Returns whether received bytes can be stored without a copy. Only this node's gateway sends such
/// pieces. Each keeps the gateway's buffer of the chunk alive until it is written or acknowledged.
fn is_entire_slice(bytes: &Bytes) -> bool {
    bytes.len() == SLICE_BYTES && bytes.as_ptr().addr().is_multiple_of(WRITE_ALIGN)
}

/// Receives exactly `len` bytes of a fragment from another node, into one buffer.
///
/// # Errors
/// `unavailable` if the stream ends early or stalls.
pub(super) async fn receive_exactly(stream: &mut Stream, len: usize) -> Result<Bytes> {
    let mut bytes = aligned_buffer(len);
    while bytes.len() < len {
        let missing = len - bytes.len();
        if stream.recv_into(&mut bytes, missing).await? == 0 {
            return Err(Error::unavailable("a node ended a fragment early"));
        }
    }
    Ok(bytes.freeze())
}
