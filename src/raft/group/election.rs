//! Elections: detects a failed leader, runs pre-vote rounds, and decides who gets a vote. Called by
//! the timer task and by `RaftGroup::receive`.
//!
//! openraft has one fixed timeout for elections, for rejecting votes and for accepting writes,
//! which cannot suit both a rack and a continent. So its timers are off, and this file decides:
//! 1. When the leader's heartbeat is overdue, a follower probes the leader's node. It gives the
//!    leader up if the node is silent, or much later if the node responds but the group's heartbeats
//!    stay away. Both waits grow with the round-trip time between the two.
//! 2. Until then it rejects votes and pre-votes (leader stickiness), so an election takes a majority
//!    that has given the leader up. `check_quorum` frees the followers of a leader without a quorum.
//! 3. A replica without a leader asks for pre-votes, and starts an election once a quorum has
//!    granted them. A voter supports one candidate at a time, so elections rarely collide and the
//!    first round needs no random delay.
//!
//! Invariant: no acknowledgement of a leader is followed by a vote within `VOTE_HOLD`, except in a
//! leadership transfer. A vote is checked and handed to openraft under `vote_lock`. A leader's
//! message first starts the hold and then waits for that lock. So either the vote sees the hold, or
//! openraft sees the vote before the message.

use crate::error;
use crate::format::message::RequestVote;
use crate::group::election_state::Contact;
use crate::group::replica::RaftGroup;
use crate::options::{ELECTION_TIMEOUT_MAX, ELECTION_TIMEOUT_MIN};
use crate::types::{self, LogId, StoredMembership, Types, Vote};
use dfs_core::error::{Error, Result};
use dfs_core::limits::with_round_trips;
use dfs_core::types::{NodeId, ReplicaId};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::ServerState;
use openraft::raft::{VoteRequest, VoteResponse};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// A heartbeat is overdue this long after it was expected, plus two round trips: the leader sends
/// the next one only after the response to the last.
const OVERDUE_AFTER: Duration = Duration::from_millis(10);
/// A node that acknowledges nothing for this long after a probe has failed. A live node
/// acknowledges the probe's packet even if its disk or its Raft thread is busy.
pub(super) const SILENT_AFTER: Duration = Duration::from_millis(100);
/// A leader whose node responds is given up once its heartbeat is this much overdue.
const ABSENT_AFTER: Duration = Duration::from_millis(600);
/// That time is counted in steps of this length. A step counts the same however late it ends, so
/// time in which this replica was not scheduled is not held against the leader.
const WAIT_STEP: Duration = Duration::from_millis(25);
/// How long a pre-vote reserves a voter for its candidate: enough to sync and request a vote.
const PRE_VOTE_SUPPORT: Duration = Duration::from_millis(50);
/// The first and the longest pause before a voter is asked again for its pre-vote. Followers give a
/// failed leader up within milliseconds of each other.
const PRE_VOTE_PAUSE_MIN: Duration = Duration::from_millis(5);
const PRE_VOTE_PAUSE_MAX: Duration = Duration::from_millis(100);

/// The state of openraft's core that an election depends on.
struct CoreState {
    vote: Vote,
    last: Option<LogId>,
    leads: bool,
    members: Arc<StoredMembership>,
    /// This replica is a voter in the latest membership, or in the latest committed one.
    is_voter: bool,
}

impl RaftGroup {
    /// Campaigns without waiting for the election timeout, unless the replica follows a leader.
    /// Meant for a newly created group.
    pub fn campaign(&self) {
        self.record_activity();
        self.election.lock().set_campaign_at(Instant::now());
        self.election_changed.notify_one();
    }

    /// Starts the election timer of a replica that has just started. A sole voter need not wait.
    pub(super) async fn start_election_timer(&self) {
        let is_alone = |core: CoreState| core.members.voter_ids().eq([self.replica.0]);
        if !self.core_state().await.is_ok_and(is_alone) {
            self.postpone_campaign(Duration::ZERO);
        }
    }

    /// Waits for the next event of a replica that does not lead, and handles it.
    pub(super) async fn run_election_timer(&self) {
        let (contact, campaign_at) = {
            let state = self.election.lock();
            (state.contact(), state.campaign_at())
        };
        let due = contact.map_or(campaign_at, |last| {
            last.at + self.heartbeat_interval() + OVERDUE_AFTER + 2 * last.round_trip
        });
        if Instant::now() < due {
            tokio::select! {
                biased;
                () = self.election_changed.notified() => {}
                () = sleep_until(due) => {}
            }
        } else if let Some(last) = contact {
            self.watch_overdue_leader(last).await;
        } else if !self.may_campaign() {
            self.postpone_campaign(Duration::ZERO);
        } else if let Err(error) = self.run_campaign().await {
            tracing::debug!(group = %self.group, %error, "cannot campaign");
            self.postpone_campaign(Duration::ZERO);
        }
    }

