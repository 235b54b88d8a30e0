//! Multipart uploads. Every command is followed by a check of all records, which finds a page that
//! has leaked or has two owners.

use crate::read::{self, UserView};
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::testing::{TestShard, admin, bob, path, remove, rename, set_attrs};
use crate::tests::content_support::{CHUNK, chunks, data, stage};
use bytes::Bytes;
use dfs_core::error::{Code, Invalid, Reason};
use dfs_core::limits::MULTIPART_TTL_MS;
use dfs_core::types::{
    Content, MultipartUpload, Precondition, Replacement, S3Checksum, ShardTime, UploadId, Xattrs,
};
use dfs_proto::{
    AttrChanges, Completion, Data, Effect, EntryRef, MultipartOp, MultipartQuery,
    MultipartResponse, MultipartStep, NewLock, Op, PartDigests, Removal, Staged, UploadRef,
};

const KEY: &str = "/b/d/k";
const ID: UploadId = UploadId([1; 16]);

fn step_at(at: &str, step: MultipartStep) -> Op {
    let path = path(at);
    let upload = ID;
    Op::Multipart(Box::new(MultipartOp { path, upload, step }))
}

fn create(at: &str) -> Op {
    let create = MultipartStep::Create {
        bucket_depth: 1,
        xattrs: Xattrs::default(),
    };
    step_at(at, create)
}

/// Puts a part whose MD5 is the byte `md5`, repeated.
fn put(number: u16, md5: u8, data: Data) -> Op {
    let digests = PartDigests {
        md5: [md5; 16],
        checksum: Bytes::new(),
    };
    let put = MultipartStep::PutPart {
        number,
        data,
        digests,
    };
    step_at(KEY, put)
}

fn complete(parts: &[(u16, u8)], precondition: Precondition) -> Op {
    let completion = Completion {
        parts: parts.iter().map(|(at, md5)| (*at, [*md5; 16])).collect(),
        md5: [9; 16],
        precondition,
        xattrs: Xattrs::default(),
        acl: None,
    };
    step_at(KEY, MultipartStep::Complete(completion, NewLock::default()))
}

fn started() -> TestShard {
    let mut shard = TestShard::default();
    shard.mkdir("/b");
    shard.op(create(KEY));
    shard
}

/// Returns the number and size of the listed parts, and whether more follow.
fn parts(shard: &TestShard, after: u16, limit: u16) -> (Vec<(u16, u64)>, bool) {
    let query = MultipartQuery::Parts {
        path: path(KEY),
        upload: ID,
        after,
        limit,
    };
    let response = UserView::new(&shard.keyspace, &shard.user).multipart(&query);
    let MultipartResponse::Parts(page) = response.unwrap() else {
        panic!("not a page of parts");
    };
    let sizes = page.parts.iter().map(|part| (part.number, part.size));
    (sizes.collect(), page.more)
}

/// Returns the paths of the uploads below a directory, and the number of pages.
fn uploads(shard: &TestShard, dir: &str) -> (Vec<String>, usize) {
    let mut paths = Vec::new();
    let mut pages = 0;
    let mut from = None;
    while pages == 0 || from.is_some() {
        let dir = path(dir);
        let query = MultipartQuery::Uploads { dir, from };
        let response = UserView::new(&shard.keyspace, &shard.user).multipart(&query);
        let MultipartResponse::Uploads(page) = response.unwrap() else {
            panic!("not a page of uploads");
        };
        paths.extend(page.uploads.iter().map(|upload| upload.path.to_string()));
        pages += 1;
        from = page.next;
    }
    paths.sort();
    (paths, pages)
}

#[test]
fn object_has_the_named_parts_and_the_others_are_released() {
    let mut shard = started();
    for (number, range) in [(7, 4..6), (2, 0..2), (5, 2..4)] {
        shard.op(put(number, number as u8, data(chunks(range))));
    }
    assert_eq!(parts(&shard, 2, 1), (vec![(5, 2 * CHUNK)], true));
    assert_eq!(parts(&shard, 5, 1), (vec![(7, 2 * CHUNK)], false));
    assert!(shard.names("/b/d").is_empty());

    shard.op(complete(&[(2, 2), (7, 7)], Precondition::Absent));
    assert_eq!(
        shard.extents(KEY, None),
        [chunks(0..2), chunks(4..6)].concat()
    );
    assert_eq!(shard.page_ids(KEY).len(), 1);
    let fields = shard.file(KEY).attrs.extensions;
    let md5 = [9; 16];
    let parts = 2;
    assert_eq!(fields.get(), Some(S3Checksum { md5, parts }));
    assert_eq!(fields.get(), Some(MultipartUpload(ID)));
    assert!(shard.keys(keys::UPLOADS).is_empty());
    shard.drop_released();
    assert_eq!([1, 2, 4].map(|it| shard.refers_to(it)), [true, false, true]);
    shard.rejected_with(put(1, 1, Data::default()), Reason::NoSuchMultipartUpload);
}

