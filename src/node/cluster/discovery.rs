//! Obtains newer cluster views from the local root replica or from the root leader. While that is
//! unreachable, `probe` gets them from any peer.

use crate::cluster::component::{Cluster, HEARTBEAT_TIMEOUT};
use dfs_core::error::Result;
use dfs_core::types::GroupId;
use dfs_env::worker::{Errors, Worker};
use dfs_proto::call;
use futures::future::join_all;
use std::sync::Arc;

/// Updates the cluster view from the local root replica, if there is one. Heartbeats would deliver
/// a change a second later, and not at all while the root group has no leader, although the
/// election may need the new address of a node that has just restarted.
#[derive(Default)]
pub(crate) struct RootViewWorker;

impl Worker for RootViewWorker {
    type Component = Cluster;
    const NAME: &'static str = "root group view";

    async fn wait(&mut self, cluster: &Arc<Cluster>) {
        cluster.replicas.root_changed().notified().await;
    }

    async fn work(&mut self, cluster: &Arc<Cluster>, errors: &Errors) {
        if let Err(error) = cluster.refresh_view_from_replica().await {
            tracing::warn!(%error, "cannot install a newer cluster view");
            errors.record(&error);
        }
    }
}

impl Cluster {
    /// Installs the cluster view of the local root replica, if it is newer.
    pub(crate) async fn refresh_view_from_replica(&self) -> Result<()> {
        let Some(root) = self.replicas.initialized_root() else {
            return Ok(());
        };
        let newest = root.read(|view| Ok(dfs_root::cluster(view)?.view))?;
        if newest > self.view().cluster.version {
            self.install_view(root.cluster_view()?).await
        } else {
            Ok(())
        }
    }

    /// Fetches the cluster view. `reported` is the newest version, as reported by the root
    /// leader.
    pub(crate) async fn fetch_view(&self, reported: u64) -> Result<()> {
        self.refresh_view_from_replica().await?;
        // The local replica may lag, indefinitely if it was removed without being notified.
        if self.view().cluster.version >= reported {
            Ok(())
        } else {
            self.fetch_view_from_leader().await
        }
    }

    /// Installs the changes that the root leader has made so far, without waiting for a heartbeat.
    /// Concurrent callers share a fetch, so unknown access keys cannot flood the root leader.
    ///
    /// # Errors
    /// `unavailable` if the root group has no quorum or cannot be reached.
    pub(crate) async fn catch_up_with_root(&self) -> Result<()> {
        self.ensure_quorum(GroupId::ROOT)?;
        if self.replicas.leading_root().is_some() {
            return self.refresh_view_from_replica().await;
        }
        let arrived = self.env.clock.now();
        let mut last = self.last_catch_up.lock().await;
        if last.0 <= arrived {
            let started = self.env.clock.now();
            *last = (started, self.fetch_view_from_leader().await);
        }
        last.1.clone()
    }

    /// Has all nodes that respond install the changes that the root leader has made so far. The others
    /// get them with a heartbeat, so a failure is no error.
    pub(crate) async fn publish_view(&self) {
        if let Err(error) = self.catch_up_with_root().await {
            tracing::debug!(%error, "cannot fetch the view to publish");
            return;
        }
        let view = self.view();
        let version = view.cluster.version;
        let members = view.members().map(|info| info.node);
        let others = members.filter(|node| *node != self.local.id && !view.is_silent(*node));
        let calls = others.map(async |node| {
            let request = call::FetchView { version };
            if let Err(error) = self.peers.call(node, request, HEARTBEAT_TIMEOUT).await {
                tracing::debug!(%node, %error, "cannot publish the view");
            }
        });
        join_all(calls).await;
    }

    /// Installs the root leader's cluster view, if it is newer.
    pub(super) async fn fetch_view_from_leader(&self) -> Result<()> {
        let known = self.view().cluster.version;
        match self
            .call_root_leader(call::View { known }, HEARTBEAT_TIMEOUT)
            .await?
        {
            Some(new) => self.install_view(*new).await,
            None => Ok(()),
        }
    }

    /// Probes the addresses that the operator configured, in case all nodes have moved.
    pub(crate) async fn probe_join_addresses(&self) {
        let probes = self.join_addresses.iter().map(async |address| {
            if let Err(error) = self.peers.probe(address).await {
                tracing::debug!(%address, %error, "no node found at a configured address");
            }
        });
        join_all(probes).await;
    }
}
