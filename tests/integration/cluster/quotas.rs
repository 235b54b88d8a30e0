//! Quotas through the command line: in one shard, across shards, and across a change of root leader.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN};
use crate::support::{CommandResult, bytes, until};
use serde_json::{Value, json};

fn dfs(cluster: &Cluster, line: &str) -> CommandResult {
    cluster.dfs(&line.split(' ').collect::<Vec<_>>())
}

fn run(cluster: &Cluster, lines: &[&str]) {
    for line in lines {
        dfs(cluster, line).ok();
    }
}

/// Returns the message with which a quota rejects a command.
#[track_caller]
fn rejected(cluster: &Cluster, line: &str) -> String {
    let error = dfs(cluster, &format!("--json {line}")).error(9);
    assert_eq!(error["code"], "quota_exceeded", "{line}");
    error["message"].as_str().unwrap().to_owned()
}

fn quotas(cluster: &Cluster, line: &str) -> Value {
    dfs(cluster, &format!("--json quota {line}")).json()["quotas"].take()
}

/// Starts a cluster with the user ann, and local files of 1, 600 and 1,000 bytes.
fn start(nodes: usize) -> Cluster {
    let cluster = Cluster::start(nodes);
    let token = cluster.token(&["--user", "ann"]);
    let at = &cluster.members[0].address;
    dfs(
        &cluster,
        &format!("login {at} --token {token} --identity ann"),
    )
    .ok();
    for len in [1, 600, 1_000] {
        cluster.write(&format!("f{len}"), &bytes(1, len));
    }
    cluster
}

#[test]
fn quotas_are_set_shown_and_removed() {
    let cluster = &start(1);
    run(
        cluster,
        &[
            "mkdir -p /q/d",
            "put f600 /q/d/f",
            "chown ann /q/d/f",
            "quota set /q --entries 9",
        ],
    );
    let below = dfs(cluster, "quota set /q/d --bytes 100");
    assert!(
        below.stderr.contains("600 of 100 bytes"),
        "{}",
        below.stderr
    );
    run(
        cluster,
        &[
            "quota set /q --bytes 1KiB",
            "quota set --user ann --entries 5",
        ],
    );
    let mut all = json!([
        {"path": "/q/d", "user": null, "max_bytes": 100, "max_entries": null, "bytes": 600, "entries": 1, "exact": true},
        {"path": "/q", "user": null, "max_bytes": 1024, "max_entries": 9, "bytes": 600, "entries": 2, "exact": true},
        {"path": null, "user": "ann", "max_bytes": null, "max_entries": 5, "bytes": 600, "entries": 1, "exact": false},
    ]);
    for quota in all.as_array_mut().unwrap() {
        quota["current_bytes"] = 600.into();
        for part in ["version_bytes", "upload_bytes", "history_bytes"] {
            quota[part] = 0.into();
        }
    }
    until(HEALTHY_WITHIN, "ann's usage is counted", || {
        quotas(cluster, "get /q/d/f --identity ann") == all
    });
    assert_eq!(quotas(cluster, "ls"), json!([all[1], all[0], all[2]]));
    assert_eq!(quotas(cluster, "ls /q/d"), json!([all[0]]));
    assert_eq!(
        dfs(cluster, "du --by-owner /q").ok(),
        "600\t1\tann\t/q\n0\t1\tadmin\t/q\n"
    );
    assert_eq!(
        rejected(cluster, "put f1 /q/d/g"),
        "it would exceed the quota of the directory /q/d (600 of 100 bytes are used)"
    );
    for (line, status) in [
        ("set /q", 2),
        ("set /q --user ann --bytes 1", 2),
        ("set /q --entries many", 2),
        ("set /missing --bytes 1", 3),
        ("set --user unknown --bytes 1", 3),
        ("get --user unknown", 3),
        ("set /q/d/f --bytes 1", 4),
        ("rm /q --identity ann", 5),
        ("rm --user ann --identity ann", 5),
        ("get --user admin --identity ann", 5),
    ] {
        dfs(cluster, &format!("quota {line}")).fails(status);
    }

    run(cluster, &["backup create / repo"]);
    let other = &Cluster::start(1);
    let restore = format!(
        "backup restore -a --accounts {} latest dfs:/",
        cluster.path("repo").display()
    );
    run(other, &[&restore]);
    until(HEALTHY_WITHIN, "the quotas are restored", || {
        quotas(other, "ls") == quotas(cluster, "ls")
    });

    run(
        cluster,
        &[
            "quota rm /q",
            "quota set /q/d --bytes none",
            "quota rm --user ann",
            "put f1000 /q/d/g",
        ],
    );
    assert_eq!(quotas(cluster, "ls"), json!([]));
}

