//! Tests that split shards divide the tree between them, whether or not they share a keyspace.

use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::schema::records::SessionSlotRow;
use crate::state::subtree::next_keys;
use crate::testing::{ann, mkdir, mkdir_all, path, put, remove, rename, undelete};
use crate::tests::content_support::stage;
use crate::tests::shards::comparison::any_op;
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use crate::{read, sessions};
use dfs_core::error::{Code, Reason};
use dfs_core::types::Precondition::{Absent, Supersede};
use dfs_core::types::{
    FileId, FileVersion, Inode, OpSeq, PinId, Replacement, SessionId, SessionSlot,
};
use dfs_proto::Removal;
use dfs_store::meta::TREE_TABLES;
use proptest::prelude::*;

#[test]
fn a_split_right_after_a_rename_sees_the_new_path() {
    let mut set = ShardSet::with(&["/a/b/c"], &["/a", "/a/b/c"]);
    set.op(rename("/a", "/z", Replacement::Never));
    set.split("/z/b").unwrap();
    set.check();
}

#[test]
fn each_path_is_served_by_exactly_one_shard() {
    let mut set = ShardSet::with(&["/a/b", "/c"], &[]);
    set.op(put("/a/f", "one", Absent));
    let stage = stage(&set.start_upload("/a/u"), 0, Vec::new());
    let before = set.describe("/a", true);
    let child = set.split_with("/a", |_| {}).unwrap();
    set.check();
    assert_eq!(set.describe("/a", true), before);
    let rename = |from, to| rename(from, to, Replacement::Never);
    let redirect = Err(Code::Redirect);
    let exists = Err(Code::Exists);
    let busy = Err(Code::Busy);
    // The entry of the child's root belongs to the parent shard, and its contents to the child.
    for (op, expected) in [
        (mkdir("/a"), [exists, redirect]),
        (mkdir("/a/b"), [redirect, exists]),
        (mkdir("/c"), [exists, redirect]),
        (mkdir_all("/a"), [Ok(()), Ok(())]),
        (put("/a/f", "two", Absent), [redirect, exists]),
        (stage, [redirect, Ok(())]),
        // The leader must first freeze the child, or prepare the target.
        (remove("/a", Removal::Tree), [busy, redirect]),
        (rename("/a", "/z"), [busy, redirect]),
        (rename("/a/f", "/c/f"), [redirect, busy]),
        (rename("/a/f", "/a/b/f"), [redirect, Ok(())]),
    ] {
        let results = [FIRST, child].map(|shard| set.op_in(shard, op.clone()));
        let codes = results.map(|it| it.map(drop).map_err(|why| why.reason.code()));
        assert_eq!(codes, expected, "{op:?}");
    }
    set.reconcile(child);
    set.check();
}

#[test]
fn only_directories_are_split_off_and_only_once() {
    let mut set = ShardSet::with(&[], &["/a"]);
    set.op(put("/f", "a file", Absent));
    let codes = ["/a", "/f", "/g"].map(|at| set.split(at).unwrap_err().reason.code());
    assert_eq!(codes, [Code::Exists, Code::Conflict, Code::NotFound]);
}

#[test]
fn both_shards_return_a_reply_cached_before_the_split() {
    let mut set = ShardSet::new();
    let request = set.client.request(vec![mkdir("/a")]);
    let made = set.send(FIRST, &request);
    let child = set.split("/a").unwrap();
    assert_eq!(
        [FIRST, child].map(|it| set.send(it, &request)),
        [made.clone(), made]
    );
}

/// Caches more than 16 MiB of replies.
fn add_large_replies(set: &mut ShardSet) {
    let mut output = set.op_in(FIRST, mkdir_all("/a")).unwrap();
    output.etag.id = FileId(u64::MAX);
    output.etag.version = FileVersion(u64::MAX);
    let row = SessionSlotRow {
        seq: OpSeq(1),
        digest: 0,
        last_used: set.now(),
        results: vec![Ok(output); 10_000],
        user: ann().uid,
    };
    set.edit(FIRST, |batch| {
        for session in 100..185 {
            sessions::store(batch, SessionId([session; 16]), SessionSlot(0), None, &row).unwrap();
        }
    });
}

#[test]
fn a_split_evicts_the_oldest_large_replies_and_repeats_no_request() {
    let mut set = ShardSet::new();
    let mut small = set.client.request(vec![mkdir("/a")]);
    small.mutation.session.0[0] = 0;
    let made = set.send(FIRST, &small);
    let mut large = Vec::new();
    for session in [1, 2] {
        if session == 2 {
            set.client.time += 1;
            add_large_replies(&mut set);
            set.client.time += 1;
        }
        let mut request = set.client.request(vec![mkdir_all("/a"); 200]);
        request.mutation.session.0[0] = session;
        let reply = set.send(FIRST, &request);
        large.push((request, reply));
    }
    let child = set.split("/a").unwrap();
    for shard in [FIRST, child] {
        assert_eq!(set.send(shard, &small), made);
        assert_eq!(
            set.send(shard, &large[0].0)[0],
            Err(Reason::SessionExpired.into())
        );
        assert_eq!(set.send(shard, &large[1].0), large[1].1);
    }
}

