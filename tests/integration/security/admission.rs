//! Admission tests against real nodes: invalid tokens, removed users, malformed input, resource
//! limits, and unsafe membership changes.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN, free_address};
use crate::support::dialer::{DIAL_TIMEOUT, Dialer, load_credentials};
use crate::support::{bytes, until};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Error};
use dfs_core::types::DfsPath;
use dfs_identity::{JoinToken, NodeFiles};
use dfs_net::{ALPN_CLIENT, ALPN_JOIN, ALPN_NODE, ClientTls, Connection, Stream};
use dfs_proto::{ClientRequest, ClientResponse, JoinResponse};
use futures::future::join_all;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

/// Asserts that a join with this token fails, and returns the error text. The attempt must leave
/// nothing that blocks a later join.
#[track_caller]
fn assert_join_fails(cluster: &mut Cluster, to: &str, token: &str, status: i32) -> String {
    let name = format!("rejected{}", cluster.members.len());
    let index = cluster.add(&name, &free_address(), &[]);
    let message = cluster.serve_fails(index, &["--join", to, "--token", token], status);
    assert!(
        !cluster.members[index].data.join("node").exists(),
        "{message}"
    );
    message
}

#[test]
fn a_join_with_a_wrong_used_expired_or_foreign_token_is_rejected() {
    let mut cluster = Cluster::start(1);
    let other = Cluster::start(1);
    let to = cluster.members[0].address.clone();

    let garbage = assert_join_fails(&mut cluster, &to, "not-a-token", 2);
    assert!(garbage.contains("token"), "{garbage}");
    let good = cluster.token(&[]);
    let mut mistyped = good.clone().into_bytes();
    let last = mistyped.len() - 3;
    mistyped[last] = if mistyped[last] == b'a' { b'b' } else { b'a' };
    let mistyped = String::from_utf8(mistyped).unwrap();
    let message = assert_join_fails(&mut cluster, &to, &mistyped, 2);
    assert!(message.contains("token"), "{message}");

    // The token pins another cluster's CA, which this node cannot present.
    let foreign = other.token(&[]);
    let message = assert_join_fails(&mut cluster, &to, &foreign, 5);
    assert!(message.contains("cluster"), "{message}");
    for users in [&["--client", "--user", "bob"][..], &["--user", "bob"]] {
        let users = cluster.token(users);
        let message = assert_join_fails(&mut cluster, &to, &users, 5);
        assert!(message.contains("the token is for a user"), "{message}");
    }
    let expired = cluster.token(&["--ttl", "1ms"]);
    let message = assert_join_fails(&mut cluster, &to, &expired, 5);
    assert!(message.contains("the token has expired"), "{message}");

    // Earlier rejections do not block a valid token, and that token works only once.
    let index = 1;
    let mut join = cluster.serve(index);
    join.args(["--join", &to, "--token", &good]);
    let mut joined = join.spawn().unwrap();
    until(HEALTHY_WITHIN, "the node joined", || {
        cluster.members[index].data.join("node").exists()
    });
    let message = assert_join_fails(&mut cluster, &to, &good, 5);
    joined.kill().unwrap();
    joined.wait().unwrap();
    assert!(message.contains("the token was used already"), "{message}");

    let mut login = cluster.command(&["login", &to, "--token", &foreign]);
    let output = login.output().unwrap();
    assert_eq!(output.status.code(), Some(5), "{output:?}");
}

/// Returns a token with the same id and a different secret, as an attacker would guess it.
fn with_another_secret(cluster: &Cluster, token: &str) -> String {
    let ca = load_credentials(&cluster.members[0].data.join("admin.dfs")).ca;
    let id = JoinToken::parse(token).unwrap().id();
    let other = JoinToken::create(&*Dialer::new().env.rng, id, &ca);
    assert_ne!(other.to_string(), token);
    other.to_string()
}

