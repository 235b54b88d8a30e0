//! Tests of `RealDisk` behaviour that needs a real operating system.

use crate::disk::{Disk, DiskFile, OpenMode, WRITE_ALIGN};
use crate::real::disk::RealDisk;
use bytes::Bytes;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

const MIB: u64 = 1 << 20;

fn disk() -> RealDisk {
    RealDisk::new(2, 1)
}

async fn create(disk: &RealDisk, path: &Path) -> Arc<dyn DiskFile> {
    disk.open(path, OpenMode::CreateNew).await.unwrap()
}

fn allocated(path: &Path) -> u64 {
    std::fs::metadata(path).unwrap().blocks() * 512
}

#[tokio::test]
async fn zeroed_ranges_are_allocated() {
    let dir = tempfile::tempdir().unwrap();
    let disk = disk();
    let path = dir.path().join("a");
    let file = create(&disk, &path).await;
    file.zero(0, 4 * MIB).await.unwrap();
    file.sync().await.unwrap();
    assert!(allocated(&path) >= 4 * MIB);
    assert_eq!(file.len().await.unwrap(), 4 * MIB);
}

#[tokio::test]
async fn allocate_reserves_disk_blocks() {
    let dir = tempfile::tempdir().unwrap();
    let disk = disk();
    let path = dir.path().join("a");
    let file = create(&disk, &path).await;
    for end in [0, 2 * MIB] {
        file.allocate(end, 2 * MIB).await.unwrap();
    }
    file.sync().await.unwrap();
    assert!(allocated(&path) >= 4 * MIB);
    assert_eq!(file.len().await.unwrap(), 4 * MIB);
}

#[tokio::test]
async fn files_and_directories_are_private_to_their_owner() {
    let dir = tempfile::tempdir().unwrap();
    let disk = disk();
    let inner = dir.path().join("x/y");
    disk.create_dir(&inner).await.unwrap();
    create(&disk, &inner.join("a")).await;
    let mode = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(mode(&inner) & 0o077, 0);
    assert_eq!(mode(&inner.join("a")) & 0o077, 0);
}

/// Blocks the only general disk thread until a message is sent on the returned channel.
fn block(disk: &RealDisk) -> SyncSender<()> {
    let (release, wait) = sync_channel(1);
    disk.pools
        .disk
        .submit(Box::new(move || wait.recv().unwrap()));
    release
}

#[tokio::test]
async fn log_append_does_not_queue_behind_other_io() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::new(1, 1);
    let log = create(&disk, &dir.path().join("log")).await;
    let release = block(&disk);
    let entry = vec![Bytes::from_static(b"entry")];
    log.write_sync(0, entry).await.unwrap();
    let mut len = log.len();
    assert!(futures::poll!(&mut len).is_pending());
    release.send(()).unwrap();
    assert_eq!(len.await.unwrap(), 5);
}

#[tokio::test]
async fn a_chunk_sync_delays_neither_the_log_nor_a_read() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::new(1, 1);
    let file = create(&disk, &dir.path().join("a")).await;
    let (release, wait) = sync_channel::<()>(1);
    let blocker = Box::new(move || wait.recv().unwrap());
    disk.pools.bulk.submit(blocker);
    let mut chunk = file.write_bulk_sync(5, vec![Bytes::from_static(b"chunk")]);
    assert!(futures::poll!(&mut chunk).is_pending());
    let entry = vec![Bytes::from_static(b"entry")];
    file.write_sync(0, entry).await.unwrap();
    assert_eq!(&file.read_at(0, 10).await.unwrap()[..], b"entry");
    release.send(()).unwrap();
    chunk.await.unwrap();
    assert_eq!(&file.read_at(0, 10).await.unwrap()[..], b"entrychunk");
}

#[tokio::test]
async fn a_bulk_write_keeps_the_order_of_aligned_and_unaligned_parts() {
    let dir = tempfile::tempdir().unwrap();
    let disk = disk();
    let file = create(&disk, &dir.path().join("a")).await;
    let buffer: Bytes = (0..MIB).map(|at| (at % 251) as u8).collect();
    let aligned = buffer.slice(buffer.as_ptr().align_offset(WRITE_ALIGN)..);
    let long = 64 * WRITE_ALIGN;
    let lengths = [WRITE_ALIGN, long, 0, 100, WRITE_ALIGN - 100, long, 7, long];
    let parts = lengths.map(|len| aligned.slice(..len));
    file.write_bulk_sync(0, parts.to_vec()).await.unwrap();
    assert!(file.read_at(0, MIB as usize).await.unwrap() == parts.concat());
}

