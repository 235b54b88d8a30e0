//! `dfs df`, `dfs upload` and `dfs gc` on clusters with known content.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN};
use crate::support::{CommandResult, bytes, command_result, until};
use dfs_client::types::{DfsPath, Xattrs};
use dfs_client::{
    Client, ClientTls, ConnectOptions, Identity, MultipartRef, PartDigests, real_env,
};
use dfs_core::error::Code;
use serde_json::{Value, json};
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::process::{Child, Stdio};
use std::time::Duration;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
/// What [`start_upload`] and [`start_multipart`] store.
const NATIVE_BYTES: u64 = 2 * MIB;
const PART_BYTES: u64 = 400 * KIB;

fn dfs(cluster: &Cluster, line: &str) -> CommandResult {
    cluster.dfs(&line.split(' ').collect::<Vec<_>>())
}

/// Starts a cluster with chunks of 1 MiB, and the users ann and bob.
fn start(nodes: usize) -> Cluster {
    let cluster = Cluster::start_with(nodes, &[("DFS_CHUNK_SIZE", "1MiB")]);
    for user in ["ann", "bob"] {
        let token = cluster.token(&["--user", user]);
        let at = &cluster.members[0].address;
        let login = format!("login {at} --token {token} --identity {user}");
        dfs(&cluster, &login).ok();
    }
    dfs(&cluster, "mkdir --mode 777 /shard").ok();
    dfs(&cluster, "shard split /shard").ok();
    cluster
}

fn put(cluster: &Cluster, seed: u64, len: u64, to: &str) {
    cluster.write("local", &bytes(seed, len as usize));
    dfs(cluster, &format!("put --overwrite local {to}")).ok();
}

/// Starts a put as ann, and waits until it has staged all that it can. Its input stays open.
fn start_upload(cluster: &Cluster, to: &str) -> Child {
    let mut put = cluster.command(&["--identity", "ann", "put", "-", to]);
    let put = put.stdin(Stdio::piped()).stderr(Stdio::piped());
    let mut child = put.stdout(Stdio::piped()).spawn().unwrap();
    let input = bytes(100, NATIVE_BYTES as usize + 1);
    child.stdin.as_mut().unwrap().write_all(&input).unwrap();
    until(HEALTHY_WITHIN, "the chunks are staged", || {
        dfs(cluster, &format!("--json upload ls {to}")).json()[0]["bytes"] == NATIVE_BYTES
    });
    child
}

fn abandon_upload(cluster: &Cluster, to: &str) {
    let mut child = start_upload(cluster, to);
    child.kill().unwrap();
    child.wait().unwrap();
}

async fn connect_as_bob(cluster: &Cluster) -> Client {
    let identity = Identity::load(&cluster.path("bob")).unwrap();
    let tls = ClientTls::new(&identity.credentials).unwrap();
    let options = ConnectOptions::new(vec![cluster.members[0].address.clone()], tls);
    let env = real_env(tokio::runtime::Handle::current());
    Client::connect(env, options).await.unwrap()
}

/// Asks to abort bob's first upload if it has been idle for an hour.
#[tokio::main]
async fn abort_if_idle(cluster: &Cluster) -> Result<(), Code> {
    let client = connect_as_bob(cluster).await;
    let uploads = client
        .admin()
        .unfinished_uploads(&DfsPath::root())
        .await
        .unwrap();
    let aborted = client
        .admin()
        .abort_upload(&uploads[0], Duration::from_secs(3_600));
    aborted.await.map_err(|error| error.code)
}

/// Starts a multipart upload of two parts as bob.
#[tokio::main]
async fn start_multipart(cluster: &Cluster, to: &str) {
    let client = connect_as_bob(cluster).await;
    let path = DfsPath::parse(to).unwrap();
    let bucket = path.parent().unwrap();
    let created = client
        .objects()
        .create_multipart(&bucket, &path, Xattrs::default(), 0);
    let id = created.await.unwrap();
    let upload = MultipartRef { path, id };
    for number in [1, 2] {
        let part = bytes(200 + u64::from(number), PART_BYTES as usize / 2);
        let body = futures::stream::iter([Ok(part.into())]);
        let stored = client
            .objects()
            .upload_part(&upload, number, body, PART_BYTES / 2, |_| {
                Ok(PartDigests::default())
            });
        stored.await.unwrap();
    }
}

/// Waits until `dfs df` has these figures, and returns all.
#[track_caller]
fn until_df(cluster: &Cluster, expected: &Value) -> Value {
    let mut df = Value::Null;
    until(HEALTHY_WITHIN, &format!("df shows {expected}"), || {
        df = serde_json::from_str(&dfs(cluster, "--json df").stdout).unwrap_or_default();
        eprintln!("{df}");
        let mut figures = expected.as_object().unwrap().iter();
        df.is_object() && figures.all(|(name, bytes)| df[name] == *bytes)
    });
    df
}

