//! Cuts the power at every disk operation of a script, and checks that all acknowledged changes
//! survive.

use crate::chunks::options::ChunkOptions;
use crate::chunks::tests::samples::{CODE, CODED_BYTES, SampleFragment, TWO_REPLICAS, text};
use crate::chunks::tests::{
    Fixture, INDEX, dump, get, id_of, put, quick_start_options, sample, small_options,
};
use bytes::Bytes;
use dfs_core::types::{Compression, FragmentId};
use dfs_env::sim::SimDisk;
use std::collections::BTreeMap;

/// The expected state of a chunk.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Expected {
    Present,
    Removed,
    /// The last operation on it was not acknowledged.
    Unknown,
}

type Expectations = BTreeMap<FragmentId, (Expected, Bytes)>;

fn sizes() -> [(u64, usize); 12] {
    [
        (0, 700),
        (1, 1_500),
        (2, 2_100),
        (3, 64),
        (4, 1_900),
        (5, 4_500),
        (6, 0),
        (7, 1_200),
        (8, 900),
        (9, 2_048),
        (10, 333),
        (11, 1_000),
    ]
}

/// Puts (some at once), removals, compaction, index flushes. Stops at the first error.
async fn script(fixture: &Fixture, expected: &mut Expectations) -> Option<()> {
    let chunks: Vec<Bytes> = sizes()
        .iter()
        .map(|(salt, len)| sample(*salt, *len))
        .collect();
    for pair in chunks.chunks(3) {
        for bytes in pair {
            expected.insert(id_of(bytes), (Expected::Unknown, bytes.clone()));
        }
        let puts = pair.iter().map(|bytes| put(&fixture.store, bytes));
        let done = futures::future::join_all(puts).await;
        let failed = done.iter().any(Result::is_err);
        for id in done.into_iter().flatten() {
            expected.get_mut(&id)?.0 = Expected::Present;
        }
        if failed {
            return None;
        }
    }
    for at in [1, 5, 0, 7, 8, 4] {
        remove(fixture, expected, &chunks[at]).await?;
        if at == 0 {
            fixture.store.flush_index().await.ok()?;
        }
    }
    fixture.store.compact().await.ok()?;
    for at in [1, 5] {
        expected.get_mut(&id_of(&chunks[at]))?.0 = Expected::Unknown;
        let id = put(&fixture.store, &chunks[at]).await.ok()?;
        expected.get_mut(&id)?.0 = Expected::Present;
    }
    fixture.store.roll().await.ok()?;
    for at in [3, 1, 10, 11] {
        remove(fixture, expected, &chunks[at]).await?;
    }
    fixture.store.compact().await.ok()?;
    Some(())
}

async fn remove(fixture: &Fixture, expected: &mut Expectations, bytes: &Bytes) -> Option<()> {
    let id = id_of(bytes);
    expected.get_mut(&id)?.0 = Expected::Unknown;
    fixture.store.remove(id).await.ok()?;
    expected.get_mut(&id)?.0 = Expected::Removed;
    Some(())
}

async fn check_invariants(
    disk: SimDisk,
    expected: &Expectations,
    what: &str,
    options: fn() -> ChunkOptions,
) {
    // Recover twice: with the existing index, and from an empty one.
    let rebuilt = disk.if_crashed(0);
    let fixture = Fixture::open(disk, INDEX, options()).await.unwrap();
    for (id, (state, bytes)) in expected {
        let have = fixture.store.have(*id).await.unwrap();
        match state {
            Expected::Present => assert!(have.is_some(), "{what}: invariant 1: {id} is lost"),
            Expected::Removed => {
                assert_eq!(have, None, "{what}: invariant 3: {id} has reappeared")
            }
            Expected::Unknown => {}
        }
        if have.is_some() {
            assert_eq!(get(&fixture.store, *id).await.unwrap(), bytes, "{what}");
        }
    }
    assert!(
        fixture.store.check().await.unwrap().problems.is_empty(),
        "{what}"
    );
    let tmp = |path: &std::path::Path| path.starts_with("/node/chunks/tmp");
    assert!(
        !fixture
            .handles
            .disk
            .files()
            .iter()
            .any(|(path, _)| tmp(path)),
        "{what}"
    );
    let kept = dump(&fixture.store).await;
    let other = Fixture::open(rebuilt, "/node/empty", options())
        .await
        .unwrap();
    assert_eq!(dump(&other.store).await, kept, "{what}: invariant 4");
    // The store is still usable.
    for (_, bytes) in expected.values() {
        fixture.put(bytes).await.unwrap();
    }
    fixture.store.compact().await.unwrap();
    for (id, (_, bytes)) in expected {
        assert_eq!(get(&fixture.store, *id).await.unwrap(), bytes, "{what}");
    }
    fixture.assert_healthy();
}