#[test]
fn repeated_part_replaces_the_first_and_outdates_a_list_that_names_it() {
    let mut shard = started();
    shard.op(put(1, 1, data(chunks(0..300))));
    shard.op(put(1, 2, data(chunks(300..301))));
    assert_eq!(parts(&shard, 0, 9).0, [(1, CHUNK)]);
    let outdated = complete(&[(1, 1)], Precondition::Absent);
    shard.rejected_with(outdated, Reason::InvalidPart { number: 1 });
    shard.op(complete(&[(1, 2)], Precondition::Absent));
    shard.drop_released();
    assert_eq!(shard.extents(KEY, None), chunks(300..301));
    assert!(!shard.refers_to(0));
}

#[test]
fn part_is_stored_only_with_all_its_staged_content() {
    let mut shard = started();
    let reservation = UploadId([2; 16]);
    let reserved = shard.op(step_at(KEY, MultipartStep::ReservePart { reservation }));
    let Effect::Reserved { dir, .. } = reserved.effect else {
        panic!("not a reservation");
    };
    let name = path(KEY).name().unwrap();
    let mut upload = UploadRef {
        entry: EntryRef { dir, name },
        id: reservation,
    };
    let content = Data {
        staged: Some(Staged {
            upload: reservation,
            size: 2 * CHUNK,
            hole_bytes: 0,
        }),
        extents: chunks(2..3),
    };
    shard.op(stage(&upload, CHUNK, chunks(1..2)));
    shard.rejected_with(put(1, 1, content.clone()), Reason::UploadIncomplete);
    assert_eq!(parts(&shard, 0, 9).0, []);
    shard.op(stage(&upload, 0, chunks(0..1)));
    shard.op(put(1, 1, content));

    // The operations of ordinary uploads do not reach a multipart upload of the same id.
    upload.id = ID;
    shard.rejected_with(stage(&upload, 0, chunks(5..6)), Reason::NoSuchUpload);
    shard.op(Op::Abort(upload));
    shard.op(complete(&[(1, 1)], Precondition::Absent));
    assert_eq!(shard.extents(KEY, None), chunks(0..3));
}

#[test]
fn rejected_completion_leaves_the_upload_as_it_was() {
    let mut shard = started();
    shard.op(put(1, 1, Bytes::from("ab").into()));
    shard.op(put(2, 2, Data::default()));
    shard.op(put(3, 3, Bytes::from("c").into()));
    shard.put(KEY, "old", Precondition::Absent);
    let all = [(1, 1), (2, 2), (3, 3)];
    let invalid = Reason::Invalid(Invalid::Part);
    let lost = shard.rejected(complete(&all, Precondition::Absent));
    assert!(matches!(lost, Reason::FileExists { .. }), "{lost:?}");
    for (parts, reason) in [
        (&[(1, 1), (4, 4)][..], Reason::InvalidPart { number: 4 }),
        (&[(2, 2), (1, 1)], invalid),
        (&[(1, 1), (1, 1)], invalid),
        (&[], invalid),
    ] {
        shard.rejected_with(complete(parts, Precondition::Supersede), reason);
    }
    for number in [0, 10_001, u16::MAX] {
        shard.rejected_with(put(number, 1, Data::default()), invalid);
    }
    shard.op(complete(&all, Precondition::Supersede));
    assert_eq!(shard.text(KEY), "abc");
    assert!(matches!(shard.file(KEY).content, Content::Inline(_)));
    assert_eq!(shard.kept_versions(KEY), [2, 1]);
}

#[test]
fn most_parts_are_completed_in_one_step_and_keep_their_pages() {
    let mut shard = started();
    let part = |number: u16| {
        put(
            number,
            1,
            data(chunks(number.into()..u64::from(number) + 1)),
        )
    };
    let ops: Vec<Op> = (1..=10_000).map(part).collect();
    let requests = ops.chunks(500).map(|ops| shard.request(ops.to_vec()));
    let requests = requests.collect();
    shard.command(&shard.proposal(requests, Vec::new()));
    let pages = shard.keys(keys::PAGES);
    let named: Vec<(u16, u8)> = (1..=10_000).map(|number| (number, 1)).collect();
    shard.op(complete(&named, Precondition::Absent));
    assert_eq!(shard.extents(KEY, None), chunks(1..10_001));
    assert_eq!(shard.keys(keys::PAGES), pages);
    assert!(shard.keys(keys::RELEASED).is_empty());
}

#[test]
fn upload_expires_with_its_parts_only_when_idle() {
    let mut shard = started();
    shard.op(put(1, 1, data(chunks(0..1))));
    shard.time += MULTIPART_TTL_MS - 1;
    shard.op(put(2, 2, data(chunks(1..2))));
    let expire = MaintenanceTask::DropUploads(shard.keys(keys::UPLOADS));
    for (ms, due_rows, dropped) in [(MULTIPART_TTL_MS - 1, 0, 0), (1, 1, 3)] {
        shard.time += ms;
        let due = read::uploads_due(&shard.keyspace, None, ShardTime(shard.time), 9).unwrap();
        assert_eq!(due.found.len(), due_rows);
        assert_eq!(shard.run_task(expire.clone()).dropped, dropped);
    }
    shard.drop_released();
    assert!(shard.keys(keys::REFERENCES).is_empty());
}

