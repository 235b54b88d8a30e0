//! Starts all background workers of a node. Each derives its work from the current state, so a
//! restart loses nothing.
//!
//! The outcome of a simulation seed depends on the order in which the workers are spawned.

use crate::auth::audit::log::AuditWorker;
use crate::auth::ca::IdentityWorker;
use crate::auth::rotation::worker::RotationWorker;
use crate::auth::unfinished_joins::UnfinishedJoinWorker;
use crate::cluster::discovery::RootViewWorker;
use crate::cluster::faults::links::LinkWorker;
use crate::cluster::faults::probe::ProbeWorker;
use crate::cluster::faults::reachability::ReachabilityWorker;
use crate::cluster::quotas::{HistoryWorker, OwnerCountWorker, UsageWorker};
use crate::meta::buckets::{BucketMonitor, BucketWorker};
use crate::meta::locks::wait::LockWaiterWorker;
use crate::meta::maintenance::MaintenanceWorker;
use crate::node::Node;
use crate::placement::autosplit::AutosplitWorker;
use crate::placement::balancer::BalanceWorker;
use crate::placement::disk_pressure::RaftSnapshotSpaceWorker;
use crate::placement::epochs::EpochWorker;
use crate::placement::faults::{FaultWorker, StepDownWorker};
use crate::placement::membership::{MembershipWorker, StaleReplicaWorker};
use crate::placement::redundancies::RedundancyWorker;
use crate::repair::backfill::BackfillWorker;
use crate::repair::consistency::ConsistencyWorker;
use crate::repair::disks::{AdoptionWorker, DiskCheckWorker, DiskDrainWorker};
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
use crate::status::snapshots::SnapshotVitalsWorker;
use crate::storage::KeyspaceGcWorker;
use crate::txn::lifecycle::reconcile::ReconcileWorker;
use crate::txn::recovery::RecoveryWorker;
use crate::txn::snapshots::worker::SnapshotWorker;
use std::sync::Arc;

/// Starts all background workers.
pub(crate) fn start(node: &Arc<Node>) {
    let runner = node.status.runner();
    let spawn = &*node.env.spawn;
    runner.spawn::<FlushWorker>(spawn, &node.replicas);
    runner.spawn::<CompactionWorker>(spawn, &node.replicas);
    runner.spawn::<MaintenanceWorker>(spawn, &node.meta);
    runner.spawn::<RecoveryWorker>(spawn, &node.coordinator);
    // Runs on Raft's runtime, because a late coalesced heartbeat would wake quiesced groups.
    runner.spawn::<CoalescedHeartbeatWorker>(&*node.replicas.raft_env().spawn, &node.replicas);
    runner.spawn::<SplitReplicaWorker>(spawn, &node.replicas);
    runner.spawn::<ReconcileWorker>(spawn, &node.coordinator);
    runner.spawn::<LogRepairWorker>(spawn, &node.repair);
    runner.spawn::<HeartbeatWorker>(spawn, &node.status);
    runner.spawn::<DiscoveryWorker>(spawn, &node.status);
    runner.spawn::<ProbeWorker>(spawn, &node.cluster);
    runner.spawn::<RootViewWorker>(spawn, &node.cluster);
    runner.spawn::<EpochWorker>(spawn, &node.placement);
    runner.spawn::<RedundancyWorker>(spawn, &node.placement);
    runner.spawn::<MembershipWorker>(spawn, &node.placement);
    runner.spawn::<StaleReplicaWorker>(spawn, &node.placement);
    runner.spawn::<IdentityWorker>(spawn, &node.auth);
    runner.spawn::<BackfillWorker>(spawn, &node.repair);
    runner.spawn::<ScrubWorker>(spawn, &node.repair);
    runner.spawn::<RecordRepairWorker>(spawn, &node.repair);
    runner.spawn::<AutosplitWorker>(spawn, &node.placement);
    runner.spawn::<BalanceWorker>(spawn, &node.placement);
    runner.spawn::<FaultWorker>(spawn, &node.placement);
    runner.spawn::<StepDownWorker>(spawn, &node.placement);
    runner.spawn::<RaftSnapshotSpaceWorker>(spawn, &node.placement);
    runner.spawn::<LinkWorker>(spawn, &node.cluster);
    runner.spawn::<FreeSpaceWorker>(spawn, &node.replicas);
    runner.spawn::<KeyspaceGcWorker>(spawn, &node.storage);
    runner.spawn::<GcWorker>(spawn, &node.repair);
    runner.spawn::<ReclaimWorker>(spawn, &node.replicas);
    runner.spawn::<ReachabilityWorker>(spawn, &node.cluster);
    runner.spawn::<UnfinishedJoinWorker>(spawn, &node.auth);
    runner.spawn::<AuditWorker>(spawn, node.auth.audit());
    runner.spawn::<LockWaiterWorker>(spawn, &node.meta);
    runner.spawn::<MonitorWorker>(spawn, &node.status);
    runner.spawn::<LostFilesWorker>(spawn, &node.status);
    runner.spawn::<SnapshotVitalsWorker>(spawn, &node.status);
    runner.spawn::<SnapshotWorker>(spawn, &node.coordinator);
    runner.spawn::<UsageWorker>(spawn, &node.cluster);
    runner.spawn::<OwnerCountWorker>(spawn, &node.cluster);
    runner.spawn::<HistoryWorker>(spawn, &node.cluster);
    runner.spawn::<RotationWorker>(spawn, &node.auth);
    let buckets = Arc::new(BucketMonitor {
        meta: node.meta.clone(),
        status: node.status.clone(),
    });
    runner.spawn::<BucketWorker>(spawn, &buckets);
    runner.spawn::<DiskCheckWorker>(spawn, &node.repair);
    runner.spawn::<DiskDrainWorker>(spawn, &node.repair);
    runner.spawn::<AdoptionWorker>(spawn, &node.repair);
    runner.spawn::<ConsistencyWorker>(spawn, &node.repair);
}