#[test]
fn a_login_with_a_wrong_used_expired_or_node_token_is_rejected() {
    let mut cluster = Cluster::start(1);
    let to = cluster.members[0].address.clone();
    let login = |token: &str, identity: &str| {
        cluster.dfs(&["--identity", identity, "login", &to, "--token", token])
    };
    // Checks text and JSON output, and that no identity file is written.
    let assert_login_fails = |token: &str, status: i32, why: &str, hint: &str| {
        let message = login(token, "eve.dfs").fails(status);
        assert!(
            message.starts_with("dfs: ") && message.contains(why),
            "{message}"
        );
        assert!(message.contains(hint), "{message}");
        assert!(!message.contains(token), "the token is shown: {message}");
        let line = ["--json", "--identity", "eve.dfs", "login", &to];
        let error = cluster.dfs(&[&line[..], &["--token", token]].concat());
        let error = error.error(status);
        let code = if status == 2 { "usage" } else { "denied" };
        assert_eq!(error["code"], code, "{error}");
        assert!(!cluster.path("eve.dfs").exists(), "{message}");
    };
    let create = ["--client", "--user", "bob"];
    let fresh = "makes a new one with `dfs token create --user NAME`";

    let good = cluster.token(&create);
    assert_login_fails("not-a-token", 2, "token", "");
    let wrong = with_another_secret(&cluster, &good);
    assert_login_fails(&wrong, 5, "the token is not known here", fresh);
    let expired = cluster.token(&[&create[..], &["--ttl", "1ms"]].concat());
    assert_login_fails(&expired, 5, "the token has expired", fresh);
    let nodes = cluster.token(&[]);
    let for_user = "make one with `dfs token create --client --user NAME`";
    assert_login_fails(&nodes, 5, "the token is for a node", for_user);
    // A wrong guess does not spend the token, and the token works only once.
    login(&good, "bob.dfs").ok();
    cluster.dfs(&["--identity", "bob.dfs", "ls", "/"]).ok();
    assert_login_fails(&good, 5, "the token was used already", fresh);
    cluster.dfs(&["--identity", "bob.dfs", "ls", "/"]).ok();

    // The node token is still unspent, and a guessed secret cannot be used to join either.
    let wrong = with_another_secret(&cluster, &nodes);
    let message = assert_join_fails(&mut cluster, &to, &wrong, 5);
    assert!(message.contains("the token is not known here"), "{message}");
    let index = cluster.add("joins", &free_address(), &[]);
    cluster.run_with(index, &["--join", &to, "--token", &nodes]);
}

#[test]
fn a_data_directory_of_another_cluster_does_not_join() {
    let mut cluster = Cluster::start(1);
    let mut other = Cluster::start(1);
    other.write("f", b"theirs");
    other.dfs(&["put", "f", "/f"]).ok();
    assert_eq!(other.stop(0), 0);
    let to = cluster.members[0].address.clone();
    let token = cluster.token(&[]);
    let message = other.serve_fails(0, &["--join", &to, "--token", &token], 2);
    assert!(
        message.contains("belongs to node 1 of another cluster"),
        "{message}"
    );
    // Neither cluster was harmed, and the token is still valid.
    other.run(0);
    assert_eq!(other.dfs(&["cat", "/f"]).ok(), "theirs");
    let index = cluster.join();
    assert_eq!(cluster.members[index].id, 2);
    // A certificate of the other cluster is rejected, because the CAs differ.
    let theirs = load_credentials(&other.members[0].data.join("admin.dfs"));
    let dialer = Dialer::new();
    let error = dialer.dial(&to, ALPN_CLIENT, &theirs).err().unwrap();
    assert_eq!(error.code.exit_status(), 5, "{error}");
}

#[test]
fn a_user_certificate_cannot_use_the_node_protocol() {
    let cluster = Cluster::start(1);
    let admin = load_credentials(&cluster.members[0].data.join("admin.dfs"));
    let dialer = Dialer::new();
    let to = &cluster.members[0].address;
    let error = dialer.dial(to, ALPN_NODE, &admin).err().unwrap();
    assert_eq!(error.code.exit_status(), 5, "{error}");
    dialer.dial(to, ALPN_CLIENT, &admin).unwrap();
}

