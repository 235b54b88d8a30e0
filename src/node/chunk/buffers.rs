//! Reusable buffers that collect a chunk's incoming bytes before they are written to disk and
//! forwarded.

use bytes::{Buf, Bytes, BytesMut};
use dfs_core::error::Result;
use dfs_env::WRITE_ALIGN;
use dfs_net::Stream;
use std::collections::VecDeque;
use std::time::Duration;
use tokio::time::Instant;

/// Bytes collected before they are passed on: an efficient size for one hash update, write and
/// send.
pub(super) const SLICE_BYTES: usize = 1 << 20;
/// On a slow line a slice is passed on after this time, however small it is. The nodes that it is
/// forwarded to would otherwise see a stalled stream.
const SLICE_TIME_MAX: Duration = Duration::from_secs(2);
/// Slices kept for reuse. This covers the distance by which a slow node may lag.
const RECYCLED_MAX: usize = 8;

/// Provides the buffers for the consecutive slices of one chunk. A buffer is reused once all
/// references to it are dropped, because faulting in a fresh page costs more than filling it.
pub(crate) struct SliceBuffers {
    /// Capacity of one slice, in bytes.
    capacity: usize,
    current: BytesMut,
    issued: VecDeque<Bytes>,
}

impl SliceBuffers {
    /// Creates the buffers for `len` bytes in total.
    pub fn for_len(len: usize) -> SliceBuffers {
        SliceBuffers {
            capacity: len.min(SLICE_BYTES),
            current: BytesMut::new(),
            issued: VecDeque::new(),
        }
    }

    /// Returns the buffer of the current slice, with capacity for a full slice.
    pub fn current(&mut self) -> &mut BytesMut {
        if self.current.capacity() < self.capacity && self.current.is_empty() {
            self.current = self.reuse_or_allocate();
        }
        &mut self.current
    }

    /// Reads from a stream until the current slice has `wanted` bytes, or is due to be passed on.
    /// Returns its length; `None` if the stream ends first.
    pub async fn fill(&mut self, wanted: usize, stream: &mut Stream) -> Result<Option<usize>> {
        let due = Instant::now() + SLICE_TIME_MAX;
        loop {
            let capacity = wanted - self.current().len();
            if stream.recv_into(self.current(), capacity).await? == 0 {
                return Ok(None);
            }
            if self.current().len() == wanted || Instant::now() >= due {
                return Ok(Some(self.current().len()));
            }
        }
    }

    /// Finishes the current slice and returns it.
    pub fn take(&mut self) -> Bytes {
        let slice = std::mem::take(&mut self.current).freeze();
        if self.issued.len() == RECYCLED_MAX {
            self.issued.pop_front();
        }
        self.issued.push_back(slice.clone());
        slice
    }

    fn reuse_or_allocate(&mut self) -> BytesMut {
        // The oldest slice is the first that its readers release.
        if let Some(oldest) = self.issued.pop_front() {
            match oldest.try_into_mut() {
                Ok(mut memory) => {
                    memory.clear();
                    return memory;
                }
                Err(oldest) => self.issued.push_front(oldest),
            }
        }
        aligned(self.capacity)
    }
}

/// Allocates a block-aligned buffer, so that it can be written to disk without a copy.
fn aligned(capacity: usize) -> BytesMut {
    let mut memory = BytesMut::with_capacity(capacity + WRITE_ALIGN);
    let before = memory.as_ptr().align_offset(WRITE_ALIGN);
    memory.resize(before, 0);
    memory.advance(before);
    memory
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_is_reused_once_it_is_released() {
        let mut slices = SliceBuffers::for_len(100);
        slices.current().extend_from_slice(b"one");
        let one = slices.take();
        slices.current().extend_from_slice(b"two");
        let two = slices.take();
        assert_eq!((&one[..], &two[..]), (&b"one"[..], &b"two"[..]));
        let first = one.as_ptr();
        assert_eq!(first.align_offset(WRITE_ALIGN), 0);
        drop(one);
        slices.current().extend_from_slice(b"three");
        assert_eq!(slices.current().as_ptr(), first);
        assert_eq!(slices.take(), "three");
        assert_eq!(two, "two");
    }

    #[test]
    fn the_reuse_queue_stays_bounded_if_no_buffer_is_released() {
        let mut slices = SliceBuffers::for_len(100);
        for _ in 0..3 * RECYCLED_MAX {
            slices.current().extend_from_slice(b"x");
            std::mem::forget(slices.take());
            assert!(slices.issued.len() <= RECYCLED_MAX);
        }
    }
}
