//! Which packs a start reads. `crash` and `model` check that it reads enough.

use crate::chunks::tests::{Fixture, INDEX, get, quick_start_options, sample};
use dfs_core::types::FragmentId;
use dfs_env::sim::{Fault, FaultError, OpKind, SimDisk};

/// Returns a store with a flushed index and one chunk in each of four packs.
async fn four_packs() -> (Fixture, Vec<FragmentId>) {
    let opened = Fixture::open(SimDisk::new(1), INDEX, quick_start_options()).await;
    let fixture = opened.unwrap();
    let mut ids = Vec::new();
    for salt in 0..4 {
        fixture.store.roll().await.unwrap();
        ids.push(fixture.put(&sample(salt, 100)).await.unwrap());
    }
    fixture.store.flush_index().await.unwrap();
    (fixture, ids)
}

#[tokio::test(start_paused = true)]
async fn a_start_reads_only_the_newest_and_the_changed_packs() {
    let (fixture, ids) = four_packs().await;
    fixture.store.remove(ids[1]).await.unwrap();
    fixture.handles.spawn.stop();
    let disk = fixture.handles.disk.kill();
    disk.add_fault(Fault::once(OpKind::Read, "0000000001.pack"));
    let fixture = Fixture::open(disk, INDEX, quick_start_options())
        .await
        .unwrap();
    assert_eq!(fixture.store.have(ids[1]).await.unwrap(), None);
    assert_eq!(get(&fixture.store, ids[2]).await.unwrap(), sample(2, 100));
    assert!(
        get(&fixture.store, ids[0]).await.is_err(),
        "the start has used up the fault"
    );
}

#[tokio::test(start_paused = true)]
async fn a_removal_lasts_if_the_list_cannot_be_written() {
    let (fixture, ids) = four_packs().await;
    fixture.handles.disk.add_fault(Fault {
        error: FaultError::NoSpace,
        times: u64::MAX,
        ..Fault::once(OpKind::Create, "write-intents")
    });
    fixture.store.remove(ids[0]).await.unwrap();
    let files = fixture.handles.disk.files();
    assert!(
        !files
            .iter()
            .any(|(path, _)| path.ends_with("write-intents"))
    );
    let fixture = fixture.restart(INDEX).await;
    assert_eq!(fixture.store.have(ids[0]).await.unwrap(), None);
}

/// Another node deletes its own copy once this one is confirmed.
#[tokio::test(start_paused = true)]
async fn a_truncated_pack_that_a_start_has_skipped_confirms_nothing() {
    let (fixture, ids) = four_packs().await;
    // Creates the list.
    fixture.store.remove(ids[1]).await.unwrap();
    let path = fixture.store.core.packs.path(1);
    let len = fixture.handles.disk.contents(&path).unwrap().len() as u64;
    assert!(fixture.handles.disk.truncate(&path, len - 90));
    let fixture = fixture.restart(INDEX).await;
    assert!(fixture.store.corruption_at_open().is_empty());
    assert_eq!(fixture.store.confirm_present(ids[0]).await.unwrap(), None);
}
