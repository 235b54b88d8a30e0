//! Homes, groups, tokens and access keys, through the command line of real processes.

use crate::support::cluster::Cluster;
use crate::support::{CommandResult, command_result, until};
use dfs_client::types::{DfsPath, ReadLevel};
use dfs_client::{Client, ClientTls, Code, ConnectOptions, Identity, real_env};
use serde_json::{Value, json};
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(30);

/// Runs a command line without quoting.
fn dfs(cluster: &Cluster, line: &str) -> CommandResult {
    cluster.dfs(&line.split(' ').collect::<Vec<_>>())
}

fn text<'a>(document: &'a Value, field: &str) -> &'a str {
    document[field].as_str().unwrap()
}

/// Logs a user in with `DFS_TOKEN`, and returns the notes. The identity file has the user's name.
fn log_in(cluster: &Cluster, name: &str) -> String {
    let address = &cluster.members[0].address;
    let mut login = cluster.command(&["login", address, "--identity", name]);
    login.env("DFS_TOKEN", cluster.token(&["--user", name]));
    let ran = command_result(login.output().unwrap());
    assert_eq!(ran.status, 0, "{}", ran.stderr);
    ran.stderr
}

#[test]
fn a_user_gets_a_home_groups_and_limits() {
    let cluster = Cluster::start(1);
    let dfs = |line: &str| dfs(&cluster, line);
    dfs("user create ann --group staff").ok();
    assert!(log_in(&cluster, "ann").contains("`dfs user create ann --home`"));
    for _ in 0..2 {
        assert_eq!(
            dfs("--json user create ann --home").json()["home"],
            "/home/ann"
        );
    }
    assert!(log_in(&cluster, "ann").contains("your home directory is /home/ann"));
    dfs("--identity ann mkdir /home/ann/work").ok();
    assert_eq!(dfs("--json stat /home").json()["owner"], "admin");
    dfs("mkdir /home/bob").ok();
    assert!(dfs("user create bob --home").fails(4).contains("dfs chown"));

    dfs("user set ann --add-group dev").fails(3);
    dfs("group create dev --gid 500").ok();
    dfs("user set ann --add-group dev --requests 900 --bytes 8MiB").ok();
    let ann = &dfs("--json user ls").json()[1];
    assert_eq!(ann["bytes_per_second"], 8 << 20);
    let me = dfs("--identity ann --json whoami").json();
    assert_eq!(
        json!([
            me["user"],
            me["group"],
            me["groups"],
            me["home"],
            me["requests_per_second"]
        ]),
        json!(["ann", "staff", ["dev"], "/home/ann", 900])
    );
    for line in [
        "group create x",
        "group rm dev",
        "user set ann --requests 0",
        "token ls",
    ] {
        dfs(&format!("--identity ann {line}")).fails(5);
    }
    dfs("group rm staff").fails(4);
    dfs("user rm admin --dry-run").fails(4);
    dfs("node rm 1 --dry-run").fails(4);
    for line in ["group rm dev --dry-run", "user rm ann --dry-run"] {
        assert!(dfs(line).ok().starts_with("dry run: would remove"));
    }
    let listed = dfs("--identity ann --json group ls").json();
    assert_eq!(
        listed[1],
        json!({"name": "dev", "gid": 500, "members": ["ann"]})
    );
    dfs("group rm dev --yes").ok();
    dfs("group rm dev").fails(3);

    let token = dfs("--json token create --user eve").json();
    let id = text(&token, "id");
    let address = &cluster.members[0].address;
    cluster.write("token", format!("{}\n", text(&token, "token")).as_bytes());
    assert!(dfs("token ls").ok().contains(id));
    dfs(&format!("token rm {id}")).ok();
    dfs(&format!("token rm {id}")).fails(3);
    dfs(&format!(
        "login {address} --identity eve --token-file token"
    ))
    .fails(5);
    dfs(&format!("login {address} --identity eve --token-file none")).fails(2);
    dfs(&format!("login {address} --identity eve")).fails(2);
}

