//! Tests leases across splits, merges, cross-shard transactions and recoveries.

mod delegations;
mod model;

use crate::ops::leases::{locate_file, lock_on};
use crate::schema::keys;
use crate::schema::steps::{RecoveryStep, TxnStep};
use crate::testing::{ann, mkdir, mkdir_all, path, put, remove, rename, set_attrs};
use crate::tests::lease_support::{TTL, acquire, check, lease, release, renew, set_range};
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use dfs_core::error::{Code, Reason};
use dfs_core::types::Precondition::{Absent, Supersede};
use dfs_core::types::Replacement::{Exchange, Never, Posix};
use dfs_core::types::{ClusterIncarnation, FileId, GroupId, ShardTime};
use dfs_proto::LockScope::{Entries, Name};
use dfs_proto::RangeMode::Exclusive;
use dfs_proto::{AttrChanges, FileLocation, LeaseOp, LockToken, Op, Removal};

impl ShardSet {
    #[track_caller]
    fn hold(&mut self, op: LeaseOp) -> LockToken {
        op.token(&self.op(lease(op.clone()))).unwrap()
    }

    /// Returns the fence of a lock on a name, which is released again.
    fn next_fence(&mut self, at: &str) -> u64 {
        let token = self.hold(acquire(at, Name, 9));
        self.op(release(&token));
        token.fence
    }

    #[track_caller]
    fn rejected(&mut self, op: Op) -> Reason {
        let reason = self.try_op(op).unwrap_err().reason;
        self.check();
        reason
    }

    /// Asks for a file as its holder does, starting at the shard that granted the lease.
    fn follow(&self, mut shard: GroupId, file: FileId, token: &LockToken) -> LockToken {
        loop {
            let found = locate_file(&self.state(shard), ann().uid, file, token.id, self.now());
            shard = match found.unwrap().expect("the shard knows the file") {
                FileLocation::Here(path) => return LockToken { path, ..*token },
                FileLocation::Renamed(path) => self.owner(&path.parent().unwrap()),
                FileLocation::Split(child) => child,
            };
        }
    }
}

#[test]
fn leases_survive_a_split_and_a_merge() {
    let mut set = ShardSet::with(&["/a/d", "/a/e"], &[]);
    let file = ("/a/d/f", set.op(put("/a/d/f", "x", Absent)).etag.id);
    let tokens = [
        set.hold(acquire("/a", Entries, 1)),
        set.hold(acquire("/a/d/free", Name, 2)),
        set.hold(acquire("/a", Name, 3)),
        set.hold(set_range(file, 4, 0..9, Some(Exclusive))),
    ];
    let all_hold = |set: &mut ShardSet| {
        set.check();
        for op in [mkdir("/a/new"), mkdir("/a/d/free")] {
            assert!(matches!(set.rejected(op), Reason::Locked { .. }));
        }
        tokens.iter().for_each(|it| _ = set.op(renew(it)));
    };
    set.split("/a").unwrap();
    assert_eq!(set.follow(FIRST, file.1, &tokens[3]), tokens[3]);
    all_hold(&mut set);
    let given_up = set.merge_with("/a", |_| Err(Reason::NotExecuted.into()));
    assert_eq!(given_up, Err(Reason::NotExecuted.into()));
    all_hold(&mut set);
    set.merge("/a").unwrap();
    all_hold(&mut set);
    set.client.time += 1_000_000;
    set.run_maintenance(false);
    set.check();
    let left = set.records(FIRST).0.into_keys();
    assert_eq!(left.filter(|key| key[0] == keys::LEASE_COUNTS).count(), 0);
}

#[test]
fn a_merge_keeps_the_time_that_a_lease_has_left() {
    for ahead in ["/", "/a"] {
        let mut set = ShardSet::with(&[], &["/a"]);
        set.edit_header(set.at(ahead), |header| header.time = ShardTime(1_000_000));
        let token = set.hold(acquire("/a/f", Name, 1));
        set.merge("/a").unwrap();
        let view = set.state(FIRST);
        let now = crate::read::header(&view).unwrap().time;
        let found = lock_on(&view, &ann(), &token.path, Name, now).unwrap();
        assert_eq!(found.unwrap().expires, now.plus_ms(TTL), "{ahead}");
    }
}

