//! Keeps a replica on a faulty node from leading. Set by `node`. It only delays campaigns and drops
//! messages, as a network may, so the safety of Raft does not depend on it.

use crate::group::replica::RaftGroup;
use crate::status::Eligibility;
use std::time::Duration;

/// How long a replica of last resort leaves the election to the others. Enough to notice a failed
/// leader and to elect another.
const LAST_RESORT_DELAY: Duration = Duration::from_secs(1);

impl RaftGroup {
    /// Sets whether this replica may lead. It does not transfer a leadership.
    pub fn set_eligibility(&self, eligibility: Eligibility) {
        if *self.eligibility.borrow() != eligibility {
            self.eligibility.send_replace(eligibility);
        }
        if self.is_suspended() {
            // Coalesced heartbeats would hide the suspension from the other replicas.
            self.wake();
        }
    }

    /// Returns whether this replica, which has no leader, may start a pre-vote round now.
    pub(super) fn may_campaign(&self) -> bool {
        let eligibility = *self.eligibility.borrow();
        match eligibility {
            Eligibility::Eligible => true,
            Eligibility::LastResort => self.since_leader_contact() >= LAST_RESORT_DELAY,
            Eligibility::Suspended => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::model::{Cluster, eventually};

    #[tokio::test(start_paused = true)]
    async fn a_suspended_leader_is_replaced_by_an_eligible_replica_or_else_a_last_resort() {
        for step in [1, 2] {
            let cluster = Cluster::start(3, 7).await;
            let first = cluster.leader().await;
            cluster.propose(first, "a").await.unwrap();
            tokio::time::sleep(Duration::from_secs(1)).await;
            let faulty = (first - 1 + step) % 3 + 1;
            let healthy = 6 - first - faulty;
            let leads = |id| cluster.group(id).is_leader();
            cluster
                .group(faulty)
                .set_eligibility(Eligibility::LastResort);
            cluster.group(first).set_eligibility(Eligibility::Suspended);
            assert!(cluster.group(first).read_barrier().await.is_err());
            eventually("the eligible replica leads", || leads(healthy)).await;
            cluster
                .group(first)
                .set_eligibility(Eligibility::LastResort);
            eventually("the first leader follows", || !leads(first)).await;
            cluster
                .group(healthy)
                .set_eligibility(Eligibility::Suspended);
            eventually("a last resort leads", || leads(first) || leads(faulty)).await;
        }
    }
}
