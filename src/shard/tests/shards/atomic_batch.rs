//! Tests atomic batches, within one shard and across shards.

use crate::read;
use crate::schema::command::MaintenanceTask;
use crate::schema::records::IdRange;
use crate::schema::steps::{Decision, Prepare, TxnOutput, TxnStep};
use crate::testing::{
    TestShard, admin, mkdir, mkdir_all, path, put, remove, rename, set_attrs, set_policy, undelete,
};
use crate::tests::content_support::{chunks, costly_ops, data, hash, replace};
use crate::tests::shards::comparison::any_op;
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use dfs_core::error::{Code, Reason};
use dfs_core::types::Precondition::{Absent, Any, Matches, Supersede};
use dfs_core::types::Replacement::Never;
use dfs_core::types::{ChunkHash, ETag, Policy, Precondition};
use dfs_proto::{AttrChanges, Data, EntryInfo, Op, Removal, Staged, is_rejected};
use proptest::prelude::*;

fn check(at: &str, precondition: Precondition) -> Op {
    let path = path(at);
    Op::Check {
        path,
        precondition,
        posix: None,
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    /// If the operations all succeed one by one, the batch has the same effect. Otherwise it has
    /// none.
    #[test]
    fn batch_commits_all_operations_or_none(
        before in prop::collection::vec(any_op(), 0..20),
        ops in prop::collection::vec(any_op(), 1..8),
    ) {
        let mut one_by_one = TestShard::default();
        for op in before {
            let _ = one_by_one.try_op(op);
        }
        let mut all = one_by_one.clone();
        let untouched = all.visible();
        let request = one_by_one.request(ops.clone());
        let mut expected = one_by_one.send(request);
        let request = all.atomic(ops);
        let found = all.send(request.clone());
        match expected.iter().position(Result::is_err) {
            None => prop_assert_eq!(all.visible(), one_by_one.visible()),
            Some(at) => {
                let cause = expected[at];
                expected.fill(Err(Reason::NotExecuted.into()));
                expected[at] = cause;
                prop_assert_eq!(all.visible(), untouched);
            }
        }
        prop_assert_eq!(&found, &expected);
        prop_assert_eq!(all.send(request), found, "a retry gets the same reply");
    }
}

#[test]
fn check_in_a_participant_is_a_precondition_for_the_batch() {
    let mut set = ShardSet::with(&["/d"], &["/a"]);
    let etag = set.op(put("/f", "one", Absent)).etag;
    let later = ETag {
        version: etag.version.next(),
        ..etag
    };
    for (condition, holds) in [
        (check("/f", Matches(etag)), true),
        (check("/", Any), true),
        (check("/g", Absent), true),
        (check("/f", Matches(later)), false),
        (check("/f", Absent), false),
        (check("/g", Any), false),
        (check("/d", Matches(etag)), false),
    ] {
        let pending = set
            .prepare(vec![mkdir("/a/new"), condition.clone()], true)
            .unwrap();
        let results = set.complete(&pending);
        assert_eq!(
            is_rejected(&results[0], Reason::NotExecuted),
            !holds,
            "{condition:?}"
        );
        assert_eq!(
            set.try_op(remove("/a/new", Removal::EmptyDir)).is_ok(),
            holds
        );
    }
}

/// An intent on an ancestor would block the first transaction if that one committed first.
#[test]
fn nothing_that_a_prepared_operation_relies_on_can_change() {
    let mut set = ShardSet::with(&["/s/d"], &["/a", "/s"]);
    set.client.user = admin();
    let first = set
        .prepare(vec![mkdir("/a/x"), put("/s/d/f", "", Absent)], true)
        .unwrap();
    let keep = Policy {
        keep_versions: Some(0),
        ..Policy::default()
    };
    for above in [
        check("/s/d", Any),
        mkdir_all("/s/d"),
        set_policy("/s", keep),
    ] {
        let second = set.prepare(vec![mkdir("/a/y"), above.clone()], true);
        assert_eq!(second.err().unwrap().reason.code(), Code::Busy, "{above:?}");
    }
    for dir in ["/", "/s", "/s/d"] {
        for op in [set_policy(dir, keep), set_attrs(dir, AttrChanges::mode(0))] {
            assert_eq!(set.try_op(op), Err(Reason::NameLocked.into()), "{dir}");
        }
    }
    assert_eq!(set.split("/s/d"), Err(Reason::NameLocked.into()));
    assert!(set.complete(&first).iter().all(Result::is_ok));
}

/// Repair must learn of the chunks before the commit references them.
#[test]
fn chunks_of_a_prepared_batch_count_as_referenced() {
    let mut set = ShardSet::with(&[], &["/a"]);
    let ops = vec![mkdir("/a/x"), replace("/f", data(chunks(9..10)), Absent)];
    let pending = set.prepare(ops, true).unwrap();
    let page = read::references(&set.state(FIRST), ChunkHash([0; 32]), 10).unwrap();
    assert_eq!(
        page.chunks.iter().map(|it| it.0.hash).collect::<Vec<_>>(),
        [hash(9)]
    );
    set.finish(&pending);
    assert_eq!(
        read::are_referenced(&set.state(FIRST), &[hash(9).into()]),
        Ok(vec![false])
    );
}

/// Meanwhile the upload expires, the trash becomes due, and the shard runs out of ids.
#[test]
fn committed_batch_is_applied_however_late() {
    let mut set = ShardSet::with(&["/gone"], &["/a"]);
    set.op(remove("/gone", Removal::Tree));
    set.op(put("/old", "one", Absent));
    let staged = Some(Staged {
        upload: set.start_upload("/u").id,
        size: 0,
        hole_bytes: 0,
    });
    let mut ops = vec![
        mkdir("/a/x"),
        undelete("/gone"),
        put("/old", "two", Supersede),
    ];
    ops.push(replace(
        "/u",
        Data {
            staged,
            extents: Vec::new(),
        },
        Absent,
    ));
    ops.extend((0..4).map(|name| put(&format!("/{name}"), "", Absent)));
    // The batch needs the rest of this range, and all of the next.
    set.edit_header(FIRST, |header| header.ids.end = header.ids.next + 4);
    set.run_task(
        FIRST,
        MaintenanceTask::AddIds(IdRange {
            next: 1 << 50,
            end: (1 << 50) + 3,
        }),
    );
    let pending = set.prepare(ops, true).unwrap();
    let results = set.send(pending.coordinator, &pending.request);
    assert_eq!(
        set.op_in(FIRST, mkdir("/other")),
        Err(Reason::OutOfIds.into())
    );
    set.client.time += 1_000_000_000;
    set.run_maintenance(true);
    set.finish(&pending);
    for (op, result) in pending.request.mutation.ops.iter().zip(results).skip(1) {
        let id = match read::stat(&set.state(FIRST), op.path().unwrap()).unwrap() {
            EntryInfo::File(file) => file.attrs.id,
            EntryInfo::Dir(dir) => dir.attrs.id,
            other => panic!("{other:?}"),
        };
        assert_eq!(id, result.unwrap().etag.id, "{op:?}");
    }
    set.check();
}

/// The trash of a directory that arrives is below no intent until the commit.
#[test]
fn prepared_undelete_in_an_arriving_directory_survives_a_purge() {
    let mut set = ShardSet::with(&["/d/gone"], &["/a"]);
    set.op(remove("/d/gone", Removal::Tree));
    let ops = vec![rename("/d", "/a/d", Never), undelete("/a/d/gone")];
    let pending = set.prepare(ops, true).unwrap();
    let results = set.send(pending.coordinator, &pending.request);
    assert!(results.iter().all(Result::is_ok));
    set.run_maintenance(true);
    set.finish(&pending);
    assert!(set.has(set.at("/a"), "/a/d/gone"));
    set.check();
}

/// An outdated route can lead such an operation to the shard whose root it names.
#[test]
fn shard_keeps_its_path_while_a_mkdir_of_its_root_is_prepared() {
    let mut set = ShardSet::with(&[], &["/s"]);
    let shard = set.at("/s");
    let prepare = TxnStep::Prepare(Box::new(Prepare {
        coordinator: FIRST,
        user: admin(),
        atomic: true,
        pinned_at: None,
        ops: vec![(mkdir_all("/s"), None)],
        not_empty: Default::default(),
        tokens: Vec::new(),
        piece: None,
    }));
    let Ok(TxnOutput::Prepared { participant, .. }) = set.step(shard, prepare) else {
        panic!("not prepared");
    };
    let early = set.try_op(rename("/s", "/t", Never));
    let txn = participant.unwrap().txn;
    let decision = Decision::Commit { id: txn, fence: 0 };
    set.step(shard, TxnStep::Finish { txn, decision }).unwrap();
    assert_eq!(early, Err(Reason::ShardFrozen.into()));
    set.op(rename("/s", "/t", Never));
}

#[test]
fn participant_changes_its_own_root_and_its_child_shards() {
    let mut set = ShardSet::with(&[], &["/a", "/s", "/s/t"]);
    let ops = vec![
        mkdir("/a/x"),
        set_attrs("/s", AttrChanges::mode(0o700)),
        rename("/s/t", "/s/u", Never),
    ];
    let pending = set.prepare(ops, true).unwrap();
    let waits = read::stat(&set.state(set.at("/s")), &path("/s")).unwrap_err();
    assert_eq!(waits.code, Code::Busy);
    set.check();
    assert!(set.complete(&pending).iter().all(Result::is_ok));
    let link = read::parent_link(&set.state(set.at("/s/u")))
        .unwrap()
        .unwrap();
    assert_eq!(
        (link.prefix().as_str(), link.dirs[1].within.permissions.mode),
        ("/s/u", 0o700)
    );
    set.check();
}

#[test]
fn batch_renames_between_any_shards_into_directories_that_it_creates() {
    let mut set = ShardSet::with(&["/b/d", "/b/e"], &["/a", "/b", "/b/m", "/c"]);
    let ops = vec![
        mkdir("/a/new"),
        mkdir("/c/new"),
        rename("/b/d", "/a/new/d", Never),
        rename("/b/e", "/c/new/e", Never),
        rename("/b/m", "/c/new/m", Never),
        mkdir("/c/new/e/f"),
    ];
    let pending = set.prepare(ops, true).unwrap();
    assert!(set.complete(&pending).iter().all(Result::is_ok));
    for dir in ["/a/new/d", "/c/new/e/f", "/c/new/m"] {
        assert!(set.has(set.at(dir), dir), "{dir}");
    }
    assert_eq!(set.describe("/b", false).len(), 1);
    set.check();
}

#[test]
fn a_participant_checks_the_work_budget_when_it_prepares() {
    let mut set = ShardSet::with(&[], &["/s"]);
    for (count, fits) in [(500, false), (190, true)] {
        let ops = [vec![mkdir("/d")], costly_ops("/s/f", count)].concat();
        let pending = set.prepare(ops, true).unwrap();
        let results = set.complete(&pending);
        assert_eq!(results.contains(&Err(Reason::OverBudget.into())), !fits);
        assert_eq!(set.has(set.at("/"), "/d"), fits);
        assert_eq!(set.has(set.at("/s"), "/s/f"), fits);
    }
    set.check();
}
