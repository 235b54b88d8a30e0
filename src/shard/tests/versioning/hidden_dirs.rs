//! Directories that were removed with history below them, and what takes their names.

use super::support::*;
use crate::check;
use crate::read::UserView;
use crate::schema::command::Principal;
use crate::schema::records::{Entry, LoggedChange};
use crate::state::caller::Caller;
use crate::state::{changelog, entries, resolve};
use crate::testing::*;
use crate::tests::access::chmod;
use crate::tests::content_support::chunks;
use crate::tests::lease_support::{acquire, lease};
use crate::tests::objects::{delete, put_object};
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use crate::versioning::hidden_dirs;
use dfs_core::error::{Code, Reason, VersioningReason as V};
use dfs_core::types::Precondition::{Absent, Any, Supersede};
use dfs_core::types::Replacement::{Exchange, Never, Posix};
use dfs_core::types::Versioning::{Enabled, Locked};
use dfs_core::types::{FileVersion, Kind, RouteKey, VersionId, Versioning};
use dfs_proto::{
    AttrChanges, DirInfo, EntryInfo, LockScope, Op, Removal, ScanMode, ScanRequest, UploadRef,
};

const D: &str = "/b/d";
const F: &str = "/b/d/e/f";
/// The layouts in which `D` is not the root of a shard.
const INSIDE: [&[&str]; 2] = [&[], &["/b"]];

fn number(version: u64) -> VersionId {
    VersionId::Number(FileVersion(version))
}

fn rmdir(at: &str) -> Op {
    remove(at, Removal::EmptyDir)
}

fn mkdir_with(at: &str, mode: u16) -> Op {
    Op::Mkdir {
        path: path(at),
        parents: false,
        attrs: AttrChanges::mode(mode),
        posix: None,
    }
}

/// Returns a tree in which Ann has removed `F` and its two ancestors. `D` had this mode by then.
fn with_hidden(state: Versioning, shards: &[&str], mode: u16) -> ShardSet {
    let mut set = tree(state, shards);
    set.add_version(F, "1");
    set.op(remove(F, Removal::File));
    set.op(chmod(D, mode));
    set.op(rmdir("/b/d/e"));
    set.op(rmdir(D));
    set
}

fn dir(set: &ShardSet, at: &str) -> Option<DirInfo> {
    match UserView::unchecked(&set.state(set.at(at))).stat(&path(at)) {
        Ok(EntryInfo::Dir(dir)) => Some(dir),
        _ => None,
    }
}

fn reads_first_version(set: &ShardSet, user: &Principal) -> bool {
    let state = set.state(set.owner(RouteKey::entry(&path(F))));
    let view = UserView::new(&state, user);
    view.resolve(&path(F), Some(FileVersion(1))).is_ok()
}

/// Lists `/b`, which must be in one shard, in pages that read as little as they can.
fn keys(set: &ShardSet, mode: ScanMode) -> Vec<String> {
    let state = set.state(set.at("/b"));
    let mut request = ScanRequest {
        limit: 1,
        ..ScanRequest::new(&path("/b"), "", "", "")
    };
    let mut keys = Vec::new();
    loop {
        let page = UserView::unchecked(&state).scan_as(&request, mode).unwrap();
        keys.extend(page.items.into_iter().map(|item| item.key));
        match page.next {
            Some(next) => request.from = next,
            None => return keys,
        }
    }
}

#[test]
fn a_removed_directory_keeps_its_history_and_is_in_no_live_view() {
    for shards in INSIDE {
        let mut set = with_hidden(Enabled, shards, 0o777);
        set.collect_everything();
        assert_eq!(set.tags(F), "1-");
        assert!(dir(&set, D).is_none());
        let stats = dir(&set, "/b").unwrap().stats;
        assert_eq!((stats.entries, stats.dirs), (0, 0));
        assert_eq!(keys(&set, ScanMode::Keys), [""; 0]);
        set.rejects(
            put("/b/d/g", "", Absent),
            Reason::NoSuchAncestor { depth: 2 },
        );
        set.rejects(rmdir(D), Reason::NoSuchEntry);
    }
}

