//! Cuts a stream into parts. It is a local pipe, or the body of a gateway's request.
//!
//! All bodies share their memory, and a slow sender must not keep it from the others. So a body asks
//! for memory only when `HEAD_BYTES` have arrived, and if others are waiting after `FILL_TIME_MAX`, it
//! ends the part early. A pipe is always cut like a file, so that its upload can be resumed.

use crate::transfer::memory::{MemoryShare, ShareMember};
use crate::upload::source::part::{Part, PartBytes};
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::EMBEDDED_BYTES_MAX;
use dfs_core::types::ChunkHash;
use futures::StreamExt;
use futures::stream::BoxStream;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Instant;

/// Bytes that a stream holds outside the memory pool: as many as one that is embedded. A part that
/// is ended early has a multiple of this.
const HEAD_BYTES: usize = EMBEDDED_BYTES_MAX as usize;
/// How long a part of a body may take to arrive while other uploads wait for memory.
const FILL_TIME_MAX: Duration = Duration::from_secs(1);

/// Where the bytes of a stream come from.
pub(super) enum StreamInput<'a> {
    Pipe(Box<dyn AsyncRead + Send + Unpin + 'a>),
    Body(BoxStream<'a, Result<Bytes>>),
}

/// Content that can be read only once. It is never read past its first end: a FIFO would continue
/// with its next writer, and a terminal with its next line.
pub(crate) struct StreamSource<'a> {
    pub(super) input: StreamInput<'a>,
    /// The length that the sender has declared, if any.
    declared: Option<u64>,
    received: u64,
    /// The bytes that were received and are in no part yet: `head`, followed by `frame`.
    head: Vec<u8>,
    frame: Bytes,
    has_ended: bool,
    /// A body has reported an error, or has the wrong length.
    pub(super) has_failed: bool,
    /// Hashes the bytes as they arrive.
    hasher: Option<Box<blake3::Hasher>>,
}

impl<'a> StreamSource<'a> {
    pub(super) fn new(input: StreamInput<'a>, declared: Option<u64>, is_hashed: bool) -> Self {
        StreamSource {
            input,
            declared,
            received: 0,
            head: Vec::new(),
            frame: Bytes::new(),
            has_ended: false,
            has_failed: false,
            hasher: is_hashed.then(Box::default),
        }
    }

    /// Returns the entire stream if it has at most `bytes_max`. Reads nothing if it is declared to be
    /// longer, so that a rejected upload is not even sent.
    pub(super) async fn read_if_small(&mut self, bytes_max: u64) -> Result<Option<Bytes>> {
        if self.declared > Some(bytes_max) {
            return Ok(None);
        }
        self.head.reserve(self.declared.unwrap_or(0) as usize);
        self.fill_head(bytes_max as usize + 1).await?;
        let is_small = self.head.len() as u64 <= bytes_max;
        Ok(is_small.then(|| std::mem::take(&mut self.head).into()))
    }

    /// Returns the next part; `None` after the end. It ends at the next multiple of the size that a
    /// body's `member` allows, unless the sender is slow. So an idle gateway cuts as `dfs put` does.
    pub(super) async fn next_part(
        &mut self,
        mut chunk_bytes: u64,
        memory: &MemoryShare,
        member: Option<&ShareMember>,
    ) -> Result<Option<Part>> {
        if let Some(member) = member {
            self.head
                .reserve_exact(HEAD_BYTES.saturating_sub(self.head.len()));
            self.fill_head(HEAD_BYTES).await?;
            chunk_bytes = member.chunk_bytes(chunk_bytes);
        }
        if self.has_ended && self.head.is_empty() {
            return Ok(None);
        }
        let offset = self.received - (self.head.len() + self.frame.len()) as u64;
        let size = self.has_ended.then_some(self.received).or(self.declared);
        let end = size
            .unwrap_or(u64::MAX)
            .min((offset + 1).next_multiple_of(chunk_bytes));
        let len = (end - offset) as usize;
        // The pool rounds the capacity of a buffer up.
        let permit = memory.acquire(len.next_power_of_two() as u64).await;
        let mut buffer = memory.buffer(len);
        let part = &mut buffer.bytes;
        let from_head = self.head.len().min(len);
        part.extend_from_slice(self.head.drain(..from_head).as_slice());
        match member {
            Some(_) => {
                self.fill_or_cut(part, len, Some(end) == size, memory)
                    .await?
            }
            None => self.fill(part, len).await?,
        }
        if part.is_empty() {
            return Ok(None);
        }
        Ok(Some(Part {
            span: offset..offset + part.len() as u64,
            is_last: self.has_ended && self.head.is_empty(),
            bytes: PartBytes::InMemory(buffer.freeze()),
            memory: Some(permit),
        }))
    }

    /// Returns the hash of all bytes that have arrived; `None` unless the stream is hashed.
    pub(super) fn running_hash(&self) -> Option<ChunkHash> {
        Some(ChunkHash(*self.hasher.as_ref()?.finalize().as_bytes()))
    }

