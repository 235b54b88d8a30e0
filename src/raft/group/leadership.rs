//! Leadership: checking it, waiting for it and transferring it. Called by `node`.

use crate::error;
use crate::format::message::{Request, Response};
use crate::group::election::is_quorum;
use crate::group::replica::RaftGroup;
use crate::options::ELECTION_TIMEOUT_MAX;
use crate::types::{Types, Vote};
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits;
use dfs_core::types::{NodeId, ReplicaId};
use futures::future::{BoxFuture, join_all};
use openraft::async_runtime::WatchReceiver;
use openraft::metrics::{RaftServerMetrics, SerdeInstant};
use openraft::{Instant as _, RaftMetrics, ServerState};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// How often a waiting proposal checks whether it can still succeed.
const PROPOSAL_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A leader without a quorum acknowledgement for this long counts as partitioned. Several elections
/// fit into this time, so clients should look for the next leader instead of waiting.
const QUORUM_LOST_AFTER: Duration = Duration::from_millis(700);
/// Time limit for responses to a liveness probe.
const PROBE_TIMEOUT: Duration = Duration::from_millis(300);
/// A member that responded to the leader within this time, several heartbeats, counts as
/// responsive.
const RESPONSIVE_WITHIN: Duration = Duration::from_secs(1);

impl RaftGroup {
    /// Waits until a proposal in flight should be abandoned, because it timed out or this leader is
    /// partitioned. Returns the time waited.
    pub(crate) async fn wait_timeout_or_quorum_loss(&self) -> Duration {
        let started = self.clock.now();
        // A proposal may wait long behind large entries on a slow link, so count from the last
        // progress.
        let mut applied = None;
        let mut applied_at = started;
        loop {
            sleep(PROPOSAL_POLL_INTERVAL).await;
            let now = self.clock.now();
            let latest = self.applied();
            if applied.replace(latest).is_some_and(|index| index != latest) {
                applied_at = now;
            }
            let waited = now.saturating_sub(started);
            let is_late = now.saturating_sub(applied_at) >= limits::REQUEST_TIMEOUT;
            if is_late || self.is_quorum_ack_stale() && !self.probe_quorum().await {
                return waited;
            }
        }
    }

    /// Returns whether this replica is the leader but has had no recent quorum acknowledgement.
    /// Entries that it wrote in the meantime may still be committed, by it or by the next leader.
    fn is_quorum_ack_stale(&self) -> bool {
        let current = self.metrics();
        let age = quorum_ack_age(&current);
        current.state == ServerState::Leader
            && age.is_some_and(|age| age >= self.quorum_timeout(QUORUM_LOST_AFTER, &current))
    }

    /// Returns whether a quorum has acknowledged this leader recently enough for it to accept writes
    /// and to reject votes.
    pub(super) fn has_recent_quorum_ack(&self) -> bool {
        self.is_quorum_ack_recent(&self.metrics())
    }

    pub(super) fn is_quorum_ack_recent(&self, metrics: &RaftMetrics<Types>) -> bool {
        let limit = ELECTION_TIMEOUT_MAX;
        // The first comparison spares nearly all proposals the round-trip times.
        quorum_ack_age(metrics)
            .is_some_and(|age| age < limit || age < self.quorum_timeout(limit, metrics))
    }

    /// Extends a time limit for hearing from a quorum by the distance to the voters.
    pub(super) fn quorum_timeout(&self, limit: Duration, metrics: &RaftMetrics<Types>) -> Duration {
        let round_trip = self.network.quorum_delay(&metrics.membership_config);
        limits::with_round_trips(limit, round_trip)
    }

    /// Probes the voters and returns whether a quorum is reachable and has not moved to a higher
    /// vote. A follower does not acknowledge a new leader until it has synced its vote and its
    /// entries, which can take seconds on a slow disk; the probe needs no disk.
    async fn probe_quorum(&self) -> bool {
        let vote = self.metrics().vote;
        let members = self.membership();
        let voters = self.members().voters.into_iter();
        let probes = voters.map(|(replica, node)| self.probe_voter(vote, replica, node));
        let reachable: BTreeSet<u64> = join_all(probes).await.into_iter().flatten().collect();
        is_quorum(&members, &reachable)
    }

