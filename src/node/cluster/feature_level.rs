//! The cluster's feature level, which decides when new messages and log entries may be used, and
//! the rejection of nodes that are too old.

use crate::cluster::component::Cluster;
use crate::replica::group::Group;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::{FeatureLevel, ReadLevel};
use dfs_proto::{NodeInfo, NodeState};
use dfs_shard::schema::command::Command;
use dfs_shard::schema::records::Header;
use dfs_shard::{STATE_MACHINE_VERSION, read};

impl Cluster {
    /// Returns the level of the oldest node that has not been removed. Nothing above it may enter a
    /// log: that node would stop at an entry that it cannot decode.
    pub(crate) fn feature_level(&self) -> FeatureLevel {
        level_of(&self.view().cluster.nodes)
    }

    /// Returns whether all nodes are known to have a level. False before the first cluster view.
    pub(crate) fn has_reached(&self, level: FeatureLevel) -> bool {
        let nodes = &self.view().cluster.nodes;
        !nodes.is_empty() && level_of(nodes) >= level
    }

    /// Checks that the cluster has reached a level. `what` names the action for the error message.
    ///
    /// # Errors
    /// `conflict` if a node has to be upgraded first.
    pub(crate) fn ensure_feature_level(&self, needed: FeatureLevel, what: &str) -> Result<()> {
        let view = self.view();
        let Some(old) = older_than(needed, &view.cluster.nodes) else {
            return Ok(());
        };
        let why = format!("cannot {what} while {old}");
        let hint = format!("upgrade all nodes to {needed} or newer first");
        Err(Error::new(Code::Conflict, why).hint(hint))
    }

    /// Checks that a shard which this node leads has state machine version 7, and raises it if that is
    /// possible now. `what` names the action for the error message.
    ///
    /// # Errors
    /// `conflict` if a node has to be upgraded first; `busy` while one is offline after the upgrade.
    pub(crate) async fn ensure_snapshots_enabled(&self, shard: &Group, what: &str) -> Result<()> {
        self.ensure_enabled(shard, Header::has_snapshots, FeatureLevel::V0_24, what)
            .await
    }

    /// Like [`ensure_snapshots_enabled`](Self::ensure_snapshots_enabled), for version 8.
    pub(crate) async fn ensure_redundancies_enabled(&self, shard: &Group) -> Result<()> {
        let what = "change the redundancy or the compression";
        self.ensure_enabled(shard, Header::has_redundancies, FeatureLevel::V0_25, what)
            .await
    }

    /// Like [`ensure_snapshots_enabled`](Self::ensure_snapshots_enabled), for quotas.
    pub(crate) async fn ensure_quotas_enabled(&self, shard: &Group) -> Result<()> {
        self.ensure_enabled(
            shard,
            Header::has_quotas,
            FeatureLevel::V0_27,
            "set a quota",
        )
        .await
    }

    /// Like [`ensure_snapshots_enabled`](Self::ensure_snapshots_enabled), for name ranges.
    pub(crate) async fn ensure_name_ranges_enabled(&self, shard: &Group) -> Result<()> {
        self.ensure_enabled(
            shard,
            Header::has_name_ranges,
            FeatureLevel::V0_27,
            "divide a directory",
        )
        .await
    }

    /// Like [`ensure_snapshots_enabled`](Self::ensure_snapshots_enabled), for hard links. Fails as an
    /// older node does, so that a mount makes a copy at once.
    pub(crate) async fn ensure_links_enabled(&self, shard: &Group) -> Result<()> {
        let what = "make hard links";
        let enabled = self.ensure_enabled(shard, Header::has_links, FeatureLevel::V0_30, what);
        enabled.await.map_err(|error| {
            if self.is_upgraded() {
                return error;
            }
            Error::usage(error.message).because(Reason::UnknownRequest)
        })
    }

    /// Like [`ensure_snapshots_enabled`](Self::ensure_snapshots_enabled), for imported objects.
    pub(crate) async fn ensure_imports_enabled(&self, shard: &Group) -> Result<()> {
        let what = "import objects";
        self.ensure_enabled(shard, Header::has_imports, FeatureLevel::V0_28, what)
            .await
    }

    /// Like [`ensure_snapshots_enabled`](Self::ensure_snapshots_enabled), for the documents of
    /// buckets. The gateway of an older node would ignore them.
    pub(crate) async fn ensure_bucket_documents_enabled(&self, shard: &Group) -> Result<()> {
        let what = "configure a bucket";
        self.ensure_enabled(
            shard,
            Header::has_bucket_documents,
            FeatureLevel::V0_28,
            what,
        )
        .await
    }

    /// Like [`ensure_snapshots_enabled`](Self::ensure_snapshots_enabled), for versioning and Object
    /// Lock.
    pub(crate) async fn ensure_versioning_enabled(&self, shard: &Group) -> Result<()> {
        let what = "use versioning";
        self.ensure_enabled(shard, Header::has_versioning, FeatureLevel::V0_29, what)
            .await
    }

    async fn ensure_enabled(
        &self,
        shard: &Group,
        is_enabled: fn(&Header) -> bool,
        level: FeatureLevel,
        what: &str,
    ) -> Result<()> {
        if is_enabled(&shard.applied_header()?) {
            return Ok(());
        }
        self.ensure_feature_level(level, what)?;
        self.upgrade_state_machine(shard).await?;
        if is_enabled(&shard.applied_header()?) {
            Ok(())
        } else {
            Err(upgrade_pending())
        }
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

    /// Raises a shard's state machine version once all nodes are upgraded.
    pub(crate) async fn upgrade_state_machine(&self, shard: &Group) -> Result<()> {
        if !self.is_upgraded() {
            return Ok(());
        }
        let header = shard.read(ReadLevel::Linearizable, |view| read::header(view));
        if header.await?.state_machine < STATE_MACHINE_VERSION {
            let command = codec::encode(&Command::StateMachine(STATE_MACHINE_VERSION));
            shard.raft.propose(command.into()).await?;
        }
        Ok(())
    }
}

/// Returns the error for a shard whose state machine version is not raised yet.
pub(crate) fn upgrade_pending() -> Error {
    let why = "a shard has not completed the upgrade, which needs all nodes online";
    Error::new(Code::Busy, why).hint("start or remove the nodes that are offline")
}

/// Checks that this build can run beside these nodes.
///
/// # Errors
/// `failed`, naming a node from before [`FeatureLevel::OLDEST`].
pub(crate) fn ensure_nodes_supported(nodes: &[NodeInfo]) -> Result<()> {
    older_than(FeatureLevel::OLDEST, nodes).map_or(Ok(()), |old| Err(Error::too_old(old)))
}

/// Returns the level of a cluster of these nodes; at most that of this build.
pub(crate) fn level_of(nodes: &[NodeInfo]) -> FeatureLevel {
    let levels = not_removed(nodes).map(|info| FeatureLevel::of(&info.version));
    levels.fold(FeatureLevel::current(), Ord::min)
}

/// Describes the first node that is below a level.
fn older_than(level: FeatureLevel, nodes: &[NodeInfo]) -> Option<String> {
    let old = not_removed(nodes).find(|info| FeatureLevel::of(&info.version) < level)?;
    Some(format!("node {} runs dfs {}", old.node, old.version))
}

fn not_removed(nodes: &[NodeInfo]) -> impl Iterator<Item = &NodeInfo> {
    nodes.iter().filter(|info| info.state != NodeState::Removed)
}
