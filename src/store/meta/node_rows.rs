//! Reads and writes the rows of the node's own keyspace. The first byte of a key names its table.

use crate::meta::keys::{NODE_KEYSPACE, engine_key, lookup_key};
use crate::record;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_env::{KvEngine, KvOp, KvRead};
use serde::de::DeserializeOwned;

pub(super) fn put(key: &[u8], value: &[u8]) -> KvOp {
    let stored = record::with_checksum(key, value);
    KvOp::Put(engine_key(NODE_KEYSPACE, key), stored)
}

pub(super) fn delete(key: &[u8]) -> KvOp {
    KvOp::Delete(engine_key(NODE_KEYSPACE, key))
}

/// Returns one verified row.
pub(super) fn get<T: DeserializeOwned>(engine: &dyn KvRead, key: &[u8]) -> Result<Option<T>> {
    let stored = engine.get(&lookup_key(NODE_KEYSPACE, key))?;
    stored.map(|stored| decode_row(key, &stored)).transpose()
}

/// Calls `parse` with the key and the stored bytes of each row of a table, and returns the results.
pub(super) fn scan<T>(
    engine: &dyn KvEngine,
    table: u8,
    parse: impl Fn(&[u8], &[u8]) -> T,
) -> Result<Vec<T>> {
    let start = engine_key(NODE_KEYSPACE, &[table]);
    let end = engine_key(NODE_KEYSPACE, &[table + 1]);
    let mut found = Vec::new();
    let read = engine.begin_read()?;
    read.scan(&start, Some(&end), &mut |key, stored| {
        found.push(parse(key.get(4..).unwrap_or_default(), stored));
        true
    })?;
    Ok(found)
}

/// Returns the verified rows of a table whose keys end in an id of `N` bytes.
pub(super) fn load<const N: usize, K, T: DeserializeOwned>(
    engine: &dyn KvEngine,
    table: u8,
    to_id: impl Fn([u8; N]) -> K,
) -> Result<Vec<(K, T)>> {
    let rows = scan(engine, table, |key, stored| -> Result<(K, T)> {
        let row = decode_row(key, stored)?;
        let id = <[u8; N]>::try_from(&key[1..]);
        let id = id.map_err(|_| Error::corrupt("a key in this node's own keyspace is corrupt"))?;
        Ok((to_id(id), row))
    })?;
    rows.into_iter().collect()
}

/// Verifies and decodes one of the node's own rows. A row with a valid checksum that fails to
/// decode is from another version. It is not reported as `corrupt`, which would trigger corruption
/// handling.
fn decode_row<T: DeserializeOwned>(key: &[u8], stored: &[u8]) -> Result<T> {
    let bytes = record::verify(key, stored)?;
    codec::decode(bytes).map_err(|error| {
        let why = format!(
            "a record of this node was written by another version ({})",
            error.message
        );
        Error::failed(why).hint("start the version of dfs that wrote it")
    })
}