#[test]
fn a_lock_in_a_child_shard_keeps_the_paths_above_it() {
    let mut set = ShardSet::with(&[], &["/p/a", "/p/a/b", "/q"]);
    set.hold(acquire("/p/a/b/f", Name, 1));
    for op in [
        rename("/p", "/moved", Never),
        rename("/p/a", "/q/a", Never),
        rename("/q", "/p/a", Exchange),
        remove("/p/a/b", Removal::EmptyDir),
        remove("/p", Removal::Tree),
    ] {
        assert_eq!(set.rejected(op), Reason::LockedBelow);
    }
    set.op(set_attrs("/p", AttrChanges::mode(0o700)));
    set.split("/p").unwrap();
    set.client.time += TTL;
    set.op(remove("/p", Removal::Tree));
}

#[test]
fn fences_grow_wherever_a_path_goes() {
    let mut set = ShardSet::with(&["/a"], &["/b"]);
    let changes: [fn(&mut ShardSet); 6] = [
        |set| _ = set.split("/a").unwrap(),
        |set| set.merge("/a").unwrap(),
        |set| _ = set.split("/a").unwrap(),
        |set| _ = set.op(rename("/a", "/b", Exchange)),
        |set| _ = [set.op(remove("/a", Removal::Tree)), set.op(mkdir("/a"))],
        |set| _ = set.op(rename("/b", "/a", Posix)),
    ];
    for (step, change) in changes.into_iter().enumerate() {
        set.next_fence("/a/f");
        let last = set.next_fence("/a/f");
        change(&mut set);
        assert!(set.next_fence("/a/f") > last, "step {step}");
    }
}

#[test]
fn a_recovery_ends_all_leases_and_starts_above_the_fences_of_other_shards() {
    let mut set = ShardSet::with(&[], &["/a"]);
    let file = ("/f", set.op(put("/f", "x", Absent)).etag.id);
    let held = [
        acquire("/f", Name, 1),
        set_range(file, 2, 0..1, Some(Exclusive)),
    ];
    let held = held.map(|op| set.hold(op));
    let lost = set.at("/a");
    set.edit_header(lost, |header| header.fence = 1 << 33);
    let last = set.next_fence("/a/f");
    let incarnation = ClusterIncarnation(1);
    let ids = None;
    for step in [
        RecoveryStep::Raise { incarnation, ids },
        RecoveryStep::Detach(lost),
    ] {
        set.step(FIRST, TxnStep::Recover(Box::new(step))).unwrap();
    }
    for token in held {
        assert_eq!(set.rejected(renew(&token)), Reason::LeaseLost);
    }
    set.op_in(FIRST, mkdir("/a")).unwrap();
    let again = acquire("/a/f", Name, 1);
    let output = set.op_in(FIRST, lease(again.clone())).unwrap();
    assert!(again.token(&output).unwrap().fence > last);
}

#[test]
fn both_sides_of_a_cross_shard_rename_check_their_locks() {
    for locked in ["/a/f", "/b/f"] {
        let mut set = ShardSet::with(&[], &["/a", "/b"]);
        set.op(put("/a/f", "x", Absent));
        let moving = rename("/a/f", "/b/f", Never);
        let old = set.hold(acquire(locked, Name, 1));
        assert!(matches!(
            set.rejected(moving.clone()),
            Reason::Locked { .. }
        ));
        set.client.time += TTL;
        set.client.tokens = vec![old];
        assert_eq!(set.rejected(moving.clone()), Reason::LeaseLost);
        set.client.tokens = vec![set.hold(acquire(locked, Name, 2))];
        set.op(moving);
    }
}

