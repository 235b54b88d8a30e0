//! Shard boundaries do not cut the time for which a file stays in the trash.

use crate::tests::run;
use crate::tests::support::ops::rename;
use crate::tests::support::user::User;
use dfs_core::limits::GRACE_MS_DEFAULT as DAY_MS;
use dfs_core::types::{Policy, Precondition};
use dfs_proto::{Effect, Removal};
use dfs_shard::testing::{mkdir, mkdir_all, put, remove, set_policy};

#[test]
fn a_removed_directory_stays_as_long_as_the_trash_of_its_shards() {
    let rm = |at| remove(at, Removal::Tree);
    for (shards, ops) in [
        (&["/a/b/c"][..], vec![remove("/a/b/c", Removal::EmptyDir)]),
        (&["/a/b", "/a/b/c"], vec![rm("/a")]),
        // A participant removes the shard.
        (&["/a", "/a/b/c"], vec![mkdir("/first"), rm("/a/b")]),
        // The trash is copied to another shard.
        (&["/a"], vec![rename("/a/b", "/b"), rm("/b")]),
    ] {
        run(async {
            let mut ann = User::start(1).await;
            let month = Policy {
                trash_ms: Some(30 * DAY_MS),
                ..Policy::default()
            };
            ann.change(mkdir_all("/a/b/c")).await;
            ann.change(set_policy("/a/b/c", month)).await;
            for root in shards {
                ann.split(root).await;
            }
            ann.change(put("/a/b/c/f", "", Precondition::Absent)).await;
            ann.change(rm("/a/b/c/f")).await;
            let mut request = ann.next_request(ops);
            request.atomic = true;
            let results = ann.mutate(&request, &[]).await.unwrap();
            let effect = results.last().unwrap().unwrap().effect;
            let is_kept = matches!(effect, Effect::Removed { trash_ms } if trash_ms > 29 * DAY_MS);
            assert!(is_kept, "{shards:?}: {effect:?}");
            ann.stop();
        });
    }
}