    /// Returns the voter's id if it responds and knows no vote higher than `vote`.
    async fn probe_voter(&self, vote: Vote, replica: ReplicaId, node: NodeId) -> Option<u64> {
        if replica != self.replica {
            let client = self.network.heartbeat_client(replica, node);
            let probe = client.call(Request::SnapshotOffer((&vote).into()), PROBE_TIMEOUT);
            match probe.await {
                Ok(Response::SnapshotOffer(theirs)) if Vote::from(theirs.vote) <= vote => {}
                _ => return None,
            }
        }
        Some(replica.0)
    }

    /// Returns whether this replica believes that it leads and a quorum has confirmed it.
    pub fn is_leader(&self) -> bool {
        !self.is_suspended() && is_confirmed_leader(&self.metrics())
    }

    /// Waits until this replica is the leader and accepts proposals, or the deadline passes.
    ///
    /// # Errors
    /// `redirect` if another replica leads at the deadline, otherwise `unavailable`.
    pub fn wait_leader(&self, deadline: Duration) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut metrics = self.raft.metrics();
            let wait = async {
                loop {
                    if is_confirmed_leader(&metrics.borrow_and_update()) {
                        return Ok(());
                    }
                    // The metrics change on every iteration of the core. Not watching them until
                    // elected avoids wakeups during a long wait.
                    if !self.leads() {
                        self.wait_role_change(false).await;
                    }
                    metrics.changed().await.map_err(|_| error::stopped())?;
                }
            };
            if let Ok(result) = timeout(deadline, wait).await {
                return result;
            }
            Err(match self.status().leader {
                Some(leader) if leader != self.replica => Error::new(
                    Code::Redirect,
                    format!("not the leader (replica {leader} is)"),
                ),
                _ => Error::unavailable(format!(
                    "group {} has no leader after {deadline:.1?}",
                    self.group
                )),
            })
        })
    }

    /// Returns this replica and the members that recently responded to it as leader. While
    /// quiesced, all members count, because the leader wakes as soon as one fails to confirm that
    /// it is quiesced too.
    pub fn responsive_replicas(&self) -> BTreeSet<ReplicaId> {
        let quiesced = self.quiescence.is_quiesced();
        let current = self.metrics();
        let mut responsive = BTreeSet::from([self.replica]);
        for (id, acked) in current.heartbeat.iter().flatten() {
            let host = current.membership_config.get_node(id);
            let round_trip = host.map_or(Duration::ZERO, |host| self.network.delay(*host));
            let within = limits::with_round_trips(RESPONSIVE_WITHIN, round_trip);
            if quiesced || acked.is_some_and(|at| at.elapsed() < within) {
                responsive.insert(ReplicaId(*id));
            }
        }
        responsive
    }

    /// Returns this replica's current term. A term has at most one leader.
    pub fn term(&self) -> u64 {
        self.metrics().current_term
    }

    /// Waits until this replica is not the leader in `term`.
    pub fn wait_leadership_lost(&self, term: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut server = self.raft.server_metrics();
            let leads = |server: &RaftServerMetrics<Types>| {
                server.state == ServerState::Leader && server.vote.leader_id.term == term
            };
            while leads(&server.borrow_and_update()) && server.changed().await.is_ok() {}
        })
    }

    /// Starts a leadership transfer to a voter and returns without waiting for it. Ignored if this
    /// replica is not the leader.
    ///
    /// # Errors
    /// `not_found` if there is no such voter, `unavailable` if the replica has stopped.
    pub(crate) async fn transfer_leader(&self, to: ReplicaId) -> Result<()> {
        if !(self.status().voters.iter()).any(|(replica, _)| *replica == to) {
            return Err(Error::not_found(format!(
                "replica {to} is not a voter of group {}",
                self.group
            )));
        }
        self.record_activity();
        self.network.thrifty.end_pauses();
        let triggered = self.raft.trigger().transfer_leader(to.0).await;
        triggered.map_err(|e| error::fatal(&e))
    }

    /// If this replica leads, transfers leadership to the voter with the most complete log and
    /// waits for a new leader. No further proposals are accepted here. If the transfer fails, the
    /// group holds an election after a timeout, which this replica may win again.
    ///
    /// # Errors
    /// `unavailable` if there is no other voter, or no other replica leads at the deadline.
    pub async fn step_down(&self, deadline: Duration) -> Result<()> {
        self.step_down_to(|_| true, deadline).await
    }

    /// Like [`Self::step_down`], choosing only among the voters that the predicate accepts.
    ///
    /// # Errors
    /// As `step_down`. If no voter is eligible, nothing changes.
    pub fn step_down_to(
        &self,
        is_eligible: impl Fn(ReplicaId) -> bool,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<()>> {
        let voters = self.members().voters.into_iter().map(|(id, _)| id);
        self.step_down_among(voters.filter(|id| is_eligible(*id)).collect(), deadline)
    }

    fn step_down_among(
        &self,
        eligible: Vec<ReplicaId>,
        deadline: Duration,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut metrics = self.raft.metrics();
            let target = {
                let current = metrics.borrow_watched();
                if current.state != ServerState::Leader {
                    return Ok(());
                }
                transfer_target(&current, &eligible)
            };
            let Some(target) = target else {
                return Err(Error::unavailable(format!(
                    "group {} has no other voter that could lead",
                    self.group
                )));
            };
            self.transfer_leader(target).await?;
            let other =
                |m: &RaftMetrics<Types>| m.current_leader.is_some_and(|id| id != self.replica.0);
            let wait = async {
                while !other(&metrics.borrow_and_update()) {
                    metrics.changed().await.map_err(|_| error::stopped())?;
                }
                Ok(())
            };
            timeout(deadline, wait).await.unwrap_or_else(|_| {
                Err(Error::unavailable(format!(
                    "replica {target} of group {} did not become the leader within {deadline:.1?}",
                    self.group
                )))
            })
        })
    }
}

