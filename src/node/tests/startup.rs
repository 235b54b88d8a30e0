//! Startup with a log that is far ahead of the flushed metadata, and with unreadable auxiliary
//! files.

use crate::tests::support::script_client::{Client, send};
use crate::tests::{DIR, LEADER_TIMEOUT, Stores, TestProcess, run};
use dfs_core::types::Precondition;
use dfs_env::sim::SimDisk;
use dfs_proto::Op;
use dfs_shard::read;
use dfs_shard::testing::{path, put};
use std::path::Path;
use std::time::Duration;

/// Enough to exceed the memtable limit.
const REQUESTS: usize = 20;
const FILES: usize = 20;

#[test]
fn startup_replay_is_bounded_and_the_rest_is_applied_after_election() {
    run(async {
        let disk = SimDisk::new(45);
        let process = TestProcess::start(&disk).await.unwrap();
        let text = "x".repeat(4_000);
        let mut client = Client::default();
        for request in 0..REQUESTS {
            let new = |file| put(&format!("/{request}-{file}"), &text, Precondition::Absent);
            let files: Vec<Op> = (0..FILES).map(new).collect();
            let done = send(&process, &client.request(0, &files)).await.unwrap();
            assert!(done.iter().all(Result::is_ok), "{done:?}");
        }
        let most = process.node.storage.meta_store().options().bytes;
        assert!(process.node.storage.meta_store().active_bytes() > most);
        // The commit index reaches the log slightly later.
        tokio::time::sleep(Duration::from_millis(100)).await;
        process.stop();

        let stores = Stores::open(&disk.kill()).await.unwrap();
        let process = TestProcess::start_replicas(stores).await.unwrap();
        let applied = process.node.storage.meta_store().active_bytes();
        assert!(applied < most, "{applied} bytes");
        let shard = process.shard();
        shard.raft.wait_leader(LEADER_TIMEOUT).await.unwrap();
        shard.raft.read_barrier().await.unwrap();
        let last = path(&format!("/{}-{}", REQUESTS - 1, FILES - 1));
        read::stat(&shard.machine.view().unwrap(), &last).unwrap();
        process.assert_no_failures();
        process.stop();
    });
}

/// Both files only duplicate information that the node has elsewhere.
#[test]
fn startup_tolerates_an_unreadable_view_and_replica_list() {
    run(async {
        let disk = SimDisk::new(46);
        let process = TestProcess::start(&disk).await.unwrap();
        // The view is saved slightly later.
        tokio::time::sleep(Duration::from_millis(100)).await;
        process.stop();
        let disk = disk.kill();
        for name in ["cluster.view", "replicas"] {
            let path = Path::new(DIR).join(name);
            assert!(disk.contents(&path).is_some(), "{name}");
            disk.add_bad_range(&path, 0..1);
        }
        let process = TestProcess::start(&disk).await.unwrap();
        process.assert_no_failures();
        process.stop();
    });
}
