//! Finds the leader of a group and sends requests to it.

use crate::cluster::component::Cluster;
use crate::cluster::feature_level::ensure_nodes_supported;
use crate::cluster::routing::hedge::{HEDGE_AFTER, first_response};
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::REQUEST_TIMEOUT;
use dfs_core::types::{GroupId, NodeId, ReplicaId};
use dfs_proto::call::{self, PeerCall};
use dfs_proto::{PeerRequest, PeerResponse};
use dfs_raft::RaftGroup;
use dfs_root::{RootCommand, RootOutput, RootReply};
use dfs_shard::schema::records::IdRange;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::time::Duration;

impl Cluster {
    /// Returns the leader of a group as far as this node knows.
    pub(crate) fn leader_of(&self, group: GroupId) -> Option<NodeId> {
        match self.replicas.raft(group) {
            Some(raft) if raft.is_suspended() => {
                let leader = self.location(group)?.leader;
                leader.filter(|node| *node != self.local.id)
            }
            Some(raft) => {
                let status = raft.status();
                // Report this node as leader only while a quorum supports it.
                let own = status.leader == Some(status.replica);
                if own && !raft.is_leader() {
                    return None;
                }
                let leads = |(replica, node): &(_, NodeId)| {
                    (status.leader == Some(*replica)).then_some(*node)
                };
                status.voters.iter().find_map(leads)
            }
            None => self.location(group).and_then(|place| place.leader),
        }
    }

    /// Calls a group's leader on another node. Tries the last known leader first, then the other
    /// voters, one at a time. This node is never tried: a caller that may lead the group checks
    /// that first and runs the operation directly.
    ///
    /// # Errors
    /// `Reason::NoQuorum` or the last error, with `may_have_happened` set if any node may have
    /// executed the request.
    pub(crate) async fn call_leader<C: PeerCall>(
        &self,
        group: GroupId,
        call: C,
        timeout: Duration,
    ) -> Result<C::Response> {
        C::response(
            self.send_to_leader(group, call.into_request(), timeout)
                .await?,
        )
    }

