//! Conformance tests for `KvEngine`, run against both LMDB and the in-memory model.

use crate::engine::{KvEngine, KvOp, KvRead};
use crate::real::lmdb::{LmdbEngine, META_MAP_BYTES};
use crate::sim::SimDisk;
use crate::sim::engine::ModelEngine;
use bytes::Bytes;
use dfs_core::error::Code;
use proptest::prelude::{ProptestConfig, Strategy, any, prop_oneof, proptest};
use std::collections::BTreeMap;
use std::path::Path;

/// Map size: large enough for every test, small enough for one test to fill it.
const MAP_BYTES: usize = 8 << 20;

type Model = BTreeMap<Vec<u8>, Vec<u8>>;
type Pairs = Vec<(Vec<u8>, Vec<u8>)>;

/// A location where an engine can be opened, closed and reopened.
trait Backend {
    fn open(&self) -> Box<dyn KvEngine>;
}

impl Backend for tempfile::TempDir {
    fn open(&self) -> Box<dyn KvEngine> {
        // A reader that was just dropped on another thread may still be closing the environment.
        if let Some(closing) = heed::env_closing_event(self.path().join("base")) {
            closing.wait();
        }
        Box::new(LmdbEngine::open(&self.path().join("base"), MAP_BYTES).unwrap())
    }
}

impl Backend for SimDisk {
    fn open(&self) -> Box<dyn KvEngine> {
        self.set_limit(Some(MAP_BYTES as u64));
        Box::new(ModelEngine::open(self, Path::new("/base")))
    }
}

fn on_both(test: impl Fn(&dyn Backend)) {
    test(&tempfile::tempdir().unwrap());
    test(&SimDisk::new(1));
}

