//! The files that let a first start be repeated after a crash.
//!
//! The marker `DIR/first-start` is made durable first. Then everything else is written (the flushed
//! bootstrap state, the log's purge marks, the identities), with `DIR/node` last, and the marker is
//! removed. An interrupted first start leaves the marker without `DIR/node`; the next start deletes
//! the partial state and starts over. A directory with `DIR/node` is never bootstrapped, and one
//! with stores but neither file is rejected: missing metadata is an error, not a new file system.
//!
//! A joining node redeems its token once its stores are open, but before its first start completes.
//! Its marker therefore holds the secret from which its first key is derived, so that a retry
//! presents the same key and becomes the same node.
//!
//! The first buckets can only be created once the node serves. `DIR/first-buckets` names them from
//! before `DIR/node` is written until they exist.

use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::types::NodeId;
use dfs_env::{Env, OpenMode, Rng};
use dfs_identity::KeyRequest;
use dfs_store::replace::replace;
use std::io::ErrorKind;
use std::path::Path;

/// Marker file that exists from before the first write of a first start until `DIR/node` is
/// written.
const FIRST_START: &str = "first-start";
/// The names of the buckets that a new cluster still lacks, one on each line.
const BUCKETS: &str = "first-buckets";
/// Length of the secret in the marker.
const SECRET_BYTES: usize = 32;
/// The files and directories that a first start creates before `DIR/node`.
const FIRST_START_FILES: [&str; 16] = [
    BUCKETS,
    "first-buckets.new",
    "first-start.new",
    "cluster.view",
    "cluster.new",
    "images",
    "log",
    "meta",
    "chunks",
    "packs",
    "index",
    "starts",
    "starts.new",
    "replicas",
    "replicas.new",
    "reserve",
];

/// Deletes the remains of an interrupted first start. They contain no acknowledged data, because
/// `DIR/node` is written before the node serves.
pub(super) async fn remove_incomplete_first_start(env: &Env, dir: &Path) -> Result<()> {
    let exists = |name: &'static str| {
        let path = dir.join(name);
        async move {
            env.disk
                .exists(&path)
                .await
                .map_err(|e| Error::io("look for", &path, &e))
        }
    };
    if !exists(FIRST_START).await? || exists("node").await? {
        return Ok(());
    }
    for name in FIRST_START_FILES {
        let path = dir.join(name);
        let removed = match path.symlink_metadata() {
            Ok(found) if found.is_dir() => std::fs::remove_dir_all(&path),
            Ok(_) => std::fs::remove_file(&path),
            Err(_) => Ok(()),
        };
        removed.map_err(|e| Error::io("remove", &path, &e))?;
    }
    Ok(())
}

/// Returns whether this directory has an unfinished first start.
pub(super) fn is_first_start_marked(dir: &Path) -> bool {
    dir.join(FIRST_START).exists()
}

pub(super) async fn mark_first_start(env: &Env, dir: &Path) -> Result<()> {
    let path = dir.join(FIRST_START);
    let failed = |e: std::io::Error| Error::io("create", &path, &e);
    if !env.disk.exists(&path).await.map_err(failed)? {
        env.disk
            .open(&path, OpenMode::CreateNew)
            .await
            .map_err(failed)?;
    }
    env.disk.sync_dir(dir).await.map_err(failed)
}

/// Ensures that a directory in which a join has failed does not become a cluster of its own, as it
/// would when a service manager starts the node without `--join`.
pub(super) fn ensure_no_join_started(dir: &Path) -> Result<()> {
    if !has_join_started(dir)? {
        return Ok(());
    }
    let why = "an earlier start in this directory tried to join a cluster, and did not finish";
    let hint = "repeat it with --join and --token, or empty the directory to create a new cluster";
    Err(Error::usage(why).at(dir.display()).hint(hint))
}

/// Returns whether [`join_key`] was called since the directory was marked.
pub(super) fn has_join_started(dir: &Path) -> Result<bool> {
    let path = dir.join(FIRST_START);
    let marker = path.metadata().map_err(|e| Error::io("read", &path, &e))?;
    Ok(marker.len() > 0)
}

