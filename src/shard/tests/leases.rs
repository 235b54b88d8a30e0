//! Tests locks within one shard.

use crate::ops::leases::{blocker, list, lock_below, lock_on};
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::schema::records::encode;
use crate::testing::{
    TestShard, admin, ann, bob, mkdir, mkdir_all, path, put, remove, rename, set_attrs, set_policy,
    undelete,
};
use crate::tests::content_support::{append, chunks, data, reserve};
use crate::tests::lease_support::{TTL, acquire, check, lease, release, renew};
use crate::{check as fsck, read};
use dfs_core::error::{Code, Invalid, Reason};
use dfs_core::limits::{BATCH_ITEMS_MAX, LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN, REQUEST_TOKENS_MAX};
use dfs_core::types::Precondition::{Absent, Any, Supersede};
use dfs_core::types::Replacement::{Exchange, Never, Posix};
use dfs_core::types::{LeaseId, Name, Policy, ShardTime};
use dfs_proto::LockScope::{self, Entries};
use dfs_proto::{AttrChanges, Held, LeaseOp, LockToken, Op, Removal, Target};

const NAME: LockScope = LockScope::Name;
const LOCKED: Reason = Reason::Locked {
    holder: dfs_core::types::Uid(1_000),
    remaining_ms: TTL,
};

const USER_LEASES_MAX: u64 = dfs_core::limits::LEASES_MAX / 4;

/// Returns a shard with the files `/d/f` and `/other`.
fn tree() -> TestShard {
    let mut shard = TestShard::default();
    shard.mkdir("/d");
    shard.put("/d/f", "old", Absent);
    shard.put("/other", "other", Absent);
    shard
}

#[test]
fn every_change_of_a_locked_name_needs_the_token() {
    let mut with_file = tree();
    let of_file = vec![
        put("/d/f", "new", Supersede),
        append("/d/f", data(chunks(0..1))),
        reserve("/d/f", 1, Any),
        set_attrs("/d/f", AttrChanges::mode(0o600)),
        remove("/d/f", Removal::File),
        rename("/d/f", "/away", Never),
        rename("/other", "/d/f", Posix),
        rename("/other", "/d/f", Exchange),
    ];
    let mut without = with_file.clone();
    without.op(remove("/d/f", Removal::File));
    let of_free_name = vec![
        put("/d/f", "new", Absent),
        mkdir("/d/f"),
        mkdir_all("/d/f"),
        mkdir_all("/d/f/x/y"),
        undelete("/d/f"),
        rename("/other", "/d/f", Never),
    ];
    for (shard, ops) in [(&mut with_file, of_file), (&mut without, of_free_name)] {
        for (op, locked) in ops
            .iter()
            .flat_map(|op| [(op, ("/d/f", NAME)), (op, ("/d", Entries))])
        {
            let mut shard = shard.clone();
            let token = shard.hold(acquire(locked.0, locked.1, 1));
            assert_eq!(shard.rejected(op.clone()), LOCKED, "{op:?}");
            assert!(shard.try_with(&token, op.clone()).is_ok(), "{op:?}");
        }
    }
}

#[test]
fn a_lock_on_entries_covers_the_directory_but_not_what_is_deeper() {
    let mut shard = tree();
    shard.mkdir("/d/sub");
    let token = shard.hold(acquire("/d", Entries, 1));
    let policy = Policy {
        keep_versions: Some(1),
        ..Policy::default()
    };
    for op in [
        set_attrs("/d", AttrChanges::mode(0o700)),
        set_policy("/d", policy),
    ] {
        shard.rejected_with(op.clone(), LOCKED);
        shard.try_with(&token, op).unwrap();
    }
    shard.put("/d/sub/f", "free", Absent);
    shard.op(mkdir_all("/d/sub"));
    shard.rejected_with(lease(acquire("/d/x", NAME, 2)), LOCKED);
    shard.op(release(&token));
    shard.hold(acquire("/d/x", NAME, 2));
    shard.rejected_with(lease(acquire("/d", Entries, 2)), LOCKED);
    shard.hold(acquire("/", Entries, 3));
    shard.rejected_with(mkdir("/new"), LOCKED);
}

