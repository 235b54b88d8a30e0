//! Creating, replacing and removing replicas at the request of other nodes.

use crate::replica::lifecycle::new_shard::SplitReplicaWorker;
use crate::tests::{TestProcess, run};
use dfs_core::error::{Code, Result};
use dfs_core::types::{GroupId, Inode, LogIndex, NodeId, ReplicaId};
use dfs_env::sim::{Fault, FaultError, OpKind, SimDisk};
use dfs_env::worker::Runner;
use dfs_proto::{GroupLocation, LocationCursor, LocationDelta, NodeInfo, PeerRequest};
use dfs_shard::schema::keys;
use std::collections::BTreeSet;
use std::time::Duration;

const GROUP: GroupId = GroupId::FIRST;
const NEW: ReplicaId = ReplicaId(900);
const PEER: NodeId = NodeId(2);

async fn create(process: &TestProcess, replaces: Option<ReplicaId>, term: u64) -> Result<()> {
    let call = PeerRequest::CreateReplica {
        group: GROUP,
        replica: NEW,
        replaces,
        term,
    };
    process.node.handle_peer_request(PEER, call).await.map(drop)
}

#[test]
fn only_a_current_leader_replaces_a_replica_and_only_the_named_one() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(41)).await.unwrap();
        let status = process.shard().raft.status();
        let here = status.replica;
        // No other node confirms that the replica is not a member.
        for other in [None, Some(ReplicaId(here.0 + 1))] {
            let rejected = create(&process, other, status.term).await.unwrap_err();
            assert_eq!(rejected.code, Code::Unavailable, "{rejected}");
        }
        // A deposed leader names the right replica, but a later leader may rely on it.
        let rejected = create(&process, Some(here), status.term - 1)
            .await
            .unwrap_err();
        assert_eq!(rejected.code, Code::Conflict, "{rejected}");
        assert_eq!(process.node.replicas.local_replica_id(GROUP), Some(here));
        create(&process, Some(here), status.term).await.unwrap();
        assert_eq!(process.node.replicas.local_replica_id(GROUP), Some(NEW));
        process.stop();
    });
}

/// The replica is already in the store, so it would never be created again, and its group waits for
/// it.
#[test]
fn a_replica_starts_after_saving_the_replica_list_ran_out_of_space() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(47)).await.unwrap();
        let starter = Runner::default().run::<SplitReplicaWorker>(&process.node.replicas);
        process.node.env.spawn.spawn("replica starter", starter);
        process.handles.disk.add_fault(Fault {
            error: FaultError::NoSpace,
            ..Fault::once(OpKind::Create, "/replicas")
        });
        let groups = &process.node.replicas;
        let group = GroupId(77);
        let rejected = groups.create(group, NEW, None).await.unwrap_err();
        assert_eq!(rejected.code, Code::NoSpace, "{rejected}");
        assert_eq!(groups.local_replica_id(group), Some(NEW));
        for _ in 0..100 {
            if groups.running(group).is_some() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        assert!(groups.running(group).is_some());
        process.stop();
    });
}

#[test]
fn the_state_at_a_marker_is_hashed_after_later_entries_but_not_for_ever() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(48)).await.unwrap();
        let shard = process.shard();
        let replica = shard.raft.status().replica;
        let hash_at = |index| (process.node.repair).hash_state(GROUP, replica, index);
        let last = || LogIndex(shard.raft.status().applied);
        // The entry changes the shard's time.
        let change_after = async |seconds| {
            tokio::time::sleep(Duration::from_secs(seconds)).await;
            shard.proposer.barrier().await.unwrap();
        };
        let unmarked = last();
        let before = hash_at(unmarked).await.unwrap();
        let marker = shard.raft.propose_hash_marker().await.unwrap();
        change_after(1).await;
        assert_eq!(hash_at(marker).await.unwrap(), before);
        assert_ne!(hash_at(marker.next()).await.unwrap(), before);
        assert_eq!(hash_at(unmarked).await.unwrap_err().code, Code::Busy);
        let marker = shard.raft.propose_hash_marker().await.unwrap();
        change_after(60).await;
        assert_eq!(hash_at(marker).await.unwrap_err().code, Code::Busy);
        process.stop();
    });
}

