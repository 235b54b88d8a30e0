//! Sample fragments of any redundancy, and compressible data.

use crate::chunks::large::outboard::OutboardBuilder;
use crate::chunks::large::trailer::FragmentTrailer;
use crate::chunks::store::ChunkStore;
use crate::chunks::tests::sample;
use crate::chunks::writer::ChunkWriter;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{ChunkHash, ChunkId, Compression, FragmentId, FragmentLayout, Redundancy};
use std::sync::Arc;

pub const TWO_REPLICAS: Redundancy = Redundancy { data: 1, parity: 1 };
pub const CODE: Redundancy = Redundancy { data: 2, parity: 2 };
/// The length of a chunk whose two data fragments differ in length.
pub const CODED_BYTES: usize = (1 << 20) + 5;

/// Returns bytes that shrink to about half, and have no repetitions.
pub fn text(salt: u64, len: usize) -> Bytes {
    sample(salt, len)
        .iter()
        .map(|byte| b'a' + byte % 16)
        .collect()
}

/// A fragment as a node receives it.
#[derive(Clone)]
pub struct SampleFragment {
    pub id: FragmentId,
    pub chunk_len: u64,
    pub bytes: Bytes,
    pub trailer: Option<FragmentTrailer>,
}

impl SampleFragment {
    pub fn replica(chunk: &Bytes) -> SampleFragment {
        Self::new(chunk, Redundancy::DEFAULT, 0)
    }

    /// Returns a fragment of a chunk. The store knows no codec, so parity is made up.
    pub fn new(chunk: &Bytes, redundancy: Redundancy, index: u8) -> SampleFragment {
        let mut builder = OutboardBuilder::new(GROUP_BYTES);
        builder.update(chunk);
        let (hash, outboard) = builder.finish();
        let id = ChunkId { hash, redundancy }.fragment(index);
        let layout = FragmentLayout::new(redundancy, chunk.len() as u32);
        let mut trailer = FragmentTrailer::new(Arc::new(outboard));
        let bytes = match layout.data_range(index) {
            Some(range) => chunk.slice(range.start as usize..range.end as usize),
            None => {
                let first = &chunk[..layout.fragment_len(index) as usize];
                let parity: Bytes = first.iter().map(|byte| byte ^ index).collect();
                trailer = FragmentTrailer::for_parity(trailer.outboard, id, ChunkHash::of(&parity));
                parity
            }
        };
        SampleFragment {
            id,
            chunk_len: chunk.len() as u64,
            bytes,
            trailer: redundancy.is_erasure_coded().then_some(trailer),
        }
    }

    pub async fn put(&self, store: &Arc<ChunkStore>, compression: Compression) -> Result<()> {
        self.write(store.begin(self.id, self.chunk_len, compression).await?)
            .await
    }

    /// Stores the fragment without memory for a record.
    pub async fn put_as_file(
        &self,
        store: &Arc<ChunkStore>,
        compression: Compression,
    ) -> Result<()> {
        let budget = &store.core.buffer_bytes;
        let all = budget.try_acquire_many(budget.available_permits() as u32);
        let writer = store.begin(self.id, self.chunk_len, compression).await?;
        drop(all);
        self.write(writer).await
    }

    async fn write(&self, mut writer: ChunkWriter) -> Result<()> {
        for part in self.bytes.chunks(1_500) {
            writer.write(self.bytes.slice_ref(part)).await?;
        }
        writer.finish_with(self.trailer.clone()).await
    }

    /// Reads the fragment, and panics if the store returns anything else.
    pub async fn read_back(&self, store: &ChunkStore) -> Result<()> {
        let reader = store.open_read(self.id).await?;
        let read = reader.read(0..reader.fragment_len()).await?;
        assert!(read == self.bytes, "wrong bytes for {}", self.id);
        assert_eq!(reader.chunk_len(), self.chunk_len);
        assert_eq!(reader.trailer(), self.trailer);
        Ok(())
    }
}
