//! Tests writes: preconditions, hashes, attributes, special files and unchanged content.

use crate::read;
use crate::schema::keys;
use crate::schema::records::Entry;
use crate::state::changelog::Stamp;
use crate::state::write_batch::WriteBatch;
use crate::state::{entries, resolve};
use crate::testing::{TestShard, admin, path, put, remove, set_attrs, set_policy, write};
use crate::tests::content_support::{CHUNK, append, chunks, data, hash, keeping, replace, reserve};
use bytes::Bytes;
use dfs_core::error::{Invalid, Reason};
use dfs_core::limits::{EMBEDDED_BYTES_MAX, INLINE_BYTES_MAX, LINK_TARGET_BYTES_MAX};
use dfs_core::types::{
    AccessTime, ChunkHash, Content, Device, Extent, FileVersion, Kind, OverwriteRule, Policy,
    Precondition, S3Checksum, Special, Timestamp, Uid,
};
use dfs_proto::{AttrChanges, Body, Data, Edit, Effect, Op, Removal, Write, XattrChange};

fn text(text: &str) -> Data {
    Bytes::copy_from_slice(text.as_bytes()).into()
}

fn link(at: &str, target: &[u8], precondition: Precondition) -> Op {
    let special = Special::Symlink(Bytes::copy_from_slice(target));
    write(at, Body::Special(special), precondition)
}

fn with(mut op: Op, change: impl FnOnce(&mut Write)) -> Op {
    let Op::Write(write) = &mut op else {
        panic!("not a write");
    };
    change(write);
    op
}

fn xattr(value: &'static str) -> AttrChanges {
    let name = "user.a".to_owned();
    let value = Bytes::from(value);
    AttrChanges {
        xattrs: Some(Box::new(XattrChange::Set { name, value })),
        ..AttrChanges::default()
    }
}

#[test]
fn etag_never_matches_a_recreated_file() {
    let mut shard = TestShard::default();
    let read = shard.put("/f", "1", Precondition::Absent).etag;
    shard.op(remove("/f", Removal::File));
    let stale = Precondition::Matches(read);
    shard.rejected_with(put("/f", "3", stale), Reason::ExpectedFileGone);
    let current = shard.put("/f", "2", Precondition::Absent).etag;
    assert_eq!(read.version, current.version);
    shard.rejected_with(put("/f", "3", stale), Reason::Replaced { current });
    shard.rejected_with(reserve("/f", 1, stale), Reason::Replaced { current });
    assert_eq!(shard.text("/f"), "2");
}

#[test]
fn exactly_one_of_two_writers_of_the_same_version_wins() {
    let mut shard = TestShard::default();
    let base = Precondition::Matches(shard.put("/f", "1", Precondition::Absent).etag);
    let current = shard.put("/f", "2", base).etag;
    assert_eq!(current.version, FileVersion(2));
    shard.rejected_with(put("/f", "3", base), Reason::VersionMismatch { current });
    let absent = put("/f", "3", Precondition::Absent);
    shard.rejected_with(absent, Reason::FileExists { current });
    shard.mkdir("/d");
    for at in ["/d", "/"] {
        shard.rejected_with(put(at, "3", Precondition::Absent), Reason::IsDir);
    }
    assert_eq!(shard.text("/f"), "2");
}

#[test]
fn only_appends_need_no_version() {
    let mut shard = TestShard::default();
    let id = shard.op(append("/f", text("a"))).etag.id;
    for unseen in [Precondition::Any, Precondition::Is(id)] {
        let offset = 1_000;
        let data = text("x");
        for op in [
            put("/f", "x", unseen),
            link("/f", b"x", unseen),
            write("/f", Body::Edit(vec![Edit::Truncate(0)]), unseen),
            write("/f", Body::Edit(vec![Edit::Write { offset, data }]), unseen),
        ] {
            shard.rejected_with(op, Reason::PreconditionRequired);
        }
        shard.op(with(append("/f", text("b")), |write| {
            write.precondition = unseen
        }));
    }
    assert_eq!(shard.text("/f"), "abb");
    assert!(matches!(shard.file("/f").content, Content::Inline(_)));
}

