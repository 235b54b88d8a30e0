//! Quotas across shards, and what the model of one shard does not reach.

mod held;
mod history;

use crate::quotas::boundary::HOLD_MS;
use crate::quotas::{Survey, correction, review_history, survey};
use crate::read::UserView;
use crate::schema::command::MaintenanceTask;
use crate::schema::quotas::{QuotaTask, QuotaUpdate, index_key};
use crate::state::write_batch::usage::ENTRIES_READ_MAX;
use crate::testing::{
    admin, ann, bob, mkdir, path, put, remove, rename, set_attrs, set_quota, undelete, write,
};
use crate::tests::content_support::stage;
use crate::tests::shards::shard_set::{FIRST, ShardSet};
use dfs_core::error::{AccessReason, Reason};
use dfs_core::limits::FILE_BYTES_MAX;
use dfs_core::types::Replacement::{Exchange, Never};
use dfs_core::types::{GroupId, Inode, Precondition, Quota, QuotaHolder, QuotaId, Uid, Usage};
use dfs_proto::{AttrChanges, Body, Edit, Op, Removal};

const TOP: QuotaHolder = QuotaHolder::Dir { depth: 1 };

fn bytes(limit: u64) -> Quota {
    Quota {
        bytes: Some(limit),
        entries: None,
    }
}

fn entries(limit: u64) -> Quota {
    Quota {
        bytes: None,
        entries: Some(limit),
    }
}

/// Creates a file, or replaces all its content.
fn sized(at: &str, size: usize) -> Op {
    put(at, &"x".repeat(size), Precondition::Supersede)
}

/// Creates or resizes a sparse file.
fn file(at: &str, size: u64) -> Op {
    write(
        at,
        Body::Edit(vec![Edit::Truncate(size)]),
        Precondition::Supersede,
    )
}

fn chown(at: &str, owner: Uid) -> Op {
    set_attrs(
        at,
        AttrChanges {
            uid: Some(owner),
            ..AttrChanges::default()
        },
    )
}

impl ShardSet {
    /// Returns these directories, with a limit of 100 bytes for `/q` or for a user.
    fn with_quota(holder: QuotaHolder, dirs: &[&str]) -> ShardSet {
        let mut set = ShardSet::with(dirs, &[]);
        match holder {
            QuotaHolder::Dir { .. } => set.as_admin(set_quota("/q", bytes(100))),
            QuotaHolder::User(uid) => set.update_quota(FIRST, QuotaId::User(uid), bytes(100), 0),
        }
        set
    }

    fn as_admin(&mut self, op: Op) {
        self.client.user = admin();
        self.op(op);
        self.client.user = ann();
    }

    /// Returns whose quota rejects an operation, and its usage. Asserts that nothing has changed.
    #[track_caller]
    fn excess(&mut self, op: Op) -> (QuotaHolder, u64) {
        let before = self.describe("/", false);
        let reason = self.try_op(op).unwrap_err().reason;
        assert_eq!(self.describe("/", false), before);
        self.check();
        let Reason::QuotaExceeded(excess) = reason else {
            panic!("{reason:?}")
        };
        (excess.holder, excess.used)
    }

    /// Reviews the history of the first shard, as its leader does, until nothing is left to do.
    fn review(&mut self) {
        let has_user_quotas = self.quota_survey(FIRST).owner_counts.is_some();
        for _ in 0..2 {
            let tasks = review_history(&self.state(FIRST), has_user_quotas).unwrap();
            for task in tasks {
                self.run_task(FIRST, task);
            }
        }
        assert_eq!(
            review_history(&self.state(FIRST), has_user_quotas).unwrap(),
            []
        );
        self.check();
    }

    fn quota_survey(&self, shard: GroupId) -> Survey {
        survey(&self.state(shard)).unwrap()
    }

