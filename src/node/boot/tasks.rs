//! Starts all background workers of a node. Each derives its work from the current state, so a
//! restart loses nothing.
//!
//! The outcome of a simulation seed depends on the order in which the workers are spawned.

use crate::auth::audit::log::AuditWorker;
use crate::auth::ca::IdentityWorker;
use crate::auth::unfinished_joins::UnfinishedJoinWorker;
use crate::cluster::discovery::RootViewWorker;
use crate::cluster::faults::links::LinkWorker;
use crate::cluster::faults::probe::ProbeWorker;
use crate::cluster::faults::reachability::ReachabilityWorker;
use crate::meta::locks::wait::LockWaiterWorker;
use crate::meta::maintenance::MaintenanceWorker;
use crate::node::Node;
use crate::placement::autosplit::AutosplitWorker;
use crate::placement::balancer::BalanceWorker;
use crate::placement::disk_pressure::RaftSnapshotSpaceWorker;
use crate::placement::epochs::EpochWorker;
use crate::placement::faults::{FaultWorker, StepDownWorker};
use crate::placement::membership::{MembershipWorker, StaleReplicaWorker};
use crate::repair::backfill::BackfillWorker;
use crate::repair::disks::{DiskCheckWorker, DiskDrainWorker};
use crate::repair::gc::GcWorker;
use crate::repair::log::LogRepairWorker;
use crate::repair::records::RecordRepairWorker;
use crate::repair::scrub::ScrubWorker;
use crate::replica::disk::flush::{CompactionWorker, FlushWorker};
use crate::replica::disk::reclaim::ReclaimWorker;
use crate::replica::disk::space::FreeSpaceWorker;
use crate::replica::lifecycle::new_shard::SplitReplicaWorker;
use crate::replica::network::quiesce::CoalescedHeartbeatWorker;
use crate::status::heartbeat::{DiscoveryWorker, HeartbeatWorker};
use crate::status::lost_files::LostFilesWorker;
use crate::status::monitor::MonitorWorker;
use crate::storage::KeyspaceGcWorker;
use crate::txn::reconcile::ReconcileWorker;
use crate::txn::recovery::RecoveryWorker;
use std::sync::Arc;

/// Starts all background workers.
pub(crate) fn start(node: &Arc<Node>) {
    let (runner, spawn) = (node.status.runner(), &*node.env.spawn);
    runner.spawn(spawn, FlushWorker::new(node.replicas.clone()));
    runner.spawn(spawn, CompactionWorker(node.replicas.clone()));
    runner.spawn(spawn, MaintenanceWorker::new(node.meta.clone()));
    runner.spawn(spawn, RecoveryWorker::new(node.coordinator.clone()));
    // Runs on Raft's runtime, because a late coalesced heartbeat would wake quiesced groups.
    runner.spawn(
        &*node.replicas.raft_env().spawn,
        CoalescedHeartbeatWorker(node.replicas.clone()),
    );
    runner.spawn(spawn, SplitReplicaWorker(node.replicas.clone()));
    runner.spawn(spawn, ReconcileWorker::new(node.coordinator.clone()));
    runner.spawn(spawn, LogRepairWorker::new(node.repair.clone()));
    runner.spawn_pair(
        spawn,
        HeartbeatWorker::new(node.status.clone()),
        DiscoveryWorker::new(node.status.clone()),
    );
    runner.spawn(spawn, ProbeWorker::new(node.cluster.clone()));
    runner.spawn(spawn, RootViewWorker::new(node.cluster.clone()));
    runner.spawn(spawn, EpochWorker::new(node.placement.clone()));
    runner.spawn_pair(
        spawn,
        MembershipWorker::new(node.placement.clone()),
        StaleReplicaWorker::new(node.placement.clone()),
    );
    runner.spawn(spawn, IdentityWorker::new(node.auth.clone()));
    runner.spawn(spawn, BackfillWorker::new(node.repair.clone()));
    runner.spawn(spawn, ScrubWorker::new(node.repair.clone()));
    runner.spawn(spawn, RecordRepairWorker::new(node.repair.clone()));
    runner.spawn(spawn, AutosplitWorker::new(node.placement.clone()));
    runner.spawn(spawn, BalanceWorker::new(node.placement.clone()));
    runner.spawn_pair(
        spawn,
        FaultWorker::new(node.placement.clone()),
        StepDownWorker::new(node.placement.clone()),
    );
    runner.spawn(spawn, RaftSnapshotSpaceWorker::new(node.placement.clone()));
    runner.spawn(spawn, LinkWorker::new(node.cluster.clone()));
    runner.spawn(spawn, FreeSpaceWorker::new(node.replicas.clone()));
    runner.spawn(spawn, KeyspaceGcWorker::new(node.storage.clone()));
    runner.spawn(spawn, GcWorker::new(node.repair.clone()));
    runner.spawn(spawn, ReclaimWorker::new(node.replicas.clone()));
    runner.spawn(spawn, ReachabilityWorker::new(node.cluster.clone()));
    runner.spawn(spawn, UnfinishedJoinWorker::new(node.auth.clone()));
    runner.spawn(spawn, AuditWorker::new(node.auth.audit().clone()));
    runner.spawn(spawn, LockWaiterWorker(node.meta.clone()));
    runner.spawn(spawn, MonitorWorker::new(node.status.clone()));
    runner.spawn(spawn, LostFilesWorker::new(node.status.clone()));
    if node.storage.chunk_store().has_chunk_dirs() {
        runner.spawn(spawn, DiskCheckWorker::new(node.repair.clone()));
        runner.spawn(spawn, DiskDrainWorker::new(node.repair.clone()));
    }
}
