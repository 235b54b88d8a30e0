//! The instruments that all replicas of a node share. They have no label for the group, because a
//! node may have thousands.

use dfs_env::metrics::Latencies;
use dfs_proto::delegation::DelegationMode;
use dfs_shard::schema::delegations::DelegationEvent;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use std::time::Duration;

/// What the local replicas have done since the node started.
#[derive(Debug, Default)]
pub struct ReplicaMetrics {
    /// From the proposal of an entry until the leader has applied it.
    pub commits: Latencies,
    /// Entries that were proposed and returned an error.
    pub failed_proposals: Counter,
    /// The time to apply one batch of committed entries.
    pub applies: Latencies,
    pub applied_entries: Counter,
    /// Times that a local replica became leader.
    pub leaderships: Counter,
    pub snapshots_built: Counter,
    pub snapshot_bytes: Counter,
    pub snapshots_installed: Counter,
    /// Consistency checks that this node has led to a result.
    pub comparisons: Counter,
    /// Local replicas that were stopped because they differed from a majority.
    pub diverged: Counter,
    /// Reads of names, by `level` and by the `role` of the replica. Linearizable ones are not counted.
    pub reads: Family<[(&'static str, &'static str); 2], Counter>,
    /// Applied changes of delegations, by `mode` and `event`.
    pub delegations: Family<[(&'static str, &'static str); 2], Counter>,
}

impl ReplicaMetrics {
    pub(super) fn record_delegation(&self, mode: DelegationMode, event: DelegationEvent) {
        let mode = match mode {
            DelegationMode::Read => "read",
            DelegationMode::Write => "write",
        };
        let event = match event {
            DelegationEvent::Granted => "granted",
            DelegationEvent::Recalled => "recalled",
            DelegationEvent::Returned => "returned",
            DelegationEvent::Revoked => "revoked",
        };
        self.delegations
            .get_or_create(&[("mode", mode), ("event", event)])
            .inc();
    }

    pub(super) fn record_proposal(&self, took: Duration, is_applied: bool) {
        if is_applied {
            self.commits.observe(took);
        } else {
            self.failed_proposals.inc();
        }
    }

    pub(super) fn record_apply(&self, took: Duration, entries: usize) {
        self.applies.observe(took);
        self.applied_entries.inc_by(entries as u64);
    }
}
