//! Tests `MetaStore` against a simple model: every read view shows the state at its own sequence
//! number, regardless of later publishes, freezes and flushes.

use crate::KeyspaceRead;
use crate::meta::flush::FlushJob;
use crate::meta::replicas::{ReplicaApplyState, ReplicaKeyspaces, ReplicaRecord};
use crate::meta::runs::RunWriter;
use crate::meta::snapshot::{self, RaftSnapshotMeta};
use crate::meta::store::{FlushOptions, MetaStore};
use crate::meta::view::ReadView;
use crate::wal::LogPosition;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, Inode, Keyspace, LogIndex, ReplicaId};
use dfs_env::{KvEngine, KvOp, KvRead};
use parking_lot::Mutex;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::BTreeMap;
use std::sync::Arc;

pub(super) type Map = BTreeMap<Vec<u8>, Vec<u8>>;

/// A KV engine backed by an ordered map.
#[derive(Default)]
pub(super) struct MapEngine(pub Mutex<Arc<Map>>);

struct MapRead(Arc<Map>);

impl KvRead for MapRead {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.0.get(key).map(|value| value.clone().into()))
    }

    fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        visit: &mut dfs_env::kv::Visit<'_>,
    ) -> Result<()> {
        for (key, value) in self.0.range(from.to_vec()..) {
            if to.is_some_and(|to| key[..] >= *to) || !visit(key, value) {
                break;
            }
        }
        Ok(())
    }
}

impl KvEngine for MapEngine {
    fn begin_read(&self) -> Result<Box<dyn KvRead>> {
        Ok(Box::new(MapRead(self.0.lock().clone())))
    }

    fn commit(&self, ops: Vec<KvOp>) -> Result<()> {
        let mut map = self.0.lock();
        for op in ops {
            match op {
                KvOp::Put(key, value) => Arc::make_mut(&mut map).insert(key.into(), value.into()),
                KvOp::Delete(key) => Arc::make_mut(&mut map).remove(&key[..]),
            };
        }
        Ok(())
    }

    fn used_bytes(&self) -> Result<u64> {
        Ok(0)
    }
}

const GROUP: GroupId = GroupId(1);
const REPLICA: (GroupId, ReplicaId) = (GROUP, ReplicaId(1));

pub(super) fn applied_at(index: u64) -> ReplicaApplyState {
    let position = LogPosition {
        term: 1,
        leader: 1,
        index: LogIndex(index),
    };
    ReplicaApplyState {
        position,
        members: Bytes::new(),
    }
}

pub(super) fn single_keyspace(keyspace: u32) -> ReplicaKeyspaces {
    ReplicaKeyspaces::single(Keyspace(keyspace))
}

fn no_tree(_: &dyn KeyspaceRead, _: Inode, _: usize) -> Result<Vec<Bytes>> {
    unreachable!("no keyspace is shared")
}

pub(super) fn replica(group: u64, keyspace: u32) -> ReplicaRecord {
    ReplicaRecord {
        group: GroupId(group),
        replica: ReplicaId(1),
        keyspaces: single_keyspace(keyspace),
        applied: applied_at(1),
    }
}

pub(super) fn store(engine: Arc<MapEngine>) -> Arc<MetaStore> {
    MetaStore::open(engine, FlushOptions::default()).unwrap()
}

fn commit(engine: &dyn KvEngine, job: &FlushJob) {
    let before = engine.begin_read().unwrap();
    let committed = engine.commit_with(&mut |emit| job.write(&*before, emit).map(drop));
    committed.unwrap();
}

/// Flips a bit this many bytes after the start of the only value that contains `text`.
fn flip_after(engine: &MapEngine, text: &[u8], distance: usize) {
    let mut map = engine.0.lock();
    let found = Arc::make_mut(&mut map).values_mut().find_map(|value| {
        let at = value.windows(text.len()).position(|it| it == text)?;
        value.get_mut(at + distance)
    });
    *found.unwrap() ^= 1;
}

/// Flushes without a log: freezes, commits and finishes the flush.
pub(super) fn flush(store: &MetaStore) {
    if let Some(job) = store.freeze() {
        commit(&*store.engine, &job);
        store.finish_flush(job);
    }
}

