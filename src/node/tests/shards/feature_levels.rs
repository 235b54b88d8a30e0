//! The cluster's feature level, and what waits for it.

use crate::caller::Caller;
use crate::tests::{TestProcess, run};
use dfs_core::codec;
use dfs_core::types::{Feature, FeatureLevel, NodeId};
use dfs_env::sim::SimDisk;
use dfs_proto::NodeState::{Draining, Member, Removed};
use dfs_proto::{LocationDelta, NodeInfo, NodeState};
use dfs_root::RootCommand;

const OLDER: &str = "0.30.1";
const OWN: &str = env!("CARGO_PKG_VERSION");
const NEWER: &str = "99.0.0";

fn second_node(process: &TestProcess, version: &str, state: NodeState) -> NodeInfo {
    NodeInfo {
        node: NodeId(2),
        version: version.into(),
        state,
        ..process.node.cluster.view().cluster.nodes[0].clone()
    }
}

/// Starts a node without workers, whose view has a second node.
async fn start_beside(version: &str, state: NodeState) -> TestProcess {
    let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
    let cluster = &process.node.cluster;
    let mut view = (*cluster.view().cluster).clone();
    view.nodes.push(second_node(&process, version, state));
    view.version += 100;
    cluster.install_view(view).await.unwrap();
    process
}

#[test]
fn the_oldest_node_sets_the_level_and_clients_learn_it() {
    for (version, state, oldest) in [
        (OLDER, Member, OLDER),
        (OLDER, Draining, OLDER),
        (OLDER, Removed, OWN),
        (NEWER, Member, OWN),
    ] {
        run(async {
            let process = start_beside(version, state).await;
            let cluster = &process.node.cluster;
            let hello = cluster.hello(&Caller::first_admin(), cluster.routes(), Vec::new());
            assert_eq!(hello.version, OWN);
            assert_eq!(hello.feature_level, FeatureLevel::of(oldest), "{state:?}");
            assert_eq!(cluster.require(Feature::Baseline).is_ok(), oldest == OWN);
            process.stop();
        });
    }
}

#[test]
fn a_missing_feature_has_exit_status_4_and_names_the_node() {
    run(async {
        let process = start_beside(OLDER, Member).await;
        let error = process.node.cluster.require(Feature::Baseline).unwrap_err();
        assert_eq!(error.code.exit_status(), 4);
        assert!(error.message.ends_with("node 2 runs dfs 0.30.1"), "{error}");
        assert!(
            error
                .hint
                .unwrap()
                .contains(&FeatureLevel::OLDEST.to_string())
        );
        process.stop();
    });
}

#[test]
fn a_node_that_was_rolled_back_too_far_cannot_register() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(4)).await.unwrap();
        let old = second_node(&process, OLDER, Member);
        let command = codec::encode(&RootCommand::NodeStarted(old));
        let cluster = &process.node.cluster;
        let refused = cluster.root_command_from_peer(NodeId(2), &command).await;
        let error = refused.unwrap_err();
        assert!(error.message.contains("too old"), "{error}");
        process.stop();
    });
}

#[test]
fn a_state_machine_version_is_proposed_once_all_nodes_are_upgraded_and_online() {
    for (version, online, entries) in [(OLDER, 1..=2, 0), (OWN, 1..=1, 0), (OWN, 1..=2, 1)] {
        run(async {
            let process = start_beside(version, Member).await;
            let cluster = &process.node.cluster;
            let shard = process.shard();
            shard.raft.read_barrier().await.unwrap();
            cluster.views().apply_heartbeat_response(
                process.node.env.clock.now(),
                online.map(NodeId).collect(),
                Vec::new(),
                cluster.view().groups.cursor(),
                LocationDelta::default(),
            );
            let before = shard.raft.status().last;
            cluster.upgrade_state_machine(&shard).await.unwrap();
            shard.raft.read_barrier().await.unwrap();
            assert_eq!(shard.raft.status().last, before + entries, "{version}");
            process.assert_no_failures();
            process.stop();
        });
    }
}
