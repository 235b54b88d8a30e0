//! Recovery of a shard that a corrupt log keeps closed, and what a node promises in a recovery.

use crate::cluster::discovery::RootViewWorker;
use crate::tests::disk::log_corruption::{corrupt_log, has, killed_after_a_put};
use crate::tests::{DIR, Stores, TestProcess, run};
use crate::txn::lifecycle::reconcile::ReconcileWorker;
use dfs_core::error::Result;
use dfs_core::types::{ChunkHash, ClusterIncarnation, GroupId, NodeId, ReplicaId};
use dfs_env::sim::SimDisk;
use dfs_net::{AdmissionError, Peer};
use dfs_proto::{RecoveryOutcome, RecoveryRequest};
use dfs_store::recovery_file::Ban;
use std::path::Path;

/// Starts a node whose shard may be closed, with the workers that a recovery relies on.
async fn start(disk: &SimDisk) -> TestProcess {
    let stores = Stores::open_with(disk, true).await.unwrap();
    let process = TestProcess::start_replicas(stores).await.unwrap();
    let node = &process.node;
    let runner = node.status.runner();
    let spawn = &*node.env.spawn;
    runner.spawn::<RootViewWorker>(spawn, &node.cluster);
    runner.spawn::<ReconcileWorker>(spawn, &node.coordinator);
    process
}

async fn recover(process: &TestProcess) -> Result<RecoveryOutcome> {
    let lost = Vec::new();
    let dry_run = false;
    let request = RecoveryRequest::Start { lost, dry_run };
    (process.while_alive(process.node.recovery.serve(request))).await
}

/// Returns a disk with `/kept`, and a corrupt log entry that would create `/last`.
fn with_corrupt_log() -> SimDisk {
    let (disk, _) = killed_after_a_put(5, false);
    // A later batch makes the entry one in the middle of the log.
    let disk = run(async {
        let process = TestProcess::start(&disk).await.unwrap();
        process.stop();
        disk.kill()
    });
    corrupt_log(&disk, "last last last");
    disk
}

#[test]
fn a_recovery_continues_after_a_power_loss_at_any_point() {
    for nth in 1.. {
        let disk = with_corrupt_log();
        let is_complete = run(async {
            let process = start(&disk).await;
            assert!(process.node.replicas.shard(GroupId::FIRST).is_err());
            disk.crash_at(disk.mutations() + nth);
            let is_complete = recover(&process).await.is_ok() && !disk.is_crashed();
            process.stop();
            is_complete
        });
        let disk = disk.crash();
        run(async {
            let process = start(&disk).await;
            let outcome = recover(&process).await.unwrap();
            assert!(outcome.is_open, "after a power loss at {nth}");
            assert!(has(&process, "/kept") && !has(&process, "/last"));
            let view = process.shard().machine.view().unwrap();
            let header = dfs_shard::read::header(&view).unwrap();
            assert_eq!(header.incarnation, outcome.incarnation);
            assert_eq!(dfs_shard::check::check(&view).unwrap().problems, [""; 0]);
            process.assert_no_failures();
            process.stop();
        });
        if is_complete {
            assert!(nth > 10, "the recovery wrote only {nth} times");
            break;
        }
    }
}

#[test]
fn every_chunk_counts_as_referenced_until_the_recovery_is_finished() {
    let disk = with_corrupt_log();
    run(async {
        let process = start(&disk).await;
        let is_referenced = async || {
            let repair = &process.node.repair;
            let hashes = vec![ChunkHash::of(b"forgotten").into()];
            let found = repair.check_chunks_referenced(GroupId::FIRST, hashes).await;
            found.unwrap() == [true]
        };
        recover(&process).await.unwrap();
        assert!(is_referenced().await);
        let finished = process.node.recovery.serve(RecoveryRequest::Finish).await;
        assert!(!finished.unwrap().is_open);
        assert!(!is_referenced().await);
        process.assert_no_failures();
        process.stop();
    });
}

#[test]
fn a_ban_and_a_replica_that_is_set_aside_outlast_a_power_loss() {
    let (disk, _) = killed_after_a_put(6, true);
    let group = GroupId::FIRST;
    let replica = ReplicaId(1);
    run(async {
        let process = start(&disk).await;
        let ban = Ban {
            incarnation: ClusterIncarnation(1),
            lost: [NodeId(2)].into(),
        };
        let replicas = &process.node.replicas;
        replicas.extend_ban(&ban).await.unwrap();
        replicas.set_aside(vec![(group, replica)]).await.unwrap();
        process.stop();
    });
    let disk = disk.crash();
    run(async {
        let process = start(&disk).await;
        let id = NodeId(2);
        let serial = 1;
        let admitted = process.node.cluster.admits(&Peer::Node { id, serial });
        assert_eq!(admitted, Err(AdmissionError::NodeLost));
        assert!(process.node.replicas.shard(group).is_err());
        process.node.replicas.remove(group, replica).await.unwrap();
        let saved = disk.contents(&Path::new(DIR).join("set-aside/group-1-replica-1"));
        assert!(saved.unwrap().windows(6).any(|part| part == b"needle"));
        process.stop();
    });
}
