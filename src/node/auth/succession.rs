//! The root leader's part of `dfs serve --replace`: removes the predecessor before its successor is
//! admitted. A join that ends between the two steps is simply repeated.

use crate::auth::audit::event::{Action, Actor, Event};
use crate::auth::audit::request::token_id;
use crate::auth::component::Auth;
use dfs_core::error::{Error, Result};
use dfs_core::types::NodeId;
use dfs_net::Peer;
use dfs_proto::{NodeInfo, Predecessor, Succession};
use futures::future::BoxFuture;
use serde_json::json;

/// Removes nodes. `Placement` implements it.
pub(crate) trait NodeRemoval: Sync {
    /// Removes a node for good, if it is offline and no data or quorum needs it. Returns false if it
    /// was removed before.
    fn remove_dead_node(&self, node: NodeId) -> BoxFuture<'_, Result<bool>>;
}

impl Auth {
    /// Removes the node that the holder of a valid token replaces.
    ///
    /// # Errors
    /// `usage` if the joiner has the disks of another cluster; those of the removal.
    pub(super) async fn remove_predecessor(
        &self,
        token: u64,
        succession: Succession,
        removal: &dyn NodeRemoval,
    ) -> Result<()> {
        let node = succession.predecessor;
        let own = self.local.cluster;
        if let Some(other) = succession.disk_cluster.filter(|it| *it != own) {
            let why = format!(
                "this chunk directory belongs to node {node} of another cluster ({other}), not of \
                 this one ({own})"
            );
            let hint = "check --join, --chunks and the mounts; the token is still valid";
            return Err(Error::usage(why).hint(hint));
        }
        if removal.remove_dead_node(node).await? {
            tracing::warn!(%node, "removed a node that a joining node replaces");
            let details = json!({"token_id": token_id(token), "node": node});
            let actor = Actor::new(&Peer::Anonymous, None);
            let event = Event::new(actor, Action::act("replace", details), None);
            self.audit().record(&event);
        }
        Ok(())
    }
}

/// Records a new node's predecessor, and takes from it what the new node has not configured.
pub(super) fn inherit(new: &mut NodeInfo, succession: Succession, nodes: &[NodeInfo]) {
    new.extensions.set(&Predecessor(succession.predecessor));
    let Some(old) = nodes.iter().find(|it| it.node == succession.predecessor) else {
        return;
    };
    if new.zone.is_empty() {
        new.zone.clone_from(&old.zone);
    }
    // The name of a rack holds only within its zone.
    if new.rack.is_empty() && new.zone == old.zone {
        new.rack.clone_from(&old.rack);
    }
    if succession.inherits_weight {
        new.weight = old.weight;
    }
}
