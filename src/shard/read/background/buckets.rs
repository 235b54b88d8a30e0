//! Pure: finds the buckets of a shard. It reads only the entries of directories that have one below them.

use crate::read::paths::dir_path;
use crate::read::records::{dir_record, header};
use crate::schema::keys;
use crate::schema::records::{Entry, decode};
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
    let header = header(view)?;
    let mut found = Vec::new();
    let mut dirs = vec![header.root];
    while let Some(inode) = dirs.pop() {
        let record = dir_record(view, inode)?;
        if record.version_stats().buckets > 0 {
            let rows = keys::rows_of(keys::ENTRIES, inode);
            view.scan(&rows, keys::after(&rows).as_deref(), &mut |_, row| {
                if let Entry::Dir { inode, .. } = decode(row)? {
                    dirs.push(inode);
                }
                Ok(true)
            })?;
        }
        if let Some(documents) = &record.settings.documents
            && !header.is_range_of(inode)
            && let Some(path) = dir_path(view, inode)?
        {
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
