//! Names the metrics of the Raft replicas and of their log.

use crate::replica::manager::Replicas;
use crate::replica::metrics::ReplicaMetrics;
use dfs_core::types::NodeId;
use dfs_env::metrics::RegisterValues;
use dfs_store::wal::Wal;
use prometheus_client::registry::Registry;
use std::collections::BTreeMap;

/// Only this many groups, the oldest, have a series of their own.
const GROUP_SERIES_MAX: usize = 32;

pub(super) fn register(registry: &mut Registry, replicas: &Replicas, wal: &Wal) {
    register_activity(registry, replicas.metrics());
    register_groups(registry, replicas);
    register_log(registry, wal);
}

fn register_activity(registry: &mut Registry, metrics: &ReplicaMetrics) {
    let help = "Time from the proposal of an entry until its leader has applied it";
    registry.register("dfs_raft_commit_seconds", help, metrics.commits.clone());
    let help = "Time to apply a batch of committed entries";
    registry.register("dfs_raft_apply_seconds", help, metrics.applies.clone());
    let help = "Reads of names that were served at a level other than linearizable";
    registry.register("dfs_replica_reads", help, metrics.reads.clone());
    let help = "Grants, recalls, returns and revocations that the local replicas have applied";
    registry.register("dfs_delegation_events", help, metrics.delegations.clone());
    let counters = [
        (
            "dfs_raft_proposals_failed",
            "Entries that were proposed and returned an error",
            &metrics.failed_proposals,
        ),
        (
            "dfs_raft_applied_entries",
            "Entries that the replicas of this node have applied",
            &metrics.applied_entries,
        ),
        (
            "dfs_raft_leader_changes",
            "Times that a replica of this node became leader",
            &metrics.leaderships,
        ),
        (
            "dfs_raft_snapshots_built",
            "Raft snapshots built for other replicas",
            &metrics.snapshots_built,
        ),
        (
            "dfs_raft_snapshot_bytes",
            "Size of the Raft snapshots built",
            &metrics.snapshot_bytes,
        ),
        (
            "dfs_raft_snapshots_installed",
            "Raft snapshots received and installed",
            &metrics.snapshots_installed,
        ),
        (
            "dfs_raft_consistency_checks",
            "Comparisons of a group's replicas that this node has led to a result",
            &metrics.comparisons,
        ),
        (
            "dfs_raft_replicas_diverged",
            "Replicas of this node that were stopped because they differed from a majority",
            &metrics.diverged,
        ),
    ];
    for (name, help, counter) in counters {
        registry.counter(name, help, counter.get());
    }
}

fn register_groups(registry: &mut Registry, replicas: &Replicas) {
    let running = replicas.all();
    let mut leaders = 0;
    let mut leaderless = 0;
    let mut entries = 0;
    let mut lags = BTreeMap::<NodeId, u64>::new();
    for raft in running.iter().map(|(_, replica)| replica.raft()) {
        let status = raft.status();
        leaders += u64::from(status.leader == Some(status.replica));
        leaderless += u64::from(status.leader.is_none());
        entries += raft.log_entries();
        let progress = raft.progress().unwrap_or_default();
        for (replica, node) in status.voters.iter().chain(&status.learners) {
            let matched = progress.get(replica).copied();
            if let Some(matched) = matched.filter(|_| *replica != status.replica) {
                let lag = lags.entry(*node).or_default();
                *lag = status.last.saturating_sub(matched.0).max(*lag);
            }
        }
    }
    let help = "Running replicas on this node";
    registry.gauge("dfs_raft_replicas", help, running.len() as u64);
    registry.gauge("dfs_raft_leaders", "Groups that this node leads", leaders);
    let help = "Replicas on this node that know no leader";
    registry.gauge("dfs_raft_replicas_leaderless", help, leaderless);
    let help = "Entries in the log that are not purged yet";
    registry.gauge("dfs_wal_entries", help, entries);
    let lags = (lags.into_iter()).map(|(node, lag)| ([("follower", node.to_string())], lag));
    let help = "Most entries that a node lacks, in any group that this node leads";
    registry.gauges("dfs_raft_follower_lag_entries", help, lags);
    let oldest = running.iter().take(GROUP_SERIES_MAX);
    let applied = oldest.map(|(id, it)| ([("group", id.to_string())], it.raft().applied()));
    let help = "Index of the newest applied entry";
    registry.gauges("dfs_raft_applied_index", help, applied);
}

fn register_log(registry: &mut Registry, wal: &Wal) {
    let metrics = wal.metrics();
    let help = "Time to write and sync a batch of the log";
    registry.register("dfs_wal_sync_seconds", help, metrics.syncs.clone());
    let written = metrics.written_bytes.get();
    registry.counter(
        "dfs_wal_written_bytes",
        "Bytes appended to the log",
        written,
    );
    let bytes = wal.segments().iter().map(|segment| segment.bytes).sum();
    registry.gauge("dfs_wal_bytes", "Size of the log on disk", bytes);
    let lookups = [
        ("hit", &metrics.cache_hits),
        ("miss", &metrics.cache_misses),
    ];
    let lookups = lookups.map(|(result, count)| ([("result", result.to_owned())], count.get()));
    let help = "Entries of the log that were read from memory (hit) or from disk (miss)";
    registry.counters("dfs_wal_cache_lookups", help, lookups);
}