/// The message of a leader may arrive after the replica was rebuilt.
#[test]
fn a_verdict_on_an_earlier_replica_does_not_stop_its_successor() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(50)).await.unwrap();
        let replica = process.shard().raft.status().replica;
        let node = &process.node;
        for (named, runs_on) in [(NEW, true), (replica, false)] {
            let verdict = PeerRequest::StopDiverged {
                group: GROUP,
                replica: named,
                index: LogIndex(1),
            };
            node.handle_peer_request(PEER, verdict).await.unwrap();
            assert_eq!(node.replicas.running(GROUP).is_some(), runs_on);
            assert_eq!(node.repair.recently_diverged().is_none(), runs_on);
        }
        process.stop();
    });
}

#[test]
fn a_node_flushes_before_a_split_unless_it_has_little_to_flush_or_little_space() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(51)).await.unwrap();
        let node = &process.node;
        let store = node.storage.meta_store();
        let flushes_with = async |bytes, is_low_on_space| {
            let (record, _) = store.replica(GROUP).unwrap();
            let key = keys::rows_of(keys::PINS, Inode(999));
            let rows = vec![(key, Some(vec![7; bytes].into()))];
            (store.publish((GROUP, record.replica), record.applied, rows)).unwrap();
            node.storage.set_low_on_space(is_low_on_space);
            let flushed = node.handle_peer_request(PEER, PeerRequest::Flush).await;
            flushed.unwrap();
            !store.has_unflushed()
        };
        assert!(!flushes_with(1_000, false).await);
        assert!(!flushes_with(2 << 20, true).await);
        assert!(flushes_with(1_000, false).await);
        process.stop();
    });
}

/// The removal of a divided directory's shard leaves its layout in the parent's keyspace.
#[test]
fn a_row_that_nothing_leads_to_does_not_count_in_the_hash() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(49)).await.unwrap();
        let store = process.node.storage.meta_store();
        let (record, _) = store.replica(GROUP).unwrap();
        let index = record.applied.position.index;
        let hash_with = async |table| {
            let row = (keys::rows_of(table, Inode(999)), Some("row".into()));
            let applied = record.applied.clone();
            (store.publish((GROUP, record.replica), applied, vec![row])).unwrap();
            let repair = &process.node.repair;
            repair
                .hash_state(GROUP, record.replica, index)
                .await
                .unwrap()
        };
        let before = hash_with(keys::PINS).await;
        assert_eq!(hash_with(keys::LAYOUTS).await, before);
        assert_ne!(hash_with(keys::LOCKS).await, before);
        process.stop();
    });
}

/// Another replica may need them, even if they are flushed here.
#[test]
fn the_newest_entries_stay_in_the_log() {
    run(async {
        let mut disk = SimDisk::new(43);
        let process = TestProcess::start(&disk).await.unwrap();
        let held = process.root().raft.log_entries();
        assert!(held > 0);
        process.stop();
        // Each start opens a new log segment.
        for start in 2..8 {
            disk = disk.kill();
            let process = TestProcess::start(&disk).await.unwrap();
            process.node.replicas.flush_and_compact().await.unwrap();
            let now = process.root().raft.log_entries();
            assert!(now > 0, "start {start}");
            assert!(start > 3 || now > held, "start {start}: {now} of {held}");
            // Purged entries free their segment slightly later.
            for _ in 0..500 {
                if process.node.storage.wal().segments().len() <= 4 {
                    break;
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
                process.node.replicas.flush_and_compact().await.unwrap();
            }
            let segments = process.node.storage.wal().segments().len();
            assert!(segments <= 4, "start {start}: {segments}");
            process.stop();
        }
    });
}

#[test]
fn a_node_reports_a_member_replica_that_it_no_longer_has() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(42)).await.unwrap();
        let status = process.shard().raft.status();
        let here = status.replica;
        let broken = async || {
            let heartbeat = process.node.status.build_heartbeat().await;
            let broken = heartbeat.replicas.into_iter().filter(|one| one.broken);
            broken
                .map(|one| (one.group, one.replica))
                .collect::<Vec<_>>()
        };
        let location = GroupLocation {
            group: GROUP,
            prefix: "/".into(),
            leader: Some(PEER),
            term: status.term,
            voters: vec![(here, NodeId(1)), (ReplicaId(899), PEER)],
            stable_voter_ids: vec![here, ReplicaId(899)],
            learners: Vec::new(),
            broken: Vec::new(),
            applied: LogIndex(1),
            entries: 0,
            bytes: 0,
            deletions: 0,
            rate: 0,
        };
        let now = process.node.env.clock.now();
        let views = &process.node.cluster.views();
        let cursor = views.current().groups.cursor();
        let delta = LocationDelta {
            cursor,
            changed: vec![location],
            ..LocationDelta::default()
        };
        views.apply_heartbeat_response(now, vec![PEER], Vec::new(), cursor, delta);
        assert_eq!(broken().await, [], "the node still has the replica");
        create(&process, Some(here), status.term).await.unwrap();
        assert_eq!(broken().await, [(GROUP, here)]);
        process.stop();
    });
}

