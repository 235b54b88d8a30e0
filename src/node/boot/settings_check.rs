//! Checks the settings of a restart against the cluster that the node already belongs to, so that
//! none of them is ignored without a word.

use crate::node::Node;
use dfs_core::config::ServerSettings;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::types::{CaGeneration, CaPin, DfsPath, GroupId, Policy, Settings};
use dfs_env::Env;
use dfs_identity::{JoinToken, NodeFiles, NodeMeta};
use dfs_net::{ALPN_NODE, ClientTls, Endpoint, resolve};
use futures::stream::{FuturesUnordered, StreamExt};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

/// How long a restart waits for a node named with `--join`. They may all be down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Ensures that `--join` and `--token`, which a restart does not need, do not name another cluster
/// than that of the data directory. A token settles it; without one the named nodes are asked.
///
/// # Errors
/// `usage` if they do.
pub(super) async fn ensure_joined_cluster_is_own(
    env: &Env,
    files: &NodeFiles,
    settings: &ServerSettings,
) -> Result<()> {
    // The token may be from before a rotation of the CA, and then proves nothing.
    let has_first_ca = files.credentials.certificate_info()?.issuer == CaGeneration::FIRST;
    let named_by = match settings.token.as_ref().filter(|_| has_first_ca) {
        Some(token) if JoinToken::parse(token)?.pin() != CaPin::of(&files.credentials.ca) => {
            "the token"
        }
        None if finds_only_other_cluster(env, files, &settings.join).await? => {
            "the node given with --join"
        }
        Some(_) => {
            let node = files.meta.node;
            tracing::info!("ignoring --token, because this is a restart of node {node}");
            return Ok(());
        }
        None => return Ok(()),
    };
    let why = format!(
        "the data directory belongs to node {} of another cluster ({}) than {named_by} does",
        files.meta.node, files.meta.cluster
    );
    Err(Error::usage(why).at(settings.data.display()).hint(
        "pass an empty directory with --data, or omit --join and --token to start the existing \
         node",
    ))
}

/// Ensures that `--replace`, which only a first start uses, says what that start has said.
///
/// # Errors
/// `usage` if it does not.
pub(super) fn ensure_same_predecessor(own: &NodeMeta, settings: &ServerSettings) -> Result<()> {
    let Some(old) = settings.replace.filter(|it| Some(*it) != own.predecessor) else {
        return Ok(());
    };
    let node = own.node;
    let why = format!("the data directory belongs to node {node}, so it cannot replace node {old}");
    Err(Error::usage(why).at(settings.data.display()).hint(format!(
        "pass an empty directory with --data, or omit --replace to start node {node}"
    )))
}

/// Takes over a configured zone and rack that differ from the stored ones, and stores them for
/// later starts without these settings.
pub(super) fn update_failure_domains(files: &mut NodeFiles, settings: &ServerSettings) {
    let before = files.meta.clone();
    for (name, stored, configured) in [
        ("zone", &mut files.meta.zone, &settings.zone),
        ("rack", &mut files.meta.rack, &settings.rack),
    ] {
        if !configured.is_empty() && configured != stored {
            tracing::warn!(
                "the {name} of this node changes from `{stored}` to `{configured}`; chunks and \
                 replicas may move as a result"
            );
            stored.clone_from(configured);
        }
    }
    if files.meta != before
        && let Err(error) = files.write_meta(&settings.data)
    {
        // For example, the disk is full. The node must still start.
        tracing::warn!(%error, "cannot store the zone and rack; configure them at each start");
    }
}

/// Returns whether a node of another cluster responds at one of the addresses, and none of this
/// node's cluster does.
async fn finds_only_other_cluster(
    env: &Env,
    files: &NodeFiles,
    addresses: &[String],
) -> Result<bool> {
    let tls = ClientTls::new(&files.credentials)?;
    let probes = addresses.iter().map(|address| probe(env, &tls, address));
    let mut probes: FuturesUnordered<_> = probes.collect();
    let mut found_other = false;
    while let Some(probed) = probes.next().await {
        match probed {
            Ok(()) => return Ok(false),
            Err(error) => found_other |= error.is(Reason::OtherCluster),
        }
    }
    Ok(found_other)
}

