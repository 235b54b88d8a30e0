//! `dfs serve --s3 --http`, and what a client may do when it acts for an access key. The gateways'
//! protocols are tested in tests/e2e/.

use crate::support::{Node, bytes, command_result, until};
use dfs_client::types::{DfsPath, ReadLevel};
use dfs_client::{
    CallerInfo, Client, ClientTls, Code, ConnectOptions, GetOptions, Identity, admin,
};
use dfs_client::{NoProgress, OpIds, PutOptions, real_env};
use dfs_core::types::{Credentials, SecretKey};
use dfs_identity::NodeFiles;
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

fn path(text: &str) -> DfsPath {
    DfsPath::parse(text).unwrap()
}

async fn connect(node: &Node, credentials: &Credentials) -> Client {
    let tls = ClientTls::new(credentials).unwrap();
    let options = ConnectOptions::new(vec![node.address.clone()], tls);
    let env = real_env(tokio::runtime::Handle::current());
    Client::connect(env, options).await.unwrap()
}

async fn new_key(node: &Node, client: &Client, args: &[&str]) -> (String, CallerInfo) {
    let key = (node.dfs(&[&["--json", "key", "create"], args].concat())).json();
    let id = key["access_key"].as_str().unwrap();
    let secret = SecretKey::new(key["secret_key"].as_str().unwrap());
    let check = admin::CheckKey {
        id: id.into(),
        secret,
    };
    (id.into(), client.admin().call(check).await.unwrap())
}

