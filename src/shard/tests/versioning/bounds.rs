//! The limit on the versions of a name, and on the search for locks.

use super::support::*;
use crate::read;
use crate::testing::{put, remove, rename, undelete};
use crate::tests::objects::delete;
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use dfs_core::error::VersioningReason as V;
use dfs_core::limits::HISTORY_VERSIONS_MAX;
use dfs_core::types::Precondition::{Any, Supersede};
use dfs_core::types::Replacement::Never;
use dfs_core::types::RetentionMode::Compliance;
use dfs_core::types::{FileVersion, VersionId, Versioning};
use dfs_proto::Removal;

fn fill(set: &mut ShardSet, at: &str) {
    for _ in 0..HISTORY_VERSIONS_MAX / 250 {
        let request = set.client.request(vec![put(at, "", Supersede); 250]);
        assert!(set.send(FIRST, &request).iter().all(Result::is_ok));
    }
}

#[test]
fn a_full_name_takes_only_its_removal_and_can_still_be_purged() {
    let mut set = tree(retaining(Compliance), &[]);
    fill(&mut set, "/b/f");
    set.rejects(put("/b/f", "", Supersede), V::TooManyVersions);
    set.op(remove("/b/f", Removal::File));
    set.rejects(delete("/b/f", Any, None), V::TooManyVersions);
    set.rejects(put("/b/f", "", Supersede), V::TooManyVersions);
    set.op(undelete("/b/f"));
    set.client.time += PERIOD;
    set.op(erase("/b/f", VersionId::Number(FileVersion(7)), false));
    set.op(put("/b/f", "", Supersede));
    set.client.time += PERIOD;
    set.op(purge("/b/f"));
    set.run_maintenance(false);
    set.check();
    assert!(set.tree.0.len() < 10);
}

#[test]
fn too_many_ended_locks_protect_a_tree_until_maintenance_clears_them() {
    let mut set = tree(retaining(Compliance), &[]);
    fill(&mut set, "/b/f");
    fill(&mut set, "/b/d/f");
    set.op(remove("/b/d/f", Removal::File));
    set.client.time += PERIOD;
    set.op(rename("/b/d", "/b/e", Never));
    set.rejects(rename("/b", "/c", Never), V::RetainedBelow);
    set.run_maintenance(false);
    assert_eq!(read::has_retentions(&set.state(FIRST)), Ok(false));
    set.op(rename("/b", "/c", Never));
}

#[test]
fn a_name_that_is_full_of_markers_can_be_undeleted() {
    let mut set = tree(Versioning::Enabled, &[]);
    set.add_version("/b/f", "1");
    for _ in 0..HISTORY_VERSIONS_MAX / 250 {
        let request = set.client.request(vec![delete("/b/f", Any, None); 250]);
        set.send(FIRST, &request);
    }
    set.rejects(put("/b/f", "", Supersede), V::TooManyVersions);
    set.op(undelete("/b/f"));
    set.add_version("/b/f", "2");
    assert_eq!(set.tags("/b/f"), "12");
}
