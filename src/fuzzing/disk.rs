//! Fuzz targets for on-disk formats: log segments, packs, chunk files and Raft snapshots. Each
//! input is written to a file on a simulated disk and opened the way a node opens it.

use bytes::Bytes;
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{
    ChunkHash, ChunkId, Compression, FragmentId, GroupId, Keyspace, LogIndex, Redundancy, ReplicaId,
};
use dfs_env::sim::{self, SimHandles};
use dfs_env::{Env, OpenMode};
use dfs_store::chunks::{ChunkOptions, ChunkStore, FragmentTrailer, OutboardBuilder};
use dfs_store::meta::snapshot::{self, RaftSnapshotMeta, RaftSnapshotReader};
use dfs_store::meta::{
    FlushOptions, MetaStore, ReplicaApplyState, ReplicaKeyspaces, ReplicaRecord,
};
use dfs_store::wal::{LogEntry, LogPosition, Wal, WalOptions};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

const DIR: &str = "/node";
const SAMPLE_BYTE: u8 = 7;
const RAFT_SNAPSHOT: &str = "/node/snapshot";
const PACK: &str = "/node/packs/0000000001.pack";
const SEGMENT_BYTES: usize = 8 << 10;
/// Most entries that are read per group.
const ENTRIES_MAX: u64 = 1_000;

/// Runs a future on a new single-threaded runtime.
fn run<T>(work: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread()
        .enable_time()
        .build()
        .expect("a runtime without I/O")
        .block_on(work)
}

/// Returns a simulated environment whose disk holds one file.
async fn env_with_file(path: &Path, bytes: &[u8]) -> (Env, SimHandles) {
    let (env, handles) = sim::env(1);
    write(&env, path, bytes).await;
    (env, handles)
}

async fn write(env: &Env, path: &Path, bytes: &[u8]) {
    let dir = path.parent().expect("a file in a directory");
    env.disk.create_dir(dir).await.expect("a simulated disk");
    let file = env
        .disk
        .open(path, OpenMode::CreateNew)
        .await
        .expect("a new disk");
    let parts = vec![Bytes::copy_from_slice(bytes)];
    file.write_sync(0, parts).await.expect("a simulated disk");
    env.disk.sync_dir(dir).await.expect("a simulated disk");
}

fn assert_no_panics_and_stop(handles: &SimHandles) {
    assert_eq!(handles.spawn.panics(), Vec::<String>::new());
    handles.spawn.stop();
}

fn segment(number: u64) -> PathBuf {
    PathBuf::from(format!("{DIR}/log/{number:016x}.wal"))
}

fn wal_options() -> WalOptions {
    WalOptions {
        segment_bytes: SEGMENT_BYTES as u64,
        cache_bytes: 1 << 10,
        sync_marker_after: Duration::from_millis(5),
        on_fatal: Arc::new(|what, error| panic!("{what}: {error}")),
        ..WalOptions::default()
    }
}

/// Opens a log that consists of this one segment, padded to the segment size, and then reopens it.
/// A torn tail must stay flagged, and groups without one must have the same entries both times.
pub(crate) fn log_segment(bytes: &[u8]) {
    run(async {
        let mut bytes = bytes.to_vec();
        bytes.resize(bytes.len().max(SEGMENT_BYTES), 0);
        let (env, handles) = env_with_file(&segment(1), &bytes).await;
        let dir = Path::new(DIR).join("log");
        let Ok(wal) = Wal::open_with(env, &dir, wal_options()).await else {
            return;
        };
        let found = entries(&wal).await;
        let torn = torn_groups(&wal);
        wal.close().await;
        assert_no_panics_and_stop(&handles);
        let (env, handles) = sim::env_on(1, handles.disk.kill());
        let reopened = Wal::open_with(env, &dir, wal_options())
            .await
            .expect("the log opened the first time");
        assert!(
            torn.iter()
                .all(|group| reopened.state(*group).torn_tail.is_some())
        );
        let without_torn = |found: Vec<(GroupId, LogEntry)>| -> Vec<_> {
            let known = |(group, _): &(GroupId, LogEntry)| !torn.contains(group);
            found.into_iter().filter(known).collect()
        };
        assert_eq!(without_torn(entries(&reopened).await), without_torn(found));
        reopened.close().await;
        assert_no_panics_and_stop(&handles);
    });
}

