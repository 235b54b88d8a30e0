//! How a node finds peers that have changed their address, tested over loopback with one port per
//! incarnation. Also tests which Raft messages can block each other.

use crate::peers::Peers;
use crate::peers::wall_clock::WallClock;
use crate::replica::network::transport::Transport;
use crate::tests::CLUSTER;
use dfs_core::codec;
use dfs_core::error::{Code, Result};
use dfs_core::types::{Credentials, GroupId, NodeId, ReplicaId, Subject};
use dfs_env::{Env, real, sim};
use dfs_identity::{Authority, Validity};
use dfs_net::{
    ClientTls, Endpoint, EndpointOptions, Incoming, Peer, ServerParts, ServerTls, Service,
};
use dfs_proto::{ChunkCheck, Incarnation, NodeAddress, PeerRequest, PeerResponse, call};
use dfs_raft::{PeerTransport, Route, SendMode};
use futures::future::BoxFuture;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::runtime::Handle;

const CALLER: NodeId = NodeId(1);
const MOVED: NodeId = NodeId(2);
const WAIT: Duration = Duration::from_secs(10);
/// A Raft message that never gets a response.
const NO_RESPONSE: &str = "transfer";

/// The credentials of both nodes.
struct TestCredentials([Credentials; 2]);

impl TestCredentials {
    fn new(env: &Env) -> TestCredentials {
        let rng = sim::SeededRng::new(5);
        let validity = Validity::days(env.clock.wall(), 30);
        let authority = Authority::create(&rng, CLUSTER, validity).unwrap();
        let issue = |node: NodeId| {
            let subject = Subject::Node(node);
            authority
                .issue(&rng, &subject, node.0, validity, &[])
                .unwrap()
        };
        TestCredentials([issue(CALLER), issue(MOVED)])
    }
}

/// One incarnation of a node, which responds to requests with its start number.
struct TestPeer {
    peers: Arc<Peers>,
    endpoint: Endpoint,
    at: NodeAddress,
}

struct Responder(OnceLock<Arc<Peers>>);

struct ResponderService(Arc<Responder>);

impl Service for ResponderService {
    fn serve(&self, incoming: Incoming) -> BoxFuture<'static, ()> {
        let responder = self.0.clone();
        Box::pin(async move {
            // These tests close connections on purpose.
            let _ = respond(responder.0.wait(), incoming).await;
        })
    }
}

async fn respond(peers: &Peers, incoming: Incoming) -> Result<()> {
    let from = match incoming.peer {
        Peer::Node { id, .. } => id,
        other => panic!("{other:?} on the node protocol"),
    };
    let mut stream = incoming.stream;
    let Some(frame) = stream.recv_frame().await? else {
        return Ok(());
    };
    let response = match codec::decode(&frame)? {
        PeerRequest::Handshake(request) => {
            PeerResponse::Handshake(peers.handle_handshake(from, &request))
        }
        PeerRequest::Raft(messages)
            if messages
                .iter()
                .any(|one| one.bytes == codec::encode(NO_RESPONSE)) =>
        {
            std::future::pending().await
        }
        PeerRequest::Raft(messages) => {
            PeerResponse::Raft(messages.into_iter().map(|one| Some(one.bytes)).collect())
        }
        _ => PeerResponse::Pinned(vec![Some(peers.incarnation().start)]),
    };
    stream.send_frame(&codec::encode(&response)).await?;
    stream.finish()
}

impl TestPeer {
    async fn new(env: &Env, certificates: &TestCredentials, node: NodeId, start: u64) -> TestPeer {
        TestPeer::with(env, certificates, node, Incarnation { start, nonce: 7 }).await
    }

    async fn with(
        env: &Env,
        certificates: &TestCredentials,
        node: NodeId,
        incarnation: Incarnation,
    ) -> TestPeer {
        let credentials = match node {
            CALLER => &certificates.0[0],
            _ => &certificates.0[1],
        };
        let responder = Arc::new(Responder(OnceLock::new()));
        let tls = ServerTls::new(credentials).unwrap();
        let parts = ServerParts::new(tls, Arc::new(ResponderService(responder.clone())));
        let listen = "127.0.0.1:0".parse().unwrap();
        let endpoint =
            Endpoint::bind_with_options(env, listen, Some(parts), EndpointOptions::small())
                .await
                .unwrap();
        let address = endpoint.local_addr().to_string();
        let peers = Peers::new(
            env.clone(),
            node,
            incarnation,
            address.clone(),
            ClientTls::new(credentials).unwrap(),
            WallClock::new(env),
            Arc::new(|error| panic!("{error}")),
        );
        peers.set_endpoint(endpoint.clone());
        assert!(responder.0.set(peers.clone()).is_ok());
        TestPeer {
            peers,
            endpoint,
            at: NodeAddress { node, address },
        }
    }

