//! Tests `dfs watch`, the library's watch and the mirror of `examples/` against real nodes.

#[path = "../../../examples/coordination/mirror.rs"]
#[expect(dead_code, reason = "`run` never returns")]
mod mirror;

use crate::support::cluster::Cluster;
use crate::support::{bytes, tree, until};
use dfs_client::types::DfsPath;
use dfs_client::{Client, ClientTls, ConnectOptions, Identity, PutOptions, WatchOptions, real_env};
use futures::future::join_all;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs::File;
use std::path::PathBuf;
use std::process::Child;
use std::time::Duration;

const WITHIN: Duration = Duration::from_secs(60);

/// A running `dfs --json watch`.
struct Watcher {
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
}

impl Watcher {
    fn start(cluster: &Cluster, name: &str, from: &Value, args: &[&str]) -> Watcher {
        let [stdout, stderr] = ["out", "err"].map(|it| cluster.path(&format!("{name}.{it}")));
        let mut command = cluster.command(&["--json", "watch", "--from", &text(from)]);
        command.args(args).stdout(File::create(&stdout).unwrap());
        let child = command
            .stderr(File::create(&stderr).unwrap())
            .spawn()
            .unwrap();
        Watcher {
            child,
            stdout,
            stderr,
        }
    }

    fn events(&self) -> Vec<Value> {
        let printed = std::fs::read_to_string(&self.stdout).unwrap();
        let lines = printed
            .split_inclusive('\n')
            .filter(|it| it.ends_with('\n'));
        lines.map(|it| serde_json::from_str(it).unwrap()).collect()
    }

    fn wait_for(&self, count: usize) -> Vec<Value> {
        let has_failed = || {
            std::fs::read_to_string(&self.stderr)
                .unwrap()
                .contains("\"error\"")
        };
        until(WITHIN, "the events", || {
            has_failed() || self.events().len() >= count
        });
        let events = self.events();
        let stderr = std::fs::read_to_string(&self.stderr);
        assert_eq!(events.len(), count, "{events:#?} {stderr:?}");
        events
    }

