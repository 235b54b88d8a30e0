//! Receives the bytes of a fragment in slices, which are hashed, written and forwarded as a whole.

use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_net::Stream;
use dfs_store::chunks::aligned_buffer;
use std::time::Duration;
use tokio::time::Instant;

/// Bytes collected before they are passed on: an efficient size for one hash update, write and
/// send.
const SLICE_BYTES: usize = 1 << 20;
/// On a slow link a slice is passed on after this time, however small it is. The nodes that it is
/// forwarded to would otherwise see a stalled stream.
const SLICE_TIME_MAX: Duration = Duration::from_secs(2);
/// The start of a fragment may be passed on in slices of this size. The next link then does not idle
/// while a first slice arrives, which may be the entire chunk. To a distant node, the slow starts of
/// both connections overlap.
const FIRST_SLICES_BYTES: usize = SLICE_BYTES / 16;

/// Reads exactly the bytes of one fragment from a stream, slice by slice.
pub(super) struct SliceReader {
    len: usize,
    received: usize,
    started: Instant,
    /// The first slices are small, which costs a copy.
    starts_small: bool,
}

impl SliceReader {
    pub fn new(len: u32, starts_small: bool) -> SliceReader {
        SliceReader {
            len: len as usize,
            received: 0,
            started: Instant::now(),
            starts_small,
        }
    }

    /// Like [`SliceReader::next`], while `work` processes the previous slice. QUIC would otherwise
    /// buffer what arrives meanwhile, and copy a long backlog once more.
    pub async fn next_during<T>(
        &mut self,
        stream: &mut Stream,
        work: impl Future<Output = Result<T>>,
    ) -> Result<(T, Option<Bytes>)> {
        futures::future::try_join(work, self.next(stream)).await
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
        let slice_bytes = if self.starts_small && got < SLICE_BYTES {
            FIRST_SLICES_BYTES
        } else {
            SLICE_BYTES
        };
        let wanted = (len - got).min(slice_bytes - got % slice_bytes);
        let Some(slice) = receive_slice(stream, wanted).await? else {
            return Err(Error::usage(
                "the chunk's bytes ended before the declared length",
            ));
        };
        self.received += slice.len();
        Ok(Some(slice))
    }
}

/// Receives `wanted` bytes, or those that arrive within `SLICE_TIME_MAX`. Returns `None` if the stream
/// ends first.
async fn receive_slice(stream: &mut Stream, wanted: usize) -> Result<Option<Bytes>> {
    let mut slice = aligned_buffer(wanted);
    let due = Instant::now() + SLICE_TIME_MAX;
    loop {
        let missing = wanted - slice.len();
        if stream.recv_into(&mut slice, missing).await? == 0 {
            return Ok(None);
        }
        if slice.len() == wanted || Instant::now() >= due {
            return Ok(Some(slice.freeze()));
        }
    }
}
