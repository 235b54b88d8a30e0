//! The life of snapshots on a node with all its workers. Ann is an administrator.

use crate::node::Node;
use crate::tests::support::ops::{embedded, mutation, purge, rename};
use crate::tests::support::user::{User, eventually};
use crate::tests::{CHUNK_BYTES, bob, run, sample};
use dfs_core::error::{Code, Invalid, Reason, Result};
use dfs_core::limits::{RELEASE_DELAY_MS, TEMPORARY_SNAPSHOT_TTL_MS, USER_HOME_SHARDS_MAX};
use dfs_core::types::Precondition::Absent;
use dfs_core::types::{
    Ack, ChunkHash, ClusterIncarnation, GroupId, Replacement, SessionSlot, ShardTime,
    SnapshotOrigin, TxnId,
};
use dfs_proto::{
    AttrChanges, ClientRequest, ClientResponse, DirSnapshots, Effect, ObjectOp, ObjectStep, Op,
    OpOutput, Removal, SnapshotStep,
};
use dfs_shard::schema::snapshot_home::{SnapshotFreeze, SnapshotTask};
use dfs_shard::schema::steps::{Decision, Prepare, TxnOutput, TxnStep};
use dfs_shard::state::snapshots;
use dfs_shard::testing::{
    self, create_snapshot, mkdir, mkdir_all, path, put, remove, remove_snapshot, set_attrs,
    snapshot_op,
};
use dfs_store::recovery_file::Ban;
use std::cell::Cell;
use std::time::Duration;

async fn start(shards: &[&str]) -> User {
    let mut ann = User::start(1).await;
    for root in shards {
        ann.change(mkdir_all(root)).await;
        ann.split(root).await;
    }
    ann
}

/// Runs an operation, and follows the redirect to the home shard that it may create.
async fn change_at_home(user: &mut User, op: Op) -> Result<OpOutput> {
    match user.try_change(op.clone()).await {
        Err(error) if error.is(Reason::WrongShard) => user.try_change(op).await,
        result => result,
    }
}

async fn listing(user: &User, dir: &str) -> DirSnapshots {
    match user
        .call(ClientRequest::Snapshots { path: path(dir) })
        .await
    {
        Ok(ClientResponse::Snapshots(listing)) => listing,
        other => panic!("{other:?}"),
    }
}

fn row_count(user: &User, shard: GroupId) -> usize {
    let shard = user.process.node.replicas.shard(shard).unwrap();
    snapshots::rows(&shard.machine.view().unwrap())
        .unwrap()
        .len()
}

/// Advances the time of all shards, without the cost of simulating it.
async fn skip_time(user: &User, ms: u64) {
    for shard in user.process.node.replicas.shards() {
        let proposer = &shard.proposer;
        proposer.start_clock(proposer.leadership(), proposer.time().plus_ms(ms));
        proposer.barrier().await.unwrap();
    }
}

/// Puts an intent on a new name, for a coordinator that never responds. `None`: it was rejected.
async fn lock_name(node: &Node, at: &str) -> Option<(GroupId, TxnId)> {
    let step = TxnStep::Prepare(Box::new(Prepare {
        coordinator: GroupId(99),
        user: testing::admin(),
        atomic: true,
        pinned_at: None,
        ops: vec![(mkdir(at), None)],
        not_empty: Default::default(),
        tokens: Vec::new(),
        piece: None,
    }));
    let shard = node.replicas.shard_of(&path(at)).ok()?.id;
    match node.coordinator.execute_txn_step(shard, step).await {
        Ok(Ok(TxnOutput::Prepared { participant, .. })) => Some((shard, participant?.txn)),
        _ => None,
    }
}

async fn unlock_name(node: &Node, locked: Option<(GroupId, TxnId)>) {
    if let Some((shard, txn)) = locked {
        let step = TxnStep::Finish {
            txn,
            decision: Decision::Abort,
        };
        node.coordinator
            .execute_txn_step(shard, step)
            .await
            .unwrap()
            .unwrap();
    }
}

