//! Tests the sorted runs against an ordered map, and their size in LMDB.

use crate::meta::runs::block::{Block, BlockBuilder, starts_by};
use crate::meta::runs::{Manifest, MergeBacklog, RunReader, RunWriter};
use crate::meta::tests::{Map, MapEngine};
use bytes::Bytes;
use dfs_core::error::{Code, Result};
use dfs_env::kv::LmdbEngine;
use dfs_env::{KvEngine, KvRead};
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

type Record = (Vec<u8>, Vec<u8>);
type Changes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

fn key(keyspace: u8, table: u8, number: u32) -> Vec<u8> {
    [&[0, 0, 0, keyspace, table], number.to_string().as_bytes()].concat()
}

fn change<T>(engine: &dyn KvEngine, work: impl Fn(RunWriter<'_, '_>) -> Result<T>) -> T {
    let before = engine.begin_read().unwrap();
    let mut result = None;
    let committed = engine.commit_with(&mut |emit| {
        result = Some(work(RunWriter::new(&*before, emit)?)?);
        Ok(())
    });
    committed.unwrap();
    result.unwrap()
}

fn write(engine: &dyn KvEngine, changes: &Changes) {
    let changes = || changes.iter().map(|(key, it)| (&key[..], it.as_deref()));
    change(engine, |writer| writer.write(changes()));
}

fn merge_all(engine: &dyn KvEngine, step_bytes: usize) {
    while change(engine, |writer| writer.merge_step(step_bytes)) != MergeBacklog::Empty {}
}

fn reader(engine: &dyn KvEngine) -> RunReader {
    RunReader::new(engine.begin_read().unwrap()).unwrap()
}

fn run_count(engine: &dyn KvEngine) -> usize {
    let manifest = Manifest::load(&*engine.begin_read().unwrap());
    manifest.unwrap().runs.len()
}

/// Returns what a scan has visited, also if it has failed.
fn scan(reader: &RunReader, from: &[u8], to: Option<&[u8]>) -> (Vec<Record>, Result<()>) {
    let mut found = Vec::new();
    let result = reader.scan(from, to, &mut |key, value| {
        found.push((key.to_vec(), value.to_vec()));
        true
    });
    (found, result)
}

#[derive(Clone, Debug)]
enum Step {
    /// Each key with the length of its value.
    Write(BTreeMap<Vec<u8>, Option<usize>>),
    Merge {
        step_bytes: usize,
    },
    /// Removes a keyspace, and fills it with this many records.
    Replace {
        keyspace: u8,
        records: u32,
    },
    /// Flips a bit among the keys of a block.
    Corrupt(usize),
    /// Removes consecutive blocks from the engine, as the loss of a page does.
    Lose {
        first: usize,
        count: usize,
    },
}

fn any_key() -> impl Strategy<Value = Vec<u8>> {
    (1u8..3, 1u8..3, 0u32..400).prop_map(|(keyspace, table, n)| key(keyspace, table, n))
}

fn step(corruptions: u32) -> impl Strategy<Value = Step> {
    let write = |count, stored| {
        let len = prop_oneof![30 => 0usize..400, 1 => 2_000usize..20_000];
        btree_map(any_key(), proptest::option::weighted(stored, len), count).prop_map(Step::Write)
    };
    prop_oneof![
        6 => write(0..300, 0.9),
        3 => write(0..8, 0.5),
        2 => write(0..600, 0.05),
        12 => (1usize..100_000).prop_map(|step_bytes| Step::Merge { step_bytes }),
        1 => (1u8..3, 0u32..900).prop_map(|(keyspace, records)| Step::Replace { keyspace, records }),
        corruptions => any::<usize>().prop_map(Step::Corrupt),
        corruptions => (any::<usize>(), 1usize..4).prop_map(|(first, count)| Step::Lose { first, count }),
    ]
}