    fn update_quota(&mut self, shard: GroupId, id: QuotaId, limits: Quota, elsewhere: u64) {
        let update = QuotaUpdate {
            id,
            limits,
            elsewhere: Some(Usage::of_entry(elsewhere)),
        };
        self.run_task(
            shard,
            MaintenanceTask::Quotas(QuotaTask::Update(vec![update])),
        );
    }

    /// Returns a tree with a directory `/big` of ann that is too large to read in a request. Bob owns
    /// 60 bytes in it, and may own 100.
    fn with_large_tree() -> ShardSet {
        let mut set = ShardSet::with(&["/big"], &[]);
        set.update_quota(FIRST, QuotaId::User(bob().uid), bytes(100), 0);
        let files = (0..=ENTRIES_READ_MAX).map(|number| file(&format!("/big/{number}"), 60));
        let request = set.client.atomic(files.collect());
        set.send(FIRST, &request);
        set.as_admin(chown("/big/0", bob().uid));
        set
    }
}

#[test]
fn only_growth_is_rejected_while_the_usage_is_above_the_limit() {
    let mut set = ShardSet::with(&["/q/a"], &[]);
    set.op(file("/q/f", 100));
    let denied = set.try_op(set_quota("/q", bytes(10)));
    assert_eq!(denied, Err(Reason::OnlyAdminSetsQuota.into()));
    set.as_admin(set_quota("/q", bytes(10)));
    assert_eq!(set.excess(file("/q/f", 101)), (TOP, 100));
    set.op(file("/q/f", 90));
    set.op(mkdir("/q/b"));
    set.op(rename("/q/f", "/q/a/f", Never));
    set.op(remove("/q/a", Removal::Tree));
    assert_eq!(set.excess(undelete("/q/a")), (TOP, 0));
}

#[test]
fn sparse_files_cannot_wrap_a_usage() {
    let mut set = ShardSet::with(&["/q", "/huge"], &[]);
    set.as_admin(set_quota("/q", bytes(10)));
    for (name, size) in [("a", FILE_BYTES_MAX), ("b", FILE_BYTES_MAX), ("c", 3)] {
        set.op(file(&format!("/huge/{name}"), size));
    }
    assert_eq!(set.excess(rename("/huge", "/q/huge", Never)), (TOP, 0));
    set.as_admin(set_quota("/huge", bytes(10)));
    assert_eq!(set.excess(file("/huge/d", 1)), (TOP, u64::MAX));
    set.op(remove("/huge/a", Removal::File));
}

#[test]
fn an_announced_size_fails_before_any_content() {
    let mut set = ShardSet::with(&["/q"], &[]);
    set.op(file("/q/f", 80));
    set.as_admin(set_quota("/q", bytes(100)));
    let upload = set.start_upload("/q/f");
    set.op_in(FIRST, stage(&upload, 100, Vec::new())).unwrap();
    let rejected = set.op_in(FIRST, stage(&upload, 101, Vec::new()));
    assert!(matches!(
        rejected.unwrap_err().reason,
        Reason::QuotaExceeded(_)
    ));
}

#[test]
fn a_split_and_a_merge_keep_the_totals_on_both_sides() {
    for holder in [TOP, QuotaHolder::User(ann().uid)] {
        let mut set = ShardSet::with_quota(holder, &["/q/a/inner", "/q/b"]);
        set.as_admin(set_quota("/q/a/inner", bytes(1_000)));
        for (at, size) in [("/q/f", 10), ("/q/a/f", 30), ("/q/b/f", 50)] {
            set.op(file(at, size));
        }
        let assert_totals = |set: &mut ShardSet| {
            for at in ["/q/new", "/q/a/new", "/q/b/new"] {
                assert_eq!(set.excess(file(at, 11)), (holder, 90), "{at}");
            }
        };
        for at in ["/q/a", "/q", "/q/b"] {
            set.split(at).unwrap();
            assert_totals(&mut set);
        }
        for at in ["/q/a", "/q/b"] {
            let child = set.at(at);
            assert!(!set.quota_survey(child).usage.is_empty());
            set.merge(at).unwrap();
            assert_totals(&mut set);
            assert!(
                set.quota_survey(child).usage.is_empty(),
                "a merged shard has usage"
            );
        }
    }
}

