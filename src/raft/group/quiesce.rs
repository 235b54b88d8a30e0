//! Quiesces idle groups: the leader stops sending heartbeats and all replicas stop their timers.
//! Called by `RaftGroup`; `node` keeps groups quiesced by sending coalesced heartbeats.
//!
//! 1. A leader that has been idle for a while, and whose members all have the complete log, quiesces
//!    and asks them to do the same. It wakes again unless all do.
//! 2. Its node then sends one coalesced heartbeat for all its quiesced leaders at each
//!    `COALESCED_HEARTBEAT_INTERVAL`. A follower that receives it considers its leader
//!    alive. A follower that misses two wakes up, and its election timer takes over.
//! 3. Any request from a user or another replica wakes a replica. A woken leader sends a heartbeat
//!    immediately, which wakes the others. A background read only repeats the request of step 1.
//!
//! Safety does not depend on any of this. Votes and leases rest on the Raft messages that a replica
//! receives, and a quiesced group only receives fewer.

use crate::format::message::{QuiesceRequest, Request, Response};
use crate::group::quiesce_state::State;
use crate::group::replica::RaftGroup;
use crate::options::{COALESCED_HEARTBEAT_INTERVAL, ELECTION_TIMEOUT_MAX, HEARTBEAT_INTERVAL};
use crate::status::{QuiesceObserver, Quiesced};
use dfs_core::limits::with_round_trips;
use dfs_core::types::{NodeId, ReplicaId};
use futures::future::join_all;
use openraft::ServerState;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::Instant;

/// A group may quiesce after this many milliseconds without activity.
const QUIESCE_AFTER_MS: u64 = 3_000;

impl RaftGroup {
    /// Allows the replica to quiesce. Its node must then send coalesced heartbeats for it.
    pub fn allow_quiesce(&self) {
        self.quiescence.allowed.store(true, Ordering::Relaxed);
    }

    /// Returns whether this replica is a quiesced leader. It has then applied its entire log.
    pub fn is_quiesced_leader(&self) -> bool {
        *self.quiescence.state.lock() == State::QuiescedLeader
    }

    /// Replaces the observer. The previous one is not called after this has returned.
    pub fn observe_quiescence(&self, observer: Option<QuiesceObserver>) {
        *self.quiescence.observer.lock() = observer;
    }

    /// Wakes the replica if it is quiesced. A leader then sends a heartbeat immediately.
    pub fn wake(&self) {
        if !self.quiescence.is_quiesced() {
            return;
        }
        let before = self.quiescence.leave();
        if let State::QuiescedFollower { .. } = before {
            *self.last_leader_contact.lock() = self.clock.now();
        } else if before == State::QuiescedLeader {
            // Its last quorum acknowledgement is old, which is no reason to support a candidate.
            let limit = self.quorum_timeout(ELECTION_TIMEOUT_MAX, &self.metrics());
            let until = Instant::now() + limit;
            self.election.lock().support(self.replica, until);
        }
        self.quiescence.woken.notify_one();
    }

    /// Wakes the replica, unless the leader may have sent this heartbeat before it quiesced.
    pub(super) fn wake_for_heartbeat(&self) {
        let state = *self.quiescence.state.lock();
        match state {
            State::QuiescedFollower { settled_at, .. } if self.clock.now() < settled_at => {}
            _ => self.wake(),
        }
    }

    /// If the group can quiesce, returns the request to send and the other members.
    fn prepare_quiesce(&self) -> Option<(QuiesceRequest, Vec<(ReplicaId, NodeId)>)> {
        if !self.quiescence.allowed.load(Ordering::Relaxed) || self.idle_ms() < QUIESCE_AFTER_MS {
            return None;
        }
        let members = self.members();
        let current = self.metrics();
        let last = current.last_log_index?;
        let applied = current.last_applied.as_ref()?.index;
        let leads = current.state == ServerState::Leader && current.last_quorum_acked.is_some();
        if !leads || members.joint || applied != last {
            return None;
        }
        let all = members.voters.into_iter().chain(members.learners);
        let others: Vec<_> = all
            .filter(|(replica, _)| *replica != self.replica)
            .collect();
        let matched = current.replication.as_ref()?;
        let has_all = |(replica, _): &(ReplicaId, NodeId)| {
            let matched = matched.get(&replica.0).and_then(Option::as_ref);
            matched.is_some_and(|id| id.index == last)
        };
        let term = current.current_term;
        others
            .iter()
            .all(has_all)
            .then_some((QuiesceRequest { term, last }, others))
    }