/// Connects to a node from a socket of its own, and sends no request.
async fn probe(env: &Env, tls: &ClientTls, address: &str) -> Result<()> {
    let resolved = tokio::time::timeout(PROBE_TIMEOUT, resolve(env, address)).await;
    let to = resolved.map_err(|_| Error::unavailable("resolving the host name timed out"))??;
    let local: SocketAddr = match to {
        SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
        SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    let endpoint = Endpoint::bind(env, local, None).await?;
    let connected = endpoint.connect(to, ALPN_NODE, tls, PROBE_TIMEOUT).await;
    endpoint.close(Duration::ZERO).await;
    connected.map(drop)
}

impl Node {
    /// Warns about an older member with this node's address. It is not removed automatically,
    /// because its volume may only be unmounted.
    pub(super) fn warn_on_shared_address(&self) {
        for other in &self.cluster.view().cluster.nodes {
            let id = other.node;
            if id < self.local.id
                && other.state.is_in_cluster()
                && other.address == self.local.address
            {
                tracing::warn!(
                    "node {id} had this node's address; if its data is lost, remove it with `dfs \
                     node rm {id} --force`"
                );
            }
        }
    }

    /// Warns if the node's capacity differs from the registered weight. The cluster keeps the
    /// registered weight, because a restart would otherwise undo `dfs node weight`.
    pub(super) fn warn_on_weight_mismatch(&self) {
        let id = self.local.id;
        let given = self.local.weight;
        match self.cluster.view().node(id).map(|info| info.weight) {
            Some(known) if known != given => tracing::warn!(
                "this node's capacity corresponds to weight {given}, but node {id} keeps its \
                 registered weight {known}; run `dfs node weight {id} {given}` to change it"
            ),
            _ => {}
        }
    }

    /// Warns about configured settings that the policy of `/` does not have, as far as this node
    /// knows. The cluster keeps its policy, because a restart would otherwise undo `dfs policy`.
    pub(super) async fn warn_on_policy_mismatch(&self, given: &Policy) {
        if *given == Policy::default() {
            return;
        }
        let ignored = ignored_settings(given, self.local_root_settings().await.ok());
        if !ignored.is_empty() {
            tracing::warn!(
                "ignoring the configured {}: such settings apply only when a cluster is created; \
                 `dfs policy get /` shows those in effect, and `dfs policy set /` changes them",
                ignored.join(", ")
            );
        }
    }

    /// Returns the settings of `/` in the local replica, which may be missing or behind.
    async fn local_root_settings(&self) -> Result<Settings> {
        let machine = self.replicas.shard(GroupId::FIRST)?.machine.clone();
        let read = move || dfs_shard::read::settings_at(&machine.view()?, &DfsPath::root());
        self.env.run_blocking(read).await
    }
}

/// Returns the names of the given settings, except those that are known to be in effect.
fn ignored_settings(given: &Policy, in_effect: Option<Settings>) -> Vec<&'static str> {
    type Field = fn(&Settings) -> u64;
    let fields: [(&str, Option<u64>, Field); 6] = [
        ("inline_size", given.inline_bytes, |s| s.inline_bytes),
        ("chunk_size", given.chunk_bytes, |s| s.chunk_bytes),
        ("grace", given.trash_ms, |s| s.trash_ms),
        ("keep_versions", given.keep_versions.map(u64::from), |s| {
            s.keep_versions.into()
        }),
        ("keep_for", given.keep_for_ms, |s| s.keep_for_ms),
        ("upload_ttl", given.upload_ttl_ms, |s| s.upload_ttl_ms),
    ];
    let ignored = fields
        .into_iter()
        .filter(|(_, given, field)| given.is_some() && *given != in_effect.as_ref().map(field));
    ignored.map(|(name, ..)| name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_is_reported_unless_it_is_known_to_be_in_effect() {
        let given = Policy {
            chunk_bytes: Some(1 << 20),
            trash_ms: Some(0),
            ..Policy::default()
        };
        assert!(ignored_settings(&given, Some(given.settings())).is_empty());
        let changed = Settings {
            trash_ms: 1_000,
            keep_versions: 3,
            ..given.settings()
        };
        assert_eq!(ignored_settings(&given, Some(changed)), ["grace"]);
        assert_eq!(ignored_settings(&given, None), ["chunk_size", "grace"]);
    }
}
