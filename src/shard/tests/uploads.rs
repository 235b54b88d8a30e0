//! Tests uploads: staging, the write that consumes them, aborts and expiry.

mod cold;
mod multipart;
mod redundancy;

use crate::read;
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::testing::{TestShard, admin, ann, mkdir, remove, rename, set_policy, undelete, write};
use crate::tests::content_support::{CHUNK, append, chunks, data, hash, replace, reserve, stage};
use dfs_core::error::Reason;
use dfs_core::limits::{CHUNK_BYTES_DEFAULT, UPLOAD_TTL_MS_DEFAULT};
use dfs_core::types::{Content, Extent, Inode, Policy, Precondition, Replacement, ShardTime};
use dfs_proto::{Body, Data, Edit, Effect, Op, Removal, Staged, Target, UploadRef, Write};

/// Returns the data of an upload of this many chunks without holes.
fn staged(upload: &UploadRef, chunks: u64) -> Data {
    let staged = Staged {
        upload: upload.id,
        size: chunks * CHUNK,
        hole_bytes: 0,
    };
    Data {
        staged: Some(staged),
        extents: Vec::new(),
    }
}

/// Builds the write that creates the upload's file.
fn commit(upload: &UploadRef, data: Data) -> Write {
    Write {
        target: Target::Entry(upload.entry.clone()),
        precondition: Precondition::Absent,
        attrs: Default::default(),
        body: Body::Replace {
            data,
            hash: None,
            checksum: None,
        },
        skip_if_equal: false,
        posix: None,
    }
}

fn commit_chunks(upload: &UploadRef, chunks: u64) -> Op {
    Op::Write(commit(upload, staged(upload, chunks)).into())
}

#[test]
fn upload_is_invisible_and_its_pages_become_the_file() {
    let mut shard = TestShard::default();
    let reserved = shard.op(reserve("/f", 1, Precondition::Absent)).effect;
    assert!(matches!(
        reserved,
        Effect::Reserved {
            chunk_bytes: CHUNK_BYTES_DEFAULT,
            ..
        }
    ));
    let upload = shard.start_upload("/f", 1);
    shard.op(stage(&upload, 0, chunks(0..520)));
    assert_eq!((shard.names("/").len(), shard.header().revision.0), (0, 0));
    assert_eq!(shard.dir("/").stats.uploads, 1);
    let known = read::known_chunks(&shard.keyspace, ann().uid, &[hash(519).into()]);
    assert_eq!(known.unwrap(), [Some(CHUNK as u32)]);

    let pages = shard.keys(keys::PAGES);
    let data = Data {
        extents: chunks(520..522),
        ..staged(&upload, 520)
    };
    shard.op(Op::Write(commit(&upload, data).into()));
    assert_eq!(shard.extents("/f", None), chunks(0..522));
    assert_eq!(shard.keys(keys::PAGES), pages);
    assert_eq!(shard.dir("/").stats.uploads, 0);
    assert!(
        read::upload(&shard.keyspace, &upload)
            .unwrap_err()
            .is(Reason::NoSuchUpload)
    );
    shard.rejected_with(stage(&upload, 0, chunks(0..1)), Reason::NoSuchUpload);
}

#[test]
fn chunks_are_staged_in_any_order_and_any_number_of_times() {
    let mut shard = TestShard::default();
    let upload = shard.start_upload("/f", 1);
    // 7 and 600 have no common factor, so this names every chunk, and the first hundred twice.
    let numbers = (0..700).map(|at| at * 7 % 600);
    let ops = numbers.map(|at| stage(&upload, at * CHUNK, chunks(at..at + 1)));
    for ops in ops.collect::<Vec<Op>>().chunks(100) {
        let request = shard.request(ops.to_vec());
        assert!(shard.send(request).iter().all(Result::is_ok));
    }
    shard.op(commit_chunks(&upload, 600));
    assert_eq!(shard.extents("/f", None), chunks(0..600));
    assert!(shard.page_ids("/f").len() <= 5);
    shard.drop_released();
    assert_eq!(shard.keys(keys::REFERENCES).len(), 600);
}

