//! One case for each rule of saving history, retaining records and freeing both.

use super::harness::{Snapshotted, insert_row};
use crate::schema::command::MaintenanceTask;
use crate::schema::keys;
use crate::schema::steps::RecoveryStep;
use crate::testing::{ann, bob, mkdir, path, put, remove, rename, undelete};
use crate::tests::access::chmod;
use crate::tests::content_support::{append, chunks, data, hash, keeping, replace};
use crate::tests::objects::{delete, put_object};
use crate::tests::shards::shard_set::FIRST;
use crate::tests::versioning::support::set_versioning;
use crate::txn::duplicates::occurrences;
use crate::{WriteBatch, apply, check, read};
use dfs_core::types::Precondition::{Any, Supersede};
use dfs_core::types::Replacement::Never;
use dfs_core::types::{ClusterIncarnation, ETag, PinId, SnapshotId, Uid, Versioning};
use dfs_proto::Removal;
use std::collections::BTreeSet;
use std::ops::Range;

const FILE: &str = "/b/f";

fn one_shard() -> Snapshotted {
    Snapshotted::with(&["/a", "/b"], &[])
}

impl Snapshotted {
    /// Lets time pass, and appends these chunks to [`FILE`].
    fn append(&mut self, numbers: Range<u64>) -> ETag {
        self.set.client.time += 1;
        let etag = self.set.op(append(FILE, data(chunks(numbers)))).etag;
        self.set.client.time += 1;
        etag
    }

    fn purge(&mut self, at: &str) {
        self.set.op(remove(at, Removal::Tree));
        self.collect_garbage();
    }

    fn refers_to(&self, chunk: u64) -> bool {
        read::are_referenced(&self.set.state(FIRST), &[hash(chunk).into()]).unwrap()[0]
    }

    /// Returns the number of history rows, without those of directory records.
    fn saved_entries(&self) -> usize {
        let rows = self.keys(keys::HISTORY);
        rows.iter().filter(|key| keys::name_of(key).is_ok()).count()
    }
}

#[test]
fn only_the_first_change_after_a_snapshot_is_saved() {
    let mut shards = one_shard();
    shards.set.op(put(FILE, "0", Supersede));
    shards.take("/");
    for text in ["1", "2", "3", "4", "5"] {
        shards.set.op(put(FILE, text, Supersede));
    }
    shards.collect_garbage();
    assert_eq!(shards.saved_entries(), 1);
    assert_eq!(shards.keys(keys::RETAINED).len(), 1);
}

#[test]
fn new_files_and_temporary_names_leave_no_history() {
    let mut shards = one_shard();
    shards.set.op(put(FILE, "old", Supersede));
    shards.take("/");
    shards.set.op(put("/b/new", "new", Supersede));
    assert_eq!(shards.saved_entries(), 0);
    shards.set.op(rename(FILE, "/b/temporary", Never));
    shards.verify();
    shards.set.op(rename("/b/temporary", FILE, Never));
    assert_eq!(shards.saved_entries(), 1);

    // The older snapshot does not keep the row of a file that it never had.
    let newer = shards.take("/");
    shards.purge("/b/new");
    shards.remove(newer);
    shards.collect_garbage();
    assert_eq!(shards.saved_entries(), 1);
}

#[test]
fn a_row_stays_while_it_serves_an_older_snapshot() {
    let mut shards = one_shard();
    shards.append(0..1);
    shards.take("/");
    for chunk in 1..4 {
        let newer = shards.take("/");
        shards.append(chunk..chunk + 1);
        shards.remove(newer);
        shards.append(9..10);
        shards.collect_garbage();
        assert_eq!(shards.saved_entries(), 1);
    }
}

#[test]
fn a_directory_is_saved_again_after_a_rollback() {
    let mut shards = one_shard();
    shards.take("/");
    let client = &mut shards.set.client;
    let rejected = client.atomic(vec![mkdir("/a/x"), mkdir("/b/x"), mkdir("/b")]);
    let accepted = client.request(vec![mkdir("/a/y")]);
    let command = client.proposal(vec![rejected, accepted], Vec::new());
    shards.set.apply(FIRST, &command);
    assert_eq!(shards.keys(keys::HISTORY).len(), 2, "`/` and `/a`");
    shards.collect_garbage();
}

#[test]
fn content_removed_at_the_time_of_a_snapshot_is_retained() {
    let mut shards = one_shard();
    shards.append(0..1);
    shards.take("/");
    shards.purge(FILE);
    assert!(shards.refers_to(0));
}

