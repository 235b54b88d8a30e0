//! Tests of admission: rejecting and disconnecting removed peers, certificate renewal, and
//! connection limits.

use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::peer::{ALPN_CLIENT, ALPN_JOIN, ALPN_NODE, Peer};
use crate::server::admission::{AdmissionCheck, AdmissionError, OldestCas};
use crate::tests::support::{
    Ca, OPTIONS, SERIAL, VALID, WAIT, client, connect, node_peer, pair, server,
    server_evicting_after, server_with_admission,
};
use crate::tls::config::{ClientTls, ServerTls};
use dfs_core::error::{Code, Reason};
use dfs_core::types::{CaGeneration, NodeId};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const LONGER_THAN_A_TEST: Duration = Duration::from_secs(3_600);

/// An admission check that rejects the peers that the test has listed.
#[derive(Default)]
struct DenyList {
    rejected: Mutex<Vec<(Peer, AdmissionError)>>,
    /// Number of checks performed.
    checks: AtomicUsize,
}

impl DenyList {
    fn reject(&self, peer: Peer, rejection: AdmissionError) {
        self.rejected.lock().push((peer, rejection));
    }
}

impl AdmissionCheck for DenyList {
    fn admits(&self, peer: &Peer) -> Result<(), AdmissionError> {
        self.checks.fetch_add(1, Ordering::Relaxed);
        let list = self.rejected.lock();
        match list.iter().find(|(rejected, _)| rejected == peer) {
            Some((_, rejection)) => Err(rejection.clone()),
            None => Ok(()),
        }
    }
}

fn denied(why: &str) -> AdmissionError {
    AdmissionError::Denied(why.into())
}

fn alice() -> Peer {
    Peer::User {
        name: "alice".into(),
        group: "staff".into(),
        admin: false,
        serial: SERIAL,
        expires: super::support::EXPIRY,
    }
}

#[tokio::test]
async fn rejected_peer_receives_the_reason() {
    let ca = Ca::new(1);
    let list = Arc::new(DenyList::default());
    list.reject(node_peer(4), AdmissionError::NodeRemoved);
    list.reject(
        alice(),
        AdmissionError::Unavailable("cut off from the cluster".into()),
    );
    list.reject(Peer::Anonymous, denied(&"x".repeat(10_000)));
    let server = server_with_admission(&ca.node(1), list).await;
    let removed = ClientTls::new(&ca.node(4)).unwrap();
    for alpn in [ALPN_NODE, ALPN_CLIENT] {
        let error = connect(&server, alpn, &removed).await.unwrap_err();
        assert_eq!(error.code, Code::Denied);
        assert!(error.is(Reason::NodeRemoved), "{error}");
    }
    let user = ClientTls::new(&ca.user()).unwrap();
    let error = connect(&server, ALPN_CLIENT, &user).await.unwrap_err();
    assert_eq!(error.code, Code::Unavailable);
    assert!(
        error.message.contains("cut off from the cluster"),
        "{error}"
    );
    assert!(!crate::is_unanswered(&error), "{error}");
    let anonymous = ClientTls::without_identity(ca.der()).unwrap();
    let error = connect(&server, ALPN_JOIN, &anonymous).await.unwrap_err();
    assert_eq!(error.code, Code::Denied);
    assert!(error.message.contains(&"x".repeat(200)), "{error}");
    assert!(!error.message.contains(&"x".repeat(300)), "{error}");
    // Another node is still admitted, as is the same node id with a new certificate.
    let renewed = ca.renewed(4, SERIAL + 1);
    for credentials in [ca.node(2), renewed] {
        let tls = ClientTls::new(&credentials).unwrap();
        connect(&server, ALPN_NODE, &tls).await.unwrap();
    }
}

#[tokio::test]
async fn each_local_stream_passes_the_admission_check() {
    let list = Arc::new(DenyList::default());
    let server = server_with_admission(&Ca::new(1).node(1), list.clone()).await;
    let connection = server.local(node_peer(1)).unwrap().connect();
    let request = [bytes::Bytes::from_static(b"x")];
    connection.call_vectored(&request, WAIT).await.unwrap();
    list.reject(node_peer(1), AdmissionError::NodeRemoved);
    let error = connection.call_vectored(&request, WAIT).await.unwrap_err();
    assert!(error.is(Reason::NodeRemoved), "{error}");
}

