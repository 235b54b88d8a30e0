//! The root leader's background task that removes nodes which redeemed a token but never started.
//! Such a node counts for nothing, but its certificate is accepted until it is removed.

use crate::auth::component::Auth;
use dfs_core::types::NodeId;
use dfs_env::worker::{Errors, Worker};
use dfs_proto::{NodeInfo, NodeState};
use dfs_root::RootCommand;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Time that a node has to start: the default lifetime of a token, within which a join that was
/// interrupted can be repeated.
pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(3_600);
/// That time for a successor. It first indexes the disks that it adopts, which reads all their packs.
const SUCCESSOR_JOIN_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Removes the nodes that have been joining for too long.
#[derive(Default)]
pub(crate) struct UnfinishedJoinWorker {
    /// When this node first saw each of the joining nodes.
    joining: BTreeMap<NodeId, Duration>,
}

impl Worker for UnfinishedJoinWorker {
    type Component = Auth;
    const NAME: &'static str = "unfinished joins";

    async fn wait(&mut self, _: &Arc<Auth>) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    async fn work(&mut self, auth: &Arc<Auth>, errors: &Errors) {
        let view = auth.cluster.view();
        let now = auth.env.clock.now();
        let nodes = view.cluster.nodes.iter();
        let joining = nodes.filter(|info| info.state == NodeState::Joining);
        let since = |node| (node, self.joining.get(&node).copied().unwrap_or(now));
        self.joining = joining.map(|info| since(info.node)).collect();
        let mut all = self.joining.iter();
        let timeout = |node| match view.node(node).and_then(NodeInfo::predecessor) {
            Some(_) => SUCCESSOR_JOIN_TIMEOUT,
            None => JOIN_TIMEOUT,
        };
        let overdue = all.find(|(node, since)| now.saturating_sub(**since) >= timeout(**node));
        let (Some((&node, _)), Some(root)) = (overdue, auth.replicas.leading_root()) else {
            return;
        };
        let remove = RootCommand::SetState {
            node,
            state: NodeState::Removed,
            // The node may have started just now.
            view_version: Some(view.cluster.version),
        };
        match root.propose(remove).await {
            Ok(_) => {
                tracing::warn!(%node, "removed a node that redeemed a token but never started")
            }
            Err(error) => errors.record(&error),
        }
    }
}
