//! Tests of data transfer: calls, bulk streams, closing, and server crashes and restarts.

use crate::connection::Connection;
use crate::endpoint::Endpoint;
use crate::peer::ALPN_CLIENT;
use crate::server::service::{ServerParts, Service};
use crate::tests::support::{ABANDONED, Echo, WAIT, bind, client, loopback, pair, pattern};
use crate::tls::config::{ClientTls, ServerTls};
use bytes::{Bytes, BytesMut};
use dfs_core::error::Code;
use dfs_core::limits::FRAME_BYTES_MAX;
use futures::FutureExt;
use futures::future::join_all;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const BULK: usize = 64 << 20;

#[tokio::test]
async fn calls_of_any_size_get_their_response() {
    let (_server, connection, _) = pair().await;
    for size in [0, 1, 3, 64, 4_096, 65_536, 65_537, FRAME_BYTES_MAX] {
        let request = pattern(size);
        assert_eq!(connection.call(&request, WAIT).await.unwrap(), request);
    }
}

#[tokio::test]
async fn calls_beyond_the_stream_limit_all_complete() {
    let (_server, connection, _) = pair().await;
    let calls = (0..2_000u32).map(|number| {
        let connection = connection.clone();
        async move {
            let request = number.to_le_bytes();
            assert_eq!(connection.call(&request, WAIT).await.unwrap()[..], request);
        }
    });
    join_all(calls).await;
}

#[tokio::test]
async fn a_server_learns_that_a_request_is_abandoned() {
    let (_server, connection, _) = pair().await;
    let mut stream = connection.open().await.unwrap();
    stream.send_frame(b"abandoned").await.unwrap();
    stream.finish().unwrap();
    connection.call(b"later", WAIT).await.unwrap();
    assert!(ABANDONED.notified().now_or_never().is_none());
    drop(stream);
    tokio::time::timeout(WAIT, ABANDONED.notified())
        .await
        .unwrap();
}

#[tokio::test]
async fn frames_and_raw_bytes_share_a_stream() {
    let (_server, connection, _) = pair().await;
    let mut stream = connection.open().await.unwrap();
    stream.send_frame(b"sink").await.unwrap();
    let body = pattern(BULK);
    let sent = async {
        for part in [0..7, 7..1 << 20, 1 << 20..BULK] {
            stream.send_bytes(body.slice(part)).await.unwrap();
        }
        stream.finish().unwrap();
        stream.recv_frame().await.unwrap().unwrap()
    };
    let response = sent.await;
    let expected = format!("{BULK} {}", blake3::hash(&body));
    assert_eq!(String::from_utf8_lossy(&response), expected);
}

#[tokio::test]
async fn bulk_download_is_complete_and_in_order() {
    let (_server, connection, _) = pair().await;
    let mut stream = connection.open().await.unwrap();
    stream
        .send_frame(format!("source {BULK}").as_bytes())
        .await
        .unwrap();
    stream.finish().unwrap();
    // Mix read sizes and methods: the rest of a partly read packet must come next.
    let mut received = BytesMut::with_capacity(BULK);
    let mut packets = Vec::new();
    for max in [1, 7, 100_000, 300_001, 65_536].into_iter().cycle() {
        let before = received.len();
        if let Some(part) = stream.recv_bytes(max).await.unwrap() {
            assert!(!part.is_empty() && part.len() <= max);
            received.extend_from_slice(&part);
        }
        let taken = stream.recv_packets(&mut packets, max).await.unwrap();
        assert!(taken <= max);
        packets
            .drain(..)
            .for_each(|part| received.extend_from_slice(&part));
        assert!(stream.recv_into(&mut received, max).await.unwrap() <= max);
        if received.len() == before {
            break;
        }
    }
    assert!(
        received == pattern(BULK),
        "{} bytes received",
        received.len()
    );
}

#[tokio::test]
async fn both_directions_of_a_split_stream_run_concurrently() {
    let (_server, connection, _) = pair().await;
    let (mut send, mut recv) = connection.open().await.unwrap().split();
    let receive = async { recv.recv_frame().await.unwrap().unwrap() };
    let sending = async {
        tokio::time::sleep(Duration::from_millis(20)).await;
        send.send_frame(b"late").await.unwrap();
        send.finish().unwrap();
    };
    let (response, ()) = tokio::join!(receive, sending);
    assert_eq!(&response[..], b"late");
}

#[tokio::test]
async fn call_without_a_response_may_have_happened() {
    let (_server, connection, _) = pair().await;
    for request in [&b"never"[..], b"hang up"] {
        let deadline = Duration::from_millis(200);
        let error = connection.call(request, deadline).await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable, "{error}");
        assert!(error.may_have_happened, "{error}");
    }
    // The connection is still usable.
    connection.call(b"x", WAIT).await.unwrap();
}

#[tokio::test]
async fn progress_reports_restart_the_timeout_of_a_call() {
    let (_server, connection, _) = pair().await;
    let response = connection.call(b"report", Duration::from_secs(2)).await;
    assert_eq!(&response.unwrap()[..], b"done");
}

#[tokio::test]
async fn a_hung_request_times_out_although_its_connection_is_busy() {
    let (_server, connection, _) = pair().await;
    let busy = async {
        loop {
            connection.call(&vec![7; 1 << 20], WAIT).await.unwrap();
        }
    };
    let hung = connection.call(b"never", Duration::from_millis(300));
    let error = tokio::select! {
        response = tokio::time::timeout(2 * WAIT, hung) => response.unwrap().unwrap_err(),
        () = busy => unreachable!(),
    };
    assert!(error.may_have_happened, "{error}");
}

