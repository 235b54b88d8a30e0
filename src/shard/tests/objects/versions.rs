//! Erasing versions. Each step also checks all records, so a page or blob that is dropped while a
//! version names it, or is left behind, fails the test.

use super::{bucket, delete, put_object};
use crate::read;
use crate::testing::{TestShard, admin, bob, path, set_attrs, undelete, write};
use crate::tests::content_support::{append, chunks, data, keeping};
use dfs_core::error::Reason;
use dfs_core::types::Precondition::{Absent, Any, Supersede};
use dfs_core::types::{ETag, Extent, FileId, Kind, Special, Xattrs};
use dfs_proto::{AttrChanges, Body, Effect, XattrChange};
use proptest::prelude::*;

const KEY: &str = "/b/f";

#[test]
fn an_etag_is_never_issued_twice() {
    let mut shard = bucket();
    let etags = ["1", "2", "3"].map(|text| shard.op(put_object(KEY, text, Supersede)).etag);
    shard.op(delete(KEY, Any, Some(etags[2])));
    assert_eq!((shard.etag(KEY), shard.text(KEY)), (etags[1], "2".into()));
    shard.op(delete(KEY, Any, Some(etags[1])));
    assert_eq!(shard.overwrite(KEY, "4").etag.version.0, 5);
    assert_eq!(shard.kept_versions(KEY), [5, 1]);
}

#[test]
fn only_the_named_version_is_deleted_and_the_last_goes_to_the_trash() {
    let mut shard = bucket();
    let etags = ["1", "2"].map(|text| shard.op(put_object(KEY, text, Supersede)).etag);
    for etag in etags {
        let id = FileId(etag.id.0 + 1);
        let of_another_file = delete(KEY, Any, Some(ETag { id, ..etag }));
        assert_eq!(shard.op(of_another_file).effect, Effect::Unchanged);
        assert_eq!(shard.op(delete(KEY, Any, Some(etag))).etag, etag);
        assert_eq!(
            shard.op(delete(KEY, Any, Some(etag))).effect,
            Effect::Unchanged
        );
    }
    shard.op(undelete(KEY));
    assert_eq!(shard.text(KEY), "2");
}

#[test]
fn a_version_that_is_current_again_is_open_to_no_more_users() {
    for modes in [[0o600, 0o644], [0o644, 0o600]] {
        let mut shard = bucket();
        for mode in modes {
            shard.op(put_object(KEY, "x", Supersede));
            shard.op(set_attrs(KEY, AttrChanges::mode(mode)));
        }
        shard.op(delete(KEY, Any, Some(shard.etag(KEY))));
        assert_eq!(shard.file(KEY).attrs.mode, 0o600);
    }
    let mut shard = bucket();
    shard.op(write(
        KEY,
        Body::Special(Special::Symlink("x".into())),
        Absent,
    ));
    let etag = shard.op(put_object(KEY, "x", Supersede)).etag;
    let kind = Kind::Symlink;
    shard.rejected_with(
        delete(KEY, Any, Some(etag)),
        Reason::NotRegularFile { kind },
    );
}

#[test]
fn erasing_the_current_version_does_not_return_a_file_to_its_former_owner() {
    for (mode, may_read) in [(0o644, true), (0o600, false)] {
        let mut shard = bucket();
        shard.op(set_attrs("/b", AttrChanges::mode(0o777)));
        shard.op(put_object(KEY, "1", Absent));
        shard.op(set_attrs(KEY, AttrChanges::mode(mode)));
        let erase = delete(
            KEY,
            Any,
            Some(shard.op(put_object(KEY, "2", Supersede)).etag),
        );
        let chown = AttrChanges {
            uid: Some(bob().uid),
            gid: Some(bob().gid),
            ..AttrChanges::default()
        };
        shard.user = admin();
        shard.op(set_attrs(KEY, chown));
        shard.user = bob();
        if may_read {
            shard.op(erase);
        } else {
            shard.rejected_with(erase, Reason::NoReadPermission);
        }
        let attrs = shard.file(KEY).attrs;
        assert_eq!((attrs.uid, attrs.gid), (bob().uid, bob().gid));
    }
}

#[derive(Clone, Debug)]
enum Step {
    Put,
    /// Shares pages and attributes with the previous version.
    Append,
    Tag,
    Erase(usize),
}

fn read_version(shard: &TestShard, etag: ETag) -> (ETag, Vec<Extent>, Xattrs) {
    let resolved = read::resolve(&shard.keyspace, &path(KEY), Some(etag.version)).unwrap();
    let extents = shard.extents(KEY, Some(etag.version.0));
    (resolved.file.etag(), extents, resolved.xattrs)
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        1 => Just(Step::Put),
        3 => Just(Step::Append),
        1 => Just(Step::Tag),
        3 => (0..60_usize).prop_map(Step::Erase),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn erasing_a_version_leaves_the_others_intact(steps in prop::collection::vec(step(), 1..20)) {
        let mut shard = keeping(4);
        shard.mkdir("/b");
        let first = shard.op(put_object(KEY, "first", Absent)).etag;
        let mut kept = vec![read_version(&shard, first)];
        let mut highest = 1;
        for (step, at) in steps.into_iter().zip(0..) {
            let written = match step {
                Step::Put => Some(put_object(KEY, &at.to_string(), Supersede)),
                Step::Append => Some(append(KEY, data(chunks(at * 150..(at + 1) * 150)))),
                Step::Tag => {
                    let name = "user.tag".to_owned();
                    let value = at.to_string().into();
                    let xattrs = Some(Box::new(XattrChange::Set { name, value }));
                    let attrs = AttrChanges { xattrs, ..AttrChanges::default() };
                    let etag = shard.op(set_attrs(KEY, attrs)).etag;
                    *kept.last_mut().unwrap() = read_version(&shard, etag);
                    None
                }
                Step::Erase(_) if kept.len() == 1 => None,
                Step::Erase(index) => {
                    let (etag, ..) = kept.remove(index % kept.len());
                    highest += u64::from(etag.version.0 == highest);
                    shard.op(delete(KEY, Any, Some(etag)));
                    None
                }
            };
            if let Some(op) = written {
                let etag = shard.op(op).etag;
                highest += 1;
                assert_eq!(etag.version.0, highest);
                kept.push(read_version(&shard, etag));
                kept.drain(..kept.len().saturating_sub(5));
            }
            shard.time += dfs_core::limits::RELEASE_DELAY_MS;
            shard.drop_released();
            let numbers = Vec::from_iter(kept.iter().rev().map(|(etag, ..)| etag.version.0));
            assert_eq!(shard.kept_versions(KEY), numbers);
            for version in &kept {
                assert!(read_version(&shard, version.0) == *version);
            }
        }
    }
}
