//! The content that an operation writes. Shards store it in their logs.

use bytes::Bytes;
use dfs_core::codec;
use dfs_core::limits::REQUEST_EXTENTS_MAX;
use dfs_core::types::{Extent, UploadId};
use serde::{Deserialize, Serialize};

/// Bytes to be written: the content of an upload, if any, followed by `extents`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data {
    /// An upload that was reserved for the same name. The write consumes it.
    pub staged: Option<Staged>,
    /// Inline extents total at most `EMBEDDED_BYTES_MAX`. The leader stores them as chunks, unless
    /// the file is small enough to stay in the metadata.
    #[serde(deserialize_with = "codec::at_most::<_, _, REQUEST_EXTENTS_MAX>")]
    pub extents: Vec<Extent>,
}

impl From<Bytes> for Data {
    fn from(bytes: Bytes) -> Data {
        let extents = (!bytes.is_empty()).then_some(Extent::Inline(bytes));
        Data {
            staged: None,
            extents: extents.into_iter().collect(),
        }
    }
}

/// An upload, with the totals that its writer expects. They reveal a [`Op::Stage`](crate::Op::Stage)
/// that is missing, which would otherwise leave a hole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staged {
    pub upload: UploadId,
    pub size: u64,
    pub hole_bytes: u64,
}