#[tokio::test]
async fn only_a_node_acts_for_a_key_and_then_has_no_more_than_the_keys_rights() {
    let node = Node::start();
    node.dfs(&["user", "add", "--home", "bob"]).ok();
    node.dfs_with(&["put", "-", "/private"], b"text").ok();
    node.dfs(&["chmod", "600", "/private"]).ok();
    let files = NodeFiles::load(&node.path("data")).unwrap().unwrap();
    let gateway = connect(&node, &files.credentials).await;
    let (id, caller) = new_key(&node, &gateway, &["--user", "bob"]).await;
    let bob = gateway.with_access_key(&id, &caller);
    let hello = bob.who_am_i();
    assert_eq!((hello.user.1.as_str(), hello.admin), ("bob", false));
    assert!(gateway.who_am_i().admin);

    // Large enough for tickets, proofs and bulk streams, which are all bound to the user.
    let file = path("/home/bob/f");
    let content = bytes(1, 1 << 20);
    let options = PutOptions::default();
    let put = bob
        .files()
        .put_bytes(content.clone().into(), &file, &options);
    put.await.unwrap();
    let stat = node.dfs(&["--json", "stat", "/home/bob/f"]).json();
    assert_eq!(stat["owner"], "bob");
    let read = async |client: &Client, at: &str| {
        let mut found = Vec::new();
        let at = path(at);
        let options = GetOptions::default();
        let done = client
            .files()
            .cat(&at, &mut found, &options, &NoProgress)
            .await;
        done.map(|_| found).map_err(|error| error.code)
    };
    assert!(read(&bob, "/home/bob/f").await == Ok(content));
    assert_eq!(read(&gateway, "/private").await, Ok(b"text".to_vec()));
    assert_eq!(read(&bob, "/private").await, Err(Code::Denied));
    until(Duration::from_secs(30), "the denial names the key", || {
        let log = std::fs::read_to_string(node.path("data/audit/access.log")).unwrap_or_default();
        (log.lines()).any(|line| line.contains(&id) && line.contains(r#""user":"bob""#))
    });

    let (narrow, caller) = new_key(&node, &gateway, &["--prefix", "/home", "--read-only"]).await;
    let reader = gateway.with_access_key(&narrow, &caller);
    assert!(read(&reader, "/home/bob/f").await.is_ok());
    assert_eq!(read(&reader, "/private").await, Err(Code::Denied));
    let dir = path("/home/d");
    let made = reader
        .fs()
        .mkdir(&dir, 0o755, false, &OpIds::Automatic)
        .await;
    assert_eq!(made.unwrap_err().code, Code::Denied);
    assert_eq!(
        reader.admin().status().await.unwrap_err().code,
        Code::Denied
    );

    // Not even an administrator's certificate replaces the secret.
    let admin = Identity::load(&node.path("data/admin.dfs")).unwrap();
    let admin = connect(&node, &admin.credentials).await;
    let impostor = admin.with_access_key(&narrow, &caller);
    assert_eq!(read(&impostor, "/home/bob/f").await, Err(Code::Denied));

    node.dfs(&["key", "rm", "--yes", &id]).ok();
    let deadline = tokio::time::Instant::now() + Duration::from_secs(30);
    loop {
        if let Err(error) = bob.fs().stat(&file, ReadLevel::Linearizable).await {
            break assert_eq!(error.code, Code::Denied, "{error}");
        }
        assert!(
            tokio::time::Instant::now() < deadline,
            "the key still works"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// Returns the address that follows `name`, such as `s3=`, in the node's ready line.
fn gateway_address(node: &Node, name: &str) -> String {
    let mut words = node.ready_line.split_whitespace();
    let address = words.find_map(|word| word.strip_prefix(name)).unwrap();
    address.replace("0.0.0.0", "127.0.0.1")
}

/// The S3 client is the crate `object_store`, which `dfs sync` and `dfs backup` use.
#[test]
fn files_pass_between_http_s3_and_the_command_line() {
    let node = Node::start_with(&["--http", "127.0.0.1:0", "--s3", "127.0.0.1:0"]);
    let key = node.dfs(&["--json", "key", "create"]).json();
    let id = key["access_key"].as_str().unwrap();
    let secret = key["secret_key"].as_str().unwrap();
    let http = |method: &str, path: &str, body: &[u8]| {
        let mut socket = TcpStream::connect(gateway_address(&node, "http=")).unwrap();
        let head = format!(
            "{method} /v1/files{path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
             authorization: Bearer {id}:{secret}\r\ncontent-length: {}\r\n\r\n",
            body.len()
        );
        socket.write_all(&[head.as_bytes(), body].concat()).unwrap();
        let mut response = Vec::new();
        socket.read_to_end(&mut response).unwrap();
        let text = String::from_utf8_lossy(&response).into_owned();
        assert!(text.starts_with("HTTP/1.1 20"), "{text}");
        response.split_off(text.find("\r\n\r\n").unwrap() + 4)
    };
    let endpoint = format!("http://{}", gateway_address(&node, "s3="));
    let through_s3 = |args: &[&str]| {
        let mut command = node.command(args);
        command.env("AWS_ENDPOINT_URL", &endpoint);
        command.env("AWS_ACCESS_KEY_ID", id);
        command.env("AWS_SECRET_ACCESS_KEY", secret);
        command_result(command.output().unwrap()).ok();
    };

    let content = bytes(1, 1 << 20);
    node.dfs(&["mkdir", "-p", "/s3/inbox", "/s3/backups"]).ok();
    http("PUT", "/s3/inbox/file", &content);
    through_s3(&["sync", "s3://inbox", "dfs:/imported"]);
    through_s3(&["backup", "create", "/imported", "s3://backups/r"]);
    through_s3(&["backup", "restore", "s3://backups/r", "latest", "dfs:/back"]);
    assert!(http("GET", "/back/file", b"") == content);
}

#[test]
fn the_gateways_serve_once_the_node_is_ready_and_do_not_delay_its_stop() {
    let mut node = Node::start_with(&["--http", "127.0.0.1:0", "--s3", "0.0.0.0:0"]);
    let send = |name: &str, target: &str| {
        let mut socket = TcpStream::connect(gateway_address(&node, name)).unwrap();
        write!(socket, "GET {target} HTTP/1.1\r\nhost: localhost\r\n\r\n").unwrap();
        let mut start = [0; 12];
        socket.read_exact(&mut start).unwrap();
        (String::from_utf8_lossy(&start).into_owned(), socket)
    };
    let http = send("http=", "/readyz");
    let s3 = send("s3=", "/");
    assert_eq!([&http.0, &s3.0], ["HTTP/1.1 200", "HTTP/1.1 403"]);
    assert_eq!(node.stop(), 0);
    let log = node.log();
    assert!(log.contains("--s3 0.0.0.0:0 is not encrypted"), "{log}");
    assert!(
        !log.contains("--http") && !log.contains("in flight"),
        "{log}"
    );
}

#[test]
fn a_mistake_in_the_gateways_settings_stops_a_node_before_it_creates_a_cluster() {
    let node = Node::stopped();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = taken.local_addr().unwrap().to_string();
    let text = node.write("text", b"not PEM");
    let text = text.to_str().unwrap();
    let s3 = "--s3=127.0.0.1:0";
    let cases: [(&[&str], _, _); 5] = [
        (&["--s3", &taken], 1, "cannot listen on TCP address"),
        (&["--http", "7481"], 2, "not an IP address with a port"),
        (
            &[s3, "--tls-cert", text],
            2,
            "both a certificate and its key",
        ),
        (
            &["--tls-cert", text, "--tls-key", text],
            2,
            "without a gateway",
        ),
        (
            &[s3, "--tls-cert", text, "--tls-key", text],
            2,
            "not a certificate",
        ),
    ];
    for (args, status, message) in cases {
        let args = [&["--data", "data", "--listen", "127.0.0.1:0"], args].concat();
        let error = node.serve_until_exit(&args).fails(status);
        assert!(error.contains(message), "{error}");
        assert!(!node.path("data").exists());
    }
}