#[tokio::test]
async fn recheck_closes_the_connection_of_a_removed_peer() {
    let ca = Ca::new(1);
    let list = Arc::new(DenyList::default());
    let server = server_with_admission(&ca.node(1), list.clone()).await;
    let user = ClientTls::new(&ca.user()).unwrap();
    let node = ClientTls::new(&ca.node(2)).unwrap();
    let removed = connect(&server, ALPN_CLIENT, &user).await.unwrap();
    let other = connect(&server, ALPN_NODE, &node).await.unwrap();
    assert_eq!(server.recheck(), 0);
    removed.call(b"x", WAIT).await.unwrap();

    list.reject(alice(), denied("the certificate of alice was revoked"));
    let waiting = removed.clone();
    let call = async move { waiting.call(b"never", WAIT).await.unwrap_err() };
    let check = async {
        // In the middle of a request.
        removed.call(b"x", WAIT).await.unwrap();
        server.recheck()
    };
    let (error, closed) = tokio::join!(call, check);
    assert_eq!(closed, 1);
    assert_eq!((error.code, error.may_have_happened), (Code::Denied, true));
    assert!(error.message.contains("of alice was revoked"), "{error}");
    let error = removed.closed().await;
    assert!(error.message.contains("of alice was revoked"), "{error}");
    let error = connect(&server, ALPN_CLIENT, &user).await.unwrap_err();
    assert_eq!(error.code, Code::Denied);
    // Other connections are unaffected.
    other.call(b"x", WAIT).await.unwrap();
}

#[tokio::test]
async fn temporary_rejection_keeps_open_connections() {
    let ca = Ca::new(1);
    let list = Arc::new(DenyList::default());
    let server = server_with_admission(&ca.node(1), list.clone()).await;
    let user = ClientTls::new(&ca.user()).unwrap();
    let open = connect(&server, ALPN_CLIENT, &user).await.unwrap();
    list.reject(
        alice(),
        AdmissionError::Unavailable("cut off from the cluster".into()),
    );
    assert_eq!(server.recheck(), 0);
    open.call(b"x", WAIT).await.unwrap();
    let error = connect(&server, ALPN_CLIENT, &user).await.unwrap_err();
    assert_eq!(error.code, Code::Unavailable);
}