#[test]
fn nested_snapshots_cover_all_their_shards_until_they_are_removed() {
    run(async {
        let mut ann = start(&["/h/a", "/h/a/b"]).await;
        let deepest = ann.shard_of(&path("/h/a/b"));
        ann.change(put("/h/a/b/f", "four", Absent)).await;
        ann.change(put("/h/g", "1", Absent)).await;
        for (dir, entries) in [("/h", 4), ("/", 5)] {
            let output = change_at_home(&mut ann, create_snapshot(dir, "s"))
                .await
                .unwrap();
            let attrs = listing(&ann, dir).await.snapshots[0].attrs;
            assert_eq!(output.effect, Effect::Snapshot(attrs));
            assert_eq!((attrs.entries, attrs.bytes), (entries, 5));
        }
        let request = ann.next_request(vec![create_snapshot("/h", "t")]);
        assert_eq!(
            ann.mutate(&request, &[]).await,
            ann.mutate(&request, &[]).await
        );
        ann.gc_now().await;
        assert_eq!(row_count(&ann, deepest), 3);
        ann.change(remove_snapshot("/h", "s")).await;
        ann.gc_now().await;
        assert_eq!(row_count(&ann, deepest), 2);
        ann.change(remove_snapshot("/", "s")).await;
        eventually(310, async || row_count(&ann, deepest) == 1).await;

        ann.change(remove_snapshot("/h", "t")).await;
        let node = &ann.process.node;
        let ban = Ban {
            incarnation: ClusterIncarnation(9),
            ..Ban::default()
        };
        node.replicas.extend_ban(&ban).await.unwrap();
        node.coordinator
            .clean_up_snapshots(&node.replicas.shard(deepest).unwrap())
            .await
            .unwrap();
        assert_eq!(
            row_count(&ann, deepest),
            1,
            "a row was dropped during a recovery"
        );
        ann.stop();
    });
}

#[test]
fn a_user_gets_home_shards_only_for_own_directories_and_up_to_a_limit() {
    run(async {
        let mut user = start(&[]).await;
        user.change(mkdir("/open")).await;
        user.change(set_attrs("/open", AttrChanges::mode(0o777)))
            .await;
        user.caller = bob();
        let denied = user.try_change(create_snapshot("/open", "s")).await;
        assert!(denied.unwrap_err().is(Reason::OnlyOwnerSnapshots));
        let batch = user.next_request(vec![mkdir("/open/d"), create_snapshot("/open/d", "s")]);
        assert!(
            user.mutate(&batch, &[])
                .await
                .unwrap_err()
                .is(Reason::Invalid(Invalid::Snapshot))
        );
        assert_eq!(user.process.node.replicas.shards().len(), 1);
        let max = USER_HOME_SHARDS_MAX;
        for number in 0..=max {
            let dir = format!("/open/{number}");
            user.change(mkdir(&dir)).await;
            let error = change_at_home(&mut user, create_snapshot(&dir, "s"))
                .await
                .err();
            assert_eq!(
                error.map(|it| it.reason),
                (number == max).then_some(Some(Reason::TooManyHomeShards { max }))
            );
        }
        user.stop();
    });
}

#[test]
fn a_home_shard_can_be_renamed_but_not_removed_replaced_or_merged() {
    run(async {
        let mut ann = start(&["/top/mid", "/top/mid/h", "/other"]).await;
        let home = "/top/mid/h";
        ann.change(mkdir("/other/d")).await;
        ann.change(create_snapshot(home, "s")).await;
        for op in [
            purge("/top"),
            remove("/top/mid", Removal::Tree),
            remove(home, Removal::EmptyDir),
            testing::rename("/other/d", home, Replacement::Posix),
            ObjectOp::new(&path(home), &path(home), ObjectStep::DeleteBucket).into(),
        ] {
            let error = ann.try_change(op.clone()).await.unwrap_err();
            assert!(error.is(Reason::HasSnapshots), "{op:?}: {error}");
        }
        let mut batch = ann.next_request(vec![mkdir("/other/e"), purge("/top")]);
        batch.atomic = true;
        assert_eq!(
            ann.mutate(&batch, &[]).await.unwrap()[1],
            Err(Reason::HasSnapshots.into())
        );
        let merged = ann
            .process
            .node
            .coordinator
            .merge_shard(path(home), ann.caller.uid)
            .await;
        assert_eq!(merged.unwrap_err().code, Code::Conflict);

        ann.change(rename(home, "/other/h")).await;
        ann.change(purge("/top")).await;
        ann.change(remove_snapshot("/other/h", "s")).await;
        ann.change(purge("/other")).await;
        ann.stop();
    });
}

