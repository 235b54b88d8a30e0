//! The event log, and the log of a node in JSON.

use crate::support::cluster::{Cluster, HEALTHY_WITHIN};
use crate::support::until;
use serde_json::Value;
use std::fs::File;
use std::process::Child;

/// Returns how many events have this code and subject.
fn count(events: &[Value], field: &str, (code, subject): (&str, &str)) -> usize {
    let matches =
        |it: &&Value| it[field] == code && it["subject"].as_str().unwrap_or("") == subject;
    events.iter().filter(matches).count()
}

/// Waits until `dfs events` has an event, which is stored or else pending. Returns all events.
#[track_caller]
fn until_event(cluster: &Cluster, event: (&str, &str), is_stored: bool) -> Vec<Value> {
    let mut events = Vec::new();
    until(HEALTHY_WITHIN, &format!("{event:?}"), || {
        let ran = cluster.dfs(&["--json", "events", "--since", "1h"]);
        let page: Value = serde_json::from_str(&ran.stdout).unwrap_or_default();
        events = page["events"].as_array().cloned().unwrap_or_default();
        let mut wanted = events.clone();
        wanted.retain(|it| it["id"].is_u64() == is_stored);
        count(&wanted, "code", event) > 0
    });
    events
}

/// Parses the complete lines of a text as JSON.
#[track_caller]
fn json_lines(text: &str) -> Vec<Value> {
    let lines = text.split_inclusive('\n').filter(|it| it.ends_with('\n'));
    let parse = |line| serde_json::from_str(line).unwrap_or_else(|_| panic!("not JSON: {line}"));
    lines.map(parse).collect()
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn the_death_and_return_of_the_root_leader_are_each_logged_and_stored_once() {
    let mut cluster = Cluster::start_with(3, &[("DFS_LOG_FORMAT", "json")]);
    until_event(&cluster, ("log_started", ""), true);
    let leader = cluster.leader(0);
    let followed = cluster.path("followed");
    let subject = format!("node {}", cluster.members[leader].id);
    let down = ("node_down", &*subject);
    let back = ("node_down_cleared", &*subject);
    let mut follow = cluster.command_at(leader, &["--json", "events", "--follow"]);
    follow.stdout(File::create(&followed).unwrap());
    let _follow = KillOnDrop(follow.spawn().unwrap());
    let followed = || json_lines(&std::fs::read_to_string(&followed).unwrap());
    until(HEALTHY_WITHIN, "--follow runs", || !followed().is_empty());

    cluster.kill(leader);
    until_event(&cluster, down, true);
    until_event(&cluster, ("leader_elected", "shard 0"), true);
    cluster.run(leader);
    let stored = until_event(&cluster, back, true);
    until(HEALTHY_WITHIN, "--follow prints the return", || {
        count(&followed(), "code", back) > 0
    });

    for event in [down, back] {
        assert_eq!(count(&stored, "code", event), 1, "{stored:#?}");
        assert_eq!(count(&followed(), "code", event), 1, "{:#?}", followed());
        // If the election is slow, both survivors log what they see meanwhile.
        let logged = (0..3).map(|node| count(&json_lines(&cluster.log(node)), "event", event));
        assert_eq!(logged.max(), Some(1), "{event:?}");
    }
    let text = cluster.dfs(&["events"]).ok();
    assert!(text.contains(&format!("{subject} is back")), "{text}");
    assert_eq!(
        cluster.dfs(&["events", "--limit=1"]).ok().lines().count(),
        1
    );
}

mod slow {
    use super::*;

    #[test]
    fn a_lost_quorum_is_logged_by_each_survivor_and_stored_once() {
        let mut cluster = Cluster::start_with(5, &[("DFS_LOG_FORMAT", "json")]);
        until_event(&cluster, ("log_started", ""), true);
        let lost = ("no_quorum", "shard 0");
        let regained = ("no_quorum_cleared", "shard 0");
        let logged =
            |cluster: &Cluster, node| count(&json_lines(&cluster.log(node)), "event", lost);
        (0..3).for_each(|node| cluster.kill(node));
        until(HEALTHY_WITHIN, "both survivors log the loss", || {
            logged(&cluster, 3) > 0 && logged(&cluster, 4) > 0
        });
        until_event(&cluster, lost, false);
        let note = cluster.dfs(&["events"]).stderr;
        assert!(note.contains("these are the events that node"), "{note}");

        cluster.run_all(&[0, 1, 2]);
        let stored = until_event(&cluster, regained, true);
        for event in [lost, regained] {
            assert_eq!(count(&stored, "code", event), 1, "{stored:#?}");
        }
        assert_eq!([logged(&cluster, 3), logged(&cluster, 4)], [1, 1]);
    }
}
