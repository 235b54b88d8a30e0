//! The chunk index as stored in its KV engine: keys, encoding and scans. These functions block.
//!
//! ```text
//! key                    value (codec, with a record checksum)
//! 'c' hash[32]           Location of a chunk with three replicas
//! 'c' hash[32] k m i     Location of any other fragment
//! 'p' pack u64 BE        PackRow
//! 's'                    ChunkTotals; absent if they follow from 't'
//! 't'                    the number of all fragments, and their bytes on disk
//! ```

use crate::chunks::hash::first_page;
use crate::chunks::index::rows::{ChunkTotals, Delta, Location, PackRow};
use crate::chunks::layout::{id_from, id_suffix};
use crate::record;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ChunkHash, FragmentId};
use dfs_env::{KvEngine, KvOp, KvRead};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;

/// Rows deleted per commit when the index is cleared for a rebuild.
const CLEAR_BATCH_ROWS: usize = 16_384;

/// One page of the index, with its unreadable rows.
#[derive(Default)]
pub(super) struct IndexPage {
    pub chunks: Vec<(FragmentId, Location)>,
    /// Chunks whose rows are corrupt.
    pub corrupt_rows: Vec<FragmentId>,
    /// True if a key is corrupt.
    pub has_corrupt_key: bool,
}

pub(super) fn list_merged(
    engine: &dyn KvEngine,
    changed: BTreeMap<FragmentId, Option<Location>>,
    from: ChunkHash,
    to: Option<ChunkHash>,
    limit: usize,
) -> Result<IndexPage> {
    let end = to.map_or_else(|| b"d".to_vec(), |to| chunk_key(&to.into()));
    let mut found: BTreeMap<FragmentId, Location> = BTreeMap::new();
    let mut out = IndexPage::default();
    let mut page_end: Option<ChunkHash> = None;
    let read = engine.begin_read()?;
    read.scan(&chunk_key(&from.into()), Some(&end), &mut |key, stored| {
        let Some(id) = parse_chunk_key(key) else {
            out.has_corrupt_key = true;
            return true;
        };
        if page_end.is_some_and(|last| id.chunk.hash != last) {
            return false;
        }
        if !changed.contains_key(&id) {
            match decode_row(key, stored) {
                Ok(location) => drop(found.insert(id, location)),
                Err(_) => out.corrupt_rows.push(id),
            }
        }
        page_end = (found.len() >= limit).then_some(id.chunk.hash);
        true
    })?;
    for (id, location) in changed {
        if let Some(location) = location
            && page_end.is_none_or(|page_end| id.chunk.hash <= page_end)
        {
            found.insert(id, location);
        }
    }
    out.chunks = first_page(found, limit);
    Ok(out)
}

/// Deletes all rows. The totals row is invalidated first and deleted last, so that an interrupted
/// run leaves an index that is detected as corrupt.
pub(super) fn clear(engine: &dyn KvEngine) -> Result<()> {
    let invalid_totals = KvOp::Put(Bytes::from_static(b"t"), Bytes::new());
    engine.commit(vec![invalid_totals])?;
    loop {
        let mut ops = Vec::new();
        let read = engine.begin_read()?;
        read.scan(&[], None, &mut |key, _| {
            ops.push(KvOp::Delete(Bytes::copy_from_slice(key)));
            ops.len() < CLEAR_BATCH_ROWS
        })?;
        if ops.is_empty() {
            return Ok(());
        }
        engine.commit(ops)?;
    }
}

pub(super) fn ops(delta: &Delta) -> Vec<KvOp> {
    let mut ops = Vec::with_capacity(delta.len() + 2);
    for (id, location) in &delta.chunks {
        ops.push(row_op(&chunk_key(id), location.as_ref()));
    }
    for (pack, row) in &delta.packs {
        ops.push(row_op(&pack_key(*pack), row.as_ref()));
    }
    let sum = delta.totals.sum();
    let is_plain = delta.totals == ChunkTotals::plain(sum.fragments, sum.disk_bytes);
    ops.push(row_op(b"s", (!is_plain).then_some(&delta.totals)));
    ops.push(row_op(b"t", Some(&(sum.fragments, sum.disk_bytes))));
    ops
}

fn row_op<T: Serialize>(key: &[u8], value: Option<&T>) -> KvOp {
    let name = Bytes::copy_from_slice(key);
    match value {
        Some(value) => KvOp::Put(name, record::with_checksum(key, &codec::encode(value))),
        None => KvOp::Delete(name),
    }
}

pub(super) fn load(engine: &dyn KvEngine) -> Result<(BTreeMap<u64, PackRow>, ChunkTotals)> {
    let read = engine.begin_read()?;
    let (fragments, disk_bytes): (u64, u64) = get_row(read.as_ref(), b"t")?.unwrap_or_default();
    let totals =
        get_row(read.as_ref(), b"s")?.unwrap_or_else(|| ChunkTotals::plain(fragments, disk_bytes));
    let mut rows = BTreeMap::new();
    let mut failed = None;
    read.scan(b"p", Some(b"q"), &mut |key, stored| {
        let number = key.get(1..).and_then(|n| n.try_into().ok());
        match (number, decode_row(key, stored)) {
            (Some(number), Ok(row)) => {
                rows.insert(u64::from_be_bytes(number), row);
            }
            (None, _) => failed = Some(Error::corrupt("a key of the pack index is corrupt")),
            (_, Err(error)) => failed = Some(error),
        }
        failed.is_none()
    })?;
    failed.map_or(Ok((rows, totals)), Err)
}

pub(super) fn get_row<T: DeserializeOwned>(read: &dyn KvRead, key: &[u8]) -> Result<Option<T>> {
    match read.get(key)? {
        Some(stored) => decode_row(key, &stored).map(Some),
        None => Ok(None),
    }
}

fn decode_row<T: DeserializeOwned>(key: &[u8], stored: &[u8]) -> Result<T> {
    let opened = record::verify(key, stored).and_then(codec::decode);
    opened.map_err(|error| Error::corrupt(format!("pack index: {}", error.message)))
}

/// Returns the key of a fragment. Keys sort like ids.
pub(super) fn chunk_key(id: &FragmentId) -> Vec<u8> {
    let suffix = id_suffix(*id);
    let suffix: &[u8] = if suffix == [0; 3] { &[] } else { &suffix };
    [&b"c"[..], &id.chunk.hash.0[..], suffix].concat()
}

fn parse_chunk_key(key: &[u8]) -> Option<FragmentId> {
    let (hash, suffix) = key.get(1..)?.split_first_chunk()?;
    let hash = ChunkHash(*hash);
    if suffix.is_empty() {
        return Some(hash.into());
    }
    id_from(hash, suffix.try_into().ok()?)
}

fn pack_key(pack: u64) -> [u8; 9] {
    let mut key = [b'p'; 9];
    key[1..].copy_from_slice(&pack.to_be_bytes());
    key
}
