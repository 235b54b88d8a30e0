//! The local storage of one node: the write-ahead log, metadata (memtables on LMDB), Raft snapshots
//! and chunks. Called by `raft`, `shard` and `node`; knows nothing of the namespace, the Raft
//! protocol or the network.
//!
//! - [`wal`]: the write-ahead log of all Raft groups.
//! - [`meta`]: the metadata of all replicas, and Raft snapshot files. [`record`] checksums its
//!   records.
//! - [`chunks`]: file content.
//! - [`incarnation`], [`replica_list`], [`recovery_file`], [`scrub_checkpoint`]: small files, built
//!   on `state_file` and [`replace`].
//! - [`reserve`]: disk space that is kept for a full disk.
//! - `resync`, `retry`: recovery helpers of the log and the chunk store.
//!
//! ```text
//! DIR/
//!   node             identity of this directory: cluster, node id, format
//!   lock             held while a process runs on the directory
//!   log/             segments of the write-ahead log
//!   meta/            LMDB environment with all keyspaces
//!   chunks/          one file per large chunk, by hash prefix
//!   packs/ index/    packs of small chunks, and their LMDB index
//!   disks            the other directories that hold chunks
//!   disk-index/      their LMDB indexes
//!   starts           this directory's incarnation number
//!   replicas         the replicas that this node has or had
//!   recovery         the nodes and replicas that recoveries have excluded
//!   set-aside/       Raft snapshots of the replicas that a recovery did not choose
//!   damaged-chunks   the quarantine of corrupt chunks
//!   write-intents    the packs that may have tombstones which the index lacks
//!   probe            written to find out when a hung disk responds again
//!   scrubbed         scrub progress
//!   reserve          reserved space, so that deletes work on a full disk
//! ```
//!
//! # Rules
//! 1. Everything acknowledged is durable: every write path waits for a sync of the file and, for a
//!    new name, of its directory.
//! 2. A failed sync is never retried. It stops the process (`fail_stop`) or, on a chunk disk, the
//!    use of that disk.
//! 3. On startup, data that may not have been synced is rewritten and synced before it is used.
//! 4. Every byte read is verified: log records and pack records by CRC, chunks by their BLAKE3
//!    hash, metadata records by a checksum that also covers their key.

pub mod chunks;
pub mod incarnation;
pub mod meta;
pub mod record;
pub mod recovery_file;
pub mod replace;
pub mod replica_list;
pub mod reserve;
mod resync;
mod retry;
pub mod scrub_checkpoint;
mod state_file;
pub mod wal;

use bytes::Bytes;
use dfs_core::error::{Error, Result};
use std::io::Write;
use std::sync::Arc;

/// Scan callback, called with (key, value) in key order. Returning `false` stops the scan.
pub type VisitRecord<'a> = dyn FnMut(&[u8], &[u8]) -> Result<bool> + 'a;

/// One consistent state of a keyspace, as the shard code reads it. Keys exclude the keyspace
/// prefix. Values exclude their checksum, which has been verified.
pub trait KeyspaceRead {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;
    /// Visits records with `from <= key < to` in key order (`to` `None`: to the end of the
    /// keyspace).
    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()>;
    /// Returns false if the tree tables also hold records of other replicas, as they do after a
    /// split.
    fn is_exclusive(&self) -> bool {
        true
    }
    /// Returns where readers may keep what they have derived from the records. Only a view that never
    /// changes has one.
    fn cache(&self) -> Option<&dyn std::any::Any> {
        None
    }
}

impl KeyspaceRead for &dyn KeyspaceRead {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        (**self).get(key)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        (**self).scan(from, to, visit)
    }

    fn is_exclusive(&self) -> bool {
        (**self).is_exclusive()
    }
}

/// A change to one record: its key and new value. `None` deletes the record.
pub type RecordChange = (Bytes, Option<Bytes>);

/// Called once, with the failed operation, when the disk can no longer be trusted. The default,
/// [`fail_stop`], does not return. If a hook returns, the store rejects all further requests.
pub type OnFatal = Arc<dyn Fn(&str, &Error) + Send + Sync>;

/// Exits the process after a failed sync. The durable state is unknown, so nothing more may be
/// acknowledged or overwritten (rule 2).
pub fn fail_stop(operation: &str, error: &dyn std::fmt::Display) -> ! {
    tracing::error!(
        operation, %error,
        "a sync failed; stopping because the state on disk is unknown"
    );
    // Not `eprintln`, which panics if stderr cannot be written; the process would then keep
    // running.
    let _ = writeln!(
        std::io::stderr(),
        "dfs: {operation}: writing to disk failed ({error}); the node is stopping so that it \
         acknowledges nothing that may be lost; check the disk, then restart the node"
    );
    std::process::exit(74)
}