/// Returns the groups whose last log batch may be lost.
fn torn_groups(wal: &Wal) -> Vec<GroupId> {
    let groups = wal.groups().into_iter();
    groups
        .filter(|group| wal.state(*group).torn_tail.is_some())
        .collect()
}

/// Returns all intact entries of a log.
async fn entries(wal: &Wal) -> Vec<(GroupId, LogEntry)> {
    let mut found = Vec::new();
    for group in wal.groups() {
        let state = wal.state(group);
        let first = state
            .purged
            .map_or(1, |purged| purged.index.0.saturating_add(1));
        let last = state.last.map_or(0, |last| last.index.0);
        for index in (first..=last).take(ENTRIES_MAX as usize) {
            let end = LogIndex(index.saturating_add(1));
            if let Ok(read) = wal.read(group, LogIndex(index), end, 1).await {
                found.extend(read.into_iter().map(|entry| (group, entry)));
            }
        }
    }
    found
}

pub(crate) fn log_segments() -> Vec<Vec<u8>> {
    let at = |index| LogPosition {
        term: 1,
        leader: 7,
        index: LogIndex(index),
    };
    let entry = |index: u64| LogEntry {
        position: at(index),
        payload: Bytes::from(format!("entry {index}")),
    };
    run(async {
        let (env, handles) = sim::env(1);
        let dir = Path::new(DIR).join("log");
        let wal = Wal::open_with(env, &dir, wal_options())
            .await
            .expect("a new log");
        let group = GroupId(1);
        wal.save_vote(group, Bytes::from_static(b"vote"))
            .await
            .expect("a simulated disk");
        let append = wal.append(group, (1..=3).map(entry).collect(), Box::new(drop));
        append.expect("the entries are in order");
        wal.truncate_after(group, Some(at(2)))
            .await
            .expect("the entry exists");
        wal.purge(group, at(1)).await.expect("the entry exists");
        wal.append(GroupId(2), vec![entry(1)], Box::new(drop))
            .expect("the entries are in order");
        wal.save_vote(GroupId(2), Bytes::from_static(b"v"))
            .await
            .expect("a simulated disk");
        let torn = handles.disk.contents(&segment(1));
        // The writer records the synced position after it has been idle.
        let contents = |bytes: &Option<Bytes>| bytes.as_ref().map(|bytes| bytes.to_vec());
        for _ in 0..100 {
            tokio::time::sleep(Duration::from_millis(5)).await;
            if contents(&handles.disk.contents(&segment(1))) != contents(&torn) {
                break;
            }
        }
        let synced = handles.disk.contents(&segment(1));
        let trim = |bytes: Option<Bytes>| {
            let bytes = bytes.expect("the log has a segment");
            let end = bytes
                .iter()
                .rposition(|byte| *byte != 0)
                .map_or(0, |at| at + 1);
            bytes[..end.next_multiple_of(512)].to_vec()
        };
        vec![trim(torn), trim(synced)]
    })
}

/// Returns limits so small that short inputs reach every code path.
fn chunk_options() -> ChunkOptions {
    ChunkOptions {
        pack_chunk_bytes_max: 2_048,
        pack_outboard_above_bytes: 1_024,
        chunk_bytes_max: 1 << 20,
        pack_bytes_max: 6 << 10,
        pack_records_max: 12,
        group_bytes: 1_024,
        slice_bytes: 4_096,
        queued_bytes_max: 16 << 10,
        index_changes_max: 16,
        compact_in_background: false,
        on_fatal: Arc::new(|what, error| panic!("{what}: {error}")),
        ..ChunkOptions::default()
    }
}

