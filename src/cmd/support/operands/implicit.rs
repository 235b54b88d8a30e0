//! Keeps directories implicit through a recursive change of attributes. The shard makes them plain,
//! and S3 would list each as the key `d/` after the delete of its last object.

use dfs_client::Client;
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, DirOrigin, FileId, ReadLevel};
use dfs_proto::EntryInfo;
use futures::future::join_all;

/// Makes these directories implicit again, unless they have been replaced or put as keys. One that
/// the user may no longer remove stays plain.
///
/// # Errors
/// `unavailable`.
pub async fn restore_implicit(client: &Client, dirs: Vec<(DfsPath, FileId)>) -> Result<()> {
    if dirs.is_empty() {
        return Ok(());
    }
    let (paths, ids): (Vec<_>, Vec<_>) = dirs.into_iter().unzip();
    let infos = client
        .fs()
        .stat_many(&paths, ReadLevel::Linearizable)
        .await?;
    let restore = paths
        .iter()
        .zip(ids)
        .zip(infos)
        .map(|((path, id), info)| async move {
            match (info?, path.parent()) {
                (EntryInfo::Dir(dir), Some(parent))
                    if dir.attrs.id == id && dir.origin() == Some(DirOrigin::Plain) =>
                {
                    client.objects().delete_dir_marker(&parent, path).await
                }
                _ => Ok(()),
            }
        });
    let mut errors = join_all(restore).await.into_iter().filter_map(Result::err);
    errors
        .find(|error| error.code == Code::Unavailable)
        .map_or(Ok(()), Err)
}
