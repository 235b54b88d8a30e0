//! Versions of a backup get their old ids, and go directly to their places.

use super::support::{LAYOUTS, PERIOD, erase, retaining, tree};
use crate::testing::{admin, mkdir, write};
use crate::tests::content_support::data;
use crate::tests::shards::shard_set::ShardSet;
use dfs_access::Superseded;
use dfs_core::error::VersioningReason as V;
use dfs_core::types::Precondition::{Absent, Matches};
use dfs_core::types::{
    ETag, FileId, FileVersion, RetentionMode, Timestamp, Uid, VersionId, Versioning, Xattrs,
};
use dfs_proto::{Body, NewLock, Op, RestoredVersion, SourceAttrs, VersionPlace, XattrChange};

const F: &str = "/b/d/f";

fn id(number: u64) -> ETag {
    ETag {
        id: FileId(9_000),
        version: FileVersion(number),
        ..ETag::default()
    }
}

/// Returns the restore of a version with this tag, or of a marker for `-`. It is an old one if the name has any.
fn restore(set: &ShardSet, number: u64, tag: &str, lock: NewLock) -> Op {
    let latest = set.stat_version(F, None);
    let version = RestoredVersion {
        id: id(number),
        is_null: number == 1,
        is_marker: tag == "-",
        place: match latest {
            Some(_) => VersionPlace::Old(Superseded::CLOSED),
            None => VersionPlace::Latest,
        },
        file: latest.as_ref().map(|it| it.attrs.id),
        author: Uid(0),
        charged_to: None,
        committed: Timestamp::default(),
        lock,
        is_held_by_admin: false,
    };
    let body = match tag {
        "-" => Body::Edit(Vec::new()),
        _ => Body::Replace {
            data: data(Vec::new()),
            hash: None,
            checksum: None,
        },
    };
    let precondition = latest.map_or(Absent, |it| Matches(it.etag()));
    let Op::Write(mut op) = write(F, body, precondition) else {
        unreachable!()
    };
    if tag != "-" {
        let xattrs = Xattrs([("user.text".into(), tag.to_owned().into())].into());
        op.attrs.xattrs = Some(Box::new(XattrChange::Replace(xattrs)));
    }
    op.attrs.source = Some(Box::new(SourceAttrs {
        version: Some(version),
        ..SourceAttrs::default()
    }));
    Op::Write(op)
}

fn add(set: &mut ShardSet, number: u64, tag: &str) {
    set.client.user = admin();
    let op = restore(set, number, tag, NewLock::default());
    set.op(op);
}

#[test]
fn versions_are_restored_in_any_order_and_found_by_their_old_ids() {
    for shards in LAYOUTS {
        let mut set = tree(Versioning::Enabled, shards);
        for (number, tag) in [(9, "d"), (1, "a"), (5, "-"), (6, "c"), (3, "b")] {
            add(&mut set, number, tag);
        }
        assert_eq!(set.tags(F), "ab-cd");
        let number_of = |id| set.stat_version(F, Some(id)).map(|it| it.version.0);
        assert_eq!(number_of(VersionId::Null), Some(1));
        assert_eq!(number_of(VersionId::ETag(id(6))), Some(6));
        assert_eq!(number_of(VersionId::ETag(id(4))), None);
        for number in [3, 9, 10] {
            let op = restore(&set, number, "x", NewLock::default());
            set.rejects(op, V::NoPlaceForVersion);
        }
        let erased = set.op(erase(F, VersionId::ETag(id(3)), false));
        assert_eq!(erased.etag, id(3));
        set.add_version(F, "e");
        assert_eq!(set.tags(F), "a-cde");
    }
}

#[test]
fn versions_are_restored_behind_a_marker_while_a_directory_has_their_name() {
    let mut set = tree(Versioning::Enabled, &[]);
    set.op(mkdir(F));
    add(&mut set, 2, "-");
    add(&mut set, 1, "a");
    assert_eq!(set.tags(F), "a-");
}

#[test]
fn a_restored_version_has_its_own_lock_and_no_default_retention() {
    let mut set = tree(retaining(RetentionMode::Compliance), &[]);
    add(&mut set, 2, "b");
    let lock = NewLock {
        retention: Some(set.retention(RetentionMode::Governance, PERIOD)),
        legal_hold: false,
    };
    let op = restore(&set, 1, "a", lock);
    set.op(op);
    set.rejects_as_retained(erase(F, VersionId::Null, false));
    set.op(erase(F, VersionId::ETag(id(2)), false));
    assert_eq!(set.tags(F), "a");
}