    /// Quiesces the group if this replica is an idle leader. Returns whether it did, even if it has
    /// woken again.
    ///
    /// The leader does not wait for the members to agree, because a distant one would keep the
    /// others without heartbeats of either kind.
    pub(super) async fn try_quiesce(&self) -> bool {
        let Some((request, others)) = self.prepare_quiesce() else {
            return false;
        };
        if self.responsive_replicas().len() <= others.len() {
            return false;
        }
        let followers = others.iter().map(|(_, node)| *node).collect();
        self.quiescence
            .enter(State::QuiescedLeader, Quiesced::Leader(followers));
        // Activity in the meantime did not see the quiesced state, so check again.
        if self
            .prepare_quiesce()
            .is_none_or(|(latest, _)| latest != request)
        {
            self.wake();
            return true;
        }
        let woken = async {
            while self.quiescence.is_quiesced() {
                self.quiescence.wait_active().await;
            }
        };
        tokio::select! {
        biased;
        () = woken => {}
        _ = self.ask_to_quiesce(request, &others) => {} }
        true
    }

    /// Returns whether this is a quiesced leader, and all members confirm its term and the end of
    /// its log. That replaces a ReadIndex round: a successor would be one of them.
    pub(super) async fn confirm_quiesced(&self) -> bool {
        if !self.is_quiesced_leader() {
            return false;
        }
        match self.prepare_quiesce() {
            Some((request, others)) => self.ask_to_quiesce(request, &others).await,
            None => false,
        }
    }

    /// Returns whether all other members agree. Wakes this replica as soon as one does not.
    async fn ask_to_quiesce(
        &self,
        request: QuiesceRequest,
        others: &[(ReplicaId, NodeId)],
    ) -> bool {
        let calls = others.iter().map(async |(replica, node)| {
            let client = self.network.heartbeat_client(*replica, *node);
            let response = client.call(Request::Quiesce(request), HEARTBEAT_INTERVAL);
            let agrees = matches!(response.await, Ok(Response::Quiesce(true)));
            if !agrees {
                self.wake();
            }
            agrees
        });
        !join_all(calls).await.contains(&false)
    }

    /// Quiesces this follower if it has applied the leader's complete log. Returns whether it did.
    pub(super) fn handle_quiesce(
        &self,
        from: ReplicaId,
        request: QuiesceRequest,
        round_trip: Duration,
    ) -> bool {
        let leader = {
            let current = self.metrics();
            let follows =
                current.current_leader == Some(from.0) && current.current_term == request.term;
            let applied = current.last_applied.as_ref().map(|id| id.index);
            let all = current.last_log_index == Some(request.last) && applied == Some(request.last);
            follows && all && current.state != ServerState::Leader
        };
        let members = self.members();
        let mut others = members.voters.iter().chain(&members.learners);
        let Some((_, node)) = others.find(|(replica, _)| leader && *replica == from) else {
            return false;
        };
        self.record_leader_contact(from, round_trip);
        let now = self.clock.now();
        let state = State::QuiescedFollower {
            leader: *node,
            last_heartbeat: now,
            timeout: with_round_trips(2 * COALESCED_HEARTBEAT_INTERVAL, round_trip),
            settled_at: with_round_trips(now, round_trip),
        };
        self.quiescence.enter(state, Quiesced::Follower(*node));
        true
    }

    /// Returns the nodes that need coalesced heartbeats for this replica, or `None` unless it is a
    /// quiesced leader.
    #[cfg(test)]
    pub(crate) fn quiesced_followers(&self) -> Option<Vec<NodeId>> {
        if !self.is_quiesced_leader() {
            return None;
        }
        let members = self.members();
        let all = members.voters.into_iter().chain(members.learners);
        let others = all.filter(|(replica, _)| *replica != self.replica);
        Some(others.map(|(_, node)| node).collect())
    }

    /// Handles a coalesced heartbeat from node `by`. Returns false unless this replica is a
    /// quiesced follower of a leader on that node; that leader must then wake up.
    pub fn handle_coalesced_heartbeat(&self, by: NodeId) -> bool {
        let now = self.clock.now();
        match &mut *self.quiescence.state.lock() {
            State::QuiescedFollower {
                leader,
                last_heartbeat,
                ..
            } if *leader == by => {
                *last_heartbeat = now;
                true
            }
            _ => false,
        }
    }

    /// Wakes the replica if the coalesced heartbeats for its leader have timed out. `confirmed` is
    /// the time of the last one that the node has handled for all groups of that leader's node.
    pub fn check_leader_timeout(&self, confirmed: Duration) {
        if !self.quiescence.is_quiesced() {
            return;
        }
        let state = *self.quiescence.state.lock();
        if let State::QuiescedFollower {
            last_heartbeat,
            timeout,
            ..
        } = state
            && self
                .clock
                .now()
                .saturating_sub(last_heartbeat.max(confirmed))
                >= timeout
        {
            self.wake();
            *self.last_leader_contact.lock() = last_heartbeat.max(confirmed);
        }
    }
}

impl Drop for RaftGroup {
    /// Ends the timer task of a quiesced replica.
    fn drop(&mut self) {
        self.quiescence.woken.notify_one();
    }
}