#[test]
fn a_removed_users_connections_close_within_five_seconds() {
    let cluster = Cluster::start(3);
    let token = cluster.token(&["--client", "--user", "bob"]);
    let to = cluster.members[0].address.clone();
    let bob = cluster.path("bob.dfs").display().to_string();
    let login = ["--identity", &bob, "login", &to, "--token", &token];
    cluster.dfs(&login).ok();
    let credentials = load_credentials(Path::new(&bob));
    let as_bob = ["--identity", &bob, "--json"];
    assert_eq!(cluster.dfs(&[&as_bob[..], &["ls", "/"]].concat()).status, 0);
    let error = cluster.dfs(&[&as_bob[..], &["token", "create"]].concat());
    error.fails(5);

    // Open a connection to every node, and start an upload.
    cluster.dfs(&["chmod", "1777", "/"]).ok();
    let dialer = Dialer::new();
    let open: Vec<Connection> = (cluster.members.iter())
        .map(|member| dialer.dial(&member.address, ALPN_CLIENT, &credentials))
        .collect::<Result<_, _>>()
        .unwrap();
    let mut put = cluster.command_at(1, &[&as_bob[..], &["put", "-", "/bobs"]].concat());
    put.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut put = put.spawn().unwrap();
    let mut pipe = put.stdin.take().unwrap();
    std::io::Write::write_all(&mut pipe, &bytes(1, 17 << 20)).unwrap();
    until(HEALTHY_WITHIN, "the put is in progress", || {
        !cluster.members[0].files("chunks").is_empty()
    });

    cluster.dfs(&["user", "rm", "bob"]).ok();
    for connection in &open {
        let closed = async { tokio::time::timeout(DIAL_TIMEOUT, connection.closed()).await };
        let why = dialer.runtime.block_on(closed).expect("it was closed");
        assert!(why.message.contains("user bob was removed"), "{why}");
    }
    drop(pipe);
    let output = put.wait_with_output().unwrap();
    let message = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(5), "{message}");
    cluster.dfs(&["stat", "/bobs"]).fails(3);
    for member in &cluster.members {
        let error = dialer.dial(&member.address, ALPN_CLIENT, &credentials);
        assert_eq!(error.err().unwrap().code.exit_status(), 5);
    }
    // The removed user's unfinished upload does not affect other users.
    cluster.dfs(&["ls", "/"]).ok();
}

/// The result of sending one stream of garbage.
enum Sent {
    /// The stream holds half a frame and is never finished.
    Open(Stream),
    /// The stream ended, with the node's response if there was one.
    Ended(Option<Bytes>),
}

/// Sends garbage whose kind depends on `round`: a well-delimited frame, raw bytes, or the start of
/// a frame of `frame_bytes`.
async fn send_garbage(
    connection: &Connection,
    round: u64,
    frame_bytes: u32,
) -> Result<Sent, Error> {
    let garbage = bytes(round, [0, 1, 3, 40, 900, 70_000][round as usize % 6]);
    let mut stream = connection.open().await?;
    match round % 3 {
        0 => stream.send_frame(&garbage).await?,
        1 => stream.send_bytes(garbage.into()).await?,
        _ => {
            let half = [&frame_bytes.to_le_bytes()[..], &garbage].concat();
            stream.send_bytes(half.into()).await?;
            return Ok(Sent::Open(stream));
        }
    }
    stream.finish()?;
    Ok(Sent::Ended(stream.recv_frame().await.ok().flatten()))
}

/// Asserts that the node still serves requests and has not panicked.
#[track_caller]
fn assert_still_serving(cluster: &mut Cluster) {
    cluster.write("f", &bytes(9, 3 << 20));
    cluster.dfs(&["put", "f", "/f"]).ok();
    cluster.dfs(&["get", "/f", "back"]).ok();
    cluster.dfs(&["fsck"]).ok();
    assert_eq!(cluster.stop(0), 0);
    let log = cluster.log(0);
    assert!(!log.contains("panic"), "{log}");
}

