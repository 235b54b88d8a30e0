//! What keeps many shards cheap: quiescence, one GC query for all of them, and lists in pages.

use crate::cluster::liveness::unknown_location;
use crate::tests::support::ops::embedded;
use crate::tests::support::user::{User, eventually};
use crate::tests::{CHUNK_BYTES, TestProcess, run, sample};
use dfs_core::types::{ChunkHash, GroupId, NodeId};
use dfs_env::sim::SimDisk;
use dfs_proto::{GroupLocation, LocationDelta, NodeHeartbeat, ReplicaReport, RouteQuery};
use dfs_shard::testing::{mkdir, path};

#[test]
fn a_quiesced_shard_is_reported_again_once_it_changes() {
    run(async {
        let mut user = User::start(1).await;
        user.change(mkdir("/a")).await;
        let shard = user.split("/a").await;
        let node = user.process.node.clone();
        for entries in 1..3 {
            // Only the root group stays awake.
            eventually(30, async || node.replicas.awake().len() == 1).await;
            user.change(mkdir(&format!("/a/{entries}"))).await;
            eventually(5, async || {
                node.cluster.location(shard).unwrap().entries == entries
            })
            .await;
        }
        let count = || user.process.root().read(|view| dfs_root::shard_count(view));
        eventually(30, async || count() == Ok(1)).await;
        user.stop();
    });
}

#[test]
fn one_gc_query_passes_a_barrier_in_each_shard() {
    run(async {
        let mut user = User::start(2).await;
        let content = sample(1, 2 * CHUNK_BYTES);
        user.change(mkdir("/a")).await;
        let child = user.split("/a").await;
        user.change(embedded("/a/f", &content)).await;
        let node = user.process.node.clone();
        eventually(30, async || node.replicas.awake().len() == 1).await;
        let last =
            || [GroupId::FIRST, child].map(|it| node.replicas.raft(it).unwrap().status().last);
        let before = last();
        let shards = vec![GroupId::FIRST, child, GroupId(99)];
        let chunks = vec![
            ChunkHash::of(&content[..CHUNK_BYTES]).into(),
            ChunkHash::of(b"").into(),
        ];
        let found = node.repair.check_led_shards(shards, chunks).await;
        assert_eq!(found.referenced, [true, false]);
        assert_eq!(
            found.responded,
            [(GroupId::FIRST, vec![child]), (child, Vec::new())]
        );
        assert_eq!(last(), before.map(|index| index + 1));
        user.stop();
    });
}

/// Starts a node without workers, which has heard of 12,000 shards below `/d` and of two other nodes.
async fn start_in_large_cluster() -> TestProcess {
    let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
    let cluster = &process.node.cluster;
    let mut view = (*cluster.view().cluster).clone();
    view.version += 1;
    for node in [2, 3] {
        let mut other = view.nodes[0].clone();
        other.node = NodeId(node);
        view.nodes.push(other);
    }
    cluster.install_view(view).await.unwrap();
    let locate = |id| GroupLocation {
        prefix: format!("/d/{id}"),
        ..unknown_location(GroupId(id))
    };
    let delta = LocationDelta {
        changed: (2..12_002).map(locate).collect(),
        ..LocationDelta::default()
    };
    let now = process.node.env.clock.now();
    let online = [1, 2, 3].map(NodeId).into();
    let cursor = cluster.view().groups.cursor();
    let changed = cluster
        .views()
        .apply_heartbeat_response(now, online, Vec::new(), cursor, delta);
    cluster.update_prefixes(changed.into_iter());
    process
}

#[test]
fn a_client_gets_many_routes_in_pages() {
    run(async {
        let process = start_in_large_cluster().await;
        let cluster = &process.node.cluster;
        let below = |first| {
            cluster.select_routes(&RouteQuery::Below {
                top: path("/d"),
                first: GroupId(first),
            })
        };
        for (page, shards, is_cut) in [
            (cluster.routes(), 1..2, true),
            (below(1), 2..10_002, true),
            (below(10_002), 10_002..12_002, false),
        ] {
            assert_eq!(page.is_cut, is_cut, "{shards:?}");
            assert!(page.routes.iter().map(|it| it.shard.0).eq(shards));
        }
        process.stop();
    });
}

#[test]
fn large_heartbeats_are_listed_in_pages() {
    run(async {
        let process = start_in_large_cluster().await;
        let cluster = &process.node.cluster;
        let root = process.root();
        // About 3 MB for each node.
        let report = |id| ReplicaReport {
            group: GroupId(id),
            voters: vec![(Default::default(), NodeId(u64::MAX)); 280],
            ..ReplicaReport::default()
        };
        for node in [1, 2, 3] {
            let heartbeat = NodeHeartbeat {
                replicas: (0..1_000).map(report).collect(),
                ..NodeHeartbeat::default()
            };
            let now = process.node.env.clock.now();
            assert!(cluster.liveness(&root).record(NodeId(node), heartbeat, now));
        }
        let (first, next) = cluster.heartbeat_page(&root, NodeId(0));
        let (second, end) = cluster.heartbeat_page(&root, next.unwrap());
        assert_eq!((first.len(), second.len(), end), (2, 1, None));
        assert!([first, second].concat() == cluster.complete_heartbeats(&root));
        process.stop();
    });
}
