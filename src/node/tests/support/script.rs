//! The client script of the crash tests: every kind of operation, with forced flushes, log
//! compactions and pack compactions in between.

use crate::tests::support::ops::{extents_of, rename, reserve, write};
use crate::tests::{CHUNK_BYTES, sample};
use bytes::Bytes;
use dfs_core::limits::PAGE_EXTENTS_MAX;
use dfs_core::types::{ETag, Extent, FileVersion, Inode, Name, Policy, Precondition, UploadId};
use dfs_proto::{AttrChanges, Body, Data, Edit, EntryRef, Op, Removal, Staged, UploadRef};
use dfs_shard::testing::{mkdir, path, put, remove};

/// One step of the script. The next starts once this one is fully acknowledged.
pub enum Step {
    /// Concurrent requests, each on its own session slot, optionally with a concurrent flush.
    Requests {
        requests: Vec<(u16, Vec<Op>)>,
        flush: bool,
    },
    /// Writes chunks.
    Chunks(Vec<Bytes>),
    /// Deletes unreferenced chunks and compacts the packs.
    Drop(Vec<Bytes>),
    Flush,
    /// Purges the log as far as allowed, while changes are still unflushed.
    Compact,
    /// Runs maintenance: purges due deletions (all if `true`), and drops released pages, session
    /// slots and change rows.
    Maintenance(bool),
}

/// Placeholder that the client replaces with the directory in which the upload was reserved.
pub const RESERVED: Inode = Inode(0);

/// Returns a precondition to which the client adds the id of the file.
fn version(number: u64) -> Precondition {
    Precondition::Matches(ETag {
        version: FileVersion(number),
        ..ETag::default()
    })
}

fn one(op: Op) -> Step {
    Step::Requests {
        requests: vec![(0, vec![op])],
        flush: false,
    }
}

fn upload(number: u8, name: &str) -> UploadRef {
    let name = Name::parse(name).unwrap();
    UploadRef {
        entry: EntryRef {
            dir: RESERVED,
            name,
        },
        id: UploadId([number; 16]),
    }
}

/// Writes an upload of `staged` full chunks, followed by `tail`.
fn commit(number: u8, at: &str, precondition: Precondition, staged: usize, tail: &[Bytes]) -> Step {
    let data = Data {
        staged: Some(Staged {
            upload: UploadId([number; 16]),
            size: (staged * CHUNK_BYTES) as u64,
            hole_bytes: 0,
        }),
        extents: extents_of(tail),
    };
    one(write(
        at,
        precondition,
        Body::Replace {
            data,
            hash: None,
            checksum: None,
        },
    ))
}

/// Writes chunks that another file has, as a copy or a restored version does.
fn copy(to: &str, precondition: Precondition, chunks: &[Bytes]) -> Step {
    let data = Data {
        staged: None,
        extents: extents_of(chunks),
    };
    one(write(
        to,
        precondition,
        Body::Replace {
            data,
            hash: None,
            checksum: None,
        },
    ))
}

fn long(salt: char) -> String {
    std::iter::repeat_n(salt, 3_000).collect()
}

/// Returns concurrent 3 kB puts on four session slots. Two such steps fill a log segment.
fn burst(dir: &str, name: &str, flush: bool) -> Step {
    let request = |slot: u16| {
        let file = format!("{dir}/{name}{slot}");
        (
            slot,
            vec![put(
                &file,
                &long((b'a' + slot as u8) as char),
                Precondition::Absent,
            )],
        )
    };
    Step::Requests {
        requests: (1..=4).map(request).collect(),
        flush,
    }
}

/// Returns the whole script. It allocates and frees inodes, and its sessions span flushes.
pub fn script() -> Vec<Step> {
    let full = [
        sample(1, CHUNK_BYTES),
        sample(2, CHUNK_BYTES),
        sample(3, CHUNK_BYTES),
    ];
    let [c0, c1, c2] = full;
    let t0 = sample(4, 900);
    let t1 = sample(5, 1_500);
    let junk: Vec<Bytes> = (10..17).map(|salt| sample(salt, 1_000)).collect();
    let first = [c0.clone(), c1.clone(), t0.clone()];
    let staged = PAGE_EXTENTS_MAX + 1;
    let append = Data {
        staged: None,
        extents: vec![Extent::Hole(10), Extent::Inline(sample(6, 100))],
    };
    let mut steps = tree(&first);
    steps.extend([
        one(reserve(2, "/c/huge")),
        one(Op::Stage {
            upload: upload(2, "huge"),
            offset: 0,
            extents: extents_of(&vec![c0; staged]),
        }),
        commit(2, "/c/huge", Precondition::Absent, staged, &[c1, t0]),
        Step::Flush,
        Step::Chunks([&[c2.clone(), t1.clone()], &junk[..]].concat()),
        one(reserve(3, "/a/big")),
        commit(3, "/a/big", version(1), 0, &[c2, t1]),
        copy("/a/big", version(2), &first),
        one(write(
            "/c/huge",
            Precondition::Any,
            Body::Edit(vec![Edit::Append(append)]),
        )),
        Step::Drop(junk),
    ]);
    steps.extend(deletions());
    steps
}

/// Creates directories, small files with versions, and a chunked file.
fn tree(chunks: &[Bytes]) -> Vec<Step> {
    vec![
        Step::Requests {
            requests: vec![(0, vec![mkdir("/a"), mkdir("/a/b"), mkdir("/c")])],
            flush: false,
        },
        burst("/a", "f", false),
        Step::Chunks(chunks.to_vec()),
        one(reserve(1, "/a/big")),
        commit(1, "/a/big", Precondition::Absent, 0, chunks),
        Step::Flush,
        one(put("/a/f1", "second", version(1))),
        one(put("/a/f1", "third", version(2))),
        // This put is rejected; rejections are cached like other results.
        one(put("/a/f1", "not this", version(1))),
        one(rename("/a/f2", "/c/g2")),
        // One of these puts finds its name taken.
        burst("/c", "g", true),
        copy("/c/copy", Precondition::Absent, chunks),
    ]
}

/// Deletes, restores, purges and recreates entries.
fn deletions() -> Vec<Step> {
    let no_retention = Op::SetPolicy {
        path: path("/"),
        set: Box::new(Policy {
            trash_ms: Some(0),
            keep_versions: Some(1),
            ..Policy::default()
        }),
        reset: false,
    };
    vec![
        one(Op::SetAttrs {
            path: path("/a/f3"),
            precondition: Precondition::Any,
            attrs: AttrChanges::mode(0o600),
            posix: None,
        }),
        one(remove("/a/b", Removal::EmptyDir)),
        one(Op::Undelete { path: path("/a/b") }),
        one(rename("/a", "/d")),
        burst("/d/b", "h", false),
        Step::Compact,
        one(put("/d/f3", "again", Precondition::Supersede)),
        Step::Flush,
        one(no_retention),
        one(remove("/c", Removal::Tree)),
        Step::Maintenance(false),
        one(remove("/d/f4", Removal::File)),
        one(mkdir("/c")),
        Step::Maintenance(true),
        burst("/c", "i", true),
        one(reserve(4, "/d/x")),
        one(Op::Abort(upload(4, "x"))),
        Step::Flush,
        burst("/d", "j", false),
        one(rename("/d/j1", "/c/j1")),
        Step::Flush,
        one(remove("/c", Removal::Tree)),
        Step::Maintenance(false),
        Step::Flush,
        // Free the highest inode number, then allocate another.
        one(mkdir("/e")),
        one(remove("/e", Removal::EmptyDir)),
        Step::Maintenance(false),
        one(mkdir("/f")),
    ]
}