async fn chunk_store(env: Env, handles: &SimHandles) -> Option<Arc<ChunkStore>> {
    let engine = handles.engine(&Path::new(DIR).join("index"));
    ChunkStore::open_with(env, Path::new(DIR), engine, chunk_options())
        .await
        .ok()
}

/// Fixes the checksum of every block that starts with the header magic, so that inputs get past the
/// checksum check.
fn with_checksums(bytes: &[u8]) -> Vec<u8> {
    let mut bytes = bytes.to_vec();
    for header in bytes.as_chunks_mut::<64>().0 {
        if header.starts_with(b"\x89dfs") {
            let checksum = crc32c::crc32c(&header[..60]);
            header[60..].copy_from_slice(&checksum.to_le_bytes());
        }
    }
    bytes
}

/// Opens a chunk store, reads all chunks (each read must match its hash), verifies the store, and
/// writes one more chunk.
async fn exercise_chunk_store(env: Env, handles: &SimHandles) {
    let Some(store) = chunk_store(env, handles).await else {
        return;
    };
    let listed = store
        .list(ChunkHash([0; 32]), None, 1_000)
        .await
        .unwrap_or_default();
    for (id, len) in listed {
        if let Ok(bytes) = store.read(id, 0, len).await {
            assert_eq!(
                ChunkHash::of(&bytes),
                id.chunk.hash,
                "the bytes do not match the chunk's hash"
            );
        }
        let _ = store.verify(id).await;
    }
    let id = put_sample(&store, 8, Compression::Off).await;
    let read = store
        .read(id, 0, 8)
        .await
        .expect("the chunk was just written");
    assert_eq!(read, vec![SAMPLE_BYTE; 8]);
    drop(store);
    assert_no_panics_and_stop(handles);
}

/// Opens the input as a pack. The first byte selects whether checksums are fixed.
pub(crate) fn pack(bytes: &[u8]) {
    let Some((fix_checksums, bytes)) = bytes.split_first() else {
        return;
    };
    let bytes = if fix_checksums & 1 == 1 {
        with_checksums(bytes)
    } else {
        bytes.to_vec()
    };
    run(async {
        let (env, handles) = env_with_file(Path::new(PACK), &bytes).await;
        exercise_chunk_store(env, &handles).await;
    });
}

/// Opens the input as a chunk file, named after the id in its footer. The first byte selects
/// whether checksums are fixed.
pub(crate) fn chunk_file(bytes: &[u8]) {
    let Some((fix_checksums, bytes)) = bytes.split_first() else {
        return;
    };
    let (data, footer) = bytes.split_at(bytes.len().saturating_sub(64));
    let bytes = if fix_checksums & 1 == 1 {
        [data, &with_checksums(footer)[..]].concat()
    } else {
        bytes.to_vec()
    };
    let hash = footer.get(24..56).and_then(|hash| hash.try_into().ok());
    let hash = ChunkHash(hash.unwrap_or([0; 32]));
    let text = match footer.get(56..59) {
        Some(&[data, parity, index]) if data > 0 => format!("{hash}.{data}+{parity}.{index}"),
        _ => hash.to_string(),
    };
    run(async {
        let path = Path::new(DIR)
            .join("chunks")
            .join(&text[..2])
            .join(&text[2..]);
        let (env, handles) = env_with_file(&path, &bytes).await;
        exercise_chunk_store(env, &handles).await;
    });
}

/// Stores the last fragment of a chunk of `len` equal bytes under 2+2: parity, or a replica if the
/// chunk is small.
async fn put_sample(store: &Arc<ChunkStore>, len: usize, compression: Compression) -> FragmentId {
    let chunk = Bytes::from(vec![SAMPLE_BYTE; len]);
    let mut builder = OutboardBuilder::new(GROUP_BYTES);
    builder.update(&chunk);
    let (hash, outboard) = builder.finish();
    let redundancy = Redundancy { data: 2, parity: 2 }.for_chunk(len as u32);
    let id = ChunkId { hash, redundancy }
        .fragments()
        .last()
        .expect("at least one");
    let trailer = id
        .is_parity()
        .then(|| FragmentTrailer::new(Arc::new(outboard)));
    let put = async {
        let mut writer = store.begin(id, len as u64, compression).await?;
        writer
            .write(chunk.slice(..len / redundancy.needed()))
            .await?;
        writer.finish_with(trailer).await
    };
    put.await.expect("a fault-free disk");
    id
}