#[test]
fn hidden_directories_are_listed_in_the_order_of_their_keys() {
    let mut set = tree(Enabled, &[]);
    for key in ["d/x", "d-/x", "d-.", "d.", "d0", "e/x"] {
        set.op(delete(&format!("/b/{key}"), Any, None));
    }
    set.op(rmdir(D));
    set.op(rmdir("/b/d-"));
    set.op(delete(D, Any, None));
    let all = ["d", "d-.", "d-/x", "d.", "d/x", "d0", "e/x"];
    assert_eq!(keys(&set, ScanMode::Versions { before: None }), all);
    assert_eq!(keys(&set, ScanMode::Subdirs), ["d", "d-", "e"]);
}

#[test]
fn a_new_directory_has_its_own_id_and_continues_the_versions() {
    for shards in INSIDE {
        let mut set = tree(Enabled, shards);
        let old = dir(&set, D).unwrap().attrs.id;
        set.add_version(F, "1");
        set.op(remove(F, Removal::File));
        set.op(rmdir("/b/d/e"));
        set.op(rmdir(D));
        set.client.user = bob();
        set.op(mkdir_with(D, 0o750));
        let new = dir(&set, D).unwrap();
        assert_ne!(new.attrs.id, old);
        assert_eq!(
            (new.attrs.uid, new.attrs.mode, new.stats.entries),
            (bob().uid, 0o750, 0)
        );
        set.add_version(F, "3");
        assert_eq!(set.tags(F), "1-3");
    }
}

#[test]
fn a_new_directory_can_close_old_versions_but_not_open_them() {
    let mut eve = bob();
    eve.user.uid.0 += 100;
    eve.user.gid.0 += 100;
    let cases = [
        (0o700, 0o777, [false, false, true]),
        (0o755, 0o775, [true, true, true]),
        (0o755, 0o700, [false, true, false]),
    ];
    for (old, new, readers) in cases {
        for is_renamed in [false, true] {
            let mut set = with_hidden(Enabled, &[], old);
            set.client.user = bob();
            set.op(mkdir_with(if is_renamed { "/b/new" } else { D }, new));
            if is_renamed {
                set.op(rename("/b/new", D, Never));
            }
            let reads = [&eve, &bob(), &ann()].map(|user| reads_first_version(&set, user));
            assert_eq!(reads, readers);
            set.rejects(erase(F, number(1), false), V::OnlyOwnerErases);
            set.rejects(purge(D), Reason::NotOwnerOfTree);
            set.op(chmod(D, 0o700));
            assert!(!reads_first_version(&set, &eve));
            set.op(rmdir(D));
            set.rejects(purge(D), V::OnlyOwnerErases);
            assert_eq!(set.tags(F), "1-");
        }
    }
}

#[test]
fn hiding_a_directory_lets_no_further_user_purge_it() {
    let mut set = tree(Enabled, &[]);
    set.client.user = bob();
    set.op(delete("/b/d/f", Any, None));
    set.rejects(purge(D), Reason::OnlyOwnerPurges);
    set.op(rmdir(D));
    set.rejects(purge(D), Reason::OnlyOwnerPurges);
}

#[test]
fn in_a_sticky_directory_no_other_user_takes_the_history() {
    let mut set = with_hidden(Enabled, &[], 0o777);
    set.op(chmod("/b", 0o1777));
    set.client.user = bob();
    set.op(mkdir("/b/new"));
    for op in [mkdir(D), rename("/b/new", D, Never)] {
        set.rejects(op, Reason::StickyDir);
    }
    set.client.user = ann();
    set.op(mkdir(D));
}

#[test]
fn too_many_private_versions_are_not_given_to_an_open_directory() {
    let mut set = tree(Enabled, &[]);
    for _ in 0..11 {
        let ops = vec![delete("/b/d/f", Any, None); 500];
        let request = set.client.request(ops);
        assert!(set.send(FIRST, &request).iter().all(Result::is_ok));
    }
    set.op(chmod(D, 0o750));
    set.op(rmdir(D));
    set.rejects(mkdir_with(D, 0o755), V::WouldOpenHistory);
    for mode in [0o750, 0o700] {
        set.op(mkdir_with(D, mode));
        set.op(chmod(D, 0o755));
        set.op(rmdir(D));
        set.op(mkdir_with(D, 0o750));
        set.op(rmdir(D));
    }
}

