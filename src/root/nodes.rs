//! Pure: applies the root group's commands about nodes: their starts, states and weights.

use crate::batch::{CommandResult, RootBatch, reject};
use crate::command::RootOutput;
use crate::read::node;
use crate::records::{NODES, encoded, key};
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::types::NodeId;
use dfs_proto::{NodeInfo, NodeState};

impl RootBatch<'_> {
    /// Registers a node's incarnation (rules 3 and 4). The first one makes it a member.
    pub(crate) fn node_started(&mut self, info: NodeInfo) -> CommandResult {
        let Some(known) = node(self.view, info.node)? else {
            return reject(
                Code::Denied,
                format!("node {} is not a member of this cluster", info.node),
                "join it with a token",
            );
        };
        if known.state == NodeState::Removed {
            return Ok(Err(Reason::NodeRemoved.into()));
        }
        let same_incarnation = known.incarnation == info.incarnation;
        if known.incarnation.start >= info.incarnation.start && !same_incarnation {
            let why = if known.incarnation.start == info.incarnation.start {
                format!(
                    "node {} was started from another copy of its data directory (start number \
                     {} is taken)",
                    info.node, info.incarnation.start
                )
            } else {
                format!(
                    "node {} was started {} times already, this start is number {}: its data \
                     directory is an old copy",
                    info.node, known.incarnation.start, info.incarnation.start
                )
            };
            let hint = "use the newest copy, or an empty directory and join again";
            return reject(Code::Denied, why, hint);
        }
        let (state, weight) = match known.state {
            NodeState::Joining => (NodeState::Member, info.weight),
            // Only the operator changes the weight once the node has joined.
            state => (state, known.weight),
        };
        let updated = NodeInfo {
            state,
            weight,
            ..info
        };
        if updated != known {
            self.put_and_bump_view(key(NODES, updated.node.0), encoded(&updated));
        }
        Ok(Ok(RootOutput::Incarnation(updated.incarnation)))
    }

    fn find_node(&self, id: NodeId) -> Result<Result<NodeInfo, Error>> {
        Ok(match node(self.view, id)? {
            Some(info) => Ok(info),
            None => {
                Err(Error::not_found(format!("there is no node {id}"))
                    .hint("`dfs node ls` lists them"))
            }
        })
    }

    /// Sets a node's state. A removed node stays removed (rule 3).
    pub(crate) fn set_state(
        &mut self,
        id: NodeId,
        state: NodeState,
        view_version: Option<u64>,
    ) -> CommandResult {
        let mut info = match self.find_node(id)? {
            Ok(info) => info,
            Err(rejection) => return Ok(Err(rejection)),
        };
        if info.state == state {
            return Ok(Ok(RootOutput::Nothing));
        }
        if info.state == NodeState::Removed {
            let why = format!("node {id} was removed from the cluster");
            return reject(Code::Conflict, why, "join the machine as a new node");
        }
        if info.state == NodeState::Joining && state != NodeState::Removed {
            let why = format!("node {id} has not finished joining");
            return reject(Code::Conflict, why, "start it, or remove it");
        }
        if let Some(rejection) = self.reject_if_view_changed(view_version) {
            return rejection;
        }
        if state == NodeState::Removed {
            self.note_removal(&info);
        }
        info.state = state;
        self.put_and_bump_view(key(NODES, id.0), encoded(&info));
        Ok(Ok(RootOutput::Nothing))
    }

    /// Sets a node's weight. A removed node is rejected.
    pub(crate) fn set_weight(
        &mut self,
        id: NodeId,
        weight: u32,
        view_version: Option<u64>,
    ) -> CommandResult {
        let mut info = match self.find_node(id)? {
            Ok(info) => info,
            Err(rejection) => return Ok(Err(rejection)),
        };
        if info.state == NodeState::Removed {
            let why = format!("node {id} was removed from the cluster");
            return reject(Code::Conflict, why, "join the machine as a new node");
        }
        if info.weight == weight {
            return Ok(Ok(RootOutput::Nothing));
        }
        if let Some(rejection) = self.reject_if_view_changed(view_version) {
            return rejection;
        }
        info.weight = weight;
        self.put_and_bump_view(key(NODES, id.0), encoded(&info));
        Ok(Ok(RootOutput::Nothing))
    }

    /// Returns a rejection if the command was decided on an older version of the cluster view.
    pub(crate) fn reject_if_view_changed(
        &self,
        view_version: Option<u64>,
    ) -> Option<CommandResult> {
        let changed = view_version.is_some_and(|view_version| view_version != self.cluster.view);
        let why = "the cluster's nodes have changed meanwhile";
        changed.then(|| reject(Code::Conflict, why, "check `dfs node ls` and try again"))
    }
}