#[test]
fn a_purged_shard_keeps_only_what_a_snapshot_needs_and_is_destroyed_after_it() {
    run(async {
        let mut ann = start(&["/h", "/h/a", "/out"]).await;
        let node = ann.process.node.clone();
        let shards = ["/out", "/h/a"].map(|root| ann.shard_of(&path(root)));
        let old = sample(1, 2 * CHUNK_BYTES);
        let new = sample(2, 2 * CHUNK_BYTES);
        ann.change(embedded("/h/a/old", &old)).await;
        ann.change(create_snapshot("/h", "s")).await;
        ann.change(embedded("/h/a/new", &new)).await;
        // The shard of `/out` has no snapshot row, but must stay for its child.
        ann.change(rename("/h/a", "/out/a")).await;
        ann.change(purge("/out")).await;
        let chunk = ChunkHash::of(&new[..CHUNK_BYTES]);
        let is_freed = async || {
            skip_time(&ann, RELEASE_DELAY_MS).await;
            tokio::time::sleep(Duration::from_secs(10)).await;
            ann.gc_now().await;
            node.storage
                .chunk_store()
                .read(chunk.into(), 0, 1)
                .await
                .is_err()
        };
        eventually(600, is_freed).await;
        let file = ann.open("/h/.snap/s/a/old").await;
        assert_eq!(ann.bytes_of(&file.first).await.unwrap(), old);

        let exists = |shard: &GroupId| node.replicas.local_shard(*shard).is_some();
        assert!(shards.iter().all(exists));
        // The session has expired in the skipped hours, so start it again.
        let mut request = ann.next_request(vec![remove_snapshot("/h", "s")]);
        request.first_contact = ShardTime(u64::MAX);
        ann.mutate(&request, &[]).await.unwrap()[0].unwrap();
        eventually(200, async || !shards.iter().any(exists)).await;
        ann.stop();
    });
}

#[test]
fn the_snapshots_of_a_destroyed_home_shard_count_as_removed() {
    run(async {
        let mut ann = start(&["/h", "/h/a"]).await;
        let node = ann.process.node.clone();
        let [home, child] = ["/h", "/h/a"].map(|root| ann.shard_of(&path(root)));
        ann.change(create_snapshot("/h", "s")).await;
        ann.change(rename("/h/a", "/a")).await;
        // Let the cleanup that follows a new snapshot pass.
        tokio::time::sleep(Duration::from_secs(10)).await;
        ann.change(remove_snapshot("/h", "s")).await;
        ann.change(purge("/h")).await;
        skip_time(&ann, 2 * RELEASE_DELAY_MS).await;
        eventually(60, async || node.replicas.local_shard(home).is_none()).await;
        assert_eq!(row_count(&ann, child), 1);
        ann.gc_now().await;
        assert_eq!(row_count(&ann, child), 0);
        ann.stop();
    });
}

