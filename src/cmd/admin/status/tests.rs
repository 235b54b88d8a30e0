//! Tests of the exact text and JSON output of `dfs status`.

use crate::admin::status::workers;
use crate::output::status::render_status;
use dfs_core::types::{ClusterId, GroupId, NodeId};
use dfs_json::StatusJson;
use dfs_proto::{GroupInfo, NodeStatusInfo, Overview, RingHealth, StatusInfo};

fn status() -> StatusInfo {
    StatusInfo {
        cluster: ClusterId([0xab; 16]),
        health: "yellow".into(),
        reasons: vec!["one node: no copy survives its loss".into()],
        notes: vec!["all nodes are on loopback".into()],
        failures_tolerated: 0,
        nodes: vec![NodeStatusInfo {
            node: NodeId(1),
            address: "127.0.0.1:7440".into(),
            state: "healthy".into(),
            zone: String::new(),
            rack: "r1".into(),
            version: "0.1.0".into(),
            disk_total: 10 << 30,
            disk_available: 4 << 30,
            chunks: 12,
            chunk_bytes: 3 << 20,
            leaders: 2,
            uptime_ms: 3_661_000,
        }],
        groups: vec![GroupInfo {
            group: GroupId(1),
            prefix: "/".into(),
            leader: Some(NodeId(1)),
            replicas: vec![NodeId(1)],
            term: 2,
            applied: 100,
            entries: 40,
            bytes: 2_048,
            deletions: 0,
            rate: 731,
        }],
    }
}

const RING: RingHealth = RingHealth {
    under_replicated: 3,
    without_node: 2,
    moving: 2,
    lost: 1,
    counted_ms_ago: Some(12_000),
};

#[test]
fn the_status_text_shows_health_nodes_shards_and_ring() {
    let expected = "\
cluster abababababababababababababababab is yellow
  one node: no copy survives its loss
  note: all nodes are on loopback
node failures that it survives now: 0

NODE  ADDRESS         STATE    ZONE  RACK  DISK               CHUNKS       LEADS  UP
1     127.0.0.1:7440  healthy  -     r1    6.0GiB of 10.0GiB  12 (3.0MiB)  2      1h1m

SHARD  PREFIX  LEADER  REPLICAS  ENTRIES  BYTES   OPS/S  TO PURGE
1      /       1       1         40       2.0KiB  731    0

ring: copies under-replicated 3, moving 2, lost 1 (counted 12s ago)
";
    let overview = Overview {
        status: status(),
        ring: RING,
    };
    assert_eq!(render_status(&overview), expected);
}

#[test]
fn shards_ring_health_and_disk_usage_are_in_the_json() {
    let (status, ring) = (status(), RING);
    let json = serde_json::to_string(&StatusJson::new(&Overview { status, ring })).unwrap();
    let end = "\"shards\":[{\"shard\":1,\"prefix\":\"/\",\"leader\":1,\"replicas\":[1],\"term\":2,\
        \"applied\":100,\"entries\":40,\"bytes\":2048,\"deletions\":0,\"ops_per_second\":731}],\
        \"ring\":{\"under_replicated\":3,\"without_node\":2,\"moving\":2,\"lost\":1,\
        \"counted_ms_ago\":12000}}";
    assert!(json.ends_with(end), "{json}");
    assert!(json.contains(&format!("\"used\":{},", 6u64 << 30)));
}

#[test]
fn workers_are_parsed_from_the_metrics() {
    let metrics = r#"# TYPE dfs_node_id gauge
dfs_node_id 3
dfs_call_failures_total{call="stat"} 4
dfs_worker_state{worker="chunk gc",state="busy"} 1
dfs_worker_state{worker="chunk gc",state="idle"} 0
dfs_worker_runs_total{worker="chunk gc"} 7
dfs_worker_errors_total{worker="chunk gc"} 2
dfs_worker_last_error{worker="chunk gc",error="\"a\\b\"} 5\n"} 1
"#;
    let expected = serde_json::json!([{
        "node": 3, "name": "chunk gc", "state": "busy", "runs": 7, "errors": 2,
        "last_error": "\"a\\b\"} 5\n",
    }]);
    assert_eq!(serde_json::json!(workers::parse(metrics)), expected);
}
