//! Tests hard links: one case for each rule here, and random histories in `model`.

mod model;

use crate::schema::keys;
use crate::schema::links::NextLink;
use crate::testing::*;
use crate::tests::content_support::{append, chunks, data};
use crate::tests::lease_support::{acquire, lease, renew, set_range};
use crate::tests::shards::shard_set::ShardSet;
use crate::tests::versioning::support::{hold, purge, set_versioning};
use crate::{check, read};
use dfs_core::codec::golden;
use dfs_core::error::{Code, Reason, VersioningReason};
use dfs_core::limits::LINKS_MAX;
use dfs_core::types::Precondition::{Absent, Supersede};
use dfs_core::types::Replacement::{Exchange, Posix};
use dfs_core::types::{Extensions, LinkCount, Name, Quota, VersionId, Versioning};
use dfs_proto::{AttrChanges, LockScope, PosixOptions, RangeMode, Removal};

/// Returns a shard in which `/b/x` and `/b/y` are one file.
fn linked() -> TestShard {
    let mut shard = TestShard::default();
    shard.mkdir("/b");
    shard.put("/b/x", "one", Absent);
    shard.op(hard_link("/b/x", "/b/y"));
    shard
}

/// Like [`linked`], with a second shard at `/c`.
fn linked_set() -> ShardSet {
    let mut set = ShardSet::with(&["/b", "/c"], &["/c"]);
    set.op(put("/b/x", "one", Absent));
    set.op(hard_link("/b/x", "/b/y"));
    set
}

#[test]
fn link_encoding_is_stable() {
    let mut fields = Extensions::default();
    fields.set(&LinkCount(3));
    let name = Name::parse("n").unwrap();
    fields.set(&NextLink {
        name,
        is_last: true,
    });
    golden::value("shard-link-fields", &fields);
}

#[test]
fn only_the_last_name_takes_a_file_to_the_trash() {
    let mut shard = linked();
    shard.op(remove("/b/y", Removal::File));
    shard.rejected_with(undelete("/b/y"), Reason::NothingToUndelete);
    shard.purge_all();
    shard.op(remove("/b/x", Removal::File));
    shard.op(undelete("/b/x"));
    assert_eq!(shard.text("/b/x"), "one");
}

#[test]
fn a_mount_writes_all_names_and_a_put_only_its_own() {
    let mut shard = linked();
    let before = shard.header().revision;
    shard.op(put("/b/x", "two", Supersede).posix(PosixOptions::default()));
    assert_eq!(shard.header().revision, before.next().next());
    assert_eq!(shard.file("/b/x"), shard.file("/b/y"));
    shard.put("/b/x", "three", Supersede);
    assert_eq!(shard.text("/b/y"), "two");
    assert_ne!(shard.etag("/b/x").id, shard.etag("/b/y").id);
}

#[test]
fn reads_show_the_count_but_no_other_name() {
    let shard = linked();
    let at = path("/b/x");
    let mut files = read::versions(&shard.keyspace, &at).unwrap();
    files.push(read::resolve(&shard.keyspace, &at, None).unwrap().file);
    files.push(shard.file("/b/x"));
    for file in files {
        assert_eq!(file.links(), 2);
        assert!(!file.attrs.extensions.contains::<NextLink>());
    }
}

#[test]
fn a_link_needs_ownership_or_the_right_to_read_and_write() {
    let mut shard = linked();
    shard.op(set_attrs("/b", AttrChanges::mode(0o777)));
    for (mode, is_allowed) in [
        (0o644, false),
        (0o622, false),
        (0o4666, false),
        (0o666, true),
    ] {
        shard.user = ann();
        shard.op(set_attrs("/b/x", AttrChanges::mode(mode)));
        shard.user = bob();
        assert_eq!(shard.try_op(hard_link("/b/x", "/b/z")).is_ok(), is_allowed);
    }
}

