//! Queued changes reach the cluster in order, or their holder reports them.

use super::fixture::{CLIENT_TIMEOUT, DELAY_MAX, IDS, Process, Setup, create, rename};
use super::replay::lost_files;
use crate::harness::config::USER;
use crate::harness::host::CrashKind;
use crate::scenarios::fixture::{NODES, leader};
use crate::workload::cross_shard_rename::path;
use crate::workload::delegations::calls;
use dfs_client::{Body, admin};
use dfs_core::error::Code;
use dfs_core::limits::BATCH_ITEMS_MAX;
use dfs_core::types::{Name, Precondition, ReadLevel, SnapshotOrigin, Special};

const FILE: &str = "/top/d/f";
const A: &str = "/top/d/a";
const B: &str = "/top/d/b";
const REPLICATED: Setup = Setup {
    nodes: NODES,
    ..Setup::WRITER
};

/// Returns a holder whose queue has the creation of `A`, and which is too far away to commit it
/// before the other client's next request.
fn with_queue(setup: Setup) -> (Process, Process) {
    let (holder, other) = setup.delegated();
    holder.move_away(100);
    holder.queue(create(A));
    (holder, other)
}

#[test]
fn a_follower_read_of_another_client_sees_a_queued_change() {
    let (holder, other) = with_queue(REPLICATED);
    assert!(!other.is_committed(A));
    other
        .run(other.client.fs().stat(&path(A), ReadLevel::Follower))
        .unwrap();
    holder.flush().unwrap();
}

#[test]
fn times_keep_advancing_after_a_reply_that_was_faster_than_the_grant() {
    let (holder, _) = Setup::WRITER.start();
    holder.move_away(100);
    holder.run(calls::ask_to_write(&holder.client, "/top/d"));
    holder.wait_until(|| holder.stats().write_held == 1);
    holder.move_away(0);
    // This is never queued, so it gets the time of the leader.
    holder.change(calls::write(
        path(A),
        Precondition::Absent,
        Body::Special(Special::Fifo),
    ));
    holder.pass_ms(10);
    holder.create(B);
    assert_eq!(holder.stats().queued_changes, 1);
    let ctime = |file: &str| {
        let entry = holder.run(holder.client.fs().stat_without_ranges(&path(file)));
        entry.unwrap().attrs().unwrap().ctime
    };
    assert!(ctime(B) >= ctime(A).plus_ms(10));
}

#[test]
fn a_queued_create_is_exclusive() {
    let (holder, other) = with_queue(Setup::WRITER);
    let second = other.run(calls::change(&other.client, create(A)));
    assert_eq!(second.unwrap_err().code, Code::Exists);
    holder.flush().unwrap();
}

#[test]
fn a_recall_commits_a_full_queue() {
    let (holder, other) = Setup::WRITER.delegated();
    // The recall then arrives before the second batch is sent.
    holder.move_away(20);
    let files = Vec::from_iter((0..2 * BATCH_ITEMS_MAX).map(|number| format!("/top/d/{number}")));
    files.iter().for_each(|file| holder.queue(create(file)));
    assert!(
        holder
            .poll(calls::change(&holder.client, create(A)))
            .is_none()
    );
    assert!(other.exists(files.last().unwrap()));
    holder.flush().unwrap();
}

#[test]
fn a_snapshot_above_has_the_queued_changes() {
    let (_holder, other) = with_queue(Setup::WRITER);
    let name = Name::parse("s").unwrap();
    other
        .run(
            other
                .client
                .snapshots()
                .create(&path("/"), Some(&name), SnapshotOrigin::Manual, IDS),
        )
        .unwrap();
    assert_eq!(other.read("/.snap/s/top/d/a"), A);
}

#[test]
fn a_split_above_waits_for_the_queue() {
    let (holder, other) = with_queue(Setup::WRITER);
    other
        .run(other.client.admin().call(admin::SplitShard(path("/top"))))
        .unwrap();
    assert_eq!(other.read(A), A);
    holder.create(B);
}

#[test]
fn a_change_is_not_queued_behind_those_of_another_shard() {
    let (holder, other) = Setup::WRITER.start();
    holder.mkdir("/top/e");
    let split = admin::SplitShard(path("/top/e"));
    other.run(other.client.admin().call(split)).unwrap();
    for dir in ["/top/d", "/top/e"].repeat(3) {
        holder.run(calls::ask_to_write(&holder.client, dir));
        holder.pass_ms(30);
    }
    assert_eq!(holder.stats().write_held, 2);
    holder.flush().unwrap();
    holder.move_away(100);
    holder.queue(create(A));
    holder.create("/top/e/f");
    assert!(other.is_committed(A));
}

