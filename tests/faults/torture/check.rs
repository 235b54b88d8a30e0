//! The invariants that the torture test checks after each fault, and through every node at the end.

use crate::client::{CONTENDED_FILES, Shared};
use crate::model::{Files, content, hash, listed};
use crate::nemesis::Fault;
use crate::support::cluster::Cluster;
use crate::support::until;
use dfs_core::limits::VERSIONS_MAX;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

/// Waits until every node serves a new client, and returns how long that took.
#[allow(clippy::disallowed_methods)] // the run's own clock
pub fn wait_until_serving(cluster: &Cluster, within: Duration, after: &Fault) -> Duration {
    let fault_ended = Instant::now();
    for index in 0..cluster.members.len() {
        until(
            within,
            &format!("node {index} serves after {after:?}"),
            || {
                let ran = cluster.dfs_at(index, &["--timeout", "1s", "ls", "/"]);
                ran.status == 0
            },
        );
    }
    fault_ended.elapsed()
}

/// Asserts that no node has exited on its own.
pub fn all_running(cluster: &mut Cluster) {
    for index in 0..cluster.members.len() {
        if let Some(status) = cluster.try_exit_status(index) {
            panic!(
                "node {index} exited unexpectedly: {status:?}\n{}",
                cluster.log(index)
            );
        }
    }
}

/// Asserts that no node has logged a panic.
pub fn no_panics(cluster: &Cluster) {
    for index in 0..cluster.members.len() {
        let log = cluster.log(index);
        assert!(!log.contains("panicked"), "node {index}: {log}");
    }
}

/// Checks the names, versions and contents of a client's directory and its subdirectory, through
/// every node.
pub fn directory(cluster: &Cluster, number: usize, files: &Files) {
    for index in 0..cluster.members.len() {
        let path = format!("/c{number}");
        for (path, in_subdir) in [
            (path.clone(), false),
            (format!("{path}/{}", files.subdir()), true),
        ] {
            let listing: Value = cluster.dfs_at(index, &["--json", "ls", &path]).json();
            assert_eq!(
                listed(&listing),
                files.listing(in_subdir),
                "{path}, node {index}"
            );
        }
        let back = cluster.path("back");
        let _ = std::fs::remove_dir_all(&back);
        let got = cluster.dfs_at(index, &["get", "-q", "-r", &path, "back"]);
        got.ok();
        for (name, known) in files.iter() {
            let bytes = std::fs::read(back.join(&name)).unwrap();
            assert!(
                bytes == known.content(),
                "client {number}, node {index}: {name} is not {known:?}"
            );
        }
    }
}

/// Checks that each version of a contended file has the content of the one write that won it, and
/// that there are no other versions.
pub fn contended_files(cluster: &Cluster, common: &Shared) {
    let winners = common.winners.lock().unwrap();
    // Skip empty contents, because they all have the same hash.
    let losers: BTreeSet<String> = (common.losers.lock().unwrap().iter())
        .filter(|seed| !content(**seed).is_empty())
        .map(|seed| hash(*seed))
        .collect();
    for file in 0..CONTENDED_FILES {
        let path = format!("/fought{file}");
        let won: BTreeMap<u64, u64> = (winners.iter())
            .filter(|((of, _), _)| *of == file)
            .map(|((_, version), seed)| (*version, *seed))
            .collect();
        let Some((newest, seed)) = won.last_key_value() else {
            continue;
        };
        let numbers: Vec<u64> = won.keys().copied().collect();
        assert_eq!(numbers, (1..=*newest).collect::<Vec<_>>(), "{path}");
        for index in 0..cluster.members.len() {
            let stat = cluster.dfs_at(index, &["--json", "stat", &path]).json();
            assert_eq!(stat["version"], *newest, "{path} through node {index}");
            let ran = cluster.dfs_at(index, &["get", "-q", "-f", &path, "back-fought"]);
            ran.ok();
            let bytes = std::fs::read(cluster.path("back-fought")).unwrap();
            assert!(bytes == content(*seed), "{path} through node {index}");
        }
        let versions = cluster.dfs(&["--json", "versions", &path]).json();
        let versions = versions["versions"].as_array().unwrap().clone();
        // None is old enough to expire, so only their number is limited.
        let kept = won.len().min(1 + VERSIONS_MAX as usize);
        assert_eq!(versions.len(), kept, "{path}");
        for version in versions {
            let number = version["version"].as_u64().unwrap();
            let found = version["hash"].as_str().expect("a version has a hash");
            assert_eq!(found, hash(won[&number]), "{path} version {number}");
            assert!(
                !losers.contains(found),
                "{path}: a rejected write is visible"
            );
        }
        println!("torture: {path}: {newest} versions, each won once");
    }
}