#[tokio::test]
async fn a_call_on_a_dead_connection_certainly_did_not_happen() {
    let (_server, connection, _) = pair().await;
    connection.close();
    assert!(connection.is_closed());
    let error = connection.call(b"x", WAIT).await.unwrap_err();
    assert_eq!(
        (error.code, error.may_have_happened),
        (Code::Unavailable, false)
    );
}

#[tokio::test]
async fn oversized_request_is_rejected_before_sending() {
    let (_server, connection, _) = pair().await;
    let request = vec![0; FRAME_BYTES_MAX + 1];
    let error = connection.call(&request, WAIT).await.unwrap_err();
    assert_eq!((error.code, error.may_have_happened), (Code::Usage, false));
}

#[tokio::test]
async fn close_drains_requests_and_rejects_new_ones_as_not_executed() {
    let (server, connection, _) = pair().await;
    let busy = connection.clone();
    let in_progress = async move { busy.call(b"later", WAIT).await };
    let closing = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        let closed = server.close(WAIT);
        let rejected = async {
            tokio::time::sleep(Duration::from_millis(50)).await;
            let error = connection.call(b"x", WAIT).await.unwrap_err();
            assert_eq!(
                (error.code, error.may_have_happened),
                (Code::Busy, false),
                "{error}"
            );
        };
        tokio::join!(closed, rejected);
    };
    let (response, ()) = tokio::join!(in_progress, closing);
    assert_eq!(&response.unwrap()[..], b"here");
    let why = connection.closed().await;
    assert!(why.message.contains("stopping"), "{why}");
}

#[tokio::test]
async fn closing_does_not_wait_longer_than_its_grace() {
    let (server, connection, _) = pair().await;
    let stuck = connection.clone();
    let call = async move { stuck.call(b"never", WAIT).await };
    let closing = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        server.close(Duration::from_millis(100)).await;
    };
    let (result, ()) = tokio::join!(call, closing);
    let error = result.unwrap_err();
    assert_eq!(
        (error.code, error.may_have_happened),
        (Code::Unavailable, true)
    );
    // The server has ended the call, and not its timeout.
    assert!(error.message.contains("stopping"), "{error}");
}

/// Starts a server in its own runtime, so that a test can kill it: the socket closes without
/// notifying peers.
fn killable_server(
    credentials: &dfs_core::types::Credentials,
    listen: SocketAddr,
) -> (tokio::runtime::Runtime, SocketAddr) {
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .unwrap();
    let tls = ServerTls::new(credentials).unwrap();
    let service: Arc<dyn Service> = Arc::new(Echo);
    let server = std::thread::scope(|scope| {
        let bind =
            || runtime.block_on(async { bind(listen, Some(ServerParts::new(tls, service))).await });
        scope.spawn(bind).join().unwrap().unwrap()
    });
    let address = server.local_addr();
    (runtime, address)
}

async fn connect(client: &Endpoint, to: SocketAddr, tls: &ClientTls) -> Connection {
    client.connect(to, ALPN_CLIENT, tls, WAIT).await.unwrap()
}

#[tokio::test]
async fn killed_server_times_out_and_its_restart_is_detected_at_once() {
    let ca = crate::tests::support::Ca::new(1);
    let node = ca.node(1);
    let (runtime, address) = killable_server(&node, loopback());
    let tls = ClientTls::new(&ca.user()).unwrap();
    let client = client().await;
    let connection = connect(&client, address, &tls).await;
    connection.call(b"x", WAIT).await.unwrap();
    runtime.shutdown_background();
    // Its threads exit after the call returns, so it may respond until its socket is free.
    tokio::time::timeout(WAIT, async {
        while std::net::UdpSocket::bind(address).is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    })
    .await
    .unwrap();

    let deadline = Duration::from_millis(300);
    let error = tokio::time::timeout(WAIT, connection.call(b"x", deadline));
    let error = error.await.unwrap().unwrap_err();
    assert_eq!(
        (error.code, error.may_have_happened),
        (Code::Unavailable, true)
    );

    let (again, _) = killable_server(&node, address);
    // A packet on the old connection triggers a stateless reset. The idle timeout would give a
    // different reason.
    let why = tokio::time::timeout(WAIT, async {
        let _ = connection.call(b"x", WAIT).await;
        connection.closed().await
    });
    let why = why.await.unwrap();
    assert!(why.message.contains("restarted"), "{why}");
    connect(&client, address, &tls)
        .await
        .call(b"x", WAIT)
        .await
        .unwrap();
    again.shutdown_background();
}

#[tokio::test]
async fn ipv6_sockets_take_ipv4_clients_and_show_their_plain_address() {
    let ca = crate::tests::support::Ca::new(1);
    let listen = "[::]:0".parse().unwrap();
    let Ok(server) = crate::tests::support::server_at(&ca.node(1), listen).await else {
        eprintln!("SKIPPED: this machine has no IPv6");
        return;
    };
    let tls = ClientTls::new(&ca.user()).unwrap();
    let to = SocketAddr::new("127.0.0.1".parse().unwrap(), server.local_addr().port());
    let connection = connect(&client().await, to, &tls).await;
    let echoed = connection
        .call(&Bytes::from_static(b"x"), WAIT)
        .await
        .unwrap();
    assert_eq!(&echoed[..], b"x");
}
