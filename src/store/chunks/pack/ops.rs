//! The requests that the appender accepts.

use crate::chunks::index::rows::RecordAddress;
use crate::chunks::layout::Encoding;
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::FragmentId;
use tokio::sync::{OwnedSemaphorePermit, oneshot};

/// Maximum number of requests queued for the appender. Their permits bound their bytes.
pub(crate) const QUEUE_MAX: usize = 4_096;

/// Receives whether a record or a tombstone was needed.
pub(crate) type Reply = oneshot::Sender<Result<bool>>;

/// Appends or removes the record of one chunk.
pub(crate) struct Op {
    pub id: FragmentId,
    /// `None` removes the chunk.
    pub put: Option<Put>,
    pub reply: Reply,
}

/// Verified bytes to append.
pub(crate) struct Put {
    /// The data of the record, in slices. It may be compressed.
    pub data: Vec<Bytes>,
    /// Empty unless the codec has an outboard.
    pub hashes: Bytes,
    pub encoding: Encoding,
    /// Set for a compaction copy, which is appended only if the chunk is still at this address.
    pub moved_from: Option<RecordAddress>,
    /// Memory budgets, released once the bytes are on disk.
    pub _permits: [Option<OwnedSemaphorePermit>; 2],
}