#[test]
fn no_verb_gets_past_a_quota_and_each_works_once_it_is_raised() {
    let cluster = &start(1);
    std::fs::create_dir(cluster.path("tree")).unwrap();
    cluster.write("tree/f", &bytes(1, 1_000));
    std::fs::File::create(cluster.path("sparse"))
        .unwrap()
        .set_len(1 << 40)
        .unwrap();
    cluster.write("ops", b"{\"op\":\"mkdir\",\"path\":\"/q/first\"}\n{\"op\":\"cp\",\"from\":\"/src/f\",\"to\":\"/q/second\"}\n");
    run(
        cluster,
        &[
            "mkdir /q",
            "put -r tree /src",
            "put -r tree /dir",
            "put -r tree /shard",
            "put -r tree /q/gone",
            "put -r tree /q/gone-shard",
            "shard split /shard",
            "shard split /q/gone-shard",
            "rm -r /q/gone /q/gone-shard",
            "snapshot create /src s",
            "backup create /src repo",
            "put f1000 /q/shrunk",
            "put --overwrite f1 /q/shrunk",
            "quota set /q --bytes 999",
        ],
    );
    let lines = [
        "put sparse /q/sparse",
        "mv /dir /q/dir",
        "mv /shard /q/shard",
        "cp /src/f /q/copy",
        "undelete /q/gone",
        "undelete /q/gone-shard",
        "restore --version 1 /q/shrunk",
        "batch ops",
        "put -r --overwrite tree /q/tree",
        "cp -r --overwrite /src /q/copies",
        "sync tree dfs:/q/synced",
        "snapshot clone /src s /q/clone",
        "backup restore repo latest dfs:/q/restored",
    ];
    for line in lines {
        assert!(
            rejected(cluster, line).contains("/q (1 of 999 bytes"),
            "{line}"
        );
    }
    run(cluster, &["quota set /q --bytes 2TiB"]);
    run(cluster, &lines);
    run(cluster, &["fsck"]);
}

#[test]
fn a_tree_that_exceeds_a_quota_reports_what_was_stored() {
    let cluster = &start(1);
    std::fs::create_dir(cluster.path("tree")).unwrap();
    for (name, len) in [("a", 600), ("b", 600), ("c", 600), ("d", 1)] {
        cluster.write(&format!("tree/{name}"), &bytes(1, len));
    }
    run(cluster, &["mkdir /q", "quota set /q --bytes 1000"]);
    let put = dfs(cluster, "put -r tree /q/tree");
    assert_eq!((put.status, put.stderr.lines().count()), (9, 1));
    let summary = String::from_utf8_lossy(put.stdout.as_ref());
    assert!(
        summary.starts_with("/q/tree: 2 files, 1 directory, 601"),
        "{summary}"
    );
    assert_eq!(dfs(cluster, "ls /q/tree").ok(), "a\nd\n");
}

#[test]
fn the_history_of_a_rewritten_file_stays_within_the_quota() {
    let cluster = &start(1);
    run(cluster, &["mkdir /q", "quota set /q --bytes 1600"]);
    for _ in 0..4 {
        run(
            cluster,
            &["put --overwrite f600 /q/f", "put --overwrite f1000 /q/f"],
        );
    }
    until(HEALTHY_WITHIN, "the oldest versions are evicted", || {
        dfs(cluster, "cat --version 5 /q/f").status != 0
            && quotas(cluster, "get /q")[0]["history_bytes"] == 1_600
    });
    run(cluster, &["policy set --yes /q --versioning enabled"]);
    until(HEALTHY_WITHIN, "the others count", || {
        quotas(cluster, "get /q")[0]["version_bytes"] == 1_600
    });
    assert!(rejected(cluster, "put f1 /q/g").contains("1600 of them by old versions"));
    run(
        cluster,
        &[
            "mv /q/f /q/g",
            "rm /q/g",
            "rm --purge /q/g",
            "put f1000 /q/g",
            "fsck",
        ],
    );
}

