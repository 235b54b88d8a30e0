//! CheckQuorum: a leader that reaches no quorum stops sending heartbeats and entries. Called by the
//! timer task.
//!
//! Followers reject votes while they hear their leader. A leader that sends but cannot receive, or
//! that reaches only a minority, would thus prevent the election of a successor.
//!
//! Unlike in etcd, the leader keeps its role and its term. If the fault ends before a majority has
//! given it up, it continues without an election. Safety does not depend on any of this: reads and
//! writes need a quorum's acknowledgement anyway.

use crate::group::election::{SILENT_AFTER, is_quorum};
use crate::group::leadership::quorum_ack_age;
use crate::group::replica::RaftGroup;
use crate::types::Types;
use dfs_core::limits::with_round_trips;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use openraft::RaftMetrics;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::Instant;

/// The voters are probed once no quorum has acknowledged the leader for this long, plus some round
/// trips. It exceeds the heartbeat interval of an idle group.
const UNCONFIRMED_AFTER: Duration = Duration::from_millis(200);
/// A leader without a quorum still sends a heartbeat after each pause of this length, from whose
/// response it can learn of a successor. An election fits into the pause.
const PAUSE_MAX: Duration = Duration::from_secs(2);

impl RaftGroup {
    /// Returns for how long no quorum has acknowledged this leader, while it was awake.
    pub(super) fn unconfirmed_for(&self, metrics: &RaftMetrics<Types>) -> Duration {
        if self.quiescence.is_quiesced() {
            return Duration::ZERO;
        }
        let age = quorum_ack_age(metrics).unwrap_or(Duration::MAX);
        age.min(self.active_since.lock().elapsed())
    }

    /// Waits until this leader may send its next heartbeat. If this is cancelled, the caller must stop
    /// withholding appends.
    pub(super) async fn check_quorum(&self) {
        let pause = {
            let current = self.metrics();
            let age = self.unconfirmed_for(&current);
            if age < UNCONFIRMED_AFTER || age < self.quorum_timeout(UNCONFIRMED_AFTER, &current) {
                return;
            }
            // Both the followers' wait and the election grow with the round trip.
            self.quorum_timeout(self.quorum_timeout(PAUSE_MAX, &current), &current)
        };
        let until = Instant::now() + pause;
        while Instant::now() < until && !self.reaches_quorum().await {
            self.network.withhold_appends(true);
        }
        self.network.withhold_appends(false);
    }

    /// Probes the nodes of the voters, not their replicas: a replica with a slow disk acknowledges
    /// nothing for seconds, and another leader would have to wait for it too.
    async fn reaches_quorum(&self) -> bool {
        let members = self.membership();
        let mut probes = FuturesUnordered::new();
        for (voter, node) in self.network.other_voters(&members) {
            let wait = with_round_trips(SILENT_AFTER, self.network.delay(node));
            let transport = &self.network.transport;
            probes.push(async move { (voter, transport.is_silent(node, wait).await) });
        }
        let mut reached = BTreeSet::from([self.replica.0]);
        while !is_quorum(&members, &reached) {
            match probes.next().await {
                Some((voter, is_silent)) => reached.extend((!is_silent).then_some(voter)),
                None => return false,
            }
        }
        true
    }
}