fn put(key: &[u8], value: &[u8]) -> KvOp {
    KvOp::Put(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
}

fn delete(key: &[u8]) -> KvOp {
    KvOp::Delete(Bytes::copy_from_slice(key))
}

fn scan(read: &dyn KvRead, from: &[u8], to: Option<&[u8]>) -> Pairs {
    let mut out = Vec::new();
    read.scan(from, to, &mut |key, value| {
        out.push((key.to_vec(), value.to_vec()));
        true
    })
    .unwrap();
    out
}

fn keys(read: &dyn KvRead, from: &[u8], to: Option<&[u8]>) -> Vec<Vec<u8>> {
    scan(read, from, to)
        .into_iter()
        .map(|(key, _)| key)
        .collect()
}

#[test]
fn get_returns_stored_values_and_none_for_missing_keys() {
    on_both(|backend| {
        let engine = backend.open();
        engine
            .commit(vec![put(b"a", b"1"), put(b"empty", b"")])
            .unwrap();
        let read = engine.begin_read().unwrap();
        assert_eq!(read.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
        assert_eq!(read.get(b"empty").unwrap().as_deref(), Some(&b""[..]));
        for missing in [&b"b"[..], b"", b"aa", &[7; 600]] {
            assert_eq!(read.get(missing).unwrap(), None);
        }
    });
}

#[test]
fn scan_includes_its_lower_bound_and_excludes_its_upper_bound() {
    on_both(|backend| {
        let engine = backend.open();
        let names: [&[u8]; 5] = [b"a", b"b", b"b\0", b"c", b"\xff"];
        engine
            .commit(names.iter().map(|name| put(name, b"")).collect())
            .unwrap();
        let read = engine.begin_read().unwrap();
        let scan = |from: &[u8], to| keys(read.as_ref(), from, to);
        assert_eq!(scan(b"", None), names);
        assert_eq!(scan(b"b", Some(b"c")), [&b"b"[..], b"b\0"]);
        assert_eq!(scan(b"aa", Some(b"b\0")), [b"b"]);
        assert_eq!(scan(b"c", None), [&b"c"[..], b"\xff"]);
        for (from, to) in [
            (&b"b"[..], &b"b"[..]),
            (b"c", b"a"),
            (b"", b""),
            (b"d", b"e"),
        ] {
            assert!(scan(from, Some(to)).is_empty());
        }
        assert!(scan(&[0xff; 600], None).is_empty());
    });
}

#[test]
fn scan_stops_when_the_visitor_returns_false() {
    on_both(|backend| {
        let engine = backend.open();
        engine
            .commit((0..9).map(|key| put(&[key], b"")).collect())
            .unwrap();
        let mut seen = 0;
        let read = engine.begin_read().unwrap();
        read.scan(b"", None, &mut |_, _| {
            seen += 1;
            seen < 3
        })
        .unwrap();
        assert_eq!(seen, 3);
    });
}

#[test]
fn reader_is_isolated_from_later_commits() {
    on_both(|backend| {
        let engine = backend.open();
        engine
            .commit(vec![put(b"a", b"1"), put(b"b", b"1")])
            .unwrap();
        let old = engine.begin_read().unwrap();
        engine
            .commit(vec![put(b"a", b"2"), delete(b"b"), put(b"c", b"2")])
            .unwrap();
        // Readers may move between threads.
        let old = std::thread::spawn(move || old).join().unwrap();
        assert_eq!(old.get(b"a").unwrap().as_deref(), Some(&b"1"[..]));
        assert_eq!(keys(old.as_ref(), b"", None), [b"a", b"b"]);
        let new = engine.begin_read().unwrap();
        assert_eq!(new.get(b"a").unwrap().as_deref(), Some(&b"2"[..]));
        assert_eq!(keys(new.as_ref(), b"", None), [b"a", b"c"]);
    });
}

#[test]
fn later_operations_of_a_commit_win() {
    on_both(|backend| {
        let engine = backend.open();
        engine
            .commit(vec![
                put(b"a", b"1"),
                put(b"a", b"2"),
                put(b"b", b"1"),
                delete(b"b"),
                delete(b"c"),
                put(b"c", b"1"),
            ])
            .unwrap();
        let read = engine.begin_read().unwrap();
        let expected = [
            (b"a".to_vec(), b"2".to_vec()),
            (b"c".to_vec(), b"1".to_vec()),
        ];
        assert_eq!(scan(read.as_ref(), b"", None), expected);
    });
}

#[test]
fn reopened_engine_has_every_commit() {
    on_both(|backend| {
        for round in 0..3u8 {
            let engine = backend.open();
            let read = engine.begin_read().unwrap();
            assert_eq!(keys(read.as_ref(), b"", None).len(), usize::from(round));
            engine.commit(vec![put(&[round], b"")]).unwrap();
        }
    });
}

#[test]
fn keys_are_limited_to_511_bytes_but_values_are_not() {
    on_both(|backend| {
        let engine = backend.open();
        engine.commit(vec![put(&[1; 511], &[2; 300_000])]).unwrap();
        for bad in [&b""[..], &[1; 512]] {
            engine
                .commit(vec![put(b"good", b""), put(bad, b"")])
                .unwrap_err();
            engine.commit(vec![delete(bad)]).unwrap_err();
        }
        let read = engine.begin_read().unwrap();
        assert_eq!(read.get(&[1; 511]).unwrap().unwrap().len(), 300_000);
        assert_eq!(read.get(b"good").unwrap(), None);
        assert!(engine.used_bytes().unwrap() >= 300_000);
    });
}

#[test]
fn full_engine_rejects_the_commit_and_stays_usable() {
    on_both(|backend| {
        let engine = backend.open();
        engine.commit(vec![put(b"a", b"1")]).unwrap();
        let large = vec![0; MAP_BYTES];
        let error = engine
            .commit(vec![put(b"a", b"2"), put(b"large", &large)])
            .unwrap_err();
        assert_eq!(error.code, Code::NoSpace);
        engine.commit(vec![put(b"b", b"1")]).unwrap();
        let read = engine.begin_read().unwrap();
        let expected = [
            (b"a".to_vec(), b"1".to_vec()),
            (b"b".to_vec(), b"1".to_vec()),
        ];
        assert_eq!(scan(read.as_ref(), b"", None), expected);
    });
}

/// One step of a randomized run.
#[derive(Clone, Debug)]
enum Step {
    Commit(Vec<(Vec<u8>, Option<Vec<u8>>)>),
    Scan(Vec<u8>, Option<Vec<u8>>),
    HoldReader,
    Reopen,
}

fn key() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(0..4u8, 1..4)
}

fn step() -> impl Strategy<Value = Step> {
    let value = proptest::collection::vec(any::<u8>(), 0..20);
    let change = (key(), proptest::option::of(value));
    let bound = proptest::collection::vec(0..4u8, 0..4);
    prop_oneof![
        4 => proptest::collection::vec(change, 0..12).prop_map(Step::Commit),
        4 => (bound.clone(), proptest::option::of(bound))
            .prop_map(|(from, to)| Step::Scan(from, to)),
        1 => proptest::strategy::Just(Step::HoldReader),
        1 => proptest::strategy::Just(Step::Reopen),
    ]
}

fn model_scan(model: &Model, from: &[u8], to: Option<&[u8]>) -> Pairs {
    let inside = |key: &[u8]| key >= from && to.is_none_or(|to| key < to);
    let entries = model.iter().filter(|(key, _)| inside(key));
    entries
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn commit(engine: &dyn KvEngine, model: &mut Model, changes: &[(Vec<u8>, Option<Vec<u8>>)]) {
    let mut ops = Vec::new();
    for (key, value) in changes {
        match value {
            Some(value) => {
                ops.push(put(key, value));
                model.insert(key.clone(), value.clone());
            }
            None => {
                ops.push(delete(key));
                model.remove(key);
            }
        }
    }
    engine.commit(ops).unwrap();
}

fn run(backend: &dyn Backend, steps: &[Step]) {
    let mut engine = backend.open();
    let mut model = Model::new();
    let mut open_readers: Vec<(Box<dyn KvRead>, Model)> = Vec::new();
    for step in steps {
        match step {
            Step::Commit(changes) => commit(engine.as_ref(), &mut model, changes),
            Step::Scan(from, to) => {
                let read = engine.begin_read().unwrap();
                let expected = model_scan(&model, from, to.as_deref());
                assert_eq!(scan(read.as_ref(), from, to.as_deref()), expected);
                let value = read.get(from).unwrap();
                assert_eq!(value.as_deref(), model.get(from).map(Vec::as_slice));
            }
            Step::HoldReader => open_readers.push((engine.begin_read().unwrap(), model.clone())),
            Step::Reopen => {
                for (read, model) in open_readers.drain(..) {
                    assert_eq!(
                        scan(read.as_ref(), b"", None),
                        model_scan(&model, b"", None)
                    );
                }
                drop(engine);
                engine = backend.open();
            }
        }
    }
    for (read, model) in open_readers {
        assert_eq!(
            scan(read.as_ref(), b"", None),
            model_scan(&model, b"", None)
        );
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]
    #[test]
    fn both_engines_behave_like_an_ordered_map(steps in proptest::collection::vec(step(), 0..30)) {
        on_both(|backend| run(backend, &steps));
    }
}

proptest! {
    #[test]
    fn model_engine_behaves_like_an_ordered_map(
        steps in proptest::collection::vec(step(), 0..60),
    ) {
        run(&SimDisk::new(1), &steps);
    }
}

#[test]
fn non_lmdb_file_is_rejected_with_its_path() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("data.mdb"), [0xab; 40_000]).unwrap();
    let error = LmdbEngine::open(dir.path(), MAP_BYTES).err().unwrap();
    assert_eq!(error.code, Code::Corrupt);
    assert_eq!(error.path, Some(dir.path().display().to_string()));
}

#[test]
fn open_errors_name_the_directory() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file/base");
    std::fs::write(dir.path().join("file"), b"").unwrap();
    let error = LmdbEngine::open(&path, MAP_BYTES).err().unwrap();
    assert_eq!(error.path, Some(path.display().to_string()));
    std::fs::create_dir_all(dir.path().join("base/data.mdb")).unwrap();
    let path = dir.path().join("base");
    let error = LmdbEngine::open(&path, MAP_BYTES).err().unwrap();
    assert_eq!(error.path, Some(path.display().to_string()));
}

#[test]
fn second_open_of_the_same_directory_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let _first = LmdbEngine::open(dir.path(), MAP_BYTES).unwrap();
    assert!(LmdbEngine::open(dir.path(), 2 * MAP_BYTES).is_err());
}

#[test]
fn huge_map_uses_little_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let engine = LmdbEngine::open(dir.path(), META_MAP_BYTES).unwrap();
    engine.commit(vec![put(b"a", b"1")]).unwrap();
    assert!(engine.used_bytes().unwrap() < 1 << 20);
}
