//! Reads of names that are locked by an in-doubt cross-shard transaction.

use crate::replica::group::Group;
use crate::tests::{TestProcess, ann, run};
use dfs_core::error::Code;
use dfs_core::types::{GroupId, ReadLevel, TxnId};
use dfs_env::sim::SimDisk;
use dfs_shard::read;
use dfs_shard::schema::steps::{Decision, Prepare, TxnOutput, TxnStep};
use dfs_shard::testing::{mkdir, path};
use dfs_store::KeyspaceRead;
use futures::future::join_all;
use std::time::Duration;
use tokio::time::Instant;

const READERS: usize = 10;

/// Prepares a transaction that creates `/x`.
async fn lock_name(shard: &Group) -> TxnId {
    let prepare = TxnStep::Prepare(Box::new(Prepare {
        // This coordinator never commits or aborts.
        coordinator: GroupId(9),
        user: ann().principal(),
        atomic: true,
        pinned_at: None,
        ops: vec![(mkdir("/x"), None)],
        not_empty: Default::default(),
        tokens: Vec::new(),
        piece: None,
    }));
    match shard.proposer.propose_step(None, prepare, 0).await {
        Ok(Ok(TxnOutput::Prepared { participant, .. })) => participant.unwrap().txn,
        other => panic!("{other:?}"),
    }
}

async fn stat_error(shard: &Group) -> Code {
    let stat = |view: &dyn KeyspaceRead| read::stat(view, &path("/x"));
    let found = shard.read_names(ReadLevel::Linearizable, stat).await;
    found.unwrap_err().code
}

/// The clock is paused, so it advances only if the reader waits for a timer.
#[test]
fn a_blocked_reader_is_woken_by_the_decision_and_by_a_shutdown() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(7)).await.unwrap();
        let shard = &process.shard();
        for is_shutdown in [false, true] {
            let txn = lock_name(shard).await;
            let reader = async { (stat_error(shard).await, Instant::now()) };
            let event = async {
                tokio::time::sleep(Duration::from_millis(50)).await;
                if is_shutdown {
                    process.node.replicas.shutdown().await.unwrap();
                } else {
                    let decision = Decision::Abort;
                    let step = TxnStep::Finish { txn, decision };
                    let finished = shard.proposer.propose_step(None, step, 0).await;
                    finished.unwrap().unwrap();
                }
                Instant::now()
            };
            let ((code, read_at), event_at) = tokio::join!(reader, event);
            assert_eq!(code == Code::NotFound, !is_shutdown, "{code:?}");
            assert!(read_at <= event_at + Duration::from_millis(10), "{code:?}");
        }
        process.stop();
    });
}

/// Each reader waits for the full timeout, but an import does not wait for all readers in turn.
#[test]
fn many_blocked_readers_delay_an_import_no_longer_than_one() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(7)).await.unwrap();
        let shard = &process.shard();
        lock_name(shard).await;
        let read_locked = |_| async move { assert_eq!(stat_error(shard).await, Code::Busy) };
        let began = Instant::now();
        read_locked(0).await;
        let one = began.elapsed();
        let import = async {
            // By then all readers have been waiting for a while.
            tokio::time::sleep(one / 4).await;
            let began = Instant::now();
            drop(shard.import_guard().await);
            began.elapsed()
        };
        let (_, waited) = tokio::join!(join_all((0..READERS).map(read_locked)), import);
        assert!(waited < one * 2, "{waited:?}, one waits for {one:?}");
        process.assert_no_failures();
        process.stop();
    });
}
