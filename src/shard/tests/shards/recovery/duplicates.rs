//! Tests that file ids are unique again after a recovery. Salvaging an entry that did arrive leaves
//! the same two copies as a source that has forgotten the move.

use crate::read;
use crate::schema::steps::RecoveryStep;
use crate::testing::{admin, hard_link, mkdir, mkdir_all, path, put, remove, rename, undelete};
use crate::tests::objects::put_object;
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use crate::tests::versioning::support::{set_versioning, tree};
use crate::txn::duplicates::{Comparison, IdPage, Occurrence, id_page, occurrences, surplus};
use dfs_core::types::Precondition::{Absent, Matches, Supersede};
use dfs_core::types::Replacement::Never;
use dfs_core::types::{FileId, GroupId, Versioning};
use dfs_proto::Removal;
use proptest::collection::vec;
use proptest::prelude::*;
use std::collections::{BTreeMap, BTreeSet};

fn find(set: &ShardSet, shard: GroupId, ids: &BTreeSet<FileId>) -> Vec<Occurrence> {
    occurrences(&set.state(shard), ids).unwrap()
}

/// Runs a comparison with tiny pages. Returns the number of entries that were to be renumbered.
fn make_unique(set: &mut ShardSet) -> usize {
    let mut comparison = Comparison::new(&set.ids().into_iter().collect(), 3);
    let mut count = 0;
    while let Some((shard, from)) = comparison.next_page() {
        comparison.add(shard, id_page(&set.state(shard), from, 2).unwrap());
        while let Some((ids, shards)) = comparison.suspects() {
            let found = Vec::from_iter(shards.iter().flat_map(|it| find(set, *it, &ids)));
            for it in surplus(&found) {
                count += 1;
                // The step arrives twice.
                let rows = vec![(it.key.clone(), it.id); 2];
                set.recover(it.shard, RecoveryStep::Renumber(rows));
            }
            comparison.settle(&ids);
        }
    }
    count
}

fn id_at(set: &ShardSet, at: &str) -> FileId {
    let state = set.state(set.at(at));
    read::stat(&state, &path(at)).unwrap().id()
}

/// Moves an entry out of the first shard, and salvages it too. Returns the path of that copy.
fn move_and_salvage(set: &mut ShardSet, from: &str, to: &str) -> String {
    let id = id_at(set, from);
    set.op(rename(from, to, Never));
    let (_, key) = set.survey(FIRST).exports.remove(0);
    set.recover(FIRST, RecoveryStep::SalvageExport(key));
    set.client.user = admin();
    format!("/lost+found/inode-{id}")
}

#[test]
fn a_salvaged_tree_gets_new_ids_and_the_original_keeps_its_own() {
    let mut set = ShardSet::with(&["/d/e"], &["/s"]);
    let first = set.op(put("/d/e/f", "1", Absent)).etag;
    let etag = set.op(put("/d/e/f", "2", Matches(first))).etag;
    set.op(hard_link("/d/e/f", "/d/e/link"));
    set.op(put("/d/trash", "", Absent));
    let names = ["", "/e", "/e/f", "/e/link", "/trash"];
    let ids = |set: &ShardSet, top: &str| names.map(|it| id_at(set, &format!("{top}{it}")));
    let before = ids(&set, "/d");
    set.op(remove("/d/trash", Removal::File));
    let copy = move_and_salvage(&mut set, "/d", "/s/d");
    // The hidden copy that a move leaves is no duplicate.
    set.op(put("/other", "", Absent));
    set.op(rename("/other", "/s/other", Never));

    assert_eq!(make_unique(&mut set), 4);
    assert_eq!(make_unique(&mut set), 0);
    for top in ["/s/d", copy.as_str()] {
        set.op(undelete(&format!("{top}/trash")));
    }
    let after = ids(&set, &copy);
    assert!(after.iter().all(|id| !before.contains(id)), "{after:?}");
    assert_eq!(after[2], after[3]);
    assert_eq!(ids(&set, "/s/d")[..4], before[..4]);
    assert_ne!(id_at(&set, "/s/d/trash"), after[4]);
    let write = |top: &str| put(&format!("{top}/e/f"), "3", Matches(etag));
    assert!(set.try_op(write(&copy)).is_err());
    set.op(write("/s/d"));
}

#[test]
fn copies_are_matched_wherever_they_have_been_moved() {
    let mut set = ShardSet::with(&["/d", "/elsewhere"], &["/s"]);
    let id = set.op(put("/d/f", "", Absent)).etag.id;
    let copy = move_and_salvage(&mut set, "/d", "/s/d");
    set.op(rename("/s/d/f", "/elsewhere/g", Never));
    set.op(remove("/s/d", Removal::Tree));
    let dir = id_at(&set, &copy);
    assert_eq!(make_unique(&mut set), 2);
    assert_eq!(id_at(&set, "/elsewhere/g"), id);
    assert_ne!(id_at(&set, &format!("{copy}/f")), id);
    set.op(undelete("/s/d"));
    assert_eq!(id_at(&set, &copy), dir);
    assert_ne!(id_at(&set, "/s/d"), dir);
}