#[test]
fn supersede_keeps_the_version_that_its_writer_has_not_seen() {
    let mut shard = keeping(0);
    for text in ["1", "2", "3"] {
        shard.put("/f", text, Precondition::Supersede);
    }
    assert_eq!(shard.kept_versions("/f"), [3, 2]);
    shard.overwrite("/f", "4");
    assert_eq!(shard.kept_versions("/f"), [4]);

    let conditional = Policy {
        overwrite: Some(OverwriteRule::Conditional),
        ..Policy::default()
    };
    shard.user = admin();
    shard.op(set_policy("/", conditional));
    let again = put("/f", "5", Precondition::Supersede);
    shard.rejected_with(again, Reason::PreconditionRequired);
    shard.put("/new", "replaces nothing", Precondition::Supersede);
}

#[test]
fn hash_is_verified_up_to_one_chunk_and_dropped_for_holes_and_edits() {
    let mut shard = TestShard::default();
    let claim = |at, data, hash| {
        let hash = Some(hash);
        write(
            at,
            Body::Replace {
                data,
                hash,
                checksum: None,
            },
            Precondition::Absent,
        )
    };
    let embedded = "x".repeat(EMBEDDED_BYTES_MAX as usize);
    for wrong in [text(""), text("x"), text(&embedded), data(chunks(1..2))] {
        shard.rejected_with(claim("/f", wrong, hash(0)), Reason::HashMismatch);
    }
    shard.op(claim("/one", data(chunks(0..1)), hash(0)));
    shard.op(claim("/two", data(chunks(0..2)), hash(9)));
    shard.op(claim("/sparse", data(vec![Extent::Hole(CHUNK)]), hash(9)));
    shard.put("/empty", "", Precondition::Absent);
    let hashes = ["/one", "/two", "/sparse", "/empty"].map(|at| shard.file(at).hash());
    let empty = ChunkHash::of(b"");
    assert_eq!(hashes, [Some(hash(0)), Some(hash(9)), None, Some(empty)]);
    shard.op(append("/one", text("more")));
    assert_eq!(shard.file("/one").hash(), None);
}

#[test]
fn file_is_inline_exactly_while_it_is_small_and_has_only_inline_bytes() {
    let mut shard = TestShard::default();
    let is_inline = |shard: &TestShard| matches!(shard.file("/f").content, Content::Inline(_));
    shard.put(
        "/f",
        &"x".repeat(INLINE_BYTES_MAX as usize),
        Precondition::Absent,
    );
    assert!(is_inline(&shard));
    shard.op(append("/f", text("y")));
    assert_eq!(shard.page_ids("/f").len(), 2);
    shard.op(shard.edit("/f", vec![Edit::Truncate(2)]));
    assert!(is_inline(&shard));
    shard.op(shard.edit("/f", vec![Edit::Truncate(5)]));
    let expected = [Extent::Inline("xx".into()), Extent::Hole(3)];
    assert_eq!(shard.extents("/f", None), expected);
    shard.op(shard.edit("/f", vec![Edit::Truncate(0)]));
    assert_eq!(shard.file("/f").content, Content::Empty);

    let oversized = "x".repeat(EMBEDDED_BYTES_MAX as usize + 1);
    let oversized = put("/g", &oversized, Precondition::Absent);
    shard.rejected_with(oversized, Reason::Invalid(Invalid::Extent));
}

