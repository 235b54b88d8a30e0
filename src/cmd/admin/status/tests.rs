//! Tests of the exact text and JSON output of `dfs status`.

use crate::admin::status::workers;
use crate::output::status::render_status;
use dfs_core::types::{ClusterId, FileVersion, GroupId, NodeId};
use dfs_json::StatusJson;
use dfs_proto::{
    ClusterStatus, GroupInfo, HealthCheck, LostFile, NodeStatus, NodeUsage, REMOVED_PREFIX,
    RingHealth, Severity, VersionState,
};
use serde_json::{Value, json};

fn node(id: u64, is_down: bool) -> NodeStatus {
    NodeStatus {
        node: NodeId(id),
        name: Some(format!("n{id}")),
        address: "127.0.0.1:7440".into(),
        state: if is_down { "silent" } else { "healthy" }.into(),
        zone: String::new(),
        rack: "r1".into(),
        version: "0.1.0".into(),
        leaders: u64::from(!is_down),
        is_down,
        reported_ms_ago: Some(if is_down { 7_000 } else { 0 }),
        usage: Some(NodeUsage {
            disk_total: 10 << 30,
            disk_available: 4 << 30,
            chunks: 12,
            chunk_bytes: 3 << 20,
            uptime_ms: 3_661_000,
        }),
        disks: Vec::new(),
        traffic: None,
        extensions: Default::default(),
    }
}

fn shard(id: u64, prefix: &str) -> GroupInfo {
    GroupInfo {
        group: GroupId(id),
        prefix: prefix.into(),
        leader: Some(NodeId(1)),
        replicas: vec![NodeId(1)],
        term: 2,
        applied: 100,
        entries: 40,
        bytes: 2_048,
        deletions: 0,
        rate: 731,
    }
}

fn check(code: &str, message: &str) -> HealthCheck {
    HealthCheck {
        code: code.into(),
        subject: String::new(),
        severity: Severity::Critical,
        message: message.into(),
        hint: "do this".into(),
    }
}

fn status() -> ClusterStatus {
    ClusterStatus {
        cluster: ClusterId([0xab; 16]),
        node: NodeId(1),
        checks: vec![check("data_lost", "data is lost")],
        notes: vec!["all nodes are on loopback".into()],
        failures_tolerated: 0,
        nodes: vec![node(1, false), node(2, true)],
        groups: vec![shard(1, "/"), shard(2, REMOVED_PREFIX)],
        ring: RingHealth {
            under_replicated: 3,
            without_node: 2,
            misplaced: 4,
            moving: 2,
            lost: 1,
            counted_ms_ago: Some(12_000),
        },
        lost_files: vec![LostFile {
            state: VersionState::Current,
            path: "/a".into(),
            version: FileVersion(3),
        }],
        tolerated_by_redundancy: Default::default(),
        next_group: None,
        extensions: Default::default(),
    }
}

#[test]
fn the_status_text_shows_health_nodes_shards_and_ring() {
    let expected = "\
cluster abababababababababababababababab is red
  [data_lost] data is lost
      lost: /a (version 3)
      do this
  note: all nodes are on loopback
node failures that it survives now: 0

NODE  NAME  ADDRESS         STATE    ZONE  RACK  DISK               CHUNKS       LEADS  UP
1     n1    127.0.0.1:7440  healthy  -     r1    6.0GiB of 10.0GiB  12 (3.0MiB)  1      1h1m
2     n2    127.0.0.1:7440  silent   -     r1    -                  -            0      last seen 7s ago

SHARD  PREFIX  LEADER  REPLICAS  ENTRIES  BYTES   OPS/S  TO PURGE
1      /       1       1         40       2.0KiB  731    0
1 shard, and 1 in the trash; `dfs shard ls` lists them all

ring: copies under-replicated 3, misplaced 4, moving 2, lost 1 (counted 12s ago)
";
    assert_eq!(render_status(&status()), expected);
}

