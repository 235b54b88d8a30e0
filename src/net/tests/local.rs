//! Tests of connections within a process: they behave like those over QUIC.

use crate::endpoint::Endpoint;
use crate::peer::ALPN_CLIENT;
use crate::server::local::LocalConnection;
use crate::stream::Stream;
use crate::tests::support::{Ca, OPTIONS, WAIT, connect, node_peer, pattern, server};
use crate::tls::config::ClientTls;
use bytes::{Bytes, BytesMut};
use dfs_core::error::{Code, Result};
use dfs_core::limits::{FRAME_BYTES_MAX, STREAMS_MAX};
use futures::future::join_all;
use std::time::Duration;

const BULK: usize = 5 << 20;

async fn local_pair() -> (Endpoint, LocalConnection) {
    let server = server(&Ca::new(1).node(1)).await;
    let connection = server.local(node_peer(1)).unwrap().connect();
    (server, connection)
}

async fn call(connection: &LocalConnection, request: &[u8]) -> Result<Bytes> {
    let request = [Bytes::copy_from_slice(request)];
    connection.call_vectored(&request, WAIT).await
}

async fn start(connection: &LocalConnection, request: &str) -> Stream {
    let mut stream = connection.open_with_stall_timeout(WAIT).await.unwrap();
    stream.send_frame(request.as_bytes()).await.unwrap();
    stream
}

#[tokio::test]
async fn responses_and_errors_are_those_of_quic() {
    let ca = Ca::new(1);
    let server = server(&ca.node(1)).await;
    let local = server.local(node_peer(1)).unwrap().connect();
    let tls = ClientTls::new(&ca.node(1)).unwrap();
    let quic = connect(&server, ALPN_CLIENT, &tls).await.unwrap();
    let sized = [0, 1, 65_537, FRAME_BYTES_MAX, FRAME_BYTES_MAX + 1].map(pattern);
    let named = ["who", "later", "hang up"].map(Bytes::from);
    let outcome = |result: Result<Bytes>| result.map_err(|e| (e.code, e.may_have_happened));
    for request in sized.into_iter().chain(named) {
        let expected = outcome(quic.call(&request, WAIT).await);
        let found = outcome(call(&local, &request).await);
        assert!(found == expected, "a request of {} bytes", request.len());
    }
}

#[tokio::test]
async fn bulk_data_is_complete_and_in_order() {
    let (_server, connection) = local_pair().await;
    let body = pattern(BULK);
    let mut upload = start(&connection, "sink").await;
    for part in [0..7, 7..3 << 20, 3 << 20..BULK] {
        upload.send_bytes(body.slice(part)).await.unwrap();
    }
    upload.finish().unwrap();
    let expected = format!("{BULK} {}", blake3::hash(&body));
    assert_eq!(upload.recv_frame().await.unwrap().unwrap(), expected);

    let mut download = start(&connection, &format!("source {BULK}")).await;
    let mut received = BytesMut::new();
    while download.recv_into(&mut received, 100_000).await.unwrap() > 0 {}
    assert!(received == body);
}

#[tokio::test]
async fn a_writer_waits_for_the_reader() {
    let (_server, connection) = local_pair().await;
    let mut stream = start(&connection, "never").await;
    stream.set_stall_timeout(Duration::from_millis(100));
    stream.send_bytes(pattern(1 << 20)).await.unwrap();
    let mut sent = Ok(());
    for _ in 0..3 {
        sent = sent.and(stream.send_bytes(pattern(1 << 20)).await);
    }
    assert_eq!(sent.unwrap_err().code, Code::Unavailable);
}

#[tokio::test]
async fn calls_beyond_the_stream_limit_all_complete() {
    let (_server, connection) = local_pair().await;
    let connection = &connection;
    let calls = (0..2 * STREAMS_MAX).map(|number| async move {
        let request = number.to_le_bytes();
        assert_eq!(call(connection, &request).await.unwrap()[..], request);
    });
    join_all(calls).await;
}

#[tokio::test]
async fn responses_are_charged_to_the_budget() {
    let (_server, connection) = local_pair().await;
    // This does not divide the budget, so the next request still fits.
    let request = format!("count {}", 3 << 20);
    let mut held = Vec::new();
    loop {
        let mut stream = start(&connection, &request).await;
        if stream.recv_frame().await.unwrap().unwrap() == "busy" {
            break;
        }
        held.push(stream);
        assert!(held.len() <= OPTIONS.frames_kib_max / 1_024);
    }
    assert!(!held.is_empty());
}

#[tokio::test]
async fn a_closed_endpoint_serves_nothing() {
    let (server, connection) = local_pair().await;
    server.close(Duration::ZERO).await;
    let error = call(&connection, b"who").await.unwrap_err();
    assert_eq!((error.code, error.may_have_happened), (Code::Busy, false));
}
