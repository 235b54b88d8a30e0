//! Keeps idle groups quiesced. Sends each peer one coalesced heartbeat for all quiesced groups that
//! this node leads, and wakes local followers whose leader's node has become unresponsive.

use crate::replica::manager::Replicas;
use crate::worker::{Errors, Worker};
use dfs_core::error::Result;
use dfs_core::limits::RAFT_MESSAGES_MAX;
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::{PeerResponse, call};
use dfs_raft::{COALESCED_HEARTBEAT_INTERVAL, ELECTION_TIMEOUT_MIN};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Sends coalesced heartbeats and checks quiesced followers.
#[derive(Default)]
pub(crate) struct CoalescedHeartbeatWorker;

impl Worker for CoalescedHeartbeatWorker {
    type Component = Replicas;
    const NAME: &'static str = "coalesced heartbeat";

    async fn wait(&mut self, replicas: &Arc<Replicas>) {
        let interval = COALESCED_HEARTBEAT_INTERVAL;
        replicas.env.wait_for_tick(interval).await;
    }

    async fn work(&mut self, replicas: &Arc<Replicas>, _: &Errors) {
        let mut followers: BTreeMap<NodeId, Vec<GroupId>> = BTreeMap::new();
        for (group, running) in replicas.all() {
            let raft = running.raft();
            // Node liveness depends on the root group, so it never quiesces.
            if group != GroupId::ROOT {
                raft.allow_quiesce();
            }
            raft.check_leader_timeout();
            for to in raft.quiesced_followers().unwrap_or_default() {
                followers.entry(to).or_default().push(group);
            }
        }
        for (to, groups) in &followers {
            for groups in groups.chunks(RAFT_MESSAGES_MAX) {
                let sending = replicas
                    .clone()
                    .send_coalesced_heartbeat(*to, groups.to_vec());
                // Connection work must not run on the Raft thread.
                replicas
                    .env
                    .spawn
                    .spawn("coalesced heartbeat", Box::pin(sending));
            }
        }
    }
}

impl Replicas {
    async fn send_coalesced_heartbeat(self: Arc<Self>, to: NodeId, groups: Vec<GroupId>) {
        let request = call::CoalescedHeartbeat {
            groups: groups.clone(),
        };
        let response = self.peers.call(to, request, ELECTION_TIMEOUT_MIN).await;
        let quiesced = match response {
            Ok(quiesced) if quiesced.len() == groups.len() => quiesced,
            // A follower that misses the heartbeat wakes up.
            _ => vec![false; groups.len()],
        };
        for (group, quiesced) in groups.into_iter().zip(quiesced) {
            if !quiesced && let Some(raft) = self.raft(group) {
                raft.wake();
            }
        }
    }

    /// Handles a coalesced heartbeat. Returns, for each group, whether the local replica is a
    /// quiesced follower of a leader on the sending node.
    pub(crate) fn handle_coalesced_heartbeat(
        &self,
        from: NodeId,
        groups: &[GroupId],
    ) -> Result<PeerResponse> {
        let is_quiesced = |group: &GroupId| {
            let raft = self.raft(*group);
            raft.is_some_and(|raft| raft.handle_coalesced_heartbeat(from))
        };
        Ok(PeerResponse::Quiesced(
            groups.iter().map(is_quiesced).collect(),
        ))
    }
}
