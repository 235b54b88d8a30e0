//! What counts besides current files: versions, markers and uploads, but no implicit directories.

use super::{TOP, bytes, chown, entries, file, sized};
use crate::quotas::survey;
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::schema::quotas::QuotaTask;
use crate::schema::records::{Entry, decode};
use crate::schema::usage::VersionBytes;
use crate::state::entries::replace_unlogged;
use crate::state::write_batch::usage::Scope;
use crate::testing::{
    TestShard, ann, bob, hard_link, mkdir, mkdir_all, named, path, remove, rename, set_quota,
    undelete,
};
use crate::tests::content_support::{append, data, replace, reserve, stage};
use crate::tests::objects::{delete, put_object};
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use crate::tests::versioning::support::{erase, set_versioning};
use dfs_core::types::Precondition::{Any, Supersede};
use dfs_core::types::Replacement::{Never, Posix};
use dfs_core::types::{
    Extent, FileVersion, QuotaHolder, QuotaId, UploadId, VersionId, Versioning, Xattrs,
};
use dfs_proto::{
    Completion, Data, MultipartOp, MultipartStep, NewLock, Op, PartDigests, Removal, Staged,
    UploadRef,
};

fn holders() -> [QuotaHolder; 2] {
    [TOP, QuotaHolder::User(ann().uid)]
}

fn versioned(holder: QuotaHolder) -> ShardSet {
    let mut set = ShardSet::with_quota(holder, &["/q/a"]);
    set.op(set_versioning("/q", Versioning::Enabled));
    set
}

fn erase_number(at: &str, number: u64) -> Op {
    erase(at, VersionId::Number(FileVersion(number)), false)
}

fn content(size: usize) -> Vec<Extent> {
    vec![Extent::Inline(vec![1; size].into())]
}

impl ShardSet {
    /// Returns the bytes that count against the limit of 100.
    #[track_caller]
    fn used(&mut self) -> u64 {
        self.excess(file("/q/probe", 101)).1
    }
}

#[test]
fn versions_count_until_they_are_erased_and_removal_always_works() {
    for holder in holders() {
        let mut set = versioned(holder);
        set.op(sized("/q/f", 60));
        set.op(sized("/q/f", 40));
        assert_eq!(set.excess(sized("/q/f", 1)), (holder, 100));
        set.as_admin(set_quota("/q", bytes(0)));
        set.op(rename("/q/f", "/q/a/f", Never));
        set.op(remove("/q/a/f", Removal::File));
        assert_eq!(set.used(), 100);
        set.op(undelete("/q/a/f"));
        set.op(erase_number("/q/a/f", 2));
        assert_eq!(set.used(), 60);
    }
}

#[test]
fn bytes_that_versions_share_count_once() {
    let mut set = versioned(TOP);
    for _ in 0..100 {
        set.op(append("/q/log", data(content(1))));
    }
    set.op(file("/q/log", 0));
    assert_eq!(set.used(), 100);
    // Its predecessor still has all but one of its bytes.
    set.op(erase_number("/q/log", 100));
    assert_eq!(set.used(), 99);
}

#[test]
fn versions_from_before_versioning_count_once_for_all_links() {
    for holder in holders() {
        let mut set = ShardSet::with_quota(holder, &["/q"]);
        for at in ["/q/f", "/q/g"] {
            set.op(sized(at, 70));
            set.op(sized(at, 1));
        }
        set.op(hard_link("/q/f", "/q/link"));
        set.op(set_versioning("/q", Versioning::Enabled));
        set.op(remove("/q/g", Removal::File));
        set.review();
        assert_eq!(set.used(), 143);
    }
}

