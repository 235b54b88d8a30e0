//! Tests the chunk store on a real file system, with an LMDB index.

use crate::chunks::options::ChunkOptions;
use crate::chunks::store::ChunkStore;
use crate::chunks::tests::{get, id_of, put, sample};
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::outboard;
use dfs_core::types::{ChunkHash, ChunkRange};
use dfs_env::kv::LmdbEngine;
use dfs_env::real;
use std::sync::Arc;

#[tokio::test(flavor = "multi_thread")]
async fn stores_reads_removes_and_reopens_on_a_real_disk() {
    let dir = tempfile::tempdir().unwrap();
    let env = real::env(tokio::runtime::Handle::current());
    let sizes = [0, 100, 70_000, (3 << 20) + 5, (5 << 20) + 5];
    let chunks: Vec<Bytes> = sizes
        .iter()
        .zip(0..)
        .map(|(len, salt)| sample(salt, *len))
        .collect();
    for round in 0..2 {
        let index = dir.path().join(format!("index{round}"));
        std::fs::create_dir_all(&index).unwrap();
        let engine = Arc::new(LmdbEngine::open(&index, 64 << 20).unwrap());
        let options = ChunkOptions {
            disk_seeks: Some(round == 1),
            ..ChunkOptions::default()
        };
        let store = ChunkStore::open_with(env.clone(), dir.path(), engine, options)
            .await
            .unwrap();
        assert_eq!(store.problems_at_open(), Vec::<String>::new());
        let puts = chunks.iter().map(|bytes| put(&store, bytes));
        for done in futures::future::join_all(puts).await {
            done.unwrap();
        }
        for bytes in &chunks {
            let id = id_of(bytes);
            assert_eq!(get(&store, id).await.unwrap(), bytes);
        }
        assert_eq!(store.totals().0, chunks.len() as u64);
        assert!(store.check().await.unwrap().problems.is_empty());
        store.remove(id_of(&chunks[1])).await.unwrap();
        store.remove(id_of(&chunks[4])).await.unwrap();
        assert_eq!(store.totals().0, chunks.len() as u64 - 2);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn packed_and_large_chunks_have_the_outboard_that_readers_expect() {
    let dir = tempfile::tempdir().unwrap();
    let env = real::env(tokio::runtime::Handle::current());
    let index = dir.path().join("index");
    std::fs::create_dir(&index).unwrap();
    let engine = Arc::new(LmdbEngine::open(&index, 64 << 20).unwrap());
    let store = ChunkStore::open(env, dir.path(), engine).await.unwrap();
    let group = GROUP_BYTES as u32;
    for chunk_len in [3 * group + 5, 5 * group + 5, 21 * group + 5, 65 * group + 5] {
        let bytes = sample(1, chunk_len as usize);
        let entire = ChunkRange::entire(put(&store, &bytes).await.unwrap().chunk.hash, chunk_len);
        let part = |offset, len| ChunkRange {
            offset,
            len,
            ..entire
        };
        let aligned = [entire, part(group, 2 * group), part(chunk_len - 5, 5)];
        let cut = [(1, 1), (0, 3), (15, 2), (17, 15), (5, 40), (47, 1)];
        let cut = cut.map(|(first, count)| part(first * 4_096, count * 4_096));
        let ranges = [&cut[..], &aligned].concat();
        let reader = store.open_read(entire.chunk.into()).await.unwrap();
        let mut results = Vec::new();
        for range in ranges.iter().copied() {
            let expected = outboard::from_chunk(&range, &bytes);
            assert_eq!(reader.outboard(range).await.unwrap(), expected);
            let wanted = store.read(range.chunk.into(), range.offset.into(), range.len.into());
            let both = (expected, wanted.await.unwrap());
            results.push(both);
        }
        for count in 1..=ranges.len() {
            for (together, expected) in ranges.windows(count).zip(results.windows(count)) {
                assert_eq!(store.read_with_outboards(together).await.unwrap(), expected);
            }
        }
        let longer = ChunkRange::entire(entire.chunk.hash, chunk_len + 1);
        let other = ChunkRange::entire(ChunkHash::of(b"other"), chunk_len);
        for second in [longer, other] {
            let mixed = store.read_with_outboards(&[entire, second]).await;
            assert_eq!(mixed.unwrap_err().code, Code::Usage);
        }
        let unaligned = reader.outboard(part(1, group)).await;
        assert_eq!(unaligned.unwrap_err().code, Code::Usage);
    }
}