    /// Discards the rest of a hashed stream, and returns the hash of all of it.
    pub(super) async fn hash_to_end(&mut self) -> Result<ChunkHash> {
        while !self.has_ended {
            self.head.clear();
            self.fill_head(HEAD_BYTES).await?;
        }
        Ok(self.running_hash().expect("the stream is hashed"))
    }

    /// Like [`fill`](Self::fill), but stops early if the sender is slow and others wait for memory.
    /// With `awaits_end`, also waits for the end of the stream, which says whether the body is valid.
    async fn fill_or_cut(
        &mut self,
        part: &mut Vec<u8>,
        len: usize,
        awaits_end: bool,
        memory: &MemoryShare,
    ) -> Result<()> {
        let mut due = Instant::now() + FILL_TIME_MAX;
        while !self.has_ended && (part.len() < len || awaits_end) {
            if Instant::now() < due {
                let received = tokio::time::timeout_at(due, self.receive(part, len)).await;
                received.unwrap_or(Ok(()))?;
            } else if memory.stats().waiting == 0 {
                due = Instant::now() + FILL_TIME_MAX;
            } else {
                if part.len() < len {
                    // The part has taken all of a full head, so it does not become empty.
                    let end = part.len() - part.len() % HEAD_BYTES;
                    self.head.extend_from_slice(&part[end..]);
                    part.truncate(end);
                }
                break;
            }
        }
        Ok(())
    }

    async fn fill_head(&mut self, len: usize) -> Result<()> {
        let mut head = std::mem::take(&mut self.head);
        self.fill(&mut head, len).await?;
        self.head = head;
        Ok(())
    }

    /// Receives until `buffer` has `len` bytes, or the stream has ended.
    async fn fill(&mut self, buffer: &mut Vec<u8>, len: usize) -> Result<()> {
        while buffer.len() < len && !self.has_ended {
            self.receive(buffer, len).await?;
        }
        Ok(())
    }

    /// Appends the next bytes to `buffer`, up to a length of `len`, or finds the end. Cancelling it
    /// loses nothing.
    async fn receive(&mut self, buffer: &mut Vec<u8>, len: usize) -> Result<()> {
        if self.has_failed {
            return Err(Error::usage("the body is incomplete"));
        }
        let filled = buffer.len();
        let missing = len - filled;
        match &mut self.input {
            StreamInput::Pipe(pipe) => {
                buffer.reserve(missing);
                let read = AsyncReadExt::take(pipe, missing as u64)
                    .read_buf(buffer)
                    .await;
                let read =
                    read.map_err(|e| Error::failed(format!("cannot read the input ({e})")))?;
                self.received += read as u64;
                self.has_ended = read == 0;
            }
            StreamInput::Body(frames) => {
                if self.frame.is_empty() {
                    let next = frames.next().await.transpose();
                    let accepted = next.and_then(|frame| self.accept(frame));
                    self.has_failed = accepted.is_err();
                    accepted?;
                }
                let more = missing.min(self.frame.len());
                buffer.extend_from_slice(&self.frame.split_to(more));
            }
        }
        if let Some(hasher) = &mut self.hasher {
            hasher.update(&buffer[filled..]);
        }
        Ok(())
    }

    /// Takes the next frame of a body, or its end, if that agrees with the declared length.
    fn accept(&mut self, frame: Option<Bytes>) -> Result<()> {
        self.received += frame.as_ref().map_or(0, |frame| frame.len() as u64);
        let received = self.received;
        let why = match self.declared {
            Some(declared) if received > declared => {
                format!("the body is longer than the declared {declared} bytes")
            }
            Some(declared) if received < declared && frame.is_none() => {
                format!("the body ended after {received} of the declared {declared} bytes")
            }
            _ => {
                self.has_ended = frame.is_none();
                self.frame = frame.unwrap_or_default();
                return Ok(());
            }
        };
        Err(Error::usage(why).hint("nothing was written; send it again"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transfer::memory::MemoryPool;
    use dfs_core::limits::MIB;
    use proptest::prelude::*;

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
            let declared = is_declared.then_some(size as u64);
            let mut reader = StreamSource::new(StreamInput::Body(body.boxed()), declared, false);
            let memory = MemoryPool::new(0, 4 * MIB).upload;
            let cut = async {
                if let Some(small) = reader.read_if_small(EMBEDDED_BYTES_MAX).await.unwrap() {
                    return small.to_vec();
                }
                let member = memory.join();
                let mut all = Vec::new();
                while let Some(part) =
                    reader.next_part(chunk_bytes, &memory, Some(&member)).await.unwrap()
                {
                    let PartBytes::InMemory(bytes) = part.bytes else { unreachable!() };
                    assert_eq!(part.span, all.len() as u64..(all.len() + bytes.len()) as u64);
                    assert!((1..=chunk_bytes).contains(&(bytes.len() as u64)));
                    all.extend_from_slice(&bytes);
                    assert!(!part.is_last || all.len() == size);
                }
                all
            };
            let compete = async {
                let _member = memory.join();
                loop {
                    drop(memory.acquire(4 * MIB).await);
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
