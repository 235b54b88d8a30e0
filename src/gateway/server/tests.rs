//! The server's time-outs and limits. Most tests use an in-memory socket and a paused clock.

use crate::body::READ_STALL_MAX;
use crate::connection::{Connection, HEAD_BYTES_MAX, IDLE_TIMEOUT};
use crate::pace::WRITE_STALL_MAX;
use crate::{CancellationToken, Handler, Listener, Metrics, Peer, RequestBody, RequestId};
use bytes::Bytes;
use dfs_client::{Env, real_env};
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore};
use tokio::time::{Instant, sleep, timeout};

const SECOND: Duration = Duration::from_secs(1);
const GET: &[u8] = b"GET /ignore HTTP/1.1\r\n\r\n";

fn env() -> Env {
    real_env(tokio::runtime::Handle::current())
}

/// Responds with `[TEXT]`, where the text says what became of the body.
async fn respond(mut request: Request<RequestBody>) -> Response<Full<Bytes>> {
    let path = request.uri().path().to_owned();
    if path == "/late" {
        sleep(10 * READ_STALL_MAX).await;
    }
    let text = match path.as_str() {
        "/ignore" => "ignored".into(),
        "/large" => "x".repeat(1 << 20),
        "/endless" => {
            let peer = request.extensions().get::<Peer>().unwrap();
            peer.closing().cancelled().await;
            "closing".into()
        }
        "/panic" => panic!("a planned panic"),
        _ => match request.body_mut().collect().await {
            Ok(body) => body.to_bytes().len().to_string(),
            Err(error) => {
                let again = request.body_mut().frame().await;
                format!("{:?} {}", error.kind(), matches!(again, Some(Err(_))))
            }
        },
    };
    Response::new(format!("[{text}]").into())
}

/// Returns the client's end of a new connection, and the semaphore that gets its permit back.
fn connect(handler: Handler) -> (DuplexStream, Arc<Semaphore>) {
    let (client, server) = tokio::io::duplex(16 << 10);
    let env = env();
    let permits = Arc::new(Semaphore::new(1));
    let connection = Connection {
        env: env.clone(),
        handler,
        meter: Arc::new(Metrics::default().meter("http")),
        remote: "127.0.0.1:1".parse().unwrap(),
        is_tls: false,
        current: Default::default(),
        closing: CancellationToken::new(),
        has_unread_bytes: false.into(),
        _permit: permits.clone().try_acquire_owned().unwrap(),
    };
    let serving = Box::pin(connection.serve(server, |_| false, None));
    env.spawn.spawn("connection", serving);
    (client, permits)
}

async fn start_put(path: &str, bytes: usize, header: &str) -> DuplexStream {
    let (mut client, _) = connect(Handler::new(respond));
    let head = format!("PUT {path} HTTP/1.1\r\ncontent-length: {bytes}\r\n{header}\r\n");
    client.write_all(head.as_bytes()).await.unwrap();
    client
}

/// Reads up to the end of a response of `respond`, or of the connection.
async fn response(client: &mut (impl AsyncRead + Unpin)) -> String {
    let mut text = String::new();
    while !text.ends_with(']') {
        match client.read_u8().await {
            Ok(byte) => text.push(byte.into()),
            Err(_) => break,
        }
    }
    text
}

