//! The on-disk metadata never contains an entry that the on-disk log may lose: a flush waits for
//! the log sync.

use crate::tests::{Stores, run, while_powered};
use bytes::Bytes;
use dfs_core::types::{GroupId, LogIndex};
use dfs_env::sim::SimDisk;
use dfs_store::meta::ReplicaApplyState;
use dfs_store::wal::{LogEntry, LogPosition};
use std::time::Duration;

const GROUP: GroupId = GroupId::FIRST;

/// Applies an entry while the local log is still writing it, as a follower may, and cuts the power.
async fn cut_power_during_log_sync(seed: u64) -> SimDisk {
    let disk = SimDisk::new(seed);
    let stores = Stores::open(&disk).await.unwrap();
    let wal = &stores.core.wal;
    let store = &stores.core.store;
    let (record, _) = store.replica(GROUP).unwrap();
    tokio::time::sleep(Duration::from_secs(1)).await;
    disk.set_sync_latency(Duration::from_millis(50));
    let index = record.applied.position.index.next();
    let position = LogPosition {
        term: 1,
        leader: 1,
        index,
    };
    let entry = LogEntry {
        position,
        payload: Bytes::from(vec![7; 3_000]),
    };
    wal.append(GROUP, vec![entry], Box::new(|_| {})).unwrap();
    let mark = ReplicaApplyState {
        position,
        members: record.applied.members,
    };
    let change = (
        Bytes::from_static(b"\xf0key"),
        Some(Bytes::from_static(b"value")),
    );
    let replica = (GROUP, record.replica);
    store.publish(replica, mark, vec![change]).unwrap();
    let cut = async {
        tokio::time::sleep(Duration::from_millis(10)).await;
        disk.power_off();
    };
    let (flushed, ()) = tokio::join!(while_powered(&disk, store.flush(&stores.env, wal)), cut);
    assert!(flushed.is_err(), "the log was not synced yet");
    stores.handles.spawn.stop();
    disk
}

#[test]
fn a_flush_never_persists_an_entry_that_the_log_may_lose() {
    let mut lost = 0;
    for seed in 0..10 {
        let disk = run(cut_power_during_log_sync(seed));
        run(async {
            let stores = Stores::open(&disk.crash()).await.unwrap();
            let flushed = stores.core.store.replica(GROUP).unwrap().1.applied.position;
            let last = stores.core.wal.state(GROUP).last.unwrap();
            assert!(
                flushed <= last,
                "seed {seed}: {flushed:?} is flushed, but the log ends at {last:?}"
            );
            lost += u64::from(last.index == LogIndex(1));
            stores.handles.spawn.stop();
        });
    }
    assert!(lost > 2, "the entry was lost in {lost} power cuts");
}