    /// Waits until the leader sends another message, or gives it up.
    async fn watch_overdue_leader(&self, last: Contact) {
        let is_overdue =
            || self.election.lock().contact() == Some(last) && !self.quiescence.is_quiesced();
        let host = self.membership().get_node(&last.leader.0).copied();
        // Each side measures the rate of its own direction only.
        let allowance = host.map(|host| self.network.transport.queue_allowance(host));
        let delay = last.round_trip.max(allowance.unwrap_or_default());
        let silent = async {
            let wait = with_round_trips(SILENT_AFTER, delay);
            // An empty replica does not know its leader's node.
            while !match host {
                Some(node) => self.network.transport.is_silent(node, wait).await,
                None => false,
            } {
                sleep(WAIT_STEP).await;
            }
        };
        let absent = async {
            let mut left = with_round_trips(ABSENT_AFTER, delay);
            while !left.is_zero() && is_overdue() {
                sleep(WAIT_STEP).await;
                left = left.saturating_sub(WAIT_STEP);
            }
        };
        let cause = tokio::select! {
            biased;
            () = absent => "it sends no heartbeats",
            () = silent => "its node is silent",
        };
        if is_overdue() {
            let group = self.group;
            let leader = last.leader;
            let waited = last.at.elapsed();
            tracing::debug!(%group, %leader, ?waited, "giving up the leader: {cause}");
            self.election.lock().give_up_leader(last, Instant::now());
        }
    }

    /// Runs one pre-vote round, and starts an election if a quorum agrees.
    async fn run_campaign(&self) -> Result<()> {
        let core = self.core_state().await?;
        if !self.election.lock().start_pre_vote(Instant::now()) {
            return Ok(());
        }
        let round_trip = self.network.quorum_delay(&core.members);
        let limit = with_round_trips(self.election_timeout(), round_trip);
        if core.is_voter && timeout(limit, self.collect_pre_votes(&core)).await == Ok(true) {
            self.start_election().await?;
        }
        self.postpone_campaign(Duration::ZERO);
        Ok(())
    }

    /// Returns whether a quorum would vote for this replica.
    async fn collect_pre_votes(&self, core: &CoreState) -> bool {
        let term = core.vote.leader_id.term.saturating_add(1);
        let request = VoteRequest::new(types::vote(term, self.replica.0, false), core.last);
        let mut requests = FuturesUnordered::new();
        for (id, host) in self.network.other_voters(&core.members) {
            requests.push(self.request_pre_vote(id, host, &request));
        }
        let mut granted = BTreeSet::from([self.replica.0]);
        while !is_quorum(&core.members, &granted) {
            let Some(Some(voter)) = requests.next().await else {
                return false;
            };
            granted.insert(voter);
        }
        true
    }

    /// Asks a voter until it grants its pre-vote, and returns its id. `None`: the round is over.
    async fn request_pre_vote(
        &self,
        voter: u64,
        host: NodeId,
        request: &VoteRequest<Types>,
    ) -> Option<u64> {
        let client = self.network.immediate_client(ReplicaId(voter), host);
        let mut pause = PRE_VOTE_PAUSE_MIN;
        while self.election.lock().is_pre_voting() {
            if client.request_pre_vote(request).await {
                return Some(voter);
            }
            sleep(pause).await;
            pause = PRE_VOTE_PAUSE_MAX.min(2 * pause);
        }
        None
    }

    /// Votes for this replica and requests the other votes, unless a leader or a better candidate
    /// has ended the pre-vote round.
    async fn start_election(&self) -> Result<()> {
        let _voting = self.vote_lock.write().await;
        {
            let state = self.election.lock();
            if !state.is_pre_voting() || state.withholds_vote(self.replica, Instant::now()) {
                return Ok(());
            }
        }
        self.support_candidate(self.replica, Duration::ZERO);
        let triggered = self.raft.trigger().elect(false).await;
        triggered.map_err(|e| error::fatal(&e))?;
        // The core responds once it has synced its vote. Only then does the timeout start.
        self.core_state().await?;
        self.support_candidate(self.replica, Duration::ZERO);
        Ok(())
    }

    /// Records a message that its sender may count towards a lease. Call it before openraft sees the
    /// message.
    pub(super) async fn hold_votes(&self) {
        self.election.lock().hold_votes(Instant::now());
        drop(self.vote_lock.read().await);
    }

