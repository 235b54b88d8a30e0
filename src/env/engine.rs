//! The `KvEngine` trait: the ordered key-value store that holds flushed metadata and the pack
//! index.
//!
//! Keys are 1 to 511 bytes long (LMDB's limit) and ordered bytewise.

use bytes::Bytes;
use dfs_core::error::{Error, Result};

/// Longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 511;

/// One operation of a commit. Of several operations on one key, the last wins.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KvOp {
    Put(Bytes, Bytes),
    Delete(Bytes),
}

/// Scan callback, called once per entry in key order. Returning `false` stops the scan.
pub type Visit<'a> = dyn FnMut(&[u8], &[u8]) -> bool + 'a;

/// Adds an operation to a commit. An error must be returned, and aborts the commit.
pub type Emit<'a> = dyn FnMut(KvOp) -> Result<()> + 'a;

/// Emits the operations of a commit.
pub type Produce<'a> = dyn FnMut(&mut Emit<'_>) -> Result<()> + 'a;

/// A read transaction: one consistent state. May move between threads.
pub trait KvRead: Send {
    /// Returns the value of a key.
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;
    /// Visits keys in `from <= key < to` in order (`to` `None`: to the end).
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut Visit<'_>) -> Result<()>;
}

/// An ordered, transactional key-value store. Its calls block, so run them on the blocking pool.
pub trait KvEngine: Send + Sync + 'static {
    /// Starts a read transaction on the newest committed state.
    fn begin_read(&self) -> Result<Box<dyn KvRead>>;
    /// Applies all operations atomically and returns once they are durable. Commits are serialized.
    ///
    /// # Errors
    /// `no_space` if the map or the disk is full (nothing was changed). Any other error means that
    /// durability is unknown and the process must stop.
    fn commit(&self, ops: Vec<KvOp>) -> Result<()>;
    /// Like [`KvEngine::commit`], for more operations than should be in memory at once. They should
    /// be in key order, because an engine may write a page each time that it returns to it.
    ///
    /// # Errors
    /// Also that of `produce`, and `corrupt` for a value whose pages cannot be freed. Nothing was
    /// changed then, and the engine stays usable.
    fn commit_with(&self, produce: &mut Produce<'_>) -> Result<()> {
        let mut ops = Vec::new();
        produce(&mut |op| {
            ops.push(op);
            Ok(())
        })?;
        self.commit(ops)
    }
    /// Makes the next open fail with `corrupt`, for this reason.
    fn mark_corrupt(&self, _why: &str) {}
    /// Returns the bytes in use on disk.
    fn used_bytes(&self) -> Result<u64>;
    /// Returns the bytes on disk that hold no record any more.
    fn free_bytes(&self) -> Result<u64> {
        Ok(0)
    }
    /// Returns those bytes to the file system, except what open read transactions still see. Reads
    /// go on meanwhile, and commits wait briefly. An error leaves the records as they are.
    fn release_free_space(&self) -> Result<()> {
        Ok(())
    }
}

/// Rejects an operation with a key that LMDB cannot store. Its commit must change nothing.
pub(crate) fn check_op(op: &KvOp) -> Result<()> {
    let (KvOp::Put(key, _) | KvOp::Delete(key)) = op;
    if key.is_empty() || key.len() > KEY_BYTES_MAX {
        return Err(Error::failed(format!(
            "a key has {} bytes (1 to {KEY_BYTES_MAX} are allowed)",
            key.len()
        )));
    }
    Ok(())
}

/// Returns the bounds of a scan, or `None` if the range is empty.
pub(crate) fn check_range<'a>(
    from: &'a [u8],
    to: Option<&'a [u8]>,
) -> Option<(&'a [u8], Option<&'a [u8]>)> {
    to.is_none_or(|to| from < to).then_some((from, to))
}