    /// Registers this incarnation and its address with `other`, as a cluster view would.
    fn register_with(&self, other: &TestPeer) {
        other
            .peers
            .record_incarnation(self.at.node, self.peers.incarnation());
        other.peers.set_addresses(std::slice::from_ref(&self.at));
    }

    /// Returns the start number of the incarnation of `node` that responds; `None`: none does.
    async fn responding_start(&self, node: NodeId) -> Option<u64> {
        let request = call::PinChunks {
            fragments: Vec::new(),
            check: ChunkCheck::Known,
        };
        match self.peers.call(node, request, WAIT).await {
            Ok(start) => start[0],
            Err(error) => {
                assert_eq!(error.code, Code::Unavailable, "{error}");
                None
            }
        }
    }

    /// Closes the endpoint, so that its address no longer responds.
    async fn close(self) {
        self.endpoint.close(Duration::ZERO).await;
    }
}

#[tokio::test]
async fn announced_addresses_are_used_while_the_root_group_is_unreachable() {
    let env = real::env(Handle::current());
    let certificates = TestCredentials::new(&env);
    let caller = TestPeer::new(&env, &certificates, CALLER, 1).await;
    let first = TestPeer::new(&env, &certificates, MOVED, 1).await;
    first.register_with(&caller);
    assert_eq!(caller.responding_start(MOVED).await, Some(1));
    first.close().await;
    let second = TestPeer::new(&env, &certificates, MOVED, 2).await;
    caller.register_with(&second);
    assert_eq!(second.responding_start(CALLER).await, Some(1));
    // While the root group is reachable, only registered addresses are used.
    assert_eq!(caller.responding_start(MOVED).await, None);
    caller.peers.set_root_unreachable(true);
    wait_for_incarnation(&caller, 2).await;
    // The node has moved again, and the operator supplies the address.
    second.close().await;
    let third = TestPeer::new(&env, &certificates, MOVED, 3).await;
    assert_eq!(caller.peers.probe(&third.at.address).await.unwrap(), MOVED);
    wait_for_incarnation(&caller, 3).await;
}

#[tokio::test]
async fn the_first_of_two_copies_of_a_node_keeps_its_address() {
    let env = real::env(Handle::current());
    let certificates = TestCredentials::new(&env);
    let caller = TestPeer::new(&env, &certificates, CALLER, 1).await;
    let first = TestPeer::new(&env, &certificates, MOVED, 1).await;
    first.register_with(&caller);
    first.close().await;
    caller.peers.set_root_unreachable(true);
    let incarnation = |nonce| Incarnation { start: 2, nonce };
    let one = TestPeer::with(&env, &certificates, MOVED, incarnation(8)).await;
    let other = TestPeer::with(&env, &certificates, MOVED, incarnation(9)).await;
    for peer in [&one, &other] {
        caller.register_with(peer);
        assert_eq!(peer.responding_start(CALLER).await, Some(1));
    }
    one.close().await;
    assert_eq!(caller.responding_start(MOVED).await, None);
    // Registration overrides that.
    caller.peers.record_incarnation(MOVED, incarnation(9));
    caller.peers.probe(&other.at.address).await.unwrap();
    wait_for_incarnation(&caller, 2).await;
}

/// The callback of these peers panics.
#[tokio::test]
#[should_panic(expected = "recovered without this node")]
async fn an_unknown_node_stops_when_it_hears_a_higher_cluster_incarnation() {
    let env = real::env(Handle::current());
    let certificates = TestCredentials::new(&env);
    let caller = TestPeer::new(&env, &certificates, CALLER, 1).await;
    let survivor = TestPeer::new(&env, &certificates, MOVED, 1).await;
    let incarnation = |number| Some(dfs_core::types::ClusterIncarnation(number));
    survivor.peers.set_cluster_incarnation(incarnation(1));
    caller.peers.set_cluster_incarnation(incarnation(0));
    let _ = caller.peers.probe(&survivor.at.address).await;
}

