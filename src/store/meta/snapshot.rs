//! Raft snapshot files: the complete state of one replica, used to initialize another. The sender
//! builds the file on its disk from a `ReadView`, `node` transfers it, and the receiver's
//! `MetaStore` installs it into a new keyspace. The file contains no keyspace numbers.
//!
//! ```text
//! file     := head frame* tail
//! head     := "dfsimage" format u8 (1) len u32 meta checksum u64
//! frame    := len u32 (> 0) record* checksum u64          one frame is at most 1 MiB and a record
//! record   := key_len u16 value_len u32 key value
//! tail     := 0 u32 frames u64 records u64 chain u64
//! ```
//! Numbers are little-endian; `meta` is an encoded [`RaftSnapshotMeta`]. Each checksum is the
//! XXH3-64 of the head or frame that it ends, seeded with the previous checksum (0 for the head);
//! `chain` is the last checksum. Missing, duplicated or reordered frames are therefore detected.

use crate::KeyspaceRead;
use crate::meta::replicas::{ReplicaApplyState, TREE_TABLES};
use crate::meta::view::ReadView;
use crate::record::record_hash;
use crate::reserve::LOW_SPACE_BYTES;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::{ENTRY_BYTES_MAX, MIB};
use dfs_core::types::GroupId;
use dfs_env::{Disk, DiskFile, Env, OpenMode};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

const MAGIC: &[u8; 8] = b"dfsimage";
const FORMAT: u8 = 1;
/// A frame is closed once it has this many bytes.
const FRAME_BYTES: usize = 1 << 20;
/// Maximum frame size: a full frame plus one record. The largest records are operations that wait
/// for another shard, which are bounded by one log entry.
const FRAME_BYTES_MAX: usize = FRAME_BYTES + ENTRY_BYTES_MAX;
/// Free space is checked each time this many bytes have been written.
const SPACE_CHECK_BYTES: u64 = 64 * MIB;
const META_BYTES_MAX: usize = 1 << 20;
const TAIL_BYTES: usize = 4 + 8 + 8 + 8;

/// The group and applied position of a Raft snapshot. They describe the read view that it was built
/// from, not the state when it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftSnapshotMeta {
    pub group: GroupId,
    pub applied: ReplicaApplyState,
}

/// The size of a complete Raft snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RaftSnapshotSize {
    pub frames: u64,
    pub records: u64,
    pub bytes: u64,
}

/// Returns the records of a replica's subtree one at a time. Used if the replica shares its tree
/// tables with other replicas.
pub type SubtreeIterator =
    Box<dyn FnMut(&dyn KeyspaceRead) -> Result<Option<RaftSnapshotRecord>> + Send>;

/// Where the next records come from.
enum RecordSource {
    /// A key range: the start key, and the table byte at which it ends.
    Scan(Vec<u8>, Option<u8>),
    Tree(SubtreeIterator),
}

/// Returns the sources of all records of a view, as a stack: the last one is read first. Without
/// `tree`, the tree tables are scanned like the others.
fn sources(tree: Option<SubtreeIterator>) -> Vec<RecordSource> {
    let Some(tree) = tree else {
        return vec![RecordSource::Scan(Vec::new(), None)];
    };
    vec![
        RecordSource::Scan(vec![TREE_TABLES.end], None),
        RecordSource::Tree(tree),
        RecordSource::Scan(Vec::new(), Some(TREE_TABLES.start)),
    ]
}

/// Like [`build_shared`], for a replica that does not share its keyspace.
///
/// # Errors
/// As `build_shared`.
#[cfg(any(test, feature = "testing"))]
pub async fn build(
    env: &Env,
    view: ReadView,
    meta: &RaftSnapshotMeta,
    path: &Path,
) -> Result<RaftSnapshotSize> {
    assert!(view.is_exclusive(), "the replica shares its keyspace");
    build_shared(env, view, Box::new(|_| Ok(None)), meta, path).await
}