#[test]
fn links_are_bounded_and_count_against_quotas() {
    let mut shard = linked();
    let ops = (2..=LINKS_MAX).map(|number| hard_link("/b/x", &format!("/b/{number}")));
    let rejected = Vec::from_iter(ops.filter_map(|op| shard.try_op(op).err()));
    assert_eq!(rejected, [Reason::CannotLink.into()]);
    shard.op(remove("/b/y", Removal::File));
    shard.user = admin();
    let bytes = Some(3 * u64::from(LINKS_MAX) - 1);
    shard.op(set_quota(
        "/b",
        Quota {
            bytes,
            entries: None,
        },
    ));
    assert_eq!(
        shard.rejected(hard_link("/b/x", "/b/y")).code(),
        Code::NoSpace
    );
}

#[test]
fn a_lock_on_one_name_guards_all() {
    let mut shard = linked();
    let token = shard.hold(acquire("/b/x", LockScope::Name, 1));
    let write = append("/b/y", data(chunks(0..1)));
    assert_eq!(shard.rejected(write.clone()).code(), Code::Locked);
    shard.try_with(&token, write).unwrap();
}

#[test]
fn an_advisory_lock_outlives_the_name_by_which_it_was_taken() {
    let mut shard = linked();
    let id = shard.etag("/b/x").id;
    let lock = |at, holder| set_range((at, id), holder, 0..1, Some(RangeMode::Exclusive));
    let mut token = shard.hold(lock("/b/x", 1));
    shard.op(remove("/b/x", Removal::File));
    shard.purge_all();
    // As after a rename, the holder has to ask for the new path.
    token.path = path("/b/y");
    shard.op(renew(&token));
    assert_eq!(shard.rejected(lease(lock("/b/y", 2))).code(), Code::Locked);
}

#[test]
fn a_prepared_change_has_an_intent_on_all_names() {
    let mut set = linked_set();
    let write = |at| append(at, data(chunks(0..1)));
    let pending = set
        .prepare(vec![mkdir("/c/d"), write("/b/x")], true)
        .unwrap();
    let blocked = set.op_in(set.at("/b"), write("/b/y"));
    assert_eq!(blocked, Err(Reason::NameLocked.into()));
    assert!(set.complete(&pending).iter().all(Result::is_ok));
    set.check();
}

#[test]
fn all_names_stay_in_one_directory_and_one_shard() {
    let mut set = linked_set();
    let separating = set.split_range("/b/y");
    assert_eq!(separating, Err(Reason::SeparatesLinks.into()));
    set.split_range("/b/m").unwrap();
    set.op(mkdir("/b/z"));
    for other in ["/b/a", "/b/z/f", "/c/f"] {
        assert_eq!(
            set.try_op(hard_link("/b/x", other)),
            Err(Reason::CannotLink.into())
        );
        set.op(put(other, "two", Absent));
        for op in [
            rename("/b/x", other, Posix),
            rename(other, "/b/y", Exchange),
        ] {
            let reason = set.try_op(op).unwrap_err().reason;
            assert_eq!(reason, VersioningReason::MustCopy.into());
        }
    }
    let batch = vec![remove("/b/y", Removal::File), rename("/b/x", "/c/g", Posix)];
    let pending = set.prepare(batch, true).unwrap();
    let reason = set.complete(&pending)[1].unwrap_err().reason;
    assert_eq!(reason, VersioningReason::MustCopy.into());
    set.op(rename("/c/f", "/b/y", Posix));
    set.check();
}

#[test]
fn a_name_in_a_versioned_tree_has_its_own_versions_and_locks() {
    let mut shard = linked();
    shard.op(hard_link("/b/x", "/b/z"));
    shard.op(set_versioning("/b", Versioning::Locked(None)));
    shard.rejected_with(hard_link("/b/x", "/b/new"), Reason::CannotLink);
    shard.op(hold("/b/z", VersionId::Null, true));
    shard.put("/b/x", "two", Supersede);
    assert_eq!(shard.kept_versions("/b/x").len(), 2);
    assert_eq!(shard.text("/b/y"), "one");
    shard.op(purge("/b/y"));
    shard.rejected(purge("/b/z"));
}

#[test]
fn the_check_finds_a_missing_name() {
    let mut shard = linked();
    let key = keys::entry(shard.inode("/b"), &Name::parse("x").unwrap());
    shard.keyspace.0.remove(&key);
    let problems = check::check(&shard.keyspace).unwrap().problems;
    assert!(problems.iter().any(|it| it.contains("hard links")));
}