#[tokio::test(start_paused = true)]
async fn acknowledged_changes_survive_a_power_cut_at_every_operation() {
    cut_the_power_at_every_operation(small_options).await;
}

#[tokio::test(start_paused = true)]
async fn they_also_survive_it_if_a_start_skips_packs() {
    cut_the_power_at_every_operation(quick_start_options).await;
}

async fn cut_the_power_at_every_operation(options: fn() -> ChunkOptions) {
    let fixture = Fixture::open(SimDisk::new(5), INDEX, options())
        .await
        .unwrap();
    let opened = fixture.handles.disk.mutations();
    let mut expected = Expectations::new();
    script(&fixture, &mut expected).await.unwrap();
    fixture.assert_healthy();
    let mutations = fixture.handles.disk.mutations();
    assert!(mutations > opened + 60, "{mutations}");
    drop(fixture);
    for at in 1..=mutations + 1 {
        let disk = SimDisk::new(5);
        disk.crash_at(at);
        let mut expected = Expectations::new();
        if let Ok(fixture) = Fixture::open(disk.clone(), INDEX, options()).await {
            let finished = script(&fixture, &mut expected).await;
            assert_eq!(finished.is_none(), at <= mutations, "at {at}");
            fixture.handles.spawn.stop();
        }
        for variant in 0..3 {
            let crashed = disk.crash_variant(variant);
            check_invariants(
                crashed,
                &expected,
                &format!("power cut at {at}, variant {variant}"),
                options,
            )
            .await;
        }
    }
}

/// The power is also cut during recovery.
#[tokio::test(start_paused = true)]
async fn recovery_survives_a_power_cut_at_every_operation() {
    let disk = SimDisk::new(6);
    let mut expected = Expectations::new();
    let fixture = Fixture::open(disk.clone(), INDEX, small_options())
        .await
        .unwrap();
    disk.crash_at(disk.mutations() + 55);
    assert!(script(&fixture, &mut expected).await.is_none());
    fixture.handles.spawn.stop();
    let crashed = disk.crash();
    let twin = crashed.if_crashed(0);
    Fixture::open(twin.clone(), INDEX, small_options())
        .await
        .unwrap();
    for at in 1..=twin.mutations() {
        let again = crashed.if_crashed(0);
        again.crash_at(at);
        let _ = Fixture::open(again.clone(), INDEX, small_options()).await;
        check_invariants(
            again.crash(),
            &expected,
            &format!("power cut at {at} of the recovery"),
            small_options,
        )
        .await;
    }
}

/// Stores fragments, and then replaces them with compressed ones.
#[tokio::test(start_paused = true)]
async fn fragments_survive_a_power_cut_at_every_operation_of_their_compression() {
    let fragments = [
        SampleFragment::new(&text(1, 900), TWO_REPLICAS, 0),
        SampleFragment::replica(&text(2, 5_000)),
        SampleFragment::new(&vec![7; CODED_BYTES].into(), CODE, 2),
    ];
    let fixture = Fixture::new(5).await;
    for fragment in &fragments {
        fragment
            .put(&fixture.store, Compression::Off)
            .await
            .unwrap();
    }
    fixture.store.flush_index().await.unwrap();
    for at in 1.. {
        let disk = fixture.handles.disk.if_crashed(0);
        let running = Fixture::open(disk.clone(), INDEX, small_options())
            .await
            .unwrap();
        disk.crash_at(disk.mutations() + at);
        let mut compressed = Vec::new();
        for fragment in &fragments {
            if fragment
                .put(&running.store, Compression::Zstd)
                .await
                .is_ok()
            {
                compressed.push(fragment.id);
            }
        }
        running.handles.spawn.stop();
        for variant in 0..3 {
            let crashed = disk.crash_variant(variant);
            let rebuilt = Fixture::open(crashed.if_crashed(0), "/node/empty", small_options())
                .await
                .unwrap();
            let kept = Fixture::open(crashed, INDEX, small_options())
                .await
                .unwrap();
            for fragment in &fragments {
                fragment.read_back(&kept.store).await.unwrap();
            }
            for id in &compressed {
                assert_eq!(
                    kept.store.compression(*id).await.unwrap(),
                    Some(Compression::Zstd)
                );
            }
            // The scrub corrects the row of a file whose replacement was interrupted.
            assert!(kept.store.check().await.unwrap().problems.is_empty());
            assert_eq!(
                dump(&kept.store).await,
                dump(&rebuilt.store).await,
                "at {at}"
            );
        }
        if compressed.len() == fragments.len() {
            assert!(at > 10, "{at}");
            break;
        }
    }
}