#[test]
fn upload_follows_its_directory_and_is_purged_with_it() {
    let mut shard = started();
    shard.op(put(1, 1, data(chunks(0..1))));
    shard.op(put(2, 2, data(chunks(1..2))));
    shard.op(rename("/b/d", "/b/e", Replacement::Never));
    shard.rejected_with(put(3, 3, Data::default()), Reason::NoSuchMultipartUpload);
    assert_eq!(uploads(&shard, "/b").0, ["/b/e/k"]);
    shard.op(remove("/b/e", Removal::Tree));
    assert!(uploads(&shard, "/b").0.is_empty());
    // One record at a time, so that each state in between is checked.
    let purge = MaintenanceTask::Purge {
        rows: shard.keys(keys::DELETED),
        records: 1,
        now: true,
    };
    while shard.run_task(purge.clone()).more {}
    shard.drop_released();
    assert!(shard.keys(keys::UPLOADS).is_empty() && shard.keys(keys::REFERENCES).is_empty());
}

#[test]
fn upload_belongs_to_its_user_and_an_administrator_may_abort_it() {
    let mut shard = started();
    shard.op(put(1, 1, data(chunks(0..1))));
    shard.op(set_attrs("/b/d", AttrChanges::mode(0o777)));
    let abort = step_at(KEY, MultipartStep::Abort);
    for (user, listed) in [(bob(), 0), (admin(), 1)] {
        shard.user = user;
        assert_eq!(uploads(&shard, "/b").0.len(), listed);
        let finish = complete(&[(1, 1)], Precondition::Absent);
        for op in [create(KEY), put(2, 2, Data::default()), finish] {
            shard.rejected_with(op, Reason::OtherUsersUpload);
        }
    }
    shard.user = bob();
    shard.rejected_with(abort.clone(), Reason::OtherUsersUpload);
    shard.user = admin();
    shard.op(abort.clone());
    shard.rejected_with(abort, Reason::NoSuchMultipartUpload);
    shard.drop_released();
    assert!(shard.keys(keys::REFERENCES).is_empty());
}

#[test]
fn listing_of_uploads_is_paged_and_stays_below_its_directory() {
    let mut shard = started();
    shard.op(put(1, 1, Data::default()));
    shard.start_upload("/b/d/ordinary", 3);
    let many: Vec<String> = (0..600).map(|at| format!("/b/many/{at:03}")).collect();
    for paths in many.chunks(300) {
        let request = shard.request(paths.iter().map(|at| create(at)).collect());
        shard.send(request);
    }
    assert_eq!(uploads(&shard, "/b/many"), (many, 2));
    assert_eq!(uploads(&shard, "/b/d").0, [KEY]);
}

#[test]
fn the_most_parts_at_the_deepest_key_fit_in_the_work_budget() {
    let mut shard = started();
    let parts = Vec::from_iter((1..=dfs_core::limits::PARTS_MAX as u16).map(|at| (at, 1)));
    let mut batch = crate::WriteBatch::new(&shard.keyspace).unwrap();
    let mut client = shard.clone();
    for some in parts.chunks(500) {
        let ops = some
            .iter()
            .map(|(at, md5)| put(*at, *md5, data(chunks(0..1))));
        let request = client.request(ops.collect());
        crate::apply(&mut batch, &client.proposal(vec![request], Vec::new())).unwrap();
    }
    let changes = batch.finish().unwrap();
    shard.keyspace.write(changes);
    shard.seq = client.seq;
    let deep = "/a".repeat(253);
    let Op::Multipart(completion) = complete(&parts, Precondition::Absent) else {
        unreachable!()
    };
    let request = shard.request(vec![
        crate::testing::mkdir_all(&deep),
        rename("/b/d", &format!("{deep}/d"), Replacement::Never),
        step_at(&format!("{deep}/d/k"), completion.step),
    ]);
    assert!(shard.send(request).iter().all(Result::is_ok));
}

#[test]
fn every_step_obeys_a_policy_that_is_set_during_the_upload() {
    let mut shard = started();
    let owner = shard.user.clone();
    let needs_tag = r#"Deny * s3:PutObject b/* {"Null":{"s3:RequestObjectTag/a":"true"}}"#;
    shard.install_policy("/b", &owner, &[needs_tag]);
    let part = put(1, 1, data(chunks(0..1)));
    shard.op(part.clone());
    for op in [create(KEY), complete(&[(1, 1)], Precondition::Absent)] {
        assert_eq!(shard.rejected(op).code(), Code::Denied);
    }
    shard.install_policy("/b", &owner, &["Deny * s3:PutObject b/*"]);
    assert_eq!(shard.rejected(part).code(), Code::Denied);
    shard.op(step_at(KEY, MultipartStep::Abort));
}
