//! Finds nodes that run but cannot be reached at the address that they advertise, because it is
//! wrong or behind a firewall. Heartbeats do not show that, since their sender opens the connection.
//!
//! The root leader calls every node that sends heartbeats, and records the results in `liveness`.
//! It has its followers connect to its own address. A node that learns that it is unreachable has a
//! fault, because clients cannot get to it either.

use crate::cluster::component::{Cluster, HEARTBEAT_TIMEOUT};
use crate::replica::group::RootGroup;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::NodeId;
use dfs_env::worker::{Errors, Worker};
use dfs_proto::call;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Pause between two rounds of calls.
const ROUND_PAUSE: Duration = Duration::from_secs(1);
/// Time that a follower has to connect and to exchange a handshake.
const DIAL_BACK_TIMEOUT: Duration = Duration::from_secs(5);

/// Checks the other nodes as root leader.
#[derive(Default)]
pub(crate) struct ReachabilityWorker;

impl Worker for ReachabilityWorker {
    type Component = Cluster;
    const NAME: &'static str = "reachability";

    async fn wait(&mut self, cluster: &Arc<Cluster>) {
        cluster.env.wait_for_tick(ROUND_PAUSE).await;
    }

    async fn work(&mut self, cluster: &Arc<Cluster>, _: &Errors) {
        if let Some(root) = cluster.replicas.leading_root() {
            let due = cluster
                .liveness(&root)
                .due_for_check(cluster.env.clock.now());
            join_all(due.into_iter().map(|node| cluster.check(&root, node))).await;
        }
    }
}

impl Cluster {
    /// Tries to reach a node, and records the result.
    async fn check(&self, root: &RootGroup, node: NodeId) {
        let reached = if node == self.local.id {
            !self.is_unreachable_for_followers(root).await
        } else {
            self.ping(node).await
        };
        let now = self.env.clock.now();
        self.liveness(root).record_check(node, reached, now);
    }

    /// Returns whether a follower has tried to reach this root leader, and none has succeeded.
    async fn is_unreachable_for_followers(&self, root: &RootGroup) -> bool {
        let voters = root.raft.status().voters;
        let down = self.peers.down();
        let mut has_failed = false;
        for (_, node) in voters {
            if node == self.local.id || down.contains(&node) {
                continue;
            }
            match self
                .peers
                .call(node, call::DialBack, DIAL_BACK_TIMEOUT)
                .await
            {
                Ok(()) => return false,
                Err(error) => has_failed |= error.code == Code::Failed,
            }
        }
        has_failed
    }

    /// Opens a new connection to a node's registered address.
    ///
    /// # Errors
    /// `failed` if the node does not answer there; `unavailable` if its address is unknown.
    pub(crate) async fn dial_back(&self, node: NodeId) -> Result<()> {
        let known = self.view().address(node);
        let known = known.ok_or_else(|| Error::unavailable(format!("node {node} is unknown")))?;
        match self.peers.probe(&known.address).await {
            Ok(found) if found == node => Ok(()),
            _ => Err(Error::failed(format!(
                "cannot reach node {node} at {}",
                known.address
            ))),
        }
    }

    /// Returns whether a node responds to a request that needs no disk.
    pub(crate) async fn ping(&self, node: NodeId) -> bool {
        let nothing = call::Raft {
            messages: Vec::new(),
        };
        self.peers
            .call(node, nothing, HEARTBEAT_TIMEOUT)
            .await
            .is_ok()
    }

    /// Returns whether the root leader has just answered a heartbeat without listing this node as
    /// online. Then it cannot reach this node, or this node has reported a hung disk.
    pub(crate) fn is_listed_as_unresponsive(&self) -> bool {
        self.views.last_response().is_some()
            && self.since_root_contact() < HEARTBEAT_TIMEOUT
            && !self.view().online.contains(&self.local.id)
    }
}
