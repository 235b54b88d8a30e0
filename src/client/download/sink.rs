//! The destination of a fetched range, in memory or in a file. Verifies the bytes as they are
//! stored.

use crate::local::SerialWriter;
use crate::transfer::memory::{MemoryShare, PooledBuffer};
use crate::transfer::tree_hash::subtree_hasher;
use blake3::Hasher;
use blake3::hazmat::{ChainingValue, HasherExt};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::{GROUP_BYTES, MIB};
use dfs_core::outboard::RangeVerifier;
use dfs_core::types::ChunkRange;
use dfs_env::Env;
use std::ops::Range;
use std::sync::Arc;

/// Bytes buffered before they are hashed and written on the blocking pool.
const FLUSH_BYTES: usize = 2 * MIB as usize;
/// Bytes hashed and written at a time: few enough for the CPU cache.
const WRITE_BYTES: usize = 256 << 10;
/// Hashing at most this many bytes is faster than a round trip to the blocking pool.
const HASH_INLINE_BYTES_MAX: u32 = 512 << 10;

/// Receives a range in one or more consecutive responses. The bytes must not be used until each
/// response has been verified.
pub(super) trait Sink: Send {
    /// Returns whether the range may wait briefly, to share a request with others.
    fn may_share(&self) -> bool {
        false
    }
    /// Keeps the bytes received so far, which are those of complete fragments.
    fn checkpoint(&mut self);

    /// Discards the bytes of a failed attempt, back to the last checkpoint.
    fn restart(&mut self);

    /// Starts the response for the next part of the range.
    fn begin(&mut self, part: ChunkRange);

    /// Consumes all of `packets`.
    fn write(
        &mut self,
        env: &Env,
        packets: &mut Vec<Bytes>,
    ) -> impl Future<Output = Result<()>> + Send;

    /// Ends the response, and returns whether it matches the chunk's hash.
    fn verify(&mut self, env: &Env, outboard: Bytes) -> impl Future<Output = Result<bool>> + Send;
}

/// Collects a range in memory.
pub(super) struct MemorySink {
    buffer: PooledBuffer,
    part: ChunkRange,
    checkpoint_bytes: usize,
}

impl MemorySink {
    pub(super) fn new(range: ChunkRange, memory: &MemoryShare) -> MemorySink {
        MemorySink {
            buffer: memory.buffer(range.len as usize),
            part: range,
            checkpoint_bytes: 0,
        }
    }

    pub(super) fn into_bytes(self) -> Bytes {
        self.buffer.freeze()
    }
}

impl Sink for MemorySink {
    fn checkpoint(&mut self) {
        self.checkpoint_bytes = self.buffer.bytes.len();
    }

    fn restart(&mut self) {
        self.buffer.bytes.truncate(self.checkpoint_bytes);
    }

    fn begin(&mut self, part: ChunkRange) {
        self.part = part;
    }

    async fn write(&mut self, _: &Env, packets: &mut Vec<Bytes>) -> Result<()> {
        for packet in packets.drain(..) {
            self.buffer.bytes.extend_from_slice(&packet);
        }
        Ok(())
    }

    async fn verify(&mut self, env: &Env, outboard: Bytes) -> Result<bool> {
        let bytes = std::mem::take(&mut self.buffer.bytes);
        let part = self.part;
        let verify = move || {
            let mut verifier = RangeVerifier::new(part);
            verifier.update(&bytes[bytes.len().saturating_sub(part.len as usize)..]);
            (bytes, verifier.matches(&outboard))
        };
        let (bytes, matches) = if part.len <= HASH_INLINE_BYTES_MAX {
            verify()
        } else {
            env.run_blocking(verify).await
        };
        self.buffer.bytes = bytes;
        Ok(matches)
    }
}