#[test]
fn a_rename_above_waits_for_the_queue() {
    let (holder, other) = with_queue(Setup::WRITER);
    other.change(rename("/top", "/moved"));
    assert_eq!(other.read("/moved/d/a"), A);
    assert!(!holder.exists(A));
}

#[test]
fn a_change_that_is_not_queued_follows_the_queue() {
    let (holder, other) = Setup::WRITER.delegated();
    holder.queue(create(A));
    holder.create("/top/done");
    assert!(other.is_committed(A));
}

#[test]
fn an_own_read_that_is_not_cached_follows_the_queue() {
    let (holder, _other) = Setup::WRITER.delegated();
    holder.queue(create(A));
    holder
        .run(holder.client.fs().stat(&path(A), ReadLevel::Linearizable))
        .unwrap();
    holder.queue(rename(FILE, B));
    assert_eq!(holder.read(B), FILE);
    assert_eq!(holder.stats().recalls, 0);
}

#[test]
fn a_killed_holder_leaves_all_that_it_has_flushed() {
    let (holder, other) = with_queue(Setup::WRITER);
    holder.flush().unwrap();
    holder.queue(create(B));
    holder.kill();
    let began = other.now();
    assert!(other.exists(A) && !other.exists(B));
    assert!(other.now() - began < DELAY_MAX);
}

#[test]
fn closing_commits_the_queue_and_returns_the_delegation() {
    let (holder, other) = with_queue(Setup::WRITER);
    holder.run(holder.client.delegations().close(std::future::pending()));
    assert_eq!(holder.stats().lost_changes, 0);
    holder.kill();
    let began = other.now();
    assert!(other.exists(A));
    assert!(other.now() - began < DELAY_MAX / 10);
}

#[test]
fn a_cut_off_holder_loses_nothing_if_no_one_needs_its_tree() {
    let (holder, other) = with_queue(Setup::WRITER);
    holder.cut_off();
    assert_eq!(holder.flush().unwrap_err().code, Code::Unavailable);
    holder.reconnect();
    holder.flush().unwrap();
    assert_eq!(other.read(A), A);
}

/// Stops nodes for longer than a lease and a request last, while another client wants the tree.
fn survive_outage(stopped: usize) {
    let (holder, other) = REPLICATED.delegated();
    let down = Some(CLIENT_TIMEOUT * 5 / 2);
    (0..stopped).for_each(|node| other.cluster().stop_node(node, CrashKind::PowerCut, down));
    holder.queue(create(A));
    holder.pass_ms(100);
    holder.queue(rename(A, B));
    other.wait_until(|| other.run(other.look_up(B)).is_ok());
    holder.flush().unwrap();
    assert_eq!(other.read(B), A);
}

#[test]
fn a_queue_survives_an_outage_of_all_nodes() {
    survive_outage(NODES);
}

#[test]
fn a_queue_survives_a_lost_quorum() {
    survive_outage(NODES - 1);
}

#[test]
fn a_batch_whose_reply_dies_with_the_leader_is_applied_once() {
    let (holder, other) = REPLICATED.delegated();
    let read = holder.run(calls::read(
        &holder.client,
        &path(FILE),
        ReadLevel::Linearizable,
    ));
    holder.move_away(100);
    holder.queue(calls::append(
        path(FILE),
        Precondition::Is(read.unwrap().0.attrs.id),
        "!".into(),
    ));
    holder.pass_ms(200);
    holder.cut_off();
    let node = leader(&other.cluster()).unwrap();
    other.cluster().stop_node(node, CrashKind::Killed, None);
    holder.pass_ms(200);
    holder.reconnect();
    holder.flush().unwrap();
    assert_eq!(other.read(FILE), "/top/d/f!");
}

#[test]
fn a_removed_user_loses_the_queue() {
    let (holder, other) = with_queue(Setup::WRITER);
    holder.freeze(true);
    other
        .run(
            other
                .client
                .admin()
                .call(admin::RemoveUser(USER.to_owned())),
        )
        .unwrap();
    holder.freeze(false);
    assert_eq!(lost_files(&holder), [(A.into(), A.into())]);
    assert_eq!(holder.cached(A), None);
    assert!(!other.exists(A));
}