#[test]
fn versions_count_across_splits_moves_and_merges() {
    for holder in holders() {
        let mut set = versioned(holder);
        for at in ["/q/a/f", "/q/a/f", "/q/a/g"] {
            set.op(sized(at, 30));
        }
        set.op(remove("/q/a/g", Removal::File));
        set.split("/q/a").unwrap();
        assert_eq!(set.used(), 90);
        set.op(rename("/q/a/f", "/q/f", Never));
        assert_eq!(set.excess(file("/q/a/new", 11)), (holder, 90));
        set.run_maintenance(true);
        set.merge("/q/a").unwrap();
        assert_eq!(set.used(), 90);
    }
}

#[test]
fn old_versions_stay_with_their_owner_after_a_chown() {
    let mut set = versioned(QuotaHolder::User(ann().uid));
    set.op(sized("/q/f", 30));
    set.op(sized("/q/f", 5));
    set.as_admin(chown("/q/f", bob().uid));
    assert_eq!(set.used(), 30);
    assert_eq!(
        set.quota_survey(FIRST).usage[&QuotaId::User(bob().uid)].bytes,
        5
    );
}

#[test]
fn what_is_written_under_a_grant_counts_for_the_writer_also_behind_a_marker() {
    let mut shard = TestShard::default();
    shard.run_task(MaintenanceTask::Quotas(QuotaTask::CountOwners));
    shard.mkdir("/b");
    shard.op(set_versioning("/b", Versioning::Enabled));
    shard.install_policy("/b", &ann(), &["Allow bob s3:PutObject b/*"]);
    shard.user = named("bob", bob().user);
    shard.op(put_object("/b/d/key", "abc", Supersede));
    shard.user = ann();
    shard.op(delete("/b/d/key", Any, None));
    let usage = survey(&shard.keyspace).unwrap().usage[&QuotaId::User(bob().uid)];
    assert_eq!((usage.bytes, usage.entries), (3, 1));
}

#[test]
fn a_name_is_one_entry_also_behind_markers() {
    let mut set = ShardSet::with(&["/q"], &[]);
    set.op(set_versioning("/q", Versioning::Enabled));
    set.as_admin(set_quota("/q", entries(1)));
    for _ in 0..2 {
        set.op(put_object("/q/d/key", "x", Supersede));
        set.op(delete("/q/d/key", Any, None));
        set.op(delete("/q/d/key", Any, None));
        assert_eq!(set.excess(delete("/q/other", Any, None)), (TOP, 1));
    }
}

#[test]
fn an_implicit_directory_counts_only_once_it_is_kept() {
    let mut set = ShardSet::with(&["/q"], &[]);
    set.count_owners();
    set.as_admin(set_quota("/q", entries(1)));
    set.op(put_object("/q/a/out", "x", Supersede));
    set.op(delete("/q/a/out", Any, None));
    set.op(put_object("/q/b/out", "x", Supersede));
    assert_eq!(set.excess(mkdir_all("/q/a")), (TOP, 1));
    set.split("/q/b").unwrap();
    assert_eq!(set.excess(mkdir("/q/c")), (TOP, 1));
    set.as_admin(set_quota("/q/a", entries(5)));
    assert_eq!(set.excess(mkdir("/q/c")), (TOP, 2));
}

#[test]
fn an_upload_may_replace_a_file_but_not_be_appended_beyond_the_limit() {
    for holder in holders() {
        let mut set = ShardSet::with_quota(holder, &["/q"]);
        set.op(file("/q/f", 80));
        let upload = set.start_upload("/q/f");
        set.op_in(FIRST, stage(&upload, 0, content(90))).unwrap();
        let staged = Data {
            staged: Some(Staged {
                upload: upload.id,
                size: 90,
                hole_bytes: 0,
            }),
            extents: Vec::new(),
        };
        assert_eq!(set.excess(append("/q/f", staged.clone())), (holder, 170));
        set.op(replace("/q/f", staged, Supersede));
        assert_eq!(set.used(), 90);
    }
}

