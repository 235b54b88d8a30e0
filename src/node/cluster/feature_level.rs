//! The cluster's feature level, which decides when new messages and log entries may be used, and
//! the rejection of nodes that are too old.

use crate::cluster::component::Cluster;
use crate::replica::group::Group;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{Feature, FeatureLevel};
use dfs_proto::{NodeInfo, NodeState};
use dfs_shard::STATE_MACHINE_VERSION;
use dfs_shard::schema::command::Command;

impl Cluster {
    /// Returns the level of the oldest node that has not been removed. Nothing above it may enter a
    /// log: that node would stop at an entry that it cannot decode.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        level_of(&self.view().cluster.nodes).min(FeatureLevel::current())
    }

    /// Checks that all nodes have a feature. Call it before the feature's first message or log entry.
    ///
    /// # Errors
    /// `conflict`, naming a node that has to be upgraded first.
    pub(crate) fn require(&self, feature: Feature) -> Result<()> {
        let (needed, action) = feature.level_and_action();
        let Some(old) = older_than(needed, &self.view().cluster.nodes) else {
            return Ok(());
        };
        let why = format!("cannot {action} while {old}");
        let hint = format!("upgrade all nodes to {needed} or newer first");
        Err(Error::new(Code::Conflict, why).hint(hint))
    }

    /// Returns whether all nodes are online and have this build's level. An unresponsive node blocks
    /// an upgrade of stored state, because it may be rolling back to an older version.
    fn is_upgraded(&self) -> bool {
        let view = self.view();
        let online = self.online_nodes();
        view.members().count() > 0
            && view.members().all(|info| online.contains(&info.node))
            && level_of(&view.cluster.nodes) >= FeatureLevel::current()
    }

    /// Raises a shard's state machine version to this build's, once all nodes are upgraded. A repeat
    /// changes nothing.
    pub(crate) async fn upgrade_state_machine(&self, shard: &Group) -> Result<()> {
        if self.is_upgraded() {
            let command = codec::encode(&Command::StateMachine(STATE_MACHINE_VERSION));
            shard.raft.propose(command.into()).await?;
        }
        Ok(())
    }
}

/// Checks that this build can run beside these nodes.
///
/// # Errors
/// `failed`, naming a node from before [`FeatureLevel::OLDEST`].
pub(crate) fn ensure_nodes_supported(nodes: &[NodeInfo]) -> Result<()> {
    older_than(FeatureLevel::OLDEST, nodes).map_or(Ok(()), |old| Err(Error::too_old(old)))
}

/// Returns the level of a cluster of these nodes: that of the oldest.
pub(crate) fn level_of(nodes: &[NodeInfo]) -> FeatureLevel {
    let levels = not_removed(nodes).map(|info| FeatureLevel::of(&info.version));
    levels.min().unwrap_or(FeatureLevel::OLDEST)
}

/// Describes the first node that is below a level.
fn older_than(level: FeatureLevel, nodes: &[NodeInfo]) -> Option<String> {
    let old = not_removed(nodes).find(|info| FeatureLevel::of(&info.version) < level)?;
    Some(format!("node {} runs dfs {}", old.node, old.version))
}

fn not_removed(nodes: &[NodeInfo]) -> impl Iterator<Item = &NodeInfo> {
    nodes.iter().filter(|info| info.state != NodeState::Removed)
}
