//! Node addresses and joining: a machine that boots before its network, and a node that joins.

use crate::auth::unfinished_joins::{JOIN_TIMEOUT, UnfinishedJoinWorker};
use crate::boot::advertise::monitor_address;
use crate::cluster::view::{self, ViewCache};
use crate::tests::{CLUSTER, DIR, TestProcess, run};
use bytes::Bytes;
use dfs_core::types::NodeId;
use dfs_env::sim::{self, SimDisk};
use dfs_identity::{JoinToken, KeyRequest};
use dfs_proto::{JoinKind, JoinRequest, JoinResponse, NodeAddress, NodeState};
use dfs_root::{Role, RootCommand};
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::time::Duration;

#[test]
fn a_node_registers_its_address_once_a_route_appears() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(7)).await.unwrap();
        let clock = process.node.env.clock.clone();
        let up = clock.now() + Duration::from_secs(300);
        let route = |_: SocketAddr| (clock.now() >= up).then_some(IpAddr::from([10, 0, 0, 7]));
        let listen = "0.0.0.0:7440".parse().unwrap();
        let others = vec!["10.0.0.1:7440".to_owned()];
        monitor_address(process.node.clone(), listen, others, route).await;
        assert!(clock.now() >= up);
        let view = process.root().cluster_view().unwrap();
        assert_eq!(view.nodes[0].address, "10.0.0.7:7440");
        assert_eq!(
            process.node.cluster.advertised_nodes()[0].address,
            "10.0.0.7:7440"
        );
        process.assert_no_failures();
        process.stop();
    });
}

/// Until that network is up, the route to the peers is the default route.
#[test]
fn a_node_registers_the_address_of_a_network_that_comes_up_late() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(9)).await.unwrap();
        let clock = process.node.env.clock.clone();
        let up = clock.now() + Duration::from_secs(60);
        let route = |_: SocketAddr| {
            if clock.now() >= up {
                Some(IpAddr::from([10, 0, 0, 7]))
            } else {
                Some(IpAddr::from([192, 168, 3, 7]))
            }
        };
        let listen = "0.0.0.0:7440".parse().unwrap();
        let others = vec!["10.0.0.1:7440".to_owned()];
        monitor_address(process.node.clone(), listen, others, route).await;
        let view = process.root().cluster_view().unwrap();
        assert_eq!(view.nodes[0].address, "10.0.0.7:7440");
        process.assert_no_failures();
        process.stop();
    });
}

#[test]
fn peer_addresses_from_the_join_survive_a_restart() {
    run(async {
        let (env, _) = sim::env(4);
        let dir = Path::new(DIR);
        env.disk.create_dir(dir).await.unwrap();
        let addresses = [2, 1].map(|node| NodeAddress {
            node: NodeId(node),
            address: format!("10.0.0.{node}:7440"),
        });
        let first = view::initial(CLUSTER, Bytes::new(), &addresses);
        let path = dir.join(view::FILE);
        view::save(&env, &path, &first).await.unwrap();
        let saved = view::load(&env, dir).await.unwrap().unwrap();
        let views = ViewCache::new(saved, dir).unwrap();
        for one in addresses {
            assert_eq!(views.current().address(one.node), Some(one));
        }
    });
}

async fn join(
    process: &TestProcess,
    token: &JoinToken,
    key: &KeyRequest,
    version: &str,
) -> JoinResponse {
    let request = JoinRequest {
        token: token.id(),
        secret: *token.secret(),
        request: key.request_der().to_vec(),
        kind: JoinKind::Node {
            address: String::new(),
            zone: String::new(),
            rack: String::new(),
            weight: 1,
            version: version.to_owned(),
            pin: None,
            succession: None,
        },
    };
    let node = &process.node;
    node.auth
        .handle_join_as_leader(request, &*node.placement)
        .await
}

async fn create_token(process: &TestProcess) -> JoinToken {
    let rng = &*process.node.env.rng;
    let token = JoinToken::create(rng, 5, &process.node.cluster.view().cluster.ca);
    let add = RootCommand::AddToken {
        id: token.id(),
        secret: token.secret_hash(),
        role: Role::Node,
        ttl_ms: 60_000,
    };
    process.node.cluster.root_command(add).await.unwrap();
    token
}

#[test]
fn a_node_that_never_starts_is_no_member_and_is_removed() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(8)).await.unwrap();
        let node = &process.node;
        let token = create_token(&process).await;
        let key = KeyRequest::new(&*node.env.rng).unwrap();
        join(&process, &token, &key, env!("CARGO_PKG_VERSION")).await;
        node.status
            .runner()
            .spawn::<UnfinishedJoinWorker>(&*node.env.spawn, &node.auth);
        for state in [NodeState::Joining, NodeState::Removed] {
            tokio::time::sleep(JOIN_TIMEOUT.mul_f32(0.55)).await;
            assert_eq!(process.root().cluster_view().unwrap().nodes[1].state, state);
            assert_eq!(node.cluster.view().members().count(), 1);
        }
        process.assert_no_failures();
        process.stop();
    });
}

#[test]
fn a_node_older_than_all_members_is_rejected_and_keeps_its_token() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(8)).await.unwrap();
        let rng = &*process.node.env.rng;
        let token = create_token(&process).await;
        let old = KeyRequest::new(rng).unwrap();
        let JoinResponse::Failed(rejected) = join(&process, &token, &old, "0.0.1").await else {
            panic!("the node was admitted");
        };
        assert!(rejected.message.contains("or newer"), "{rejected}");
        let new = KeyRequest::new(rng).unwrap();
        let response = join(&process, &token, &new, env!("CARGO_PKG_VERSION")).await;
        assert!(matches!(response, JoinResponse::Joined(_)), "{response:?}");
        process.assert_no_failures();
        process.stop();
    });
}
