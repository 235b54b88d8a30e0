//! The cluster's feature level: the one place where a node compares versions.

use crate::cluster::component::Cluster;
use dfs_core::types::FeatureLevel;
use dfs_proto::NodeState;

impl Cluster {
    /// Returns the level of the oldest node that has not been removed. Nothing above it may enter a
    /// log: that node would stop at an entry that it cannot decode.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        let view = self.view();
        let nodes = view.cluster.nodes.iter();
        let nodes = nodes.filter(|info| info.state != NodeState::Removed);
        let levels = nodes.map(|info| FeatureLevel::of(&info.version));
        levels.fold(FeatureLevel::current(), Ord::min)
    }
}