#[test]
fn a_token_fails_once_its_lease_has_ended_even_if_the_name_is_free() {
    let endings: [fn(&mut TestShard, &LockToken); 4] = [
        |shard, _| shard.time += TTL,
        |shard, token| _ = shard.op(release(token)),
        |shard, _| {
            shard.time += TTL;
            shard.hold(acquire("/d/f", NAME, 2));
        },
        // The same id again is another lease.
        |shard, _| {
            shard.time += TTL;
            shard.hold(acquire("/d/f", NAME, 1));
        },
    ];
    for end in endings {
        let mut shard = tree();
        let token = shard.hold(acquire("/d/f", NAME, 1));
        end(&mut shard, &token);
        let late = shard.try_with(&token, put("/d/f", "late", Supersede));
        assert_eq!(late, Err(Reason::LeaseLost.into()));
        assert_eq!(shard.text("/d/f"), "old");
        shard.rejected_with(renew(&token), Reason::LeaseLost);
        shard.rejected_with(check(&token), Reason::LeaseLost);
        shard.rejected_with(release(&token), Reason::NoSuchLease);
        let unrelated = shard.try_with(&token, put("/other", "new", Supersede));
        assert!(unrelated.is_ok());
    }
}

#[test]
fn a_late_write_by_inode_fails_after_its_directory_was_renamed() {
    for (at, scope) in [("/d/f", NAME), ("/d", Entries)] {
        let mut shard = tree();
        let entry = shard.start_upload("/d/f", 1).entry;
        let token = shard.hold(acquire(at, scope, 1));
        let Op::Write(mut write) = put("/d/f", "new", Supersede) else {
            unreachable!();
        };
        write.target = Target::Entry(entry);
        shard.rejected_with(Op::Write(write.clone()), LOCKED);
        shard.try_with(&token, Op::Write(write.clone())).unwrap();
        shard.time += TTL;
        shard.op(rename("/d", "/moved", Never));
        let late = shard.try_with(&token, Op::Write(write));
        assert_eq!(late, Err(Reason::LeaseLost.into()));
    }
}

#[test]
fn a_token_is_bound_to_its_user() {
    let mut shard = tree();
    let token = shard.hold(acquire("/d/f", NAME, 1));
    shard.user = admin();
    let stolen = shard.try_with(&token, put("/d/f", "new", Supersede));
    assert_eq!(stolen, Err(Reason::LeaseLost.into()));
    shard.rejected_with(renew(&token), Reason::LeaseLost);
    shard.rejected_with(release(&token), Reason::NoSuchLease);
    shard.rejected_with(lease(acquire("/d/f", NAME, 1)), LOCKED);
    shard.user = ann();
    let id = LeaseId([2; 16]);
    shard.rejected_with(release(&LockToken { id, ..token }), Reason::NoSuchLease);
}

#[test]
fn an_ancestor_of_a_held_lock_keeps_its_path() {
    for (at, scope) in [("/d/e/x", NAME), ("/d/e", Entries)] {
        let mut shard = tree();
        shard.mkdir("/d/e");
        shard.mkdir("/empty");
        let token = shard.hold(acquire(at, scope, 1));
        let ops = [
            rename("/d", "/moved", Never),
            rename("/empty", "/d", Exchange),
            rename("/empty", "/d/e", Posix),
            remove("/d/e", Removal::EmptyDir),
            remove("/d", Removal::Tree),
        ];
        for op in &ops {
            shard.rejected_with(op.clone(), Reason::LockedBelow);
            let by_holder = shard.try_with(&token, op.clone());
            assert_eq!(by_holder.unwrap_err().reason, Reason::LockedBelow);
        }
        shard.rejected_with(rename("/other", "/d", Never), Reason::DirExists);
        shard.time += TTL;
        shard.hold(acquire("/other", NAME, 2));
        for op in ops {
            let mut shard = shard.clone();
            let by_former_holder = shard.try_with(&token, op.clone());
            assert_eq!(by_former_holder.unwrap_err().reason, Reason::TokenBelow);
            shard.op(op);
            shard.purge_all();
        }
    }
}

#[test]
fn locking_needs_write_permission_and_forcing_an_administrator() {
    let mut shard = tree();
    shard.op(set_attrs("/d/f", AttrChanges::mode(0o666)));
    shard.user = bob();
    shard.rejected_with(lease(acquire("/other", NAME, 1)), Reason::NoWritePermission);
    shard.rejected_with(lease(acquire("/d", Entries, 1)), Reason::NoWritePermission);
    let in_dir = lease(acquire("/d/new", NAME, 1));
    shard.rejected_with(in_dir, Reason::NoParentWritePermission);
    let token = shard.hold(acquire("/d/f", NAME, 1));

    let path = path("/d/f");
    let scope = NAME;
    let force = lease(LeaseOp::ForceRelease { path, scope });
    shard.user = ann();
    shard.rejected_with(force.clone(), Reason::OnlyAdminForcesUnlock);
    shard.op(set_attrs("/d", AttrChanges::mode(0o700)));
    shard.user = bob();
    assert_eq!(shard.rejected(renew(&token)).code(), Code::Denied);
    let hidden = shard.rejected(put("/d/f", "new", Supersede));
    assert_eq!(hidden.code(), Code::Denied);
    shard.user = admin();
    shard.op(force.clone());
    shard.rejected_with(force, Reason::NoSuchLease);
    shard.put("/d/f", "free", Supersede);
}

