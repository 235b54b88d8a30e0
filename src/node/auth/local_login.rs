//! Makes an administrator's identity from a node's data directory. Called by `dfs login --data`. It
//! only reads small files, so it needs no quorum, and the node may be running or not.

use crate::auth::ca::serial;
use crate::cluster::view;
use dfs_core::error::{Error, Result};
use dfs_core::types::{Credentials, Subject, WallTime};
use dfs_env::Env;
use dfs_identity::{ADMIN_DAYS, Identity, KeyEncryptionKey, NodeFiles, NodeMeta, Validity};
use dfs_proto::ClusterView;
use dfs_proto::ca::CaState;
use std::path::Path;

/// Returns an identity with an administrator's rights, and the addresses of the nodes, this one
/// first. If the node has the CA's key-encryption key, it is a new certificate of the first
/// administrator. Otherwise it is the node's own certificate, which the cluster accepts as that
/// administrator's: a node can issue tokens anyway.
///
/// # Errors
/// `not_found` if `dir` is not a node's data directory; its files are unreadable or corrupt.
pub async fn identity_from_data_dir(env: &Env, dir: &Path) -> Result<Identity> {
    let files = match NodeMeta::load(dir)? {
        Some(_) => NodeFiles::load(dir)?,
        None => None,
    };
    let files = files.ok_or_else(|| {
        Error::not_found("not the data directory of a node")
            .at(dir.display())
            .hint("name the directory that `dfs serve --data` uses on this machine")
    })?;
    let (view, times) = view::load_with_times(env, dir).await?.unzip();
    // If this machine's clock is far behind, the certificate would have expired already.
    let own = env.clock.wall();
    let saved = times.and_then(|times| times.confirmed);
    let now = saved.map_or(own, |saved| saved.max(own));
    let mut nodes: Vec<_> = view.iter().flat_map(|view| &view.nodes).collect();
    nodes.retain(|info| info.state.is_in_cluster() && !info.address.is_empty());
    nodes.sort_by_key(|info| info.node != files.meta.node);
    let signed = match &view {
        Some(view) if view.version > 0 => sign(env, &files.keks, view, now)?,
        _ => None,
    };
    Ok(Identity {
        addresses: nodes.iter().map(|info| info.address.clone()).collect(),
        credentials: signed.unwrap_or(files.credentials),
    })
}

fn sign(
    env: &Env,
    keks: &[KeyEncryptionKey],
    view: &ClusterView,
    now: WallTime,
) -> Result<Option<Credentials>> {
    let Some(admin) = view.accounts.first_administrator() else {
        return Ok(None);
    };
    let state = CaState::of(&view.extensions);
    if state.issued != state.signer {
        // The identity would trust only the new CA, which has not certified all nodes yet.
        return Ok(None);
    }
    let open = |kek: &KeyEncryptionKey| kek.open(view.cluster, &view.sealed_ca).ok();
    let Some(authority) = keks.iter().find_map(open) else {
        return Ok(None);
    };
    let subject = Subject::user(&admin.name, &view.accounts.group_name(admin.gid), true)?;
    let validity = Validity::until(now, ADMIN_DAYS);
    let issued = authority.issue(&*env.rng, &subject, serial(env), validity, &[]);
    issued.map(Some)
}