#[test]
fn a_prepared_change_commits_after_its_lease_ends_and_no_lock_comes_between() {
    for (at, scope) in [("/b/f", Name), ("/b", Entries)] {
        let mut set = ShardSet::with(&[], &["/a", "/b"]);
        set.client.tokens = vec![set.hold(acquire(at, scope, 1))];
        let ops = vec![mkdir("/a/d"), put("/b/f", "x", Absent)];
        let pending = set.prepare(ops, true).unwrap();
        set.client.time += TTL;
        set.run_maintenance(false);
        let next = set.op_in(set.at("/b"), lease(acquire(at, scope, 2)));
        assert_eq!(next.unwrap_err().reason.code(), Code::Busy);
        let mut request = pending.request.clone();
        request.mutation.seq = set.client.request(Vec::new()).mutation.seq;
        let results = set.send(pending.coordinator, &request);
        assert!(results.iter().all(Result::is_ok));
        set.finish(&pending);
        assert!(set.has(set.at("/b"), "/b/f"));
    }
}

#[test]
fn a_check_fences_changes_in_another_shard() {
    for (at, scope) in [("/b/leader", Name), ("/b", Entries), ("/", Entries)] {
        let mut set = ShardSet::with(&[], &["/a", "/b"]);
        let token = set.hold(acquire(at, scope, 1));
        let ops = vec![put("/a/f", "x", Supersede), check(&token)];
        let pending = set.prepare(ops.clone(), true).unwrap();
        let results = set.send(pending.coordinator, &pending.request);
        assert!(results.iter().all(Result::is_ok));
        set.client.time += TTL;
        set.run_maintenance(false);
        let next = set.try_op(lease(acquire(at, scope, 2)));
        assert_eq!(next.unwrap_err().reason.code(), Code::Busy);
        set.finish(&pending);
        let late = set.prepare(ops, true).unwrap();
        assert_eq!(set.complete(&late)[1], Err(Reason::LeaseLost.into()));
    }
}

#[test]
fn advisory_locks_follow_their_file_to_other_shards() {
    let mut set = ShardSet::with(&["/b/d"], &["/a", "/b"]);
    let id = set.op(put("/a/f", "x", Absent)).etag.id;
    let mut token = set.hold(set_range(("/a/f", id), 1, 0..9, Some(Exclusive)));
    let moves = [
        ("/a/f", "/b/d/g", "/b/d/g"),
        ("/b/d", "/a/d", "/a/d/g"),
        ("/a/d/g", "/h", "/h"),
    ];
    for (from, to, now_at) in moves {
        let granted = set.owner(&token.path.parent().unwrap());
        set.op(rename(from, to, Never));
        token = set.follow(granted, id, &token);
        assert_eq!(token.path, path(now_at));
        set.op(renew(&token));
        let other = set.rejected(lease(set_range((now_at, id), 2, 0..1, Some(Exclusive))));
        assert!(matches!(other, Reason::RangeLocked { .. }));
    }
}

#[test]
fn a_lease_that_is_taken_during_a_move_is_not_lost() {
    for (from, is_advisory) in [("/a/d/f", true), ("/a/d", true), ("/a/d", false)] {
        let mut set = ShardSet::with(&[], &["/a", "/b"]);
        set.op(mkdir_all("/a/d"));
        let file = ("/a/d/f", set.op(put("/a/d/f", "x", Absent)).etag.id);
        let moving = vec![rename(from, "/b/moved", Never)];
        let mut pending = set.prepare(moving, false).unwrap();
        let token = set.hold(if is_advisory {
            set_range(file, 1, 0..9, Some(Exclusive))
        } else {
            acquire("/a/d/f", Name, 1)
        });
        pending.request.mutation.seq = set.client.request(Vec::new()).mutation.seq;
        let outdated = Err(Reason::PreparationOutdated.into());
        assert_eq!(set.complete(&pending), [outdated], "{from}");
        set.op(renew(&token));
    }
}

#[test]
fn a_shard_is_not_merged_while_a_holder_may_ask_it_for_a_file() {
    let mut set = ShardSet::with(&[], &["/a", "/b"]);
    let id = set.op(put("/a/f", "x", Absent)).etag.id;
    set.hold(set_range(("/a/f", id), 1, 0..9, Some(Exclusive)));
    set.op(rename("/a/f", "/b/f", Never));
    assert_eq!(set.merge("/a"), Err(Reason::HasMovedLocks.into()));
    set.client.time += TTL;
    set.merge("/a").unwrap();
}