#[tokio::test(start_paused = true)]
async fn a_body_fails_if_it_trickles_and_not_if_it_is_only_slow() {
    for (bytes_per_second, expected) in [(0, "TimedOut"), (400, "TimedOut"), (2_000, "[200000]")] {
        let client = start_put("/read", 200_000, "").await;
        let (mut reader, mut writer) = tokio::io::split(client);
        let sending = async {
            for _ in 0..1_000 {
                let _ = writer.write_all(&vec![0; bytes_per_second]).await;
                sleep(SECOND).await;
            }
        };
        tokio::select! {
            text = response(&mut reader) => assert!(text.contains(expected), "{text}"),
            () = sending => panic!("no response at {bytes_per_second} bytes a second"),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_time_that_a_handler_takes_is_not_the_clients() {
    let mut client = start_put("/late", 1 << 20, "").await;
    client.write_all(&vec![0; 1 << 20]).await.unwrap();
    assert!(response(&mut client).await.ends_with("[1048576]"));
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_cut_off_never_seems_to_end() {
    let mut client = start_put("/read", 10, "").await;
    client.write_all(b"12345").await.unwrap();
    client.shutdown().await.unwrap();
    let text = response(&mut client).await;
    assert!(text.ends_with("[UnexpectedEof true]"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn a_short_unread_body_keeps_the_connection() {
    let mut client = start_put("/ignore", 100_000, "").await;
    client.write_all(&vec![0; 100_000]).await.unwrap();
    assert!(!response(&mut client).await.contains("connection: close"));
    client.write_all(GET).await.unwrap();
    assert!(response(&mut client).await.ends_with("[ignored]"));
}

#[tokio::test(start_paused = true)]
async fn a_client_that_sends_a_long_unread_body_still_gets_the_response() {
    let mut client = start_put("/ignore", 4 << 20, "").await;
    client.write_all(&vec![0; 4 << 20]).await.unwrap();
    assert!(response(&mut client).await.contains("connection: close"));
}

#[tokio::test(start_paused = true)]
async fn an_unwanted_body_is_not_asked_for() {
    let mut client = start_put("/ignore", 10, "expect: 100-continue\r\n").await;
    let text = response(&mut client).await;
    assert!(text.starts_with("HTTP/1.1 200") && text.contains("connection: close"));
}

#[tokio::test(start_paused = true)]
async fn a_response_in_place_of_100_continue_closes_the_connection() {
    for (header, closes) in [("expect: 100-continue\r\n", true), ("", false)] {
        let mut client = start_put("/read", 0, header).await;
        let text = response(&mut client).await;
        assert!(text.ends_with("[0]"), "{text}");
        assert_eq!(text.contains("connection: close"), closes, "{text}");
    }
}

#[tokio::test(start_paused = true)]
async fn oversized_headers_get_431() {
    let long = format!("x: {}\r\n", "a".repeat(2 * HEAD_BYTES_MAX));
    for header in [long, "x: a\r\n".repeat(300)] {
        let mut client = start_put("/read", 0, &header).await;
        assert!(response(&mut client).await.starts_with("HTTP/1.1 431"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_ends_if_its_client_neither_asks_nor_reads() {
    let cases: [(&[u8], _); 4] = [
        (b"", IDLE_TIMEOUT),
        (b"GET / HT", IDLE_TIMEOUT),
        (GET, IDLE_TIMEOUT),
        (b"GET /large HTTP/1.1\r\n\r\n", WRITE_STALL_MAX),
    ];
    for (sent, limit) in cases {
        let (mut client, permits) = connect(Handler::new(respond));
        let started = Instant::now();
        client.write_all(sent).await.unwrap();
        let ended = timeout(limit + SECOND, permits.acquire()).await;
        assert!(ended.is_ok() && started.elapsed() >= limit, "{sent:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_read_ends_when_its_client_vanishes() {
    let (mut client, permits) = connect(Handler::new(respond));
    client
        .write_all(b"GET /late HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    sleep(SECOND).await;
    drop(client);
    assert!(timeout(SECOND, permits.acquire()).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn a_change_runs_to_its_end_after_its_client_has_vanished() {
    let finished = Arc::new(Notify::new());
    let notify = finished.clone();
    let (mut client, permits) = connect(Handler::new(move |request: Request<RequestBody>| {
        let peer = request.extensions().get::<Peer>().unwrap().clone();
        let notify = notify.clone();
        async move {
            peer.cancellation().cancelled().await;
            sleep(10 * SECOND).await;
            notify.notify_one();
            Response::new(Full::<Bytes>::default())
        }
    }));
    client
        .write_all(b"DELETE / HTTP/1.1\r\n\r\n")
        .await
        .unwrap();
    sleep(SECOND).await;
    drop(client);
    sleep(SECOND).await;
    assert_eq!(permits.available_permits(), 0, "it counts as a connection");
    timeout(20 * SECOND, finished.notified()).await.unwrap();
}

#[tokio::test]
async fn an_endless_request_gives_way_to_a_new_connection() {
    let listener = Listener::bind("127.0.0.1:0".parse().unwrap(), None, 1).unwrap();
    let address = listener.address();
    let env = env();
    let stopping = CancellationToken::new();
    let clients = async {
        // The first response shows that the server has both requests.
        let mut endless = TcpStream::connect(address).await.unwrap();
        let requests = [GET, b"GET /endless HTTP/1.1\r\n\r\n"].concat();
        endless.write_all(&requests).await.unwrap();
        assert!(response(&mut endless).await.ends_with("[ignored]"));
        let mut new = TcpStream::connect(address).await.unwrap();
        new.write_all(GET).await.unwrap();
        assert!(response(&mut endless).await.ends_with("[closing]"));
        assert!(response(&mut new).await.ends_with("[ignored]"));
        stopping.cancel();
    };
    let meter = Metrics::default().meter("http");
    let serving = listener.serve(&env, Handler::new(respond), meter, &stopping);
    let both = futures::future::join(serving, clients);
    timeout(60 * SECOND, both).await.unwrap();
}

#[tokio::test]
async fn the_listener_evicts_at_its_limit_survives_a_panic_and_finishes_requests_at_a_stop() {
    let listener = Listener::bind("127.0.0.1:0".parse().unwrap(), None, 2).unwrap();
    let address = listener.address();
    let env = env();
    let stopping = CancellationToken::new();
    let send = async |request: &[u8]| {
        let mut client = TcpStream::connect(address).await.unwrap();
        client.write_all(request).await.unwrap();
        client
    };
    let clients = async {
        let mut panicking = send(b"GET /panic HTTP/1.1\r\n\r\n").await;
        assert_eq!(response(&mut panicking).await, "");

        let mut silent = send(b"").await;
        let _partial = send(b"GET / HT").await;
        let head = b"PUT /read HTTP/1.1\r\ncontent-length: 2\r\nexpect: 100-continue\r\n\r\n";
        let mut busy = send(head).await;
        assert_eq!(response(&mut silent).await, "");
        // The first byte of `100 Continue` shows that the handler runs.
        busy.read_u8().await.unwrap();

        stopping.cancel();
        while TcpStream::connect(address).await.is_ok() {
            tokio::task::yield_now().await;
        }
        busy.write_all(b"ab").await.unwrap();
        assert!(response(&mut busy).await.ends_with("[2]"));
    };
    let meter = Metrics::default().meter("http");
    let serving = listener.serve(&env, Handler::new(respond), meter, &stopping);
    let both = futures::future::join(serving, clients);
    timeout(60 * SECOND, both).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn warnings_of_a_handler_and_of_its_body_name_the_request() {
    // With a single dispatcher, tracing lets the thread of another test disable the span for good.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let file = tempfile::NamedTempFile::new().unwrap();
    let log = tracing_subscriber::fmt()
        .with_env_filter("warn")
        .with_ansi(false);
    let log = log.with_writer(file.reopen().unwrap());
    let _default = tracing::subscriber::set_default(log.finish());
    let (mut client, _) = connect(Handler::new(|request: Request<RequestBody>| async move {
        tracing::warn!("in the handler");
        let body = Full::<Bytes>::from(format!("[{}]", RequestId::of(&request)));
        Response::new(body.map_frame(|frame| {
            tracing::warn!("in the body");
            frame
        }))
    }));
    client.write_all(GET).await.unwrap();
    let text = response(&mut client).await;
    let (_, id) = text.trim_end_matches(']').rsplit_once('[').unwrap();
    let log = std::fs::read_to_string(file.path()).unwrap();
    let span = format!("request{{id={id}}}");
    assert_eq!(log.matches(&span).count(), 2, "{log}");
}
