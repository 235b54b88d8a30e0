//! Recovery from a lost quorum: what the operator requests and is told, and what the cluster
//! remembers of it.

use dfs_core::types::{ClusterIncarnation, GroupId, LogIndex, NodeId};
use serde::{Deserialize, Serialize};

/// A request of `dfs recover`. Each is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryRequest {
    /// Makes every group work again that has no quorum, or resumes doing so.
    Start {
        /// The nodes that are gone for good. Empty: groups are closed by corrupt logs alone.
        lost: Vec<NodeId>,
        /// Changes nothing, and returns what would be done.
        dry_run: bool,
    },
    /// Ends the open recovery, after which chunk GC runs again.
    Finish,
}

/// What a recovery has done or, after a dry run, would do.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryOutcome {
    /// The cluster's incarnation afterwards.
    pub incarnation: ClusterIncarnation,
    /// All nodes that were ever declared lost.
    pub lost: Vec<NodeId>,
    /// The groups that had no quorum. Each may have lost acknowledged changes.
    pub groups: Vec<RecoveredGroup>,
    /// What else may be lost or was moved, for the operator.
    pub notes: Vec<String>,
    /// A recovery is open afterwards.
    pub is_open: bool,
}

/// A group that had no quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredGroup {
    pub group: GroupId,
    /// The path of the shard, or a description in parentheses.
    pub prefix: String,
    /// The node whose replica the group continues from, and the last entry of its log. `None`: no
    /// replica has survived.
    pub survivor: Option<(NodeId, LogIndex)>,
}

/// What the root group remembers of recoveries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryInfo {
    /// All nodes that were ever declared lost, sorted. They are also removed.
    pub lost: Vec<NodeId>,
    /// The operator has not finished the latest recovery yet.
    pub is_open: bool,
}
