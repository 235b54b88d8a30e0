//! Keeps idle groups quiesced. Sends each peer one coalesced heartbeat for all quiesced groups that
//! this node leads, and wakes local followers whose leader's node has become unresponsive.
//!
//! A heartbeat has only a digest of those groups. The list follows if the peer's digest differs.

use crate::replica::activity::Visits;
use crate::replica::manager::Replicas;
use dfs_core::error::Result;
use dfs_core::limits::RAFT_MESSAGES_MAX;
use dfs_core::types::{GroupId, NodeId};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::{PeerResponse, call};
use dfs_raft::{COALESCED_HEARTBEAT_INTERVAL, ELECTION_TIMEOUT_MIN};
use futures::future::join_all;
use std::sync::Arc;

/// Sends coalesced heartbeats and checks quiesced followers.
#[derive(Default)]
pub(crate) struct CoalescedHeartbeatWorker {
    visits: Visits,
}

impl Worker for CoalescedHeartbeatWorker {
    type Component = Replicas;
    const NAME: &'static str = "coalesced heartbeat";

    async fn wait(&mut self, replicas: &Arc<Replicas>) {
        let interval = COALESCED_HEARTBEAT_INTERVAL;
        replicas.env.wait_for_tick(interval).await;
    }

    async fn work(&mut self, replicas: &Arc<Replicas>, _: &Errors) {
        for (group, running) in replicas.due_replicas(&mut self.visits) {
            // Node liveness depends on the root group, so it never quiesces.
            if group != GroupId::ROOT {
                running.raft().allow_quiesce();
            }
        }
        replicas.check_leader_timeouts();
        let followers = Vec::from_iter(replicas.activity.lock().led.keys().copied());
        for to in followers {
            let sending = replicas.clone().send_coalesced_heartbeat(to);
            // Connection work must not run on the Raft thread.
            replicas
                .env
                .spawn
                .spawn("coalesced heartbeat", Box::pin(sending));
        }
    }
}

impl Replicas {
    /// Checks the quiesced followers of the nodes that have not sent a matching digest in time.
    fn check_leader_timeouts(&self) {
        let now = self.env.clock.now();
        let mut unconfirmed = Vec::new();
        for set in self.activity.lock().followed.values() {
            if now >= set.confirmed + 2 * COALESCED_HEARTBEAT_INTERVAL {
                unconfirmed.extend(set.groups.iter().map(|group| (*group, set.confirmed)));
            }
        }
        for (group, confirmed) in unconfirmed {
            if let Some(raft) = self.raft(group) {
                raft.check_leader_timeout(confirmed);
            }
        }
    }

    async fn send_coalesced_heartbeat(self: Arc<Self>, to: NodeId) {
        let digest = self.activity.lock().led.get(&to).map(|set| set.digest);
        let mut has_failed = false;
        if let Some(digest) = digest {
            let request = call::CoalescedDigest { digest };
            match self.peers.call(to, request, ELECTION_TIMEOUT_MIN).await {
                Ok(true) => return,
                response => has_failed = response.is_err(),
            }
        }
        let groups = match self.activity.lock().led.get(&to) {
            Some(set) => Vec::from_iter(set.groups.iter().copied()),
            None => return,
        };
        if has_failed {
            // Waiting for the list to fail too would delay the replacement of a deaf leader.
            for raft in groups.into_iter().filter_map(|group| self.raft(group)) {
                raft.wake();
            }
            return;
        }
        let lists = groups.chunks(RAFT_MESSAGES_MAX);
        join_all(lists.map(|list| self.send_group_list(to, list.to_vec()))).await;
    }

    /// Handles a coalesced heartbeat with a digest. Returns whether it is that of the quiesced
    /// followers of the sending node.
    pub(crate) fn handle_coalesced_digest(&self, from: NodeId, digest: u128) -> bool {
        match self.activity.lock().followed.get_mut(&from) {
            Some(set) if set.digest == digest => {
                set.confirmed = self.env.clock.now();
                true
            }
            _ => false,
        }
    }

    async fn send_group_list(&self, to: NodeId, groups: Vec<GroupId>) {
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