    /// Restarts the election timer after a message from the leader.
    pub(super) fn record_leader_contact(&self, leader: ReplicaId, round_trip: Duration) {
        *self.last_leader_contact.lock() = self.clock.now();
        let contact = Contact {
            leader,
            at: Instant::now(),
            round_trip,
        };
        if self.election.lock().follow(contact) {
            self.election_changed.notify_one();
        }
    }

    /// Responds to a pre-vote request. Terms are not compared: a candidate with an old term learns
    /// the current one from the rejection of its vote request.
    pub(super) async fn handle_pre_vote(
        &self,
        candidate: ReplicaId,
        request: VoteRequest<Types>,
        round_trip: Duration,
    ) -> Result<VoteResponse<Types>> {
        let core = self.core_state().await?;
        let outranks = (request.last_log_id, candidate) > (core.last, self.replica);
        let granted = request.last_log_id >= core.last
            && !(core.leads && self.has_recent_quorum_ack())
            && (self.election.lock()).allows_pre_vote(candidate, outranks, Instant::now());
        if granted {
            let until = Instant::now() + with_round_trips(PRE_VOTE_SUPPORT, round_trip);
            self.election.lock().support(candidate, until);
            self.postpone_campaign(round_trip);
        }
        Ok(VoteResponse::new(core.vote, core.last, granted))
    }

    /// Responds to a vote request.
    ///
    /// # Errors
    /// `unavailable` while a leader may be alive. The candidate repeats its request.
    pub(super) async fn handle_vote(
        &self,
        candidate: ReplicaId,
        request: RequestVote,
        round_trip: Duration,
    ) -> Result<VoteResponse<Types>> {
        let is_transfer = request.transfer;
        let admit = || {
            let is_withheld = self.leads() && self.has_recent_quorum_ack()
                || (self.election.lock()).withholds_vote(candidate, Instant::now());
            if is_withheld && !is_transfer {
                return Err(Error::unavailable(format!(
                    "replica {} does not vote while its leader may be alive",
                    self.replica
                )));
            }
            self.election.lock().forget_leader();
            self.support_candidate(candidate, round_trip);
            Ok(())
        };
        // A repeated request keeps this replica from campaigning while the first one is syncing.
        admit()?;
        let _voting = self.vote_lock.write().await;
        // openraft skips its own check for a live leader, whose timeout is fixed, if the request
        // names the vote that it holds. Should that vote change first, it rejects the request.
        let request = VoteRequest {
            leadership_transfer_from: Some(self.core_state().await?.vote),
            ..request.into()
        };
        admit()?;
        let response = self.raft.vote(request).await;
        let response = response.map_err(|e| error::fatal(&e.unwrap_fatal()))?;
        if response.vote_granted {
            self.support_candidate(candidate, round_trip);
        }
        Ok(response)
    }

    /// Gives a candidate an election timeout in which to win and to announce it.
    fn support_candidate(&self, candidate: ReplicaId, round_trip: Duration) {
        let until = Instant::now() + with_round_trips(ELECTION_TIMEOUT_MIN, round_trip);
        self.election.lock().support(candidate, until);
        self.postpone_campaign(round_trip);
    }

    /// Restarts the election timeout of a replica without a leader.
    pub(super) fn postpone_campaign(&self, round_trip: Duration) {
        let at = Instant::now() + with_round_trips(self.election_timeout(), round_trip);
        self.election.lock().set_campaign_at(at);
    }

    /// Returns a random election timeout.
    fn election_timeout(&self) -> Duration {
        let range = ELECTION_TIMEOUT_MAX - ELECTION_TIMEOUT_MIN;
        let range = u64::try_from(range.as_nanos()).unwrap_or(u64::MAX);
        ELECTION_TIMEOUT_MIN + Duration::from_nanos(self.rng.u64() % range.max(1))
    }

    /// Asks the core, not its metrics: a core that is syncing a vote must not campaign or support
    /// a candidate until it has finished.
    async fn core_state(&self) -> Result<CoreState> {
        let id = self.replica.0;
        let state = self.raft.with_raft_state(move |state| {
            let members = &state.membership_state;
            let has_vote = |members: &StoredMembership| members.voter_ids().any(|it| it == id);
            CoreState {
                vote: *state.vote_ref(),
                last: state.log_ids.last().copied(),
                leads: state.server_state == ServerState::Leader,
                members: members.effective().clone(),
                is_voter: has_vote(members.effective()) || has_vote(members.committed()),
            }
        });
        state.await.map_err(|e| error::fatal(&e))
    }
}

/// Returns whether the replicas include a majority of each set of voters.
pub(super) fn is_quorum(members: &StoredMembership, replicas: &BTreeSet<u64>) -> bool {
    let mut sets = members.get_joint_config().iter();
    sets.all(|set| 2 * set.intersection(replicas).count() > set.len())
}
