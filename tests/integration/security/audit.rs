//! What an administrator can see of users and impose on them: authors, the audit log, rate limits.

use crate::support::dialer::{DIAL_TIMEOUT, Dialer, load_credentials};
use crate::support::{CommandResult, Node, bytes, until};
use dfs_client::types::{DfsPath, ReadLevel};
use dfs_client::{Client, ClientTls, ConnectOptions, Identity, real_env};
use dfs_core::codec;
use dfs_core::types::{Ack, GroupId, OpSeq, SessionId, SessionSlot, ShardTime};
use dfs_net::ALPN_CLIENT;
use dfs_proto::{AttrChanges, ClientRequest, ClientResponse, Mutation, Op};
use futures::future::try_join_all;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::time::Instant;

/// Logs a new user in, and returns the token. The identity file has the user's name.
fn log_in(node: &Node, name: &str) -> String {
    let token = node.dfs(&["token", "create", "--user", name]).ok();
    let token = token.trim().to_owned();
    node.dfs(&[
        "login",
        &node.address,
        "--token",
        &token,
        "--identity",
        name,
    ])
    .ok();
    token
}

fn as_bob(node: &Node, args: &[&str]) -> CommandResult {
    node.dfs(&[&["--identity", "bob"], args].concat())
}

fn audit_text(node: &Node, file: &str) -> String {
    std::fs::read_to_string(node.path("data/audit").join(file)).unwrap_or_default()
}

/// Returns whether a line of the file has all these fields.
fn has_line(node: &Node, file: &str, fields: &Value) -> bool {
    let text = audit_text(node, file);
    let fields = fields.as_object().unwrap();
    let mut lines = text.lines().flat_map(serde_json::from_str::<Value>);
    lines.any(|line| fields.iter().all(|(name, value)| line[name] == *value))
}

#[test]
fn versions_name_their_authors_and_the_audit_log_names_denials_and_acts() {
    let mut node = Node::start();
    let join_token = log_in(&node, "bob");
    node.write("local", b"text");
    for (path, mode) in [("/shared", "666"), ("/private", "600")] {
        node.dfs_with(&["put", "-", path], b"first").ok();
        node.dfs(&["chmod", mode, path]).ok();
    }
    as_bob(&node, &["put", "--overwrite", "local", "/shared"]).ok();
    let stat = node.dfs(&["--json", "stat", "/shared"]).json();
    assert_eq!([&stat["owner"], &stat["author"]], ["admin", "bob"]);
    assert!(node.dfs(&["stat", "/shared"]).ok().contains("author: bob"));
    let versions = node.dfs(&["--json", "versions", "/shared"]).json();
    let authors = [0, 1].map(|index| &versions["versions"][index]["author"]);
    assert_eq!(authors, ["bob", "admin"]);

    as_bob(&node, &["cat", "/private"]).fails(5);
    as_bob(&node, &["user", "add", "eve"]).fails(5);
    let key = as_bob(&node, &["--json", "key", "create"]).json();
    let secret = key["secret_key"].as_str().unwrap();
    // A mistake: the secret instead of the id.
    as_bob(&node, &["key", "rm", "--yes", secret]);
    let lock = as_bob(&node, &["--json", "lock", "/shared"]).json();
    node.dfs(&["unlock", "--force", "/shared"]).ok();
    let flood: Vec<String> = (0..300).map(|number| format!("/dir{number}")).collect();
    let mut mkdir = vec!["mkdir"];
    mkdir.extend(flood.iter().map(String::as_str));
    assert_ne!(as_bob(&node, &mkdir).status, 0);
    node.dfs(&["user", "rm", "--yes", "bob"]).ok();
    let removed = json!({"user": "admin", "action": "user rm", "args": {"user": "bob"}});
    until(Duration::from_secs(30), "the act is logged", || {
        has_line(&node, "admin.log", &removed)
    });
    log_in(&node, "eve");
    node.dfs(&["user", "rm", "--yes", "eve"]).ok();
    until(Duration::from_secs(30), "eve is rejected", || {
        node.dfs(&["--identity", "eve", "stat", "/"]).status == 5
    });
    assert_eq!(node.stop(), 0);

    for fields in [
        json!({"action": "token create", "outcome": "ok"}),
        json!({"action": "unlock force", "path": "/shared", "outcome": "ok"}),
    ] {
        assert!(has_line(&node, "admin.log", &fields), "{fields}");
    }
    for fields in [
        json!({"action": "join", "outcome": "ok"}),
        json!({"user": "bob", "action": "read", "path": "/private", "outcome": "denied"}),
        json!({"user": "bob", "action": "user add", "outcome": "denied"}),
        json!({"user": "bob", "action": "mkdir", "path": "/dir0", "outcome": "denied"}),
        json!({"user": "bob", "action": "key create", "outcome": "ok"}),
        json!({"user": "bob", "action": "suppressed"}),
        json!({"user": "eve", "action": "connect", "outcome": "denied"}),
    ] {
        assert!(has_line(&node, "access.log", &fields), "{fields}");
    }
    let all = audit_text(&node, "admin.log") + &audit_text(&node, "access.log");
    assert!(all.contains(key["access_key"].as_str().unwrap()) && !all.contains("/dir299"));
    let failed_unlock = json!({"action": "unlock force", "outcome": "failed"});
    assert!(!has_line(&node, "admin.log", &failed_unlock));
    let lease_id = lock["token"].as_str().unwrap().split('-').nth(1).unwrap();
    for secret in [secret, lease_id, &join_token] {
        assert!(!all.contains(secret), "{secret} is in {all}");
    }
}

