//! The body of a gateway's request: a stream that another machine sends at a pace of its own. Cuts it
//! into chunks within the shared budget.
//!
//! A slow sender must not keep that memory from others. So a body asks for memory only when it has
//! `HEAD_BYTES` in hand, and if others are waiting after `FILL_TIME_MAX`, it ends the chunk early.

use crate::state::budget::Share;
use bytes::{Buf, Bytes, BytesMut};
use dfs_core::error::{Error, Result};
use dfs_core::limits::EMBEDDED_BYTES_MAX;
use dfs_core::types::ChunkHash;
use futures::{Stream, StreamExt};
use std::time::Duration;
use tokio::sync::SemaphorePermit;

/// Bytes that a body holds outside the budget: as many as one that is embedded. A chunk that is
/// ended early has a multiple of this.
const HEAD_BYTES: usize = EMBEDDED_BYTES_MAX as usize;
/// How long a chunk may take to arrive while other uploads wait for memory.
const FILL_TIME_MAX: Duration = Duration::from_secs(1);

/// Reads a body, and checks its length.
pub(crate) struct BodyReader<'b> {
    stream: Box<dyn Stream<Item = Result<Bytes>> + Send + Unpin + 'b>,
    /// The length that the sender has declared, if any.
    declared: Option<u64>,
    received: u64,
    /// The bytes that were received and are in no chunk yet: `head`, followed by `frame`.
    head: BytesMut,
    frame: Bytes,
    has_ended: bool,
    /// The body itself has failed, so its upload cannot be resumed.
    pub(super) has_failed: bool,
    /// Hashes the bytes that have left the reader. `None`: the content needs no hash.
    pub(super) hasher: Option<Box<blake3::Hasher>>,
}

/// The bytes of one chunk, with their share of the budget.
pub(super) struct BodyChunk<'a> {
    pub(super) offset: u64,
    pub(super) bytes: Bytes,
    /// The body has ended without an error, and no chunk follows.
    pub(super) is_last: bool,
    pub(super) memory: SemaphorePermit<'a>,
}

impl<'b> BodyReader<'b> {
    pub(crate) fn new(
        stream: impl Stream<Item = Result<Bytes>> + Send + Unpin + 'b,
        declared: Option<u64>,
    ) -> BodyReader<'b> {
        BodyReader {
            stream: Box::new(stream),
            declared,
            received: 0,
            head: BytesMut::new(),
            frame: Bytes::new(),
            has_ended: false,
            has_failed: false,
            hasher: Some(Box::default()),
        }
    }

    /// Saves the work of hashing the entire content, for a body that is only part of a file.
    pub(crate) fn without_hash(mut self) -> Self {
        self.hasher = None;
        self
    }

    /// Returns the entire body if it has at most `bytes_max`. Reads nothing if it is declared to be
    /// longer, so that a rejected upload is not even sent.
    pub(super) async fn read_if_small(&mut self, bytes_max: u64) -> Result<Option<Bytes>> {
        if self.declared > Some(bytes_max) {
            return Ok(None);
        }
        self.head.reserve(self.declared.unwrap_or(0) as usize);
        self.fill_head(bytes_max as usize + 1).await?;
        let is_small = self.head.len() as u64 <= bytes_max;
        Ok(is_small.then(|| std::mem::take(&mut self.head).freeze()))
    }

    /// Returns the next chunk; `None` after the end. It ends at the next multiple of the size that
    /// `share` allows, unless the sender is slow. So an idle gateway cuts as `dfs put` does.
    pub(super) async fn next_chunk<'a>(
        &mut self,
        share: &Share<'a>,
        chunk_bytes: u64,
    ) -> Result<Option<BodyChunk<'a>>> {
        self.head
            .reserve(HEAD_BYTES.saturating_sub(self.head.len()));
        self.fill_head(HEAD_BYTES).await?;
        if self.head.is_empty() {
            return Ok(None);
        }
        let offset = self.received - (self.head.len() + self.frame.len()) as u64;
        let size = self.has_ended.then_some(self.received).or(self.declared);
        let chunk_bytes = share.chunk_bytes(chunk_bytes);
        let rest = size.map_or(u64::MAX, |size| size - offset);
        let len = rest.min(chunk_bytes - offset % chunk_bytes);
        let (mut buffer, memory) = share.acquire(len).await;
        let (chunk, is_rest, len) = (&mut buffer.bytes, len == rest, len as usize);
        let mut due = tokio::time::Instant::now() + FILL_TIME_MAX;
        loop {
            take(&mut self.head, chunk, len);
            take(&mut self.frame, chunk, len);
            // After the declared length, the end of the stream says whether the body is valid.
            if self.has_ended || chunk.len() == len && !is_rest {
                break;
            }
            let received = tokio::time::timeout_at(due, self.receive()).await;
            received.unwrap_or(Ok(()))?;
            if tokio::time::Instant::now() < due {
                continue;
            }
            if share.is_contended() && !self.has_ended {
                if chunk.len() < len {
                    // The head had fewer than `len` bytes, so it is empty, and was full.
                    let end = chunk.len() - chunk.len() % HEAD_BYTES;
                    self.head.extend_from_slice(&chunk[end..]);
                    chunk.truncate(end);
                }
                break;
            }
            due = tokio::time::Instant::now() + FILL_TIME_MAX;
        }
        Ok(Some(BodyChunk {
            offset,
            bytes: buffer.freeze(),
            is_last: self.has_ended && self.head.is_empty(),
            memory,
        }))
    }

    /// Reads the body to its end, and returns the hash of all of it.
    pub(super) async fn hash_to_end(&mut self) -> Result<ChunkHash> {
        let mut hasher = self.hasher.take().ok_or_else(|| {
            Error::unavailable("the upload was interrupted").hint("send the request again")
        })?;
        loop {
            hasher.update(&self.head.split());
            hasher.update(&std::mem::take(&mut self.frame));
            if self.has_ended {
                return Ok(ChunkHash(*hasher.finalize().as_bytes()));
            }
            self.receive().await?;
        }
    }

    /// Receives until the head has `len` bytes, or the body has ended.
    async fn fill_head(&mut self, len: usize) -> Result<()> {
        loop {
            let more = self.frame.len().min(len.saturating_sub(self.head.len()));
            self.head.extend_from_slice(&self.frame.split_to(more));
            if self.head.len() >= len || self.has_ended {
                return Ok(());
            }
            self.receive().await?;
        }
    }

    /// Replaces the empty frame with the next, or finds the end. Cancelling it loses nothing.
    async fn receive(&mut self) -> Result<()> {
        debug_assert!(self.frame.is_empty() && !self.has_ended);
        if self.has_failed {
            return Err(Error::usage("the body is incomplete"));
        }
        let next = self.stream.next().await.transpose();
        let frame = next.and_then(|frame| self.count(frame));
        self.has_failed = frame.is_err();
        match frame? {
            Some(frame) => self.frame = frame,
            None => self.has_ended = true,
        }
        Ok(())
    }

    /// Counts a frame, or the end of the body, against the declared length.
    fn count(&mut self, frame: Option<Bytes>) -> Result<Option<Bytes>> {
        self.received += frame.as_ref().map_or(0, |frame| frame.len() as u64);
        let why = match (self.declared, self.received) {
            (Some(declared), received) if received > declared => {
                format!("the body is longer than the declared {declared} bytes")
            }
            (Some(declared), received) if received < declared && frame.is_none() => {
                format!("the body ended after {received} of the declared {declared} bytes")
            }
            _ => return Ok(frame),
        };
        Err(Error::usage(why).hint("nothing was written; send it again"))
    }
}