#[test]
fn a_renewal_keeps_the_fence_and_never_shortens_the_lease() {
    let mut shard = tree();
    let revision = shard.header().revision;
    let token = shard.hold(acquire("/d/f", NAME, 1));
    shard.time += TTL - 1;
    shard.op(renew(&token));
    let end = ShardTime(shard.time + TTL);
    assert_eq!(shard.hold(acquire("/d/f", NAME, 1)), token);
    shard.op(lease(LeaseOp::Renew {
        token: token.clone(),
        ttl_ms: LEASE_TTL_MS_MIN,
    }));
    let shown = |now| lock_on(&shard.keyspace, &bob(), &token.path, NAME, now).unwrap();
    let info = shown(ShardTime(end.0 - 1)).unwrap();
    assert_eq!((info.holder, info.fence), (ann().uid, token.fence));
    assert_eq!((info.expires, info.held), (end, Held::Lock(NAME)));
    assert_eq!(shown(end), None);
    let blocked = |id, now| blocker(&shard.keyspace, &ann(), &acquire("/d/f", NAME, id), now);
    assert_eq!(blocked(2, ShardTime(0)), Ok(Some(info)));
    assert_eq!(
        [blocked(1, ShardTime(0)), blocked(2, end)],
        [Ok(None), Ok(None)]
    );
    assert_eq!(shard.header().revision, revision);
}

#[test]
fn maintenance_drops_only_expired_leases() {
    let mut shard = tree();
    shard.hold(acquire("/d/f", NAME, 1));
    shard.time += TTL;
    shard.op(remove("/d", Removal::Tree));
    let token = shard.hold(acquire("/other", NAME, 2));
    let due = read::leases_due(&shard.keyspace, None, ShardTime(shard.time), 100).unwrap();
    assert_eq!(due.found.len(), 1);
    assert_eq!(due.next_due, Some(ShardTime(shard.time + TTL)));
    let all = shard.keyspace.0.keys().cloned().collect();
    assert_eq!(shard.run_task(MaintenanceTask::DropLeases(all)).dropped, 1);
    shard.op(release(&token));
    assert!(shard.keys(keys::LOCKS).is_empty() && shard.keys(keys::LEASE_COUNTS).is_empty());
}

#[test]
fn bad_requests_are_rejected() {
    let mut shard = tree();
    let token = shard.hold(acquire("/d/f", NAME, 1));
    for ttl_ms in [0, LEASE_TTL_MS_MIN - 1, LEASE_TTL_MS_MAX + 1, u64::MAX] {
        let token = token.clone();
        shard.rejected_with(lease(LeaseOp::Renew { token, ttl_ms }), Reason::InvalidTtl);
    }
    let batch = shard.atomic(vec![release(&token)]);
    let in_batch = Reason::Invalid(Invalid::LeaseInBatch);
    assert_eq!(shard.send(batch), [Err(in_batch.into())]);
    shard.tokens = vec![token; REQUEST_TOKENS_MAX + 1];
    shard.rejected_with(mkdir("/x"), Reason::Invalid(Invalid::Tokens));
}

#[test]
fn a_user_holds_a_bounded_number_of_leases() {
    let mut shard = TestShard::default();
    let ops = (0..USER_LEASES_MAX).map(|at| lease(acquire(&format!("/{at}"), NAME, 1)));
    let ops: Vec<Op> = ops.collect();
    let requests = ops
        .chunks(BATCH_ITEMS_MAX)
        .map(|ops| shard.request(ops.to_vec()));
    // More would exceed the user's share of a log entry.
    for requests in Vec::from_iter(requests).chunks(13) {
        let command = shard.proposal(requests.to_vec(), Vec::new());
        let results = shard.command(&command).requests.concat();
        assert!(results.iter().all(Result::is_ok));
    }
    let max = USER_LEASES_MAX;
    let more = shard.try_op(lease(acquire("/more", NAME, 1)));
    assert_eq!(more, Err(Reason::TooManyLeases { max }.into()));
    shard.user = bob();
    shard.hold(acquire("/more", NAME, 1));
}

