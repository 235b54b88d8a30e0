//! Degraded reads and rebuilds on one node that holds several fragments of a 2+2 chunk, where the
//! ring does not expect them.

use super::add_offline_node;
use crate::chunk::coded_range::CodedRangeReader;
use crate::chunk::erasure::vectors::{encode, sample};
use crate::chunk::fetch::Absence;
use crate::tests::support::user::eventually;
use crate::tests::{Stores, TestProcess, run};
use bytes::Bytes;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{ChunkHash, ChunkId, ChunkRange, Compression, NodeId, Redundancy};
use dfs_env::sim::SimDisk;
use dfs_store::chunks::{ChunkOptions, FragmentTrailer, OutboardBuilder};
use std::sync::Arc;

const GROUP: u32 = GROUP_BYTES as u32;
/// Fragment 0 has two blocks. Fragment 1 ends before its second, within a group.
const LEN: u32 = 16 * GROUP + 5;

struct CodedChunk {
    process: TestProcess,
    id: ChunkId,
    fragments: Vec<Bytes>,
}

impl CodedChunk {
    /// Starts a node with these fragments. The last byte of the `wrong` one is changed before the
    /// store computes its checksums.
    async fn with(stored: &[u8], wrong: Option<u8>) -> CodedChunk {
        let stores = Stores::open_sized(&SimDisk::new(1), false, ChunkOptions::default()).await;
        let process = TestProcess::from_stores(stores.unwrap()).await.unwrap();
        let bytes = sample(LEN as usize);
        let redundancy = Redundancy::erasure(2, 2).unwrap();
        let hash = ChunkHash::of(&bytes);
        let id = ChunkId { hash, redundancy };
        let fragments = encode(redundancy, &bytes, bytes.len());
        let mut outboard = OutboardBuilder::new(GROUP_BYTES);
        outboard.update(&bytes);
        let trailer = FragmentTrailer::new(Arc::new(outboard.finish().1));
        for index in stored {
            let mut bytes = fragments[usize::from(*index)].to_vec();
            *bytes.last_mut().unwrap() ^= u8::from(wrong == Some(*index));
            let store = process.node.storage.chunk_store();
            let writer = store.begin(id.fragment(*index), LEN.into(), Compression::Zstd);
            let mut writer = writer.await.unwrap();
            writer.write(bytes.into()).await.unwrap();
            writer.finish_with(Some(trailer.clone())).await.unwrap();
        }
        CodedChunk {
            process,
            id,
            fragments,
        }
    }

    async fn read(&self, offset: u32, len: u32) -> Result<Vec<u8>> {
        let range = ChunkRange {
            offset,
            len,
            ..ChunkRange::entire(self.id, LEN)
        };
        let mut pieces = CodedRangeReader::new(&self.process.node.chunks, range);
        let mut bytes = Vec::new();
        while let Some(piece) = pieces.next(512 << 10).await? {
            bytes.extend_from_slice(&piece);
        }
        Ok(bytes)
    }

    async fn rebuild(&self, index: u8) -> std::result::Result<(), Absence> {
        let chunks = &self.process.node.chunks;
        let rebuilt = chunks.fetch_or_classify(self.id.fragment(index), LEN).await;
        rebuilt.map_err(|(absence, _)| absence)
    }

    /// Returns whether the stored fragment is right; `None` if there is none.
    async fn is_right(&self, index: u8) -> Option<bool> {
        let store = self.process.node.storage.chunk_store();
        let reader = store.open_read(self.id.fragment(index)).await.ok()?;
        assert_eq!(reader.compression(), Compression::Zstd);
        let bytes = reader.read(0..reader.fragment_len()).await.ok()?;
        Some(bytes == self.fragments[usize::from(index)])
    }
}

#[test]
fn any_two_fragments_serve_exactly_the_range_and_rebuild_the_others() {
    let bytes = sample(LEN as usize);
    for stored in [[0, 1], [0, 2], [0, 3], [1, 2], [1, 3], [2, 3]] {
        run(async {
            let chunk = CodedChunk::with(&stored, None).await;
            for (offset, len) in [
                (0, LEN),
                (GROUP, GROUP),
                (8 * GROUP, 2 * GROUP),
                (LEN - 5, 5),
            ] {
                let read = chunk.read(offset, len).await.unwrap();
                assert!(
                    read == bytes[offset as usize..][..len as usize],
                    "{stored:?} at {offset}"
                );
            }
            for index in (0..4).rev().filter(|index| !stored.contains(index)) {
                assert_eq!(chunk.rebuild(index).await, Ok(()));
                assert_eq!(chunk.is_right(index).await, Some(true));
            }
            chunk.process.stop();
        });
    }
}

#[test]
fn a_degraded_read_avoids_wrong_parity_and_has_it_replaced() {
    run(async {
        let chunk = CodedChunk::with(&[1, 2, 3], Some(2)).await;
        assert_eq!(chunk.is_right(2).await, Some(false));
        assert!(chunk.read(0, LEN).await.unwrap() == sample(LEN as usize));
        eventually(10, async || chunk.is_right(2).await == Some(true)).await;
        chunk.process.stop();
    });
}

#[test]
fn nothing_is_read_or_rebuilt_from_wrong_parity() {
    run(async {
        let chunk = CodedChunk::with(&[1, 2], Some(2)).await;
        let chunks = &chunk.process.node.chunks;
        chunks.report_wrong_parity(NodeId(1), chunk.id.fragment(2), LEN);
        for index in [3, 0] {
            assert_eq!(chunk.rebuild(index).await, Err(Absence::Lost));
            assert_eq!(chunk.is_right(index).await, None);
        }
        assert_eq!(chunk.read(0, LEN).await.err().unwrap().code, Code::NotFound);
        // The fragment cannot be replaced, so its other groups stay in use.
        assert!(chunk.read(0, GROUP).await.unwrap() == sample(GROUP as usize));
        chunk.process.stop();
    });
}

#[test]
fn a_chunk_is_lost_only_if_all_nodes_respond() {
    run(async {
        let chunk = CodedChunk::with(&[3], None).await;
        assert_eq!(chunk.rebuild(0).await, Err(Absence::Lost));
        add_offline_node(&chunk.process).await;
        assert_eq!(chunk.rebuild(0).await, Err(Absence::Unavailable));
        let error = chunk.read(0, GROUP).await.err().unwrap();
        assert!(error.is(Reason::ChunkOffline), "{error}");
        assert_eq!(chunk.is_right(3).await, Some(true));
        chunk.process.stop();
    });
}