async fn connect(node: &Node, timeout: Duration) -> Client {
    let identity = Identity::load(&node.path("bob")).unwrap();
    let tls = ClientTls::new(&identity.credentials).unwrap();
    let mut options = ConnectOptions::new(vec![node.address.clone()], tls);
    options.timeout = timeout;
    let env = real_env(tokio::runtime::Handle::current());
    Client::connect(env, options).await.unwrap()
}

/// Each load takes longer than the client's timeout. A slow machine only lengthens the times.
#[tokio::test(flavor = "multi_thread")]
async fn a_limited_user_is_slow_on_all_connections_but_does_not_fail() {
    let node = Node::start();
    log_in(&node, "bob");
    node.dfs(&["mkdir", "--mode", "777", "/d"]).ok();
    node.dfs(&[
        "user",
        "set",
        "bob",
        "--requests",
        "40",
        "--bytes",
        "256KiB",
    ])
    .ok();
    until(Duration::from_secs(30), "the limits are known", || {
        as_bob(&node, &["--json", "whoami"]).ok().contains("262144")
    });
    let timeout = Duration::from_secs(3);
    let at_least = Duration::from_millis(3_900);
    let clients = [connect(&node, timeout).await, connect(&node, timeout).await];
    let root = DfsPath::root();
    let started = Instant::now();
    let stats = (0..200).map(|index| clients[index % 2].fs().stat(&root, ReadLevel::Linearizable));
    try_join_all(stats).await.unwrap();
    assert!(started.elapsed() >= at_least);

    let content = bytes(1, 5 << 18);
    node.write("local", &content);
    for transfer in [["put", "local", "/d/f"], ["get", "/d/f", "copy"]] {
        let started = Instant::now();
        as_bob(&node, &[&["--timeout", "3s"], &transfer[..]].concat()).ok();
        assert!(started.elapsed() >= at_least, "{transfer:?}");
    }
    assert!(std::fs::read(node.path("copy")).unwrap() == content);
}

/// Returns a request that creates a directory, on a session slot of its own.
fn mkdir_on_slot(slot: u16, path: &str) -> ClientRequest {
    let mkdir = Op::Mkdir {
        path: DfsPath::parse(path).unwrap(),
        parents: false,
        attrs: AttrChanges::default(),
        posix: None,
    };
    ClientRequest::Mutate {
        shard: GroupId::FIRST,
        mutation: Mutation {
            session: SessionId([1; 16]),
            slot: SessionSlot(slot),
            seq: OpSeq(1),
            first_contact: ShardTime(0),
            digest: 0,
            atomic: false,
            ops: vec![mkdir],
            extensions: Default::default(),
        },
        proofs: Vec::new(),
        ack: Ack::Quorum,
    }
}

#[test]
fn each_mutation_of_a_shared_request_has_its_own_id_result_and_audit_record() {
    let node = Node::start();
    log_in(&node, "bob");
    node.dfs(&["mkdir", "--mode", "777", "/open"]).ok();
    node.dfs(&["mkdir", "--mode", "755", "/closed"]).ok();
    let dialer = Dialer::new();
    let bob = load_credentials(&node.path("bob"));
    let connection = dialer.dial(&node.address, ALPN_CLIENT, &bob).unwrap();
    let call = |request: &ClientRequest| -> ClientResponse {
        let frame = request.encode();
        let response = dialer
            .runtime
            .block_on(connection.call(&frame, DIAL_TIMEOUT));
        codec::decode(&response.unwrap()).unwrap()
    };
    let is_applied = |response: ClientResponse| match response {
        ClientResponse::Mutated { results, .. } => results[0].is_ok(),
        other => panic!("{other:?}"),
    };
    let requests = [mkdir_on_slot(0, "/open/a"), mkdir_on_slot(1, "/closed/b")];
    let frames = requests.iter().map(ClientRequest::encode).collect();
    let ClientResponse::MutatedMany(responses) = call(&ClientRequest::MutateMany(frames)) else {
        panic!("the request has failed as a whole");
    };
    let applied = responses
        .iter()
        .map(|it| is_applied(codec::decode(it).unwrap()));
    assert_eq!(Vec::from_iter(applied), [true, false]);
    assert!(
        is_applied(call(&requests[0])),
        "a retry gets the cached reply"
    );
    let denial = json!({"user": "bob", "action": "mkdir", "path": "/closed/b"});
    until(Duration::from_secs(30), "the denial is logged", || {
        has_line(&node, "access.log", &denial)
    });
}
