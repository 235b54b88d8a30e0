//! Tests changes to the paths and inherited attributes of child shards.

use crate::read;
use crate::schema::command::MaintenanceTask;
use crate::schema::records::LoggedChange;
use crate::schema::steps::TxnStep;
use crate::schema::txn_record::EXPORT_RETENTION_MS;
use crate::state::transactions::{shards_in_transit, transactions};
use crate::testing::{admin, mkdir, path, remove, rename, set_attrs, set_policy, undelete};
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use dfs_core::error::{Code, Reason};
use dfs_core::types::Replacement::{Never, Posix};
use dfs_core::types::{GroupId, Policy, Uid};
use dfs_proto::{AttrChanges, Removal};

fn stat(set: &ShardSet, shard: GroupId, at: &str) -> Result<(), Code> {
    let found = read::stat(&set.state(shard), &path(at));
    found.map(drop).map_err(|error| error.code)
}

/// The old path stops working at the commit, and the new one is not visible earlier.
#[test]
fn shard_path_follows_a_renamed_ancestor() {
    let mut set = ShardSet::with(&["/c/a/b/x"], &["/c/a", "/c/a/b"]);
    let inner = set.at("/c/a/b");
    let pending = set.prepare(vec![rename("/c", "/e", Never)], false).unwrap();
    assert_eq!(stat(&set, inner, "/c/a/b/x"), Err(Code::Busy));
    set.complete(&pending)[0].unwrap();
    assert_eq!(stat(&set, inner, "/c/a/b/x"), Err(Code::Redirect));
    assert_eq!(stat(&set, inner, "/e/a/b/x"), Ok(()));
    let renamed = set.last_change(FIRST);
    let reattached = set.last_change(inner);
    assert_eq!(
        (reattached.change, reattached.txn),
        (LoggedChange::Reattached, renamed.txn)
    );
    // A rename that the participants' queries have aborted is not executed.
    let pending = set.prepare(vec![rename("/e", "/f", Never)], false).unwrap();
    set.finish(&pending);
    assert_eq!(
        set.send(FIRST, &pending.request),
        [Err(Reason::PreparationOutdated.into())]
    );
    assert_eq!(stat(&set, inner, "/e/a/b/x"), Ok(()));
    set.check();
}

#[test]
fn links_follow_the_owner_mode_and_policy_of_every_ancestor() {
    let mut set = ShardSet::with(&[], &["/a/b", "/a/b/c/d"]);
    set.client.user = admin();
    let inner = set.at("/a/b/c/d");
    for (dir, depth) in ["/", "/a", "/a/b", "/a/b/c"].into_iter().zip(0u16..) {
        let uid = Uid(70 + u32::from(depth));
        let mode = 0o700 + depth;
        let keep = 20 + u32::from(depth);
        let attrs = AttrChanges {
            uid: Some(uid),
            ..AttrChanges::mode(mode)
        };
        let unfrozen = set.op_in(set.at(dir), set_attrs(dir, attrs.clone()));
        assert_eq!(unfrozen, Err(Reason::PreparationOutdated.into()));
        set.op(set_attrs(dir, attrs));
        set.op(set_policy(
            dir,
            Policy {
                keep_versions: Some(keep),
                ..Policy::default()
            },
        ));
        let link = read::parent_link(&set.state(inner)).unwrap().unwrap();
        let within = &link.dirs[usize::from(depth)].within;
        assert_eq!(
            (within.permissions.uid, within.permissions.mode),
            (uid, mode)
        );
        let settings = read::settings_at(&set.state(inner), &path("/a/b/c/d")).unwrap();
        assert_eq!(settings.keep_versions, keep);
    }
    set.check();
}

#[test]
fn change_that_no_link_shows_freezes_nothing() {
    let mut set = ShardSet::with(&[], &["/a/b"]);
    let touch = AttrChanges {
        mtime: Some(Default::default()),
        ..AttrChanges::default()
    };
    set.op_in(FIRST, set_attrs("/a", touch)).unwrap();
}

#[test]
fn shard_that_is_renamed_away_and_back_must_be_frozen() {
    let mut set = ShardSet::with(&[], &["/a/b"]);
    let there_and_back = vec![rename("/a", "/z", Never), rename("/z", "/a", Never)];
    let request = set.client.request(there_and_back.clone());
    assert!(set.send(FIRST, &request).iter().all(Result::is_err));
    let pending = set.prepare(there_and_back, false).unwrap();
    assert!(set.complete(&pending).iter().all(Result::is_ok));
    set.check();
}