#[tokio::test]
async fn a_read_past_the_page_cache_returns_any_range() {
    let dir = tempfile::tempdir().unwrap();
    let disk = disk();
    let file = create(&disk, &dir.path().join("a")).await;
    let len = MIB as usize + 77;
    let content: Bytes = (0..len).map(|at| (at % 251) as u8).collect();
    // Without a sync, so that the bytes are only in the page cache.
    file.write_at(0, vec![content.clone()]).await.unwrap();
    for at in [0, 1, WRITE_ALIGN, len / 2, len - 1, len, len + WRITE_ALIGN] {
        for wanted in [0, 100, 1 << 18, (1 << 18) + 1, 2 * len] {
            let read = file.read_once(at as u64, wanted).await.unwrap();
            let expected = content.slice(at.min(len)..(at + wanted).min(len));
            assert!(read == expected, "{wanted} bytes at {at}");
            file.read_ahead(at as u64..(at + wanted) as u64).await;
            assert!(file.read_at(at as u64, wanted).await.unwrap() == expected);
        }
    }
}

#[tokio::test]
async fn dropping_the_future_does_not_cancel_the_write() {
    let dir = tempfile::tempdir().unwrap();
    let disk = RealDisk::new(1, 1);
    let file = create(&disk, &dir.path().join("a")).await;
    let release = block(&disk);
    {
        let mut write = file.write_at(0, vec![Bytes::from(vec![7; 1 << 20])]);
        assert!(futures::poll!(&mut write).is_pending());
    }
    release.send(()).unwrap();
    // With one thread, this runs after the write.
    assert_eq!(file.len().await.unwrap(), MIB);
}

#[tokio::test]
async fn many_concurrent_writes_all_complete() {
    let dir = tempfile::tempdir().unwrap();
    let disk = disk();
    let file = create(&disk, &dir.path().join("a")).await;
    let writes = (0..2_000u64).map(|number| {
        let data = Bytes::from(number.to_le_bytes().to_vec());
        file.write_at(8 * number, vec![data])
    });
    futures::future::try_join_all(writes).await.unwrap();
    let all = file.read_at(0, 16_000).await.unwrap();
    for (number, bytes) in (0..2_000u64).zip(all.chunks(8)) {
        assert_eq!(bytes, number.to_le_bytes());
    }
}

/// Returns a buffer that starts at a block-aligned address.
fn aligned(len: usize, fill: u8) -> Bytes {
    let memory = Bytes::from(vec![fill; len + WRITE_ALIGN]);
    let before = memory.as_ptr().align_offset(WRITE_ALIGN);
    memory.slice(before..before + len)
}

#[tokio::test]
async fn direct_and_buffered_writes_are_coherent() {
    let dir = tempfile::tempdir().unwrap();
    let disk = disk();
    let file = create(&disk, &dir.path().join("a")).await;
    let mut expected = Vec::new();
    let parts = [
        aligned(8 * WRITE_ALIGN, 1),
        aligned(WRITE_ALIGN, 2),
        aligned(8 * WRITE_ALIGN, 3).slice(1..WRITE_ALIGN + 1),
        aligned(WRITE_ALIGN + 5, 4),
        aligned(7, 5),
    ];
    for part in parts {
        let at = expected.len() as u64;
        expected.extend_from_slice(&part);
        file.write_behind(at, vec![part]).await.unwrap();
    }
    file.write_sync(expected.len() as u64, vec![Bytes::from_static(b"end")])
        .await
        .unwrap();
    expected.extend_from_slice(b"end");
    // Overwrite cached pages in the middle of the file.
    let over = aligned(2 * WRITE_ALIGN, 6);
    let at = 3 * WRITE_ALIGN;
    expected[at..at + over.len()].copy_from_slice(&over);
    let two = vec![over.slice(..WRITE_ALIGN), over.slice(WRITE_ALIGN..)];
    file.write_behind(at as u64, two).await.unwrap();
    assert_eq!(file.read_at(0, 1 << 20).await.unwrap(), expected);
}
