//! Golden bytes of packs and chunk files. A build that writes different bytes cannot read existing
//! data.

use crate::chunks::tests::samples::{CODE, CODED_BYTES, SampleFragment, TWO_REPLICAS, text};
use crate::chunks::tests::{Fixture, INDEX, fragment_options, outboard_options, sample};
use crate::record;
use crate::replace::replace;
use dfs_core::types::ChunkHash;
use dfs_core::types::Compression::{Off, Zstd};
use dfs_env::sim::SimDisk;
use std::path::Path;

fn hex(bytes: &[u8]) -> String {
    bytes
        .chunks(32)
        .map(|line| {
            line.iter()
                .map(|byte| format!("{byte:02x}"))
                .collect::<String>()
                + "\n"
        })
        .collect()
}

#[tokio::test(start_paused = true)]
async fn pack_with_a_record_and_a_tombstone_matches_golden_bytes() {
    let fixture = Fixture::new(1).await;
    fixture.put(&sample(1, 70)).await.unwrap();
    let dead = fixture.put(&sample(2, 5)).await.unwrap();
    fixture.store.remove(dead).await.unwrap();
    let path = Path::new("/node/packs/0000000001.pack");
    let bytes = fixture.handles.disk.contents(path).unwrap();
    let golden = include_str!("../../../../testdata/golden/chunks-pack.hex");
    assert_eq!(hex(&bytes), golden);
}

#[tokio::test(start_paused = true)]
async fn chunk_file_matches_golden_bytes() {
    let fixture = Fixture::new(1).await;
    let id = fixture.put(&sample(1, 2_048)).await.unwrap();
    assert_eq!(id.chunk.hash, ChunkHash::of(&sample(1, 2_048)));
    let path = fixture.store.core.large.path(id);
    let bytes = fixture.handles.disk.contents(&path).unwrap();
    let golden = include_str!("../../../../testdata/golden/chunks-file.hex");
    assert_eq!(hex(&bytes), golden);
}

/// Returns the bytes of a golden file. `DFS_BLESS=1` creates a missing one from `written`.
fn golden(name: &str, written: &[u8]) -> Vec<u8> {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testdata/golden");
    let path = dir.join(format!("chunks-{name}.hex"));
    if std::env::var_os("DFS_BLESS").is_some() && !path.exists() {
        std::fs::write(&path, hex(written)).unwrap();
    }
    let digits = std::fs::read_to_string(path).unwrap().replace('\n', "");
    let byte = |at: usize| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

#[tokio::test(start_paused = true)]
async fn ends_of_fragment_files_match_golden_bytes() {
    let fixture = Fixture::new(1).await;
    for (name, index, compression) in [("data-end", 1, Off), ("parity-end", 3, Zstd)] {
        let fragment = SampleFragment::new(&sample(1, CODED_BYTES), CODE, index);
        fragment.put(&fixture.store, compression).await.unwrap();
        let path = fixture.store.core.large.path(fragment.id);
        let bytes = fixture.handles.disk.contents(&path).unwrap();
        let end = bytes.strip_prefix(&fragment.bytes[..]).unwrap();
        assert_eq!(hex(end), hex(&golden(name, end)));
    }
}

#[tokio::test(start_paused = true)]
async fn record_with_an_outboard_matches_golden_bytes() {
    let fixture = Fixture::open(SimDisk::new(1), INDEX, outboard_options())
        .await
        .unwrap();
    fixture.put(&sample(1, 1_030)).await.unwrap();
    let path = Path::new("/node/packs/0000000001.pack");
    let bytes = fixture.handles.disk.contents(path).unwrap();
    assert_eq!(hex(&bytes), hex(&golden("pack-outboard", &bytes)));
}

#[tokio::test(start_paused = true)]
async fn start_of_a_packed_fragment_matches_golden_bytes() {
    let fixture = Fixture::open(SimDisk::new(1), INDEX, fragment_options())
        .await
        .unwrap();
    let fragment = SampleFragment::new(&sample(1, CODED_BYTES), CODE, 3);
    fragment.put(&fixture.store, Zstd).await.unwrap();
    let path = Path::new("/node/packs/0000000001.pack");
    let bytes = fixture.handles.disk.contents(path).unwrap();
    let start = bytes.strip_suffix(&fragment.bytes[..]).unwrap();
    assert_eq!(hex(start), hex(&golden("pack-parity-start", start)));
}

/// zstd's output varies by version, so these files are read instead of compared.
#[tokio::test(start_paused = true)]
async fn golden_compressed_files_are_readable() {
    // A long frame, a frame of one group, and a group that is not compressed.
    let large = [
        text(1, 128).repeat(256),
        vec![0; 1_024],
        sample(2, 40).to_vec(),
    ];
    for (name, chunk) in [
        ("pack-zstd", text(1, 200)),
        ("file-zstd", large.concat().into()),
    ] {
        let fragment = SampleFragment::new(&chunk, TWO_REPLICAS, 0);
        let fixture = Fixture::new(1).await;
        fragment.put(&fixture.store, Zstd).await.unwrap();
        let (path, _) = fixture.handles.disk.files().remove(0);
        let bytes = golden(name, &fixture.handles.disk.contents(&path).unwrap());
        replace(&fixture.handles.disk, &path, bytes.into())
            .await
            .unwrap();
        let fixture = fixture.restart("/node/empty").await;
        fragment.read_back(&fixture.store).await.unwrap();
        fixture.store.verify(fragment.id).await.unwrap();
        assert!(fixture.store.usage()[&TWO_REPLICAS].saved_bytes > 0);
    }
}

#[tokio::test(start_paused = true)]
async fn index_rows_match_golden_bytes() {
    let fixture = Fixture::new(1).await;
    let store = &fixture.store;
    let row = |key: &[u8]| {
        let stored = store
            .core
            .index
            .engine()
            .begin_read()
            .unwrap()
            .get(key)
            .unwrap()?;
        // Without the codec's version byte.
        Some(record::verify(key, &stored).unwrap()[1..].to_vec())
    };
    let chunk_row = |chunk: &[u8], suffix: &[u8]| {
        row(&[&b"c"[..], &ChunkHash::of(chunk).0[..], suffix].concat()).unwrap()
    };
    let small = sample(1, 70);
    let large = sample(1, 2_048);
    fixture.put(&small).await.unwrap();
    fixture.put(&large).await.unwrap();
    store.flush_index().await.unwrap();
    assert_eq!(chunk_row(&small, &[]), [0, 1, 192, 1, 70, 70, 0]);
    assert_eq!(chunk_row(&large, &[]), [1, 128, 16, 128, 16, 0]);
    assert_eq!(row(b"s"), None);
    assert_eq!(row(b"t").unwrap(), [2, 198, 16]);
    for chunk in [&small, &large] {
        SampleFragment::new(chunk, TWO_REPLICAS, 0)
            .put(store, Zstd)
            .await
            .unwrap();
    }
    store.flush_index().await.unwrap();
    assert_eq!(chunk_row(&small, &[1, 1, 0]), [0, 1, 128, 3, 70, 70, 1]);
    assert_eq!(chunk_row(&large, &[1, 1, 0]), [1, 128, 16, 128, 16, 1]);
    assert_eq!(
        row(b"s").unwrap(),
        [2, 0, 0, 2, 198, 16, 0, 1, 1, 2, 198, 16, 0]
    );
}
