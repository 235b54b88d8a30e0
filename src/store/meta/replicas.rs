//! Replica records: the groups that this node has, their keyspaces and their applied positions.
//! Each flush writes them in the same transaction as the data that they describe.

use crate::meta::keys::{NODE_KEYSPACE, engine_key};
use crate::meta::node_rows;
use crate::record;
use crate::wal::LogPosition;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, Keyspace, ReplicaId};
use dfs_env::{KvEngine, KvOp};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const REPLICAS: u8 = 1;
const TOMBSTONES: u8 = 3;
const TREES: u8 = 4;

/// A replica's applied position, and the group membership at that position (encoded by `raft`).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaApplyState {
    pub position: LogPosition,
    pub members: Bytes,
}

/// One replica of a group on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaRecord {
    pub group: GroupId,
    /// This replica's id; never reused within its group.
    pub replica: ReplicaId,
    pub keyspaces: ReplicaKeyspaces,
    pub applied: ReplicaApplyState,
}

/// The stored form of a replica record. If the subtree is in another keyspace, a row in `TREES`
/// names it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredReplica {
    group: GroupId,
    replica: ReplicaId,
    keyspace: Keyspace,
    applied: ReplicaApplyState,
}

/// The tree tables. Their records belong to a subtree, and stay in place when a split gives that
/// subtree to a new group. All other tables are the replica's own.
pub const TREE_TABLES: std::ops::Range<u8> = 0x02..0x40;

/// The keyspaces that hold a replica's records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaKeyspaces {
    /// Holds the replica's own records. No other replica has its own records there.
    pub own: Keyspace,
    /// Holds the replica's subtree: its own keyspace, or the tree keyspace of the replica that it
    /// was split from.
    pub tree: Keyspace,
}

impl ReplicaKeyspaces {
    /// Puts all records in one keyspace.
    pub fn single(keyspace: Keyspace) -> ReplicaKeyspaces {
        ReplicaKeyspaces {
            own: keyspace,
            tree: keyspace,
        }
    }

    /// Returns the distinct keyspaces.
    pub(super) fn distinct(&self) -> impl Iterator<Item = Keyspace> + use<> {
        let tree = (self.tree != self.own).then_some(self.tree);
        std::iter::once(self.own).chain(tree)
    }

    pub(super) fn uses(&self, keyspace: Keyspace) -> bool {
        self.own == keyspace || self.tree == keyspace
    }

    /// Returns the engine key ranges of a keyspace that lie outside the tree tables.
    pub(super) fn own_ranges(keyspace: Keyspace) -> [(Bytes, Bytes); 2] {
        [
            (
                engine_key(keyspace, &[]),
                engine_key(keyspace, &[TREE_TABLES.start]),
            ),
            (
                engine_key(keyspace, &[TREE_TABLES.end]),
                engine_key(keyspace.next(), &[]),
            ),
        ]
    }

    /// Returns the keyspace that holds a key.
    pub(super) fn keyspace_of(&self, key: &[u8]) -> Keyspace {
        match key.first() {
            Some(table) if TREE_TABLES.contains(table) => self.tree,
            _ => self.own,
        }
    }

    /// Maps `from <= key < to` (`to` `None`: to the end) to ordered (start, end) ranges of engine
    /// keys.
    pub(super) fn ranges(&self, from: &[u8], to: Option<&[u8]>) -> Vec<(Bytes, Bytes)> {
        let end = |keyspace: Keyspace, to: Option<&[u8]>| match to {
            Some(to) => engine_key(keyspace, to),
            None => engine_key(keyspace.next(), &[]),
        };
        if self.tree == self.own {
            return vec![(engine_key(self.own, from), end(self.own, to))];
        }
        let first = [TREE_TABLES.start];
        let after_tree = [TREE_TABLES.end];
        let parts = [
            (self.own, &[][..], Some(&first[..])),
            (self.tree, &first[..], Some(&after_tree[..])),
            (self.own, &after_tree[..], None),
        ];
        let clamp = |(keyspace, begins, ends): (Keyspace, &[u8], Option<&[u8]>)| {
            let from = from.max(begins);
            let to = match (to, ends) {
                (Some(to), Some(ends)) => Some(to.min(ends)),
                (to, ends) => to.or(ends),
            };
            let empty = to.is_some_and(|to| from >= to);
            (!empty).then(|| (engine_key(keyspace, from), end(keyspace, to)))
        };
        parts.into_iter().filter_map(clamp).collect()
    }
}