/// Moves bytes to `chunk` until that has `len`.
fn take(from: &mut impl Buf, chunk: &mut Vec<u8>, len: usize) {
    let more = from.remaining().min(len - chunk.len());
    chunk.extend_from_slice(&from.chunk()[..more]);
    from.advance(more);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::budget::StreamBudget;
    use dfs_core::limits::MIB;
    use proptest::prelude::*;
    use std::sync::Arc;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Frames of any size and at any pace, while another upload waits for memory.
        #[test]
        fn the_chunks_are_the_body(
            frames in prop::collection::vec(
                (prop_oneof![0usize..3, Just(HEAD_BYTES), 0usize..900_000], 0u64..1_500), 0..8
            ),
            is_declared: bool,
            chunk_bytes in prop_oneof![Just(100_000), Just(MIB), Just(3 * MIB)],
        ) {
            let size: usize = frames.iter().map(|(len, _)| len).sum();
            let content = Bytes::from(crate::tests::bytes(size as u64, 1));
            let mut rest = content.clone();
            let body = futures::stream::iter(frames).then(move |(len, pause)| {
                let frame = rest.split_to(len);
                async move {
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                    Ok(frame)
                }
            });
            let mut reader = BodyReader::new(body.boxed(), is_declared.then_some(size as u64));
            let budget = Arc::new(StreamBudget::new(4 * MIB, 0));
            let cut = async {
                if let Some(small) = reader.read_if_small(EMBEDDED_BYTES_MAX).await.unwrap() {
                    return small.to_vec();
                }
                let (share, mut all) = (budget.join(None), Vec::new());
                while let Some(chunk) = reader.next_chunk(&share, chunk_bytes).await.unwrap() {
                    assert_eq!(chunk.offset, all.len() as u64);
                    assert!((1..=chunk_bytes).contains(&(chunk.bytes.len() as u64)));
                    all.extend_from_slice(&chunk.bytes);
                    assert!(!chunk.is_last || all.len() == size);
                }
                all
            };
            let compete = async {
                let share = budget.join(None);
                loop {
                    drop(share.acquire(4 * MIB).await);
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
            };
            let mut runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = runtime.enable_time().start_paused(true).build().unwrap();
            let all = runtime.block_on(async {
                tokio::select! { all = cut => all, () = compete => unreachable!() }
            });
            prop_assert!(all == content);
        }
    }
}
