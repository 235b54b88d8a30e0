//! Tests the impact calculation on described clusters.

use crate::cluster::redundancies::test_state_tolerating;
use crate::cluster::topology::domains::test_nodes;
use crate::cluster::topology::exposure::sample_chunks;
use crate::cluster::view::{ClusterState, test_state, test_state_with};
use crate::placement::impact::survey::{Survey, TopologyChange};
use crate::placement::impact::{moves, risk};
use dfs_core::error::Error;
use dfs_core::types::{Extensions, GroupId, LogIndex, NodeId, Redundancy, ReplicaId, WallTime};
use dfs_proto::{
    GroupLocation, MachineFacts, Moves, NodeChange, NodeFacts, NodeHeartbeat, NodeSelection, Reach,
    RepairInfo, ReplicaReport, Risk, StoredChunks, WeakPolicies,
};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const STORED_BYTES: u64 = 1_000_000;

fn replica(group: GroupId, node: NodeId) -> ReplicaReport {
    ReplicaReport {
        group,
        replica: ReplicaId(node.0),
        term: 1,
        applied: LogIndex(9),
        is_leader: node == NodeId(1),
        voters: Vec::new(),
        stable_voter_ids: Vec::new(),
        learners: Vec::new(),
        broken: false,
        entries: 0,
        bytes: 0,
        deletions: 0,
        rate: 0,
    }
}

fn heartbeat(node: NodeId) -> NodeHeartbeat {
    NodeHeartbeat {
        disk_total: 1 << 40,
        disk_available: 1 << 39,
        chunks: 1_000,
        chunk_bytes: STORED_BYTES,
        stored_chunks: StoredChunks::only_default(1_000, STORED_BYTES),
        replicas: GroupId::BUILTIN.map(|group| replica(group, node)).into(),
        repair: Some(RepairInfo {
            node,
            wanted: 1_000,
            missing: 0,
            misplaced: 0,
            lost: 0,
            excess: 0,
            copied: 0,
            copied_bytes: 0,
            missing_bytes: None,
            bytes_per_second: None,
            counted_ms_ago: Some(1),
            running: false,
        }),
        ..NodeHeartbeat::default()
    }
}

/// Returns a healthy cluster with a node in each of these zones. The first nodes are the voters.
fn healthy(zones: &str) -> Survey {
    healthy_with(test_state(test_nodes(zones), &[]))
}

fn healthy_with(view: Arc<ClusterState>) -> Survey {
    let ids = 1..=view.tolerance.voters() as u64;
    let location = |group| GroupLocation {
        group,
        prefix: "/".into(),
        leader: Some(NodeId(1)),
        term: 1,
        voters: ids.clone().map(|id| (ReplicaId(id), NodeId(id))).collect(),
        stable_voter_ids: ids.clone().map(ReplicaId).collect(),
        learners: Vec::new(),
        broken: Vec::new(),
        applied: LogIndex(9),
        entries: 0,
        bytes: 0,
        deletions: 0,
        rate: 0,
    };
    let live = view.members().map(|it| (it.node, heartbeat(it.node)));
    Survey {
        locations: GroupId::BUILTIN.map(location).into(),
        heard: Vec::new(),
        live: live.collect(),
        facts: BTreeMap::new(),
        offline_after: Duration::from_secs(30),
        view,
    }
}

fn without(survey: &Survey, nodes: &[u64]) -> Risk {
    let absent: Vec<NodeId> = nodes.iter().copied().map(NodeId).collect();
    risk::assess(survey, &survey.acting_ring().unwrap(), &absent)
}

fn moves_of(survey: &Survey, request: &NodeChange) -> Moves {
    let change = TopologyChange::new(&survey.view, request).unwrap();
    moves::estimate(survey, &survey.acting_ring().unwrap(), &change).unwrap()
}

fn says(risk: &Risk, words: &str) -> bool {
    risk.reasons.iter().any(|reason| reason.contains(words))
}

#[test]
fn one_of_three_nodes_and_two_of_five_can_stop_but_no_more() {
    let three = healthy("a b c");
    assert_eq!(without(&three, &[]).failures_tolerated, 1);
    assert_eq!(without(&three, &[1]), Risk::default());
    let two = without(&three, &[1, 2]);
    assert_eq!(two.groups_without_quorum, GroupId::BUILTIN);
    assert_eq!((two.no_copy_ppm, two.one_copy_ppm), (0, 1_000_000));
    let five = healthy("a b c d e");
    assert_eq!(without(&five, &[1]).failures_tolerated, 1);
    assert!(without(&five, &[1, 2]).reasons.is_empty());
    let share = without(&five, &[1, 2, 3]).no_copy_ppm;
    assert!((80_000..120_000).contains(&share), "{share}");
}

