//! The eviction of automatic history.

use super::{TOP, bytes, entries, sized};
use crate::quotas::review_history;
use crate::read;
use crate::testing::{admin, ann, mkdir, path, remove, set_quota, undelete};
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use crate::tests::versioning::support::set_versioning;
use dfs_core::types::{Quota, QuotaHolder, Versioning};
use dfs_proto::Removal;

impl ShardSet {
    /// Creates a file and removes it, later than all changes so far.
    fn churn(&mut self, at: &str, size: usize) {
        self.client.time += 1;
        self.op(sized(at, size));
        self.op(remove(at, Removal::File));
    }

    /// Evicts, and returns the names that are left in the trash of `/q`.
    fn trash_after_review(&mut self) -> String {
        self.review();
        let rows = read::deleted(&self.state(FIRST), &path("/q")).unwrap();
        rows.iter().map(|row| row.name.as_str()).collect()
    }

    fn version_numbers(&self, at: &str) -> Vec<u64> {
        let versions = read::versions(&self.state(FIRST), &path(at)).unwrap();
        versions.iter().map(|file| file.version.0).collect()
    }
}

#[test]
fn the_oldest_goes_first_across_versions_and_trash() {
    for holder in [TOP, QuotaHolder::User(ann().uid)] {
        let mut set = ShardSet::with_quota(holder, &["/q"]);
        set.churn("/q/a", 40);
        set.client.time += 1;
        for _ in 0..3 {
            set.op(sized("/q/f", 40));
        }
        set.churn("/q/b", 60);
        assert_eq!(set.trash_after_review(), "b");
        assert_eq!(set.version_numbers("/q/f"), [3, 2]);
        let rows = set.quota_survey(FIRST).rows;
        assert!(rows.values().all(|row| row.history_bytes == 100));
    }
}

#[test]
fn a_writer_evicts_nothing_that_another_has_displaced() {
    let mut set = ShardSet::with_quota(TOP, &["/q/d"]);
    set.op(sized("/q/f", 30));
    set.client.user = admin();
    set.churn("/q/a", 30);
    set.churn("/q/d/inner", 30);
    set.op(sized("/q/f", 30));
    set.client.user = ann();
    set.op(sized("/q/f", 0));
    set.op(sized("/q/d/own", 90));
    set.op(remove("/q/d", Removal::Tree));
    set.churn("/q/x", 90);
    set.churn("/q/y", 90);
    assert_eq!(set.trash_after_review(), "ady");
    assert_eq!(set.version_numbers("/q/f"), [3, 1]);
}

#[test]
fn a_removed_tree_counts_with_its_old_versions_and_the_newest_removal_stays() {
    let mut set = ShardSet::with_quota(TOP, &["/q/d/e"]);
    for size in [90, 90, 1] {
        set.op(sized("/q/d/e/f", size));
    }
    set.op(remove("/q/d", Removal::Tree));
    assert_eq!(set.trash_after_review(), "d");
    set.churn("/q/x", 1);
    assert_eq!(set.trash_after_review(), "x");
    assert!(set.try_op(undelete("/q/d")).is_err());
}

#[test]
fn lowering_a_quota_evicts_nothing_from_before() {
    let mut set = ShardSet::with_quota(TOP, &["/q"]);
    set.churn("/q/a", 50);
    set.churn("/q/b", 50);
    set.as_admin(set_quota("/q", bytes(10)));
    assert_eq!(set.trash_after_review(), "ab");
    set.churn("/q/c", 10);
    set.churn("/q/d", 10);
    assert_eq!(set.trash_after_review(), "abd");
    set.op(sized("/q/e", 10));
    set.as_admin(set_quota("/q", bytes(0)));
    set.churn("/q/e", 10);
    assert_eq!(set.trash_after_review(), "abde");
}

#[test]
fn the_limit_on_entries_bounds_the_rows_of_the_trash() {
    let mut set = ShardSet::with(&["/q"], &[]);
    set.as_admin(set_quota("/q", entries(2)));
    for at in ["/q/a", "/q/b", "/q/c"] {
        set.op(mkdir(at));
        set.op(remove(at, Removal::Tree));
    }
    assert_eq!(set.trash_after_review(), "bc");
}

#[test]
fn a_version_that_has_become_versioned_history_is_not_evicted() {
    let mut set = ShardSet::with_quota(TOP, &["/q"]);
    for _ in 0..3 {
        set.op(sized("/q/f", 90));
    }
    let outdated = review_history(&set.state(FIRST), false).unwrap();
    set.op(set_versioning("/q", Versioning::Enabled));
    for task in outdated {
        set.run_task(FIRST, task);
    }
    set.review();
    assert_eq!(set.version_numbers("/q/f"), [3, 2, 1]);
}

#[test]
fn the_trash_of_a_hidden_directory_counts() {
    let mut set = ShardSet::with_quota(TOP, &["/q/d"]);
    set.churn("/q/d/a", 60);
    set.churn("/q/d/b", 60);
    set.op(set_versioning("/q", Versioning::Enabled));
    set.churn("/q/d/versioned", 0);
    set.op(remove("/q/d", Removal::EmptyDir));
    set.review();
    let rows = set.quota_survey(FIRST).rows;
    let counted = Vec::from_iter(rows.values().map(|row| row.history_bytes));
    assert_eq!(counted, [60]);
}

#[test]
fn a_removed_quota_leaves_no_rows() {
    let mut set = ShardSet::with_quota(TOP, &["/q"]);
    set.churn("/q/a", 50);
    set.review();
    set.as_admin(set_quota("/q", Quota::default()));
    set.review();
    assert!(!set.quota_survey(FIRST).needs_review);
}