#[test]
fn a_change_of_groups_holds_on_an_open_connection() {
    let cluster = Cluster::start(1);
    let dfs = |line: &str| dfs(&cluster, line).ok();
    log_in(&cluster, "ann");
    for line in [
        "group create dev",
        "mkdir -p /dev/a",
        "chown admin:dev /dev",
    ] {
        dfs(line);
    }
    dfs("chmod 750 /dev");
    let identity = Identity::load(&cluster.path("ann")).unwrap();
    let tls = ClientTls::new(&identity.credentials).unwrap();
    let options = ConnectOptions::new(identity.addresses, tls);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let connect = Client::connect(real_env(runtime.handle().clone()), options);
    let client = runtime.block_on(connect).unwrap();
    let path = DfsPath::parse("/dev/a").unwrap();
    for (line, error) in [
        ("user set ann --add-group dev", None),
        ("user set ann --remove-group dev", Some(Code::Denied)),
        ("user set ann --group ann --group dev", None),
        ("group rm dev", Some(Code::Denied)),
        ("chmod 755 /dev", None),
        ("user rm ann", Some(Code::Denied)),
    ] {
        dfs(line);
        until(WITHIN, line, || {
            let stat = runtime.block_on(client.fs().stat(&path, ReadLevel::Linearizable));
            stat.err().map(|error| error.code) == error
        });
    }
}

/// The fourth node is not in the root group, and so has no key-encryption key.
#[test]
fn every_node_knows_of_keys_and_groups_once_the_command_has_returned() {
    let cluster = Cluster::start(4);
    let dfs = |line: &str| dfs(&cluster, line);
    log_in(&cluster, "ann");
    let check = |node, key: &Value, secret: &str| {
        cluster.write("secret", secret.as_bytes());
        let id = text(key, "access_key");
        cluster.dfs_at(node, &["key", "check", id, "--secret-file", "secret"])
    };
    let mut keys = Vec::new();
    for node in 0..4 {
        let create = "--identity ann --json key create --prefix /a --read-only --ttl 1h";
        let key = cluster
            .dfs_at(node, &create.split(' ').collect::<Vec<_>>())
            .json();
        for other in (0..4).rev() {
            check(other, &key, text(&key, "secret_key")).ok();
        }
        check(node, &key, "wrong").fails(5);
        assert!(cluster.dfs_at(node, &["token", "ls"]).ok().contains("ann"));
        keys.push(key);
    }
    let own = dfs("--json key create").json();
    let listed = dfs("--identity ann --json key ls").json();
    assert_eq!(listed.as_array().unwrap().len(), 4);
    assert_eq!(
        json!([
            listed[0]["prefix"],
            listed[0]["read_only"],
            listed[0]["secret_key"]
        ]),
        json!(["/a", true, null])
    );
    assert_eq!(dfs("--json key ls").json().as_array().unwrap().len(), 5);
    dfs("--identity ann key ls --user admin").fails(5);
    dfs("--identity ann key create --user admin").fails(5);
    dfs(&format!(
        "--identity ann key rm {}",
        text(&own, "access_key")
    ))
    .fails(3);
    dfs("key create --ttl 0s").fails(2);
    dfs("key create --user eve").fails(3);

    let remove_key = format!("--identity ann key rm {}", text(&keys[0], "access_key"));
    for (line, key) in [(&*remove_key, &keys[0]), ("user rm ann", &keys[1])] {
        dfs(line).ok();
        for node in 0..4 {
            check(3 - node, key, text(key, "secret_key")).fails(5);
        }
    }
    check(3, &own, text(&own, "secret_key")).ok();

    // A node outside the root group would otherwise learn of a change only with its next heartbeat.
    log_in(&cluster, "bob");
    for count in 1..=4 {
        dfs(&format!("group create g{count}")).ok();
        dfs(&format!("user set bob --add-group g{count}")).ok();
        for node in 0..4 {
            let me = cluster.dfs_at(node, &["--identity", "bob", "--json", "whoami"]);
            assert_eq!(me.json()["groups"].as_array().unwrap().len(), count);
        }
    }
}
