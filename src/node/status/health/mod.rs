//! The status that operators see. `observe` collects the facts, and the pure functions in this
//! folder turn them into health checks. docs/guide/operate/health.md describes each check.
//!
//! - `checks`: the list of checks, and the facts that they are raised from.
//! - `nodes`, `links`, `groups`, `copies`: the checks of nodes, links, Raft groups and chunks.
//! - `evaluate`: puts them together.

pub(super) mod checks;
mod copies;
mod evaluate;
mod groups;
mod links;
mod nodes;
#[cfg(test)]
mod tests;

use crate::caller::Caller;
use crate::status::component::Status;
use crate::status::health::checks::Facts;
use dfs_core::error::Result;
use dfs_proto::ClusterStatus;

impl Status {
    /// Returns the cluster's health, nodes, groups and chunk counts. Needs no quorum.
    pub(crate) async fn cluster_status(&self) -> Result<ClusterStatus> {
        let observed = self.observe().await;
        let view = self.cluster.view();
        Ok(evaluate::evaluate(&Facts {
            cluster: self.local.cluster,
            node: self.local.id,
            view: &view,
            observed: &observed,
            is_recovering: self.cluster.is_recovering(),
            offline_after: self.cluster.offline_after(),
        }))
    }

    /// Like [`Self::cluster_status`], without what the caller may not learn.
    pub(crate) async fn cluster_status_for(&self, caller: &Caller) -> Result<ClusterStatus> {
        let mut status = self.cluster_status().await?;
        if !caller.admin {
            redact(&mut status);
        }
        Ok(status)
    }
}

/// Removes what only an administrator may learn: paths in the tree and on the nodes, and the totals
/// of shards, which are those of directories. Any message may quote a path, so each is replaced.
fn redact(status: &mut ClusterStatus) {
    status.groups.clear();
    status.lost_files.clear();
    for disk in status.nodes.iter_mut().flat_map(|node| &mut node.disks) {
        disk.path.clear();
    }
    for check in &mut status.checks {
        let subject = Some(check.subject.as_str()).filter(|it| !it.is_empty());
        let problem = check.code.replace('_', " ");
        check.message = format!("{}: {problem}", subject.unwrap_or("cluster"));
        check.hint = "an administrator can see the details".into();
    }
}
