//! A holder answers a read from its cache only while that is certain to be current.

use super::fixture::{DELAY_MAX, IDS, Process, Setup, remove, rename};
use crate::harness::config::USER;
use crate::workload::cross_shard_rename::path;
use dfs_client::{AttrChanges, EntryInfo, PosixOptions, admin};
use dfs_core::error::Code;
use dfs_core::types::SnapshotOrigin;
use dfs_proto::UserChange;
use dfs_proto::delegation::RECALL_BACKOFF_MS;

const DIR: &str = "/top/d";
const FILE: &str = "/top/d/f";
const READS: &[&str] = &["stat", "list", "resolve"];

/// Uses the delegation so often that the holder will revalidate it, and waits for its return.
fn become_idle(holder: &Process) {
    (0..20).for_each(|_| assert!(holder.exists(DIR)));
    holder.wait_until(|| holder.stats().read_held == 0);
    holder.pass_ms(30);
}

#[test]
fn a_cut_off_holder_with_a_slow_clock_stops_before_its_lease_ends() {
    let (holder, other) = Setup::READER.delegated();
    holder.cluster().world.set_rate(holder.host, 820);
    holder.cut_off();
    other.change(remove(FILE));
    assert_eq!(holder.cached(FILE), None);
}

#[test]
fn a_suspension_counts_against_the_lease() {
    let (holder, other) = Setup::READER.delegated();
    let began = holder.now();
    holder.cluster().world.set_rate(holder.host, 0);
    other.change(remove(FILE));
    let suspended = holder.now() - began;
    holder
        .cluster()
        .client(holder.number)
        .add_suspension(suspended);
    assert_eq!(holder.cached(FILE), None);
}

#[test]
fn a_renewal_counts_from_its_request() {
    let (holder, other) = Setup::READER.delegated();
    let before = holder.requests(&["delegation"]);
    holder.wait_until(|| holder.requests(&["delegation"]) > before);
    holder.pass_ms(1);
    // The reply waits in the holder's socket.
    holder.freeze(true);
    holder.pass_ms(2_000);
    holder.cut_off();
    holder.freeze(false);
    other.change(remove(FILE));
    assert_eq!(holder.cached(FILE), None);
}

#[test]
fn a_frozen_reader_delays_a_writer_only_once() {
    let (holder, other) = Setup::READER.delegated();
    other.mkdir("/top/e");
    holder.freeze(true);
    let began = other.now();
    other.change(remove(FILE));
    assert!(other.now() - began < DELAY_MAX);
    holder.freeze(false);
    holder.pass_ms(1);
    assert!(!holder.exists(FILE));
    holder.pass_ms(1_000);
    assert!(!holder.try_acquire("/top/e"));
}

#[test]
fn a_holder_stops_using_a_delegation_before_it_returns_it() {
    let (holder, other) = Setup::READER.delegated();
    holder.move_away(100);
    let began = other.now();
    other.change(remove(FILE));
    assert!(other.now() - began < DELAY_MAX / 10);
    assert_eq!(holder.cached(FILE), None);
}

#[test]
fn a_reply_from_before_a_recall_is_not_cached_under_the_next_delegation() {
    let (holder, other) = Setup::READER.start();
    holder.acquire(DIR);
    let late = holder.begin(holder.look_up(FILE));
    other.change(remove(FILE));
    holder.pass_ms(RECALL_BACKOFF_MS + 1_000);
    holder.acquire(DIR);
    holder.run(late).unwrap();
    assert!(!holder.exists(FILE));
}

#[test]
fn a_reply_from_before_an_own_change_is_not_cached() {
    let (holder, _other) = Setup::READER.start();
    holder.acquire(DIR);
    let late = holder.begin(holder.look_up(FILE));
    holder.change(rename(FILE, "/top/d/g"));
    holder.run(late).unwrap();
    assert!(!holder.exists(FILE) && holder.exists("/top/d/g"));
}

#[test]
fn a_name_with_a_change_in_flight_is_not_answered_from_the_cache() {
    let (holder, other) = Setup::READER.delegated();
    let op = remove(FILE).posix(PosixOptions::default());
    let removal = holder.begin(holder.client.fs().change(op, IDS));
    assert!(!other.exists(FILE));
    assert_eq!(holder.cached(FILE), None);
    assert_eq!(holder.cached("/top/d/other"), Some(false));
    let page = holder.run(holder.client.fs().list_cached(&path(DIR), None, 9));
    assert_eq!(page.unwrap().unwrap().entries, []);
    holder.run(removal).unwrap();
    assert_eq!(holder.cached(FILE), Some(false));
}

#[test]
fn overlapping_changes_whose_replies_swap_are_not_applied_to_the_cache() {
    let (holder, _other) = Setup::READER.delegated();
    let op = remove(FILE).posix(PosixOptions::default());
    let removal = holder.begin(holder.client.fs().change(op, IDS));
    holder.create(FILE);
    holder.run(removal).unwrap();
    assert!(holder.exists(FILE));
}