#[test]
fn overlapping_transactions_do_not_starve_a_snapshot() {
    run(async {
        let mut ann = start(&["/h/a"]).await;
        let node = ann.process.node.clone();
        let is_done = Cell::new(false);
        // Each intent is taken before the previous one ends.
        let keep_locked = async |dir: &str| {
            let mut previous = None;
            for number in (0..u32::MAX).take_while(|_| !is_done.get()) {
                let next = lock_name(&node, &format!("{dir}/{number}")).await;
                unlock_name(&node, std::mem::replace(&mut previous, next)).await;
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        let create = async {
            for name in ["with-split", "at-home"] {
                tokio::time::sleep(Duration::from_millis(100)).await;
                change_at_home(&mut ann, create_snapshot("/h", name))
                    .await
                    .unwrap();
            }
            is_done.set(true);
        };
        tokio::join!(keep_locked("/h"), keep_locked("/h/a"), create);
        ann.stop();
    });
}

#[test]
fn concurrent_snapshots_of_nested_directories_all_succeed() {
    run(async {
        let ann = start(&["/h", "/h/a", "/h/b"]).await;
        let user = &ann;
        let create = |slot: u16| async move {
            let dir = ["/", "/h"][usize::from(slot % 2)];
            let mut request = mutation(1, vec![create_snapshot(dir, &slot.to_string())]);
            request.slot = SessionSlot(slot);
            user.mutate(&request, &[]).await.unwrap()[0].unwrap();
        };
        futures::future::join_all((1..=8).map(create)).await;
        assert_eq!(row_count(&ann, ann.shard_of(&path("/h/b"))), 8);
        ann.stop();
    });
}

#[test]
fn a_shard_that_is_down_causes_no_freeze_and_no_loss_of_rows() {
    run(async {
        let mut ann = start(&["/b", "/b/a"]).await;
        ann.change(create_snapshot("/b", "s")).await;
        ann.change(rename("/b/a", "/a")).await;
        let node = ann.process.node.clone();
        let [healthy, dead] = ["/a", "/b"].map(|root| node.replicas.shard_of(&path(root)).unwrap());
        dead.raft.shutdown().await.unwrap();
        // A freeze would allocate an id.
        let ids = healthy.applied_header().unwrap().ids;
        let request = ann.next_request(vec![create_snapshot("/", "s")]);
        let result = node
            .meta
            .mutate(&ann.caller, GroupId::FIRST, request, &[], Ack::All)
            .await;
        assert!(!result.unwrap_err().may_have_happened);
        assert_eq!(healthy.applied_header().unwrap().ids, ids);
        assert_eq!(listing(&ann, "/").await.snapshots, []);
        node.coordinator
            .clean_up_snapshots(&healthy)
            .await
            .unwrap_err();
        assert_eq!(row_count(&ann, healthy.id), 1);
        ann.process.stop();
    });
}

#[test]
fn a_shard_is_unfrozen_if_the_leader_of_the_home_shard_has_failed() {
    run(async {
        let ann = start(&["/a"]).await;
        let child = ann.shard_of(&path("/a"));
        let home = GroupId::FIRST;
        let task = SnapshotTask::Freeze(SnapshotFreeze {
            home,
            depth: 0,
            parent: home,
        });
        ann.process
            .node
            .coordinator
            .execute_txn_step(child, task.into())
            .await
            .unwrap()
            .unwrap();
        ann.call(ClientRequest::Stat {
            path: path("/a"),
            known: None,
        })
        .await
        .unwrap();
        assert_eq!(row_count(&ann, child), 0);
        ann.stop();
    });
}

#[test]
fn the_leader_runs_schedules_reports_their_errors_and_expires_temporary_snapshots() {
    run(async {
        let mut ann = start(&["/h/a"]).await;
        let node = ann.process.node.clone();
        let step = SnapshotStep::SetSchedule {
            every_ms: 2_000,
            keep: 2,
        };
        change_at_home(&mut ann, snapshot_op("/h", step))
            .await
            .unwrap();
        let step = SnapshotStep::Create {
            name: None,
            origin: SnapshotOrigin::Backup,
            temporary: true,
        };
        ann.change(snapshot_op("/h", step)).await;
        let state = async || listing(&ann, "/h").await;
        eventually(10, async || state().await.snapshots.len() == 3).await;

        let locked = lock_name(&node, "/h/a/x").await;
        eventually(30, async || state().await.schedules[0].error.is_some()).await;
        let stalled = state().await;
        assert_eq!(stalled.snapshots.len(), 3);
        unlock_name(&node, locked).await;
        eventually(30, async || state().await.schedules[0].error.is_none()).await;
        assert!(state().await.schedules[0].last > stalled.schedules[0].last);

        skip_time(&ann, TEMPORARY_SNAPSHOT_TTL_MS).await;
        eventually(30, async || state().await.snapshots.len() == 2).await;
        assert!(state().await.snapshots.iter().all(|it| !it.attrs.temporary));
        ann.stop();
    });
}