    /// Returns the exit status and the error.
    fn end(&mut self) -> (Option<i32>, Value) {
        until(WITHIN, "the end of the watch", || {
            self.child.try_wait().unwrap().is_some()
        });
        let printed = std::fs::read_to_string(&self.stderr).unwrap();
        let error: Value = serde_json::from_str(printed.lines().last().unwrap()).unwrap();
        (self.child.wait().unwrap().code(), error["error"].clone())
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or(value.to_string(), str::to_owned)
}

fn summary(event: &Value) -> String {
    let fields = ["kind", "from", "path", "version"].map(|field| event.get(field));
    let fields: Vec<String> = fields.into_iter().flatten().map(text).collect();
    fields.join(" ")
}

fn revision(cluster: &Cluster, args: &[&str]) -> Value {
    let listing = cluster.dfs(&[&["--json", "ls"], args].concat()).json();
    assert!(!listing["revision"].is_null(), "{listing}");
    listing["revision"].clone()
}

async fn connect(cluster: &Cluster) -> Client {
    let identity = Identity::load(&cluster.members[0].data.join("admin.dfs")).unwrap();
    let tls = ClientTls::new(&identity.credentials).unwrap();
    let addresses = cluster.members.iter().map(|it| it.address.clone());
    let env = real_env(tokio::runtime::Handle::current());
    Client::connect(env, ConnectOptions::new(addresses.collect(), tls))
        .await
        .unwrap()
}

fn path(text: &str) -> DfsPath {
    DfsPath::parse(text).unwrap()
}

#[test]
fn a_watch_shows_what_its_user_may_list_and_ends_with_a_reason() {
    let mut cluster = Cluster::start(1);
    let token = cluster.token(&["--user", "ann"]);
    let address = cluster.members[0].address.clone();
    cluster
        .dfs(&["login", &address, "--token", &token, "--identity", "ann"])
        .ok();
    cluster.dfs(&["mkdir", "-p", "/w", "/other"]).ok();
    let start = revision(&cluster, &["/w"]);
    assert!(start.is_u64(), "{start}");
    let mut ann = Watcher::start(&cluster, "ann", &start, &["--identity", "ann", "-r", "/w"]);
    let mut flat = Watcher::start(&cluster, "flat", &start, &["/w"]);
    cluster.dfs(&["mkdir", "--mode", "700", "/w/private"]).ok();
    cluster
        .dfs(&["mkdir", "-p", "/w/private/secret/deep", "/other/x"])
        .ok();
    ann.wait_for(1);
    assert_eq!(cluster.stop(0), 0);
    cluster.run(0);
    cluster.dfs(&["mv", "/w/private/secret", "/w/public"]).ok();
    for events in [ann.wait_for(2), flat.wait_for(2)] {
        let found: Vec<String> = events.iter().map(summary).collect();
        assert_eq!(found, ["create /w/private", "create /w/public"]);
        assert_eq!(events[1]["has_entries"], json!(true));
    }
    cluster.dfs(&["chmod", "700", "/w"]).ok();
    let (status, error) = ann.end();
    assert_eq!((status, &error["code"]), (Some(5), &json!("denied")));
    let mut ann = Watcher::start(
        &cluster,
        "removed",
        &start,
        &["--identity", "ann", "/other"],
    );
    ann.wait_for(1);
    cluster.dfs(&["user", "rm", "ann"]).ok();
    let (status, error) = ann.end();
    assert_eq!(status, Some(5));
    assert_eq!(error["may_have_happened"], false);
    cluster.dfs(&["mv", "/w", "/v"]).ok();
    let (status, error) = flat.end();
    assert_eq!((status, &error["path"]), (Some(3), &json!("/w")));
    assert_eq!(summary(&flat.wait_for(3)[2]), "attrs /w");

    let start = text(&revision(&cluster, &["/"]));
    cluster.dfs(&["shard", "split", "/other"]).ok();
    let of_other = text(&revision(&cluster, &["/other"]));
    for from in ["99999", "00000000-1.1", &of_other] {
        let error = cluster
            .dfs(&["--json", "watch", "/v", "--from", from])
            .fails(4);
        assert!(error.contains("history_gone"), "{error}");
    }
    cluster
        .dfs(&["watch", "/v", "--from", "yesterday"])
        .fails(2);
    cluster.dfs(&["watch", "/missing"]).fails(3);
    cluster
        .dfs(&["watch", "/missing", "--from", &start])
        .fails(3);
}

/// The changes come while the polls wait, so each of them must be woken.
#[test]
fn a_waiting_watch_sees_an_entry_leave_its_directory() {
    let cluster = Cluster::start(1);
    cluster.dfs(&["mkdir", "-p", "/w/a", "/w/b", "/o/c"]).ok();
    let start = revision(&cluster, &["/w"]);
    let mut watcher = Watcher::start(&cluster, "w", &start, &["/w"]);
    cluster.dfs(&["mkdir", "/w/ready"]).ok();
    watcher.wait_for(1);
    cluster.dfs(&["mv", "/w/a", "/o/a"]).ok();
    assert_eq!(summary(&watcher.wait_for(2)[1]), "remove /w/a");
    cluster.dfs(&["mv", "--exchange", "/w/b", "/o/c"]).ok();
    assert_eq!(summary(&watcher.wait_for(3)[2]), "create /w/b");
    cluster.dfs(&["mv", "/w", "/o/w"]).ok();
    let (status, error) = watcher.end();
    assert_eq!(status, Some(3));
    assert!(text(&error["message"]).contains("was renamed"), "{error}");
}

#[test]
fn a_watch_fails_without_a_quorum_and_does_not_continue_across_a_recovery() {
    let mut cluster = Cluster::start(3);
    cluster.dfs(&["mkdir", "/w"]).ok();
    cluster.until_clean();
    let start = revision(&cluster, &["/w"]);
    let [mut brief, mut patient] = ["3s", "10m"]
        .map(|limit| Watcher::start(&cluster, limit, &start, &["--timeout", limit, "/w"]));
    cluster.dfs(&["mkdir", "/w/before"]).ok();
    let seen = text(&brief.wait_for(1)[0]["revision"]);
    patient.wait_for(1);

    // The leader cannot tell this from a partition, in which the others would go on without it.
    let survivor = cluster.leader(1);
    let lost = Vec::from_iter((0..3).filter(|index| *index != survivor));
    lost.iter().for_each(|index| cluster.kill(*index));
    let (status, error) = brief.end();
    assert_eq!(status, Some(6), "{error}");
    assert!(text(&error["hint"]).contains("--from"), "{error}");

    let lost = format!("{},{}", lost[0] + 1, lost[1] + 1);
    cluster.dfs(&["recover", "--lost", &lost, "--yes"]).ok();
    let (_, error) = patient.end();
    assert_eq!(error["code"], "history_gone", "{error}");
    let error = cluster.dfs(&["watch", "/w", "--from", &seen]).fails(4);
    assert!(error.contains("recovered"), "{error}");
    let fresh = Watcher::start(&cluster, "fresh", &revision(&cluster, &["/w"]), &["/w"]);
    cluster.dfs(&["mkdir", "/w/after"]).ok();
    assert_eq!(summary(&fresh.wait_for(1)[0]), "create /w/after");
}

/// More polls than one connection has streams.
#[tokio::test(flavor = "multi_thread")]
async fn idle_watches_leave_their_client_free_for_other_requests() {
    let cluster = Cluster::start(1);
    cluster.dfs(&["mkdir", "/idle", "/busy"]).ok();
    let client = connect(&cluster).await;
    let idle = path("/idle");
    let mut watches = Vec::new();
    for _ in 0..1_100 {
        watches.push(
            client
                .fs()
                .watch(&idle, WatchOptions::default())
                .await
                .unwrap(),
        );
    }
    let write = async {
        for at in ["/busy/a", "/busy/b", "/busy/c", "/idle/f"] {
            let at = path(at);
            let options = PutOptions::default();
            client
                .files()
                .put_bytes("x".into(), &at, &options)
                .await
                .unwrap();
        }
    };
    let (events, ()) = tokio::join!(join_all(watches.iter_mut().map(|it| it.next())), write);
    let paths: BTreeSet<DfsPath> = events.into_iter().map(|it| it.unwrap().path).collect();
    assert_eq!(paths, [path("/idle/f")].into());
}

mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_watch_survives_splits_merges_and_the_death_of_a_leader() {
        let mut cluster = Cluster::start(3);
        cluster.dfs(&["mkdir", "-p", "/w/a", "/w/b", "/w/c"]).ok();
        cluster.dfs(&["shard", "split", "/w/a"]).ok();
        let live = Watcher::start(
            &cluster,
            "live",
            &revision(&cluster, &["-R", "/w"]),
            &["-r", "/w"],
        );
        let client = connect(&cluster).await;
        let local = cluster.path("mirror");
        let mut mirror = mirror::Mirror::start(&client, &path("/w"), &local)
            .await
            .unwrap();

        // Three files are written and moved at random. Each has its directory and its version.
        let mut files = [(0, 0); 3];
        let mut expected = Vec::new();
        let mut dirs = ["a", "b", "c"];
        let random = bytes(7, 64);
        for (step, choice) in random.chunks(2).enumerate() {
            match step {
                5 => drop(cluster.dfs(&["shard", "split", "/w/b"]).ok()),
                10 => drop(cluster.dfs(&["shard", "split", "/w"]).ok()),
                14 => {
                    cluster.dfs(&["mv", "/w/b", "/w/d"]).ok();
                    expected.push("rename /w/b /w/d".to_owned());
                    dirs[1] = "d";
                }
                18 => drop(cluster.dfs(&["shard", "merge", "/w/a"]).ok()),
                20 => drop(cluster.dfs(&["shard", "merge", "/w/d"]).ok()),
                22 => drop(cluster.dfs(&["shard", "merge", "/w"]).ok()),
                24 => drop(cluster.dfs(&["shard", "split", "/w/c"]).ok()),
                27 => cluster.kill(cluster.leader(1)),
                _ => {}
            }
            let file = usize::from(choice[0] % 3);
            let (dir, version) = &mut files[file];
            let to = usize::from(choice[1] % 5);
            let at = format!("/w/{}/{file}", dirs[*dir]);
            if *version > 0 && to < 3 && to != *dir {
                let target = format!("/w/{}/{file}", dirs[to]);
                cluster.dfs(&["mv", &at, &target]).ok();
                expected.push(format!("rename {at} {target}"));
                *dir = to;
            } else {
                let source = cluster.write("source", step.to_string().as_bytes());
                cluster
                    .dfs(&["put", "--overwrite", source.to_str().unwrap(), &at])
                    .ok();
                *version += 1;
                expected.push(match *version {
                    1 => format!("create {at}"),
                    version => format!("update {at} {version}"),
                });
            }
        }

        let events = live.wait_for(expected.len());
        let found: Vec<String> = events.iter().map(summary).collect();
        for file in ["/0", "/1", "/2"] {
            let concerns = |it: &&String| it.contains(file);
            let of_file = |all: &[String]| Vec::from_iter(all.iter().filter(concerns).cloned());
            assert_eq!(of_file(&found), of_file(&expected));
        }
        let rest = Watcher::start(&cluster, "rest", &events[8]["revision"], &["-r", "/w"]);
        let rest = rest.wait_for(expected.len() - 9);
        let unordered = |events: &[Value]| {
            let mut all: Vec<String> = events.iter().map(summary).collect();
            all.sort();
            all
        };
        assert_eq!(unordered(&rest), unordered(&events[9..]));

        for _ in &expected {
            let event = tokio::time::timeout(WITHIN, mirror.watch.next()).await;
            mirror.apply(&event.unwrap().unwrap()).await.unwrap();
        }
        let copy = cluster.path("copy");
        cluster
            .dfs(&["get", "-r", "/w", copy.to_str().unwrap()])
            .ok();
        assert_eq!(tree(&local), tree(&copy));
    }
}
