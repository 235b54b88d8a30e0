//! Pure: finds the buckets of a shard.

use crate::read::background::counted_dirs::counted_dirs;
use dfs_access::{Bucket, DocumentKind, User};
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, FileId, Uid};
use dfs_proto::LifecycleRecord;
use dfs_store::KeyspaceRead;

/// What the leader of a shard watches of a directory with documents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketState {
    pub id: FileId,
    pub path: DfsPath,
    pub owner: Uid,
    /// The authors of its documents.
    pub authors: Vec<User>,
    /// See [`Bucket::suspended`].
    pub suspended: Vec<DocumentKind>,
    /// See [`LifecycleRecord::failure`].
    pub lifecycle_failure: Option<String>,
}

/// Returns the shard's buckets, without those in the trash.
///
/// # Errors
/// `busy` while the shard is frozen; `corrupt` for a corrupt record.
pub fn buckets(view: &dyn KeyspaceRead) -> Result<Vec<BucketState>> {
    let mut found = Vec::new();
    for (path, record) in counted_dirs(view, |stats| stats.buckets)? {
        if let Some(documents) = &record.settings.documents {
            let owner = record.attrs.uid;
            let runs = record.attrs.extensions.get::<LifecycleRecord>();
            let mut authors =
                Vec::from_iter(documents.by_kind().values().map(|it| it.author.clone()));
            authors.dedup();
            found.push(BucketState {
                id: record.attrs.id,
                suspended: Bucket::new(path.depth(), owner, documents).suspended(path.as_str()),
                lifecycle_failure: runs.and_then(|it| it.failure),
                path,
                owner,
                authors,
            });
        }
    }
    Ok(found)
}
