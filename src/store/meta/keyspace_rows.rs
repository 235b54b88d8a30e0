//! Rows that track keyspaces, and parts of keyspaces, that no replica uses. Written by `keyspaces`,
//! which also states the rules, and by splits.
//!
//! Rows in the node's keyspace:
//! - `[2, keyspace u32]` → [`KeyspaceState`].
//! - `[5, keyspace u32, root u64]` → empty: a part queued for removal. It is the subtree at that
//!   root or, for root 0, the keyspace's own records. The largest root number means a subtree whose
//!   root is unknown.

use crate::meta::keys::NODE_KEYSPACE;
use crate::meta::node_rows;
use crate::meta::replicas::ReplicaRecord;
use dfs_core::codec;
use dfs_core::error::Result;
use dfs_core::types::{Inode, Keyspace};
use dfs_env::{KvEngine, KvOp};
use serde::{Deserialize, Serialize};

const KEYSPACES: u8 = 2;

const PARTS: u8 = 5;

/// Why a keyspace without a replica has records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum KeyspaceState {
    /// A Raft snapshot is being written into it.
    Filling,
    /// Its records are being removed.
    Removing,
}

fn key(keyspace: Keyspace) -> Vec<u8> {
    let mut key = vec![KEYSPACES];
    key.extend_from_slice(&keyspace.0.to_be_bytes());
    key
}

pub(super) fn put(keyspace: Keyspace, state: KeyspaceState) -> KvOp {
    node_rows::put(&key(keyspace), &codec::encode(&state))
}

pub(super) fn delete_state(keyspace: Keyspace) -> KvOp {
    node_rows::delete(&key(keyspace))
}

/// Returns the key that queues a part of a keyspace for removal. Root 0 means its own records.
pub(super) fn part_key(keyspace: Keyspace, root: Inode) -> Vec<u8> {
    let mut key = vec![PARTS];
    key.extend_from_slice(&keyspace.0.to_be_bytes());
    key.extend_from_slice(&root.0.to_be_bytes());
    key
}

pub(super) fn put_part(keyspace: Keyspace, root: Inode) -> KvOp {
    node_rows::put(&part_key(keyspace, root), &[])
}

pub(super) fn delete_part(keyspace: Keyspace, root: Inode) -> KvOp {
    node_rows::delete(&part_key(keyspace, root))
}

/// Returns all parts that are queued for removal.
pub(super) fn parts(engine: &dyn KvEngine) -> Result<Vec<(Keyspace, Inode)>> {
    let parts = node_rows::scan(engine, PARTS, |key, _| {
        let keyspace = u32::from_be_bytes(key.get(1..5)?.try_into().ok()?);
        let root = u64::from_be_bytes(key.get(5..13)?.try_into().ok()?);
        Some((Keyspace(keyspace), Inode(root)))
    })?;
    // Skip a corrupt key; its part stays until the entire keyspace is removed.
    Ok(parts.into_iter().flatten().collect())
}

/// Returns every keyspace that has a state row.
pub(super) fn rows(engine: &dyn KvEngine) -> Result<Vec<(Keyspace, KeyspaceState)>> {
    node_rows::load(engine, KEYSPACES, |id| Keyspace(u32::from_be_bytes(id)))
}

/// Returns the first keyspace above all that have records.
pub(super) fn first_free(engine: &dyn KvEngine, replicas: &[ReplicaRecord]) -> Result<Keyspace> {
    let used = replicas
        .iter()
        .flat_map(|record| record.keyspaces.distinct());
    let queued = rows(engine)?.into_iter().map(|(keyspace, _)| keyspace);
    let parts = parts(engine)?.into_iter().map(|(keyspace, _)| keyspace);
    let highest = used
        .chain(queued)
        .chain(parts)
        .max()
        .unwrap_or(NODE_KEYSPACE);
    Ok(highest.next())
}