#[test]
fn the_parts_add_up_to_what_the_nodes_store() {
    let mut cluster = start(3);
    put(&cluster, 1, 3 * MIB, "/a");
    put(&cluster, 1, 3 * MIB, "/shard/equal");
    put(&cluster, 2, 2 * MIB, "/changed");
    put(&cluster, 3, MIB, "/changed");
    put(&cluster, 4, 100, "/inline");
    let sparse = std::fs::File::create(cluster.path("sparse")).unwrap();
    let data = bytes(5, 128 * KIB as usize);
    sparse.write_all_at(&data, 64 * MIB).unwrap();
    dfs(&cluster, "put sparse /sparse").ok();
    dfs(&cluster, "mkdir /removed").ok();
    put(&cluster, 6, 500 * KIB, "/removed/own");
    put(&cluster, 3, MIB, "/removed/equal");
    dfs(&cluster, "shard split /removed").ok();
    dfs(&cluster, "rm -r /removed").ok();
    put(&cluster, 7, 300 * KIB, "/purged");
    dfs(&cluster, "rm --purge /purged").ok();
    abandon_upload(&cluster, "/shard/native");
    start_multipart(&cluster, "/shard/parts");

    let live = 4 * MIB + 128 * KIB + 100;
    let uploads = NATIVE_BYTES + PART_BYTES;
    let stored = live + 2 * MIB + 500 * KIB + uploads + 300 * KIB;
    let expected = json!({
        "live": live, "versions": 2 * MIB, "trash": 500 * KIB, "uploads": uploads,
        "garbage": 300 * KIB, "stored": stored, "inline": 100, "dedup_saved": 4 * MIB,
        "raw_chunks": 3 * (stored - 100), "copies": 3, "estimated": false, "problems": [],
    });
    let df = until_df(&cluster, &expected);
    let figure = |name: &str| df[name].as_u64().unwrap();
    assert!(figure("metadata") > 0 && figure("available") <= figure("capacity"));
    assert!(figure("capacity") < figure("raw_total") / 3, "{df}");

    let seen = dfs(&cluster, "--identity ann --json df").json();
    assert_eq!(seen["capacity"], df["capacity"]);
    for hidden in ["live", "stored", "raw_total", "metadata"] {
        assert_eq!(seen[hidden], Value::Null, "{seen}");
    }
    let would = dfs(&cluster, "gc --now --dry-run").ok();
    assert!(would.contains("frees 500KiB"), "{would}");

    // Only the nodes know of the chunks that an aborted upload leaves.
    dfs(&cluster, "upload rm /shard/native").ok();
    until(HEALTHY_WITHIN, "the chunks are unreferenced", || {
        dfs(&cluster, "--json gc").json()["unreferenced"] == NATIVE_BYTES
    });
    let expected = json!({"stored": stored, "trash": 500 * KIB, "uploads": PART_BYTES});
    until_df(&cluster, &expected);

    cluster.kill(2);
    let expected = json!({"live": live, "garbage": null, "stored": null, "metadata": null});
    until_df(&cluster, &expected);
    let problems = dfs(&cluster, "df").fails(10);
    assert!(problems.contains("node 3 cannot be counted"), "{problems}");
}

#[test]
fn each_redundancy_is_reported_with_its_space_its_holders_and_its_tolerance() {
    let mut cluster = Cluster::start_with(3, &[]);
    dfs(&cluster, "mkdir /coded /compressed").ok();
    dfs(&cluster, "policy set /coded --ec 2+1").ok();
    dfs(&cluster, "policy set /compressed --compress").ok();
    put(&cluster, 1, 2 * MIB, "/plain");
    put(&cluster, 1, 2 * MIB, "/coded/equal");
    put(&cluster, 2, 100 * KIB, "/coded/small");
    let rows = |cluster: &Cluster, verb: &str, fields: &[&str]| -> Value {
        let output = dfs(cluster, &format!("--json {verb}")).stdout;
        let document: Value = serde_json::from_str(&output).unwrap_or_default();
        let rows = document["by_redundancy"].as_array().into_iter().flatten();
        rows.map(|row| Value::from_iter(fields.iter().map(|name| row[name].clone())))
            .collect()
    };
    let fields = ["redundancy", "bytes", "raw_bytes", "failures_tolerated"];
    let expected = json!([
        ["3x", 2 * MIB, 6 * MIB, 2],
        ["2x", 100 * KIB, 200 * KIB, 1],
        ["2+1", 2 * MIB, 3 * MIB, 1],
    ]);
    until(HEALTHY_WITHIN, "df lists each redundancy", || {
        rows(&cluster, "df", &fields) == expected
    });
    let df = until_df(&cluster, &json!({"compression_saved": 0, "garbage": 0}));
    assert_eq!(
        df["by_redundancy"][2]["capacity"],
        2 * df["capacity"].as_u64().unwrap()
    );

    let located = dfs(&cluster, "--json ring locate /coded/equal").json();
    assert_eq!(located[0]["redundancy"], "2+1");
    for index in 0..3 {
        let fragment = &located[0]["fragments"][index];
        assert_eq!(fragment["index"], index);
        assert!(
            fragment["holders"]
                .as_array()
                .unwrap()
                .contains(&fragment["owner"])
        );
    }
    let explained = dfs(&cluster, "--json explain /coded/small").json();
    assert_eq!(explained["locations"][0]["redundancy"], "2x");

    cluster.write("text", &b"abcd".repeat(MIB as usize / 4));
    dfs(&cluster, "put --ack all text /compressed/text").ok();
    let df = until_df(&cluster, &json!({"live": 5 * MIB + 100 * KIB}));
    let saved = df["compression_saved"].as_u64().unwrap();
    assert!(saved > 2 * MIB, "{df}");
    assert_eq!(df["by_redundancy"][0]["raw_bytes"], 9 * MIB - saved);

    dfs(
        &cluster,
        "policy set /compressed --replicas 1 --allow-lower-tolerance",
    )
    .ok();
    let rejection = dfs(&cluster, "node ok-to-stop 3").stdout;
    assert!(rejection.contains("1x would have no copy"), "{rejection}");
    cluster.kill(2);
    let expected = json!([["3x", 1], ["1x", 0], ["2x", 0], ["2+1", 0]]);
    until(HEALTHY_WITHIN, "status counts the failure", || {
        rows(&cluster, "status", &["redundancy", "failures_tolerated"]) == expected
    });
}

