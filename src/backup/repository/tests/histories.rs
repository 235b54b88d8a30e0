//! The old versions and delete markers of versioned trees.

use super::host::{Host, affected, content, dir, file, manifest};
use crate::format::{BackupEntry, BlobRef, HistoryEncoder, decode_entries, decode_versions};
use crate::repository::BlobKind;
use dfs_core::types::{DfsPath, FileVersion, Kind, Name};
use serde_json::json;

fn numbered(mut entry: BackupEntry, number: u64) -> BackupEntry {
    let version = json!({"id": format!("{number}-7"), "file": 7, "author": 0});
    entry.version = serde_json::from_str(&version.to_string()).unwrap();
    entry
}

fn empty(kind: Kind) -> BackupEntry {
    BackupEntry::new(Name::parse("a").unwrap(), kind)
}

fn lines(entries: &[&BackupEntry]) -> Vec<u8> {
    let line = |entry: &&BackupEntry| serde_json::to_string(entry).unwrap() + "\n";
    String::from_iter(entries.iter().map(line)).into()
}

#[tokio::test(start_paused = true)]
async fn a_prune_keeps_old_versions_and_verify_names_their_loss() {
    let host = Host::new(None, None).await;
    let session = host.repository().begin_backup().await.unwrap();
    let writer = &session.writer;
    let blob = writer.add(BlobKind::Data, vec![content(0)]).await.unwrap()[0];
    let mut encoder = HistoryEncoder::before(FileVersion(2));
    assert_eq!(encoder.push(&numbered(file("a", blob), 1)), Ok(None));
    let parts = Vec::from_iter(encoder.finish());
    let mut marker = numbered(empty(Kind::DeleteMarker), 2);
    marker.version.as_mut().unwrap().history = writer.add(BlobKind::Listing, parts).await.unwrap();
    let root = dir(writer, &[marker, empty(Kind::Dir)]).await.unwrap();
    let backup = session.commit(manifest(root, 0..1)).await.unwrap();
    session.close().await;
    let path = DfsPath::parse("/a").unwrap();
    let found = session.reader.lookup(&backup.manifest, &path).await;
    assert_eq!(found.unwrap().kind, Kind::Dir);
    assert_eq!(host.prune(1).await.unwrap().freed_bytes, 0);
    assert!(host.verify().await.is_ok);
    let (pack, _) = host.copies(BlobRef::of(&content(0))).await.remove(0);
    host.env.disk.remove(&pack).await.unwrap();
    assert_eq!(affected(&host.verify().await), ["/a"]);
}

#[test]
fn only_a_directory_may_repeat_the_name_of_a_marker() {
    let marker = &numbered(empty(Kind::DeleteMarker), 1);
    let dir = &empty(Kind::Dir);
    let file = &empty(Kind::File);
    let is_valid = |all: &[&BackupEntry]| decode_entries(&lines(all), &mut String::new()).is_ok();
    assert!(is_valid(&[marker, dir]));
    assert!(!is_valid(&[dir, marker]));
    assert!(!is_valid(&[marker, marker]));
    assert!(!is_valid(&[marker, file]));
    assert!(!is_valid(&[marker, dir, dir]));
}

#[test]
fn a_history_descends_and_does_not_nest() {
    let version = |number| numbered(empty(Kind::File), number);
    let is_valid = |all: &[&BackupEntry]| decode_versions(&lines(all), &mut FileVersion(3)).is_ok();
    let mut nested = version(1);
    nested.version.as_mut().unwrap().history = vec![BlobRef::of(b"part")];
    assert!(is_valid(&[&version(2), &version(1)]));
    assert!(!is_valid(&[&version(1), &version(2)]));
    assert!(!is_valid(&[&version(3)]));
    assert!(!is_valid(&[&nested]));
    assert!(!is_valid(&[&empty(Kind::File)]));
    assert!(!is_valid(&[&numbered(empty(Kind::Dir), 1)]));
}

/// The line never changes: it proves that no field of format 2 was renamed or dropped.
#[test]
fn the_golden_version_decodes_and_encodes_to_the_same_bytes() {
    let golden = include_bytes!("../../../../testdata/backup-2/version.json");
    let versions = decode_versions(golden, &mut FileVersion(9)).unwrap();
    assert_eq!(lines(&[&versions[0]]), golden);
}