#[test]
fn a_large_cluster_fits_one_screen_and_shows_what_is_wrong() {
    let mut status = status();
    status.nodes = (1..=500).map(|id| node(id, id == 321)).collect();
    status.groups = (1..=1_000)
        .map(|id| shard(id, &format!("/d{id}/")))
        .collect();
    status.groups[776].leader = None;
    status.groups[887].rate = 9_000;
    status.checks = vec![check("few_replicas", "too few"); 600];
    let text = render_status(&status);
    assert!(text.lines().count() <= 40, "{text}");
    for part in [
        "n321",
        "/d777/",
        "/d888/",
        "and 597 more",
        "500 nodes (499 healthy, 1 silent)",
        "1000 shards, 1 without a leader",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn a_control_character_in_a_lost_path_is_escaped() {
    let mut status = status();
    status.lost_files[0].path = "/\x1b[2J".into();
    assert!(!render_status(&status).contains('\x1b'));
}

#[test]
fn the_json_has_null_for_old_and_unknown_figures() {
    let mut status = status();
    status.groups[1].term = 0;
    status.groups[1].leader = None;
    let json = serde_json::to_value(StatusJson::new(&status)).unwrap();
    assert_eq!(json["health"], "red");
    assert_eq!(json["reasons"], json!(["data is lost"]));
    assert_eq!(json["checks"][0]["severity"], "critical");
    let lost = json!([{"path": "/a", "version": 3, "state": "current"}]);
    assert_eq!(json["lost_files"], lost);
    assert_eq!(json["nodes"][0]["used"], 6u64 << 30);
    assert_eq!(json["nodes"][1]["used"], Value::Null);
    let first = json!({
        "shard": 1, "prefix": "/", "names": null, "leader": 1, "replicas": [1], "term": 2, "applied": 100,
        "entries": 40, "bytes": 2048, "deletions": 0, "ops_per_second": 731,
    });
    assert_eq!(json["shards"][0], first);
    assert_eq!(json["shards"][1]["entries"], Value::Null);
    let ring = json!({
        "under_replicated": 3, "without_node": 2, "misplaced": 4, "moving": 2, "lost": 1,
        "counted_ms_ago": 12000,
    });
    assert_eq!(json["ring"], ring);
}

#[test]
fn workers_are_parsed_from_the_metrics() {
    let metrics = r#"# TYPE dfs_node_id gauge
dfs_node_id 3
dfs_call_failures_total{call="stat"} 4
dfs_worker_state{worker="chunk gc",state="busy"} 1
dfs_worker_state{worker="chunk gc",state="idle"} 0
dfs_worker_progress_percent{worker="chunk gc"} 40
dfs_worker_queue_length{worker="chunk gc"} 0
dfs_worker_runs_total{worker="chunk gc"} 7
dfs_worker_errors_total{worker="chunk gc"} 2
dfs_worker_last_error{worker="chunk gc",error="\"a\\b\"} 5\n"} 1
"#;
    let expected = serde_json::json!([{
        "node": 3, "name": "chunk gc", "state": "busy", "runs": 7, "errors": 2,
        "progress_percent": 40, "queue_length": 0,
        "last_error": "\"a\\b\"} 5\n",
    }]);
    assert_eq!(serde_json::json!(workers::parse(metrics)), expected);
}

#[test]
fn a_cause_comes_first_and_its_consequences_take_one_line() {
    let mut status = status();
    status.groups = vec![shard(1, "/")];
    let no_quorum = |id| HealthCheck {
        subject: format!("shard {id}"),
        ..check("no_quorum", "it has no quorum")
    };
    status.checks = (1..=5).map(no_quorum).collect();
    status.checks.push(check("disk_full", "node 1 is full"));
    status
        .checks
        .push(check("not_counted", "it has not counted"));
    assert!(!render_status(&status).contains("as a result"));
    status.checks.push(check("node_down", "node 2 is silent"));
    let expected = [
        "  [node_down] node 2 is silent",
        "      do this",
        "  as a result: no quorum (/, shard 2, shard 3, 2 more); not counted",
        "      do this",
        "  [disk_full] node 1 is full",
    ];
    assert_eq!(
        Vec::from_iter(render_status(&status).lines())[1..6],
        expected
    );
}
