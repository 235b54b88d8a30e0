//! Tests that merging a child shard into its parent preserves its contents and its replies.

use crate::read;
use crate::schema::command::Request;
use crate::schema::records::LoggedChange;
use crate::testing::{mkdir, mkdir_all, put, remove, rename};
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use crate::transfer::staging::STAGING_TTL_MS;
use dfs_core::error::Reason;
use dfs_core::limits::MOVED_NAMES_MAX;
use dfs_core::types::Precondition::Absent;
use dfs_core::types::{GroupId, OpSeq, Replacement, SessionSlot};
use dfs_proto::{Op, Removal, is_rejected, was_redirected};

fn two_shards() -> (ShardSet, GroupId) {
    let set = ShardSet::with(&[], &["/a"]);
    let child = set.at("/a");
    (set, child)
}

/// Returns the first request of a session slot that no other request uses.
fn request_in(set: &mut ShardSet, slot: u16, ops: Vec<Op>, atomic: bool) -> Request {
    let mut request = set.client.request(ops);
    let sent = &mut request.mutation;
    sent.slot = SessionSlot(slot);
    sent.seq = OpSeq(1);
    sent.atomic = atomic;
    request
}

/// Returns a retry that was sent after all that has happened so far.
fn retry(set: &ShardSet, request: &Request) -> Request {
    let mut retry = request.clone();
    retry.mutation.first_contact = set.now().plus_ms(1);
    retry
}

#[test]
fn merged_shard_keeps_all_that_users_see() {
    let (mut set, child) = two_shards();
    set.fill("/a");
    // Several pieces, of which one ends inside a removed directory.
    for dir in ["/a/d/e", "/a/z"] {
        let files = (0..MOVED_NAMES_MAX / 2 + 9).map(|it| put(&format!("{dir}/{it}"), "", Absent));
        let request = set
            .client
            .request([mkdir_all(dir)].into_iter().chain(files).collect());
        assert!(set.send(child, &request).iter().all(Result::is_ok));
    }
    set.op(remove("/a/z", Removal::Tree));
    let before = set.describe("/a", true);
    let last = read::header(&set.state(child)).unwrap().revision;
    set.merge("/a").unwrap();
    assert_eq!(set.at("/a"), FIRST);
    assert_eq!(set.describe("/a", true), before);
    assert_eq!(
        set.last_change(FIRST).change,
        LoggedChange::Merged { shard: child, last }
    );
    assert_eq!(
        read::shards_to_destroy(&set.state(FIRST)),
        Ok(vec![(child, set.now())])
    );
    set.check();
}

#[test]
fn merge_fails_if_its_copy_has_expired() {
    let (mut set, child) = two_shards();
    set.op(put("/a/f", "text", Absent));
    let merged = set.merge_with("/a", |set| {
        set.client.time += STAGING_TTL_MS;
        set.run_maintenance(false);
        Ok(())
    });
    assert_eq!(merged, Err(Reason::PreparationOutdated.into()));
    assert!(set.has(child, "/a/f"));
    assert_eq!(read::header(&set.state(FIRST)).unwrap().deletions, 0);
    set.check();
}

#[test]
fn shard_with_an_upload_or_a_child_is_not_merged() {
    let mut set = ShardSet::with(&[], &["/a", "/a/b"]);
    assert_eq!(set.merge("/a"), Err(Reason::HasChildShards.into()));
    // A junction that has just left does not count.
    set.op(rename("/a/b", "/b", Replacement::Never));
    let upload = set.start_upload("/a/u");
    assert_eq!(set.merge("/a"), Err(Reason::HasUploads.into()));
    set.op_in(set.at("/a"), Op::Abort(upload)).unwrap();
    set.merge("/a").unwrap();
    set.check();
}

/// With a user-supplied operation id, each shard receives all operations and executes its own.
#[test]
fn replies_of_both_shards_to_one_request_are_merged() {
    let (mut set, child) = two_shards();
    let ops = vec![put("/f", "here", Absent), put("/a/f", "there", Absent)];
    let request = request_in(&mut set, 1, ops, false);
    let [here, there] = [FIRST, child].map(|shard| set.send(shard, &request));
    assert!(
        is_rejected(&here[1], Reason::WrongShard) && is_rejected(&there[0], Reason::WrongShard)
    );
    set.merge("/a").unwrap();
    assert_eq!(
        set.send(FIRST, &request),
        [Ok(here[0].unwrap()), Ok(there[1].unwrap())]
    );
}

/// Only one of the two shards executes an atomic batch, and the other may never have seen it.
#[test]
fn merge_keeps_the_reply_of_the_shard_that_executed_a_batch() {
    for was_redirected_first in [false, true] {
        let (mut set, child) = two_shards();
        let request = request_in(&mut set, 1, vec![mkdir("/a/one"), mkdir("/a/two")], true);
        assert!(!was_redirected_first || was_redirected(&set.send(FIRST, &request)));
        let done = set.send(child, &request);
        assert!(done.iter().all(Result::is_ok), "{done:?}");
        set.merge("/a").unwrap();
        assert_eq!(set.send(FIRST, &retry(&set, &request)), done);
    }
}

/// The same operation id may carry a different request each time that a user sends it.
#[test]
fn merge_prefers_the_executed_request_over_an_earlier_redirect() {
    let (mut set, child) = two_shards();
    let [first, second] =
        ["old", "new"].map(|text| request_in(&mut set, 1, vec![put("/a/f", text, Absent)], false));
    assert!(was_redirected(&set.send(FIRST, &first)));
    let done = set.send(child, &second);
    set.op(remove("/a/f", Removal::File));
    set.merge("/a").unwrap();
    assert_eq!(set.send(FIRST, &retry(&set, &second)), done);
    assert_eq!(
        set.send(FIRST, &retry(&set, &first)),
        [Err(Reason::OpIdReused.into())]
    );
    assert!(!set.has(FIRST, "/a/f"));
}

/// After a merge, the parent executes a request that it had redirected, exactly once. A duplicate
/// that was in flight before the retry still gets the redirect.
#[test]
fn redirected_request_is_executed_on_retry_after_a_merge() {
    for ops in [vec![mkdir("/a/new")], vec![mkdir("/a/dir"), mkdir("/dir")]] {
        let (mut set, _) = two_shards();
        let atomic = ops.len() > 1;
        let request = request_in(&mut set, 1, ops, atomic);
        let redirect = set.send(FIRST, &request);
        assert!(was_redirected(&redirect));
        set.merge("/a").unwrap();
        assert_eq!(set.send(FIRST, &request), redirect);
        let again = retry(&set, &request);
        let done = set.send(FIRST, &again);
        assert!(done.iter().all(Result::is_ok), "{done:?}");
        assert_eq!(
            [&again, &request].map(|it| set.send(FIRST, it)),
            [done.clone(), done]
        );
    }
}

/// `ShardSet::apply` compares the work of replicas with and without the records of `/p/w`.
#[test]
fn the_row_of_a_merged_shard_costs_the_same_on_all_replicas_after_a_split() {
    let mut set = ShardSet::with(&[], &["/p/w/a"]);
    set.merge("/p/w/a").unwrap();
    set.split("/p/w").unwrap();
    set.split("/p").unwrap();
    set.check();
}