#[test]
fn a_range_split_keeps_the_totals_on_both_sides() {
    for holder in [TOP, QuotaHolder::User(ann().uid)] {
        let mut set = ShardSet::with_quota(holder, &["/q/m"]);
        set.as_admin(set_quota("/q/m", bytes(1_000)));
        for (at, size) in [("/q/a", 10), ("/q/m/f", 30), ("/q/x", 50)] {
            set.op(file(at, size));
        }
        for boundary in ["/q/g", "/q/t"] {
            set.split_range(boundary).unwrap();
            for at in ["/q/b", "/q/m/new", "/q/y"] {
                assert_eq!(set.excess(file(at, 11)), (holder, 90), "{at}");
            }
        }
        set.op(rename("/q/x", "/q/b", Never));
        set.check();
    }
}

#[test]
fn a_cross_shard_rename_keeps_the_totals_on_both_sides() {
    for holder in [TOP, QuotaHolder::User(ann().uid)] {
        let mut set = ShardSet::with_quota(holder, &["/q/a"]);
        set.op(file("/q/f", 90));
        set.split("/q/a").unwrap();
        set.op(rename("/q/f", "/q/a/f", Never));
        for at in ["/q/new", "/q/a/new"] {
            assert_eq!(set.excess(file(at, 11)), (holder, 90), "{at}");
        }
    }
}

#[test]
fn totals_from_before_a_split_do_not_undo_its_adjustment() {
    let mut set = ShardSet::with(&["/q/a"], &[]);
    set.as_admin(set_quota("/q", bytes(100)));
    set.op(file("/q/a/f", 100));
    set.split("/q/a").unwrap();
    let id = set.quota_survey(FIRST).dirs[0].id;
    set.update_quota(FIRST, id, Quota::default(), 0);
    assert_eq!(set.excess(file("/q/f", 1)), (TOP, 100));
    set.client.time += HOLD_MS;
    set.update_quota(FIRST, id, Quota::default(), 40);
    assert_eq!(set.excess(file("/q/f", 61)), (TOP, 40));
    // Without a shard below it, the quota is exact again at once.
    set.op(remove("/q/a", Removal::Tree));
    set.op(file("/q/f", 100));
}

#[test]
fn a_cross_shard_rename_is_checked_only_against_the_quotas_that_it_enters() {
    let mut set = ShardSet::with(&[], &["/q/a", "/q/b"]);
    for (at, size) in [("/q/a/f", 50), ("/large", 60)] {
        set.op(file(at, size));
    }
    set.as_admin(set_quota("/q", bytes(10)));
    set.update_quota(set.at("/q/b"), QuotaId::User(ann().uid), bytes(10), 0);
    set.op(rename("/q/a/f", "/q/b/f", Never));
    assert_eq!(set.excess(rename("/large", "/q/b/g", Never)), (TOP, 50));
    assert_eq!(set.excess(rename("/large", "/q/b/f", Exchange)), (TOP, 50));
    assert_eq!(set.excess(rename("/q/b/f", "/large", Exchange)), (TOP, 50));
}

#[test]
fn a_prepared_write_commits_although_the_quota_has_filled_since() {
    let mut set = ShardSet::with(&[], &["/q"]);
    set.as_admin(set_quota("/q", bytes(100)));
    let pending = set
        .prepare(vec![mkdir("/d"), file("/q/f", 100)], true)
        .unwrap();
    set.op(file("/q/g", 100));
    assert!(set.complete(&pending).iter().all(Result::is_ok));
    assert_eq!(set.excess(file("/q/h", 1)), (TOP, 200));
}

