//! Transfers the leadership of a group to a given node, for an operator or the balancer.

use crate::cluster::faults::report::describe;
use crate::placement::component::Placement;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::{Fault, call};
use std::time::Duration;

/// Timeout for a leadership transfer.
pub(crate) const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

impl Placement {
    /// Transfers leadership of a group that this node leads to another node.
    ///
    /// # Errors
    /// `not_found` if that node has no voter of the group; `no_space` if it is full;
    /// `unavailable` if it has another fault, or does not become leader.
    pub(crate) async fn transfer_leadership_as_leader(
        &self,
        group: GroupId,
        to: NodeId,
    ) -> Result<()> {
        let raft = self.replicas.ensure_leader(group)?;
        if to == self.local.id {
            return Ok(());
        }
        let members = raft.members();
        let target = members.voters.iter().find(|(_, node)| *node == to);
        let Some((target, _)) = target.copied() else {
            let why = format!("node {to} is not a voter of group {group}");
            return Err(Error::not_found(why).hint("`dfs shard ls` shows the voters"));
        };
        // A faulty node would transfer leadership away again. An unresponsive node is tried anyway,
        // because it may just be slow.
        let theirs = self.cluster.ask_faults(vec![to], &[]).await.remove(&to);
        if let Some(fault) = theirs.and_then(|it| it.report.worst_for(group)) {
            let why = format!("node {to} cannot lead shard {group} ({})", describe(fault));
            return Err(if fault == Fault::DiskFull {
                Error::new(Code::NoSpace, why).hint("name another node, or free space on that one")
            } else {
                Error::unavailable(why).hint("name another node; `dfs status` has the details")
            });
        }
        raft.step_down_to(|replica| replica == target, LEADER_TRANSFER_TIMEOUT)
            .await
    }

    /// Like [`Self::transfer_leadership_as_leader`], but forwards to the group's leader if
    /// necessary.
    pub(crate) async fn transfer_leadership(&self, group: GroupId, to: NodeId) -> Result<()> {
        self.cluster.ensure_group_known(group).await?;
        if self.replicas.leads(group) {
            return self.transfer_leadership_as_leader(group, to).await;
        }
        let request = call::TransferLeadership { group, to };
        self.cluster
            .call_leader(group, request, REQUEST_TIMEOUT)
            .await
    }
}