/// Collects a range for the cache, with a buffer for each verification group. It hashes a group as soon
/// as it is complete, while it is still in the processor's cache.
#[derive(Default)]
pub(super) struct GroupSink {
    groups: Vec<Bytes>,
    checkpoint_groups: usize,
    /// The start of the next group.
    partial: Vec<u8>,
    /// The bytes of the chunk that the present part has and `groups` lacks.
    missing: Range<u64>,
    verifier: Option<Box<RangeVerifier>>,
    may_share: bool,
}

impl GroupSink {
    pub(super) fn new(may_share: bool) -> GroupSink {
        GroupSink {
            may_share,
            ..GroupSink::default()
        }
    }

    pub(super) fn into_groups(self) -> Vec<Bytes> {
        self.groups
    }
}

impl Sink for GroupSink {
    fn may_share(&self) -> bool {
        self.may_share
    }

    fn checkpoint(&mut self) {
        self.checkpoint_groups = self.groups.len();
    }

    fn restart(&mut self) {
        self.groups.truncate(self.checkpoint_groups);
    }

    fn begin(&mut self, part: ChunkRange) {
        self.partial = Vec::new();
        self.missing = part.bytes();
        self.verifier = Some(Box::new(RangeVerifier::new(part)));
    }

    async fn write(&mut self, _: &Env, packets: &mut Vec<Bytes>) -> Result<()> {
        let verifier = self.verifier.as_mut().expect("a part has started");
        for packet in packets.drain(..) {
            let mut rest = &packet[..];
            while !rest.is_empty() && !self.missing.is_empty() {
                let Range { start, end } = self.missing;
                let end = end.min((start + 1).next_multiple_of(GROUP_BYTES));
                let space = (end - start) as usize - self.partial.len();
                let (now, later) = rest.split_at(space.min(rest.len()));
                self.partial.reserve_exact(space);
                self.partial.extend_from_slice(now);
                if now.len() == space {
                    verifier.update(&self.partial);
                    self.missing.start = end;
                    self.groups.push(std::mem::take(&mut self.partial).into());
                }
                rest = later;
            }
        }
        Ok(())
    }

    async fn verify(&mut self, _: &Env, outboard: Bytes) -> Result<bool> {
        Ok(self.verifier.take().is_some_and(|it| it.matches(&outboard)))
    }
}

/// Writes the wanted bytes of a range to a local file.
pub(super) struct FileSink {
    region: Region,
    checkpoint_bytes: usize,
    /// The hasher at the checkpoint, if the range is hashed as a subtree of the file.
    checkpoint_subtree: Option<Box<Hasher>>,
    /// Moves to the blocking pool for each flush.
    state: Box<WriteState>,
    pending: Vec<Bytes>,
    pending_bytes: usize,
}

/// Where the bytes of a range go.
#[derive(Clone)]
pub(super) struct Region {
    pub(super) file: Arc<SerialWriter>,
    /// The bytes of the range to write; the others are only verified.
    pub(super) wanted: Range<usize>,
    /// The offset in the local file of the first wanted byte.
    pub(super) offset: u64,
}

#[derive(Default)]
struct WriteState {
    /// Bytes of the range that have been hashed.
    position: usize,
    verifier: Option<RangeVerifier>,
    subtree: Option<Hasher>,
    /// Buffer in which pending packets are coalesced. Packets hold a few KiB, too little for
    /// efficient hashing and writing.
    coalesced: Vec<u8>,
}

impl FileSink {
    /// With `subtree_offset`, hashes the bytes as that subtree of the file, and skips the
    /// verification of an entire chunk or of fragments. The caller must then check the file's hash.
    pub(super) fn new(region: Region, subtree_offset: Option<u64>) -> FileSink {
        FileSink {
            region,
            checkpoint_bytes: 0,
            checkpoint_subtree: subtree_offset.map(subtree_hasher).map(Box::new),
            state: Box::default(),
            pending: Vec::new(),
            pending_bytes: 0,
        }
    }

