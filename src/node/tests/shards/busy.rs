//! An entry moves to another shard while it is being written.

use crate::tests::run;
use crate::tests::support::ops::{mutation, write};
use crate::tests::support::user::User;
use bytes::Bytes;
use dfs_core::types::Replacement::{Exchange, Never};
use dfs_core::types::{Precondition, SessionSlot};
use dfs_env::sim::SimDisk;
use dfs_proto::{Body, Edit};
use dfs_shard::testing::{mkdir_all, put, rename};
use std::time::Duration;

#[test]
fn a_writer_that_never_pauses_does_not_stop_a_rename_and_loses_nothing() {
    for (op, moved) in [
        (rename("/job", "/done/job", Never), "/done/job/log"),
        (rename("/job/log", "/done/log", Never), "/done/log"),
        (rename("/done/old", "/job", Exchange), "/done/old/log"),
    ] {
        run(async {
            let disk = SimDisk::new(1);
            let mut ann = User::start_on(&disk).await;
            ann.change(mkdir_all("/job")).await;
            ann.change(mkdir_all("/done/old")).await;
            ann.split("/done").await;
            let log = ann.change(put("/job/log", "", Precondition::Absent)).await;
            disk.set_sync_latency(Duration::from_millis(5));
            let request = ann.next_request(vec![op]);
            let writer = async {
                for appended in 0..500 {
                    let body = Body::Edit(vec![Edit::Append(Bytes::from("x").into())]);
                    let append = write("/job/log", Precondition::Is(log.etag.id), body);
                    let mut append = mutation(appended + 1, vec![append]);
                    append.slot = SessionSlot(1);
                    if ann.mutate(&append, &[]).await.unwrap()[0].is_err() {
                        return appended;
                    }
                }
                panic!("the file has not moved to {moved}");
            };
            let (appended, renamed) = tokio::join!(writer, ann.mutate(&request, &[]));
            renamed.unwrap()[0].unwrap();
            assert_eq!(ann.open(moved).await.file.size, appended);
            assert_eq!(ann.process.node.replicas.shards().len(), 2);
            ann.stop();
        });
    }
}
