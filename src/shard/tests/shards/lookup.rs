//! Tests that replies are found after their shards have left, and that a request can be completed
//! under its id.

use crate::schema::steps::TxnStep;
use crate::testing::{TestShard, mkdir, path, remove, rename};
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use crate::txn::lookup::Lookup;
use crate::txn::query::{Query, Response, respond};
use dfs_core::limits::SESSION_HORIZON_MS;
use dfs_core::types::Replacement::Never;
use dfs_core::types::{GroupId, ShardTime, Uid};
use dfs_proto::{Op, Removal, Scope};
use std::collections::BTreeSet;

/// Returns the shards that a lookup asks after this one.
fn next(set: &ShardSet, shard: GroupId, at: &str) -> BTreeSet<GroupId> {
    next_at(set, shard, at, set.now())
}

fn next_at(set: &ShardSet, shard: GroupId, at: &str, now: ShardTime) -> BTreeSet<GroupId> {
    let lookup = Lookup {
        user: Uid(0),
        requests: Vec::new(),
        scope: Scope::Paths(vec![path(at)]),
    };
    match respond(&set.state(shard), Query::Lookup(lookup), now, 0).unwrap() {
        Ok(Response::Lookup(found)) => found.next,
        other => panic!("{other:?}"),
    }
}

#[test]
fn lookup_follows_old_paths_and_no_others() {
    let mut set = ShardSet::with(&[], &["/a", "/a/b", "/ab"]);
    let outer = set.at("/a");
    let inner = set.at("/a/b");
    set.op(rename("/a", "/c", Never));
    set.op(rename("/c/b", "/d", Never));
    set.op(remove("/c", Removal::Tree));
    for at in ["/a/b/f", "/c/b/f"] {
        assert_eq!(next(&set, FIRST, at), [outer].into());
        assert_eq!(next(&set, outer, at), [inner].into());
    }
    assert!(next(&set, outer, "/a/f").is_empty());
    assert!(next(&set, FIRST, "/f").is_empty());
}

#[test]
fn first_shard_adopts_the_former_children_of_a_removed_one() {
    let mut set = ShardSet::with(&[], &["/a", "/a/b"]);
    let outer = set.at("/a");
    let inner = set.at("/a/b");
    set.op(rename("/a/b", "/b", Never));
    set.op(remove("/a", Removal::Tree));
    let Ok(Response::LastSlots { slots, .. }) = set.query(outer, Query::LastSlots { from: None })
    else {
        panic!("the slots are exported");
    };
    assert!(!slots.slots.is_empty());
    let adopt = TxnStep::AdoptSlots(Box::new(slots));
    set.step(FIRST, adopt).unwrap();
    assert_eq!(next(&set, FIRST, "/a/b/f"), [outer, inner].into());
}

#[test]
fn former_children_expire() {
    let mut set = ShardSet::with(&[], &["/a"]);
    set.op(rename("/a", "/b", Never));
    let later = set.now().plus_ms(2 * SESSION_HORIZON_MS);
    assert_eq!(next(&set, FIRST, "/a").len(), 1);
    assert!(next_at(&set, FIRST, "/a", later).is_empty());
}

#[test]
fn skipped_operation_is_executed_once_by_a_later_retry() {
    let mut shard = TestShard::default();
    let mut request = shard.request(vec![mkdir("/a"), Op::Skip]);
    let first = shard.send(request.clone());
    request.mutation.ops = vec![Op::Skip, mkdir("/b")];
    assert_eq!(shard.send(request.clone()), first, "it may be a duplicate");
    for _ in 0..2 {
        request.mutation.first_contact = shard.header().time.plus_ms(1);
        let results = shard.send(request.clone());
        assert!(results[0] == first[0] && results[1].is_ok(), "{results:?}");
    }
}