#[test]
fn a_file_takes_the_name_and_keeps_the_history_from_returning() {
    for shards in INSIDE {
        let mut set = with_hidden(Enabled, shards, 0o777);
        set.add_version("/b/new", "file");
        set.op(rename("/b/new", D, Never));
        set.op(tag(F, number(1), Some("2")));
        assert_eq!((set.tags(D), set.tags(F)), ("file".into(), "2-".into()));
        let kind = Kind::File;
        for op in [undelete(F), erase(F, number(2), false)] {
            set.rejects(op, Reason::AncestorNotDir { depth: 2, kind });
        }
        set.op(remove(D, Removal::File));
        set.op(erase(F, number(2), false));
        assert!(set.has(set.at(F), F));
        assert_eq!((set.tags(D), set.tags(F)), ("file-".into(), "2".into()));
    }
}

#[test]
fn undelete_brings_back_what_was_removed_last() {
    let mut set = with_hidden(Enabled, &[], 0o751);
    set.client.time += 1;
    set.add_version(D, "file");
    set.op(remove(D, Removal::File));
    set.op(undelete(D));
    assert_eq!(set.tags(D), "file");
    set.op(remove(D, Removal::File));
    set.op(undelete(F));
    set.op(remove(F, Removal::File));
    set.op(rmdir("/b/d/e"));
    set.client.time += 1;
    set.op(rmdir(D));
    set.op(undelete(D));
    assert_eq!(dir(&set, D).unwrap().attrs.mode, 0o751);
    assert_eq!((set.tags(D), set.tags(F)), ("file-".into(), "1-".into()));
}

#[test]
fn no_directory_returns_to_a_locked_name_or_without_permission() {
    let mut set = tree(Enabled, &[]);
    set.client.user = bob();
    set.add_version("/b/d/f", "1");
    set.op(remove("/b/d/f", Removal::File));
    set.op(rmdir(D));
    set.client.user = ann();
    set.op(chmod("/b", 0o755));
    set.client.user = bob();
    set.rejects(undelete("/b/d/f"), Reason::NoParentWritePermission);
    set.client.user = ann();
    set.op(lease(acquire(D, LockScope::Name, 1)));
    for op in [undelete("/b/d/f"), erase("/b/d/f", number(2), false)] {
        assert_eq!(set.try_op(op).unwrap_err().reason.code(), Code::Locked);
    }
}

#[test]
fn it_disappears_with_its_last_version() {
    let by_id = vec![erase(F, number(1), false), erase(F, number(2), false)];
    for ops in [by_id, vec![purge(F)], vec![purge("/b/d/e")], vec![purge(D)]] {
        let mut set = with_hidden(Enabled, &[], 0o777);
        for op in ops {
            set.op(op);
            set.check();
        }
        assert!(!dir(&set, "/b").unwrap().has_markers());
        set.collect_everything();
        set.op(rmdir("/b"));
        set.check();
    }
}

#[test]
fn a_locked_version_keeps_its_path_through_a_removal_and_a_rename() {
    let mut set = with_hidden(Locked(None), &[], 0o777);
    set.op(hold(F, number(1), true));
    for op in [purge(D), purge(F), purge("/b"), rename("/b", "/c", Never)] {
        set.rejects_as_retained(op);
    }
    set.op(mkdir("/b/new"));
    set.op(rename("/b/new", D, Never));
    set.rejects_as_retained(rename(D, "/b/new", Never));
    set.op(rmdir(D));
    set.collect_everything();
    assert_eq!(set.tags(F), "1-");
}

#[test]
fn a_renamed_directory_takes_the_history_unless_both_have_versions_of_a_path() {
    for shards in [&[][..], &["/b/from"]] {
        for is_hidden in [true, false] {
            let mut set = with_hidden(Enabled, &[], 0o777);
            if !is_hidden {
                set.op(undelete(D));
            }
            set.op(mkdir("/b/from"));
            for root in shards {
                set.split(root).unwrap();
            }
            set.add_version("/b/from/x/e/f", "same");
            set.add_version("/b/from/x/e/g", "other");
            set.rejects(rename("/b/from/x", D, Posix), V::MustCopy);
            set.op(purge("/b/from/x/e/f"));
            set.op(rename("/b/from/x", D, Posix));
            set.collect_everything();
            assert_eq!(
                (set.tags(F), set.tags("/b/d/e/g")),
                ("1-".into(), "other".into())
            );
        }
    }
}

#[test]
fn an_exchange_is_rejected() {
    for shards in [&[][..], &["/b/from"]] {
        let mut set = with_hidden(Enabled, &[], 0o777);
        set.add_version(D, "file");
        set.add_version("/b/from/x/f", "other");
        for root in shards {
            set.split(root).unwrap();
        }
        set.rejects(rename(D, "/b/from/x", Exchange), V::MustCopy);
    }
}