/// A mount spills to one upload, and then names those chunks in a write or in another upload.
#[test]
fn bytes_that_are_staged_again_or_committed_beside_their_upload_count_once() {
    for holder in holders() {
        let mut set = ShardSet::with_quota(holder, &["/q"]);
        let first = set.start_upload("/q/f");
        for (id, fits) in [(101, true), (102, true), (103, false)] {
            set.op(reserve("/q/f", id, Supersede));
            let upload = UploadRef {
                id: UploadId([id; 16]),
                ..first.clone()
            };
            assert_eq!(
                set.op_in(FIRST, stage(&upload, 0, content(90))).is_ok(),
                fits
            );
        }
        assert_eq!(set.excess(sized("/q/other", 1)), (holder, 180));
        assert_eq!(set.excess(sized("/q/f", 101)), (holder, 180));
        set.op(sized("/q/f", 90));
    }
}

#[test]
fn an_upload_leaves_with_a_directory_that_is_replaced() {
    let mut set = ShardSet::with_quota(QuotaHolder::User(ann().uid), &["/q/a", "/q/b"]);
    let upload = set.start_upload("/q/a/f");
    set.op_in(FIRST, stage(&upload, 0, content(90))).unwrap();
    set.op(rename("/q/b", "/q/a", Posix));
    assert_eq!(set.used(), 0);
}

fn multipart(upload: u128, step: MultipartStep) -> Op {
    Op::Multipart(Box::new(MultipartOp {
        path: path("/q/d/key"),
        upload: UploadId(upload.to_be_bytes()),
        step,
    }))
}

fn create_multipart(upload: u128) -> Op {
    multipart(
        upload,
        MultipartStep::Create {
            bucket_depth: 1,
            xattrs: Xattrs::default(),
        },
    )
}

#[test]
fn the_parts_of_all_uploads_count_and_a_completion_adds_nothing() {
    let part = |size| MultipartStep::PutPart {
        number: 1,
        data: data(content(size)),
        digests: PartDigests::default(),
    };
    for holder in holders() {
        let mut set = ShardSet::with_quota(holder, &["/q"]);
        set.op(create_multipart(1));
        set.op(create_multipart(2));
        set.op(multipart(1, part(60)));
        assert_eq!(set.excess(multipart(2, part(41))), (holder, 60));
        set.op(multipart(2, part(40)));
        let completion = Completion {
            parts: vec![(1, [0; 16])],
            acl: None,
            md5: [0; 16],
            precondition: Supersede,
            xattrs: Xattrs::default(),
        };
        set.op(multipart(
            1,
            MultipartStep::Complete(completion, NewLock::default()),
        ));
        set.op(multipart(2, MultipartStep::Abort));
        assert_eq!(set.used(), 60);
    }
}

#[test]
fn empty_uploads_are_bounded_by_the_limit_on_entries() {
    let mut set = ShardSet::with(&["/q"], &[]);
    set.as_admin(set_quota("/q", entries(2)));
    for uploads in [0..501, 501..1_002] {
        let request = set.client.request(uploads.map(create_multipart).collect());
        set.send(FIRST, &request);
    }
    assert_eq!(set.excess(create_multipart(1_002)), (TOP, 2));
}

#[test]
fn fsck_finds_wrong_totals_of_old_versions() {
    let mut set = versioned(TOP);
    set.op(sized("/q/f", 30));
    set.op(sized("/q/f", 5));
    let is_file = |key: &[u8]| key[0] == keys::ENTRIES && key.ends_with(b"f");
    let (key, raw) = set
        .records(FIRST)
        .0
        .into_iter()
        .find(|(key, _)| is_file(key))
        .unwrap();
    let mut entry: Entry = decode(&raw).unwrap();
    if let Entry::File { file, .. } = &mut entry {
        file.attrs.extensions.set(&VersionBytes::default());
    }
    set.edit(FIRST, |batch| {
        replace_unlogged(batch, Scope::Live(&[]), key, &raw, &entry).unwrap()
    });
    let expected = format!(
        "file {} has the wrong totals for its old versions",
        entry.inode()
    );
    assert_eq!(
        crate::check::check(&set.state(FIRST)).unwrap().problems,
        [expected]
    );
}
