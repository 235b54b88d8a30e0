//! Flipped bits, and missing or truncated files.

use super::host::{Host, affected};
use crate::repository::VerifyOptions;
use dfs_client::NoProgress;
use dfs_core::error::Code;
use dfs_env::sim::OpKind;

async fn is_latest_complete(host: &Host) -> bool {
    let backup = host.repository().find_backup("latest").await.unwrap();
    let reader = host.repository().reader().await.unwrap();
    reader.is_complete(&backup.manifest).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn verify_finds_a_flipped_bit_anywhere() {
    for key in [None, Some(1)] {
        let base = Host::new(key, Some(0..2)).await;
        assert!(base.verify().await.is_ok);
        for (path, len) in base
            .disk
            .files()
            .into_iter()
            .filter(|(path, _)| !path.ends_with("config"))
        {
            // The step is shorter than a tag.
            for offset in (0..len).rev().step_by(15) {
                let host = base.after_power_loss().await;
                assert!(host.disk.flip_bit(&path, offset, (offset % 8) as u8));
                let report = host.verify().await;
                assert!(
                    !report.is_ok && path.ends_with(&report.corrupt_files[0]),
                    "{path:?} {offset}"
                );
                if !path.starts_with("/repo/backups") {
                    assert_eq!(host.restore_all().await.is_ok(), report.affected.is_empty());
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_backup_repairs_what_verify_found_and_a_prune_removes_the_rest() {
    for fault in ["bit", "sector", "truncation"] {
        let host = Host::new(Some(1), [0..4, 2..5]).await;
        let (pack, offset) = host.locate(3).await;
        match fault {
            "bit" => assert!(host.disk.flip_bit(&pack, offset, 0)),
            "sector" => host.disk.add_bad_range(&pack, offset..offset + 1),
            _ => assert!(host.disk.truncate(&pack, offset + 1)),
        }
        assert_eq!(affected(&host.verify().await), ["/dir/00003"; 2], "{fault}");
        assert_eq!(host.restore_all().await.unwrap_err().code, Code::Corrupt);
        assert!(host.prune(9).await.unwrap().has_lost_data);
        assert!(host.files("packs").contains(&pack));
        assert!(!is_latest_complete(&host).await);

        host.backup(2..6).await.unwrap();
        assert!(host.verify().await.is_ok);
        assert_eq!(host.restore_all().await.unwrap(), [4, 5, 6]);
        host.prune(9).await.unwrap();
        assert!(host.files("corrupt").is_empty() && !host.files("packs").contains(&pack));
        assert_eq!(host.restore_all().await.unwrap(), [4, 5, 6]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_pack_that_was_replaced_from_a_copy_is_no_longer_recorded() {
    let host = Host::new(None, Some(0..2)).await;
    let (pack, offset) = host.locate(0).await;
    for is_intact in [false, true] {
        host.disk.flip_bit(&pack, offset, 0);
        assert_eq!(host.verify().await.is_ok, is_intact);
        assert_eq!(host.files("corrupt").is_empty(), is_intact);
    }
}

#[tokio::test(start_paused = true)]
async fn a_backup_with_a_missing_pack_is_not_reused() {
    for has_index in [true, false] {
        let host = Host::new(None, [0..2, 1..4]).await;
        if !has_index {
            host.remove_all("index").await;
        }
        assert!(is_latest_complete(&host).await);
        host.env.disk.remove(&host.locate(1).await.0).await.unwrap();
        assert!(!is_latest_complete(&host).await);
        let quick = VerifyOptions {
            backup: Some("latest".into()),
            is_quick: true,
        };
        let report = host.repository().verify(&quick, &NoProgress).await.unwrap();
        assert_eq!(affected(&report), ["/dir/00001"]);
        host.backup(0..5).await.unwrap();
        assert_eq!(host.restore_all().await.unwrap(), [2, 4, 5]);
    }
}

#[tokio::test(start_paused = true)]
async fn an_intact_backup_is_known_to_be_complete_without_a_read() {
    let host = Host::new(None, Some(0..2)).await;
    let backup = host.backup(1..3).await.unwrap();
    host.backup(5..9).await.unwrap();
    let reader = host.repository().reader().await.unwrap();
    let reads = host.disk.count(OpKind::Read);
    assert!(reader.is_complete(&backup.manifest).await.unwrap());
    assert_eq!(host.disk.count(OpKind::Read), reads);
}
