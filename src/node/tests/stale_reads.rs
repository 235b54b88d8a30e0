//! Reads from a replica that has not yet applied what the reader saw on another node.

use crate::rpc::exchange::with_applied_index;
use crate::tests::{TestProcess, run};
use dfs_core::codec;
use dfs_core::error::Code;
use dfs_core::types::{DfsPath, GroupId, LogIndex, ReadLevel, ShardIndex};
use dfs_env::sim::SimDisk;
use dfs_proto::ClientResponse;
use std::time::Duration;
use tokio::time::{Instant, sleep};

#[test]
fn a_read_waits_a_bounded_time_for_the_requested_index() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(6)).await.unwrap();
        let node = &process.node;
        let shard = process.shard();
        let now = shard.machine.applied_index().unwrap();
        let ahead = ShardIndex {
            index: LogIndex(now.index.0 + 1),
            ..now
        };
        let caller = crate::caller::Caller::first_admin();
        let read = |since| {
            node.meta
                .stat(&caller, DfsPath::root(), ReadLevel::Since(since))
        };
        read(now).await.unwrap();

        let began = Instant::now();
        let rejected = read(ahead).await.unwrap_err();
        assert_eq!(rejected.code, Code::Redirect, "{rejected}");
        assert!(began.elapsed() < Duration::from_secs(1));
        let other = ShardIndex {
            shard: GroupId(9),
            ..now
        };
        assert_eq!(read(other).await.unwrap_err().code, Code::Redirect);

        let next = async {
            sleep(Duration::from_millis(100)).await;
            shard.proposer.barrier().await
        };
        let (response, next) = tokio::join!(read(ahead), next);
        next.unwrap();
        let response = response.unwrap();
        match with_applied_index(Ok(shard.clone()), &response) {
            ClientResponse::AsOf { at, response: sent } => {
                assert!(at.index >= ahead.index, "{at:?}");
                assert_eq!(codec::decode::<ClientResponse>(&sent).unwrap(), response);
            }
            other => panic!("{other:?}"),
        }
        process.assert_no_failures();
        process.stop();
    });
}