#[test]
fn removing_a_snapshot_frees_what_only_it_holds() {
    let cluster = start(1);
    put(&cluster, 1, 300 * KIB, "/shard/file");
    put(&cluster, 2, 100, "/shard/inline");
    put(&cluster, 3, 200 * KIB, "/shard/equal");
    put(&cluster, 3, 200 * KIB, "/kept");
    dfs(&cluster, "snapshot create / before").ok();
    until_df(&cluster, &json!({"snapshots": 0}));

    dfs(&cluster, "rm /shard/file /shard/inline /shard/equal").ok();
    dfs(&cluster, "gc --now --yes").ok();
    let live = 200 * KIB;
    let held = 300 * KIB + 100;
    let expected = json!({"live": live, "snapshots": held, "garbage": 0, "stored": live + held});
    until_df(&cluster, &expected);

    dfs(&cluster, "snapshot rm --yes / before").ok();
    dfs(&cluster, "gc --now --yes").ok();
    until_df(
        &cluster,
        &json!({"live": live, "snapshots": 0, "inline": 0}),
    );
}

#[test]
fn uploads_are_listed_and_aborted_by_their_owners_and_administrators() {
    let cluster = start(1);
    dfs(&cluster, "mkdir --mode 777 /open").ok();
    let mut writer = start_upload(&cluster, "/open/native");
    start_multipart(&cluster, "/shard/parts");
    let list = |as_user: &str| {
        let all = dfs(&cluster, &format!("{as_user}--json upload ls")).json();
        let row = |it: &Value| json!([it["path"], it["owner"], it["kind"], it["bytes"]]);
        all.as_array().unwrap().iter().map(row).collect::<Vec<_>>()
    };
    let both = [
        json!(["/open/native", "ann", "native", NATIVE_BYTES]),
        json!(["/shard/parts", "bob", "multipart", PART_BYTES]),
    ];
    assert_eq!(list(""), both);
    assert_eq!(list("--identity bob "), both[1..]);

    let listed = dfs(&cluster, "--json upload ls /open").json();
    let id = listed[0]["id"].as_str().unwrap();
    dfs(&cluster, &format!("--identity bob upload rm {id}")).fails(3);
    dfs(&cluster, "upload rm /elsewhere").fails(3);
    dfs(&cluster, "upload rm").fails(2);
    let none = dfs(&cluster, "upload rm --older 1h").ok();
    assert_eq!(none, "aborted 0 uploads (0B)\n");
    assert_eq!(abort_if_idle(&cluster), Err(Code::Conflict));
    let would = dfs(&cluster, "--json upload rm --older 0 --dry-run").json();
    assert_eq!(would["bytes"], NATIVE_BYTES + PART_BYTES);
    assert_eq!(list(""), both);

    dfs(&cluster, &format!("upload rm {id}")).ok();
    drop(writer.stdin.take());
    let error = command_result(writer.wait_with_output().unwrap()).fails(3);
    assert!(error.contains("aborted"), "{error}");
    dfs(&cluster, "stat /open/native").fails(3);
    dfs(&cluster, "--identity bob upload rm /").ok();
    assert_eq!(list(""), both[..0]);
    dfs(&cluster, "fsck").ok();
}

mod slow {
    use super::*;

    #[test]
    fn an_abandoned_upload_holds_up_no_other_garbage() {
        let cluster = start(1);
        abandon_upload(&cluster, "/shard/native");
        start_multipart(&cluster, "/shard/parts");
        dfs(&cluster, "upload rm /shard/parts").ok();
        let mut freed = 0;
        until(Duration::from_secs(180), "the garbage is freed", || {
            let gc = dfs(&cluster, "--json gc --now").json();
            freed += gc["freed"].as_u64().unwrap();
            gc["released"] == 0 && gc["unreferenced"] == 0
        });
        assert_eq!(freed, PART_BYTES);
        let expected = json!({"uploads": NATIVE_BYTES, "raw_chunks": NATIVE_BYTES});
        until_df(&cluster, &expected);
    }
}