#[test]
fn new_version_keeps_the_attributes_but_not_the_set_id_bits() {
    let mut shard = TestShard::default();
    let attrs = AttrChanges {
        mtime: Timestamp::new(-5, 7),
        ..AttrChanges::mode(0o6750)
    };
    shard.op(with(put("/f", "1", Precondition::Absent), |write| {
        write.attrs = attrs
    }));
    let first = shard.file("/f");
    assert_eq!(
        (first.attrs.mode, first.attrs.mtime.seconds()),
        (0o6750, -5)
    );
    shard.time = 9;
    shard.user = admin();
    shard.overwrite("/f", "22");
    let second = shard.file("/f");
    assert_eq!(
        (second.attrs.mode, second.attrs.uid),
        (0o750, first.attrs.uid)
    );
    assert_eq!(
        (second.attrs.mtime, second.committed()),
        (shard.wall(), shard.wall())
    );
    assert_eq!(second.attrs.created, first.attrs.created);
    assert_eq!((first.author, second.author), (Uid(1_000), Uid(0)));
}

#[test]
fn s3_checksum_no_longer_matches_after_an_append() {
    let mut shard = TestShard::default();
    shard.put("/f", "1", Precondition::Absent);
    let checksum = S3Checksum {
        md5: [1; 16],
        parts: 0,
    };
    // No operation sets a checksum yet.
    let stamp = Stamp {
        revision: shard.header().revision,
        wall: shard.wall(),
    };
    let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
    let location = resolve::locate(&mut batch, &path("/f")).unwrap().unwrap();
    let found = resolve::find(&batch, location.parent, &location.name).unwrap();
    let mut entry = found.clone().unwrap().entry;
    if let Entry::File { file, .. } = &mut entry {
        file.attrs.extensions.set(&checksum);
        file.attrs.extensions.set(&AccessTime(stamp.wall));
    }
    entries::set(&mut batch, stamp, &location, found.as_ref(), Some(&entry)).unwrap();
    let changes = batch.finish().unwrap();
    shard.keyspace.write(changes);

    let op = with(append("/f", text("2")), |write| {
        write.precondition = Precondition::MatchesS3(checksum);
    });
    let current = shard.op(op.clone()).etag;
    shard.rejected_with(op, Reason::VersionMismatch { current });
    let atime = shard.file("/f").attrs.extensions.get();
    assert_eq!(atime, Some(AccessTime(stamp.wall)));
}

#[test]
fn special_files_are_stored_as_they_are() {
    let mut shard = keeping(1);
    shard.op(link("/l", b"../\xff", Precondition::Absent));
    let stored = shard.file("/l");
    assert_eq!(
        (stored.kind(), stored.size, stored.attrs.mode),
        (Kind::Symlink, 4, 0o777)
    );
    assert_eq!(
        (stored.hash(), shard.extents("/l", None)),
        (None, Vec::new())
    );
    for target in [&b""[..], b"a\0b", &[b'x'; LINK_TARGET_BYTES_MAX + 1]] {
        let bad = link("/bad", target, Precondition::Absent);
        shard.rejected_with(bad, Reason::Invalid(Invalid::LinkTarget));
    }
    let kind = Kind::Symlink;
    shard.rejected_with(append("/l", text("x")), Reason::NotRegularFile { kind });

    let device = Special::CharDevice(Device { major: 1, minor: 3 });
    let device = write("/null", Body::Special(device), Precondition::Absent);
    shard.rejected_with(device.clone(), Reason::OnlyAdminCreatesDevices);
    shard.op(write(
        "/fifo",
        Body::Special(Special::Fifo),
        Precondition::Absent,
    ));
    shard.user = admin();
    shard.op(device);
    let stats = shard.dir("/").stats;
    assert_eq!((stats.entries, stats.files, stats.bytes), (3, 0, 0));
}

#[test]
fn file_that_replaces_a_link_is_not_writable_by_all_users() {
    let mut shard = TestShard::default();
    shard.op(link("/f", b"target", Precondition::Absent));
    shard.overwrite("/f", "text");
    assert_eq!(shard.file("/f").attrs.mode, 0o644);
    assert_eq!(shard.dir("/").stats.bytes, 4);
}