fn run_step(engine: &MapEngine, model: &mut Map, number: u8, step: Step) {
    match step {
        Step::Write(lengths) => {
            let filled = |(key, len): (_, Option<usize>)| (key, len.map(|len| vec![number; len]));
            let changes = Changes::from_iter(lengths.into_iter().map(filled));
            write(engine, &changes);
            for (key, value) in changes {
                match value {
                    Some(value) => model.insert(key, value),
                    None => model.remove(&key),
                };
            }
        }
        Step::Merge { step_bytes } => drop(change(engine, |writer| writer.merge_step(step_bytes))),
        Step::Replace { keyspace, records } => {
            let bound = |keyspace| Bytes::from(vec![0, 0, 0, keyspace]);
            let all = [(bound(keyspace), bound(keyspace + 1))];
            while change(engine, |writer| writer.remove_tables(&all)) {}
            model.retain(|key, _| key[3] != keyspace);
            let new =
                Map::from_iter((0..records).map(|n| (key(keyspace, 1, n), vec![number; 300])));
            let sorted = Vec::from_iter(
                new.iter()
                    .map(|(k, v)| (k.clone().into(), v.clone().into())),
            );
            for batch in sorted.chunks(100) {
                change(engine, |writer| {
                    writer.ingest(&batch.iter().cloned().collect())
                })
                .unwrap();
            }
            model.extend(new);
        }
        Step::Corrupt(choice) => {
            let mut map = engine.0.lock();
            let blocks = Arc::make_mut(&mut map).range_mut(all_blocks());
            let mut blocks = Vec::from_iter(blocks.map(|(_, block)| block));
            if let Some(at) = choice.checked_rem(blocks.len()) {
                // An addition, because a second flip could undo the first.
                blocks[at][choice % 18] = blocks[at][choice % 18].wrapping_add(1);
            }
        }
        Step::Lose { first, count } => {
            let mut map = engine.0.lock();
            let keys = Vec::from_iter(map.range(all_blocks()).map(|(key, _)| key.clone()));
            let first = first.checked_rem(keys.len()).unwrap_or(0);
            for key in keys.iter().skip(first).take(count) {
                Arc::make_mut(&mut map).remove(key);
            }
        }
    }
}

/// Returns the engine keys between the node's own rows and the block lists.
fn all_blocks() -> Range<Vec<u8>> {
    vec![0, 0, 0, 1]..vec![0x80]
}

/// Checks that reads agree with the model, unless they fail. Returns whether any has failed.
fn compare(engine: &MapEngine, model: &Map, bounds: &[Vec<u8>]) -> bool {
    let reader = reader(engine);
    let mut has_failed = false;
    let ranges = bounds.windows(2).map(|it| (&it[0][..], Some(&it[1][..])));
    for (from, to) in ranges.chain([(&[][..], None)]) {
        let (found, result) = scan(&reader, from, to);
        let expected = model.range(from.to_vec()..);
        let expected = expected.take_while(|(key, _)| to.is_none_or(|to| key[..] < *to));
        let len = if result.is_ok() {
            usize::MAX
        } else {
            found.len()
        };
        assert!(found.iter().map(|(k, v)| (k, v)).eq(expected.take(len)));
        has_failed |= result.is_err();
    }
    for key in bounds.iter().chain(model.keys().step_by(7)) {
        match reader.get(key) {
            Ok(found) => assert!(found.as_deref() == model.get(key).map(Vec::as_slice)),
            Err(error) => {
                assert_eq!(error.code, Code::Corrupt);
                has_failed = true;
            }
        }
    }
    has_failed
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn runs_behave_like_an_ordered_map(steps in vec(step(0), 1..40), bounds in vec(any_key(), 8)) {
        let engine = MapEngine::default();
        let mut model = Map::new();
        for (number, step) in (0..).zip(steps) {
            run_step(&engine, &mut model, number, step);
            prop_assert!(!compare(&engine, &model, &bounds));
        }
        write(&engine, &model.into_keys().map(|key| (key, None)).collect());
        merge_all(&engine, 1);
        prop_assert!(engine.0.lock().is_empty(), "deletions leave nothing");
    }

    #[test]
    fn a_corrupt_or_lost_block_fails_reads_but_never_returns_an_old_value(
        steps in vec(step(2), 1..40),
        bounds in vec(any_key(), 30),
    ) {
        let engine = MapEngine::default();
        let mut model = Map::new();
        for (number, step) in (0..).zip(steps) {
            run_step(&engine, &mut model, number, step);
            compare(&engine, &model, &bounds);
        }
        merge_all(&engine, 10_000);
        compare(&engine, &model, &bounds);
        for keyspace in 1..3 {
            run_step(&engine, &mut model, 0, Step::Replace { keyspace, records: 10 });
        }
        prop_assert!(!compare(&engine, &model, &bounds));
    }

    #[test]
    fn arbitrary_bytes_are_no_block(last_key: Vec<u8>, bytes: Vec<u8>) {
        prop_assert!(Block::parse(&last_key, &bytes).is_none());
        starts_by(&last_key, &bytes, &last_key);
    }
}