#[test]
fn shard_moves_with_its_junction() {
    let mut set = ShardSet::with(&["/a/d"], &["/x"]);
    let child = set.split_with("/a", |_| {}).unwrap();
    let target = set.at("/x");
    assert_eq!(
        set.try_op(rename("/a", "/x/a", Never)),
        Err(Reason::Unreconciled.into())
    );
    set.reconcile(child);
    let in_transit =
        |set: &ShardSet| [FIRST, target].map(|it| shards_in_transit(&set.state(it)).unwrap());
    let pending = set
        .prepare(vec![rename("/a", "/x/a", Never)], false)
        .unwrap();
    // The source may have stopped reporting the child when the target learns of the commit.
    assert_eq!(in_transit(&set), [vec![], vec![child]]);
    let mut unfrozen = pending.request.clone();
    unfrozen.cross_shard.reattachments = 0;
    assert_eq!(
        set.send(FIRST, &unfrozen),
        [Err(Reason::PreparationOutdated.into())]
    );
    set.complete(&pending)[0].unwrap();
    let children = [FIRST, target].map(|it| read::child_shards(&set.state(it)).unwrap());
    assert_eq!(children, [[target], [child]]);
    assert_eq!(stat(&set, child, "/x/a/d"), Ok(()));
    set.check();
    // The source keeps reporting the child to scans that have already visited the target.
    let [(txn, _)] = transactions(&set.state(FIRST)).unwrap()[..] else {
        panic!("one record is left");
    };
    for expected in [vec![child], vec![]] {
        set.step(FIRST, TxnStep::Forget(txn)).unwrap();
        assert_eq!(in_transit(&set), [expected, vec![]]);
        set.client.time += EXPORT_RETENTION_MS + 1;
    }
}

#[test]
fn directory_replaces_a_shard_only_if_that_is_empty() {
    for from in ["/d", "/x/d", "/s/d"] {
        let mut set = ShardSet::with(&["/d", "/x/d", "/s/d"], &["/s", "/x"]);
        let why = set.try_op(rename(from, "/s", Posix)).unwrap_err();
        assert_eq!(
            (why.reason, why.at_target),
            (Reason::NotEmpty { entries: 1 }, true)
        );
        if from != "/s/d" {
            set.op(remove("/s/d", Removal::EmptyDir));
            set.op(rename(from, "/s", Posix));
            assert_eq!(set.at("/s"), FIRST);
        }
        set.check();
    }
}

#[test]
fn shard_that_is_undeleted_by_the_same_batch_must_still_be_empty() {
    let mut set = ShardSet::with(&["/s/d"], &["/s"]);
    let ops = vec![remove("/s", Removal::EmptyDir), undelete("/s")];
    let pending = set.prepare(ops, true).unwrap();
    let not_empty = Reason::NotEmpty { entries: 1 };
    assert_eq!(set.complete(&pending)[0], Err(not_empty.into()));
}

/// Of two renames that would each move a shard below the other, one waits.
#[test]
fn shards_cannot_form_a_cycle() {
    let mut set = ShardSet::with(&[], &["/a/b", "/c"]);
    assert_eq!(
        set.try_op(rename("/a", "/a/b/x", Posix)),
        Err(Reason::BelowItself.into())
    );
    let first = set
        .prepare(vec![rename("/a/b", "/c/b", Never)], false)
        .unwrap();
    let second = set.try_op(rename("/c", "/a/b/c", Never));
    assert_eq!(second.unwrap_err().reason.code(), Code::Busy);
    set.finish(&first);
    set.check();
}

#[test]
fn shard_is_not_removed_while_a_participant_may_ask_it() {
    let mut set = ShardSet::with(&[], &["/a"]);
    let pending = set.prepare(vec![mkdir("/a/x"), mkdir("/y")], true).unwrap();
    set.send(pending.coordinator, &pending.request);
    assert_eq!(
        set.try_op(remove("/a", Removal::Tree)),
        Err(Reason::TxnInDoubt.into())
    );
    set.finish(&pending);
    set.op(remove("/a", Removal::Tree));
}

#[test]
fn removed_shard_is_undeleted_or_destroyed_with_its_ancestor() {
    let mut set = ShardSet::with(&["/c/d/b"], &["/c/d"]);
    let child = set.at("/c/d");
    for _ in 0..2 {
        set.op(remove("/c", Removal::Tree));
        assert_eq!(stat(&set, child, "/c/d/b"), Err(Code::Redirect));
        set.op(undelete("/c"));
        assert_eq!(stat(&set, child, "/c/d/b"), Ok(()));
    }
    set.op(remove("/c", Removal::Tree));
    set.run_maintenance(true);
    set.check();
    assert_eq!(
        read::shards_to_destroy(&set.state(FIRST)),
        Ok(vec![(child, set.now())])
    );
    let children = |set: &ShardSet| read::child_shards(&set.state(FIRST)).unwrap();
    assert_eq!(
        children(&set),
        [child],
        "its chunks stay referenced until it is destroyed"
    );
    set.run_task(FIRST, MaintenanceTask::ForgetChild(child));
    assert_eq!(children(&set), []);
    assert_eq!(read::shards_to_destroy(&set.state(FIRST)), Ok(Vec::new()));
    set.check();
}