#[test]
fn a_shard_that_enters_a_full_quota_cannot_grow() {
    let cluster = &start(1);
    run(
        cluster,
        &[
            "mkdir -p /q/removed /outside",
            "shard split /q/removed",
            "shard split /outside",
            "rm -r /q/removed",
            "put f1000 /q/f",
            "quota set /q --bytes 1000",
            "mv /outside /q/moved",
        ],
    );
    rejected(cluster, "put f1 /q/moved/f");
    run(cluster, &["undelete /q/removed"]);
    rejected(cluster, "put f1 /q/removed/f");
}

#[test]
fn one_of_sixteen_writers_gets_the_last_megabyte() {
    let cluster = &start(1);
    run(cluster, &["mkdir /q", "quota set /q --bytes 1MiB"]);
    cluster.write("large", &bytes(1, 1 << 20));
    let writers = (0..16).map(|number| {
        let mut put = cluster.command(&["-q", "put", "large", &format!("/q/{number}")]);
        put.stderr(std::process::Stdio::null()).spawn().unwrap()
    });
    let writers = Vec::from_iter(writers).into_iter();
    let mut statuses = Vec::from_iter(writers.map(|mut it| it.wait().unwrap().code().unwrap()));
    statuses.sort_unstable();
    assert_eq!(statuses, [&[0][..], &[9; 15]].concat());
    assert_eq!(dfs(cluster, "--json upload ls").json(), json!([]));
}

#[test]
fn usage_in_other_shards_counts_across_a_change_of_root_leader() {
    let cluster = &mut start(3);
    run(cluster, &["mkdir --mode 777 /q /q/a /q/b /free"]);
    run(
        cluster,
        &["shard split /q/a", "shard split /q/b", "shard split /free"],
    );
    let other = (cluster.leader(2) + 1) % 3 + 1;
    run(
        cluster,
        &[
            &format!("shard transfer 3 --to {other}"),
            "put f600 /q/a/f --identity ann",
            "quota set /q --bytes 1000",
            "quota set --user ann --bytes 1100",
        ],
    );
    // Each probe removes what it has written.
    let fits = |cluster: &Cluster, to: &str| {
        let status = dfs(cluster, &format!("put f600 {to} --identity ann")).status;
        assert!([0, 9].contains(&status), "{status}");
        status == 0 && dfs(cluster, &format!("rm {to}")).status == 0
    };
    let targets = ["/q/b/g", "/free/g"];
    until(HEALTHY_WITHIN, "all shards know the usage", || {
        !targets.iter().any(|to| fits(cluster, to))
            && quotas(cluster, "get /q/b")[0]["bytes"] == 600
    });
    cluster.kill(cluster.leader(0));
    assert!(rejected(cluster, "put f600 /q/b/g").contains("directory /q"));
    assert!(rejected(cluster, "put f600 /free/g --identity ann").contains("the user ann ("));
    run(
        cluster,
        &["mv /q/a/f /q/b/f", "mv /q/b/f /q/a/f", "rm -r /q/a"],
    );
    for to in targets {
        until(HEALTHY_WITHIN, "the removed shard stops counting", || {
            fits(cluster, to)
        });
    }
    run(cluster, &["quota set --user ann --bytes 500"]);
    until(HEALTHY_WITHIN, "the lower limit is in effect", || {
        !fits(cluster, "/q/g")
    });
    assert!(rejected(cluster, "undelete /q/a").contains("it would exceed"));
    run(cluster, &["put f600 /q/h"]);
    assert!(rejected(cluster, "chown ann /q/h").contains("the user ann ("));
}