#[test]
fn trash_and_old_versions_are_not_retained() {
    let mut shards = one_shard();
    shards.append(0..1);
    shards.set.op(remove(FILE, Removal::File));
    shards.append(1..2);
    shards.set.op(replace(FILE, data(chunks(2..3)), Supersede));
    shards.set.op(remove(FILE, Removal::File));
    shards.set.op(undelete(FILE));
    shards.set.client.time += 1;
    shards.take("/");
    shards.purge("/b");
    assert_eq!(
        [0, 1, 2].map(|it| shards.refers_to(it)),
        [false, false, true]
    );
}

#[test]
fn pages_that_an_erased_version_passes_back_are_retained() {
    let mut shards = one_shard();
    shards.append(0..300);
    let shown = shards.append(300..301);
    shards.take("/");
    shards.set.op(put(FILE, "replaced", Supersede));
    shards.set.op(delete(FILE, Any, Some(shown)));
    shards.purge(FILE);
}

#[test]
fn removing_a_snapshot_frees_only_the_pages_that_no_other_shows() {
    let mut shards = one_shard();
    shards.append(0..300);
    let older = shards.take("/");
    shards.append(300..301);
    let newer = shards.take("/");
    shards.purge(FILE);
    shards.remove(newer);
    shards.collect_garbage();
    assert!(shards.refers_to(0) && !shards.refers_to(300));
    shards.remove(older);
    shards.collect_garbage();
    assert_eq!(shards.keys(keys::PAGES).len(), 0);
}

#[test]
fn a_pin_outlasts_the_removal_of_its_snapshot() {
    let mut shards = one_shard();
    shards.append(0..1);
    let resolved = read::resolve(&shards.set.state(FIRST), &path(FILE), None);
    let stored = resolved.unwrap().stored.unwrap();
    let id = shards.take("/");
    shards.purge(FILE);
    shards.remove(id);
    shards.set.run_maintenance(true);
    shards.set.client.time += dfs_core::limits::RELEASE_DELAY_MS;
    for release in [false, true] {
        let pin = MaintenanceTask::Pin {
            inode: stored.inode,
            version: stored.version,
            pin: PinId([1; 16]),
            user: Uid(0),
            release,
        };
        shards.set.run_task(FIRST, pin);
        shards.set.run_maintenance(true);
        assert_eq!(shards.refers_to(0), !release);
    }
}

#[test]
fn pruned_directories_and_extended_attributes_are_retained() {
    let mut shards = one_shard();
    shards.set.op(put_object("/b/x/y/z", "text", Supersede));
    let id = shards.take("/");
    shards.purge("/b/x/y/z");
    shards.propose_all_rows(100);
    assert!(!shards.set.has(FIRST, "/b/x"));
    shards.collect_garbage();
    shards.remove(id);
    shards.collect_garbage();
    assert_eq!(shards.keys(keys::RETAINED).len(), 0);
}

#[test]
fn a_purged_directory_keeps_its_last_permissions_in_older_snapshots() {
    for (mode, is_open) in [(0o755, true), (0o700, false)] {
        let mut shards = one_shard();
        shards.set.op(put(FILE, "text", Supersede));
        let id = shards.take("/");
        shards.set.op(chmod("/b", mode));
        shards.purge("/b");
        assert_eq!(shards.set.may_stat_in_snapshot(&bob(), id, FILE), is_open);
        assert!(shards.set.may_stat_in_snapshot(&ann(), id, FILE));
    }
}

#[test]
fn a_hidden_directory_keeps_its_last_permissions_when_a_new_one_takes_its_name() {
    let mut shards = one_shard();
    shards.set.op(set_versioning("/b", Versioning::Enabled));
    let file = "/b/d/f";
    let mut taken = Vec::new();
    // No snapshot has the third directory.
    for (snapshots, mode) in [(2, 0o700), (1, 0o755), (0, 0o700)] {
        shards.set.op(mkdir("/b/d"));
        for _ in 0..snapshots {
            shards.set.op(put(file, "text", Supersede));
            taken.push((shards.take("/"), mode == 0o755));
        }
        if snapshots > 0 {
            shards.set.op(remove(file, Removal::File));
        }
        shards.set.op(chmod("/b/d", mode));
        shards.set.op(remove("/b/d", Removal::EmptyDir));
    }
    shards.set.op(mkdir("/b/d"));
    for (id, is_open) in taken {
        assert_eq!(shards.set.may_stat_in_snapshot(&bob(), id, file), is_open);
        assert!(shards.set.may_stat_in_snapshot(&ann(), id, file));
    }
}

