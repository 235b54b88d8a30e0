//! Tests that no move puts an entry beyond the limits of a path, wherever shard boundaries are.

use crate::testing::{TestShard, mkdir_all, put, remove, rename, undelete};
use crate::tests::shards::shard_set::ShardSet;
use dfs_core::error::Reason;
use dfs_core::types::Precondition::Absent;
use dfs_core::types::Replacement::{Exchange, Never};
use dfs_proto::{Op, Removal, is_rejected};

const BOUNDARIES: [&[&str]; 5] = [&[], &["/x"], &["/x/1"], &["/t"], &["/t", "/x", "/x/1"]];

fn outcome(set: &mut ShardSet, op: Op) -> Result<(), Reason> {
    set.try_op(op).map(drop).map_err(|why| why.reason)
}

#[test]
fn move_reaches_the_depth_limit_but_does_not_exceed_it() {
    let to = |depth: usize| format!("/t{}", "/d".repeat(depth - 1));
    for shards in BOUNDARIES {
        let mut set = ShardSet::with(&["/x/1/2/3", &to(252)], shards);
        let rejected = outcome(&mut set, rename("/x", &to(253), Never));
        assert_eq!(rejected, Err(Reason::TooDeep), "{shards:?}");
        set.op(rename("/x", &format!("{}/x", to(251)), Never));
        set.check();
    }
}

#[test]
fn move_reaches_the_length_limit_but_does_not_exceed_it() {
    let long = format!("/{}", "n".repeat(199)).repeat(10);
    let to = |bytes: usize| format!("/t{long}/{}", "x".repeat(bytes - 4_007));
    for shards in BOUNDARIES {
        let mut set = ShardSet::with(&[&format!("/x/1{long}"), &format!("/t{long}")], shards);
        set.op(put(&format!("/x/1{long}/f"), "", Absent));
        let rejected = outcome(&mut set, rename("/x", &to(4_097), Never));
        assert_eq!(rejected, Err(Reason::PathTooLong), "{shards:?}");
        set.op(rename("/x", &to(4_096), Never));
        set.check();
    }
}

#[test]
fn exchange_is_checked_in_both_directions() {
    let deep = format!("/t{}", "/d".repeat(252));
    for shards in BOUNDARIES {
        let mut set = ShardSet::with(&["/x/1/2/3", &deep], shards);
        for op in [rename("/x", &deep, Exchange), rename(&deep, "/x", Exchange)] {
            assert_eq!(outcome(&mut set, op), Err(Reason::TooDeep), "{shards:?}");
        }
        set.check();
    }
}

#[test]
fn removed_entries_count_until_they_are_purged() {
    let mut shard = TestShard::default();
    let deep = "/d".repeat(252);
    shard.op(mkdir_all(&deep));
    shard.op(mkdir_all("/x/1/2/3"));
    shard.op(remove("/x/1/2", Removal::Tree));
    let op = rename("/x", &format!("{deep}/x"), Never);
    shard.rejected_with(op.clone(), Reason::TooDeep);
    shard.purge_all();
    shard.op(op);
    shard.check();
}

#[test]
fn removed_shard_is_checked_when_it_is_undeleted() {
    let deep = "/d".repeat(252);
    let mut set = ShardSet::with(&["/x/1/2/3", &deep], &["/x/1"]);
    set.op(remove("/x/1", Removal::Tree));
    set.op(rename("/x", &format!("{deep}/x"), Never));
    let rejected = outcome(&mut set, undelete(&format!("{deep}/x/1")));
    assert_eq!(rejected, Err(Reason::TooDeep));
}

#[test]
fn batch_cannot_move_a_tree_to_another_shard_and_then_deeper() {
    let deep = format!("/t{}", "/d".repeat(252));
    let mut set = ShardSet::with(&["/s/x/1/2", &deep], &["/s", "/t"]);
    let ops = vec![
        put("/f", "", Absent),
        rename("/s/x", "/t/x", Never),
        rename("/t/x", &format!("{deep}/x"), Never),
    ];
    let pending = set.prepare(ops, true).unwrap();
    let results = set.complete(&pending);
    assert!(is_rejected(&results[2], Reason::TooDeep), "{results:?}");
    assert!(set.has(set.at("/s"), "/s/x/1/2"));
    set.check();
}