#[test]
fn missing_stage_is_not_taken_for_a_hole() {
    let mut shard = TestShard::default();
    let upload = shard.start_upload("/f", 1);
    shard.op(stage(&upload, CHUNK, chunks(1..2)));
    for chunks in [1, 2, 3] {
        shard.rejected_with(commit_chunks(&upload, chunks), Reason::UploadIncomplete);
    }
    let mut sparse = staged(&upload, 3);
    sparse.staged.as_mut().unwrap().hole_bytes = 2 * CHUNK;
    shard.op(Op::Write(commit(&upload, sparse).into()));
    let hole = vec![Extent::Hole(CHUNK)];
    assert_eq!(
        shard.extents("/f", None),
        [hole.clone(), chunks(1..2), hole].concat()
    );
}

#[test]
fn hash_of_a_single_staged_chunk_is_verified() {
    let mut shard = TestShard::default();
    let upload = shard.start_upload("/f", 1);
    shard.op(stage(&upload, 0, chunks(0..1)));
    let claim = |number| {
        let data = staged(&upload, 1);
        let hash = Some(hash(number));
        write(
            "/f",
            Body::Replace {
                data,
                hash,
                checksum: None,
            },
            Precondition::Absent,
        )
    };
    shard.rejected_with(claim(1), Reason::HashMismatch);
    shard.op(claim(0));
}

#[test]
fn empty_upload_is_an_empty_file() {
    let mut shard = TestShard::default();
    let upload = shard.start_upload("/f", 1);
    shard.op(commit_chunks(&upload, 0));
    assert_eq!(shard.file("/f").content, Content::Empty);
}

#[test]
fn rejected_write_leaves_its_upload_for_another_attempt() {
    let mut shard = TestShard::default();
    let upload = shard.start_upload("/f", 1);
    shard.op(stage(&upload, 0, chunks(0..300)));
    let current = shard.put("/f", "first", Precondition::Absent).etag;
    shard.rejected_with(commit_chunks(&upload, 300), Reason::FileExists { current });
    let twice = vec![Edit::Append(staged(&upload, 300)); 2];
    shard.rejected_with(shard.edit("/f", twice), Reason::NoSuchUpload);
    shard.rejected_with(append("/other", staged(&upload, 300)), Reason::NoSuchUpload);
    shard.op(replace("/f", staged(&upload, 300), shard.current("/f")));
    assert_eq!(shard.extents("/f", None), chunks(0..300));
}

#[test]
fn upload_of_equal_content_is_released_at_once() {
    let mut shard = TestShard::default();
    for new_version in [true, false] {
        let upload = shard.start_upload("/f", 1);
        shard.op(stage(&upload, 0, chunks(0..300)));
        let output = shard.op(Op::Write(Box::new(Write {
            precondition: Precondition::Supersede,
            skip_if_equal: true,
            ..commit(&upload, staged(&upload, 300))
        })));
        let size = 300 * CHUNK;
        let chunks = 300;
        assert_eq!(
            output.effect,
            Effect::Written {
                size,
                chunks,
                new_version
            }
        );
    }
    shard.drop_released();
    assert_eq!(shard.keys(keys::PAGES).len(), 2);
}

#[test]
fn small_appended_uploads_do_not_lengthen_the_index() {
    let mut shard = TestShard::default();
    for at in 0..16 {
        let upload = shard.start_upload("/f", 1);
        shard.op(stage(&upload, 0, chunks(at..at + 1)));
        shard.op(append("/f", staged(&upload, 1)));
    }
    assert_eq!(shard.page_ids("/f").len(), 1);
    assert_eq!(shard.extents("/f", None), chunks(0..16));
}

#[test]
fn upload_fails_below_a_removed_ancestor_but_follows_a_rename() {
    let mut shard = TestShard::default();
    shard.mkdir("/a");
    shard.mkdir("/a/b");
    let upload = shard.start_upload("/a/b/f", 1);
    let mut foreign = upload.clone();
    foreign.entry.dir = Inode(77);
    shard.op(remove("/a", Removal::Tree));
    for (upload, reason) in [
        (&upload, Reason::DirRemoved),
        (&foreign, Reason::WrongShard),
    ] {
        shard.rejected_with(stage(upload, 0, chunks(0..1)), reason);
        shard.rejected_with(commit_chunks(upload, 0), reason);
        shard.rejected_with(Op::Abort(upload.clone()), reason);
    }
    shard.op(undelete("/a"));
    shard.op(rename("/a", "/c", Replacement::Never));
    shard.op(commit_chunks(&upload, 0));
    assert_eq!(shard.names("/c/b"), ["f"]);
}

