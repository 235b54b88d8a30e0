//! What decides whether a replica votes or campaigns: its contact with a leader, and the candidate
//! that it supports. Owned by `RaftGroup`; `election` describes the protocol.

use dfs_core::types::ReplicaId;
use std::time::Duration;
use tokio::time::Instant;

/// A replica votes for no candidate, itself included, for this long after a message from a leader
/// and after a restart. Read leases rest on it (`barrier::LEASE`), so it depends on no option and
/// no measurement.
pub(crate) const VOTE_HOLD: Duration = Duration::from_millis(50);

/// The latest message from a leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Contact {
    pub(super) leader: ReplicaId,
    pub(super) at: Instant,
    /// The round-trip time to this replica, as the leader measured it.
    pub(super) round_trip: Duration,
}

/// The election state of one replica. Times are on the clock of openraft's leases.
#[derive(Debug)]
pub(super) struct ElectionState {
    /// The leader that this replica follows; `None` if it knows none or has given it up.
    contact: Option<Contact>,
    no_votes_until: Instant,
    /// When a replica without a leader starts its next pre-vote round.
    campaign_at: Instant,
    /// The only candidate that gets a pre-vote until the given time.
    supported: Option<(ReplicaId, Instant)>,
    /// This replica is collecting pre-votes.
    pre_voting: bool,
}

impl ElectionState {
    /// `has_history`: a previous incarnation may have acknowledged a leader just before `now`.
    pub(super) fn new(now: Instant, has_history: bool) -> ElectionState {
        let mut state = ElectionState {
            contact: None,
            no_votes_until: now,
            campaign_at: now,
            supported: None,
            pre_voting: false,
        };
        if has_history {
            state.hold_votes(now);
        }
        state
    }

    pub(super) fn contact(&self) -> Option<Contact> {
        self.contact
    }

    /// Withholds all votes for [`VOTE_HOLD`].
    pub(super) fn hold_votes(&mut self, now: Instant) {
        self.no_votes_until = self.no_votes_until.max(now + VOTE_HOLD);
    }

    /// Follows a leader. Returns whether the replica had none.
    pub(super) fn follow(&mut self, contact: Contact) -> bool {
        self.supported = None;
        self.pre_voting = false;
        self.contact.replace(contact).is_none()
    }

    /// Gives the leader up and campaigns at once, unless there was a message after `last`.
    pub(super) fn give_up_leader(&mut self, last: Contact, now: Instant) {
        if self.contact == Some(last) {
            self.contact = None;
            self.campaign_at = now;
        }
    }

    /// Forgets the leader, because this replica or another one is taking over.
    pub(super) fn forget_leader(&mut self) {
        self.contact = None;
    }

    /// Returns when a replica without a leader campaigns next.
    pub(super) fn campaign_at(&self) -> Instant {
        self.campaign_at.max(self.no_votes_until)
    }

    /// Ends any pre-vote round, and sets the time of the next one.
    pub(super) fn set_campaign_at(&mut self, at: Instant) {
        self.campaign_at = at;
        self.pre_voting = false;
    }

    /// Starts a pre-vote round if one is due.
    pub(super) fn start_pre_vote(&mut self, now: Instant) -> bool {
        self.pre_voting = self.contact.is_none() && now >= self.campaign_at();
        self.pre_voting
    }

    pub(super) fn is_pre_voting(&self) -> bool {
        self.pre_voting
    }

    /// Returns whether a candidate gets no vote because a leader may be alive. A leader that
    /// campaigns has lost its leadership, for example by a restart.
    pub(super) fn withholds_vote(&self, candidate: ReplicaId, now: Instant) -> bool {
        now < self.no_votes_until || self.contact.is_some_and(|last| last.leader != candidate)
    }

    /// Returns whether a candidate with an up-to-date log gets a pre-vote. `outranks` says that it
    /// has a longer log than this replica, or an equal log and a higher id.
    pub(super) fn allows_pre_vote(
        &self,
        candidate: ReplicaId,
        outranks: bool,
        now: Instant,
    ) -> bool {
        let supports_other = (self.supported).is_some_and(|(id, end)| id != candidate && now < end);
        !self.withholds_vote(candidate, now) && !supports_other && (outranks || !self.pre_voting)
    }

    /// Grants pre-votes only to `candidate` until the given time.
    pub(super) fn support(&mut self, candidate: ReplicaId, until: Instant) {
        self.supported = Some((candidate, until));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEADER: ReplicaId = ReplicaId(1);
    const A: ReplicaId = ReplicaId(2);
    const B: ReplicaId = ReplicaId(3);

    fn contact(at: Instant) -> Contact {
        Contact {
            leader: LEADER,
            at,
            round_trip: Duration::ZERO,
        }
    }

    #[test]
    fn votes_are_held_after_a_restart_and_after_a_leader_is_given_up() {
        let now = Instant::now();
        let restarted = ElectionState::new(now, true);
        let mut follower = ElectionState::new(now, false);
        assert!(!follower.withholds_vote(A, now));
        follower.hold_votes(now);
        follower.follow(contact(now));
        follower.give_up_leader(contact(now), now);
        for mut state in [restarted, follower] {
            let almost = now + VOTE_HOLD - Duration::from_millis(1);
            assert!(state.withholds_vote(A, almost) && state.withholds_vote(LEADER, almost));
            assert!(!state.start_pre_vote(almost));
            assert!(!state.withholds_vote(A, now + VOTE_HOLD));
            assert!(state.start_pre_vote(now + VOTE_HOLD));
        }
    }

    #[test]
    fn follower_votes_only_for_its_leader_until_it_gives_it_up() {
        let now = Instant::now();
        let later = now + Duration::from_secs(60);
        let mut state = ElectionState::new(now, false);
        assert!(state.follow(contact(now)));
        assert!(state.withholds_vote(A, later) && !state.withholds_vote(LEADER, later));
        assert!(!state.follow(contact(later)));
        state.give_up_leader(contact(now), later);
        assert!(state.withholds_vote(A, later), "there was a newer message");
        state.give_up_leader(contact(later), later);
        assert!(!state.withholds_vote(A, later));
    }

    #[test]
    fn pre_votes_go_to_one_candidate_at_a_time() {
        let now = Instant::now();
        let mut state = ElectionState::new(now, false);
        assert!(state.start_pre_vote(now));
        assert!(!state.allows_pre_vote(A, false, now));
        assert!(state.allows_pre_vote(A, true, now));
        let end = now + Duration::from_secs(1);
        state.support(A, end);
        assert!(state.allows_pre_vote(A, true, now) && !state.allows_pre_vote(B, true, now));
        assert!(state.allows_pre_vote(B, true, end));
    }
}