#[test]
fn a_flipped_bit_in_a_key_of_lmdb_fails_reads_but_never_returns_an_old_value() {
    let dir = tempfile::tempdir().unwrap();
    let engine = LmdbEngine::open(dir.path(), 1 << 30).unwrap();
    let keys = Vec::from_iter((1_000..1_200).map(|n| key(1, 2, n)));
    for age in *b"on" {
        let record = |key: &Vec<u8>| (key.clone(), Some(vec![age; 500]));
        write(&engine, &keys.iter().map(record).collect());
    }
    assert_eq!(run_count(&engine), 2);
    let mut blocks = Vec::new();
    let newer = engine.begin_read().unwrap();
    let listed = newer.scan(&[0, 0, 0, 2], Some(&[0x80]), &mut |key, _| {
        blocks.push(key.to_vec());
        true
    });
    listed.unwrap();
    drop((newer, engine));

    let file = dir.path().join("data.mdb");
    let intact = std::fs::read(&file).unwrap();
    let block = &blocks[blocks.len() / 2];
    let places = Vec::from_iter((0..intact.len()).filter(|at| intact[*at..].starts_with(block)));
    for bit in 0..block.len() * 8 {
        let mut flipped = intact.clone();
        for at in &places {
            flipped[at + bit / 8] ^= 1 << (bit % 8);
        }
        std::fs::write(&file, flipped).unwrap();
        let engine = LmdbEngine::open(dir.path(), 1 << 30).unwrap();
        let reader = reader(&engine);
        let found = Vec::from_iter(keys.iter().filter_map(|key| reader.get(key).ok()));
        assert!(found.len() < keys.len(), "bit {bit} is noticed");
        let is_new = |value: &Option<Bytes>| value.as_ref().is_some_and(|it| it[0] == b'n');
        assert!(found.iter().all(is_new), "bit {bit}");
        write(&engine, &[(keys[0].clone(), Some(vec![b'x']))].into());
        assert_eq!(self::reader(&engine).get(&keys[0]).unwrap().unwrap(), "x");
    }
}

#[test]
fn a_block_has_these_bytes_and_detects_any_change_outside_its_values() {
    let mut builder = BlockBuilder::default();
    builder.push(&key(1, 2, 30), b"a");
    builder.push(&key(1, 2, 345), b"bc");
    let (last_key, bytes) = builder.finish().unwrap();
    assert_eq!(last_key, key(1, 2, 345));
    assert_eq!(
        &bytes[8..],
        b"\x02\0\x06\0\x01\0\x01\0\0\0\x03\0\x03\0\0\x00045abc"
    );
    assert!(Block::parse(&last_key, &bytes).is_some());
    assert!(Block::parse(&key(1, 2, 346), &bytes).is_none());
    for bit in 0..(bytes.len() - 3) * 8 {
        let mut flipped = bytes.to_vec();
        flipped[bit / 8] ^= 1 << (bit % 8);
        assert!(Block::parse(&last_key, &flipped).is_none());
    }
    for len in 0..bytes.len() {
        assert!(Block::parse(&last_key, &bytes[..len]).is_none());
    }
}

#[test]
fn keys_whose_common_prefix_shrinks_make_valid_blocks() {
    let engine = MapEngine::default();
    let long = |number: u16| [&key(1, 2, 0)[..], &[b'x'; 400], &number.to_be_bytes()].concat();
    let keys = (0..200).map(long).chain([key(1, 2, 1)]);
    write(&engine, &keys.map(|key| (key, Some(Vec::new()))).collect());
    let (found, result) = scan(&reader(&engine), &[], None);
    assert_eq!((found.len(), result), (201, Ok(())));
}

#[test]
fn random_keys_of_any_size_fill_their_pages_and_make_few_runs() {
    for (value_bytes, records) in [(60, 2_000), (2_100, 60), (4_104, 30)] {
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), 1 << 30).unwrap();
        for flush in 0..40 {
            let numbers = flush * records..(flush + 1) * records;
            let random = numbers.map(|n: u32| key(1, 2, n.wrapping_mul(0x9e37_79b9)));
            write(
                &engine,
                &random
                    .map(|key| (key, Some(vec![7; value_bytes])))
                    .collect(),
            );
            merge_all(&engine, 256 << 10);
            assert!(run_count(&engine) <= 4);
        }
        let used = engine.used_bytes().unwrap() - engine.free_bytes().unwrap();
        let each = used as usize / (40 * records as usize);
        assert!(
            each < (value_bytes + 15) * 13 / 10,
            "{each} bytes for {value_bytes}"
        );
    }
}

#[test]
fn the_merges_of_a_small_database_leave_few_free_pages() {
    let dir = tempfile::tempdir().unwrap();
    let engine = LmdbEngine::open(dir.path(), 1 << 30).unwrap();
    let manifest = || Manifest::load(&*engine.begin_read().unwrap()).unwrap();
    for flush in 0..4 {
        let random = (0..500).map(|n: u32| key(1, 2, (4 * n + flush).wrapping_mul(0x9e37_79b9)));
        let records = random.map(|key| (key, Some(vec![7; 4_104])));
        write(&engine, &records.collect());
        merge_all(&engine, manifest().merge_step_bytes());
    }
    let free = engine.free_bytes().unwrap();
    assert!(free < engine.used_bytes().unwrap() / 10, "{free} bytes");
}
