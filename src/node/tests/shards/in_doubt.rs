//! Reads of names that are locked by an in-doubt cross-shard transaction.

use crate::tests::{TestProcess, ann, run};
use dfs_core::error::Code;
use dfs_core::types::{GroupId, ReadLevel};
use dfs_env::sim::SimDisk;
use dfs_shard::read;
use dfs_shard::schema::steps::{Prepare, TxnStep};
use dfs_shard::testing::{mkdir, path};
use dfs_store::KeyspaceRead;
use futures::future::join_all;
use tokio::time::Instant;

const READERS: usize = 10;

/// Each reader waits for the full timeout, but an import does not wait for all readers in turn.
#[test]
fn many_blocked_readers_delay_an_import_no_longer_than_one() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(7)).await.unwrap();
        let shard = &process.shard();
        let prepare = TxnStep::Prepare(Box::new(Prepare {
            // This coordinator never commits or aborts.
            coordinator: GroupId(9),
            user: ann().principal(),
            atomic: true,
            pinned_at: None,
            ops: vec![(mkdir("/x"), None)],
            not_empty: Default::default(),
        }));
        shard
            .proposer
            .propose_step(None, prepare, 0)
            .await
            .unwrap()
            .unwrap();
        let read_locked = |_| async move {
            let stat = |view: &dyn KeyspaceRead| read::stat(view, &path("/x"));
            let found = shard.read_names(ReadLevel::Linearizable, stat).await;
            assert_eq!(found.unwrap_err().code, Code::Busy);
        };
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
