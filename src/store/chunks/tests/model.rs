//! Model-based test: runs random operation sequences against the store and a map.

use crate::chunks::tests::{Fixture, INDEX, dump, get, sample};
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::types::ChunkHash;
use proptest::prelude::*;
use std::collections::BTreeMap;

#[derive(Clone, Debug)]
enum Step {
    Put(u64),
    /// Concurrent puts, which share batches.
    PutAll(Vec<u64>),
    Get(u64),
    Range(u64, u16, u16),
    Remove(u64),
    Compact,
    Roll,
    FlushIndex,
    Restart,
    /// Restart with an empty index.
    LoseIndex,
}

fn step() -> impl Strategy<Value = Step> {
    let salt = 0u64..24;
    prop_oneof![
        6 => salt.clone().prop_map(Step::Put),
        2 => prop::collection::vec(salt.clone(), 1..8).prop_map(Step::PutAll),
        3 => salt.clone().prop_map(Step::Get),
        3 => (salt.clone(), any::<u16>(), any::<u16>()).prop_map(|(s, a, b)| Step::Range(s, a, b)),
        5 => salt.prop_map(Step::Remove),
        2 => Just(Step::Compact),
        1 => Just(Step::Roll),
        1 => Just(Step::FlushIndex),
        1 => Just(Step::Restart),
        1 => Just(Step::LoseIndex),
    ]
}

/// Returns chunk number `salt`. The sizes cover empty, tiny, small and large chunks, and group and
/// slice boundaries.
fn chunk(salt: u64) -> Bytes {
    let sizes = [
        0, 1, 63, 64, 900, 1_024, 2_047, 2_048, 2_049, 4_096, 4_097, 9_500,
    ];
    sample(salt, sizes[salt as usize % sizes.len()])
}

async fn run(steps: Vec<Step>) {
    let mut fixture = Fixture::new(1).await;
    let mut model: BTreeMap<ChunkHash, Bytes> = BTreeMap::new();
    let mut indexes = 0;
    let mut index = INDEX.to_string();
    for step in steps {
        match step {
            Step::Put(salt) => {
                let hash = fixture.put(&chunk(salt)).await.unwrap();
                model.insert(hash, chunk(salt));
            }
            Step::PutAll(salts) => {
                let chunks: Vec<Bytes> = salts.into_iter().map(chunk).collect();
                let puts = chunks.iter().map(|bytes| fixture.put(bytes));
                for (put, bytes) in futures::future::join_all(puts)
                    .await
                    .into_iter()
                    .zip(&chunks)
                {
                    model.insert(put.unwrap(), bytes.clone());
                }
            }
            Step::Get(salt) => {
                let hash = ChunkHash::of(&chunk(salt));
                let got = get(&fixture.store, hash).await;
                match model.get(&hash) {
                    Some(bytes) => assert_eq!(got.unwrap(), bytes),
                    None => assert_eq!(got.unwrap_err().code, Code::NotFound),
                }
            }
            Step::Range(salt, a, b) => {
                let bytes = chunk(salt);
                let hash = ChunkHash::of(&bytes);
                let from = u64::from(a) % 9_600;
                let len = u64::from(b) % 9_600;
                let got = fixture.store.read(hash, from, len).await;
                let fits = from + len <= bytes.len() as u64;
                match (model.contains_key(&hash), fits) {
                    (false, _) => assert_eq!(got.unwrap_err().code, Code::NotFound),
                    (true, false) => assert_eq!(got.unwrap_err().code, Code::Usage),
                    (true, true) => {
                        let range = from as usize..(from + len) as usize;
                        assert_eq!(got.unwrap(), bytes.slice(range));
                    }
                }
            }
            Step::Remove(salt) => {
                let hash = ChunkHash::of(&chunk(salt));
                fixture.store.remove(hash).await.unwrap();
                model.remove(&hash);
            }
            Step::Compact => {
                fixture.store.compact().await.unwrap();
            }
            Step::Roll => fixture.store.roll().await.unwrap(),
            Step::FlushIndex => fixture.store.flush_index().await.unwrap(),
            Step::Restart => fixture = fixture.restart(&index).await,
            Step::LoseIndex => {
                let kept = dump(&fixture.store).await;
                indexes += 1;
                index = format!("{INDEX}{indexes}");
                fixture = fixture.restart(&index).await;
                // Invariant 4.
                assert_eq!(dump(&fixture.store).await, kept);
            }
        }
        assert_eq!(fixture.store.problems_at_open(), Vec::<String>::new());
        assert_matches_model(&fixture, &model).await;
    }
    let report = fixture.store.check().await.unwrap();
    assert_eq!(report.problems, Vec::<String>::new());
    assert_eq!(report.chunks, model.len() as u64);
    fixture.assert_healthy();
}

async fn assert_matches_model(fixture: &Fixture, model: &BTreeMap<ChunkHash, Bytes>) {
    let bytes = model.values().map(|bytes| bytes.len() as u64).sum();
    assert_eq!(fixture.store.totals(), (model.len() as u64, bytes));
    let mut listed = Vec::new();
    let mut from = Some(ChunkHash([0; 32]));
    while let Some(start) = from {
        let page = fixture.store.list(start, None, 3).await.unwrap();
        from = (page.len() == 3)
            .then(|| crate::chunks::hash::next_hash(page[2].0))
            .flatten();
        listed.extend(page);
    }
    let expected: Vec<(ChunkHash, u64)> = model
        .iter()
        .map(|(hash, bytes)| (*hash, bytes.len() as u64))
        .collect();
    assert_eq!(listed, expected);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn any_sequence_of_operations_behaves_as_a_map(
        steps in prop::collection::vec(step(), 1..60)
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        runtime.block_on(run(steps));
    }
}