#[test]
fn an_object_hides_the_implicit_directories_that_have_its_name() {
    let mut set = tree(Enabled, &[]);
    for key in ["/b/x/y/f", "/b/x/z/f", "/b/x/f"] {
        set.add_version(key, "1");
        set.op(delete(key, Any, None));
    }
    set.op(purge("/b/x/z/f"));
    set.op(put_object("/b/x", "object", Supersede));
    set.op(delete("/b/x/y/f", Any, None));
    let tags = ["/b/x", "/b/x/f", "/b/x/y/f"].map(|key| set.tags(key));
    assert_eq!(tags, ["object", "1-", "1--"]);
}

#[test]
fn it_follows_splits_merges_and_name_ranges() {
    let mut set = with_hidden(Enabled, &[], 0o777);
    set.split("/b").unwrap();
    assert_eq!(set.tags(F), "1-");
    set.merge_with("/b", |_| Ok(())).unwrap();
    assert_eq!(set.tags(F), "1-");
    set.split_range("/b/c").unwrap();
    set.merge_range("/b/c").unwrap();
    assert_eq!(set.tags(F), "1-");
    set.split_range("/b/c").unwrap();
    set.op(undelete(F));
    assert_eq!(set.tags(F), "1");
}

#[test]
fn its_uploads_count_until_they_are_purged_with_the_tree() {
    let mut set = tree(Enabled, &[]);
    set.start_upload("/b/d/upload");
    set.op(delete("/b/d/f", Any, None));
    set.op(rmdir(D));
    set.check();
    assert_eq!(dir(&set, "/b").unwrap().stats.uploads, 1);
    set.op(remove("/b", Removal::Tree));
    set.collect_everything();
    set.check();
}

#[test]
fn only_an_administrator_goes_on_with_an_upload_in_it() {
    let mut set = tree(Enabled, &[]);
    let mut uploads = Vec::new();
    for (user, at) in [(admin(), "/b/d/x"), (ann(), "/b/d/y")] {
        set.client.user = user;
        uploads.push(set.start_upload(at));
    }
    set.op(delete("/b/d/f", Any, None));
    set.op(rmdir(D));
    let stage = |upload: &UploadRef| Op::Stage {
        upload: upload.clone(),
        offset: 0,
        extents: chunks(0..1),
    };
    assert_eq!(
        set.op_in(FIRST, stage(&uploads[1])),
        Err(Reason::DirRemoved.into())
    );
    set.op_in(FIRST, Op::Abort(uploads[1].clone())).unwrap();
    set.client.user = admin();
    set.op_in(FIRST, stage(&uploads[0])).unwrap();
    set.check();
}

#[test]
fn a_directory_whose_settings_govern_its_history_stays() {
    let mut set = tree(Enabled, &[]);
    set.op(set_versioning(D, Locked(None)));
    set.op(delete("/b/d/f", Any, None));
    set.rejects(rmdir(D), V::CannotHide);
    let mut set = with_hidden(Enabled, &[], 0o777);
    set.rejects(rmdir("/b"), V::CannotHide);
}

#[test]
fn the_check_finds_a_directory_beside_a_hidden_one_and_an_entry_in_it() {
    for (at, problem) in [(D, "is misplaced"), (F, "has entries or settings")] {
        let mut set = with_hidden(Enabled, &[], 0o777);
        set.edit(FIRST, |batch| {
            let user = admin();
            let caller = Caller::new(&user, Default::default());
            let hidden = hidden_dirs::follow(batch, &path(at)).unwrap();
            let location = hidden
                .or_else(|| resolve::locate(batch, &path(at)).unwrap())
                .unwrap();
            let inode = batch.next_inode().unwrap();
            let record = entries::new_dir(&caller, inode);
            let id = record.attrs.id;
            let change = LoggedChange::Created(Kind::Dir);
            let stamp = changelog::record(batch, &caller, id, &location, change);
            entries::create_dir(batch, stamp, inode, record).unwrap();
            entries::set(
                batch,
                stamp,
                &location,
                None,
                Some(&Entry::Dir { inode, id }),
            )
            .unwrap();
        });
        let problems = check::check(&set.records(FIRST)).unwrap().problems;
        assert!(
            problems.iter().any(|it| it.contains(problem)),
            "{problems:?}"
        );
    }
}