#[test]
fn the_earlier_files_of_a_versioned_name_get_new_ids_too() {
    let mut set = tree(Versioning::Enabled, &["/b/d"]);
    set.op(mkdir("/b/e"));
    for _ in 0..2 {
        set.op(put_object("/b/e/f", "", Supersede));
        set.op(remove("/b/e/f", Removal::File));
    }
    let copy = move_and_salvage(&mut set, "/b/e", "/b/d/e");
    assert_eq!(make_unique(&mut set), 3);
    let ids = |dir: &str| {
        let at = format!("{dir}/f");
        let all = read::versions(&set.state(set.at(&at)), &path(&at)).unwrap();
        BTreeSet::from_iter(all.iter().map(|file| file.attrs.id))
    };
    assert_eq!(ids(&copy).len(), 2);
    assert!(ids(&copy).is_disjoint(&ids("/b/d/e")));
}

#[test]
fn a_copy_among_the_old_versions_of_a_later_file_gets_a_new_id() {
    let mut set = ShardSet::with(&["/d"], &["/s"]);
    let id = set.op(put("/d/f", "", Absent)).etag.id;
    let copy = move_and_salvage(&mut set, "/d", "/s/d");
    let at = format!("{copy}/f");
    set.op(set_versioning(&copy, Versioning::Enabled));
    set.op(remove(&at, Removal::File));
    let later = set.op(put(&at, "", Absent)).etag.id;

    assert_eq!(make_unique(&mut set), 2);
    assert_eq!(make_unique(&mut set), 0);
    assert_eq!(id_at(&set, "/s/d/f"), id);
    assert_eq!(id_at(&set, &at), later);
    let all = read::versions(&set.state(FIRST), &path(&at)).unwrap();
    let ids = BTreeSet::from_iter(all.iter().map(|file| file.attrs.id));
    assert_eq!(ids.len(), 2);
    assert!(!ids.contains(&id));
}

#[test]
fn an_adopted_shard_takes_the_new_id_of_its_junction() {
    let mut set = ShardSet::with(&[], &["/d"]);
    set.op(mkdir_all("/d/z"));
    let shard = set.split_range("/d/m").unwrap();
    let lost = set.survey(shard);
    let root = lost.root;
    let id = lost.id;
    let from = lost.link;
    set.recover(set.at("/d"), RecoveryStep::Detach(shard));
    set.recover(FIRST, RecoveryStep::Adopt { shard, root, id });
    let to = set.survey(FIRST).junctions.pop().unwrap().link;
    set.recover(shard, RecoveryStep::Relink { from, to });

    assert_eq!(make_unique(&mut set), 1);
    let to = set.survey(FIRST).junctions.pop().unwrap().id.unwrap();
    set.recover(shard, RecoveryStep::RenumberRoot { from: id, to });
    assert_ne!(to, id);
    assert_eq!(id_at(&set, &format!("/lost+found/shard-{shard}")), to);
    assert_eq!(id_at(&set, "/d"), id);
}

#[test]
fn an_entry_that_a_transaction_depends_on_keeps_its_id_until_the_decision() {
    let mut set = ShardSet::with(&["/s/d"], &["/s"]);
    let shard = set.at("/s");
    let dir = id_at(&set, "/s/d");
    let file = set.op(put("/s/d/f", "", Absent)).etag;
    let ops = vec![mkdir("/x"), put("/s/d/f", "new", Matches(file))];
    let pending = set.prepare(ops, true).unwrap();
    let ids = BTreeSet::from([dir, file.id]);
    let found = find(&set, shard, &ids);
    assert_eq!(
        Vec::from_iter(found.iter().map(|it| it.is_locked)),
        [false, true]
    );
    let rows = Vec::from_iter(found.into_iter().map(|it| (it.key, it.id)));
    set.recover(shard, RecoveryStep::Renumber(rows.clone()));
    assert_eq!(find(&set, shard, &ids).len(), 2);
    assert!(set.complete(&pending).iter().all(Result::is_ok));
    set.recover(shard, RecoveryStep::Renumber(rows));
    assert_eq!(find(&set, shard, &ids), []);
}

proptest! {
    #[test]
    fn a_comparison_finds_exactly_the_repeated_ids_whatever_its_bounds(
        entries in vec((0..40_u64, 1..5_u64), 0..60),
        page_max in 1..8_usize,
        ids_max in 0..12_usize,
    ) {
        let mut by_id: BTreeMap<FileId, Vec<GroupId>> = BTreeMap::new();
        for (id, shard) in entries {
            by_id.entry(FileId(id)).or_default().push(GroupId(shard));
        }
        let mut comparison = Comparison::new(&(1..5).map(GroupId).collect(), ids_max);
        for _ in 0..1_000 {
            let Some((shard, from)) = comparison.next_page() else { break };
            let mut own = by_id.range(from..).filter_map(|(id, shards)| {
                let count = shards.iter().filter(|it| **it == shard).count();
                (count > 0).then_some((*id, count > 1))
            });
            let ids = own.by_ref().take(page_max).collect();
            let next = own.next().map(|(id, _)| id);
            comparison.add(shard, IdPage { ids, next });
        }
        prop_assert_eq!(comparison.next_page(), None);
        by_id.retain(|_, shards| shards.len() > 1);
        let ids = BTreeSet::from_iter(by_id.keys().copied());
        let shards = BTreeSet::from_iter(by_id.into_values().flatten());
        prop_assert_eq!(comparison.suspects().unwrap_or_default(), (ids, shards));
    }
}