#[test]
fn upload_belongs_to_its_user() {
    let mut shard = TestShard::default();
    let upload = shard.start_upload("/f", 1);
    shard.user = admin();
    for op in [
        reserve("/f", 1, Precondition::Absent),
        stage(&upload, 0, chunks(0..1)),
        commit_chunks(&upload, 0),
        Op::Abort(upload),
    ] {
        shard.rejected_with(op, Reason::OtherUsersUpload);
    }
}

#[test]
fn idle_upload_expires_even_in_the_trash() {
    let mut shard = TestShard::default();
    shard.mkdir("/d");
    let upload = shard.start_upload("/d/f", 1);
    shard.time += UPLOAD_TTL_MS_DEFAULT - 1;
    shard.op(stage(&upload, 0, chunks(0..300)));
    shard.op(remove("/d", Removal::Tree));
    let expire = MaintenanceTask::DropUploads(shard.keys(keys::UPLOADS));
    for (ms, expired) in [(UPLOAD_TTL_MS_DEFAULT - 1, 0), (1, 1)] {
        shard.time += ms;
        let due = read::uploads_due(&shard.keyspace, None, ShardTime(shard.time), 9).unwrap();
        assert_eq!(due.found.len() as u64, expired);
        assert_eq!(shard.run_task(expire.clone()).dropped, expired);
    }
    shard.drop_released();
    assert!(shard.keys(keys::REFERENCES).is_empty());
}

#[test]
fn the_idle_time_survives_a_change_of_the_policy() {
    let mut shard = TestShard::default();
    shard.mkdir("/d");
    let upload = shard.start_upload("/d/f", 1);
    let policy = Policy {
        upload_ttl_ms: Some(2 * UPLOAD_TTL_MS_DEFAULT),
        ..Policy::default()
    };
    shard.op(set_policy("/d", policy));
    let found = read::unfinished_upload(
        &shard.keyspace,
        &shard.user,
        &upload,
        ShardTime(shard.time + 7),
    );
    assert_eq!(found.unwrap().unwrap().idle_ms, 7);
}

#[test]
fn abort_of_a_large_upload_leaves_its_pages_to_maintenance() {
    let mut shard = TestShard::default();
    let upload = shard.start_upload("/f", 1);
    shard.op(stage(&upload, 0, chunks(0..1_500)));
    shard.op(Op::Abort(upload.clone()));
    shard.op(Op::Abort(upload.clone()));
    shard.rejected_with(commit_chunks(&upload, 1_500), Reason::NoSuchUpload);
    assert_eq!(shard.keys(keys::REFERENCES).len(), 1_500);
    shard.drop_released();
    assert_eq!(shard.header().content_checksum, 0);
}

#[test]
fn staged_chunks_are_found_whatever_other_users_store() {
    let mut shard = TestShard::default();
    shard.op(mkdir("/d"));
    shard.user = admin();
    for number in 0..70 {
        let at = format!("/{number}");
        shard.op(replace(&at, data(chunks(0..1)), Precondition::Absent));
    }
    shard.user = ann();
    let upload = shard.start_upload("/d/f", 1);
    shard.op(stage(&upload, 0, chunks(0..300)));
    let asked = [0, 255, 256, 299, 300].map(|number| (number * CHUNK, hash(number).into()));
    let found = |shard: &TestShard, user| {
        read::staged_chunks(&shard.keyspace, user, &upload, &asked).unwrap()
    };
    let len = Some(CHUNK as u32);
    assert_eq!(found(&shard, ann().uid), [len, len, len, len, None]);
    assert_eq!(found(&shard, admin().uid), [None; 5]);
    shard.op(remove("/d", Removal::Tree));
    assert_eq!(found(&shard, ann().uid), [len, len, len, len, None]);
}