#[test]
fn a_directory_that_a_recovery_has_renumbered_stays_closed_in_older_snapshots() {
    let mut shards = one_shard();
    shards.set.op(put(FILE, "text", Supersede));
    let id = shards.take("/");
    let raise = RecoveryStep::Raise {
        incarnation: ClusterIncarnation(1),
        ids: None,
    };
    shards.set.recover(FIRST, raise);
    let dir = read::stat(&shards.set.state(FIRST), &path("/b"))
        .unwrap()
        .id();
    let ids = BTreeSet::from([dir]);
    let find = |shards: &Snapshotted| occurrences(&shards.set.state(FIRST), &ids).unwrap();
    let rows = vec![(find(&shards).remove(0).key, dir)];
    shards.set.recover(FIRST, RecoveryStep::Renumber(rows));
    assert_eq!(find(&shards), []);
    assert!(shards.set.may_stat_in_snapshot(&bob(), id, FILE));
    shards.set.op(chmod("/b", 0o700));
    assert!(!shards.set.may_stat_in_snapshot(&bob(), id, FILE));
    shards.purge("/b");
    assert!(!shards.set.may_stat_in_snapshot(&bob(), id, FILE));
    assert!(shards.set.may_stat_in_snapshot(&ann(), id, FILE));
}

#[test]
fn a_chmod_reaches_older_snapshots_of_a_merged_and_renumbered_directory() {
    let mut shards = Snapshotted::with(&["/b/c"], &["/b"]);
    let file = "/b/c/f";
    shards.set.op(put(file, "text", Supersede));
    let id = shards.take("/");
    shards.set.merge("/b").unwrap();
    let raise = RecoveryStep::Raise {
        incarnation: ClusterIncarnation(1),
        ids: None,
    };
    shards.set.recover(FIRST, raise);
    for at in ["/b/c", "/b"] {
        let dir = read::stat(&shards.set.state(FIRST), &path(at))
            .unwrap()
            .id();
        let mut found = occurrences(&shards.set.state(FIRST), &BTreeSet::from([dir])).unwrap();
        found.retain(|it| it.key[0] == keys::ENTRIES);
        let rows = vec![(found.remove(0).key, dir)];
        shards.set.recover(FIRST, RecoveryStep::Renumber(rows));
        let renumbered = read::stat(&shards.set.state(FIRST), &path(at)).unwrap();
        assert_ne!(renumbered.id(), dir);
        assert!(shards.set.may_stat_in_snapshot(&bob(), id, file));
        shards.set.op(chmod(at, 0o700));
        assert!(!shards.set.may_stat_in_snapshot(&bob(), id, file), "{at}");
        assert!(shards.set.may_stat_in_snapshot(&ann(), id, file));
        shards.set.op(chmod(at, 0o755));
    }
}

#[test]
fn a_new_shard_retains_a_file_that_was_renamed_into_it() {
    let mut shards = one_shard();
    shards.append(0..1);
    shards.take("/");
    shards.set.op(mkdir("/new"));
    shards.set.op(rename(FILE, "/new/f", Never));
    shards.set.op(rename("/a", "/new/a", Never));
    shards.set.split("/new").unwrap();
    shards.purge("/new/f");
    shards.purge("/new/a");
}

#[test]
fn the_check_finds_any_lost_record() {
    let mut shards = one_shard();
    shards.append(0..1);
    shards.set.op(put_object("/b/x", "text", Supersede));
    shards.take("/");
    shards.purge("/b");
    let whole = shards.set.exclusive_state(FIRST);
    for table in [
        keys::HISTORY,
        keys::RETAINED,
        keys::PAGES,
        keys::BLOBS,
        keys::SNAPSHOTS,
        keys::SNAPSHOTS_BY_AGE,
    ] {
        let rows: Vec<_> = whole.0.keys().filter(|key| key[0] == table).collect();
        assert!(!rows.is_empty(), "table {table}");
        for key in rows {
            let mut corrupt = whole.clone();
            corrupt.0.remove(key);
            assert!(
                !check::check(&corrupt).unwrap().problems.is_empty(),
                "{key:?}"
            );
        }
    }
}

#[test]
fn the_work_of_a_write_does_not_grow_with_the_number_of_snapshots() {
    let work = |snapshots: u64, prefix: &str| {
        let puts = |prefix: &str| -> Vec<_> {
            (0..100)
                .map(|nth| put(&format!("/{prefix}{nth}"), "text", Supersede))
                .collect()
        };
        let mut shard = keeping(0);
        let request = shard.request(puts("old"));
        shard.send(request);
        let request = shard.request(puts(prefix));
        let mut batch = WriteBatch::new(&shard.keyspace).unwrap();
        for id in 0..snapshots {
            insert_row(&mut batch, SnapshotId(id));
        }
        let before = batch.work();
        apply(&mut batch, &shard.proposal(vec![request], Vec::new())).unwrap();
        batch.work() - before
    };
    assert_eq!(work(1_000, "old"), work(1, "old"));
    assert!(work(1_000, "new") * 95 < work(0, "new") * 100);
}
