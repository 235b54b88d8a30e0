//! Recovery from a lost metadata database: one that cannot be read or written, or that lacks a
//! replica which the node had. Called at startup. The identity, the chunks and the start counter
//! are not touched. The replica list, stored outside the database, records which replicas the node
//! had.
//!
//! 1. The database is moved aside (`DIR/meta.damaged`) and replaced by an empty one. The old one is
//!    kept until all local replicas are intact again.
//! 2. A replica that is missing from the database has lost state that it promised to keep, so it is
//!    not started and never votes again. It is reported as broken, and its group creates a new
//!    replica on this node.
//! 3. Startup discards nothing else. If the peers turn out not to have everything, or several nodes
//!    lose their databases at once, the log and the old database are still there. A replica and its
//!    log are removed only when a leader confirmed by a majority replaces it.
//!
//! With fewer than three nodes a group may depend on this database, so the node does not start.

use crate::cluster::view;
use crate::replica::manager::InactiveReplica;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::GroupId;
use dfs_env::Env;
use dfs_identity::DirLock;
use dfs_proto::NodeState;
use dfs_store::meta::MetaStore;
use dfs_store::replica_list;
use std::io::Write;
use std::path::Path;

/// The database directory, relative to the data directory.
pub(super) const META_DIR: &str = "meta";
const QUARANTINE_DIR: &str = "meta.damaged";
/// Used if a quarantined database already exists: that first one may be the only one that was ever
/// complete.
const SECOND_QUARANTINE_DIR: &str = "meta.damaged.again";

/// Hint for a node whose metadata cannot be read at all.
const REJOIN_HINT: &str = "if the cluster has other nodes, remove this one (`dfs node rm N \
    --force`) and join again with an empty directory";

/// Terminates the process after a commit found corruption. Unlike after a failed sync, a restart is
/// worth trying: it detects the corruption.
pub(super) fn exit_on_corruption(error: &Error) -> ! {
    let error = error.clone().hint(
        "restart the node: if there are at least two other nodes, it restores its metadata from \
         them",
    );
    tracing::error!(%error, "the local metadata is corrupt; stopping");
    // Not `eprintln`, which panics if stderr is closed.
    let _ = writeln!(std::io::stderr(), "dfs: {error}");
    std::process::exit(error.code.exit_status().into())
}

/// Adds the path and a recovery hint to corruption found in the database at startup. Other errors,
/// such as a full disk or a record of another version, are unchanged: the operator must not remove
/// the node for those.
pub(super) fn with_recovery_hint(dir: &Path, error: Error) -> Error {
    let meta = dir.join(META_DIR).display().to_string();
    let is_about_db = error.path.as_ref().is_none_or(|path| *path == meta);
    if error.code == Code::Corrupt && is_about_db {
        error.at(meta).hint(REJOIN_HINT)
    } else {
        error
    }
}

/// Moves the database aside if `error` reports that it is corrupt and other nodes should have its
/// contents.
///
/// # Errors
/// Returns `error` otherwise.
pub(super) async fn quarantine(env: &Env, dir: &Path, error: Error) -> Result<()> {
    let meta = dir.join(META_DIR);
    let is_about_db = error.path.as_ref() == Some(&meta.display().to_string());
    if error.code != Code::Corrupt
        || !is_about_db
        || replica_list::load(&*env.disk, dir).await?.is_none()
    {
        return Err(error);
    }
    if !peers_likely_have_copies(env, dir).await? {
        return Err(error);
    }
    // Ensure that no other process has opened the directory meanwhile.
    let _lock = DirLock::acquire(dir)?;
    let first = !dir.join(QUARANTINE_DIR).exists();
    let aside = dir.join(if first {
        QUARANTINE_DIR
    } else {
        SECOND_QUARANTINE_DIR
    });
    tracing::error!(
        %error, kept = %aside.display(),
        "the local metadata is lost; restoring it from other nodes"
    );
    remove(&aside)?;
    std::fs::rename(&meta, &aside).map_err(|e| Error::io("move aside", &meta, &e))?;
    let synced = env.disk.sync_dir(dir).await;
    synced.map_err(|e| Error::io("sync", dir, &e))
}

/// Deletes the quarantined databases, once the node has recovered all their contents.
pub(super) fn remove_quarantined(dir: &Path) {
    let removed =
        remove(&dir.join(SECOND_QUARANTINE_DIR)).and_then(|()| remove(&dir.join(QUARANTINE_DIR)));
    if let Err(error) = removed {
        tracing::warn!(%error, "cannot delete a corrupt database that is no longer needed");
    }
}

fn remove(aside: &Path) -> Result<()> {
    match std::fs::remove_dir_all(aside) {
        Err(e) if e.kind() != std::io::ErrorKind::NotFound => Err(Error::io("remove", aside, &e)),
        _ => Ok(()),
    }
}

/// Returns the replicas that are in the replica list but missing from the database; their groups
/// must replace them. Also restores the tombstones of replicas that were removed earlier.
///
/// # Errors
/// `corrupt` if no other nodes have their contents.
pub(super) async fn lost_replicas(
    env: &Env,
    dir: &Path,
    store: &MetaStore,
) -> Result<Vec<InactiveReplica>> {
    let known = replica_list::load(&*env.disk, dir)
        .await?
        .unwrap_or_default();
    let mut lost = Vec::new();
    for (group, newest) in &known {
        let has_tombstone = store.tombstone(*group)? >= Some(newest.replica);
        if has_tombstone || store.replica(*group).is_some() {
            continue;
        }
        if !newest.present {
            store.write_tombstone(env, *group, newest.replica).await?;
        } else if peers_likely_have_copies(env, dir).await? {
            let why = "the metadata of this node was lost".to_owned();
            lost.push((*group, newest.replica, why));
        } else {
            return Err(missing_metadata_error(*group, dir));
        }
    }
    Ok(lost)
}

pub(super) fn missing_metadata_error(group: GroupId, dir: &Path) -> Error {
    Error::corrupt(format!("the metadata of group {group} is missing"))
        .at(dir.display())
        .hint("restore the data directory from a backup, or remove the node and join again with an empty one")
}

/// Guesses whether other nodes have the metadata: with three nodes groups get three voters, but may
/// not have them yet. Nothing is discarded on the basis of this guess (rule 3).
async fn peers_likely_have_copies(env: &Env, dir: &Path) -> Result<bool> {
    let view = view::load(env, dir).await?;
    let nodes = view.iter().flat_map(|view| &view.nodes);
    let members = nodes.filter(|node| node.state == NodeState::Member);
    Ok(members.count() >= crate::cluster::topology::tolerance::THREE_VOTERS)
}
