//! Tests of replicas that share a tree keyspace after a split.

use crate::meta::replicas::ReplicaKeyspaces;
use crate::meta::store::{MetaStore, SplitChild};
use crate::meta::tests::{Map, MapEngine, all, applied_at, flush, replica, single_keyspace, store};
use crate::{KeyspaceRead, RecordChange};
use bytes::Bytes;
use dfs_core::error::{Code, Result};
use dfs_core::types::{GroupId, Inode, Keyspace, ReplicaId};
use proptest::prelude::*;
use std::sync::Arc;

const ID: ReplicaId = ReplicaId(1);

/// Lists the keys of a subtree. Test keys are (table, owner, number), and a subtree is all keys of
/// one owner.
fn owned_by(view: &dyn KeyspaceRead, root: Inode, max: usize) -> Result<Vec<Bytes>> {
    let mut found = Vec::new();
    view.scan(&[2], Some(&[0x40]), &mut |key, _| {
        if u64::from(key[1]) == root.0 {
            found.push(Bytes::copy_from_slice(key));
        }
        Ok(found.len() < max)
    })?;
    Ok(found)
}

fn write(table: u8, owner: u64, number: u8, value: u8) -> RecordChange {
    let key = vec![table, owner as u8, number];
    (key.into(), Some(vec![value].into()))
}

fn split_child(group: u64, replica: Option<u64>) -> SplitChild {
    SplitChild {
        group: GroupId(group),
        replica: replica.map(ReplicaId),
        root: Inode(group),
        applied: applied_at(1),
        own_records: vec![write(1, group, 0, 7), write(0x40, group, 0, 7)],
    }
}

/// Creates group 1 in keyspace 1, with a record of each kind and the records that group 2 will own.
fn parent() -> (Arc<MapEngine>, Arc<MetaStore>) {
    let engine = Arc::new(MapEngine::default());
    let meta = store(engine.clone());
    let tables = [1, 2, 0x3f, 0x40, 0xff];
    let bootstrap = tables.map(|table| write(table, 1, 0, table));
    let below = [write(2, 2, 0, 9), write(0x3f, 2, 1, 9)];
    meta.add_replica(replica(1, 1), bootstrap.into_iter().chain(below).collect());
    flush(&meta);
    (engine, meta)
}

fn split(meta: &MetaStore, new_child: SplitChild) {
    let published =
        meta.publish_split((GroupId(1), ID), applied_at(2), Vec::new(), vec![new_child]);
    published.unwrap();
}

fn visible_records(meta: &Arc<MetaStore>, group: u64) -> Map {
    let (_, view) = meta.replica_view(GroupId(group)).unwrap().unwrap();
    all(&view, &[], None)
}

#[test]
fn child_has_its_own_records_and_the_parent_tree_after_a_restart() {
    let (engine, meta) = parent();
    split(&meta, split_child(2, Some(1)));
    let check = |meta: &Arc<MetaStore>| {
        let child = meta.replica(GroupId(2)).unwrap().0;
        let keyspaces = ReplicaKeyspaces {
            own: Keyspace(2),
            tree: Keyspace(1),
        };
        assert_eq!(
            (child.keyspaces, &child.applied),
            (keyspaces, &applied_at(1))
        );
        let keys: Vec<[u8; 2]> = visible_records(meta, 2)
            .keys()
            .map(|key| [key[0], key[1]])
            .collect();
        assert_eq!(
            keys,
            [[1, 2], [2, 1], [2, 2], [0x3f, 1], [0x3f, 2], [0x40, 2]]
        );
        assert_eq!(visible_records(meta, 1).len(), 7);
    };
    check(&meta);
    flush(&meta);
    check(&meta);
    check(&store(engine.clone()));
    assert_eq!(store(engine).state.read().next_keyspace, Keyspace(3));
}

/// If the process exits before the next flush, log replay recreates the replica.
#[test]
fn unflushed_child_is_not_in_the_replica_list() {
    let (_, meta) = parent();
    let listed = || -> Vec<GroupId> { meta.replica_list().unwrap().into_keys().collect() };
    split(&meta, split_child(2, Some(1)));
    assert_eq!(listed(), [GroupId(1)]);
    flush(&meta);
    assert_eq!(listed(), [GroupId(1), GroupId(2)]);
}

#[tokio::test]
async fn subtree_without_a_local_replica_is_removed() {
    let (env, _handles) = dfs_env::sim::env(1);
    for removed_before in [false, true] {
        let (_, meta) = parent();
        let replica = if removed_before {
            meta.write_tombstone(&env, GroupId(2), ReplicaId(4))
                .await
                .unwrap();
            Some(4)
        } else {
            None
        };
        split(&meta, split_child(2, replica));
        assert!(meta.replica(GroupId(2)).is_none());
        assert!(!meta.delete_next_batch(&env, owned_by).await.unwrap());
        flush(&meta);
        while meta.delete_next_batch(&env, owned_by).await.unwrap() {}
        assert_eq!(
            visible_records(&meta, 1).len(),
            5,
            "the parent keeps its own records"
        );
    }
}

