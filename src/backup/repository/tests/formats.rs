//! Large directories, files and packs, and the golden repositories.

use super::host::{Host, content, dir, encode, file, manifest, restore};
use crate::format::{BackupExtent, BlobRef, RepositoryKey};
use crate::repository::files::Folder;
use crate::repository::{BlobKind, Repository, RepositoryOptions};
use bytes::Bytes;
use dfs_client::NoProgress;
use dfs_core::types::Kind;
use dfs_env::sim::OpKind;
use futures::TryStreamExt;
use futures::future::try_join_all;

#[tokio::test(start_paused = true)]
async fn a_large_directory_is_read_with_few_requests_and_changed_in_one_part() {
    let host = Host::new(Some(1), Some(1..4_000)).await;
    let blobs = host.stored_blobs().await;
    assert!(blobs > 3_999 + 2, "the directory has several parts");
    let backup = host.backup(0..4_000).await.unwrap();
    assert_eq!(host.stored_blobs().await, blobs + 3);
    let reader = host.repository().reader().await.unwrap();
    let reads = host.disk.count(OpKind::Read);
    restore(&reader, &backup).await.unwrap();
    assert_eq!(host.disk.count(OpKind::Read), reads + 5);
}

#[tokio::test(start_paused = true)]
async fn a_prune_keeps_the_blobs_of_a_long_list_of_extents() {
    let host = Host::new(None, None).await;
    let session = host.repository().begin_backup().await.unwrap();
    let blob = session
        .writer
        .add(BlobKind::Data, vec![content(0)])
        .await
        .unwrap()[0];
    let extents = [BackupExtent::Blob(blob), BackupExtent::Hole(700)].repeat(2_500);
    let mut entries = [file("sparse", blob)];
    entries[0].size = 2_500_000;
    session
        .writer
        .set_extents(&mut entries[0], extents.clone())
        .await
        .unwrap();
    assert_eq!(entries[0].parts.len(), 2);
    let root = dir(&session.writer, &entries).await.unwrap();
    session.commit(manifest(root, 0..1)).await.unwrap();
    session.close().await;
    assert_eq!(host.prune(1).await.unwrap().freed_bytes, 0);
    assert_eq!(session.reader.extents(&entries[0]).await.unwrap(), extents);
    entries[0].size += 1;
    assert!(session.reader.extents(&entries[0]).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_store_each_blob_once_across_packs() {
    let host = Host::new(None, None).await;
    let session = host.repository().begin_backup().await.unwrap();
    let blobs: Vec<Bytes> = (0..33_000)
        .map(|number| number.to_string().into())
        .collect();
    let overlapping = blobs.windows(4_000).step_by(2_900);
    try_join_all(overlapping.map(|it| session.writer.add(BlobKind::Data, it.into())))
        .await
        .unwrap();
    session.close().await;
    assert_eq!(host.files("packs").len(), 2);
    assert_eq!(host.stored_blobs().await, blobs.len());
}

/// dfs 0.31 wrote them, and they never change. Encoding each listing and manifest again proves that
/// no field was renamed or dropped.
#[tokio::test]
async fn the_golden_repositories_decode_and_encode_to_the_same_bytes() {
    let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../../testdata/backup-1");
    let key = std::fs::read_to_string(format!("{golden}/test.key")).unwrap();
    for (name, key) in [("plain", None), ("encrypted", RepositoryKey::parse(&key))] {
        let env = dfs_env::real::env(tokio::runtime::Handle::current());
        let options = RepositoryOptions {
            key,
            bytes_per_second: None,
        };
        let repository = Repository::new(env, &format!("{golden}/{name}"), options).unwrap();
        let manifest = repository.find_backup("latest").await.unwrap().manifest;
        let stored = repository.list(Folder::Backups).await.unwrap()[0];
        assert_eq!(
            repository.read_file(stored).await.unwrap(),
            manifest.encode()
        );
        let reader = repository.reader().await.unwrap();
        let packs = reader.index.read().packs().to_vec();
        assert!(packs.iter().all(|pack| pack.is_saved));
        reader.scrub(packs, &NoProgress).await.unwrap();
        assert!(reader.corruption().is_empty());

        let mut files = 0;
        let mut stack = vec![manifest.root];
        while let Some(entry) = stack.pop() {
            if entry.kind != Kind::Dir {
                reader.extents(&entry).await.unwrap();
                files += 1;
                continue;
            }
            let entries = reader.entries(&entry).try_concat().await.unwrap();
            assert!(
                encode(&entries)
                    .iter()
                    .map(|part| BlobRef::of(part))
                    .eq(entry.parts)
            );
            stack.extend(entries);
        }
        assert_eq!(files, manifest.files);
    }
}
