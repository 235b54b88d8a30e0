//! Erasure-codes a chunk while it arrives from a client, or one that was embedded in a request.
//!
//! Each slice goes to the nodes of its data fragment at once, and is added to the parity and the
//! hash. Parity leaves while the last data fragment arrives, so only the parity is held in memory.
//!
//! 1. No fragment becomes durable before the chunk's hash is verified. A node needs the trailer to
//!    store its fragment, and trailers are made only from a verified hash.
//! 2. A node holds a write permit of its store only from the first to the last byte of its
//!    fragment. The encoder takes its memory before any of these, so encoders cannot deadlock.

use crate::chunk::component::Chunks;
use crate::chunk::erasure::ParityEncoder;
use crate::chunk::forward::{Fanout, FragmentWrite, SYNC_TIMEOUT, WriteInput, with_timeout};
use crate::chunk::handoff::{ChunkContent, ChunkWrites};
use crate::chunk::quorum::{Holder, Quorum};
use crate::chunk::slices::SliceReader;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{ChunkHash, ChunkId, FragmentId, FragmentLayout};
use dfs_net::Stream;
use dfs_store::chunks::{FragmentTrailer, OutboardBuilder};
use std::sync::Arc;

/// Computes the parity and the trailers of one chunk.
struct ChunkEncoder {
    chunk: ChunkId,
    outboard: OutboardBuilder,
    parity: ParityEncoder,
    /// One for each parity fragment, with which its node verifies what it receives.
    parity_hashers: Vec<blake3::Hasher>,
}

impl Chunks {
    /// Receives an erasure-coded chunk and passes on its fragments. Returns their writes once the
    /// chunk is verified.
    ///
    /// # Errors
    /// `corrupt` if the bytes do not have the chunk's hash; the errors of the stream.
    pub(super) async fn encode_from_stream(
        self: &Arc<Self>,
        quorum: &Quorum<'_>,
        content: &ChunkContent,
        stream: &mut Stream,
    ) -> Result<ChunkWrites> {
        self.storage.ensure_free_space()?;
        let chunk = quorum.chunk;
        // The fragments start at different times, so their speed is measured from the chunk's start.
        let mut writes = ChunkWrites::since(self.env.clock.now());
        let targets = self.write_targets(quorum, None).into_iter();
        let mut fanout = Fanout {
            peers: self.cluster.peers(),
            quorum,
            independent: Vec::new(),
            writes: targets
                .map(|holder| self.start_coded_write(holder, content))
                .collect(),
        };
        let layout = FragmentLayout::new(chunk.redundancy, content.len);
        let fragments: Vec<FragmentId> = chunk.fragments().collect();
        let (data, parity) = fragments.split_at(chunk.redundancy.needed());
        let mut encoder = Box::new(ChunkEncoder::new(chunk, content.len));
        // A write that outlasts the response would keep a gateway's entire chunk for one fragment of it,
        // after the gateway has returned that memory to its budget.
        let may_share = fanout.needs_every_write();
        for fragment in data {
            let mut slices = SliceReader::new(layout.fragment_len(fragment.index));
            slices.may_share = may_share;
            while let Some(slice) = slices.next(stream).await? {
                fanout.send(*fragment, &slice, stream).await;
                for stripe in encoder.update(&slice) {
                    for (fragment, block) in parity.iter().zip(stripe) {
                        fanout.send(*fragment, &block, stream).await;
                    }
                }
            }
        }
        let trailers = encoder.finish()?;
        for write in fanout.writes {
            let trailer = trailers[usize::from(write.holder.1.index)].clone();
            writes.add(write.holder, write.finish(Some(trailer)));
        }
        Ok(writes)
    }

