//! Handles `dfs upgrade`. Finalizing has three steps, and can be repeated after any of them:
//!
//! 1. Every node responds that it runs the new level. Otherwise nothing changes.
//! 2. Every node records that level in its data directory, which an older program then refuses.
//! 3. One entry in the root group's log raises the cluster's level.
//!
//! So no node stores anything of a level that it has not recorded, however old its view is. A directory
//! that is restored from an earlier copy gets the level from its first handshake (`peers::level`).

use crate::node::Node;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{FeatureLevel, NodeId};
use dfs_proto::upgrade::{ClusterLevel, LevelRequest, NodeLevel, UpgradeNode, UpgradeStatus};
use dfs_proto::{NodeState, call};
use dfs_root::RootCommand;
use futures::future::join_all;
use std::time::Duration;

/// Time for a node to respond, which may include two syncs.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

impl Node {
    /// Returns the cluster's level, and what each node says about itself now.
    ///
    /// # Errors
    /// `unavailable` if the root group has no quorum.
    pub(super) async fn upgrade_status(&self) -> Result<UpgradeStatus> {
        self.cluster.catch_up_with_root().await?;
        let view = self.cluster.view().cluster.clone();
        let mut calls = Vec::new();
        for info in view
            .nodes
            .iter()
            .filter(|it| it.state != NodeState::Removed)
        {
            calls.push(async move {
                let own = self.level_of(info.node, LevelRequest::Show).await.ok();
                let own = own.filter(|_| info.state.is_in_cluster());
                UpgradeNode {
                    node: info.node,
                    name: info.name(),
                    recorded: own.as_ref().map(|it| it.recorded),
                    version: own.map_or_else(|| info.version.clone(), |it| it.version),
                }
            });
        }
        Ok(UpgradeStatus {
            level: ClusterLevel::of(&view.extensions),
            nodes: join_all(calls).await,
        })
    }

    /// Raises the cluster's level. Succeeds if it is that high already.
    ///
    /// # Errors
    /// `conflict` if a node runs another level; `unavailable` if one does not respond; the error of a
    /// node that cannot record the level.
    pub(super) async fn finalize_upgrade(&self, level: FeatureLevel) -> Result<()> {
        let status = self.upgrade_status().await?;
        if level <= status.level {
            return Ok(());
        }
        if level != status.target() {
            let why = format!("the newest node runs dfs {}, not {level}", status.target());
            let hint = "check `dfs upgrade status` and try again";
            return Err(Error::new(Code::Conflict, why).hint(hint));
        }
        status.ensure_ready()?;
        let recorded = Vec::from_iter(status.nodes.iter().map(|it| it.node));
        let mut calls = Vec::new();
        for node in &recorded {
            calls.push(self.level_of(*node, LevelRequest::Record(level)));
        }
        for (node, result) in recorded.iter().zip(join_all(calls).await) {
            result.map_err(|error| {
                let why = format!("node {node} cannot record the level ({})", error.message);
                let hint = "other nodes may have, and cannot be rolled back; remove the cause, \
                            and run `dfs upgrade finalize` again";
                Error::new(error.code, why).hint(hint)
            })?;
        }
        let command = RootCommand::FinalizeUpgrade { level, recorded };
        self.cluster.root_command(command).await?;
        self.cluster.publish_view().await;
        Ok(())
    }

    /// Has a node, which may be this one, execute a request.
    async fn level_of(&self, node: NodeId, request: LevelRequest) -> Result<NodeLevel> {
        if node == self.local.id {
            return self.own_level(request).await;
        }
        let peers = self.cluster.peers();
        peers
            .call(node, call::Level { request }, CALL_TIMEOUT)
            .await
    }

    /// Executes a request about this node's level.
    ///
    /// # Errors
    /// `conflict` if this node is too old for the level; the data directory cannot be written.
    pub(crate) async fn own_level(&self, request: LevelRequest) -> Result<NodeLevel> {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        let level = match request {
            LevelRequest::Show => FeatureLevel::OLDEST,
            LevelRequest::Record(level) => level,
        };
        if level > FeatureLevel::current() {
            return Err(Error::new(Code::Conflict, format!("it runs dfs {version}")));
        }
        let recorded = self.cluster.peers().record_level(level).await?;
        Ok(NodeLevel { version, recorded })
    }
}