/// Writes a view to a new file and syncs it. The view must be at the applied position in `meta`.
/// Leaves enough free space for the node itself. `tree` is called only if the view shares its
/// keyspace.
///
/// # Errors
/// `corrupt` if a record of the view is corrupt; `no_space`; I/O errors with the path. The caller
/// must remove the partial file.
pub async fn build_shared(
    env: &Env,
    view: ReadView,
    tree: SubtreeIterator,
    meta: &RaftSnapshotMeta,
    path: &Path,
) -> Result<RaftSnapshotSize> {
    let io = |verb: &'static str| move |e: std::io::Error| Error::io(verb, path, &e);
    let file = env
        .disk
        .open(path, OpenMode::CreateNew)
        .await
        .map_err(io("create"))?;
    let encoded = codec::encode(meta);
    let mut head = BytesMut::new();
    head.put_slice(MAGIC);
    head.put_u8(FORMAT);
    head.put_u32_le(u32::try_from(encoded.len()).expect("the snapshot metadata is small"));
    head.put_slice(&encoded);
    let mut chain = append_checksum(&mut head, 0);
    let mut checked_step = 0;
    let mut size = RaftSnapshotSize {
        bytes: head.len() as u64,
        ..RaftSnapshotSize::default()
    };
    file.write_at(0, vec![head.freeze()])
        .await
        .map_err(io("write"))?;

    let mut left = sources((!view.is_exclusive()).then_some(tree));
    let mut view = view;
    loop {
        let (returned_view, rest, frame) = env
            .run_blocking(move || {
                let frame = next_frame(&view, &mut left);
                (view, left, frame)
            })
            .await;
        let Frame { mut body, records } = frame?;
        if records == 0 {
            break;
        }
        view = returned_view;
        left = rest;
        if checked_step != size.bytes / SPACE_CHECK_BYTES {
            checked_step = size.bytes / SPACE_CHECK_BYTES;
            ensure_free_space(env, path).await?;
        }
        let mut bytes = BytesMut::with_capacity(body.len() + 12);
        bytes.put_u32_le(u32::try_from(body.len()).expect("a frame is bounded"));
        bytes.unsplit(body.split());
        chain = append_checksum(&mut bytes, chain);
        size.frames += 1;
        size.records += records;
        let len = bytes.len() as u64;
        file.write_at(size.bytes, vec![bytes.freeze()])
            .await
            .map_err(io("write"))?;
        size.bytes += len;
    }
    let mut tail = BytesMut::with_capacity(TAIL_BYTES);
    tail.put_u32_le(0);
    tail.put_u64_le(size.frames);
    tail.put_u64_le(size.records);
    tail.put_u64_le(chain);
    file.write_sync(size.bytes, vec![tail.freeze()])
        .await
        .map_err(io("write"))?;
    size.bytes += TAIL_BYTES as u64;
    Ok(size)
}

async fn ensure_free_space(env: &Env, path: &Path) -> Result<()> {
    let space = env.disk.space(path.parent().unwrap_or(path)).await;
    let available = space.map_or(0, |space| space.available);
    if available >= LOW_SPACE_BYTES + SPACE_CHECK_BYTES {
        return Ok(());
    }
    let why = format!(
        "no space for a Raft snapshot of the group ({} MiB are left)",
        available / MIB
    );
    Err(Error::new(Code::NoSpace, why).at(path.display()))
}

/// Appends the checksum of everything in `bytes` and returns it.
fn append_checksum(bytes: &mut BytesMut, chain: u64) -> u64 {
    let sum = xxh3_64_with_seed(bytes, chain);
    bytes.put_u64_le(sum);
    sum
}

#[derive(Default)]
struct Frame {
    body: BytesMut,
    records: u64,
}

impl Frame {
    /// Adds a record. Returns false once the frame is full.
    fn add(&mut self, key: &[u8], value: &[u8]) -> bool {
        let body = &mut self.body;
        body.put_u16_le(u16::try_from(key.len()).expect("keys are short"));
        body.put_u32_le(u32::try_from(value.len()).expect("records are bounded"));
        body.put_slice(key);
        body.put_slice(value);
        self.records += 1;
        body.len() < FRAME_BYTES
    }
}

/// Returns the next frame of records; it is empty at the end.
fn next_frame(view: &ReadView, left: &mut Vec<RecordSource>) -> Result<Frame> {
    let mut frame = Frame::default();
    while let Some(mut source) = left.pop() {
        let full = match &mut source {
            RecordSource::Scan(from, to) => {
                let mut resume_key = None;
                let end = to.map(|to| [to]);
                let end = end.as_ref().map(|end| &end[..]);
                view.scan(from, end, &mut |key, value| {
                    let has_space = frame.add(key, value);
                    if !has_space {
                        resume_key = Some([key, &[0]].concat());
                    }
                    Ok(has_space)
                })?;
                resume_key.map(|resume_key| *from = resume_key).is_some()
            }
            RecordSource::Tree(next) => loop {
                match next(view)? {
                    Some((key, value)) if frame.add(&key, &value) => {}
                    Some(_) => break true,
                    None => break false,
                }
            },
        };
        if full {
            left.push(source);
            break;
        }
    }
    Ok(frame)
}

/// Hashes the records of a view, in steps of one frame. The hash is the sum of the records' hashes.
pub struct StateHasher {
    view: ReadView,
    left: Vec<RecordSource>,
    sum: u64,
}

impl StateHasher {
    /// A shard needs `tree` even if it has its keyspace to itself: one that it has once shared may
    /// hold rows which nothing leads to, and which its other replicas lack.
    pub fn new(view: ReadView, tree: Option<SubtreeIterator>) -> StateHasher {
        let left = sources(tree);
        StateHasher { view, left, sum: 0 }
    }

    /// Reads the next records, and returns the hash if they were the last. Blocks.
    ///
    /// # Errors
    /// `corrupt` if a record is corrupt.
    pub fn step(&mut self) -> Result<Option<u64>> {
        let frame = next_frame(&self.view, &mut self.left)?;
        for (key, value) in records(frame.body.freeze()).expect("the frame was just encoded") {
            self.sum = self.sum.wrapping_add(record_hash(&key, &value));
        }
        Ok(self.left.is_empty().then_some(self.sum))
    }
}

