//! Cuts a stream into parts. It is a local pipe, or the body of a gateway's request.
//!
//! All bodies share their memory, and a slow sender must not keep it from the others. So a body asks
//! for memory only when enough has arrived for a short part, and if others are waiting after
//! `FILL_TIME_MAX`, it ends the part early. Under an erasure code, such a part has fragments of equal
//! length, and leaves enough for another. A pipe is always cut like a file, so that its upload can be
//! resumed.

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

/// Bytes that a stream holds outside the memory pool: as many as one that is embedded. See
/// [`EarlyCut`] for a body under an erasure code.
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
    pub(super) declared: Option<u64>,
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

/// Where a part of a body may end early. A body holds at most the sum of both fields outside the
/// memory pool: 512 KiB under 4+2, and 1.75 MiB under the widest code.
#[derive(Clone, Copy)]
struct EarlyCut {
    /// The part has a multiple of this length.
    unit_bytes: usize,
    /// At least this many bytes follow it, so that they can be coded too. 0 for replicas.
    rest_bytes_min: usize,
}

impl EarlyCut {
    fn of(member: &ShareMember) -> EarlyCut {
        EarlyCut {
            unit_bytes: HEAD_BYTES.next_multiple_of(member.coded_bytes_min.max(1)),
            rest_bytes_min: member.coded_bytes_min,
        }
    }

    /// Returns how many bytes must have arrived before a part can be cut off, if `declared_rest` follow
    /// its start.
    fn head_bytes(self, declared_rest: Option<u64>) -> usize {
        let both = self.unit_bytes + self.rest_bytes_min;
        if declared_rest >= Some(both as u64) {
            self.unit_bytes
        } else {
            both
        }
    }

    /// Returns the length of a part of which `filled` bytes have arrived, at least those of the head.
    fn part_bytes(self, filled: usize, declared_rest: Option<u64>) -> usize {
        let known = declared_rest.unwrap_or(filled as u64);
        let len = (known - self.rest_bytes_min as u64).min(filled as u64) as usize;
        len - len % self.unit_bytes
    }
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
        let offset = self.received - (self.head.len() + self.frame.len()) as u64;
        let declared_rest = self.declared.map(|size| size.saturating_sub(offset));
        let cut = member.map(EarlyCut::of);
        if let Some((member, cut)) = member.zip(cut) {
            let head_bytes = cut.head_bytes(declared_rest);
            self.head
                .reserve_exact(head_bytes.saturating_sub(self.head.len()));
            self.fill_head(head_bytes).await?;
            chunk_bytes = member.chunk_bytes(chunk_bytes);
        }
        if self.has_ended && self.head.is_empty() {
            return Ok(None);
        }
        let size = self.has_ended.then_some(self.received).or(self.declared);
        let to_boundary = (offset + 1).next_multiple_of(chunk_bytes) - offset;
        // After an early end, the rest of the chunk may be too short or too uneven for the code.
        let even_bytes = cut.map_or(1, |cut| cut.rest_bytes_min.max(1)) as u64;
        let len_max = to_boundary.next_multiple_of(even_bytes).min(chunk_bytes);
        let end = size.unwrap_or(u64::MAX).min(offset + len_max);
        let len = (end - offset) as usize;
        // The pool rounds the capacity of a buffer up.
        let permit = memory.acquire(len.next_power_of_two() as u64).await;
        let mut buffer = memory.buffer(len);
        let part = &mut buffer.bytes;
        let from_head = self.head.len().min(len);
        part.extend_from_slice(self.head.drain(..from_head).as_slice());
        match cut {
            Some(cut) => {
                let is_in_time = self.fill_in_time(part, len, Some(end) == size, memory);
                if !is_in_time.await? && part.len() < len {
                    // The part has taken all of a full head, so it does not become empty.
                    let end = cut.part_bytes(part.len(), declared_rest);
                    self.head.extend_from_slice(&part[end..]);
                    part.truncate(end);
                }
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

    /// Like [`fill`](Self::fill), but returns false if the sender is slow and others wait for memory.
    /// With `awaits_end`, also waits for the end of the stream, which says whether the body is valid.
    async fn fill_in_time(
        &mut self,
        part: &mut Vec<u8>,
        len: usize,
        awaits_end: bool,
        memory: &MemoryShare,
    ) -> Result<bool> {
        let mut due = Instant::now() + FILL_TIME_MAX;
        while !self.has_ended && (part.len() < len || awaits_end) {
            if Instant::now() < due {
                let received = tokio::time::timeout_at(due, self.receive(part, len)).await;
                received.unwrap_or(Ok(()))?;
            } else if memory.stats().waiting == 0 {
                due = Instant::now() + FILL_TIME_MAX;
            } else {
                return Ok(false);
            }
        }
        Ok(true)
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
    use dfs_core::types::Redundancy;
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
            redundancy in prop::sample::select(vec!["3x", "2+1", "3+2", "4+2", "6+3", "14+2"]),
        ) {
            let redundancy: Redundancy = redundancy.parse().unwrap();
            let coded_bytes_min = u64::from(redundancy.coded_bytes_min());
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
                let member = memory.join().coded_with(redundancy);
                let mut all = Vec::new();
                let mut was_cut_early = false;
                while let Some(part) =
                    reader.next_part(chunk_bytes, &memory, Some(&member)).await.unwrap()
                {
                    let PartBytes::InMemory(bytes) = part.bytes else { unreachable!() };
                    assert_eq!(part.span, all.len() as u64..(all.len() + bytes.len()) as u64);
                    assert!((1..=chunk_bytes).contains(&(bytes.len() as u64)));
                    // Only what follows a full part may be too short for the code, as in a file.
                    if (bytes.len() as u64) < coded_bytes_min.min(chunk_bytes) {
                        assert_eq!(part.span.end, size as u64);
                        assert!(!was_cut_early, "{:?} of {size}", part.span);
                    }
                    let boundary = (part.span.start + 1).next_multiple_of(member.chunk_bytes(chunk_bytes));
                    was_cut_early = part.span.end < boundary.min(size as u64);
                    if was_cut_early {
                        assert_eq!(bytes.len() as u64 % coded_bytes_min.max(1), 0);
                    }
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
