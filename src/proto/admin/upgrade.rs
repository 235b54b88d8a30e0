//! Pure: the state of an upgrade, and the rules that say when it can be finalized. Append variants,
//! never reorder.

use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{Extension, Extensions, FeatureLevel, NodeId};
use serde::{Deserialize, Serialize};

/// The cluster's feature level, in the cluster record. In a handshake, that of the sender's data
/// directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterLevel(pub FeatureLevel);

impl Extension for ClusterLevel {
    const TAG: u16 = 190;
}

impl ClusterLevel {
    /// Returns the level in the extensions of a cluster record or view. The view of a node that has not
    /// heard from the root group yet has the oldest.
    pub fn of(extensions: &Extensions) -> FeatureLevel {
        let stored = extensions.get::<ClusterLevel>();
        stored.map_or(FeatureLevel::OLDEST, |it| it.0)
    }

    /// Checks that a node with this version may join or start in the cluster.
    ///
    /// # Errors
    /// `failed` if it could not read what the cluster has written.
    pub fn ensure_reached(extensions: &Extensions, version: &str) -> Result<()> {
        let level = ClusterLevel::of(extensions);
        if FeatureLevel::of(version) >= level {
            return Ok(());
        }
        let why = format!("the cluster needs dfs {level} or newer, but this node runs {version}");
        Err(Error::failed(why).hint(format!("install dfs {level} or newer on its machine")))
    }
}

/// A request to one node about its own level. The response is a [`NodeLevel`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LevelRequest {
    Show,
    /// Durably raises the level of the data directory, so that no older program opens it again.
    Record(FeatureLevel),
}

/// What a running node says about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLevel {
    /// The dfs version that it runs.
    pub version: String,
    /// The level of its data directory: that of the oldest release to which it can go back.
    pub recorded: FeatureLevel,
}

/// Where an upgrade stands.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeStatus {
    /// The cluster's level.
    pub level: FeatureLevel,
    /// All nodes that have not been removed, sorted by id.
    pub nodes: Vec<UpgradeNode>,
}

/// One node in an [`UpgradeStatus`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UpgradeNode {
    pub node: NodeId,
    pub name: Option<String>,
    /// The version that it runs or, if it has not responded, has registered last.
    pub version: String,
    /// See [`NodeLevel::recorded`]. `None`: it has not responded, or has not finished joining.
    pub recorded: Option<FeatureLevel>,
}

impl UpgradeStatus {
    /// Returns the level of the newest node, to which finalizing raises the cluster.
    pub fn target(&self) -> FeatureLevel {
        let levels = self.nodes.iter().map(|it| FeatureLevel::of(&it.version));
        levels.fold(self.level, FeatureLevel::max)
    }

    /// Returns whether no node is newer than the cluster's level.
    pub fn is_finalized(&self) -> bool {
        self.target() == self.level
    }

    /// Checks that all nodes run the target level and have responded.
    ///
    /// # Errors
    /// `conflict`, naming a node that is older; `unavailable`, naming one that has not responded.
    pub fn ensure_ready(&self) -> Result<()> {
        let target = self.target();
        let is_older = |it: &&UpgradeNode| FeatureLevel::of(&it.version) < target;
        if let Some(old) = self.nodes.iter().find(is_older) {
            let why = format!("node {} still runs dfs {}", old.node, old.version);
            let hint = format!("upgrade all nodes to {target} first");
            return Err(Error::new(Code::Conflict, why).hint(hint));
        }
        // It may be down because it is being rolled back.
        if let Some(silent) = self.nodes.iter().find(|it| it.recorded.is_none()) {
            let error = Error::unavailable(format!("node {} does not respond", silent.node));
            return Err(error.hint("start it, or remove it with `dfs node rm`"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn status(nodes: [(&str, bool); 2]) -> UpgradeStatus {
        let level = FeatureLevel::of("1.1");
        let node = |(id, (version, responds)): (u64, (&str, bool))| UpgradeNode {
            node: NodeId(id),
            name: None,
            version: version.into(),
            recorded: responds.then_some(level),
        };
        let nodes = (1..).zip(nodes).map(node).collect();
        UpgradeStatus { level, nodes }
    }

    #[test]
    fn a_patch_release_leaves_nothing_to_finalize() {
        assert!(status([("1.1.0", false), ("1.1.7", true)]).is_finalized());
        assert!(!status([("1.1.0", true), ("1.2.0", false)]).is_finalized());
    }

    #[test]
    fn finalizing_needs_every_node_running_at_the_newest_level() {
        for (second, expected) in [
            (("1.3.1", true), Ok(())),
            (("1.3.0", false), Err(Code::Unavailable)),
            (("1.2.0", true), Err(Code::Conflict)),
            (("1.1.0", false), Err(Code::Conflict)),
        ] {
            let ready = status([("1.3.0", true), second]).ensure_ready();
            assert_eq!(ready.map_err(|error| error.code), expected, "{second:?}");
        }
    }
}