/// The live nodes reject the user. An unresponsive node must not turn that into a transient error.
#[test]
fn a_removed_user_is_denied_also_while_a_node_is_down() {
    let mut cluster = Cluster::start(3);
    let token = cluster.token(&["--client", "--user", "bob"]);
    let to = cluster.members[0].address.clone();
    let bob = cluster.path("bob.dfs").display().to_string();
    let login = ["--identity", &bob, "login", &to, "--token", &token];
    cluster.dfs(&login).ok();
    let all: Vec<_> = (cluster.members.iter())
        .map(|member| member.address.clone())
        .collect();
    let all = all.join(",");
    let as_bob = ["--identity", &bob, "--cluster", &all, "--json"];
    let ls = [&as_bob[..], &["--timeout", "60s", "ls", "/"]].concat();
    cluster.dfs(&ls).ok();
    cluster.dfs(&["user", "rm", "bob"]).ok();
    cluster.kill(2);
    // The other nodes may learn of the removal a moment later.
    until(HEALTHY_WITHIN, "the user is rejected", || {
        cluster.dfs(&ls).status != 0
    });
    let error = cluster.dfs(&ls).error(5);
    let message = error["message"].as_str().unwrap();
    assert!(message.contains("rejected at 2 of 3 addresses"), "{error}");
    for member in &cluster.members {
        assert!(message.contains(&member.address), "{error}");
    }
}

#[test]
fn malformed_oversized_and_unfinished_frames_do_no_harm() {
    let mut cluster = Cluster::start(1);
    let dialer = Dialer::new();
    let to = cluster.members[0].address.clone();
    let data = cluster.members[0].data.clone();
    let admin = load_credentials(&data.join("admin.dfs"));
    // Also use the node's own certificate: frames from a node are not trusted to be well-formed
    // either.
    let node = NodeFiles::load(&data).unwrap().unwrap().credentials;
    let mut kept = Vec::new();
    for (alpn, identity) in [(ALPN_CLIENT, &admin), (ALPN_NODE, &node)] {
        let connection = dialer.dial(&to, alpn, identity).unwrap();
        for round in 0..60 {
            // Any response is acceptable.
            let sent = send_garbage(&connection, round, 1_000_000);
            let limited = async { tokio::time::timeout(DIAL_TIMEOUT, sent).await };
            if let Ok(Ok(Sent::Open(stream))) = dialer.runtime.block_on(limited) {
                kept.push(stream);
            }
        }
    }
    assert!(!kept.is_empty());
    assert_still_serving(&mut cluster);
}

/// A joining peer has no certificate yet, so anyone who knows the address can send this.
#[test]
fn garbage_from_unauthenticated_peers_does_no_harm() {
    let mut cluster = Cluster::start(1);
    let dialer = Dialer::new();
    let to = cluster.members[0].address.clone();
    let token = cluster.token(&["--client", "--user", "bob"]);
    let pin = JoinToken::parse(&token).unwrap().pin();
    let unauthenticated = ClientTls::pinned(pin).unwrap();
    let mut kept = Vec::new();
    let mut responses = 0;
    for round in 0..36 {
        // A length that a join request may have, and one that is far too large.
        let frame_bytes = [1_000, 1_000_000][round as usize / 3 % 2];
        // Use a new connection each time: it allows two streams, and each half frame would hold
        // one.
        let connection = dialer.dial_as(&to, ALPN_JOIN, &unauthenticated).unwrap();
        let sent = send_garbage(&connection, round, frame_bytes);
        let limited = async { tokio::time::timeout(DIAL_TIMEOUT, sent).await };
        match dialer.runtime.block_on(limited).expect("the node responds") {
            Ok(Sent::Open(stream)) => kept.push((connection, stream)),
            Ok(Sent::Ended(Some(frame))) => match codec::decode(&frame).unwrap() {
                JoinResponse::Failed(error) => {
                    assert_eq!(error.code, Code::Usage, "{error}");
                    responses += 1;
                }
                JoinResponse::Joined(_) => panic!("garbage was admitted"),
            },
            // The node closed the stream.
            Ok(Sent::Ended(None)) | Err(_) => {}
        }
        // Stay below the node's rate limit of ten join requests per second, so that it parses each
        // one.
        std::thread::sleep(Duration::from_millis(150));
    }
    assert!(responses >= 12, "{responses} of the frames got a response");
    // Valid peers are admitted while these streams are held open.
    assert_eq!(kept.len(), 12);
    let login = ["--identity", "bob.dfs", "login", &to, "--token", &token];
    cluster.dfs(&login).ok();
    cluster.dfs(&["--identity", "bob.dfs", "ls", "/"]).ok();
    let index = cluster.join();
    assert_eq!(cluster.members[index].id, 2);
    cluster.until_clean();
    assert_eq!(cluster.stop(index), 0);
    cluster.run(index);
    assert_still_serving(&mut cluster);
}