    fn send_to_leader(
        &self,
        group: GroupId,
        request: PeerRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<PeerResponse>> {
        Box::pin(async move {
            let no_leader = Error::unavailable(format!("group {group} has no known leader"));
            let frame = [codec::encode_exact(&request)];
            let send = |node| self.peers.call_encoded(node, &frame, timeout);
            let sent = call_in_order(self.leader_candidates(group), send, no_leader);
            self.while_quorum(group, sent).await
        })
    }

    /// Returns the other nodes that may lead a group, most likely first.
    pub(crate) fn leader_candidates(&self, group: GroupId) -> Vec<NodeId> {
        self.in_calling_order(self.likely_leaders(group))
    }

    /// Returns the last known leaders of a group and then its voters, with duplicates.
    fn likely_leaders(&self, group: GroupId) -> Vec<NodeId> {
        let raft = self.replicas.raft(group);
        let location = self.location(group);
        let mut nodes = Vec::from_iter(raft.as_deref().and_then(last_known_leader));
        if group == GroupId::ROOT {
            nodes.extend(*self.root_hint.lock());
        }
        if let Some(location) = location {
            nodes.extend(location.leader);
            nodes.extend(location.voters.iter().map(|(_, node)| *node));
        }
        let voters = raft.into_iter().flat_map(|raft| raft.status().voters);
        nodes.extend(voters.map(|(_, node)| node));
        nodes
    }

    /// Removes this node and duplicates, and moves the nodes that are down to the end.
    fn in_calling_order(&self, mut nodes: Vec<NodeId>) -> Vec<NodeId> {
        let mut seen = BTreeSet::from([self.local.id]);
        let down = self.peers.down();
        nodes.retain(|node| seen.insert(*node));
        nodes.sort_by_key(|node| down.contains(node));
        nodes
    }

    /// Calls the root leader on another node. Unlike [`Self::call_leader`], this works without a
    /// cluster view: it tries every known node, and remembers the one that responded.
    ///
    /// # Errors
    /// `unavailable` if no leader is found; otherwise the leader's error.
    pub(crate) async fn call_root_leader<C: PeerCall>(
        &self,
        call: C,
        timeout: Duration,
    ) -> Result<C::Response> {
        C::response(
            self.send_to_root_leader(call.into_request(), timeout)
                .await?,
        )
    }

    fn send_to_root_leader(
        &self,
        request: PeerRequest,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<PeerResponse>> {
        Box::pin(async move {
            // Only these two can be hedged: a non-leader rejects them, but might serve the other
            // requests.
            let hedge = matches!(
                request,
                PeerRequest::NodeHeartbeat(_) | PeerRequest::Root(_)
            );
            let frame = [codec::encode_exact(&request)];
            let send = |node| self.peers.call_encoded(node, &frame, timeout);
            let none = Error::unavailable("this node knows of no leader of the root group");
            let hedge_after = hedge.then(|| self.peers.with_round_trips(HEDGE_AFTER));
            let sent = first_response(self.root_candidates(), hedge_after, send, none);
            let (node, result) = match request {
                // Heartbeats go on, because they notice when the root group is back.
                PeerRequest::NodeHeartbeat(_) => sent.await?,
                _ => self.while_quorum(GroupId::ROOT, sent).await?,
            };
            *self.root_hint.lock() = Some(node);
            result
        })
    }

    /// Returns the nodes that may lead the root group, most likely first.
    fn root_candidates(&self) -> Vec<NodeId> {
        let mut nodes = self.likely_leaders(GroupId::ROOT);
        // A node that has just joined has addresses but no view.
        nodes.extend(self.peers.addresses().into_iter().map(|node| node.node));
        self.in_calling_order(nodes)
    }

    /// Proposes a command to the root group, forwarding to its leader if necessary.
    ///
    /// # Errors
    /// The command's rejection, or the reason why it could not be proposed.
    pub(crate) async fn root_command(&self, command: RootCommand) -> Result<RootOutput> {
        self.ensure_quorum(GroupId::ROOT)?;
        // Skip a local replica that stopped because of corruption and is waiting for a restart.
        let root = self.replicas.root();
        if let Some(root) = root.filter(|root| !root.raft.has_stopped()) {
            match root.propose(command.clone()).await {
                Err(error) if error.code == Code::Redirect => {}
                result => return result,
            }
        }
        let command = codec::encode(&command).into();
        let reply = self
            .call_root_leader(call::Root { command }, REQUEST_TIMEOUT)
            .await?;
        codec::decode::<RootReply>(&reply)?
    }

    /// Has the root group allocate a range of ids for a shard.
    pub(crate) async fn allocate_ids(&self) -> Result<IdRange> {
        match self.root_command(RootCommand::AllocateIds).await? {
            RootOutput::Ids(ids) => Ok(IdRange {
                next: ids.start,
                end: ids.end,
            }),
            _ => Err(Error::failed("unexpected reply to allocating ids")),
        }
    }

    /// Proposes a command that another node forwarded. A node may register only its own start.
    pub(crate) async fn root_command_from_peer(
        &self,
        from: NodeId,
        command: &[u8],
    ) -> Result<RootReply> {
        let command: RootCommand = codec::decode(command)?;
        let root = self.replicas.ensure_root_leader()?;
        if matches!(command, RootCommand::Ca { .. }) {
            return Err(Error::new(
                Code::Denied,
                "only the root leader changes the CA",
            ));
        }
        if let RootCommand::NodeStarted(info) = &command {
            if info.node != from {
                let error = format!("node {from} cannot act for node {}", info.node);
                return Err(Error::new(Code::Denied, error));
            }
            ensure_nodes_supported(std::slice::from_ref(info))?;
        }
        match root.propose(command).await {
            Err(error) if error.code.is_retryable() || error.may_have_happened => Err(error),
            result => Ok(result),
        }
    }
}

/// Returns the node that a local replica last knew as its leader.
fn last_known_leader(raft: &RaftGroup) -> Option<NodeId> {
    let status = raft.status();
    let leads =
        |(replica, node): &(ReplicaId, NodeId)| (status.leader == Some(*replica)).then_some(*node);
    status.voters.iter().find_map(leads)
}

/// Tries the nodes in order until one succeeds or returns a permanent error.
async fn call_in_order<A: Future<Output = Result<PeerResponse>>>(
    nodes: Vec<NodeId>,
    send: impl Fn(NodeId) -> A,
    no_leader: Error,
) -> Result<PeerResponse> {
    let mut last = no_leader;
    for (nth, node) in nodes.into_iter().enumerate() {
        let mut error = match send(node).await {
            Err(error) => error,
            response => return response,
        };
        // An earlier node may have executed the request that this one rejects.
        error.may_have_happened |= last.may_have_happened;
        if error.code == Code::Redirect && nth > 0 {
            // Keep the error of the likelier leaders, which says more than a follower's redirect.
            error.message = last.message;
        }
        last = error;
        if !last.code.is_retryable() && last.code != Code::Unavailable {
            break;
        }
    }
    Err(last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_unknown_outcome_survives_errors_from_later_nodes() {
        let send = |node: NodeId| async move {
            Err::<PeerResponse, _>(match node.0 {
                1 => Error::unavailable("no answer").unknown_outcome(),
                2 => Error::new(Code::Redirect, "not the leader"),
                _ => Error::new(Code::Exists, "a shard begins here already"),
            })
        };
        for (nodes, code, open) in [
            (vec![], Code::Unavailable, false),
            (vec![2], Code::Redirect, false),
            (vec![1, 2], Code::Redirect, true),
            (vec![2, 1, 3], Code::Exists, true),
            (vec![3, 1], Code::Exists, false),
        ] {
            let nodes = nodes.into_iter().map(NodeId).collect();
            let asked = call_in_order(nodes, send, Error::unavailable("no known leader"));
            let error = asked.await.unwrap_err();
            assert_eq!((error.code, error.may_have_happened), (code, open));
        }
    }

    #[tokio::test]
    async fn the_leaders_error_survives_redirects_from_followers() {
        let send = |node: NodeId| async move {
            Err::<PeerResponse, _>(match node.0 {
                1 => Error::unavailable("shard 2 has no majority"),
                _ => Error::new(Code::Redirect, "not the leader"),
            })
        };
        let nodes = [1, 2, 3].map(NodeId).into();
        let asked = call_in_order(nodes, send, Error::unavailable("no known leader"));
        assert_eq!(asked.await.unwrap_err().message, "shard 2 has no majority");
    }
}
