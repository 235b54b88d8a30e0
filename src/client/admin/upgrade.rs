//! Explains that a request has failed because a node is too old.

use crate::client::Admin;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::FeatureLevel;
use dfs_proto::NodeStatus;

impl Admin<'_> {
    /// Fails with `conflict` while a node is below a level. It is for a change that an older leader
    /// would accept without acting on it. `what` names that change.
    #[doc(hidden)]
    pub async fn ensure_feature_level(self, needed: FeatureLevel, what: &str) -> Result<()> {
        let is_old = |node: &NodeStatus| FeatureLevel::of(&node.version) < needed;
        // The level of the last `Hello` may be from before the upgrade.
        if self.rpc.with_hello(|hello| hello.feature_level()) >= needed
            || !self.status().await?.nodes.iter().any(is_old)
        {
            return Ok(());
        }
        Err(self
            .upgrade_needed(Reason::UnknownRequest.into(), needed, what)
            .await)
    }

    /// Converts the `error` of a node below the level `needed` into a `conflict` that names such a
    /// node. `what` is the action that has failed.
    pub(crate) async fn upgrade_needed(
        self,
        error: Error,
        needed: FeatureLevel,
        what: &str,
    ) -> Error {
        let status = self.status().await;
        let nodes = status.map(|status| status.nodes).unwrap_or_default();
        let old = match nodes
            .iter()
            .find(|node| FeatureLevel::of(&node.version) < needed)
        {
            Some(node) => format!("node {} runs dfs {}", node.node, node.version),
            None => "a node runs an older dfs".to_owned(),
        };
        Error {
            code: Code::Conflict,
            message: format!("cannot {what} while {old}"),
            hint: Some(format!("upgrade all nodes to {needed} or newer first")),
            reason: Some(Reason::UnknownRequest),
            ..error
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::TestCluster;
    use dfs_core::error::Code;
    use dfs_core::types::{DfsPath, Name};
    use dfs_proto::call::admin::{MergeRange, SplitRange};

    #[tokio::test(start_paused = true)]
    async fn a_change_of_ranges_asks_to_upgrade_an_old_node() {
        let cluster = TestCluster::one();
        cluster.state().node(1).is_old = true;
        let client = cluster.client(None).await;
        let path = DfsPath::root();
        let at = Name::parse("m").unwrap();
        let split = SplitRange {
            path: path.clone(),
            at: at.clone(),
        };
        let split = client.admin().call(split).await.unwrap_err();
        let merge = client
            .admin()
            .call(MergeRange { path, at })
            .await
            .unwrap_err();
        for error in [split, merge] {
            assert_eq!(error.code, Code::Conflict, "{error}");
            assert!(error.hint.unwrap().contains("upgrade all nodes to 0.27"));
        }
    }
}