/// Returns the age of the latest message of a leader that a quorum acknowledged; zero if the leader
/// is the only voter.
pub(super) fn quorum_ack_age(metrics: &RaftMetrics<Types>) -> Option<Duration> {
    if metrics.membership_config.voter_ids().eq([metrics.id]) {
        return Some(Duration::ZERO);
    }
    let acked = metrics.last_quorum_acked.map(SerdeInstant::into_inner);
    acked.map(|at| at.elapsed())
}

fn is_confirmed_leader(metrics: &RaftMetrics<Types>) -> bool {
    metrics.state == ServerState::Leader && metrics.last_quorum_acked.is_some()
}

/// Returns the eligible other voter with the highest match index. Ties go to the most recent
/// acknowledgement.
fn transfer_target(metrics: &RaftMetrics<Types>, eligible: &[ReplicaId]) -> Option<ReplicaId> {
    let matched = |id: &u64| {
        let of = metrics.replication.as_ref().and_then(|all| all.get(id));
        of.copied().flatten()
    };
    let last_ack = |id: &u64| {
        let of = metrics.heartbeat.as_ref().and_then(|all| all.get(id));
        of.copied().flatten().map(|at| *at)
    };
    (metrics.membership_config.voter_ids())
        .filter(|id| *id != metrics.id && eligible.contains(&ReplicaId(*id)))
        .max_by_key(|id| (matched(id), last_ack(id)))
        .map(ReplicaId)
}

#[cfg(test)]
mod tests {
    use crate::tests::model::{Cluster, eventually};
    use dfs_core::types::ReplicaId;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn stopped_replica_is_not_responsive() {
        let mut cluster = Cluster::start(3, 7).await;
        let leader = cluster.leader().await;
        let responsive = |cluster: &Cluster| cluster.group(leader).responsive_replicas();
        eventually("all replicas respond", || responsive(&cluster).len() == 3).await;
        let stopped = leader % 3 + 1;
        cluster.stop(stopped).await;
        tokio::time::sleep(Duration::from_secs(2)).await;
        let left = responsive(&cluster);
        assert_eq!(left.len(), 2);
        assert!(!left.contains(&ReplicaId(stopped)));
    }

    #[tokio::test(start_paused = true)]
    async fn all_members_of_a_quiesced_group_are_responsive() {
        let cluster = Cluster::start(3, 8).await;
        let leader = cluster.group(cluster.leader().await);
        leader.allow_quiesce();
        eventually("the leader quiesces", || {
            leader.quiesced_followers().is_some()
        })
        .await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        assert!(leader.quiesced_followers().is_some());
        assert_eq!(leader.responsive_replicas().len(), 3);
    }
}
