//! Objects that move between shards. The node's tests cover the removal of shards that hold no keys.

use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::tests::objects::{delete, put_object, rename_object};
use crate::tests::shards::shard_set::ShardSet;
use dfs_core::error::Reason;
use dfs_core::types::Precondition::{Absent, Any, Matches, Supersede};

#[test]
fn a_rename_between_shards_creates_ancestors_and_keeps_the_gaps_between_versions() {
    let mut set = ShardSet::with(&[], &["/b/s"]);
    let mut put = |text| set.op(put_object("/b/f", text, Supersede)).etag;
    let first = put("1");
    let second = put("2");
    set.op(delete("/b/f", Any, Some(second)));
    let third = set.op(put_object("/b/f", "3", Supersede)).etag;
    let before = set.describe("/b/f", false);

    let stale = set.try_op(rename_object("/b/f", "/b/s/d/e/f", Matches(first), Absent));
    assert_eq!(
        stale,
        Err(Reason::VersionMismatch { current: third }.into())
    );
    assert!(!set.has(set.at("/b/s"), "/b/s/d"));

    set.op(rename_object("/b/f", "/b/s/d/e/f", Matches(third), Absent));
    assert_eq!(set.describe("/b/s/d/e/f", false), before);
    set.op(delete("/b/s/d/e/f", Any, Some(third)));
    set.split("/b/s/d").unwrap();
    set.merge("/b/s/d").unwrap();
    let next = set.op(put_object("/b/s/d/e/f", "4", Matches(first)));
    // Versions 2 and 4 were erased, and the number after each was skipped.
    assert_eq!(next.etag.version.0, 6);
    set.check();
}

/// The commit replays the rename, and must find the directories as they were.
#[test]
fn the_target_of_a_prepared_rename_is_not_pruned() {
    for to in ["/b/s/d/f", "/b/s/d", "/b/s/d/new/f"] {
        let mut set = ShardSet::with(&[], &["/b/s"]);
        set.op(put_object("/b/s/d/x", "x", Absent));
        set.op(rename_object("/b/s/d/x", "/b/s/x", Any, Absent));
        set.op(put_object("/b/f", "x", Absent));
        let pending = set
            .prepare(vec![rename_object("/b/f", to, Any, Absent)], false)
            .unwrap();
        let target = set.at("/b/s");
        let dirs_of = |set: &ShardSet| {
            let all = set.records(target).0.into_keys();
            Vec::from_iter(all.filter(|key| key[0] == keys::DIRS))
        };
        let before = dirs_of(&set);
        set.run_task(target, MaintenanceTask::PruneDirs(before.clone()));
        assert_eq!(dirs_of(&set), before);
        assert!(set.complete(&pending)[0].is_ok());
        assert!(set.has(target, to));
    }
}
