//! A node with several chunk disks, of which some fail.

use crate::boot::tasks;
use crate::cluster::liveness::{is_full, rejects_chunks};
use crate::tests::support::ops::{extents_of, replace};
use crate::tests::support::script_client::{Client, put_chunk, send};
use crate::tests::{CLUSTER, DIR, Stores, TestProcess, run, sample};
use dfs_core::error::Code;
use dfs_core::types::{Epoch, NodeId};
use dfs_env::sim::{Fault, OpKind, SimDisk};
use dfs_shard::testing::mkdir;
use dfs_store::chunks::{DiskOwner, DiskPlan, SimDisks};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

async fn start(disk: &SimDisk, named: &[&str]) -> TestProcess {
    let stores = Stores::open(disk).await.unwrap();
    let owner = DiskOwner {
        cluster: CLUSTER,
        node: NodeId(1),
    };
    let access = Arc::new(SimDisks::new(stores.handles.clone()));
    let named: Vec<PathBuf> = named.iter().map(PathBuf::from).collect();
    let plan = DiskPlan::new(&stores.env, access, Path::new(DIR), &named, Some(owner));
    let plan = plan.await.unwrap();
    stores.core.chunks.attach(plan, owner).await.unwrap();
    let process = TestProcess::from_stores(stores).await.unwrap();
    tasks::start(&process.node);
    process
}

fn break_disk(disk: &SimDisk, dir: &str) {
    disk.add_fault(Fault {
        times: u64::MAX,
        ..Fault::once(OpKind::Open, dir)
    });
}

/// Otherwise the older epochs could be closed, and a drained node removed with the last copies.
#[test]
fn a_node_that_loses_a_disk_is_not_clean_until_it_has_scanned_again() {
    run(async {
        let disk = SimDisk::new(1);
        let process = start(&disk, &["/one", "/two"]).await;
        let node = &process.node;
        let chunks = process.node.storage.chunk_store();
        let data: Vec<_> = (0..12).map(|seed| sample(seed, 4_096)).collect();
        for bytes in &data {
            put_chunk(&process, bytes).await.unwrap();
        }
        let commit = Client::default().request(3, &[replace("/f", extents_of(&data))]);
        assert!(send(&process, &commit).await.unwrap()[0].is_ok());
        // After a long idle period, the next periodic scan is far off.
        tokio::time::sleep(Duration::from_secs(200)).await;
        assert!(node.repair.clean_epoch() > Epoch(0));

        break_disk(&disk, "/two/");
        chunks.check().await;
        assert_eq!(node.repair.clean_epoch(), Epoch(0));
        assert_eq!(node.repair.backfill_info().counted_ms_ago, None);
        tokio::time::sleep(Duration::from_secs(2)).await;
        let left = chunks.totals().0;
        let lost = node.repair.backfill_info().lost;
        assert!(left > 0 && lost > 0 && left + lost == 12, "{left} {lost}");
        process.assert_no_failures();
        process.stop();
    });
}

#[test]
fn a_node_without_a_working_disk_rejects_chunks_and_serves_metadata() {
    run(async {
        let disk = SimDisk::new(2);
        let process = start(&disk, &["/one"]).await;
        let node = &process.node;
        let data = sample(1, 4_000);
        put_chunk(&process, &data).await.unwrap();
        break_disk(&disk, "/one/");
        tokio::time::sleep(Duration::from_secs(2)).await;
        let heartbeat = node.status.build_heartbeat().await;
        assert!(rejects_chunks(&heartbeat) && !is_full(&heartbeat));
        let reasons = node.status.health_warnings().join("; ");
        assert!(reasons.contains("disk /one has failed"), "{reasons}");
        let error = put_chunk(&process, &data).await.unwrap_err();
        assert_eq!(error.code, Code::NoSpace, "{error}");

        // The chunk was stored before the failure, but can no longer be committed.
        let mut client = Client::default();
        let write = replace("/f", extents_of(std::slice::from_ref(&data)));
        let error = send(&process, &client.request(3, &[write])).await;
        assert_eq!(error.unwrap_err().code, Code::NotStored);
        let done = send(&process, &client.request(4, &[mkdir("/d")])).await;
        assert!(done.unwrap()[0].is_ok());
        process.assert_no_failures();
        process.stop();
    });
}
