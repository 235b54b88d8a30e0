//! Tests of the encoding of the status.

use super::*;
use dfs_core::codec;

fn lost(state: VersionState, path: &str) -> LostFile {
    LostFile {
        state,
        path: path.into(),
        version: FileVersion(3),
    }
}

fn status() -> ClusterStatus {
    let node = NodeStatus {
        node: NodeId(2),
        name: Some("n".into()),
        address: "a".into(),
        state: "silent".into(),
        zone: "z".into(),
        rack: "r".into(),
        version: "v".into(),
        leaders: 4,
        is_down: true,
        reported_ms_ago: Some(5),
        usage: Some(NodeUsage {
            disk_total: 6,
            disk_available: 7,
            chunks: 8,
            chunk_bytes: 9,
            uptime_ms: 10,
        }),
        disks: vec![DiskStatus {
            path: "/".into(),
            state: DiskState::Failed,
            reason: Some("f".into()),
            total: Some(11),
            available: None,
            chunks: Some(17),
            chunk_bytes: Some(18),
            io_errors: 19,
            corrupt_chunks: 20,
            scrubbed: None,
        }],
        traffic: Some(Traffic {
            requests_per_second: 12,
            errors_per_second: 13,
            latency_p50_us: Some(14),
            latency_p99_us: None,
            read_bytes_per_second: 15,
            written_bytes_per_second: 16,
        }),
        extensions: Extensions::default(),
    };
    ClusterStatus {
        cluster: ClusterId([0; 16]),
        node: NodeId(1),
        checks: vec![HealthCheck {
            code: "c".into(),
            subject: "s".into(),
            severity: Severity::Critical,
            message: "m".into(),
            hint: "h".into(),
        }],
        notes: Vec::new(),
        failures_tolerated: 3,
        nodes: vec![node],
        groups: Vec::new(),
        ring: RingHealth::default(),
        lost_files: vec![lost(VersionState::Removed, "/")],
        tolerated_by_redundancy: Default::default(),
        next_group: None,
        extensions: Extensions::default(),
    }
}

#[test]
fn golden_bytes_of_a_status() {
    let expected: [&[u8]; 6] = [
        &[1, 1, 1, b'c', 1, b's', 1, 1, b'm', 1, b'h', 0, 3],
        b"\x01\x02\x01\x01n\x01a\x06silent\x01z\x01r\x01v",
        &[4, 1, 1, 5, 1, 6, 7, 8, 9, 10],
        &[1, 1, b'/', 6, 1, 1, b'f', 1, 11, 0, 1, 17, 1, 18, 19, 20, 0],
        &[1, 12, 13, 1, 14, 0, 15, 16, 0],
        &[0, 0, 0, 0, 0, 0, 0, 1, 2, 1, b'/', 3, 0, 0, 0],
    ];
    let start = codec::encode(&status().cluster);
    assert_eq!(
        codec::encode(&status()),
        [start, expected.concat()].concat()
    );
}

#[test]
fn a_full_list_of_lost_files_still_takes_a_current_version() {
    let mut all = LostFiles::default();
    all.extend((0..50).map(|number| lost(VersionState::Old, &format!("/{number}"))));
    all.extend([lost(VersionState::Current, "/z")]);
    assert_eq!(all.files.len(), LostFiles::LISTED_MAX);
    assert_eq!(all.files[0].path, "/z");
}
