//! Concurrent backups and prunes, keys, and initialization.

use super::host::{Host, store};
use crate::repository::process::ProcessIdentity;
use dfs_core::error::Code;
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn a_prune_and_a_backup_exclude_each_other_for_any_time() {
    let host = Host::new(None, Some(0..2)).await;
    let repository = host.repository();
    let session = repository.begin_backup().await.unwrap();
    tokio::time::sleep(Duration::from_secs(400 * 86_400)).await;
    assert_eq!(host.prune(1).await.unwrap_err().code, Code::Locked);
    host.backup(1..3).await.unwrap();
    session.close().await;

    repository.lock(true).await.unwrap();
    assert_eq!(host.backup(1..4).await.unwrap_err().code, Code::Locked);
    assert_eq!(host.prune(1).await.unwrap_err().code, Code::Locked);
    assert_eq!(host.restore_all().await.unwrap(), [2, 3]);
    repository.release_locks().await;
    assert!(host.files("locks").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_backup_commits_only_with_its_lock_and_all_its_packs() {
    for (folder, code) in [("locks", Code::Locked), ("packs", Code::Failed)] {
        let host = Host::new(None, Some(0..2)).await;
        let session = host.repository().begin_backup().await.unwrap();
        let manifest = store(&session, 0..3).await.unwrap();
        host.remove_all(folder).await;
        assert_eq!(session.commit(manifest).await.unwrap_err().code, code);
        assert_eq!(host.files("backups").len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_lock_of_a_provably_dead_process_is_removed() {
    let host = Host::new(None, Some(0..2)).await;
    let repository = host.repository();
    let mut lock = repository.lock(true).await.unwrap();
    repository.release_locks().await;
    lock.process.start_ticks += 1;
    repository.put(&lock.name(), Vec::new()).await.unwrap();
    host.backup(0..3).await.unwrap();

    lock.process = ProcessIdentity::default();
    repository.put(&lock.name(), Vec::new()).await.unwrap();
    assert_eq!(host.backup(0..4).await.unwrap_err().code, Code::Locked);
    assert_eq!(repository.locks().await.unwrap(), [lock]);
}

#[tokio::test(start_paused = true)]
async fn two_first_backups_both_succeed_only_with_the_same_key() {
    for other_key in [Some(1), Some(2), None] {
        for delay_ms in 0..12 {
            let first = Host::new(Some(1), None).await;
            let second = first.with_key(other_key);
            first.disk.set_sync_latency(Duration::from_millis(2));
            let delayed = async {
                tokio::time::sleep(Duration::from_millis(delay_ms)).await;
                second.backup(1..3).await
            };
            match tokio::join!(first.backup(0..2), delayed) {
                (Ok(_), Ok(_)) => assert_eq!(first.restore_all().await.unwrap(), [2, 3]),
                results if other_key == first.key => panic!("{results:?}"),
                (Ok(_), Err(_)) => assert_eq!(first.restore_all().await.unwrap(), [2]),
                (Err(_), Ok(_)) => assert_eq!(second.restore_all().await.unwrap(), [3]),
                (Err(_), Err(_)) => assert!(first.files("").is_empty()),
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn nothing_is_written_with_another_key_or_into_a_foreign_directory() {
    for (key, given) in [(Some(1), Some(2)), (Some(1), None), (None, Some(1))] {
        let host = Host::new(key, Some(0..2)).await.with_key(given);
        let mutations = host.disk.mutations();
        assert_eq!(host.backup(0..3).await.unwrap_err().code, Code::Denied);
        assert_eq!(host.prune(1).await.unwrap_err().code, Code::Denied);
        assert_eq!(host.disk.mutations(), mutations);
        host.remove_all("config").await;
        assert_eq!(host.backup(0..3).await.unwrap_err().code, Code::Corrupt);
    }
    let host = Host::new(None, None).await;
    host.repository()
        .put("notes.txt", Vec::new())
        .await
        .unwrap();
    assert_eq!(host.backup(0..1).await.unwrap_err().code, Code::NotEmpty);
    assert_eq!(host.prune(1).await.unwrap_err().code, Code::NotFound);
    assert_eq!(host.files("").len(), 1);
}
