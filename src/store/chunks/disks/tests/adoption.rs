//! Tests of a node that takes over the disks of its predecessor.

use super::{DATA, Host, OWNER, content, id, put, put_all, store_of, stored};
use crate::chunks::disks::files::DiskOwner;
use crate::chunks::disks::set::ChunkDisks;
use dfs_core::types::{ClusterId, NodeId};
use dfs_env::ScanThrottle;
use dfs_env::sim::{self, Fault, FaultError, OpKind, SimDisk};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const CHUNKS: u64 = 20;
const SUCCESSOR: DiskOwner = DiskOwner {
    node: NodeId(2),
    ..OWNER
};
/// Long enough for the quarantine to be saved.
const SAVED_WITHIN: Duration = Duration::from_secs(1);

/// Returns a host whose node has stored chunks on `/a`, and has then lost its data directory.
async fn without_system_disk() -> Host {
    let mut host = Host::new();
    put_all(&*host.start(&["/a"]).await, CHUNKS).await;
    host.swap(DATA, SimDisk::new(9));
    host.predecessor = Some(OWNER.node);
    host
}

async fn start_successor(host: &mut Host) -> Arc<ChunkDisks> {
    host.start_as(Some(SUCCESSOR), &["/a"]).await.unwrap()
}

async fn verify(set: &ChunkDisks) {
    let throttle = ScanThrottle::new(sim::env(0).0.clock, || 0);
    set.verify_adopted(&throttle).await.unwrap();
}

/// Returns the numbers of the chunks that count.
async fn counted(set: &ChunkDisks) -> Vec<u64> {
    let mut numbers = Vec::new();
    for number in 0..=CHUNKS {
        let len = set.have(id(number)).await.unwrap();
        assert_eq!(set.confirm_present(id(number)).await.unwrap(), len);
        assert_eq!(set.have_many(vec![id(number)]).await.unwrap(), [len]);
        numbers.extend(len.map(|_| number));
    }
    numbers
}

fn file_of(host: &Host, number: u64) -> PathBuf {
    let name = id(number).chunk.hash.to_string();
    let mut paths = host.disks["/a"].files().into_iter().map(|(path, _)| path);
    paths
        .find(|path| path.to_string_lossy().contains(&name[2..]))
        .unwrap()
}

#[tokio::test(start_paused = true)]
async fn an_adopted_chunk_counts_only_once_it_is_verified_even_after_a_restart() {
    let mut host = without_system_disk().await;
    let wanted = Vec::from_iter((0..=CHUNKS).map(|it| (id(it), content(it).len() as u32)));
    for _ in 0..2 {
        let set = start_successor(&mut host).await;
        assert_eq!(counted(&set).await, [0; 0]);
        assert_eq!(set.unverified_disks(), [(PathBuf::from("/a"), 0)]);
        let absent = set.without_unverified(wanted.clone()).await.unwrap();
        assert_eq!(absent, wanted[CHUNKS as usize..]);
        sleep(SAVED_WITHIN).await;
    }
    let set = start_successor(&mut host).await;
    put(&set, CHUNKS).await.unwrap();
    assert!(set.repair_locally(id(3)).await.unwrap());
    assert_eq!(counted(&set).await, [3, CHUNKS]);
    verify(&set).await;
    assert_eq!(stored(&set, CHUNKS + 1).await, CHUNKS + 1);
    assert!(set.unverified_disks().is_empty());
}