/// Stores chunks of these lengths, removes all but the first, and returns the only file as an input.
async fn sample_store_file(lengths: &[usize], compression: Compression) -> Vec<u8> {
    let (env, handles) = sim::env(1);
    let store = chunk_store(env, &handles).await.expect("a new store");
    for (at, len) in lengths.iter().enumerate() {
        let id = put_sample(&store, *len, compression).await;
        if at > 0 {
            store.remove(id).await.expect("a fault-free disk");
        }
    }
    let (path, _) = handles.disk.files().remove(0);
    let bytes = handles.disk.contents(&path).expect("it was written");
    [&[1][..], &bytes].concat()
}

pub(crate) fn packs() -> Vec<Vec<u8>> {
    let contents = run(sample_store_file(&[70, 5], Compression::Off));
    let unfixed = [&[0][..], &contents[1..]].concat();
    let compressed = run(sample_store_file(&[700, 5], Compression::Zstd));
    let with_outboard = run(sample_store_file(&[1_500], Compression::Off));
    vec![contents, unfixed, compressed, with_outboard]
}

pub(crate) fn chunk_files() -> Vec<Vec<u8>> {
    vec![
        run(sample_store_file(&[2_100], Compression::Off)),
        run(sample_store_file(&[2_100], Compression::Zstd)),
        run(sample_store_file(&[1 << 20], Compression::Zstd)),
    ]
}

/// Reads the input as a Raft snapshot, to its end.
pub(crate) fn raft_snapshot(bytes: &[u8]) {
    run(async {
        let (env, _handles) = env_with_file(Path::new(RAFT_SNAPSHOT), bytes).await;
        let Ok(mut reader) = RaftSnapshotReader::open(&*env.disk, Path::new(RAFT_SNAPSHOT)).await
        else {
            return;
        };
        while let Ok(Some(records)) = reader.next().await {
            assert!(records.iter().all(|(key, _)| !key.is_empty()));
        }
    });
}

pub(crate) fn raft_snapshots() -> Vec<Vec<u8>> {
    run(async {
        let (env, handles) = sim::env(1);
        env.disk
            .create_dir(Path::new(DIR))
            .await
            .expect("a simulated disk");
        let engine = handles.engine(&Path::new(DIR).join("meta"));
        let store = MetaStore::open(engine, FlushOptions::default()).expect("an empty KV engine");
        let position = LogPosition {
            term: 1,
            leader: 1,
            index: LogIndex(5),
        };
        let applied = ReplicaApplyState {
            position,
            members: Bytes::from_static(b"m"),
        };
        let group = GroupId(1);
        let keyspaces = ReplicaKeyspaces::single(Keyspace(1));
        let replica = ReplicaRecord {
            group,
            replica: ReplicaId(1),
            keyspaces,
            applied: applied.clone(),
        };
        store.add_replica(replica, Vec::new());
        let record =
            |key: &'static [u8]| (Bytes::from_static(key), Some(Bytes::from_static(b"value")));
        let changes = vec![record(b"a"), record(b"b")];
        let published = store.publish((group, ReplicaId(1)), applied.clone(), changes);
        published.expect("the replica exists");
        let view = store.view(keyspaces).expect("an intact KV engine");
        let path = Path::new(RAFT_SNAPSHOT);
        snapshot::build(&env, view, &RaftSnapshotMeta { group, applied }, path)
            .await
            .expect("a fault-free disk");
        vec![handles.disk.contents(path).expect("just written").to_vec()]
    })
}