#[tokio::test]
async fn recheck_skips_closed_connections() {
    let ca = Ca::new(1);
    let list = Arc::new(DenyList::default());
    let server = server_with_admission(&ca.node(1), list.clone()).await;
    let user = ClientTls::new(&ca.user()).unwrap();
    let gone = connect(&server, ALPN_CLIENT, &user).await.unwrap();
    gone.call(b"x", WAIT).await.unwrap();
    gone.close();
    drop(gone);
    let unregistered = async {
        loop {
            list.checks.store(0, Ordering::Relaxed);
            server.recheck();
            if list.checks.load(Ordering::Relaxed) == 0 {
                break;
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(WAIT, unregistered).await.unwrap();
}

#[tokio::test]
async fn renewed_credentials_serve_new_connections_and_keep_the_old_ones() {
    let ca = Ca::new(1);
    let server = server(&ca.node(1)).await;
    let user = ClientTls::new(&ca.user()).unwrap();
    let old = connect(&server, ALPN_CLIENT, &user).await.unwrap();
    assert_eq!(old.peer(), node_peer(1));
    let renewed = ServerTls::new(&ca.renewed(1, 78)).unwrap();
    server.renew(&renewed).unwrap();
    let new = connect(&server, ALPN_CLIENT, &user).await.unwrap();
    let expected = Peer::Node {
        id: NodeId(1),
        serial: 78,
    };
    assert_eq!(new.peer(), expected);
    for connection in [&old, &new] {
        connection.call(b"x", WAIT).await.unwrap();
    }
    assert_eq!(old.peer(), node_peer(1));
}

#[tokio::test]
async fn client_endpoint_has_nothing_to_renew_or_recheck() {
    let (_, _, ca) = pair().await;
    let client = crate::tests::support::client().await;
    let tls = ServerTls::new(&ca.node(1)).unwrap();
    assert_eq!(client.renew(&tls).unwrap_err().code, Code::Failed);
    assert_eq!(client.recheck(), 0);
}

/// Opens as many connections as one user may have.
async fn connect_up_to_the_limit(server: &Endpoint, user: &ClientTls) -> Vec<Connection> {
    let mut open = Vec::new();
    for _ in 0..OPTIONS.connections_per_user_max() {
        open.push(connect(server, ALPN_CLIENT, user).await.unwrap());
    }
    open
}

#[tokio::test]
async fn recently_used_connections_stay_at_the_per_user_limit_and_other_users_connect() {
    let ca = Ca::new(1);
    let server = server_evicting_after(&ca.node(1), LONGER_THAN_A_TEST).await;
    let user = ClientTls::new(&ca.user()).unwrap();
    let open = connect_up_to_the_limit(&server, &user).await;
    let error = connect(&server, ALPN_CLIENT, &user).await.unwrap_err();
    assert!(error.message.contains("too many connections"), "{error}");
    let bob = ClientTls::new(&ca.issue("user:bob:staff", VALID)).unwrap();
    let bob = connect(&server, ALPN_CLIENT, &bob).await.unwrap();
    for connection in open.iter().chain([&bob]) {
        connection.call(b"x", WAIT).await.unwrap();
    }
}

/// A user at the connection limit can connect again, which evicts that user's longest-idle
/// connection, although that of another user has been idle for longer.
#[tokio::test]
async fn idle_connection_is_evicted_at_the_per_user_limit() {
    let ca = Ca::new(1);
    let server = server_evicting_after(&ca.node(1), Duration::ZERO).await;
    let bob = ClientTls::new(&ca.issue("user:bob:staff", VALID)).unwrap();
    let bob = connect(&server, ALPN_CLIENT, &bob).await.unwrap();
    let user = ClientTls::new(&ca.user()).unwrap();
    let mut open = connect_up_to_the_limit(&server, &user).await;
    open[0].call(b"x", WAIT).await.unwrap();
    let another = connect(&server, ALPN_CLIENT, &user).await.unwrap();
    let evicted = open.remove(1);
    let error = tokio::time::timeout(WAIT, evicted.closed()).await.unwrap();
    assert!(error.message.contains("too many connections"), "{error}");
    for connection in open.iter().chain([&another, &bob]) {
        connection.call(b"x", WAIT).await.unwrap();
    }
}

/// With all user connections taken, administrators and nodes can still connect, and a user can once
/// another disconnects.
#[tokio::test]
async fn users_cannot_exhaust_the_connections_of_nodes_and_admins() {
    let ca = Ca::new(1);
    let server = server_evicting_after(&ca.node(1), LONGER_THAN_A_TEST).await;
    let endpoint = client().await;
    let to = server.local_addr();
    let users = ["ann", "bob", "eve", "joe"].map(|name| {
        let issued = ca.issue(&format!("user:{name}:staff"), VALID);
        ClientTls::new(&issued).unwrap()
    });
    let mut open = Vec::new();
    for user in users
        .iter()
        .cycle()
        .take(OPTIONS.user_connections_max - OPTIONS.admin_connections_min())
    {
        let connected = endpoint.connect(to, ALPN_CLIENT, user, WAIT).await;
        open.push(connected.unwrap());
    }
    let error = endpoint.connect(to, ALPN_CLIENT, &users[0], WAIT).await;
    let error = error.err().unwrap();
    assert_eq!(error.code, Code::Unavailable, "{error}");
    assert!(error.message.contains("too many connections"), "{error}");
    let admin = ClientTls::new(&ca.issue("admin:root:staff", VALID)).unwrap();
    let node = ClientTls::new(&ca.node(2)).unwrap();
    let admin = (ALPN_CLIENT, &admin);
    let node = (ALPN_NODE, &node);
    for (alpn, tls) in [admin; OPTIONS.admin_connections_min()]
        .into_iter()
        .chain([node; 8])
    {
        open.push(endpoint.connect(to, alpn, tls, WAIT).await.unwrap());
    }
    open.remove(0).close();
    let again = async {
        while endpoint
            .connect(to, ALPN_CLIENT, &users[0], WAIT)
            .await
            .is_err()
        {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(WAIT, again).await.unwrap();
}

#[tokio::test]
async fn an_old_ca_loses_its_connections_and_cannot_pass_for_the_new_one() {
    let second = CaGeneration(1);
    let old = Ca::new(1);
    let new = Ca::named(1, &second.name());
    let mut own = new.node(1);
    own.chain.push(old.cross_sign(&new));
    own.other_cas.push(old.der().to_vec());
    let server = server(&own).await;
    let old_node = ClientTls::new(&old.node(2)).unwrap();
    let as_node = connect(&server, ALPN_NODE, &old_node).await.unwrap();
    let as_client = connect(&server, ALPN_CLIENT, &old_node).await.unwrap();
    let renewed = connect(&server, ALPN_NODE, &ClientTls::new(&new.node(2)).unwrap())
        .await
        .unwrap();

    for (clients, alpn, connection) in [
        (CaGeneration::FIRST, ALPN_NODE, as_node),
        (second, ALPN_CLIENT, as_client),
    ] {
        connection.call(b"x", WAIT).await.unwrap();
        server.set_oldest_cas(OldestCas {
            nodes: second,
            clients,
        });
        server.recheck();
        let closed = tokio::time::timeout(WAIT, connection.closed())
            .await
            .unwrap();
        assert_eq!(closed.code, Code::Unavailable);
        connect(&server, alpn, &old_node).await.unwrap_err();
    }
    renewed.call(b"x", WAIT).await.unwrap();

    let imitation = Ca::named(1, &second.name());
    let mut forged = imitation.node(2);
    forged.chain.push(old.cross_sign(&imitation));
    forged.ca = new.der().to_vec();
    connect(&server, ALPN_NODE, &ClientTls::new(&forged).unwrap())
        .await
        .unwrap_err();
}