/// Reads a Raft snapshot file sequentially, verifying its checksums.
pub struct RaftSnapshotReader {
    file: Arc<dyn DiskFile>,
    path: PathBuf,
    offset: u64,
    chain: u64,
    size: RaftSnapshotSize,
    pub meta: RaftSnapshotMeta,
}

/// A key and its value in a Raft snapshot.
pub type RaftSnapshotRecord = (Bytes, Bytes);

impl RaftSnapshotReader {
    /// Opens a Raft snapshot file and verifies its head.
    ///
    /// # Errors
    /// `corrupt`, with the path, if the head is invalid.
    pub async fn open(disk: &dyn Disk, path: &Path) -> Result<RaftSnapshotReader> {
        let io = |e: std::io::Error| Error::io("open", path, &e);
        let file = disk.open(path, OpenMode::Read).await.map_err(io)?;
        let fixed = MAGIC.len() + 1 + 4;
        let head = read(&*file, path, 0, fixed).await?;
        let (magic, mut rest) = head.split_at(MAGIC.len());
        let format = rest.get_u8();
        let len = rest.get_u32_le() as usize;
        if magic != MAGIC || len > META_BYTES_MAX {
            return Err(corruption_error(path, 0, "not a snapshot file"));
        }
        if format != FORMAT {
            let why = format!("format {format}, this build reads {FORMAT}");
            return Err(corruption_error(path, 8, &why).hint("use a build that knows this format"));
        }
        let full_head = read(&*file, path, 0, fixed + len + 8).await?;
        let chain = check(path, 0, &full_head, 0)?;
        let meta = codec::decode(&full_head[fixed..fixed + len])?;
        let offset = full_head.len() as u64;
        let size = RaftSnapshotSize::default();
        Ok(RaftSnapshotReader {
            file,
            path: path.to_owned(),
            offset,
            chain,
            size,
            meta,
        })
    }

    /// Returns the records of the next frame in key order, or `None` after the tail has been
    /// verified.
    pub async fn next(&mut self) -> Result<Option<Vec<RaftSnapshotRecord>>> {
        let len = read(&*self.file, &self.path, self.offset, 4)
            .await?
            .get_u32_le() as usize;
        if len == 0 {
            let mut tail = read(&*self.file, &self.path, self.offset + 4, TAIL_BYTES - 4).await?;
            let declared = (tail.get_u64_le(), tail.get_u64_le(), tail.get_u64_le());
            if declared != (self.size.frames, self.size.records, self.chain) {
                return Err(corruption_error(
                    &self.path,
                    self.offset,
                    "frames are missing",
                ));
            }
            return Ok(None);
        }
        if len > FRAME_BYTES_MAX {
            return Err(corruption_error(
                &self.path,
                self.offset,
                "a frame is too long",
            ));
        }
        let frame = read(&*self.file, &self.path, self.offset, 4 + len + 8).await?;
        self.chain = check(&self.path, self.offset, &frame, self.chain)?;
        let records = records(frame.slice(4..4 + len))
            .ok_or_else(|| corruption_error(&self.path, self.offset, "a frame is malformed"))?;
        self.size.frames += 1;
        self.size.records += records.len() as u64;
        self.offset += frame.len() as u64;
        Ok(Some(records))
    }
}

/// Splits a frame's body into records. Returns `None` if it is malformed.
fn records(mut body: Bytes) -> Option<Vec<RaftSnapshotRecord>> {
    let mut found = Vec::new();
    while !body.is_empty() {
        if body.len() < 6 {
            return None;
        }
        let key = body.get_u16_le() as usize;
        let value = body.get_u32_le() as usize;
        if key == 0 || body.len() < key.checked_add(value)? {
            return None;
        }
        found.push((body.split_to(key), body.split_to(value)));
    }
    Some(found)
}

/// Checks the checksum at the end of `bytes` and returns it.
fn check(path: &Path, at: u64, bytes: &[u8], chain: u64) -> Result<u64> {
    let (body, sum) = bytes.split_at(bytes.len() - 8);
    let expected = xxh3_64_with_seed(body, chain);
    if sum != expected.to_le_bytes() {
        return Err(corruption_error(path, at, "checksum mismatch"));
    }
    Ok(expected)
}

async fn read(file: &dyn DiskFile, path: &Path, at: u64, len: usize) -> Result<Bytes> {
    let bytes = file
        .read_at(at, len)
        .await
        .map_err(|e| Error::io("read", path, &e))?;
    if bytes.len() < len {
        return Err(corruption_error(path, at, "the file is truncated"));
    }
    Ok(bytes)
}

fn corruption_error(path: &Path, at: u64, why: &str) -> Error {
    Error::corrupt(format!("the Raft snapshot is corrupt at byte {at} ({why})"))
        .at(path.display())
        .hint("the snapshot must be sent again")
}
