//! The records and queries of multipart uploads. Their operations are in `op`.

use bytes::Bytes;
use dfs_core::types::{DfsPath, Timestamp, Uid, UploadId, Xattrs};
use serde::{Deserialize, Serialize};

/// One acknowledged part of a multipart upload.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartInfo {
    pub number: u16,
    /// Bytes.
    pub size: u64,
    pub digests: PartDigests,
    /// When the part was stored, by the leader's clock.
    pub modified: Timestamp,
}

/// What the writer of a part has computed over its bytes. The cluster does not verify it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartDigests {
    pub md5: [u8; 16],
    /// Another checksum in the writer's own encoding, of at most `PART_CHECKSUM_BYTES_MAX`.
    pub checksum: Bytes,
}

/// A multipart upload in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MultipartInfo {
    /// The path that its object would have now.
    pub path: DfsPath,
    pub id: UploadId,
    pub user: Uid,
    /// When the upload was created, by the leader's clock.
    pub created: Timestamp,
}

/// A linearizable read about multipart uploads. A user sees only their own, an administrator all.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MultipartQuery {
    /// Returns at most `limit` parts whose numbers are above `after`.
    Parts {
        path: DfsPath,
        upload: UploadId,
        after: u16,
        limit: u16,
    },
    /// Returns some of the uploads below a directory that are in its shard, in no useful order.
    Uploads {
        dir: DfsPath,
        /// [`UploadsPage::next`] of the previous response; `None`: the first page.
        from: Option<Bytes>,
    },
}

impl MultipartQuery {
    /// Returns the directory whose shard serves the query. An upload is stored with the parent of
    /// its target, also if the target is the root of another shard.
    pub fn dir(&self) -> DfsPath {
        match self {
            MultipartQuery::Parts { path, .. } => path.parent().unwrap_or_else(DfsPath::root),
            MultipartQuery::Uploads { dir, .. } => dir.clone(),
        }
    }
}

/// The response to the [`MultipartQuery`] of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MultipartResponse {
    Parts(PartsPage),
    Uploads(UploadsPage),
}

/// Consecutive parts of an upload, in ascending order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartsPage {
    /// The user who created the upload.
    pub user: Uid,
    /// The attributes with which the upload was created.
    pub xattrs: Xattrs,
    pub parts: Vec<PartInfo>,
    /// More parts follow the last one returned.
    pub more: bool,
}

/// The uploads that one step of a scan has found.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UploadsPage {
    pub uploads: Vec<MultipartInfo>,
    /// Where the scan continues; `None`: this is the shard's last page.
    pub next: Option<Bytes>,
    /// On the last page, the roots of the child shards below the directory that the user may search.
    pub child_shards: Vec<DfsPath>,
}
