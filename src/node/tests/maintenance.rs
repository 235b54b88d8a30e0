//! A shard's maintenance tasks, one time slice at a time.

use crate::meta::maintenance::sweep::{Expiring, Sweep};
use crate::tests::support::ops::purge;
use crate::tests::support::script_client::{Client, send};
use crate::tests::support::user::{User, eventually};
use crate::tests::{TestProcess, run};
use dfs_core::types::GroupId;
use dfs_env::sim::SimDisk;
use dfs_proto::{Op, Removal};
use dfs_shard::read;
use dfs_shard::schema::keys;
use dfs_shard::schema::records::{Header, encode};
use dfs_shard::testing::{mkdir, remove};
use std::time::Duration;

/// Other shards wait for as long as a time slice lasts.
#[test]
fn a_purge_yields_at_its_deadline_and_resumes() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(1)).await.unwrap();
        let mut client = Client::default();
        let names: Vec<String> = (0..120).map(|number| format!("/{number}")).collect();
        let made: Vec<Op> = names.iter().map(|name| mkdir(name)).collect();
        let removed = names.iter().map(|name| remove(name, Removal::EmptyDir));
        for ops in [made, removed.collect()] {
            let request = client.request(0, &ops);
            let outcomes = send(&process, &request).await.unwrap();
            assert!(outcomes.iter().all(Result::is_ok), "{outcomes:?}");
        }
        let shard = process.shard();
        let left = || read::deletions(&shard.machine.view().unwrap()).unwrap();
        let mut round = Sweep::new(Expiring::Deletions { now: true });
        let mut counts = vec![left()];
        // The deadline has already passed when each slice starts.
        let end = Duration::ZERO;
        let throttle = process.node.cluster.scan_throttle();
        while !(round.resume(&throttle, &shard, end).await).unwrap() {
            counts.push(left());
        }
        assert!(counts.len() > 2, "{counts:?}");
        assert_eq!((counts[0], left()), (120, 0), "{counts:?}");
        process.stop();
    });
}

fn header(process: &TestProcess) -> Header {
    read::header(&process.shard().machine.view().unwrap()).unwrap()
}

/// Changes the header as if the shard had used all but a few of its ids.
fn use_up_ids(process: &TestProcess, left: u64) {
    let store = process.node.storage.meta_store();
    let (record, _) = store.replica(GroupId::FIRST).unwrap();
    let mut header = header(process);
    header.ids.next = header.ids.end - left;
    let change = (keys::header(), Some(encode(&header)));
    let published = store.publish((record.group, record.replica), record.applied, vec![change]);
    published.unwrap();
}

#[test]
fn a_shard_gets_new_ids_before_it_has_none() {
    run(async {
        let mut ann = User::start(2).await;
        tokio::time::sleep(Duration::from_secs(5)).await;
        let first = header(&ann.process);
        assert_eq!(first.next_ids, None, "enough ids are left");
        use_up_ids(&ann.process, 3);
        let mut ids = vec![ann.change(mkdir("/0")).await.etag.id.0];
        eventually(5, async || header(&ann.process).next_ids.is_some()).await;
        for number in 1..6 {
            ids.push(ann.change(mkdir(&format!("/{number}"))).await.etag.id.0);
        }
        assert!(ids.is_sorted(), "{ids:?}");
        assert!(ids[2] < first.ids.end && ids[3] >= first.ids.end, "{ids:?}");
        ann.stop();
    });
}

#[test]
fn a_root_group_that_gives_no_ids_stops_no_other_maintenance() {
    run(async {
        let mut ann = User::start(3).await;
        ann.change(mkdir("/a")).await;
        ann.process.root().raft.shutdown().await.unwrap();
        use_up_ids(&ann.process, 3);
        ann.change(purge("/a")).await;
        eventually(10, async || header(&ann.process).deletions == 0).await;
        assert_eq!(header(&ann.process).next_ids, None);
        ann.process.stop();
    });
}

/// The leader knows that the first deletion is due in an hour.
#[test]
fn an_entry_is_erased_at_once_even_if_the_trash_has_older_ones() {
    run(async {
        let mut ann = User::start(4).await;
        ann.change(mkdir("/a")).await;
        ann.change(mkdir("/b")).await;
        ann.change(remove("/a", Removal::Tree)).await;
        tokio::time::sleep(Duration::from_secs(3)).await;
        ann.change(purge("/b")).await;
        eventually(3, async || header(&ann.process).deletions == 1).await;
        ann.stop();
    });
}
