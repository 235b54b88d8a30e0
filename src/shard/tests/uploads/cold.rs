//! Tests what a shard does for the conversion of cold files.

use crate::read::{self, UserView};
use crate::testing::{TestShard, admin, ann, create_snapshot, path, remove, set_policy, set_quota};
use crate::tests::content_support::{CHUNK, chunks, data, hash, keeping, replace, reserve, stage};
use dfs_access::Role;
use dfs_core::error::{AccessReason, Code, Reason};
use dfs_core::types::Precondition::Absent;
use dfs_core::types::{ChunkId, ChunkRange, Coding, Extent, Policy, Quota, Redundancy, UploadId};
use dfs_proto::{
    AdminStep, ConversionRecord, Effect, EntryInfo, EntryRef, Filter, FindItem, FindRequest,
    HeldBySnapshot, Op, Removal, UncodedTest, UploadRef,
};

/// Its shortest chunk has the length [`CHUNK`].
const CODE: Redundancy = Redundancy { data: 2, parity: 1 };

fn coded(after_ms: Option<u64>) -> Policy {
    Policy {
        redundancy: Some(CODE),
        coding: Coding {
            bytes_min: None,
            after_ms,
        },
        ..Policy::default()
    }
}

/// Returns a shard in which Ann's `/d` converts cold files, and has one that is replicated.
fn shard_with_policy() -> TestShard {
    let mut shard = keeping(1);
    shard.mkdir("/d");
    shard.op(replace("/d/f", data(chunks(0..2)), Absent));
    shard.user = admin();
    shard.op(set_policy("/d", coded(Some(5))));
    shard
}

fn record(after_ms: u64, old: Option<ConversionRecord>) -> Op {
    let step = AdminStep::RecordConversion {
        policy: coded(Some(after_ms)).cold().unwrap(),
        old: old.map(Box::new),
        new: Box::default(),
    };
    Op::Administer {
        path: path("/d"),
        step: Box::new(step),
    }
}

/// Returns the files below `/d` that lack the code, and whether a snapshot holds each.
fn uncoded(shard: &TestShard) -> Vec<(String, bool)> {
    let request = FindRequest {
        attrs: true,
        uncoded: Some(UncodedTest {
            code: CODE,
            bytes_min: CODE.coded_bytes_min(),
            policy_depth: 1,
        }),
        ..FindRequest::new(path("/d"), Filter::default())
    };
    let page = UserView::unchecked(&shard.keyspace).find(&request).unwrap();
    let describe = |item| match item {
        FindItem::Match(path, EntryInfo::File(file)) => {
            let is_held = file.attrs.extensions.contains::<HeldBySnapshot>();
            Some((path.to_string(), is_held))
        }
        _ => None,
    };
    page.items.into_iter().filter_map(describe).collect()
}

#[test]
fn only_an_administrator_removes_the_delay() {
    let mut shard = shard_with_policy();
    shard.user = ann();
    shard.rejected_with(
        set_policy("/d", coded(None)),
        Reason::OnlyAdminSetsRedundancy,
    );
    shard.rejected_with(record(5, None), AccessReason::OnlyAdmin.into());
    shard.user = admin();
    shard.op(set_policy("/d", coded(None)));
    assert_eq!(read::cold_dirs(&shard.keyspace).unwrap(), []);
}

#[test]
fn the_record_of_a_conversion_is_hidden_and_ends_with_its_policy() {
    let mut shard = shard_with_policy();
    let stored = |shard: &TestShard| read::cold_dirs(&shard.keyspace).unwrap().remove(0).record;
    let before = shard.dir("/d");
    assert_eq!(shard.op(record(6, None)).effect, Effect::Unchanged);
    assert_eq!(shard.op(record(5, None)).effect, Effect::Changed);
    assert_eq!(shard.op(record(5, None)).effect, Effect::Unchanged);
    assert_eq!(shard.dir("/d"), before);
    assert_eq!(stored(&shard), Some(ConversionRecord::default()));
    shard.op(set_policy("/d", coded(Some(6))));
    assert_eq!(stored(&shard), None);
    shard.op(remove("/d", Removal::Tree));
    assert_eq!(read::cold_dirs(&shard.keyspace).unwrap(), []);
}

#[test]
fn a_search_finds_uncoded_files_outside_nested_policies_and_marks_those_in_snapshots() {
    let mut shard = shard_with_policy();
    let id = ChunkId {
        hash: hash(2),
        redundancy: CODE,
    };
    let done = Extent::Chunk(ChunkRange::entire(id, CHUNK as u32));
    let tail = Extent::Chunk(ChunkRange::entire(hash(3), CHUNK as u32 - 1));
    shard.op(replace("/d/done", data(vec![done, tail]), Absent));
    shard.mkdir("/d/nested");
    let replicated = Policy {
        redundancy: Some(Redundancy::DEFAULT),
        ..Policy::default()
    };
    shard.op(set_policy("/d/nested", replicated));
    shard.op(replace("/d/nested/f", data(chunks(4..6)), Absent));
    assert_eq!(uncoded(&shard), [("/d/f".to_owned(), false)]);

    shard.op(create_snapshot("/", "s"));
    shard.op(replace("/d/g", data(chunks(6..7)), Absent));
    let expected = [("/d/f".to_owned(), true), ("/d/g".to_owned(), false)];
    assert_eq!(uncoded(&shard), expected);
}

#[test]
fn only_the_upload_of_a_conversion_takes_no_quota_from_writers() {
    for is_conversion in [true, false] {
        let mut shard = shard_with_policy();
        let quota = Quota {
            bytes: Some(3 * CHUNK),
            entries: None,
        };
        shard.op(set_quota("/d", quota));
        if is_conversion {
            shard.user.role = Role::Node;
        }
        let op = reserve("/d/f", 1, shard.current("/d/f"));
        let Effect::Reserved {
            dir, redundancy, ..
        } = shard.op(op).effect
        else {
            panic!("nothing was reserved");
        };
        assert_eq!(redundancy, CODE.replicated());
        let upload = UploadRef {
            entry: EntryRef {
                dir,
                name: path("/d/f").name().unwrap(),
            },
            id: UploadId([1; 16]),
        };
        shard.op(stage(&upload, 0, chunks(2..4)));
        shard.user = ann();
        let write = replace("/d/g", data(chunks(4..5)), Absent);
        if is_conversion {
            shard.op(write);
        } else {
            assert_eq!(shard.rejected(write).code(), Code::NoSpace);
        }
    }
}
