//! What a prune keeps and removes.

use super::host::{Host, affected, content, restore, store};
use crate::format::{BlobRef, Hex};
use crate::repository::{Backup, BackupList, Retention};
use dfs_client::NoProgress;
use dfs_core::error::Code;
use dfs_core::types::{DfsPath, WallTime};
use std::time::Duration;

#[tokio::test(start_paused = true)]
async fn retention_and_ids_respect_each_source() {
    let template = Host::new(None, None).await.backup(0..1).await.unwrap();
    let backup = |number: u8| {
        let mut manifest = template.manifest.clone();
        manifest.created = WallTime(number.into());
        match number {
            0 => manifest.path = DfsPath::root(),
            1 => manifest.cluster = Hex([0; 16]),
            _ => {}
        }
        Backup {
            id: Hex([number; 16]),
            manifest,
        }
    };
    let mut backups: Vec<_> = (0..6).map(backup).collect();
    let expired = |keep_last, keep_ms: Option<u64>| -> Vec<u8> {
        let retention = Retention {
            keep_last,
            keep_for: keep_ms.map(Duration::from_millis),
        };
        retention
            .expired(&backups, WallTime(10))
            .iter()
            .map(|id| id.0[0])
            .collect()
    };
    assert!(expired(None, None).is_empty());
    assert_eq!(expired(Some(0), Some(0)), [2, 3, 4]);
    assert_eq!(expired(None, Some(7)), [2, 3]);
    assert_eq!(expired(Some(3), Some(7)), [2]);
    assert_eq!(expired(Some(1), Some(8)), [2]);

    backups[4].manifest.failed = 1;
    backups[5].manifest.failed = 1;
    let only_one = Retention {
        keep_last: Some(1),
        keep_for: None,
    };
    assert_eq!(
        only_one.expired(&backups, WallTime(10)),
        [backups[2].id, backups[4].id]
    );

    let list = BackupList {
        backups,
        unreadable: Vec::new(),
    };
    assert_eq!(list.resolve("03"), Ok(Hex([3; 16])));
    let codes = ["latest", "0", "f", ""].map(|text| list.resolve(text).unwrap_err().code);
    assert_eq!(
        codes,
        [Code::Usage, Code::Usage, Code::NotFound, Code::NotFound]
    );
}

#[tokio::test(start_paused = true)]
async fn backups_with_other_exclusions_or_of_another_user_displace_none() {
    let template = Host::new(None, None).await.backup(0..1).await.unwrap();
    let backup = |number: u8| {
        let mut manifest = template.manifest.clone();
        match number {
            3 | 4 => manifest.excludes = vec!["*.db".to_owned()],
            5 | 6 => manifest.user = "another".to_owned(),
            _ => {}
        }
        let id = Hex([number; 16]);
        Backup { id, manifest }
    };
    let backups: Vec<_> = (0..7).map(backup).collect();
    let retention = Retention {
        keep_last: Some(2),
        keep_for: None,
    };
    assert_eq!(retention.expired(&backups, WallTime(10)), [backups[0].id]);
}

#[tokio::test(start_paused = true)]
async fn nothing_is_pruned_while_a_manifest_or_listing_is_unreadable() {
    for is_manifest in [true, false] {
        let host = Host::new(None, [0..2, 2..4]).await;
        let backup = host.backup(4..6).await.unwrap();
        let (path, offset) = if is_manifest {
            (format!("/repo/backups/{}", backup.id).into(), 0)
        } else {
            host.copies(backup.manifest.root.parts[0]).await.remove(0)
        };
        host.disk.flip_bit(&path, offset, 0);
        let files = host.files("");
        assert_eq!(host.prune(1).await.unwrap_err().code, Code::Corrupt);
        assert_eq!(host.files(""), files);
        assert_eq!(affected(&host.verify().await), ["/"]);
        host.repository()
            .remove_backups(&[backup.id])
            .await
            .unwrap();
        host.prune(1).await.unwrap();
        assert_eq!(host.restore_all().await.unwrap(), [4]);
    }
}

#[tokio::test(start_paused = true)]
async fn of_two_copies_a_prune_keeps_the_intact_one() {
    for corrupt_copy in 0..2 {
        let host = Host::new(None, None).await;
        let session = host.repository().begin_backup().await.unwrap();
        host.backup(0..2).await.unwrap();
        session
            .commit(store(&session, 0..2).await.unwrap())
            .await
            .unwrap();
        session.close().await;
        let (pack, offset) = host
            .copies(BlobRef::of(&content(0)))
            .await
            .remove(corrupt_copy);
        host.disk.flip_bit(&pack, offset, 0);
        assert_eq!(host.restore_all().await.unwrap(), [2, 2]);
        host.prune(9).await.unwrap();
        assert_eq!(host.restore_all().await.unwrap(), [2, 2]);
        assert_eq!(host.stored_blobs().await, 2 + 2);
    }
}

#[tokio::test(start_paused = true)]
async fn a_reader_follows_the_blobs_that_a_prune_moves() {
    let host = Host::new(Some(1), Some(0..4)).await;
    let backup = host.backup(2..5).await.unwrap();
    let reader = host.repository().reader().await.unwrap();
    let (pack, _) = host.locate(2).await;
    host.prune(1).await.unwrap();
    assert!(!host.files("packs").contains(&pack));
    assert_eq!(restore(&reader, &backup).await, Ok(2..5));
}

#[tokio::test(start_paused = true)]
async fn small_index_files_and_packs_are_merged_but_not_by_a_preview() {
    let host = Host::new(None, (0..36).map(|number| number..number + 1)).await;
    assert_eq!(host.files("index").len(), 3);
    let mutations = host.disk.mutations();
    let retention = Retention {
        keep_last: Some(30),
        keep_for: None,
    };
    let preview = host
        .repository()
        .preview_prune(retention, &NoProgress)
        .await
        .unwrap();
    assert_eq!(host.disk.mutations(), mutations);
    assert_eq!(host.prune(30).await.unwrap().removed, preview.removed);
    assert_eq!(host.files("packs").len(), 2);
    assert_eq!(host.restore_all().await.unwrap(), Vec::from_iter(7..=36));
}
