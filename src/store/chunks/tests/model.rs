//! Model-based test: runs random operation sequences against the store and a map.

use crate::chunks::hash::{FIRST_HASH, next_page};
use crate::chunks::options::ChunkOptions;
use crate::chunks::tests::samples::{CODE, CODED_BYTES, SampleFragment, TWO_REPLICAS, text};
use crate::chunks::tests::{
    Fixture, INDEX, dump, fragment_options, outboard_options, quick_start_options, sample,
    small_options,
};
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::types::{Compression, FragmentId, Redundancy};
use dfs_env::sim::SimDisk;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The stored fragments, each with the strongest compression that was requested.
type Model = BTreeMap<FragmentId, (&'static SampleFragment, Compression)>;

#[derive(Clone, Debug)]
enum Step {
    /// Concurrent puts, which share batches.
    Put(Vec<(usize, Compression)>),
    Get(usize),
    Range(usize, u16, u16),
    Remove(usize),
    Compact,
    Roll,
    FlushIndex,
    Restart,
    /// Restart with an empty index.
    LoseIndex,
}

fn step() -> impl Strategy<Value = Step> {
    let at = 0..FRAGMENTS.len();
    let compression = prop::sample::select(vec![Compression::Off, Compression::Zstd]);
    let put = (at.clone(), compression);
    prop_oneof![
        6 => put.clone().prop_map(|put| Step::Put(vec![put])),
        2 => prop::collection::vec(put, 1..8).prop_map(Step::Put),
        3 => at.clone().prop_map(Step::Get),
        3 => (at.clone(), any::<u16>(), any::<u16>()).prop_map(|(s, a, b)| Step::Range(s, a, b)),
        5 => at.prop_map(Step::Remove),
        2 => Just(Step::Compact),
        1 => Just(Step::Roll),
        1 => Just(Step::FlushIndex),
        1 => Just(Step::Restart),
        1 => Just(Step::LoseIndex),
    ]
}

/// The sizes cover empty, tiny, small and large chunks, and group and slice boundaries. Each hash has
/// two ids.
static FRAGMENTS: LazyLock<Vec<SampleFragment>> = LazyLock::new(|| {
    let random = [0, 1, 63, 64, 1_024, 2_047, 2_048, 4_097].map(|len| sample(1, len));
    let compressible = [900, 2_047, 2_049, 4_096, 9_500, 2_048].map(|len| text(2, len));
    let mut all = Vec::new();
    for chunk in random.iter().chain(&compressible) {
        all.push(SampleFragment::replica(chunk));
        all.push(SampleFragment::new(chunk, TWO_REPLICAS, 0));
    }
    let chunk = sample(3, CODED_BYTES);
    all.extend([1, 2].map(|index| SampleFragment::new(&chunk, CODE, index)));
    let chunk = Bytes::from(text(4, 1_000).repeat(1_050));
    all.extend([0, 3].map(|index| SampleFragment::new(&chunk, CODE, index)));
    all
});

async fn run(options: ChunkOptions, steps: Vec<Step>) {
    let opened = Fixture::open(SimDisk::new(1), INDEX, options).await;
    let mut fixture = opened.unwrap();
    let mut model = Model::new();
    let mut indexes = 0;
    let mut index = INDEX.to_string();
    for step in steps {
        match step {
            Step::Put(puts) => {
                let mut running = Vec::new();
                for (at, compression) in puts {
                    let fragment = &FRAGMENTS[at];
                    let (_, strongest) =
                        model.entry(fragment.id).or_insert((fragment, compression));
                    *strongest = compression.max(*strongest);
                    running.push(fragment.put(&fixture.store, compression));
                }
                futures::future::try_join_all(running).await.unwrap();
            }
            Step::Get(at) => {
                let read = FRAGMENTS[at].read_back(&fixture.store).await;
                let expected = model
                    .get(&FRAGMENTS[at].id)
                    .map(|_| ())
                    .ok_or(Code::NotFound);
                assert_eq!(read.map_err(|error| error.code), expected);
            }
            Step::Range(at, a, b) => {
                let bytes = &FRAGMENTS[at].bytes;
                let id = FRAGMENTS[at].id;
                let from = u64::from(a) % 9_600;
                let len = u64::from(b) % 9_600;
                let got = fixture.store.read(id, from, len).await;
                let fits = from + len <= bytes.len() as u64;
                match (model.contains_key(&id), fits) {
                    (false, _) => assert_eq!(got.unwrap_err().code, Code::NotFound),
                    (true, false) => assert_eq!(got.unwrap_err().code, Code::Usage),
                    (true, true) => {
                        let range = from as usize..(from + len) as usize;
                        assert_eq!(got.unwrap(), bytes.slice(range));
                    }
                }
            }
            Step::Remove(at) => {
                let id = FRAGMENTS[at].id;
                fixture.store.remove(id).await.unwrap();
                model.remove(&id);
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

async fn assert_matches_model(fixture: &Fixture, model: &Model) {
    let store = &fixture.store;
    let mut expected: BTreeMap<Redundancy, (u64, u64)> = BTreeMap::new();
    for (id, (fragment, compression)) in model {
        assert_eq!(store.compression(*id).await.unwrap(), Some(*compression));
        let (fragments, bytes) = expected.entry(id.chunk.redundancy).or_default();
        *fragments += 1;
        *bytes += fragment.bytes.len() as u64;
    }
    let usage = store.usage().into_iter();
    let usage = usage.map(|(key, it)| (key, (it.fragments, it.disk_bytes + it.saved_bytes)));
    assert_eq!(BTreeMap::from_iter(usage), expected);
    let mut listed = Vec::new();
    let mut from = Some(FIRST_HASH);
    while let Some(start) = from {
        let page = store.list(start, None, 3).await.unwrap();
        assert!(page.len() <= 4);
        from = next_page(&page, 3);
        listed.extend(page);
    }
    let expected = model.values().map(|(it, _)| (it.id, it.chunk_len));
    assert_eq!(listed, Vec::from_iter(expected));
}

#[tokio::test(start_paused = true)]
async fn a_file_that_returns_compressed_after_its_removal_is_indexed_as_such() {
    let large_text = 25;
    let steps = vec![
        Step::Put(vec![(large_text, Compression::Off)]),
        Step::FlushIndex,
        Step::Remove(large_text),
        Step::Put(vec![(large_text, Compression::Zstd)]),
        Step::Restart,
    ];
    run(small_options(), steps).await;
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]
    #[test]
    fn any_sequence_of_operations_behaves_as_a_map(
        steps in prop::collection::vec(step(), 1..60),
        options in 0..4usize,
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap();
        let options = [small_options, quick_start_options, outboard_options, fragment_options][options];
        runtime.block_on(run(options(), steps));
    }
}
