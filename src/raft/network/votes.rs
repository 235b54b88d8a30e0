//! The vote requests that a candidate is waiting for. Used by `ReplicaClient`.
//!
//! A voter responds only after syncing its vote. If the candidate timed out first and started a new
//! election, a slow disk would need another sync each time and no leader would
//! ever be elected. One election therefore lasts as long as needed, up to 20 s:
//! * The candidate repeats its vote request. A repeated vote is granted without another write. A
//!   voter that is still syncing finds the request when it finishes, before it checks its own
//!   expired election timer.
//! * The candidate sends no pre-vote to a voter that has not responded, so that the next election
//!   cannot supersede the response. Nothing is lost: a voter that could respond to one request
//!   responds to the other.

use crate::types::Types;
use dfs_core::error::Result;
use dfs_core::types::ReplicaId;
use openraft::raft::VoteRequest;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep_until};

/// A candidate that has not tried to campaign again for this many retry intervals has found a
/// leader or stopped. It tries after every election timeout.
const CAMPAIGN_EXPIRY_RETRIES: u32 = 8;

/// This replica's vote requests that have been neither granted nor rejected yet.
#[derive(Default)]
pub(crate) struct PendingVotes(Mutex<BTreeMap<ReplicaId, PendingRequest>>);

struct PendingRequest {
    term: u64,
    /// When the candidate last campaigned or tried to.
    campaigned_at: Instant,
}

impl PendingVotes {
    /// Registers a vote request. It is pending until the guard is dropped or another request to the
    /// same replica replaces it.
    pub(crate) fn begin(
        self: &Arc<Self>,
        voter: ReplicaId,
        request: &VoteRequest<Types>,
    ) -> PendingVote {
        let term = request.vote.leader_id.term;
        let campaigned_at = Instant::now();
        self.0.lock().insert(
            voter,
            PendingRequest {
                term,
                campaigned_at,
            },
        );
        PendingVote {
            votes: self.clone(),
            voter,
            term,
        }
    }

    /// Returns whether a replica gets no pre-vote request, because it has not yet responded to the
    /// vote request of the previous term.
    pub(crate) fn is_blocking_pre_vote(&self, voter: ReplicaId, next: &VoteRequest<Types>) -> bool {
        let next = next.vote.leader_id.term;
        let mut all = self.0.lock();
        let Some(pending) = all
            .get_mut(&voter)
            .filter(|pending| pending.term.saturating_add(1) == next)
        else {
            return false;
        };
        pending.campaigned_at = Instant::now();
        true
    }
}

/// Keeps one vote request pending until dropped.
pub(crate) struct PendingVote {
    votes: Arc<PendingVotes>,
    voter: ReplicaId,
    term: u64,
}

impl PendingVote {
    /// Sends the request at the interval `every` until it gets a response or the candidate stops
    /// campaigning.
    pub(crate) async fn retry<T, E, F>(&self, every: Duration, send: impl Fn() -> F) -> Result<T, E>
    where
        F: Future<Output = Result<T, E>>,
    {
        loop {
            let next = Instant::now() + every;
            let response = send().await;
            if response.is_ok() {
                return response;
            }
            sleep_until(next).await;
            if !self.is_campaigning(CAMPAIGN_EXPIRY_RETRIES * every) {
                return response;
            }
        }
    }

    fn is_campaigning(&self, within: Duration) -> bool {
        let all = self.votes.0.lock();
        let pending = all
            .get(&self.voter)
            .filter(|pending| pending.term == self.term);
        pending.is_some_and(|pending| pending.campaigned_at.elapsed() < within)
    }
}

impl Drop for PendingVote {
    fn drop(&mut self) {
        let mut all = self.votes.0.lock();
        if (all.get(&self.voter)).is_some_and(|pending| pending.term == self.term) {
            all.remove(&self.voter);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::model::Cluster;
    use crate::types;
    use tokio::time::sleep;

    /// The old leader is gone, and the only other voter has a slow disk.
    #[tokio::test(start_paused = true)]
    async fn vote_delayed_by_a_slow_disk_still_counts() {
        for sync in [400, 2_000] {
            let cluster = Cluster::start(3, 140).await;
            let old = cluster.leader().await;
            cluster.propose(old, "a").await.unwrap();
            cluster.wait_converged(&[1, 2, 3], 1).await;
            let term = cluster.group(old).term();
            // The higher id wins if both campaign at once.
            let others = [old % 3 + 1, (old + 1) % 3 + 1];
            let quick = others[0].max(others[1]);
            let slow = others[0].min(others[1]);
            let sync = Duration::from_millis(sync);
            cluster.replicas[&slow].log.set_sync_latency(sync);
            cluster.network.isolate(old);
            let campaigned_at = Instant::now();
            assert_eq!(cluster.leader().await, quick, "{sync:?}");
            assert_eq!(cluster.group(quick).term(), term + 1, "{sync:?}");
            // Three syncs: the vote, the committed vote, and the new leader's first entry.
            assert!(
                campaigned_at.elapsed() < 4 * sync,
                "{:?}",
                campaigned_at.elapsed()
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn vote_request_is_retried_while_the_candidate_campaigns() {
        const EVERY: Duration = Duration::from_millis(100);
        let in_term = |term| VoteRequest::<Types>::new(types::vote(term, 1, false), None);
        let votes = Arc::<PendingVotes>::default();
        let open = votes.begin(ReplicaId(2), &in_term(7));
        let began = Instant::now();
        let unanswered = open.retry(EVERY, || async { Err::<(), _>("no response") });
        let again = async {
            sleep(3 * EVERY).await;
            assert!(!votes.is_blocking_pre_vote(ReplicaId(3), &in_term(8)));
            assert!(votes.is_blocking_pre_vote(ReplicaId(2), &in_term(8)));
        };
        let (given_up, ()) = tokio::join!(unanswered, again);
        assert_eq!(given_up, Err("no response"));
        assert_eq!(began.elapsed(), (3 + CAMPAIGN_EXPIRY_RETRIES) * EVERY);
        drop(open);
        assert!(!votes.is_blocking_pre_vote(ReplicaId(2), &in_term(8)));
    }
}
