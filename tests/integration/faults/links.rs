//! Tests of transfers over slow, far and lossy links, which a relay provides.

use crate::support::bytes;
use crate::support::cluster::{Cluster, free_address};
use crate::support::relay::{Link, Shape};
use std::net::SocketAddr;
use std::time::Duration;

const MIB: usize = 1 << 20;

/// Starts three nodes behind `link`, which must still be fast.
fn cluster_behind(link: &Link) -> Cluster {
    let mut cluster = Cluster::empty(&[]);
    for _ in 0..3 {
        cluster.join_behind(link);
    }
    cluster.until_clean();
    cluster
}

/// A payload that is sent again doubles the ratio. The bound is loose because QUIC repeats packets
/// that a busy machine delays in the relay; the simulation checks the exact bound of 1.15.
#[track_caller]
fn assert_crossed_once(carried: u64, payload: usize) {
    let ratio = carried as f64 / payload as f64;
    assert!((1.0..1.5).contains(&ratio), "{ratio} times the payload");
}

#[test]
fn a_batch_of_small_files_outlasts_the_timeout_on_a_slow_link() {
    let link = Link::of_clients(Shape::default());
    let cluster = cluster_behind(&link);
    for number in 0..512 {
        cluster.write(&format!("tree/{number}"), &bytes(number, 2_048));
    }
    link.set(Shape::megabits(1));
    link.carried();
    cluster
        .dfs(&["--timeout=4s", "put", "-r", "tree", "/tree"])
        .ok();
    // Names and attributes add a tenth.
    let carried = link.carried().up;
    assert!(carried < MIB as u64 * 16 / 10, "{carried}");
    cluster
        .dfs(&["--timeout=4s", "get", "-r", "/tree", "back"])
        .ok();
    let tree = |name| crate::support::tree(&cluster.path(name));
    assert!(tree("tree") == tree("back"));
}

/// The inline files make a log entry, and the others embedded chunks, that each take longer to send
/// than the leader's timeouts for them.
#[test]
fn small_files_cross_a_slow_link_between_the_nodes_once() {
    let link = Link::of_nodes(Shape::default());
    let cluster = cluster_behind(&link);
    for number in 0..80 {
        let size = if number < 70 { 16 << 10 } else { 200 << 10 };
        cluster.write(&format!("tree/{number}"), &bytes(number, size));
    }
    link.set(Shape::megabits(4));
    link.carried();
    let put = ["--timeout=5s", "put", "-r", "--ack=all", "tree", "/tree"];
    cluster.dfs(&put).ok();
    let carried = link.carried().up;
    let payload = (70 * 16 + 10 * 200) << 10;
    // Two copies, and the heartbeats of that time.
    assert!(carried < 2 * payload * 3 / 2, "{carried}");
    cluster.assert_same_tree(0, "tree", "/tree");
}

#[test]
fn reads_prefer_a_near_copy() {
    let far: SocketAddr = free_address().parse().unwrap();
    let is_far = move |from: SocketAddr, to| from.ip() != far.ip() && to == far;
    let link = Link::between(Shape::default(), is_far);
    let mut cluster = Cluster::empty(&[]);
    cluster.join();
    cluster.join();
    cluster.join_behind_at(&far.to_string(), &link);
    cluster.until_clean();
    for number in 0..12 {
        cluster.write(&format!("tree/{number}"), &bytes(number, MIB / 2));
    }
    cluster
        .dfs(&["put", "-r", "--ack=all", "tree", "/tree"])
        .ok();
    link.set(Shape {
        round_trip: Duration::from_millis(400),
        ..Shape::default()
    });
    // The client starts at a near node, and then at the far one.
    for index in [0, 2] {
        link.carried();
        cluster.assert_same_tree(index, "tree", "/tree");
        let carried = link.carried().down;
        assert!(
            carried < MIB as u64 / 2,
            "{carried} bytes from the far node"
        );
    }
}

mod slow {
    use super::*;
    use crate::support::until;
    use serde_json::Value;

    #[test]
    fn a_new_node_gets_its_replicas_and_chunks_over_a_slow_link() {
        let link = Link::of_nodes(Shape::default());
        let mut cluster = Cluster::empty(&[]);
        cluster.join_behind(&link);
        cluster.join_behind(&link);
        // A learner could still be fetching the files when the link slows down.
        until(Duration::from_secs(60), "both nodes are voters", || {
            let has_two = |shard: &Value| shard["replicas"].as_array().unwrap().len() == 2;
            let status = cluster.status();
            status["shards"].as_array().unwrap().iter().all(has_two)
        });
        cluster.write("tree/large", &bytes(0, 4 * MIB));
        for number in 1..=640 {
            cluster.write(&format!("tree/{number}"), &bytes(number, 16 << 10));
        }
        cluster
            .dfs(&["put", "-r", "--ack=all", "tree", "/tree"])
            .ok();
        link.set(Shape::megabits(1));
        link.carried();
        let new = cluster.join_behind(&link);
        cluster.until_health("green", Duration::from_secs(300));
        let carried = link.carried();
        // The heartbeats of two minutes are counted too.
        let carried = carried.up + carried.down;
        let payload = 14 * MIB as u64;
        assert!((payload..payload * 3 / 2).contains(&carried), "{carried}");
        assert!(cluster.log(new).contains("installed a Raft snapshot"));
    }

    /// With quinn's congestion control, the large file alone would take two minutes each way.
    #[test]
    fn a_far_client_on_a_lossy_link_puts_and_gets() {
        let link = Link::of_clients(Shape::default());
        let cluster = cluster_behind(&link);
        cluster.write("tree/large", &bytes(1, 6 * MIB));
        for number in 0..20 {
            let size = 1_000 + 5_000 * number as usize;
            cluster.write(&format!("tree/dir/{number}"), &bytes(number + 2, size));
        }
        let payload = 6 * MIB + 970_000;
        link.set(Shape::far());
        link.carried();
        cluster.dfs(&["put", "-r", "tree", "/tree"]).ok();
        assert_crossed_once(link.carried().up, payload);
        cluster.assert_same_tree(0, "tree", "/tree");
        assert_crossed_once(link.carried().down, payload);
    }

    /// Each transfer takes more than twice the timeout.
    #[test]
    fn a_file_crosses_a_slow_link_once_and_outlasts_the_timeout() {
        let link = Link::of_clients(Shape::default());
        let cluster = cluster_behind(&link);
        let data = bytes(1, MIB);
        cluster.write("file", &data);
        link.set(Shape::megabits(1));
        link.carried();
        cluster.dfs(&["--timeout=4s", "put", "file", "/file"]).ok();
        assert_crossed_once(link.carried().up, MIB);
        cluster.dfs(&["--timeout=4s", "get", "/file", "back"]).ok();
        assert_crossed_once(link.carried().down, MIB);
        assert!(std::fs::read(cluster.path("back")).unwrap() == data);
    }

    /// The client's own link is fast, so it hears only the progress reports of the node.
    #[test]
    fn a_put_waits_for_a_slow_link_between_the_nodes() {
        let link = Link::of_nodes(Shape::default());
        let cluster = cluster_behind(&link);
        cluster.write("file", &bytes(1, 6 * MIB));
        link.set(Shape::megabits(8));
        link.carried();
        let put = ["--timeout=4s", "put", "--ack=all", "file", "/file"];
        cluster.dfs(&put).ok();
        assert_crossed_once(link.carried().up, 2 * 6 * MIB);
    }
}