#[test]
fn three_of_nine_nodes_can_stop_once_no_chunk_has_three_replicas() {
    let nodes = test_nodes("- - - - - - - - -");
    let mut nine = healthy_with(test_state_tolerating(3, nodes, &["6+3"]));
    for heartbeat in nine.live.values_mut() {
        heartbeat.extensions.set(&WeakPolicies::default());
    }
    assert!(says(&without(&nine, &[2, 3, 4]), "would have no copy"));
    for heartbeat in nine.live.values_mut() {
        heartbeat.stored_chunks = StoredChunks::default();
    }
    assert_eq!(without(&nine, &[]).failures_tolerated, 3);
    assert_eq!(without(&nine, &[2, 3, 4]).reasons, [""; 0]);
    assert!(says(&without(&nine, &[2, 3, 4, 5]), "3 of 7 voters"));
}

#[test]
fn a_node_that_is_down_behind_or_short_of_copies_keeps_another_from_stopping() {
    type Fault = fn(&mut NodeHeartbeat);
    let faults: [(Fault, &str); 5] = [
        (|it| it.replicas[1].applied = LogIndex(8), "is catching up"),
        (|it| it.replicas[0].broken = true, "is not running"),
        (|it| it.disk_available = 0, "has no disk space"),
        (|it| it.repair.as_mut().unwrap().missing = 7, "lacks 7"),
        (
            |it| it.repair.as_mut().unwrap().counted_ms_ago = None,
            "counting",
        ),
    ];
    for (fault, words) in faults {
        let mut survey = healthy("a b c");
        fault(survey.live.get_mut(&NodeId(3)).unwrap());
        assert!(says(&without(&survey, &[2]), words), "{words}");
        assert!(without(&survey, &[3]).reasons.is_empty(), "{words}");
    }
    let mut survey = healthy("a b c");
    survey.live.remove(&NodeId(3));
    assert!(says(&without(&survey, &[2]), "node 3 is down already"));
}

#[test]
fn a_misplaced_copy_may_be_on_any_node_that_stops() {
    let mut survey = healthy("a b c a b c");
    let heartbeat = survey.live.get_mut(&NodeId(3)).unwrap();
    heartbeat.repair.as_mut().unwrap().misplaced = 1;
    assert!(without(&survey, &[1]).reasons.is_empty());
    assert!(!says(&without(&survey, &[1, 4]), "misplaced"));
    assert!(says(&without(&survey, &[1, 2, 4]), "misplaced"));
}

#[test]
fn a_voter_counts_only_if_it_can_sync_and_reach_the_others() {
    let facts = |directories, links| NodeFacts {
        version: String::new(),
        started: WallTime(0),
        finished: WallTime(0),
        machine: MachineFacts {
            directories,
            ..MachineFacts::default()
        },
        links,
        no_quorum: None,
        encryption: Default::default(),
        extensions: Extensions::default(),
    };
    let stuck = facts(vec![("/d".into(), Err(Error::failed("stuck")))], Vec::new());
    let cut_off = facts(Vec::new(), vec![(NodeId(1), Reach::NoResponse)]);
    for (facts, words) in [(stuck, "cannot sync"), (cut_off, "cannot reach each other")] {
        let mut survey = healthy("a b c");
        survey.facts.insert(NodeId(3), facts);
        assert!(says(&without(&survey, &[2]), words), "{words}");
        assert!(without(&survey, &[3]).reasons.is_empty(), "{words}");
    }
}

#[test]
fn an_offline_node_may_have_the_only_copy() {
    let mut survey = healthy("a b c d");
    survey.live.remove(&NodeId(4));
    assert!(!says(&without(&survey, &[4]), "they are lost"));
    let heartbeat = survey.live.get_mut(&NodeId(1)).unwrap();
    heartbeat.unavailable_chunks = 1;
    assert!(says(&without(&survey, &[4]), "they are lost"));
}

#[test]
fn two_owners_may_have_the_only_acknowledged_copies_although_every_quorum_holds() {
    let risk = without(&healthy("a b c d"), &[3, 4]);
    assert!(risk.groups_without_quorum.is_empty() && risk.no_copy_ppm == 0);
    assert!(says(&risk, "acknowledged at 2 of 3 copies"));
    // No chunk has two owners in one zone.
    assert!(without(&healthy("a b c c"), &[3, 4]).reasons.is_empty());
}

#[test]
fn a_drain_moves_what_the_node_has_and_tells_whether_it_fits() {
    let mut survey = healthy("a b c d");
    survey.live.get_mut(&NodeId(4)).unwrap().disk_available = 1 << 30;
    let moves = moves_of(&survey, &NodeChange::Drain(NodeId(1)));
    assert!(moves.bytes.abs_diff(STORED_BYTES) < STORED_BYTES / 10);
    assert_eq!((moves.replicas, moves.leaders), (2, 2));
    assert_eq!(moves.failures_tolerated, 1);
    let receivers = moves.receivers.iter();
    let receivers: Vec<_> = receivers
        .map(|it| (it.node.0, it.replicas, it.fits))
        .collect();
    let yes = Some(true);
    let no = Some(false);
    assert_eq!(receivers, [(2, 0, yes), (3, 0, yes), (4, 2, no)]);
    // A quarter of a small disk is free, but that is the space that a node never uses.
    let small = survey.live.get_mut(&NodeId(4)).unwrap();
    small.disk_total = 3 << 30;
    small.disk_available = 768 << 20;
    let moves = moves_of(&survey, &NodeChange::Drain(NodeId(1)));
    assert_eq!(moves.receivers[2].fits, no);
}