#[test]
fn a_count_corrects_an_estimate_once_whatever_happens_meanwhile() {
    let mut set = ShardSet::with_large_tree();
    let bobs = |set: &ShardSet| {
        set.quota_survey(FIRST).rows[&QuotaId::User(bob().uid)]
            .local
            .bytes
    };
    let count = |set: &ShardSet| {
        correction(&set.state(FIRST))
            .unwrap()
            .map(MaintenanceTask::Quotas)
    };
    set.op(rename("/big", "/moved", Never));
    assert_eq!(count(&set), None);
    set.op(remove("/moved", Removal::Tree));
    assert_eq!(bobs(&set), 60);
    let first = count(&set).unwrap();
    set.op(undelete("/moved"));
    set.op(file("/f", 7));
    set.as_admin(chown("/f", bob().uid));
    for _ in 0..2 {
        set.run_task(FIRST, first.clone());
        assert_eq!(bobs(&set), 7);
    }
    set.run_task(FIRST, count(&set).unwrap());
    assert_eq!((bobs(&set), count(&set)), (67, None));
    set.check();
}

#[test]
fn the_count_after_a_large_split_keeps_the_totals() {
    let mut set = ShardSet::with_large_tree();
    let child = set.split("/big").unwrap();
    set.check();
    for (shard, local) in [(FIRST, 0), (child, 60)] {
        let task = correction(&set.state(shard)).unwrap().unwrap();
        set.run_task(shard, MaintenanceTask::Quotas(task));
        let row = set.quota_survey(shard).rows[&QuotaId::User(bob().uid)];
        assert_eq!((row.local.bytes, row.elsewhere.bytes), (local, 60 - local));
    }
    set.check();
}

#[test]
fn a_listing_has_pages_and_leaves_out_private_and_removed_directories() {
    let mut set = ShardSet::new();
    for dir in (0..300).map(|number| format!("/{number}")) {
        set.op(mkdir(&dir));
        set.as_admin(set_quota(&dir, bytes(1)));
    }
    set.as_admin(remove("/0", Removal::Tree));
    set.op(set_attrs("/1", AttrChanges::mode(0o711)));
    set.as_admin(rename("/2", "/1/secret", Never));
    for (user, count) in [(ann(), 299), (bob(), 297)] {
        let view = UserView::new(set.exclusive_state(FIRST), &user);
        let (first, next) = view.quotas_below(&path("/"), None).unwrap();
        let (second, end) = view.quotas_below(&path("/"), next).unwrap();
        assert_eq!((first.len() + second.len(), end), (count, None));
    }
}

#[test]
fn fsck_finds_a_wrong_counter_and_a_wrong_index() {
    let mut set = ShardSet::with(&["/q"], &[]);
    set.run_task(FIRST, MaintenanceTask::Quotas(QuotaTask::CountOwners));
    set.edit(FIRST, |batch| {
        batch
            .count_for_owner(ann().uid, -Usage::of_entry(5))
            .unwrap();
        batch.put(index_key(Inode(99)), Default::default());
    });
    assert_eq!(
        crate::check::check(&set.state(FIRST)).unwrap().problems,
        [
            "the directories with quotas and their index do not agree",
            "the usage of uid 1000 lacks 5 bytes and 1 entries"
        ]
    );
}

#[test]
fn no_user_takes_its_path_from_a_quota_in_a_child_shard() {
    for shards in [&["/t/d"][..], &["/t/d/e"], &["/t", "/t/d"]] {
        for op in [rename("/t", "/x", Never), remove("/t", Removal::Tree)] {
            let mut set = ShardSet::with(&["/t/d/e"], shards);
            set.client.user = admin();
            set.op(set_quota("/t/d/e", bytes(1)));
            set.client.user = ann();
            let pending = set.prepare(vec![op], true);
            let result = pending.and_then(|pending| set.complete(&pending).remove(0));
            assert_eq!(
                result,
                Err(Reason::Access(AccessReason::SetByAdmin).into()),
                "{shards:?}"
            );
        }
    }
}
