//! Tests of an endpoint with several sockets on one port, and of several endpoints on one socket.

use crate::endpoint::Endpoint;
use crate::options::EndpointOptions;
use crate::peer::{ALPN_CLIENT, ALPN_NODE, Peer};
use crate::server::service::ServerParts;
use crate::socket::ListenSocket;
use crate::tests::support::{Ca, Echo, OPTIONS, SERIAL, WAIT, client, connect, env, loopback};
use crate::tls::config::{ClientTls, ServerTls};
use dfs_core::error::Result;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const SOCKETS: usize = 4;
/// The kernel picks a socket by the sender's port. So many senders miss one in 10 million runs.
const SENDERS: usize = 64;

async fn shared(ca: &Ca, id: u64, listen: SocketAddr) -> Result<Endpoint> {
    let parts = ServerParts::new(ServerTls::new(&ca.node(id)).unwrap(), Arc::new(Echo));
    let options = EndpointOptions {
        listen_sockets: SOCKETS,
        ..OPTIONS
    };
    Endpoint::bind_with_options(&env(), listen, Some(parts), options).await
}

#[tokio::test]
async fn every_socket_serves_and_gets_a_renewed_certificate() {
    let ca = Ca::new(1);
    let server = shared(&ca, 1, loopback()).await.unwrap();
    let renewed = ServerTls::new(&ca.renewed(1, SERIAL + 1)).unwrap();
    server.renew(&renewed).unwrap();
    let tls = ClientTls::new(&ca.user()).unwrap();
    for _ in 0..SENDERS {
        let connection = connect(&server, ALPN_CLIENT, &tls).await.unwrap();
        assert!(matches!(connection.peer(), Peer::Node { serial, .. } if serial == SERIAL + 1));
        assert_eq!(connection.call(b"x", WAIT).await.unwrap(), "x");
        connection.close();
    }
}

#[tokio::test]
async fn every_socket_that_dials_gets_its_responses() {
    let ca = Ca::new(1);
    let from = shared(&ca, 1, loopback()).await.unwrap();
    let to = shared(&ca, 2, loopback()).await.unwrap();
    let tls = ClientTls::new(&ca.node(1)).unwrap();
    assert_eq!(from.bulk_connections(), SOCKETS);
    let bulk = (0..SOCKETS).map(|index| from.for_bulk(index));
    for endpoint in bulk.chain([from.clone()]) {
        let connecting = endpoint.connect(to.local_addr(), ALPN_NODE, &tls, WAIT);
        let connection = connecting.await.unwrap();
        assert_eq!(connection.call(b"x", WAIT).await.unwrap(), "x");
    }
}

#[tokio::test]
async fn a_second_node_cannot_share_the_port() {
    let ca = Ca::new(1);
    let first = shared(&ca, 1, loopback()).await.unwrap();
    assert!(shared(&ca, 2, first.local_addr()).await.is_err());
}

/// A joining node answers on its socket with a temporary endpoint first.
#[test]
fn a_closed_endpoint_leaves_the_socket_to_its_successor() {
    let runtime = || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_all().build().unwrap()
    };
    let of_first = runtime();
    let of_second = runtime();
    let ca = Ca::new(1);
    let tls = ClientTls::new(&ca.user()).unwrap();
    let socket = ListenSocket::bind(loopback()).unwrap();
    let serve = |id| {
        let parts = ServerParts::new(ServerTls::new(&ca.node(id)).unwrap(), Arc::new(Echo));
        Endpoint::serve(&env(), &socket, parts).unwrap()
    };
    // The handle keeps the endpoint running, as a connection that drains does.
    let _first = of_first.block_on(async {
        let first = serve(1);
        first.close(Duration::ZERO).await;
        first
    });
    let second = of_second.block_on(async { serve(2) });

    // Only the first one runs here, so any response is from it.
    let early = of_first.block_on(async {
        let client = client().await;
        let brief = Duration::from_millis(200);
        client
            .connect(socket.local_addr(), ALPN_CLIENT, &tls, brief)
            .await
    });
    let error = early.unwrap_err();
    assert!(error.message.contains("no response"), "{error}");
    assert!(crate::is_unanswered(&error), "{error}");
    of_second
        .block_on(connect(&second, ALPN_CLIENT, &tls))
        .unwrap();
}