#[test]
fn a_zone_selects_its_nodes_and_an_unknown_one_is_an_error() {
    let survey = healthy("a b c c");
    let stop = |zone: &str| {
        let selection = NodeSelection {
            zone: Some(zone.into()),
            ..NodeSelection::default()
        };
        TopologyChange::new(&survey.view, &NodeChange::Stop(selection)).map(|it| it.absent)
    };
    assert_eq!(stop("c").unwrap(), [NodeId(3), NodeId(4)]);
    assert!(stop("x").is_err());
}

/// Returns a cluster whose chunks all have one redundancy.
fn storing(policy: &str, zones: &str, offline: &[u64]) -> Survey {
    let mut survey = healthy(zones);
    survey.view = test_state_with(test_nodes(zones), offline, &[policy]);
    survey.live.retain(|node, _| !offline.contains(&node.0));
    for heartbeat in survey.live.values_mut() {
        let usage = heartbeat.stored_chunks.get(Redundancy::DEFAULT);
        let stored = StoredChunks([(policy.parse().unwrap(), usage)].into());
        heartbeat.stored_chunks = stored;
    }
    survey
}

#[test]
fn the_weakest_redundancy_decides_which_nodes_can_stop() {
    let flat = "- - - - - - - - -";
    let zoned = "a b c a b c a b c";
    for (policy, zones, offline, absent, reason) in [
        ("2+1", "a b c", &[][..], &[3][..], None),
        ("1x", "a b c", &[], &[3], Some("1x would have no copy")),
        ("2x", flat, &[], &[8, 9], Some("2x would have no copy")),
        ("4+2", flat, &[], &[8, 9], None),
        ("4+1", flat, &[], &[8, 9], Some("4+1 would have fewer")),
        // A spare node has replaced the offline one, unless the code needs all nodes.
        ("6+2", flat, &[7], &[8, 9], None),
        ("7+2", flat, &[7], &[8, 9], Some("7+2 would have fewer")),
        ("6+3", flat, &[], &[7, 8, 9], Some("loss of 2 of its nodes")),
        ("6+3", zoned, &[], &[3, 6, 9], None),
        ("4+2", zoned, &[], &[3, 6, 9], None),
        ("5+2", zoned, &[], &[3, 6, 9], Some("5+2 would have fewer")),
    ] {
        let risk = without(&storing(policy, zones, offline), absent);
        let is_expected = reason.map_or(risk.reasons.is_empty(), |words| says(&risk, words));
        assert!(is_expected, "{policy} without {absent:?}: {risk:?}");
    }
    let risk = without(&storing("2+1", "a b c", &[]), &[3]);
    assert_eq!((risk.no_copy_ppm, risk.one_copy_ppm), (0, 1_000_000));
}

#[test]
fn owners_that_share_no_sampled_chunk_still_cannot_stop_together() {
    let survey = storing("2+2", &["-"; 60].join(" "), &[]);
    let sample = sample_chunks(survey.view.rings.newest(), "2+2".parse().unwrap());
    let mut third: Vec<u64> = (6..39).collect();
    for (_, chunk) in sample {
        let owners = dfs_ring::nodes_of(&survey.view.owners(chunk));
        if owners.contains(&NodeId(39)) && owners.contains(&NodeId(40)) {
            third.retain(|node| !owners.contains(&NodeId(*node)));
        }
    }
    let risk = without(&survey, &[third[0], 39, 40]);
    assert!(
        says(&risk, "some chunks with redundancy 2+2 may have fewer"),
        "{risk:?}"
    );
}

#[test]
fn a_stop_a_drain_and_a_removal_move_only_the_fragments_of_the_node() {
    let stop = NodeChange::Stop(NodeSelection {
        nodes: vec![NodeId(6)],
        ..NodeSelection::default()
    });
    let seven = storing("4+2", "- - - - - - -", &[]);
    let stopped = moves_of(&seven, &stop);
    assert!(stopped.bytes.abs_diff(STORED_BYTES) < STORED_BYTES / 10);
    assert_eq!(stopped.failures_tolerated, 2);
    for change in [NodeChange::Drain(NodeId(6)), NodeChange::Remove(NodeId(6))] {
        assert_eq!(moves_of(&seven, &change).bytes, stopped.bytes);
    }
    let rebuilt = storing("4+2", "- - - - - - -", &[6]);
    assert_eq!(moves_of(&rebuilt, &NodeChange::Remove(NodeId(6))).bytes, 0);
    let without_spare = moves_of(&storing("4+2", "- - - - - -", &[]), &stop);
    assert_eq!(
        (without_spare.bytes, without_spare.failures_tolerated),
        (0, 1)
    );
}