/// Returns whether the node's metrics show a `busy` for this kind of request.
fn has_counted_busy(cluster: &Cluster, call: &str) -> bool {
    let series = format!(r#"dfs_call_failures_total{{call="{call}",code="busy"}}"#);
    cluster.dfs(&["status", "--metrics"]).ok().contains(&series)
}

#[test]
fn a_request_for_which_the_node_has_no_memory_is_counted() {
    const FRAME_BYTES: u32 = 8 << 20;
    let cluster = Cluster::start(1);
    let to = cluster.members[0].address.clone();
    let token = cluster.token(&["--client", "--user", "bob"]);
    let login = ["--identity", "bob.dfs", "login", &to, "--token", &token];
    cluster.dfs(&login).ok();
    let dialer = Dialer::new();
    let bob = load_credentials(&cluster.path("bob.dfs"));
    let connection = dialer.dial(&to, ALPN_CLIENT, &bob).unwrap();
    // The node holds each of these frames while it waits for the last byte.
    let body = vec![0; FRAME_BYTES as usize - 1];
    let unfinished = Bytes::from([&FRAME_BYTES.to_le_bytes()[..], &body].concat());
    let send = async || {
        let mut stream = connection.open().await?;
        stream.send_bytes(unfinished.clone()).await?;
        Ok::<_, Error>(stream)
    };
    let mut held = Vec::new();
    until(HEALTHY_WITHIN, "a rejected request is counted", || {
        held.extend(dialer.runtime.block_on(join_all([(); 4].map(|()| send()))));
        has_counted_busy(&cluster, "unread")
    });
}

/// Either node can be decommissioned, but not both.
#[test]
fn of_two_concurrent_node_removals_only_one_succeeds() {
    let cluster = Cluster::start(3);
    cluster.until_clean();
    let remove = |node| {
        let mut command = cluster.command(&["node", "remove", node, "--force"]);
        command.stdout(Stdio::null()).stderr(Stdio::piped());
        command.spawn().unwrap()
    };
    let both = [remove("2"), remove("3")].map(|child| child.wait_with_output().unwrap());
    let mut codes = both.each_ref().map(|ran| ran.status.code());
    codes.sort_unstable();
    assert_eq!(codes, [Some(0), Some(4)], "{both:?}");
    cluster.dfs(&["mkdir", "/d"]).ok();
}

#[test]
fn a_duplicate_advertised_address_is_detected_and_harmless() {
    let mut cluster = Cluster::start(2);
    let taken = cluster.members[1].address.clone();
    let token = cluster.token(&[]);
    let index = cluster.add("third", &free_address(), &[]);
    let to = cluster.members[0].address.clone();
    let advertised = ["--join", &to, "--token", &token, "--advertise", &taken];
    let error = cluster.serve_fails(index, &advertised, 1);
    assert!(error.contains("another node answers there"), "{error}");
    // Only a join is checked in advance; a restart may change the address.
    cluster.run_with(index, &advertised[..4]);
    cluster.until_health("green", HEALTHY_WITHIN);
    assert_eq!(cluster.stop(index), 0);
    cluster.run_with(index, &advertised[4..]);
    until(
        HEALTHY_WITHIN,
        "the status reports the duplicate address",
        || {
            let ran = cluster.dfs(&["--json", "status"]);
            ran.stdout
                .contains(&format!("have the same address ({taken})"))
        },
    );
    // A peer that dials this address can tell from the certificate which node it reached.
    cluster.write("f", &bytes(3, 200_000));
    for reader in [0, 1] {
        let put = ["put", "--overwrite", "f", "/f"];
        cluster.dfs_at(reader, &put).ok();
        cluster.dfs_at(reader, &["get", "-f", "/f", "back"]).ok();
        assert!(std::fs::read(cluster.path("back")).unwrap() == bytes(3, 200_000));
    }
    // With its own address, the node is a normal member again.
    assert_eq!(cluster.stop(index), 0);
    cluster.run(index);
    cluster.until_health("green", HEALTHY_WITHIN);
    cluster.dfs(&["fsck"]).ok();
}

mod slow {
    use super::*;

    /// Idle clients hold all connections that a node accepts. New clients and other nodes must still be
    /// served. Slow in a debug build.
    #[test]
    fn ten_thousand_idle_connections_do_no_harm() {
        let cluster = Cluster::start(3);
        let admin = load_credentials(&cluster.members[0].data.join("admin.dfs"));
        let to: SocketAddr = cluster.members[0].address.parse().unwrap();
        let mut dialers = Vec::new();
        let mut open = Vec::new();
        let mut rejected = 0;
        for _ in 0..10 {
            let dialer = Dialer::new();
            let tls = ClientTls::new(&admin).unwrap();
            for _ in 0..16 {
                let dial = || dialer.endpoint.connect(to, ALPN_CLIENT, &tls, DIAL_TIMEOUT);
                let dials = (0..64).map(|_| dial());
                let dialled = dialer.runtime.block_on(futures::future::join_all(dials));
                for connection in dialled {
                    match connection {
                        Ok(connection) => open.push(connection),
                        Err(_) => rejected += 1,
                    }
                }
            }
            dialers.push(dialer);
        }
        let alive = open.iter().filter(|open| !open.is_closed()).count();
        eprintln!("{alive} connections open, {rejected} rejected");
        assert!(alive >= 9_000, "{alive} open, {rejected} rejected");
        assert!(
            alive < open.len() + rejected,
            "the number of connections is not limited"
        );
        // The nodes can still reach each other: reads and writes work, even after a node restarts and
        // has to reconnect.
        let mut cluster = cluster;
        cluster.kill(1);
        cluster.run(1);
        cluster.write("f", &bytes(9, 3 << 20));
        cluster.dfs_at(1, &["put", "--ack", "all", "f", "/f"]).ok();
        cluster.until_health("green", HEALTHY_WITHIN);
        let status = format!("/proc/{}/status", cluster.pid(0));
        let status = std::fs::read_to_string(status).unwrap();
        let rss = status
            .lines()
            .find_map(|line| line.strip_prefix("RssAnon:"));
        let rss = rss.and_then(|text| text.trim().split(' ').next()?.parse::<u64>().ok());
        eprintln!("anonymous memory: {} KiB", rss.unwrap());
        assert!(rss.unwrap() < 2 << 20, "{rss:?} KiB");
        drop((open, dialers));
        until(HEALTHY_WITHIN, "the node accepts connections again", || {
            cluster.dfs_at(0, &["--timeout", "2s", "ls", "/"]).status == 0
        });
        cluster.dfs(&["fsck"]).ok();
    }

    /// A user sends many requests and reads no response. Beyond a limit the node buffers nothing more
    /// for that user, and other users are not affected.
    #[test]
    fn unread_responses_are_limited_per_user() {
        let cluster = Cluster::start(1);
        let many = cluster.path("many");
        std::fs::create_dir(&many).unwrap();
        for number in 0..4_096 {
            std::fs::write(many.join(format!("{number:0200}")), "").unwrap();
        }
        cluster.dfs(&["put", "-q", "-r", "many", "/many"]).ok();
        let to = cluster.members[0].address.clone();
        let token = cluster.token(&["--client", "--user", "bob"]);
        let login = ["--identity", "bob.dfs", "login", &to, "--token", &token];
        cluster.dfs(&login).ok();
        let bob = load_credentials(&cluster.path("bob.dfs"));
        let dialer = Dialer::new();
        let [greedy, other] = [0, 1].map(|_| dialer.dial(&to, ALPN_CLIENT, &bob).unwrap());
        let request = ClientRequest::List {
            path: DfsPath::parse("/many").unwrap(),
            after: None,
            limit: 4_096,
            attrs: false,
            known: None,
            with_position: false,
        };
        let call = request.encode();
        let streams = async {
            let mut streams = Vec::new();
            // Each response is about one megabyte.
            for _ in 0..400 {
                let mut stream = greedy.open().await?;
                stream.send_frame(&call).await?;
                stream.finish()?;
                streams.push(stream);
            }
            Ok::<_, Error>(streams)
        };
        let held = dialer.runtime.block_on(streams).unwrap();
        let list = || {
            let response = dialer.runtime.block_on(other.call(&call, DIAL_TIMEOUT));
            response.and_then(|response| codec::decode::<ClientResponse>(&response))
        };
        until(
            HEALTHY_WITHIN,
            "the user's response budget is exhausted",
            || matches!(list(), Ok(ClientResponse::Failed(error)) if error.code == Code::Busy),
        );
        cluster.dfs(&["ls", "/many"]).ok();
        until(HEALTHY_WITHIN, "the dropped responses are counted", || {
            has_counted_busy(&cluster, "list")
        });
        drop(held);
        greedy.close();
        until(HEALTHY_WITHIN, "the user is served again", || {
            matches!(list(), Ok(ClientResponse::List { .. }))
        });
    }

    #[test]
    fn unsafe_membership_changes_are_rejected_with_a_remedy() {
        let mut cluster = Cluster::start(3);
        let local = cluster.write("large", &bytes(1, 300_000));
        cluster
            .dfs(&["put", "-q", local.to_str().unwrap(), "/large"])
            .ok();
        cluster.until_clean();
        let rejected = |cluster: &Cluster, line: &[&str], parts: &[&str]| {
            let error = cluster.dfs(&[&["--json"], line].concat()).error(4);
            let message = format!("{} {}", error["message"], error["hint"]);
            for part in parts {
                assert!(message.contains(part), "{line:?}: {message}");
            }
        };
        let drain = ["node", "drain", "3"];
        let copies = ["2 nodes for 3 copies", "join another node first"];
        rejected(&cluster, &drain, &copies);
        rejected(&cluster, &["node", "weight", "3", "0"], &copies);
        cluster.dfs(&["node", "weight", "9", "0"]).fails(3);
        let missing = |cluster: &Cluster| {
            let ring = &cluster.status()["ring"];
            let count = |name: &str| ring[name].as_u64().unwrap();
            (count("under_replicated"), count("without_node"))
        };
        assert_eq!(missing(&cluster), (0, 0));
        rejected(
            &cluster,
            &["node", "remove", "3"],
            &["node drain 3", "--force"],
        );
        cluster.kill(2);
        // The cluster tolerates this loss but not a second one, even while the dead node still appears
        // online.
        let voters = [
            "would have 1 of 3 voters",
            "bring another of its nodes back",
        ];
        rejected(&cluster, &["node", "remove", "2", "--force"], &voters);
        until(Duration::from_secs(60), "the node is offline", || {
            let ran = cluster.dfs(&["--json", "node", "ls"]);
            ran.stdout.contains("\"offline\"")
        });
        // No node is left to take the third copy.
        until(HEALTHY_WITHIN, "the missing copy is counted", || {
            missing(&cluster) == (1, 1)
        });
        assert!(
            cluster.status()["reasons"]
                .to_string()
                .contains("no node to be placed on")
        );
        rejected(&cluster, &["node", "remove", "2", "--force"], &voters);
        rejected(&cluster, &drain, &copies);
        cluster.dfs(&["node", "drain", "9"]).fails(3);
        cluster.dfs(&["node", "remove", "9", "--force"]).fails(3);
        cluster.dfs(&["node", "remove", "3", "--force"]).ok();
        cluster.dfs(&["ls", "/"]).ok();
        // Repeat to catch a race: errors of tasks that stop with the node must not replace the real
        // cause and its exit status.
        for _ in 0..20 {
            let message = cluster.serve_fails(2, &[], 5);
            assert!(
                message.contains("was removed from the cluster"),
                "{message}"
            );
            assert!(!message.contains("has stopped"), "{message}");
        }
    }
}
