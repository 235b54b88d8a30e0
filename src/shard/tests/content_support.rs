//! Builders and queries that the tests of file contents share.

use crate::read;
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::state::content::pages;
use crate::testing::{TestShard, admin, create_snapshot, path, remove, write};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{
    ChunkHash, ChunkRange, Extent, FileVersion, PageId, Policy, Precondition, ShardTime, UploadId,
};
use dfs_proto::{Body, Data, Edit, Effect, EntryRef, Op, OpOutput, Removal, UploadRef};

/// The length of each of [`chunks`]: two verification groups.
pub const CHUNK: u64 = 2 * GROUP_BYTES;

/// Returns a shard that keeps this many old versions, whatever their age.
pub fn keeping(versions: u32) -> TestShard {
    TestShard::new(Policy {
        keep_versions: Some(versions),
        keep_for_ms: Some(0),
        ..Policy::default()
    })
}

/// Returns the hash of the chunk with this number.
pub fn hash(number: u64) -> ChunkHash {
    ChunkHash::of(&number.to_be_bytes())
}

/// Returns the entire chunks with these numbers.
pub fn chunks(numbers: std::ops::Range<u64>) -> Vec<Extent> {
    let chunk = |number| Extent::Chunk(ChunkRange::entire(hash(number), CHUNK as u32));
    numbers.map(chunk).collect()
}

pub fn data(extents: Vec<Extent>) -> Data {
    let staged = None;
    Data { staged, extents }
}

pub fn replace(at: &str, data: Data, precondition: Precondition) -> Op {
    write(
        at,
        Body::Replace {
            data,
            hash: None,
            checksum: None,
        },
        precondition,
    )
}

pub fn append(at: &str, data: Data) -> Op {
    write(at, Body::Edit(vec![Edit::Append(data)]), Precondition::Any)
}

pub fn reserve(at: &str, upload: u8, precondition: Precondition) -> Op {
    Op::Reserve {
        path: path(at),
        upload: UploadId([upload; 16]),
        precondition,
        posix: None,
    }
}

pub fn stage(upload: &UploadRef, offset: u64, extents: Vec<Extent>) -> Op {
    Op::Stage {
        upload: upload.clone(),
        offset,
        extents,
    }
}

impl TestShard {
    /// Returns the precondition that a file is at its current version.
    pub(super) fn current(&self, at: &str) -> Precondition {
        Precondition::Matches(self.etag(at))
    }

    /// Makes a file's next version, with this text.
    pub(super) fn overwrite(&mut self, at: &str, text: &str) -> OpOutput {
        self.put(at, text, self.current(at))
    }

    /// Builds a write of these edits to a file's current version.
    pub(super) fn edit(&self, at: &str, edits: Vec<Edit>) -> Op {
        write(at, Body::Edit(edits), self.current(at))
    }

    /// Reserves an upload whose id is this byte, repeated.
    pub(super) fn start_upload(&mut self, at: &str, id: u8) -> UploadRef {
        let Effect::Reserved { dir, .. } = self.op(reserve(at, id, Precondition::Any)).effect
        else {
            panic!("not a reservation");
        };
        let name = path(at).name().unwrap();
        UploadRef {
            entry: EntryRef { dir, name },
            id: UploadId([id; 16]),
        }
    }

    /// Returns the numbers of a file's versions, newest first.
    pub(super) fn kept_versions(&self, at: &str) -> Vec<u64> {
        let versions = read::versions(&self.keyspace, &path(at)).unwrap();
        versions.iter().map(|file| file.version.0).collect()
    }

    /// Returns the pages of a file's current version.
    pub(super) fn page_ids(&self, at: &str) -> Vec<PageId> {
        let list = pages::list(&self.keyspace, self.file(at).content.pages().unwrap());
        list.unwrap().iter().map(|page| page.id).collect()
    }

    /// Returns all extents of a file version (`None`: the current one).
    pub(super) fn extents(&self, at: &str, version: Option<u64>) -> Vec<Extent> {
        let resolved = read::resolve(&self.keyspace, &path(at), version.map(FileVersion)).unwrap();
        let Some(stored) = resolved.stored else {
            return resolved.extents;
        };
        let list = pages::list(&self.keyspace, &stored.pages).unwrap();
        let page = |id| read::page_extents(&self.keyspace, id).unwrap().unwrap();
        assert_eq!(resolved.extents, page(list[0].id));
        list.iter().flat_map(|listed| page(listed.id)).collect()
    }

    /// Adds history and retained rows: takes a snapshot, and purges a directory that it shows.
    pub(super) fn add_snapshot_records(&mut self) {
        let user = std::mem::replace(&mut self.user, admin());
        self.mkdir("/retained");
        self.put("/retained/inline", "text", Precondition::Absent);
        self.op(append("/retained/paged", data(chunks(0..1))));
        self.op(create_snapshot("/", "before"));
        self.op(remove("/retained", Removal::Tree));
        let mut rows = self.keys(keys::DELETED);
        rows.retain(|key| keys::name_of(key).unwrap().as_str() == "retained");
        self.run_task(MaintenanceTask::Purge {
            rows,
            records: 100,
            now: true,
        });
        self.user = user;
    }

    /// Returns whether GC must keep the chunk with this number.
    pub(super) fn refers_to(&self, number: u64) -> bool {
        read::are_referenced(&self.keyspace, &[hash(number).into()]).unwrap()[0]
    }

    /// Proposes that all released rows be dropped, and asserts that exactly those go which the
    /// leader would have selected.
    pub(super) fn drop_released(&mut self) {
        let due = read::released_due(&self.keyspace, None, ShardTime(self.time), usize::MAX);
        let due = due.unwrap().found;
        let rows = self.keys(keys::RELEASED);
        let task = MaintenanceTask::DropReleased {
            rows: rows.clone(),
            records: 1_000,
        };
        while self.run_task(task.clone()).more {}
        let left = rows.into_iter().filter(|row| !due.contains(row));
        assert_eq!(self.keys(keys::RELEASED), left.collect::<Vec<_>>());
    }
}

/// Returns appends that create a file. Each copies 60 KB, so about 250 fit in the work budget.
pub fn costly_ops(at: &str, count: usize) -> Vec<Op> {
    let of_len = |len| append(at, bytes::Bytes::from(vec![b'x'; len]).into());
    let mut ops = vec![of_len(1); count];
    ops[0] = of_len(60_000);
    ops
}