#[test]
fn a_change_of_unknown_outcome_ends_the_delegation() {
    let (holder, other) = Setup::READER.delegated();
    let removal = holder.begin(holder.client.fs().change(remove(FILE), IDS));
    holder.run(async { drop(removal) });
    assert!(!other.exists(FILE) && !holder.exists(FILE));
    holder.acquire(DIR);
    assert!(!holder.exists(FILE));
}

#[test]
fn one_request_revalidates_a_tree_unless_it_has_changed() {
    let (holder, other) = Setup::READER.delegated();
    holder.read(FILE);
    become_idle(&holder);
    let reads = holder.requests(READS);
    assert_eq!(holder.read(FILE), FILE);
    assert_eq!((holder.requests(READS), holder.stats().grants), (reads, 2));
    become_idle(&holder);
    other.change(remove(FILE));
    assert!(!holder.exists(FILE));
    assert_eq!((holder.stats().grants, holder.stats().recalls), (3, 0));
}

#[test]
fn an_older_tree_that_is_renamed_into_place_is_not_revalidated() {
    let (holder, other) = Setup::READER.start();
    ["/old", "/old/d"]
        .into_iter()
        .for_each(|dir| other.mkdir(dir));
    other.create("/top/d/newer");
    holder.acquire(DIR);
    assert!(holder.exists(FILE));
    become_idle(&holder);
    other.change(rename("/top", "/away"));
    other.change(rename("/old", "/top"));
    assert!(!holder.exists(FILE));
    assert_eq!(holder.stats().grants, 2);
}

/// Caches a name that only a group may see, and takes the user out of that group between two steps.
fn leave_group(before: impl Fn(&Process), after: impl Fn(&Process)) {
    const SECRET: &str = "/top/d/staff/secret";
    let (holder, other) = Setup::READER.start();
    let api = other.client.admin();
    let set_groups = |groups: &[&str]| {
        let groups = groups.iter().map(ToString::to_string).collect();
        let change = UserChange {
            name: USER.to_owned(),
            groups,
            ..UserChange::default()
        };
        other.run(api.call(admin::SetUser(change))).unwrap();
        other.pass_ms(30);
    };
    let group = admin::AddGroup {
        name: "staff".to_owned(),
        gid: None,
    };
    let gid = other.run(api.call(group)).ok();
    set_groups(&[USER, "staff"]);
    other.mkdir("/top/d/staff");
    other.create(SECRET);
    other.set_attrs(
        "/top/d/staff",
        AttrChanges {
            gid,
            ..AttrChanges::mode(0o750)
        },
    );
    holder.acquire(DIR);
    assert!(holder.exists(SECRET));
    before(&holder);
    set_groups(&[USER]);
    after(&holder);
    assert_eq!(
        holder.run(holder.look_up(SECRET)).unwrap_err().code,
        Code::Denied
    );
}

#[test]
fn changed_groups_empty_the_cache_at_the_next_renewal() {
    leave_group(|_| (), |holder| holder.pass_ms(1_200));
}

#[test]
fn changed_groups_prevent_a_revalidation() {
    leave_group(become_idle, |_| ());
}

#[test]
fn a_wider_delegation_does_not_keep_what_former_groups_have_cached() {
    let widen = |holder: &Process| {
        holder.try_acquire("/top");
        holder.pass_ms(1_200);
    };
    leave_group(|_| (), widen);
}

#[test]
fn a_holder_that_renames_an_ancestor_returns_its_delegation() {
    let (holder, _other) = Setup {
        is_admin: true,
        ..Setup::READER
    }
    .delegated();
    holder.change(rename("/top", "/moved"));
    assert_eq!(holder.stats().read_held, 0);
    assert!(!holder.exists(FILE));
}

#[test]
fn a_split_above_recalls_a_reader_and_a_snapshot_does_not() {
    let (holder, other) = Setup::READER.delegated();
    other
        .run(
            other
                .client
                .snapshots()
                .create(&path("/"), None, SnapshotOrigin::Manual, IDS),
        )
        .unwrap();
    assert_eq!(holder.cached(FILE), Some(true));
    other
        .run(other.client.admin().call(admin::SplitShard(path("/top"))))
        .unwrap();
    other.change(remove(FILE));
    assert!(!holder.exists(FILE));
}

#[test]
fn a_directory_has_the_time_of_its_last_change_after_the_clock_has_gone_back() {
    let (holder, other) = Setup::READER.delegated();
    other.cluster().node(0).set_wall_skew(-2_000);
    holder.change(remove(FILE));
    let [cached, stored] = [holder, other].map(|it| {
        let info = it.run(it.client.fs().stat_without_ranges(&path(DIR)));
        info.unwrap().attrs().unwrap().mtime
    });
    assert_eq!(cached, stored);
}

#[test]
fn the_cached_totals_of_an_unreadable_directory_stay_withheld() {
    const SUB: &str = "/top/d/sub";
    let (holder, _other) = Setup::READER.delegated();
    holder.mkdir(SUB);
    holder.set_attrs(SUB, AttrChanges::mode(0o300));
    assert!(holder.exists(SUB));
    holder.mkdir("/top/d/sub/new");
    let info = holder.run(holder.client.fs().stat_without_ranges(&path(SUB)));
    assert!(matches!(info, Ok(EntryInfo::Dir(dir)) if dir.stats.dirs == 0));
}
