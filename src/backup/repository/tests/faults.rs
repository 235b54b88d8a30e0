//! Fails the storage at every step of a backup, a prune and a removal.

use super::host::{Host, store};
use dfs_core::error::Code;
use dfs_env::sim::{Fault, FaultError, OpKind};

/// Runs `operation` on a copy of `base` once for each of its disk operations and each way in which
/// that can fail. `check` gets the restarted host, and whether the operation reported success.
async fn fail_every_step(
    base: &Host,
    operation: impl AsyncFn(&Host) -> bool,
    check: impl AsyncFn(Host, bool),
) {
    use OpKind::{Create, CreateDir, List, Open, Read, Remove, Rename, Sync, SyncDir, Write};
    let mut runs = 0;
    for op in [
        Open, Create, Read, Write, Sync, Rename, Remove, CreateDir, List, SyncDir,
    ] {
        let power_cut = op.mutates().then_some(FaultError::PowerCut);
        for error in power_cut.into_iter().chain([FaultError::Eio]) {
            for after in 0..1_000 {
                let host = base.after_power_loss().await;
                let before = host.disk.count(op);
                host.disk.add_fault(Fault {
                    after,
                    error,
                    ..Fault::once(op, "")
                });
                let has_succeeded = operation(&host).await;
                let has_failed_a_step = host.disk.count(op) > before + after;
                println!("{error:?} at {op:?} {after}");
                check(host.after_power_loss().await, has_succeeded).await;
                if !has_failed_a_step {
                    assert!(has_succeeded);
                    break;
                }
                runs += 1;
            }
        }
    }
    assert!(runs > 20, "{runs}");
}

#[tokio::test(start_paused = true)]
async fn a_backup_that_fails_at_any_step_is_complete_or_absent() {
    for earlier in [None, Some(0..3)] {
        let base = Host::new(Some(1), earlier.clone()).await;
        let check = async |host: Host, has_succeeded: bool| {
            let ends = match host.restore_all().await {
                Err(error) if error.code == Code::NotFound => Vec::new(),
                ends => ends.unwrap(),
            };
            assert_eq!(ends.contains(&3), earlier.is_some());
            assert!(ends.contains(&5) || !has_succeeded);
            host.backup(1..6).await.unwrap();
            assert_eq!(host.restore_all().await.unwrap().last(), Some(&6));
        };
        fail_every_step(&base, async |host| host.backup(1..5).await.is_ok(), check).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_prune_that_fails_at_any_step_leaves_every_backup_complete() {
    let base = Host::new(Some(1), [0..4, 1..5, 3..6]).await;
    let check = async |host: Host, has_succeeded: bool| {
        let ends = host.restore_all().await.unwrap();
        assert!(ends.contains(&6) && (ends.len() == 1 || !has_succeeded));
        host.prune(1).await.unwrap();
        assert_eq!(host.restore_all().await.unwrap(), [6]);
        assert_eq!(host.stored_blobs().await, 3 + 2);
        assert!(
            host.files("")
                .iter()
                .all(|path| !path.to_string_lossy().ends_with(".tmp"))
        );
    };
    fail_every_step(&base, async |host| host.prune(1).await.is_ok(), check).await;
}

#[tokio::test(start_paused = true)]
async fn a_removal_that_fails_at_any_step_never_looks_like_a_loss() {
    let base = Host::new(None, [0..1, 0..2, 0..3]).await;
    let remove_older = async |host: &Host| {
        let repository = host.repository();
        let mut list = repository.backups().await?;
        if let Some((_, error)) = list.unreadable.pop() {
            return Err(error);
        }
        let mut ids = Vec::from_iter(list.backups.iter().map(|it| it.id));
        ids.pop();
        repository.remove_backups(&ids).await
    };
    let check = async |host: Host, has_succeeded: bool| {
        assert!(host.restore_all().await.unwrap().len() == 1 || !has_succeeded);
        remove_older(&host).await.unwrap();
        assert_eq!(host.restore_all().await.unwrap(), [3]);
    };
    fail_every_step(&base, async |host| remove_older(host).await.is_ok(), check).await;
}

#[tokio::test(start_paused = true)]
async fn the_packs_of_a_killed_backup_are_reused_and_made_durable() {
    let host = Host::new(None, None).await;
    let session = host.repository().begin_backup().await.unwrap();
    store(&session, 0..4).await.unwrap();
    host.disk.add_fault(Fault {
        times: 2,
        ..Fault::once(OpKind::SyncDir, "packs")
    });
    assert!(session.writer.flush().await.is_err());
    let host = host.restart(host.disk.kill()).await;
    let packs = host.files("packs");
    assert_eq!(packs.len(), 2);
    host.backup(0..4).await.unwrap();
    assert_eq!(host.files("packs"), packs);
    for _ in 0..16 {
        assert_eq!(
            host.after_power_loss().await.restore_all().await.unwrap(),
            [4]
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_fails_a_backup_and_a_prune_still_frees_it() {
    let host = Host::new(None, [0..200, 190..210]).await;
    let files = host.files("");
    host.disk.set_limit(Some(1 << 20));
    host.disk.set_limit(Some((1 << 20) - host.disk.available()));
    assert_eq!(host.backup(200..220).await.unwrap_err().code, Code::NoSpace);
    assert_eq!(host.files(""), files);
    assert!(host.prune(1).await.unwrap().freed_bytes > 40_000);
    host.backup(200..220).await.unwrap();
    assert_eq!(host.restore_all().await.unwrap(), [210, 220]);
}