#[test]
fn equal_content_makes_no_new_version_but_sets_the_attributes() {
    let mut shard = TestShard::default();
    let absent = Precondition::Absent;
    let sparse = [chunks(0..300), vec![Extent::Hole(9)]].concat();
    let mut other = sparse.clone();
    other.swap(0, 1);
    for (at, same, different) in [
        (
            "/hash",
            put("/hash", "a", absent),
            put("/hash", "b", absent),
        ),
        (
            "/bytes",
            replace("/bytes", text("a"), absent),
            put("/bytes", "b", absent),
        ),
        (
            "/link",
            link("/link", b"a", absent),
            put("/link", "a", absent),
        ),
        (
            "/big",
            replace("/big", data(sparse), absent),
            replace("/big", data(other), absent),
        ),
    ] {
        let first = shard.op(same.clone()).etag;
        let mut is_new = |op| {
            let output = shard.op(with(op, |write| {
                write.precondition = Precondition::Matches(first);
                write.skip_if_equal = true;
                write.attrs = AttrChanges::mode(0o600);
            }));
            assert_eq!(
                (shard.file(at).attrs.mode, shard.etag(at)),
                (0o600, output.etag)
            );
            let is_new = matches!(
                output.effect,
                Effect::Written {
                    new_version: true,
                    ..
                }
            );
            assert_eq!(is_new, output.etag != first);
            is_new
        };
        assert_eq!((is_new(same), is_new(different)), (false, true), "{at}");
    }
}

#[test]
fn versions_share_extended_attributes_until_they_change() {
    let mut shard = keeping(1);
    let value = |shard: &TestShard, version| {
        let resolved = read::resolve(&shard.keyspace, &path("/f"), Some(FileVersion(version)));
        resolved.unwrap().xattrs.0["user.a"].clone()
    };
    let blobs = |shard: &TestShard| shard.keys(keys::BLOBS).len();
    shard.op(with(put("/f", "", Precondition::Absent), |write| {
        write.attrs = xattr("1")
    }));
    shard.overwrite("/f", "");
    assert_eq!(blobs(&shard), 1);
    shard.op(set_attrs("/f", xattr("2")));
    shard.op(set_attrs("/f", xattr("3")));
    assert_eq!(
        (value(&shard, 1), value(&shard, 2)),
        ("1".into(), "3".into())
    );
    assert_eq!(blobs(&shard), 2);
    shard.overwrite("/f", "");
    assert_eq!((blobs(&shard), value(&shard, 3)), (1, "3".into()));
    assert_eq!(
        read::xattrs(&shard.keyspace, &path("/f")).unwrap().0["user.a"],
        "3"
    );
}

#[test]
fn version_is_kept_by_number_or_by_age_up_to_the_cap() {
    let mut shard = TestShard::new(Policy {
        keep_versions: Some(2),
        keep_for_ms: Some(1_000),
        versions_max: Some(4),
        ..Policy::default()
    });
    shard.put("/f", "1", Precondition::Absent);
    for _ in 2..=7 {
        shard.overwrite("/f", "more");
    }
    assert_eq!(shard.kept_versions("/f"), [7, 6, 5, 4, 3]);
    shard.time += 999;
    shard.overwrite("/f", "8");
    assert_eq!(shard.kept_versions("/f"), [8, 7, 6, 5, 4]);
    shard.time += 1;
    shard.overwrite("/f", "9");
    assert_eq!(shard.kept_versions("/f"), [9, 8, 7]);
    assert_eq!(shard.extents("/f", Some(8)), [Extent::Inline("8".into())]);
    let dropped = read::resolve(&shard.keyspace, &path("/f"), Some(FileVersion(6)));
    let current = FileVersion(9);
    assert!(dropped.unwrap_err().is(Reason::NoSuchVersion { current }));
}
