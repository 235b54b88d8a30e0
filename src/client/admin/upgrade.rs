//! Explains that a request has failed because a node is too old.

use crate::client::Admin;
use dfs_core::error::{Code, Error, Reason};
use dfs_core::types::FeatureLevel;

impl Admin<'_> {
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
