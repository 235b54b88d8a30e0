//! The groups whose replicas differ and cannot be rebuilt automatically. They are in the cluster
//! view, so that they outlast a restart and a change of the leader.

use dfs_core::types::{Extension, Extensions, GroupId, NodeId, ReplicaId};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A difference between the voters of one group that no majority has settled.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disagreement {
    /// The voters when it was found. A later one is a copy of its leader, so its hash proves nothing.
    pub voters: Vec<(ReplicaId, NodeId)>,
    /// The node whose replica an operator has declared right; `None`: only a majority decides.
    pub kept: Option<NodeId>,
}

/// All disagreements, in the cluster record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Disagreements(pub BTreeMap<GroupId, Disagreement>);

impl Extension for Disagreements {
    const TAG: u16 = 166;
}

impl Disagreements {
    /// Returns those in the extensions of a cluster record or view.
    pub fn of(extensions: &Extensions) -> Disagreements {
        extensions.get().unwrap_or_default()
    }
}