    /// Returns the chaining value of the complete range, if it was hashed as a subtree.
    pub(super) fn subtree(&self) -> Option<ChainingValue> {
        self.state.subtree.as_ref().map(Hasher::finalize_non_root)
    }

    async fn flush(&mut self, env: &Env) -> Result<()> {
        let packets = std::mem::take(&mut self.pending);
        let region = self.region.clone();
        let mut state = std::mem::take(&mut self.state);
        self.pending_bytes = 0;
        let flushed = env.run_blocking(move || state.write(&packets, &region).map(|()| state));
        self.state = flushed.await.map_err(|e| self.region.file.write_error(e))?;
        Ok(())
    }
}

impl Sink for FileSink {
    fn checkpoint(&mut self) {
        self.checkpoint_bytes = self.state.position;
        self.checkpoint_subtree = self.state.subtree.clone().map(Box::new);
    }

    fn restart(&mut self) {
        self.state.position = self.checkpoint_bytes;
        self.state.subtree = self.checkpoint_subtree.as_deref().cloned();
        self.pending.clear();
        self.pending_bytes = 0;
    }

    fn begin(&mut self, part: ChunkRange) {
        let may_defer = part.is_entire() || part.chunk.redundancy.is_erasure_coded();
        let is_deferred = may_defer && self.state.subtree.is_some();
        self.state.verifier = (!is_deferred).then(|| RangeVerifier::new(part));
    }

    async fn write(&mut self, env: &Env, packets: &mut Vec<Bytes>) -> Result<()> {
        self.pending_bytes += packets.iter().map(Bytes::len).sum::<usize>();
        self.pending.append(packets);
        if self.pending_bytes >= FLUSH_BYTES {
            self.flush(env).await?;
        }
        Ok(())
    }

    async fn verify(&mut self, env: &Env, outboard: Bytes) -> Result<bool> {
        self.flush(env).await?;
        let verifier = self.state.verifier.as_ref();
        Ok(verifier.is_none_or(|verifier| verifier.matches(&outboard)))
    }
}

impl WriteState {
    /// Hashes and writes `packets` in order.
    fn write(&mut self, packets: &[Bytes], region: &Region) -> std::io::Result<()> {
        let start = self.position;
        let total_bytes: usize = packets.iter().map(Bytes::len).sum();
        self.coalesced.reserve_exact(total_bytes.min(WRITE_BYTES));
        for packet in packets {
            let mut rest = &packet[..];
            while !rest.is_empty() {
                let (now, later) =
                    rest.split_at(rest.len().min(WRITE_BYTES - self.coalesced.len()));
                self.coalesced.extend_from_slice(now);
                if self.coalesced.len() == WRITE_BYTES {
                    self.write_coalesced(region)?;
                }
                rest = later;
            }
        }
        self.write_coalesced(region)?;
        let from = region.offset_of(start);
        let to = region.offset_of(self.position);
        if from < to {
            region.file.finish_range(from, to);
        }
        Ok(())
    }

    fn write_coalesced(&mut self, region: &Region) -> std::io::Result<()> {
        let start = self.position;
        let bytes = &self.coalesced;
        if let Some(verifier) = &mut self.verifier {
            verifier.update(bytes);
        }
        if let Some(subtree) = &mut self.subtree {
            subtree.update(bytes);
        }
        let index_of = |position: usize| position.saturating_sub(start).min(bytes.len());
        let wanted = &bytes[index_of(region.wanted.start)..index_of(region.wanted.end)];
        region.file.write_all_at(wanted, region.offset_of(start))?;
        self.position += bytes.len();
        self.coalesced.clear();
        Ok(())
    }
}

impl Region {
    /// Returns the offset in the local file of the wanted byte that is nearest to this position.
    fn offset_of(&self, position: usize) -> u64 {
        let position = position.clamp(self.wanted.start, self.wanted.end);
        self.offset + (position - self.wanted.start) as u64
    }
}