#[tokio::test]
async fn split_keeps_an_existing_replica_of_the_child() {
    let (env, _handles) = dfs_env::sim::env(1);
    let (_, meta) = parent();
    let keyspace = meta.create_keyspace(&env).await.unwrap();
    let mut other = replica(2, keyspace.0);
    other.replica = ReplicaId(9);
    meta.add_replica(other, vec![write(2, 2, 0, 1)]);
    split(&meta, split_child(2, Some(1)));
    flush(&meta);
    while meta.delete_next_batch(&env, owned_by).await.unwrap() {}
    assert_eq!(visible_records(&meta, 2).len(), 1);
    assert_eq!(visible_records(&meta, 1).len(), 5);
}

/// A lagging node creates the replica itself, and then applies the split.
#[tokio::test]
async fn split_adds_no_replica_while_one_is_being_added() {
    let (env, _handles) = dfs_env::sim::env(1);
    let (_, meta) = parent();
    let group = GroupId(2);
    let no_commit = meta.flush_lock.lock().await;
    let mut adding = std::pin::pin!(meta.add_empty(&env, group, ReplicaId(9)));
    assert!(futures::poll!(&mut adding).is_pending());
    split(&meta, split_child(2, Some(1)));
    assert!(meta.replica(group).is_none());
    drop(no_commit);
    adding.await.unwrap();
    assert_eq!(meta.replica(group).unwrap().0.replica, ReplicaId(9));
    flush(&meta);
    while meta.delete_next_batch(&env, owned_by).await.unwrap() {}
    assert_eq!(visible_records(&meta, 2).len(), 0);
    assert_eq!(visible_records(&meta, 1).len(), 5);
    let again = meta.add_empty(&env, group, ReplicaId(10)).await;
    assert_eq!(again.unwrap_err().code, Code::Busy);
    // Later splits can add replicas again, unless there is a tombstone.
    split(&meta, split_child(3, Some(1)));
    assert_eq!(meta.replica(GroupId(3)).unwrap().0.replica, ID);
}

/// Whichever replica is removed first, even with unflushed changes, the other keeps its records.
#[tokio::test]
async fn removal_from_a_shared_keyspace_deletes_exactly_its_records() {
    let (env, _handles) = dfs_env::sim::env(1);
    for removed in [1, 2] {
        let (engine, meta) = parent();
        split(&meta, split_child(2, Some(1)));
        for group in [1, 2] {
            let changes = vec![write(3, group, 3, 3), write(0x43, group, 3, 3)];
            meta.publish((GroupId(group), ID), applied_at(5), changes)
                .unwrap();
        }
        let remaining = 3 - removed;
        let own = |map: Map| -> Map {
            let its = |key: &Vec<u8>| u64::from(key[1]) == remaining;
            map.into_iter().filter(|(key, _)| its(key)).collect()
        };
        let before = own(visible_records(&meta, remaining));
        let root = Some(Inode(removed));
        meta.remove_replica(&env, GroupId(removed), root)
            .await
            .unwrap();
        while meta.delete_next_batch(&env, owned_by).await.unwrap() {}
        flush(&meta);
        while meta.delete_next_batch(&env, owned_by).await.unwrap() {}
        assert_eq!(
            visible_records(&meta, remaining),
            before,
            "group {removed} was removed"
        );
        let root = Some(Inode(remaining));
        meta.remove_replica(&env, GroupId(remaining), root)
            .await
            .unwrap();
        flush(&meta);
        while meta.delete_next_batch(&env, owned_by).await.unwrap() {}
        assert_eq!(engine.0.lock().len(), 2, "only the two tombstones remain");
    }
}

proptest! {
    /// A scan over two keyspaces equals a scan over one keyspace with the same records.
    #[test]
    fn scan_across_two_keyspaces_is_ordered(
        keys in prop::collection::btree_set(prop::collection::vec(0u8..16, 1..3), 0..30),
        from in prop::collection::vec(0u8..16, 0..3),
        to in prop::option::of(prop::collection::vec(0u8..16, 0..3)),
        stop in 0usize..12,
        flushed: bool,
    ) {
        let meta = store(Arc::new(MapEngine::default()));
        let split = ReplicaKeyspaces { own: Keyspace(5), tree: Keyspace(3) };
        let write = |key: &Vec<u8>| (key.clone().into(), Some(key.clone().into()));
        for (group, keyspaces) in [(1, single_keyspace(1)), (2, split)] {
            let mut record = replica(group, 1);
            record.keyspaces = keyspaces;
            meta.add_replica(record, keys.iter().map(write).collect());
        }
        if flushed {
            flush(&meta);
        }
        let scan = |keyspaces| {
            let mut found = Vec::new();
            let view = meta.view(keyspaces).unwrap();
            view.scan(&from, to.as_deref(), &mut |key, value| {
                assert_eq!(key, value);
                found.push(key.to_vec());
                Ok(found.len() != stop)
            }).unwrap();
            found
        };
        prop_assert_eq!(scan(split), scan(single_keyspace(1)));
    }
}