#[test]
fn fsck_finds_a_lost_or_changed_lease() {
    let mut shard = tree();
    shard.hold(acquire("/d/f", NAME, 1));
    shard.hold(acquire("/other", NAME, 2));
    let [first, second] = <[_; 2]>::try_from(shard.keys(keys::LOCKS)).unwrap();
    let row = shard.keyspace.0[&second].clone();
    let elsewhere = keys::lock(
        dfs_core::types::Inode(999),
        Some(&Name::parse("x").unwrap()),
    );
    for change in [
        (first.clone(), None),
        (first, Some(row.clone())),
        (elsewhere, Some(row)),
        (keys::lease_count(ann().uid), Some(encode(&1_u64))),
        (keys::lease_totals(), None),
    ] {
        let mut keyspace = shard.keyspace.clone();
        keyspace.write(vec![change.clone()]);
        let problems = fsck::check(&keyspace).unwrap().problems;
        assert!(!problems.is_empty(), "{change:?}");
    }
}

#[test]
fn a_former_holder_cannot_bring_its_names_back_with_their_directory() {
    let mut shard = tree();
    shard.mkdir("/e");
    let token = shard.hold(acquire("/d/f", NAME, 1));
    shard.time += TTL;
    shard.op(remove("/d", Removal::Tree));
    for op in [undelete("/d"), rename("/e", "/d", Never)] {
        let late = shard.try_with(&token, op);
        assert_eq!(late.unwrap_err().reason, Reason::TokenBelow);
    }
}

#[test]
fn only_its_owner_locks_all_entries_of_a_sticky_directory() {
    let mut shard = tree();
    shard.op(set_attrs("/d", AttrChanges::mode(0o1777)));
    shard.user = bob();
    let all = acquire("/d", Entries, 1);
    shard.rejected_with(lease(all.clone()), Reason::OnlyOwnerLocksSticky);
    let one = shard.hold(acquire("/d/new", NAME, 1));
    shard.op(release(&one));
    shard.user = ann();
    shard.hold(all);
}

#[test]
fn a_lock_below_a_directory_is_shown_to_those_who_could_list_it() {
    let mut shard = tree();
    shard.mkdir("/d/e");
    shard.hold(acquire("/d/e/x", NAME, 1));
    shard.hold(acquire("/", Entries, 2));
    let shown = |shard: &TestShard, user, top, after| {
        let now = ShardTime(shard.time + after);
        let found = lock_below(&shard.keyspace, &user, &path(top), now).unwrap();
        found.map(|(at, _)| at)
    };
    let locked = Some(path("/d/e/x"));
    assert_eq!(shown(&shard, bob(), "/", 0), Some(path("/")));
    assert_eq!(shown(&shard, bob(), "/d", 0), locked);
    assert_eq!(shown(&shard, bob(), "/d", TTL), None);
    assert_eq!(shown(&shard, bob(), "/d/e/x", 0), None);
    for (mode, from_below) in [(0o711, locked.clone()), (0o744, None)] {
        shard.op(set_attrs("/d", AttrChanges::mode(mode)));
        assert_eq!(shown(&shard, bob(), "/d", 0), None);
        assert_eq!(shown(&shard, bob(), "/d/e", 0), from_below);
        assert_eq!(shown(&shard, admin(), "/d", 0), locked);
    }
}

#[test]
fn a_listing_is_paged_and_its_cursor_reveals_no_hidden_name() {
    let mut shard = tree();
    shard.mkdir("/e");
    shard.hold(acquire("/d/hidden", NAME, 1));
    shard.op(set_attrs("/d", AttrChanges::mode(0o711)));
    let names = Vec::from_iter((1_000..1_600).map(|it| path(&format!("/e/{it}"))));
    for name in &names {
        shard.hold(acquire(name.as_str(), NAME, 1));
    }
    let page = |top, from: Option<bytes::Bytes>, after| {
        let now = ShardTime(shard.time + after);
        list(&shard.keyspace, &bob(), &path(top), from.as_ref(), now).unwrap()
    };
    let first = page("/", None, 0);
    let second = page("/", first.next, 0);
    assert_eq!(second.next, None);
    let listed = first.leases.into_iter().chain(second.leases);
    assert_eq!(Vec::from_iter(listed.map(|it| it.0)), names);
    assert_eq!(page("/d/hidden", None, 0).leases.len(), 1);
    assert_eq!(page("/", None, TTL).leases, []);

    let [before, after] = ["a", "z"].map(|guess| {
        let forged = keys::lock(shard.inode("/d"), Name::parse(guess).ok().as_ref());
        page("/", Some(forged), 0).next.unwrap()
    });
    assert_eq!(before, after);
}