fn key(table: u8, group: GroupId) -> Vec<u8> {
    let mut key = vec![table];
    key.extend_from_slice(&group.0.to_be_bytes());
    key
}

/// Returns the operations that store a replica record.
pub(super) fn put(replica: &ReplicaRecord) -> [KvOp; 2] {
    let group = replica.group;
    let keyspaces = replica.keyspaces;
    let stored = StoredReplica {
        group,
        replica: replica.replica,
        keyspace: keyspaces.own,
        applied: replica.applied.clone(),
    };
    let tree = key(TREES, group);
    let tree_op = if keyspaces.tree == keyspaces.own {
        node_rows::delete(&tree)
    } else {
        node_rows::put(&tree, &codec::encode(&keyspaces.tree))
    };
    [
        node_rows::put(&key(REPLICAS, group), &codec::encode(&stored)),
        tree_op,
    ]
}

/// Returns the operations that permanently remove a replica. Its id and all lower ones are never
/// accepted again.
pub(super) fn tombstone_ops(group: GroupId, replica: ReplicaId) -> [KvOp; 3] {
    let delete = |table| node_rows::delete(&key(table, group));
    let tombstone_op = node_rows::put(&key(TOMBSTONES, group), &codec::encode(&replica));
    [delete(REPLICAS), delete(TREES), tombstone_op]
}

/// Returns the highest id of the group's replicas that were removed from this node.
pub(super) fn tombstone(engine: &dyn KvEngine, group: GroupId) -> Result<Option<ReplicaId>> {
    let key = key(TOMBSTONES, group);
    let found = engine.begin_read()?.get(&engine_key(NODE_KEYSPACE, &key))?;
    found
        .map(|stored| record::verify(&key, &stored).and_then(codec::decode))
        .transpose()
}

/// Returns the highest removed replica id of every group that has a tombstone.
pub(super) fn tombstones(engine: &dyn KvEngine) -> Result<Vec<(GroupId, ReplicaId)>> {
    rows(engine, TOMBSTONES)
}

/// Returns all rows of a table that is keyed by group.
fn rows<T: DeserializeOwned>(engine: &dyn KvEngine, table: u8) -> Result<Vec<(GroupId, T)>> {
    node_rows::load(engine, table, |id| GroupId(u64::from_be_bytes(id)))
}

/// Loads all replica records from the engine.
pub(super) fn load(engine: &dyn KvEngine) -> Result<Vec<ReplicaRecord>> {
    let add_context = |error: Error| match error.code {
        Code::Corrupt => Error::corrupt(format!("a replica record is corrupt ({error})"))
            .hint("restore the node's metadata from its peers or a backup"),
        _ => error,
    };
    let trees: BTreeMap<GroupId, Keyspace> = rows(engine, TREES)
        .map_err(add_context)?
        .into_iter()
        .collect();
    let stored: Vec<(GroupId, StoredReplica)> = rows(engine, REPLICAS).map_err(add_context)?;
    let record = |(group, row): (GroupId, StoredReplica)| ReplicaRecord {
        group,
        replica: row.replica,
        keyspaces: ReplicaKeyspaces {
            own: row.keyspace,
            tree: trees.get(&group).copied().unwrap_or(row.keyspace),
        },
        applied: row.applied,
    };
    Ok(stored.into_iter().map(record).collect())
}