/// A caller that received `denied` would conclude that it was rejected itself, and exit.
#[tokio::test]
async fn a_superseded_node_is_treated_as_unavailable() {
    let env = real::env(Handle::current());
    let certificates = TestCredentials::new(&env);
    let caller = TestPeer::new(&env, &certificates, CALLER, 1).await;
    let old = TestPeer::new(&env, &certificates, MOVED, 2).await;
    old.register_with(&caller);
    let start = 3;
    let nonce = 7;
    caller
        .peers
        .record_incarnation(MOVED, Incarnation { start, nonce });
    assert_eq!(caller.responding_start(MOVED).await, None);
}

#[tokio::test]
async fn the_address_of_a_node_outside_the_view_is_ignored() {
    let env = real::env(Handle::current());
    let certificates = TestCredentials::new(&env);
    let caller = TestPeer::new(&env, &certificates, CALLER, 1).await;
    caller
        .peers
        .record_incarnation(CALLER, caller.peers.incarnation());
    let removed = TestPeer::new(&env, &certificates, MOVED, 2).await;
    caller.register_with(&removed);
    caller.peers.set_root_unreachable(true);
    assert_eq!(removed.responding_start(CALLER).await, Some(1));
    assert_eq!(caller.responding_start(MOVED).await, None);
}

/// Its saved view was lost or never written.
#[tokio::test]
async fn a_node_without_a_view_learns_addresses_from_connecting_peers() {
    let env = real::env(Handle::current());
    let certificates = TestCredentials::new(&env);
    let caller = TestPeer::new(&env, &certificates, CALLER, 1).await;
    let other = TestPeer::new(&env, &certificates, MOVED, 2).await;
    caller.register_with(&other);
    assert_eq!(caller.responding_start(MOVED).await, None);
    assert_eq!(other.responding_start(CALLER).await, Some(1));
    wait_for_incarnation(&caller, 2).await;
}

/// Retries, because dialling backs off briefly after a failure.
async fn wait_for_incarnation(caller: &TestPeer, start: u64) {
    let responded = async {
        while caller.responding_start(MOVED).await != Some(start) {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    assert!(tokio::time::timeout(WAIT, responded).await.is_ok());
}

/// The target of a leadership transfer responds only once it has the entries that follow those in
/// flight.
#[tokio::test]
async fn appends_are_not_blocked_by_a_pending_unbatched_message() {
    let env = real::env(Handle::current());
    let certificates = TestCredentials::new(&env);
    let leader = TestPeer::new(&env, &certificates, CALLER, 1).await;
    let target = TestPeer::new(&env, &certificates, MOVED, 1).await;
    target.register_with(&leader);
    let transport = Transport::new(env.clone(), env, leader.peers.clone());
    let route = Route {
        node: MOVED,
        group: GroupId::FIRST,
        from: ReplicaId(1),
        to: ReplicaId(2),
    };
    let message = |text: &str| codec::segments::Segments::encode(&text, &[]);
    tokio::select! {
        biased;
        ended = transport.call(route, SendMode::Unbatched, message(NO_RESPONSE), WAIT) => panic!("{ended:?}"),
        response = transport.call(route, SendMode::Immediate, message("entries"), WAIT) => {
            assert_eq!(response.unwrap(), codec::encode("entries"));
        }
    }
}

#[tokio::test]
async fn nodes_that_have_left_keep_no_tasks_of_the_transport() {
    let env = real::env(Handle::current());
    let leader = TestPeer::new(&env, &TestCredentials::new(&env), CALLER, 1).await;
    let transport = Transport::new(env.clone(), env, leader.peers.clone());
    let tasks = || Handle::current().metrics().num_alive_tasks();
    let before = tasks();
    for node in (10..110).map(NodeId) {
        let route = Route {
            node,
            group: GroupId::FIRST,
            from: ReplicaId(1),
            to: ReplicaId(2),
        };
        let message = codec::segments::Segments::encode(&"entries", &[]);
        let sent = transport.call(route, SendMode::Immediate, message, WAIT);
        sent.await.expect_err("the node has no address");
    }
    let ended = async {
        // Only the two queues of the last node remain.
        while tasks() > before + 2 {
            tokio::task::yield_now().await;
        }
    };
    assert!(tokio::time::timeout(WAIT, ended).await.is_ok());
}