/// Installs a cluster view with three more online nodes.
async fn add_online_nodes(process: &TestProcess) {
    let views = &process.node.cluster.views();
    let mut cluster = (*views.current().cluster).clone();
    cluster.version += 1;
    let others = [2, 3, 4].map(NodeId);
    let first = cluster.nodes[0].clone();
    cluster.nodes.extend(others.map(|node| NodeInfo {
        node,
        address: format!("127.0.0.1:{node}"),
        ..first.clone()
    }));
    process.node.cluster.install_view(cluster).await.unwrap();
    let now = process.node.env.clock.now();
    let cursor = LocationCursor::default();
    let delta = LocationDelta::default();
    views.apply_heartbeat_response(now, others.to_vec(), Vec::new(), cursor, delta);
}

/// Otherwise each move would discard the learner that the other one had created.
#[test]
fn the_newest_of_two_shard_move_commands_wins() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(49)).await.unwrap();
        add_online_nodes(&process).await;
        let relocate = |node, first| {
            let to = BTreeSet::from([NodeId(node)]);
            process.node.placement.relocate_as_leader(GROUP, &to, first)
        };
        let assert_conflict = |node| {
            let rejected = relocate(node, false).unwrap_err();
            assert_eq!(rejected.code, Code::Conflict, "{rejected}");
        };
        assert!(!relocate(2, false).unwrap(), "a move by the balancer");
        assert!(!relocate(3, true).unwrap(), "an operator's command");
        assert_conflict(2);
        assert!(!relocate(3, false).unwrap());
        assert!(!relocate(4, true).unwrap(), "a second command");
        assert_conflict(3);
        // A request that is already satisfied does not cancel another.
        assert!(relocate(1, false).unwrap());
        assert_conflict(3);
        assert!(!relocate(4, false).unwrap());
        // The command was abandoned.
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(!relocate(2, false).unwrap());
        process.stop();
    });
}

#[test]
fn a_move_may_name_a_node_that_keeps_its_replica() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(47)).await.unwrap();
        add_online_nodes(&process).await;
        let relocate = |nodes: &[u64]| {
            let to = nodes.iter().copied().map(NodeId).collect();
            process.node.placement.relocate_as_leader(GROUP, &to, true)
        };
        assert_eq!(relocate(&[1]).unwrap_err().code, Code::Exists);
        assert!(!relocate(&[1, 2]).unwrap(), "the move is in progress");
        process.stop();
    });
}

#[test]
fn relocating_to_a_node_without_space_is_rejected() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(48)).await.unwrap();
        add_online_nodes(&process).await;
        let relocate =
            || (process.node.placement).relocate_as_leader(GROUP, &BTreeSet::from([PEER]), false);
        assert!(!relocate().unwrap(), "the move is in progress");
        process.node.placement.exclude_node_for_group(GROUP, PEER);
        assert_eq!(relocate().unwrap_err().code, Code::NoSpace);
        process.stop();
    });
}

/// The next leader numbers its changes too, and nodes would confuse the two sequences.
#[test]
fn location_deltas_are_served_only_in_the_current_term() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(44)).await.unwrap();
        let root = process.root();
        let delta_in = |term| {
            process
                .node
                .cluster
                .location_delta(&root, term, LocationCursor::default())
        };
        let term = root.raft.term();
        assert_eq!(delta_in(term).unwrap().cursor.term, term);
        assert_eq!(delta_in(term - 1).unwrap_err().code, Code::Redirect);
        assert_eq!(delta_in(term).unwrap().cursor.term, term);
        process.stop();
    });
}
