//! Pure: the keys of the KV engine. Each starts with its keyspace.

use bytes::{BufMut, Bytes, BytesMut};
use dfs_core::types::Keyspace;
use smallvec::SmallVec;

/// The keyspace of the node's own records.
pub(super) const NODE_KEYSPACE: Keyspace = Keyspace(0);

/// Returns the engine key for a key in a keyspace.
pub(super) fn engine_key(keyspace: Keyspace, key: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(4 + key.len());
    out.put_u32(keyspace.0);
    out.put_slice(key);
    out.freeze()
}

/// Like [`engine_key`], without an allocation for a key of ordinary length.
pub(super) fn lookup_key(keyspace: Keyspace, key: &[u8]) -> SmallVec<u8, 96> {
    let mut out = SmallVec::from(&keyspace.0.to_be_bytes()[..]);
    out.extend(key);
    out
}
