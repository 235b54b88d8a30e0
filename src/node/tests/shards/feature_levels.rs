//! The cluster's feature level, and what waits for it.

use crate::caller::Caller;
use crate::tests::{TestProcess, run};
use dfs_core::codec;
use dfs_core::error::{Code, Error};
use dfs_core::types::{Feature, FeatureLevel, NodeId};
use dfs_env::sim::SimDisk;
use dfs_proto::upgrade::{ClusterLevel, LevelRequest};
use dfs_proto::{HandshakeRequest, NodeInfo, NodeState, PeerRequest};
use dfs_root::RootCommand;
use dfs_shard::STATE_MACHINE_VERSION;
use std::sync::Arc;

const OLDER: &str = "0.30.1";
const OWN: &str = env!("CARGO_PKG_VERSION");

/// Starts a node without workers, in a cluster that was last finalized at this version.
async fn start_at(version: &str) -> TestProcess {
    let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
    let cluster = &process.node.cluster;
    assert_eq!(cluster.feature_level(), FeatureLevel::current());
    let mut view = (*cluster.view().cluster).clone();
    view.extensions
        .set(&ClusterLevel(FeatureLevel::of(version)));
    view.version += 100;
    cluster.install_view(view).await.unwrap();
    process
}

#[test]
fn upgraded_nodes_keep_the_old_level_and_clients_learn_it() {
    run(async {
        let process = start_at(OLDER).await;
        let cluster = &process.node.cluster;
        let hello = cluster.hello(&Caller::first_admin(), cluster.routes(), Vec::new());
        assert_eq!(hello.version, OWN);
        assert_eq!(hello.feature_level, FeatureLevel::of(OLDER));
        let error = cluster.require(Feature::Baseline).unwrap_err();
        assert_eq!(error.code.exit_status(), 4);
        assert!(error.hint.unwrap().contains("dfs upgrade finalize"));
        process.stop();
    });
}

#[test]
fn a_node_that_was_rolled_back_too_far_cannot_register() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(4)).await.unwrap();
        let cluster = &process.node.cluster;
        let old = NodeInfo {
            node: NodeId(2),
            version: OLDER.into(),
            state: NodeState::Member,
            ..cluster.view().cluster.nodes[0].clone()
        };
        let command = codec::encode(&RootCommand::NodeStarted(old));
        let refused = cluster.root_command_from_peer(NodeId(2), &command).await;
        let error = refused.unwrap_err();
        assert!(error.message.contains("too old"), "{error}");
        process.stop();
    });
}

#[test]
fn a_node_that_was_rolled_back_after_the_check_does_not_record_the_new_level() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(4)).await.unwrap();
        let request = LevelRequest::Record(FeatureLevel::of("99.0"));
        let error = process.node.own_level(request).await.unwrap_err();
        assert_eq!(error.code, Code::Conflict);
        process.stop();
    });
}

#[test]
fn a_node_accepts_no_handshake_and_no_view_of_a_level_that_it_cannot_record() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(4)).await.unwrap();
        let node = &process.node;
        let peers = node.cluster.peers();
        let older = FeatureLevel::of(OLDER);
        let handshake = || {
            let request = PeerRequest::Handshake(HandshakeRequest::default());
            node.handle_peer_request(NodeId(2), request)
        };
        let fail = |_: FeatureLevel| Err::<FeatureLevel, Error>(Error::failed("the disk is full"));
        peers.set_dir_level(older, Arc::new(fail));
        assert_eq!(handshake().await.unwrap_err().code, Code::Unavailable);
        let mut view = (*node.cluster.view().cluster).clone();
        view.version += 100;
        node.cluster.install_view(view).await.unwrap_err();

        peers.set_dir_level(older, Arc::new(Ok::<FeatureLevel, Error>));
        handshake().await.unwrap();
        assert_eq!(peers.record_level(older).await, Ok(FeatureLevel::OLDEST));
        process.stop();
    });
}

#[test]
fn a_state_machine_version_is_proposed_only_once_its_level_is_finalized() {
    for (version, entries) in [(OLDER, 0), (OWN, 1)] {
        run(async {
            let process = start_at(version).await;
            let cluster = &process.node.cluster;
            let shard = process.shard();
            shard.raft.read_barrier().await.unwrap();
            let before = shard.raft.status().last;
            let upgraded = cluster.upgrade_state_machine(&shard, STATE_MACHINE_VERSION - 1);
            upgraded.await.unwrap();
            shard.raft.read_barrier().await.unwrap();
            assert_eq!(shard.raft.status().last, before + entries, "{version}");
            process.assert_no_failures();
            process.stop();
        });
    }
}
