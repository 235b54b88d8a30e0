//! The cluster's feature level, and the rejection of data and nodes from before dfs 0.21.

use crate::boot::data_dir;
use crate::caller::Caller;
use crate::cluster::view;
use crate::tests::{CLUSTER, TestProcess, run};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{FeatureLevel, GroupId, NodeId};
use dfs_env::sim::{self, SimDisk};
use dfs_proto::{NodeAddress, NodeInfo};
use dfs_root::RootCommand;
use dfs_shard::schema::keys;
use dfs_shard::schema::records::encode;
use std::path::Path;

fn assert_too_old<T>(result: Result<T>) {
    let Error { message, .. } = result.err().expect("it is refused");
    assert!(message.contains("upgrade through dfs 0.21"), "{message}");
}

fn second_node(process: &TestProcess, version: &str) -> NodeInfo {
    NodeInfo {
        node: NodeId(2),
        version: version.into(),
        ..process.node.cluster.view().cluster.nodes[0].clone()
    }
}

#[test]
fn the_oldest_node_sets_the_level_and_clients_learn_it() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let cluster = &process.node.cluster;
        let hello = || cluster.hello(&Caller::first_admin(), Vec::new(), Vec::new());
        assert_eq!(hello().version, env!("CARGO_PKG_VERSION"));
        assert_eq!(hello().feature_level(), FeatureLevel::current());
        assert!(cluster.has_reached(FeatureLevel::V0_26));

        let mut view = cluster.view().cluster.clone();
        view.nodes.push(second_node(&process, "0.21.0"));
        view.version += 100;
        cluster.install_view(view).await.unwrap();
        assert_eq!(hello().node_version(), env!("CARGO_PKG_VERSION"));
        assert_eq!(hello().feature_level(), FeatureLevel::OLDEST);
        assert!(!cluster.has_reached(FeatureLevel::V0_26));
        let refused = cluster.set_setting("user_shards", Some("5"), false).await;
        let error = refused.unwrap_err();
        assert!(error.message.ends_with("node 2 runs dfs 0.21.0"), "{error}");
        process.stop();
    });
}

#[test]
fn a_node_that_was_rolled_back_too_far_cannot_register() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(4)).await.unwrap();
        let command = codec::encode(&RootCommand::NodeStarted(second_node(&process, "0.20.0")));
        let cluster = &process.node.cluster;
        assert_too_old(cluster.root_command_from_peer(NodeId(2), &command).await);
        process.stop();
    });
}

#[test]
fn a_shard_below_version_5_is_refused_at_start() {
    run(async {
        let disk = SimDisk::new(5);
        let process = TestProcess::start(&disk).await.unwrap();
        let store = process.node.storage.meta_store();
        let (record, _) = store.replica(GroupId::FIRST).unwrap();
        let mut header = process.shard().applied_header().unwrap();
        header.state_machine = 4;
        let changes = vec![(keys::header(), Some(encode(&header)))];
        store
            .publish((record.group, record.replica), record.applied, changes)
            .unwrap();
        process.node.replicas.flush_and_compact().await.unwrap();
        let crashed = disk.crash();
        process.stop();
        assert_too_old(TestProcess::start(&crashed).await);
    });
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_an_older_node_ran_last_is_refused() {
    let (env, _) = sim::env(6);
    let dir = Path::new("/node");
    env.disk.create_dir(dir).await.unwrap();
    let own = NodeAddress {
        node: NodeId(1),
        address: String::new(),
    };
    let mut saved = view::initial(CLUSTER, Bytes::new(), &[own]);
    for version in ["", "0.21.0", "0.20.0"] {
        data_dir::ensure_upgradable(&env, dir).await.unwrap();
        saved.nodes[0].version = version.into();
        view::save(&env, &dir.join(view::FILE), &saved)
            .await
            .unwrap();
    }
    assert_too_old(data_dir::ensure_upgradable(&env, dir).await);
}