    /// Like [`Chunks::encode_from_stream`], for a chunk whose fragments fit in the queues of their
    /// writes, so that no node can delay another. This node need not be one of the owners.
    pub(super) async fn encode_from_memory(
        self: &Arc<Self>,
        quorum: &Quorum<'_>,
        content: &ChunkContent,
        bytes: Bytes,
    ) -> Result<ChunkWrites> {
        let chunk = quorum.chunk;
        let layout = FragmentLayout::new(chunk.redundancy, content.len);
        let mut encoder = ChunkEncoder::new(chunk, content.len);
        let stripes = encoder.update(&bytes);
        let trailers = encoder.finish()?;
        let mut writes = ChunkWrites::since(self.env.clock.now());
        for holder in self.write_targets(quorum, None) {
            let index = holder.1.index;
            let mut write = self.start_coded_write(holder, content);
            if let Some(range) = layout.data_range(index) {
                let data = bytes.slice(range.start as usize..range.end as usize);
                write.send(data).await;
            } else {
                let parity = usize::from(index) - chunk.redundancy.needed();
                for stripe in &stripes {
                    write.send(stripe[parity].clone()).await;
                }
            }
            let trailer = trailers[usize::from(index)].clone();
            writes.add(holder, write.finish(Some(trailer)));
        }
        Ok(writes)
    }

    fn start_coded_write(
        self: &Arc<Self>,
        holder: Holder,
        content: &ChunkContent,
    ) -> FragmentWrite {
        let (node, fragment) = holder;
        if node != self.local.id {
            return self.start_forward(holder, content);
        }
        FragmentWrite::start(&self.env, holder, content.len, |input| {
            Box::pin(
                self.clone()
                    .store_own_fragment(fragment, content.clone(), input),
            )
        })
    }

    /// Stores a fragment of a chunk that this node encodes.
    async fn store_own_fragment(
        self: Arc<Self>,
        fragment: FragmentId,
        content: ChunkContent,
        mut input: WriteInput,
    ) -> Result<()> {
        let mut next = input.next_piece().await?;
        let opening = self.begin_write(fragment, &content);
        let (_pin, mut writer) = with_timeout(SYNC_TIMEOUT, opening).await?;
        // The encoder hashes the same buffers.
        writer.skip_hashing();
        while let Some(piece) = next {
            writer.write(piece).await?;
            next = input.next_piece().await?;
        }
        writer.release_budget();
        let trailer = input.trailer().await?;
        writer.finish_with(Some(trailer)).await
    }
}

impl ChunkEncoder {
    fn new(chunk: ChunkId, len: u32) -> ChunkEncoder {
        ChunkEncoder {
            chunk,
            outboard: OutboardBuilder::new(GROUP_BYTES),
            parity: ParityEncoder::new(chunk.redundancy, len),
            parity_hashers: vec![blake3::Hasher::new(); chunk.redundancy.tolerance()],
        }
    }

    /// Adds the next bytes. Returns the parity that is now final, as [`ParityEncoder::update`] does.
    fn update(&mut self, bytes: &[u8]) -> Vec<Vec<Bytes>> {
        self.outboard.update(bytes);
        let stripes = self.parity.update(bytes);
        for stripe in &stripes {
            for (hasher, block) in self.parity_hashers.iter_mut().zip(stripe) {
                hasher.update(block);
            }
        }
        stripes
    }

    /// Verifies the chunk's hash, and returns the trailer of each fragment.
    fn finish(self) -> Result<Vec<FragmentTrailer>> {
        let (found, outboard) = self.outboard.finish();
        let declared = self.chunk.hash;
        if found != declared {
            return Err(Error::corrupt(format!(
                "the received bytes have the hash {found}, not the declared {declared}"
            )));
        }
        let outboard = Arc::new(outboard);
        let data_fragments = self.chunk.redundancy.needed();
        let mut trailers = vec![FragmentTrailer::new(outboard.clone()); data_fragments];
        let parity = self.chunk.fragments().skip(data_fragments);
        for (fragment, hasher) in parity.zip(&self.parity_hashers) {
            let hash = ChunkHash(*hasher.finalize().as_bytes());
            trailers.push(FragmentTrailer::for_parity(
                outboard.clone(),
                fragment,
                hash,
            ));
        }
        Ok(trailers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;

    #[test]
    fn wrong_bytes_get_no_trailer() {
        let mut bytes = vec![0; 1 << 20];
        let chunk = ChunkId {
            hash: ChunkHash::of(&bytes),
            redundancy: "2+1".parse().unwrap(),
        };
        for (last, expected) in [(0, Ok(3)), (1, Err(Code::Corrupt))] {
            *bytes.last_mut().unwrap() = last;
            let mut encoder = ChunkEncoder::new(chunk, bytes.len() as u32);
            encoder.update(&bytes);
            let trailers = encoder.finish().map(|trailers| trailers.len());
            assert_eq!(trailers.map_err(|error| error.code), expected);
        }
    }
}
