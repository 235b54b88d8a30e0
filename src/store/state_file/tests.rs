//! Pins the bytes of the small state files, and how each is treated when it is corrupt or
//! unreadable. A build that writes different bytes cannot open existing data directories.

use crate::chunks::ChunkStore;
use crate::incarnation;
use crate::replica_list::{self, NewestReplica, ReplicaList};
use crate::scrub_checkpoint::{
    self, ScrubCheckpoint, ScrubCheckpoints, ScrubPosition, ScrubRun, ScrubTarget,
};
use crate::wal::Wal;
use bytes::Bytes;
use dfs_core::error::Code;
use dfs_core::types::{ChunkHash, Compression, GroupId, ReplicaId, WallTime};
use dfs_env::sim::{self, SimDisk};
use dfs_env::{Disk, Rng};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

const INCARNATION_UNCONFIRMED: &str = "0100000000000000 0807060504030201 00 f9b5aa31";
const INCARNATION_CONFIRMED: &str = "0100000000000000 0807060504030201 01 fa36c1c3";
const SCRUB: &str = "6466732d73637262 \
     02 01 0209 05 010e 03 01 01 01 04 06 01 0208 0101 \
     0707070707070707070707070707070707070707070707070707070707070707 \
     72a70f3d";
const REPLICA_LIST: &str = "6466732d72657073 \
     0000000000000000 0700000000000000 01 \
     0900000000000000 0300000000000000 00 \
     28fabdcc";
const QUARANTINE: &str =
    "6437b3ac38465133ffb63b75273a8db548c558465d79db03fd359c6cd5bd9d85 9d63364a";
const SALT: &str = "6466732d73616c74 0807060504030201 fbda28f4";

const NUMBER: u64 = 0x0102_0304_0506_0708;

fn unhex(text: &str) -> Bytes {
    let digits = text.replace(' ', "");
    let byte = |at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap();
    (0..digits.len()).step_by(2).map(byte).collect()
}

async fn empty_dir() -> (SimDisk, &'static Path) {
    let disk = SimDisk::new(1);
    let dir = Path::new("/node");
    disk.create_dir(dir).await.unwrap();
    (disk, dir)
}

#[tokio::test]
async fn incarnation_file_has_its_pinned_bytes_and_must_be_intact() {
    let (disk, dir) = empty_dir().await;
    let path = dir.join("starts");
    incarnation::begin(&disk, dir, NUMBER).await.unwrap();
    assert_eq!(disk.contents(&path), Some(unhex(INCARNATION_UNCONFIRMED)));
    incarnation::confirm(&disk, dir).await.unwrap();
    assert_eq!(disk.contents(&path), Some(unhex(INCARNATION_CONFIRMED)));

    let code = async || incarnation::begin(&disk, dir, 9).await.unwrap_err().code;
    assert!(disk.flip_bit(&path, 0, 0));
    assert_eq!(code().await, Code::Corrupt);
    disk.add_bad_range(&path, 0..1);
    assert_eq!(code().await, Code::Failed);
}

#[tokio::test]
async fn scrub_checkpoints_have_their_pinned_bytes_and_report_corruption() {
    let (disk, dir) = empty_dir().await;
    let path = dir.join("scrubbed");
    let read = async || scrub_checkpoint::read(&disk, dir).await;
    assert_eq!(read().await, Ok(ScrubCheckpoints::new()));
    let checkpoint = ScrubCheckpoint {
        age_ms: 5,
        completed: Some(WallTime(7)),
        verified: 3,
        corrupt: 1,
        run: Some(ScrubRun {
            is_requested: true,
            elapsed_ms: 4,
            read_bytes: 6,
            position: Some(ScrubPosition {
                packs: 2..8,
                suspect_packs: [1].into(),
                next_chunk: ChunkHash([7; 32]),
            }),
        }),
    };
    let all = ScrubCheckpoints::from([(ScrubTarget::Disk(9), checkpoint)]);
    scrub_checkpoint::write(&disk, dir, &all).await.unwrap();
    assert_eq!(disk.contents(&path), Some(unhex(SCRUB)));
    assert_eq!(read().await, Ok(all));

    assert!(disk.flip_bit(&path, 0, 0));
    assert_eq!(read().await.unwrap_err().code, Code::Corrupt);
    disk.add_bad_range(&path, 0..1);
    assert_eq!(read().await.unwrap_err().code, Code::Failed);
}

#[tokio::test]
async fn replica_list_has_its_pinned_bytes_and_is_ignored_if_corrupt() {
    let (disk, dir) = empty_dir().await;
    let path = dir.join("replicas");
    let row = |group, replica, present| {
        let replica = ReplicaId(replica);
        (GroupId(group), NewestReplica { replica, present })
    };
    let list = ReplicaList::from([row(0, 7, true), row(9, 3, false)]);
    assert_eq!(replica_list::load(&disk, dir).await, Ok(None));
    replica_list::save(&disk, dir, &list).await.unwrap();
    assert_eq!(disk.contents(&path), Some(unhex(REPLICA_LIST)));
    assert_eq!(replica_list::load(&disk, dir).await, Ok(Some(list)));

    assert!(disk.flip_bit(&path, 8, 0));
    assert_eq!(replica_list::load(&disk, dir).await, Ok(None));
}

#[tokio::test(start_paused = true)]
async fn quarantine_file_has_its_pinned_bytes_and_is_ignored_if_corrupt() {
    let (disk, dir) = empty_dir().await;
    let path = dir.join("damaged-chunks");
    let open = async || {
        let (env, handles) = sim::env_on(1, disk.clone());
        let index = handles.engine(&dir.join("index"));
        ChunkStore::open(env, dir, index).await.unwrap()
    };
    let store = open().await;
    let id = ChunkHash::of(b"abc").into();
    let mut writer = store.begin(id, 3, Compression::Off).await.unwrap();
    writer.write(Bytes::from_static(b"abc")).await.unwrap();
    writer.finish().await.unwrap();
    let pack = dir.join("packs/0000000001.pack");
    let data_offset = disk.contents(&pack).unwrap().len() as u64 - 64;
    assert!(disk.flip_bit(&pack, data_offset, 0));
    assert_eq!(store.verify(id).await.unwrap_err().code, Code::Corrupt);
    tokio::time::sleep(Duration::from_secs(5)).await;
    drop(store);
    assert_eq!(disk.contents(&path), Some(unhex(QUARANTINE)));
    assert_eq!(open().await.quarantined_count(), 1);

    assert!(disk.flip_bit(&path, 32, 0));
    assert_eq!(open().await.quarantined_count(), 0);
}

#[tokio::test(start_paused = true)]
async fn salt_file_has_its_pinned_bytes_and_is_rewritten_if_corrupt() {
    struct Constant;
    impl Rng for Constant {
        fn fill(&self, out: &mut [u8]) {
            out.copy_from_slice(&NUMBER.to_le_bytes());
        }
    }
    let (mut env, handles) = sim::env(1);
    env.rng = Arc::new(Constant);
    let dir = Path::new("/log");
    let path = Path::new("/log/salt");
    for _ in 0..2 {
        Wal::open(env.clone(), dir).await.unwrap().close().await;
        assert_eq!(handles.disk.contents(path), Some(unhex(SALT)));
        assert!(handles.disk.flip_bit(path, 8, 0));
    }
}