/// Returns the key for which the token with this hash is redeemed. It is durable on return, and
/// stays the same until the first start completes. A different token yields a different key, and so
/// does another node to replace, so that a retry cannot mean something else than the first attempt.
pub(super) async fn join_key(
    env: &Env,
    dir: &Path,
    token: &[u8; 32],
    replaced: Option<NodeId>,
) -> Result<KeyRequest> {
    let path = dir.join(FIRST_START);
    let failed = |e: std::io::Error| Error::io("read", &path, &e);
    let mark = env.disk.open(&path, OpenMode::Read).await.map_err(failed)?;
    let saved = mark.read_at(0, SECRET_BYTES).await.map_err(failed)?;
    let secret = match <[u8; SECRET_BYTES]>::try_from(&saved[..]) {
        Ok(secret) => secret,
        // The marker is still empty.
        Err(_) => {
            let mut secret = [0; SECRET_BYTES];
            env.rng.fill(&mut secret);
            replace(&*env.disk, &path, Bytes::copy_from_slice(&secret)).await?;
            secret
        }
    };
    let mut hasher = blake3::Hasher::new_keyed(&secret);
    hasher.update(token);
    if let Some(node) = replaced {
        hasher.update(&node.0.to_le_bytes());
    }
    KeyRequest::new(&KeyBytes(hasher))
}

/// Deterministic key material: yields the same bytes on every call.
struct KeyBytes(blake3::Hasher);

impl Rng for KeyBytes {
    fn fill(&self, out: &mut [u8]) {
        self.0.finalize_xof().fill(out);
    }
}

pub(super) async fn unmark_first_start(env: &Env, dir: &Path) -> Result<()> {
    let path = dir.join(FIRST_START);
    let failed = |e: std::io::Error| Error::io("remove", &path, &e);
    if env.disk.exists(&path).await.map_err(failed)? {
        env.disk.remove(&path).await.map_err(failed)?;
    }
    Ok(())
}

pub(super) async fn save_first_buckets(env: &Env, dir: &Path, names: &[String]) -> Result<()> {
    if !names.is_empty() {
        replace(&*env.disk, &dir.join(BUCKETS), names.join("\n").into()).await?;
    }
    Ok(())
}

pub(super) fn load_first_buckets(dir: &Path) -> Result<Vec<String>> {
    let path = dir.join(BUCKETS);
    match std::fs::read_to_string(&path) {
        Ok(text) => Ok(text.lines().map(str::to_owned).collect()),
        Err(e) if e.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(e) => Err(Error::io("read", &path, &e)),
    }
}

pub(super) async fn forget_first_buckets(env: &Env, dir: &Path) -> Result<()> {
    let path = dir.join(BUCKETS);
    let failed = |e: std::io::Error| Error::io("remove", &path, &e);
    env.disk.remove(&path).await.map_err(failed)?;
    env.disk.sync_dir(dir).await.map_err(failed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_env::real;
    use dfs_identity::{JoinToken, NodeFiles, request_key_hash};
    use std::os::unix::fs::PermissionsExt;
    use tokio::runtime::Handle;

    /// Runs a first start up to presenting the token, and returns the hash of its key.
    async fn begin(env: &Env, dir: &Path, token: &JoinToken) -> [u8; 32] {
        remove_incomplete_first_start(env, dir).await.unwrap();
        assert!(NodeFiles::load(dir).unwrap().is_none());
        mark_first_start(env, dir).await.unwrap();
        let key = join_key(env, dir, &token.secret_hash(), None)
            .await
            .unwrap();
        request_key_hash(key.request_der()).unwrap()
    }

    #[tokio::test]
    async fn an_interrupted_join_retries_with_the_same_key() {
        let env = real::env(Handle::current());
        let dir = tempfile::tempdir().unwrap();
        let dir = dir.path();
        let [one, other] = [1, 2].map(|id| JoinToken::create(&*env.rng, id, b"a CA"));
        // Interrupted before the secret was written.
        mark_first_start(&env, dir).await.unwrap();
        std::fs::write(dir.join("first-start.new"), "half").unwrap();
        let first = begin(&env, dir, &one).await;
        let mode = std::fs::metadata(dir.join(FIRST_START)).unwrap();
        assert_eq!(mode.permissions().mode() & 0o777, 0o600);
        // Interrupted after the token was redeemed.
        std::fs::create_dir(dir.join("log")).unwrap();
        assert_ne!(begin(&env, dir, &other).await, first);
        assert_eq!(begin(&env, dir, &one).await, first);
        // The next first start is that of a different node.
        unmark_first_start(&env, dir).await.unwrap();
        assert_eq!(std::fs::read_dir(dir).unwrap().count(), 0);
        assert_ne!(begin(&env, dir, &one).await, first);
    }
}