#[tokio::test(start_paused = true)]
async fn only_the_chunks_that_the_saved_position_has_passed_count() {
    let mut host = without_system_disk().await;
    let set = start_successor(&mut host).await;
    let store = store_of(&set, "/a");
    let mut position = store.core.quarantine.unverified_from().unwrap();
    let packs = position.packs.clone();
    position.packs.start = packs.end;
    let packed = Vec::from_iter((0..CHUNKS).step_by(2));
    for (suspects, expected) in [(packs, Vec::new()), (0..0, packed)] {
        let set = start_successor(&mut host).await;
        let store = store_of(&set, "/a");
        position.suspect_packs = suspects.collect();
        let quarantine = &store.core.quarantine;
        quarantine.set_unverified_from(Some(position.clone()), 0);
        sleep(SAVED_WITHIN).await;
        let set = start_successor(&mut host).await;
        assert_eq!(counted(&set).await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn a_corrupt_adopted_chunk_never_counts() {
    let mut host = without_system_disk().await;
    assert!(host.disks["/a"].flip_bit(&file_of(&host, 5), 100, 1));
    // The quarantine cannot be saved, so the progress must not be.
    let set = start_successor(&mut host).await;
    host.disks["/a"].add_fault(Fault {
        times: u64::MAX,
        error: FaultError::NoSpace,
        ..Fault::once(OpKind::Create, "damaged-chunks")
    });
    verify(&set).await;
    sleep(SAVED_WITHIN).await;
    let set = start_successor(&mut host).await;
    assert_eq!(counted(&set).await, [0; 0]);

    verify(&set).await;
    sleep(SAVED_WITHIN).await;
    let set = start_successor(&mut host).await;
    assert!(!counted(&set).await.contains(&5));
    verify(&set).await;
    assert_eq!(counted(&set).await.len() as u64, CHUNKS - 1);
    put(&set, 5).await.unwrap();
    assert_eq!(stored(&set, CHUNKS).await, CHUNKS);
}

#[tokio::test(start_paused = true)]
async fn a_pack_that_could_not_be_opened_during_the_adoption_is_verified_when_it_returns() {
    let mut host = without_system_disk().await;
    let pack = PathBuf::from("/a/packs/0000000001.pack");
    let bytes = host.disks["/a"].contents(&pack).unwrap();
    let record = content(2);
    let at = bytes.windows(record.len()).position(|it| it == record);
    assert!(host.disks["/a"].flip_bit(&pack, at.unwrap() as u64 + 100, 1));
    host.disks["/a"].add_fault(Fault {
        times: u64::MAX,
        ..Fault::once(OpKind::Open, "0000000001.pack")
    });
    let set = start_successor(&mut host).await;
    verify(&set).await;
    // The first pack is no longer the newest, which every start verifies.
    put(&set, CHUNKS).await.unwrap();
    store_of(&set, "/a").flush_index().await.unwrap();
    sleep(SAVED_WITHIN).await;

    let counted = counted(&*start_successor(&mut host).await).await;
    assert!(counted.contains(&4) && !counted.contains(&2), "{counted:?}");
}

#[tokio::test(start_paused = true)]
async fn a_power_cut_at_any_write_of_the_adoption_leaves_the_chunks_unverified() {
    for writes in 0..16 {
        let mut host = without_system_disk().await;
        let disk = &host.disks["/a"];
        disk.crash_at(disk.mutations() + writes);
        // The start may fail.
        let _ = host.start_as(Some(SUCCESSOR), &["/a"]).await;
        let set = start_successor(&mut host).await;
        assert_eq!(counted(&set).await, [0; 0], "after {writes} writes");
        verify(&set).await;
        assert_eq!(stored(&set, CHUNKS).await, CHUNKS, "after {writes} writes");
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_disks_of_the_predecessor_are_adopted_and_it_cannot_take_them_back() {
    let mut host = without_system_disk().await;
    let mut foreign = SUCCESSOR;
    foreign.cluster = ClusterId([2; 16]);
    for (owner, predecessor, text) in [
        (Some(foreign), Some(1), "of another cluster"),
        (Some(SUCCESSOR), Some(7), "belongs to node 1, not to node 2"),
        (None, Some(7), "this node is new"),
        (None, None, "this node is new"),
    ] {
        host.predecessor = predecessor.map(NodeId);
        let error = host.rejects(owner, &["/a"]).await;
        assert!(error.message.contains(text), "{error}");
        assert_eq!(host.disks["/a"].mutations(), 0);
    }
    host.predecessor = Some(OWNER.node);
    start_successor(&mut host).await;
    host.predecessor = None;
    let error = host.rejects(Some(OWNER), &["/a"]).await;
    assert!(error.message.contains("belongs to node 2"), "{error}");
}
