//! What this node knows of recoveries from a lost quorum. A survivor learns of one from its durable
//! ban, before any group is recovered; a node that joins later learns of it from the cluster view.

use crate::cluster::component::Cluster;
use dfs_core::types::NodeId;
use dfs_store::recovery_file::Ban;

impl Cluster {
    /// Returns the nodes that were declared lost, and the highest incarnation that this node has
    /// taken part in.
    pub(crate) fn ban(&self) -> Ban {
        let view = &self.view().cluster;
        let mut ban = self.replicas.ban();
        ban.incarnation = ban.incarnation.max(view.incarnation);
        ban.lost.extend(&view.recovery.lost);
        ban
    }

    /// Returns whether a recovery has declared a node lost.
    pub(crate) fn is_lost(&self, node: NodeId) -> bool {
        self.ban().lost.contains(&node)
    }

    /// Returns whether a recovery has started and the operator has not finished it.
    pub(crate) fn is_recovering(&self) -> bool {
        let view = &self.view().cluster;
        view.recovery.is_open || self.replicas.ban().incarnation > view.incarnation
    }
}