#[test]
fn running_read_finds_the_new_shard_and_its_pin_there() {
    let mut set = ShardSet::with(&["/a"], &[]);
    let pin = MaintenanceTask::Pin {
        inode: Inode(7),
        version: FileVersion(1),
        pin: PinId([1; 16]),
        user: ann().uid,
        release: false,
    };
    set.run_task(FIRST, pin);
    let before = read::header(&set.state(FIRST)).unwrap().revision;
    let child = set.split("/a").unwrap();
    assert_eq!(
        read::splits_after(&set.state(FIRST), before),
        Ok(vec![child])
    );
    assert_eq!(
        read::splits_after(&set.state(FIRST), before.next()),
        Ok(Vec::new())
    );
    assert_eq!(read::has_live_pins(&set.state(child), set.now()), Ok(true));
    set.check();
}

/// Covers both an attached child shard and a removed one.
#[test]
fn directory_that_contains_a_shard_can_be_split_off() {
    for removed in [false, true] {
        let mut set = ShardSet::with(&["/a/b/c", "/a/d"], &[]);
        let inner = set.split_with("/a/b", |_| {}).unwrap();
        assert_eq!(set.split("/a"), Err(Reason::Unreconciled.into()));
        set.reconcile(inner);
        if removed {
            set.op(remove("/a/b", Removal::Tree));
        } else {
            let unfrozen =
                set.split_with("/a", |it| (it.frozen, it.reattachments) = (Vec::new(), 0));
            assert_eq!(unfrozen, Err(Reason::PreparationOutdated.into()));
        }
        let outer = set.split("/a").unwrap();
        set.check();
        let children = |shard| read::child_shards(&set.state(shard)).unwrap();
        assert_eq!([children(FIRST), children(outer)], [[outer], [inner]]);
        if removed {
            set.op(undelete("/a/b"));
        }
        let link = read::parent_link(&set.state(inner)).unwrap().unwrap();
        assert_eq!((link.parent, link.prefix().as_str()), (outer, "/a/b"));
        read::stat(&set.state(inner), &path("/a/b/c")).unwrap();
        set.check();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(50))]

    /// Every shard gets every operation, before and after it is reconciled.
    #[test]
    fn keyspace_layout_does_not_affect_results(
        before in prop::collection::vec(any_op(), 0..20),
        after in prop::collection::vec((any_op(), 0..8), 0..20),
    ) {
        let mut set = ShardSet::with(&["/a/b"], &[]);
        for op in before {
            let _ = set.op_in(FIRST, op);
        }
        let _ = set.split("/a/b");
        let child = set.split_with("/a", |_| {}).ok();
        for (op, event) in after {
            for shard in set.ids() {
                let _ = set.op_in(shard, op.clone());
            }
            match event {
                0 | 1 => set.run_maintenance(event == 0),
                2 => set.client.time += 100_000_000,
                3 => child.into_iter().for_each(|child| set.reconcile(child)),
                _ => {}
            }
            set.check();
        }
    }
}

/// Removing one shard's subtree from a shared keyspace leaves the other shard's records intact.
#[test]
fn subtree_is_removed_incrementally_without_touching_the_other_shard() {
    for (gone, stays) in [("/", "/a"), ("/a", "/")] {
        let mut set = ShardSet::with(&["/a/b", "/c/d"], &[]);
        for dir in ["/a", "/a/b", "/c", "/c/d"] {
            for name in ["one", "two", "one"] {
                set.op(put(&format!("{dir}/{name}"), name, Supersede));
            }
        }
        set.op(remove("/a/b", Removal::Tree));
        set.op(remove("/c/d", Removal::Tree));
        set.split("/a").unwrap();
        let gone = set.at(gone);
        let stays = set.at(stays);
        let root = read::header(&set.state(gone)).unwrap().root;
        let mut before = set.records(stays).0;
        before.retain(|key, _| TREE_TABLES.contains(&key[0]));
        let mut slices = 0;
        while let keys = next_keys(&set.tree, root, 3).unwrap()
            && !keys.is_empty()
        {
            set.tree
                .write(keys.into_iter().map(|key| (key, None)).collect());
            slices += 1;
        }
        assert!(slices > 3, "{slices} slices");
        assert_eq!(set.tree.0, before);
    }
}

#[test]
fn tree_tables_match_those_of_the_store() {
    let shared = [
        keys::ENTRIES,
        keys::DIRS,
        keys::PAGES,
        keys::DELETED,
        keys::RELEASED,
    ];
    assert!(shared.iter().all(|table| TREE_TABLES.contains(table)));
    let own = [
        keys::HEADER,
        keys::SESSION_SLOTS,
        keys::CHILD_SHARDS,
        keys::PINS,
    ];
    assert!(!own.iter().any(|table| TREE_TABLES.contains(table)));
}
