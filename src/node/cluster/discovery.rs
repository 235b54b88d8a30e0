//! Obtains newer cluster views: from the local root replica, from the root leader or, while that is
//! unreachable, from any peer.

use crate::cluster::component::{Cluster, HEARTBEAT_TIMEOUT};
use crate::worker::{Errors, Worker};
use dfs_core::error::Result;
use dfs_proto::call;
use futures::future::join_all;
use std::sync::Arc;

/// On every Nth consecutive heartbeat failure, some peers are polled for a newer cluster view.
const VIEW_POLL_EVERY: usize = 10;

/// Number of peers polled each time, in rotation. Small, because all nodes of a large cluster may
/// be polling.
const VIEW_POLL_PEERS: usize = 4;

/// Updates the cluster view from the local root replica, if there is one. Heartbeats would deliver
/// a change a second later, and not at all while the root group has no leader, although the
/// election may need the new address of a node that has just restarted.
pub(crate) struct RootViewWorker {
    cluster: Arc<Cluster>,
}

impl RootViewWorker {
    pub(crate) fn new(cluster: Arc<Cluster>) -> Self {
        Self { cluster }
    }
}

impl Worker for RootViewWorker {
    const NAME: &'static str = "root group view";

    async fn wait(&mut self) {
        self.cluster.replicas.root_changed().notified().await;
    }

    async fn work(&mut self, errors: &Errors) {
        if let Err(error) = self.cluster.refresh_view_from_replica().await {
            tracing::warn!(%error, "cannot install a newer cluster view");
            errors.record(&error);
        }
    }
}

impl Cluster {
    /// Installs the cluster view of the local root replica, if it is newer.
    pub(super) async fn refresh_view_from_replica(&self) -> Result<()> {
        let Some(root) = self.replicas.initialized_root() else {
            return Ok(());
        };
        let newest = root.read(|view| Ok(dfs_root::cluster(view)?.view))?;
        match newest > self.view().cluster.version {
            true => self.install_view(root.cluster_view()?).await,
            false => Ok(()),
        }
    }

    /// Fetches the cluster view. `reported` is the newest version, as reported by the root
    /// leader.
    pub(crate) async fn fetch_view(&self, reported: u64) -> Result<()> {
        self.refresh_view_from_replica().await?;
        // The local replica may lag, indefinitely if it was removed without being notified.
        match self.view().cluster.version >= reported {
            true => Ok(()),
            false => self.fetch_view_from_leader().await,
        }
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

    /// Looks for a newer cluster view, first in the local root replica and then on other nodes. The
    /// root leader may be a node that joined during a partition, whose address is only in a newer
    /// view. `failures` counts the consecutive failed heartbeats before this one.
    pub(crate) async fn discover_root_leader(&self, failures: usize) -> Result<()> {
        self.refresh_view_from_replica().await?;
        if !failures.is_multiple_of(VIEW_POLL_EVERY) {
            return Ok(());
        }
        let known = self.view().cluster.version;
        let nodes = self.peers.addresses();
        let first = failures / VIEW_POLL_EVERY * VIEW_POLL_PEERS;
        let some = (0..nodes.len().min(VIEW_POLL_PEERS))
            .map(|nth| nodes[(first + nth) % nodes.len()].node);
        let sent = some.map(|node| {
            self.peers
                .call(node, call::View { known }, HEARTBEAT_TIMEOUT)
        });
        for response in join_all(sent).await {
            // Peers that do not respond are ignored.
            if let Ok(Some(view)) = response {
                self.install_view(*view).await?;
            }
        }
        Ok(())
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
