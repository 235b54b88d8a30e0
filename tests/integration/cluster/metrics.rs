//! `/metrics`, and what a node tells systemd. tests/e2e/ops checks the metrics with a real
//! Prometheus, and the unit with a real systemd.

use crate::support::{Node, bytes, until};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::Stdio;
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(60);

/// Sends a request to a gateway, and returns the whole response.
fn send(node: &Node, gateway: &str, request: &str, key: &str) -> String {
    let mut words = node.ready_line.split_whitespace();
    let address = words.find_map(|word| word.strip_prefix(gateway)).unwrap();
    let mut socket = TcpStream::connect(address).unwrap();
    let key = match key {
        "" => String::new(),
        _ => format!("authorization: Bearer {key}\r\n"),
    };
    let head = format!("{request} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{key}\r\n");
    socket.write_all(head.as_bytes()).unwrap();
    let mut response = String::new();
    socket.read_to_string(&mut response).unwrap();
    response
}

/// Returns the value of a series; 0 if it is absent.
fn value(metrics: &str, series: &str) -> f64 {
    let mut lines = metrics.lines();
    let found = lines.find_map(|line| line.strip_prefix(series)?.strip_prefix(' '));
    found.map_or(0.0, |value| value.parse().unwrap())
}

#[test]
fn metrics_count_what_clients_did_and_no_request_invents_a_label() {
    let node = Node::start_with(&["--http", "127.0.0.1:0", "--s3", "127.0.0.1:0"]);
    node.dfs(&["user", "add", "prometheus"]).ok();
    let create = "--json key create --user prometheus --read-only --prefix /nowhere";
    let key = node.dfs(&create.split(' ').collect::<Vec<_>>()).json();
    let [id, secret] = ["access_key", "secret_key"].map(|field| key[field].as_str().unwrap());
    let key = format!("{id}:{secret}");

    node.dfs_with(&["put", "-", "/f"], &bytes(1, 1 << 20)).ok();
    node.dfs(&["get", "/f", node.path("copy").to_str().unwrap()])
        .ok();
    node.dfs(&["ls", "/missing"]).fails(3);
    assert!(send(&node, "http=", "GET /v1/files/f", &key).starts_with("HTTP/1.1 403"));
    assert!(send(&node, "http=", "GET /metrics", "").starts_with("HTTP/1.1 401"));
    send(&node, "http=", "INVENTED /healthz", "");
    send(&node, "http=", "GET /v1/invented", "");
    send(&node, "s3=", "GET /", "");

    // A request is counted after its response.
    let mut text = String::new();
    until(
        WITHIN,
        "the requests are counted, and the health is known",
        || {
            text = send(&node, "http=", "GET /metrics", &key);
            let missing = r#"dfs_call_failures_total{call="list",code="not_found"}"#;
            value(&text, missing) >= 1.0
                && value(&text, "dfs_read_bytes_total") >= f64::from(1 << 20)
                && value(
                    &text,
                    r#"dfs_health_check{code="few_nodes",severity="warning"}"#,
                ) == 1.0
        },
    );
    assert_eq!(value(&text, "dfs_written_bytes_total"), f64::from(1 << 20));
    assert_eq!(value(&text, "dfs_call_faults_total"), 0.0);
    assert_eq!(value(&text, "dfs_raft_leaders"), 2.0);
    let positive = [
        "dfs_cluster_health",
        "dfs_raft_commit_seconds_count",
        "dfs_raft_apply_seconds_count",
        "dfs_raft_leader_changes_total",
        r#"dfs_raft_applied_index{group="1"}"#,
        "dfs_wal_sync_seconds_sum",
        "dfs_wal_bytes",
        r#"dfs_certificate_expiry_timestamp_seconds{certificate="ca"}"#,
        r#"dfs_gateway_requests_total{gateway="http",operation="GET /v1/files",status="403"}"#,
        r#"dfs_gateway_requests_total{gateway="s3",operation="ListBuckets",status="403"}"#,
        r#"dfs_gateway_sent_bytes_total{gateway="s3"}"#,
        r#"dfs_gateway_connections{gateway="http"}"#,
        "process_resident_memory_bytes",
    ];
    for series in positive {
        assert!(value(&text, series) > 0.0, "{series} in {text}");
    }
    assert!(!text.to_lowercase().contains("invented"), "{text}");

    let printed = node.dfs(&["status", "--metrics"]).ok();
    assert!(
        value(
            &printed,
            r#"dfs_gateway_received_bytes_total{gateway="s3"}"#
        ) > 0.0
    );
}

#[test]
fn a_node_tells_systemd_when_it_serves_and_when_it_stops() {
    let node = Node::stopped();
    let systemd = UnixDatagram::bind(node.path("notify")).unwrap();
    systemd.set_read_timeout(Some(WITHIN)).unwrap();
    let receive = || {
        let mut buffer = [0; 1024];
        let length = systemd.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
    };
    let data = node.path("data");
    let mut command = node.command(&["serve", "--listen", "127.0.0.1:0", "--data"]);
    command.arg(data).env("NOTIFY_SOCKET", node.path("notify"));
    let mut child = (command.stdout(Stdio::null()).stderr(Stdio::null()).spawn()).unwrap();
    let starting = receive();
    let ready = receive();
    // SAFETY: sends a signal to a child that has not been waited for.
    unsafe { libc::kill(child.id() as i32, libc::SIGTERM) };
    let stopping = receive();
    assert!(child.wait().unwrap().success());
    assert!(starting.unwrap().starts_with("STATUS=starting"));
    assert!(ready.unwrap().starts_with("READY=1\nSTATUS=ready node=1 "));
    assert!(stopping.unwrap().starts_with("STOPPING=1\n"));
}
