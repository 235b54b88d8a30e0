//! Pure: the extents by which a listing describes the content of a file.

use crate::format::values::{BlobHash, BlobRef};
use dfs_core::limits::{CHUNK_BYTES_MAX, FILE_BYTES_MAX};
use serde::{Deserialize, Serialize};

/// A run of bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupExtent {
    /// This many zero bytes.
    Hole(u64),
    Blob(BlobRef),
    /// A blob that was cut from a chunk of the cluster at `offset`. The next backup recognizes the
    /// range by that, because the cluster does not know its hash.
    Slice {
        blob: BlobRef,
        chunk: BlobHash,
        offset: u32,
    },
}

impl BackupExtent {
    /// Returns the blob that holds exactly the extent's bytes; `None` for a hole.
    pub fn blob(&self) -> Option<BlobRef> {
        match *self {
            BackupExtent::Hole(_) => None,
            BackupExtent::Blob(blob) | BackupExtent::Slice { blob, .. } => Some(blob),
        }
    }

    /// Returns the number of bytes of the file that the extent covers.
    pub fn bytes(&self) -> u64 {
        match *self {
            BackupExtent::Hole(bytes) => bytes,
            BackupExtent::Blob(blob) | BackupExtent::Slice { blob, .. } => blob.len.into(),
        }
    }

    /// Returns the sum of the lengths, or `None` if it overflows or an extent is empty or too long.
    pub fn total_bytes(extents: &[BackupExtent]) -> Option<u64> {
        extents.iter().try_fold(0u64, |sum, extent| {
            let bytes_max = extent.blob().map_or(FILE_BYTES_MAX, |_| CHUNK_BYTES_MAX);
            let is_valid = (1..=bytes_max).contains(&extent.bytes());
            sum.checked_add(extent.bytes()).filter(|_| is_valid)
        })
    }
}
