//! Reads and writes the file that holds the newest cluster view.

use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{ShardTime, WallTime};
use dfs_env::{Env, OpenMode};
use dfs_proto::ClusterView;
use dfs_store::replace::replace;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// File in the data directory that holds the newest view, so that a restarted node can find its
/// peers.
pub const FILE: &str = "cluster.view";
/// Far more than the view of the largest cluster, with all its epochs.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// The times that are saved with the view, so that a restart renews neither the trust in its users
/// nor expired tickets.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedTimes {
    /// Cluster time, at most `SAVE_INTERVAL` before the node stopped.
    pub cluster: ShardTime,
    /// When the root leader last confirmed the view; `None`: never. No other clock outlasts a
    /// restart.
    pub confirmed: Option<WallTime>,
}

/// Replaces the view file with a view that no root leader has confirmed.
pub async fn save(env: &Env, path: &Path, view: &ClusterView) -> Result<()> {
    let bytes = encode_with_checksum(view, SavedTimes::default());
    replace(env.disk.as_ref(), path, bytes).await
}

/// Encodes the view and the times, preceded by a checksum.
pub(super) fn encode_with_checksum(view: &ClusterView, times: SavedTimes) -> Bytes {
    let body = codec::encode(&(view, times));
    let sum = blake3::hash(&body);
    [&sum.as_bytes()[..8], &body].concat().into()
}

/// Loads the view that an earlier incarnation saved. Returns `None` if it is missing, corrupt or
/// unreadable: it is only a copy of what other nodes know.
pub async fn load(env: &Env, data: &Path) -> Result<Option<ClusterView>> {
    Ok(load_with_times(env, data).await?.map(|(view, _)| view))
}

/// Like [`load`], with the times that were saved with the view.
pub async fn load_with_times(env: &Env, data: &Path) -> Result<Option<(ClusterView, SavedTimes)>> {
    let path = data.join(FILE);
    let exists = env.disk.exists(&path).await;
    if !exists.map_err(|e| Error::io("look for", &path, &e))? {
        return Ok(None);
    }
    match read(env, &path)
        .await
        .map(|bytes| decode_with_checksum(&bytes))
    {
        Ok(Some(view)) => Ok(Some(view)),
        Ok(None) => {
            tracing::warn!(path = %path.display(), "the saved cluster view is corrupt");
            Ok(None)
        }
        Err(error) => {
            tracing::warn!(path = %path.display(), %error, "cannot read the saved cluster view");
            Ok(None)
        }
    }
}

async fn read(env: &Env, path: &Path) -> std::io::Result<Bytes> {
    let file = env.disk.open(path, OpenMode::Read).await?;
    let len = file.len().await?.min(FILE_BYTES_MAX);
    let len = usize::try_from(len).unwrap_or(usize::MAX);
    file.read_at(0, len).await
}

fn decode_with_checksum(bytes: &[u8]) -> Option<(ClusterView, SavedTimes)> {
    let (sum, body) = bytes.split_at_checked(8)?;
    let intact = blake3::hash(body).as_bytes()[..8] == *sum;
    codec::decode(body).ok().filter(|_| intact)
}