pub(super) fn all(view: &ReadView, from: &[u8], to: Option<&[u8]>) -> Map {
    let mut map = Map::new();
    let mut last: Option<Vec<u8>> = None;
    view.scan(from, to, &mut |key, value| {
        assert!(
            last.as_deref().is_none_or(|last| last < key),
            "keys come in order, once"
        );
        last = Some(key.to_vec());
        map.insert(key.to_vec(), value.to_vec());
        Ok(true)
    })
    .unwrap();
    map
}

#[derive(Clone, Debug)]
enum Step {
    Publish(Vec<(u8, Option<u8>)>),
    View,
    DropView(u8),
    Freeze,
    Commit,
    FinishFlush,
    Reopen,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => proptest::collection::vec((0u8..24, proptest::option::of(any::<u8>())), 0..6)
            .prop_map(Step::Publish),
        3 => Just(Step::View),
        2 => any::<u8>().prop_map(Step::DropView),
        2 => Just(Step::Freeze),
        2 => Just(Step::Commit),
        2 => Just(Step::FinishFlush),
        1 => Just(Step::Reopen),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(400))]

    #[test]
    fn read_views_are_isolated_from_later_changes(steps in proptest::collection::vec(step(), 1..80)) {
        let engine = Arc::new(MapEngine::default());
        let mut meta = store(engine.clone());
        meta.add_replica(replica(1, 1), vec![]);
        let mut now = Map::new();
        let mut flushed = Map::new();
        let mut index = 1;
        // The flush in progress: its job, the state that it froze, and the applied index.
        let mut job = None;
        let mut views: Vec<(ReadView, Map)> = Vec::new();
        for step in steps {
            match step {
                Step::Publish(changes) => {
                    index += 1;
                    let changes = changes
                        .into_iter()
                        .map(|(key, value)| {
                            match value {
                                Some(value) => now.insert(vec![key], vec![value]),
                                None => now.remove(&vec![key]),
                            };
                            (vec![key].into(), value.map(|value| vec![value].into()))
                        })
                        .collect();
                    meta.publish(REPLICA, applied_at(index), changes).unwrap();
                }
                Step::View => views.push((meta.view(single_keyspace(1)).unwrap(), now.clone())),
                Step::DropView(at) if !views.is_empty() => {
                    views.swap_remove(at as usize % views.len());
                }
                Step::Freeze if job.is_none() => {
                    job = meta.freeze().map(|job| (job, now.clone(), index));
                }
                Step::Commit => {
                    if let Some((job, state, _)) = &job {
                        commit(&*engine, job);
                        flushed = state.clone();
                    }
                }
                Step::FinishFlush => {
                    if let Some((done, state, at)) = job.take() {
                        commit(&*engine, &done);
                        flushed = state;
                        meta.finish_flush(done);
                        let (_, replica) = meta.replica(GROUP).unwrap();
                        prop_assert_eq!(replica.applied.position.index.0, at);
                    }
                }
                Step::Reopen => {
                    views.clear();
                    job = None;
                    meta = store(engine.clone());
                    // Unflushed changes are lost; log replay would restore them.
                    now = flushed.clone();
                    match meta.replica(GROUP) {
                        Some((replica, _)) => index = replica.applied.position.index.0,
                        None => {
                            meta.add_replica(replica(1, 1), vec![]);
                            index = 1;
                        }
                    }
                }
                _ => {}
            }
            for (view, expected) in &views {
                prop_assert_eq!(&all(view, &[], None), expected);
                prop_assert_eq!(
                    all(view, &[5], Some(&[9])),
                    expected.range(vec![5]..vec![9]).map(|(k, v)| (k.clone(), v.clone())).collect()
                );
                for key in 0u8..24 {
                    let found = view.get(&[key]).unwrap().map(|value| value.to_vec());
                    prop_assert_eq!(found.as_ref(), expected.get(&vec![key]));
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// Three layers: the engine, the frozen memtable and the active one. Each range of keys is written
    /// or deleted, so that entire leaves of the index have only deletions.
    #[test]
    fn long_ranges_of_deletions_hide_exactly_their_records(
        layers in vec(vec((0u16..2_000, 1u16..900, any::<bool>()), 1..6), 3),
    ) {
        let meta = store(Arc::default());
        meta.add_replica(replica(1, 1), vec![]);
        let mut now = Map::new();
        let mut views = Vec::new();
        let mut index = 1;
        for (layer, ranges) in layers.into_iter().enumerate() {
            match layer {
                1 => flush(&meta),
                2 => drop(meta.freeze()),
                _ => {}
            }
            for (first, count, is_written) in ranges {
                index += 1;
                let value = is_written.then(|| vec![index as u8]);
                let mut changes = Vec::new();
                for key in (first..first + count).map(|it| it.to_be_bytes().to_vec()) {
                    match &value {
                        Some(value) => now.insert(key.clone(), value.clone()),
                        None => now.remove(&key),
                    };
                    changes.push((key.into(), value.clone().map(Bytes::from)));
                }
                meta.publish(REPLICA, applied_at(index), changes).unwrap();
                views.push((meta.view(single_keyspace(1)).unwrap(), now.clone()));
            }
        }
        for (view, expected) in &views {
            prop_assert!(all(view, &[], None) == *expected);
        }
    }
}

#[test]
fn keyspaces_are_isolated() {
    let meta = store(Arc::default());
    meta.add_replica(
        replica(1, 1),
        vec![(b"k".as_slice().into(), Some("one".into()))],
    );
    meta.add_replica(
        replica(2, 2),
        vec![(b"k".as_slice().into(), Some("two".into()))],
    );
    for _ in 0..2 {
        let value = |keyspace| {
            meta.view(single_keyspace(keyspace))
                .unwrap()
                .get(b"k")
                .unwrap()
                .unwrap()
        };
        assert_eq!((&value(1)[..], &value(2)[..]), (&b"one"[..], &b"two"[..]));
        assert_eq!(
            all(&meta.view(single_keyspace(1)).unwrap(), &[], None).len(),
            1
        );
        flush(&meta);
    }
}

#[test]
fn reading_a_corrupt_record_fails() {
    let engine = Arc::new(MapEngine::default());
    let meta = store(engine.clone());
    meta.add_replica(
        replica(1, 1),
        vec![(b"k".as_slice().into(), Some("value".into()))],
    );
    flush(&meta);
    flip_after(&engine, b"value", 0);
    let view = meta.view(single_keyspace(1)).unwrap();
    assert_eq!(
        view.get(b"k").unwrap_err().code,
        dfs_core::error::Code::Corrupt
    );
    assert!(view.scan(&[], None, &mut |_, _| Ok(true)).is_err());
    for value in Arc::make_mut(&mut engine.0.lock()).values_mut() {
        value.iter_mut().take(1).for_each(|byte| *byte ^= 1);
    }
    assert!(MetaStore::open(engine, FlushOptions::default()).is_err());
}

#[test]
fn corrupt_record_is_repaired_only_with_its_original_value() {
    let key = b"k".as_slice();
    let value_bytes = b"value".len();
    // Corrupt the value, then the checksum.
    for at in [0, value_bytes] {
        let engine = Arc::new(MapEngine::default());
        let meta = store(engine.clone());
        meta.add_replica(replica(1, 1), vec![(key.into(), Some("value".into()))]);
        flush(&meta);
        assert_eq!(meta.corrupt_records(GROUP, 9).unwrap(), []);
        flip_after(&engine, b"value", at);
        let [corrupt] = &meta.corrupt_records(GROUP, 9).unwrap()[..] else {
            panic!("exactly one record is corrupt");
        };
        for other in [&b"valuf"[..], b"", b"value2"] {
            assert!(!meta.repair_record(REPLICA, corrupt, other).unwrap());
        }
        assert!(meta.repair_record(REPLICA, corrupt, b"value").unwrap());
        for _ in 0..2 {
            let view = meta.view(single_keyspace(1)).unwrap();
            assert_eq!(view.get(key).unwrap().unwrap(), "value");
            flush(&meta);
        }
        assert_eq!(meta.corrupt_records(GROUP, 9).unwrap(), []);
    }
}

#[test]
fn repair_never_overwrites_a_newer_value() {
    let key = b"k".as_slice();
    let engine = Arc::new(MapEngine::default());
    let meta = store(engine.clone());
    meta.add_replica(replica(1, 1), vec![(key.into(), Some("value".into()))]);
    flush(&meta);
    flip_after(&engine, b"value", 0);
    let corrupt = meta.corrupt_records(GROUP, 9).unwrap().remove(0);
    let newer = vec![(key.into(), Some("newer".into()))];
    meta.publish(REPLICA, applied_at(2), newer).unwrap();
    for _ in 0..2 {
        // The newer value is first in the memtable, then in the engine.
        assert!(meta.repair_record(REPLICA, &corrupt, b"value").unwrap());
        let view = meta.view(single_keyspace(1)).unwrap();
        assert_eq!(view.get(key).unwrap().unwrap(), "newer");
        flush(&meta);
    }
    assert_eq!(meta.corrupt_records(GROUP, 9).unwrap(), []);
}

#[test]
fn memtable_becomes_full_then_overfull_during_a_flush() {
    let options = FlushOptions {
        bytes: 64 << 10,
        ..FlushOptions::default()
    };
    let meta = MetaStore::open(Arc::<MapEngine>::default(), options).unwrap();
    meta.add_replica(replica(1, 1), vec![]);
    let mut index = 1u64;
    let mut grow_to = |bytes: usize| {
        while meta.active_bytes() < bytes {
            index += 1;
            let key = Bytes::copy_from_slice(&index.to_be_bytes());
            let change = (key, Some(vec![7; 1_000].into()));
            meta.publish(REPLICA, applied_at(index), vec![change])
                .unwrap();
        }
    };
    grow_to(options.bytes);
    assert!(!meta.is_full(), "it can be frozen");
    let job = meta.freeze().unwrap();
    grow_to(options.bytes);
    assert!(meta.is_full() && !meta.is_overfull());
    grow_to(options.bytes * 2);
    assert!(meta.is_overfull());
    meta.finish_flush(job);
    assert!(!meta.is_full() && !meta.is_overfull());
}

#[test]
fn overwrites_coalesce_and_flush_empties_the_memtable() {
    let meta = store(Arc::default());
    meta.add_replica(replica(1, 1), vec![]);
    for index in 2..1000 {
        meta.publish(
            REPLICA,
            applied_at(index),
            vec![(b"hot".as_slice().into(), Some("v".into()))],
        )
        .unwrap();
    }
    assert!(
        meta.active_bytes() < 1024,
        "versions that no view can see are discarded"
    );
    flush(&meta);
    assert_eq!(meta.active_bytes(), 0);
}

/// Builds a Raft snapshot file with `records` records. Returns the records and the path.
async fn build_raft_snapshot(env: &dfs_env::Env, records: u32) -> (Map, std::path::PathBuf) {
    let meta = store(Arc::default());
    let changes = (0..records)
        .map(|n| {
            let key = Bytes::from(n.to_be_bytes().to_vec());
            (key, Some(Bytes::from(vec![n as u8; n as usize % 700])))
        })
        .collect();
    meta.add_replica(replica(1, 1), changes);
    let view = meta.view(single_keyspace(1)).unwrap();
    let expected = all(&view, &[], None);
    let path = std::path::PathBuf::from("/data/snapshot");
    env.disk
        .create_dir(std::path::Path::new("/data"))
        .await
        .unwrap();
    let meta = RaftSnapshotMeta {
        group: GROUP,
        applied: applied_at(77),
    };
    let size = snapshot::build(env, view, &meta, &path).await.unwrap();
    assert_eq!(size.records, u64::from(records));
    (expected, path)
}

#[tokio::test]
async fn raft_snapshot_replaces_the_replica_and_frees_the_old_keyspace() {
    let (env, _handles) = dfs_env::sim::env(1);
    let (expected, path) = build_raft_snapshot(&env, 9_000).await;
    let engine = Arc::new(MapEngine::default());
    let meta = store(engine.clone());
    meta.add_replica(
        replica(1, 1),
        vec![(b"old".as_slice().into(), Some("state".into()))],
    );
    flush(&meta);
    // This change is still unflushed when the snapshot arrives.
    meta.publish(
        REPLICA,
        applied_at(3),
        vec![(b"newer".as_slice().into(), Some("state".into()))],
    )
    .unwrap();
    let now = meta
        .install_raft_snapshot(&env, &path, ReplicaId(2))
        .await
        .unwrap();
    assert_eq!((now.replica, &now.applied), (ReplicaId(2), &applied_at(77)));
    assert_eq!(all(&meta.view(now.keyspaces).unwrap(), &[], None), expected);
    assert!(
        !meta.delete_next_batch(&env, no_tree).await.unwrap(),
        "removal waits until the old changes are flushed"
    );
    flush(&meta);
    while meta.delete_next_batch(&env, no_tree).await.unwrap() {}
    assert!(all(&meta.view(single_keyspace(1)).unwrap(), &[], None).is_empty());
    let again = store(engine);
    assert_eq!(again.replicas(), std::slice::from_ref(&now));
    assert_eq!(
        all(&again.view(now.keyspaces).unwrap(), &[], None),
        expected
    );
}

#[tokio::test]
async fn corrupt_raft_snapshot_changes_nothing() {
    let (env, _handles) = dfs_env::sim::env(2);
    let (_, path) = build_raft_snapshot(&env, 300).await;
    let file = env
        .disk
        .open(&path, dfs_env::OpenMode::Write)
        .await
        .unwrap();
    let len = file.len().await.unwrap();
    let bytes = file.read_at(0, len as usize).await.unwrap();
    let engine = Arc::new(MapEngine::default());
    let meta = store(engine.clone());
    meta.add_replica(
        replica(1, 1),
        vec![(b"old".as_slice().into(), Some("state".into()))],
    );
    flush(&meta);
    for at in (0..bytes.len())
        .step_by(97)
        .chain(bytes.len() - 30..bytes.len())
    {
        file.write_at(at as u64, vec![vec![bytes[at] ^ 0x10].into()])
            .await
            .unwrap();
        assert!(
            meta.install_raft_snapshot(&env, &path, ReplicaId(2))
                .await
                .is_err(),
            "byte {at}"
        );
        file.write_at(at as u64, vec![vec![bytes[at]].into()])
            .await
            .unwrap();
    }
    file.set_len(len - 9).await.unwrap();
    assert!(
        meta.install_raft_snapshot(&env, &path, ReplicaId(2))
            .await
            .is_err()
    );
    assert_eq!(meta.replicas()[0].keyspaces, single_keyspace(1));
    while meta.delete_next_batch(&env, no_tree).await.unwrap() {}
    // The partial installs are gone; only the replica record, the manifest and one listed block remain.
    assert_eq!(engine.0.lock().len(), 4);
}

#[tokio::test]
async fn partly_filled_keyspace_is_removed_after_a_restart() {
    let (env, _handles) = dfs_env::sim::env(3);
    let engine = Arc::new(MapEngine::default());
    let meta = store(engine.clone());
    meta.add_replica(replica(1, 1), vec![]);
    flush(&meta);
    let keyspace = meta.create_keyspace(&env).await.unwrap();
    let before = engine.0.lock().clone();
    let orphan = [(crate::meta::keys::engine_key(keyspace, b"k"), "half".into())];
    let read = engine.begin_read().unwrap();
    let filled = engine
        .commit_with(&mut |emit| RunWriter::new(&*read, emit)?.ingest(&orphan.clone().into())?);
    filled.unwrap();
    assert_eq!(engine.0.lock().len(), before.len() + 2, "its listed block");
    let meta = store(engine.clone());
    meta.recover_keyspaces(&env).await.unwrap();
    assert_ne!(
        meta.create_keyspace(&env).await.unwrap(),
        keyspace,
        "the keyspace is not reused yet"
    );
    while meta.delete_next_batch(&env, no_tree).await.unwrap() {}
    let is_orphan = |key: &Vec<u8>| key.ends_with(&orphan[0].0);
    assert!(!engine.0.lock().keys().any(is_orphan));
}
