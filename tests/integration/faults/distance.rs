//! Clusters whose nodes are far apart. Clients are near, so that only the nodes' timers are tested.

use crate::support::cluster::{Cluster, free_address};
use crate::support::relay::{Link, Shape};
use std::net::SocketAddr;

/// Starts three nodes behind a link, and makes the link long once they have joined.
fn far_cluster(listen: [String; 3], link: &Link) -> Cluster {
    let mut cluster = Cluster::empty(&[]);
    for address in listen {
        cluster.join_behind_at(&address, link);
    }
    cluster.until_clean();
    link.set(Shape::far());
    cluster
}

/// Writes and reads files with inline and with chunked content.
fn assert_serves(cluster: &Cluster, directory: &str) {
    cluster.dfs(&["mkdir", directory]).ok();
    for size in [100, 300_000] {
        let content = "x".repeat(size);
        let remote = format!("{directory}/{size}");
        cluster.write("file", content.as_bytes());
        cluster.dfs(&["put", "-q", "file", &remote]).ok();
        assert!(cluster.dfs(&["cat", &remote]).ok() == content, "{remote}");
    }
}

mod slow {
    use super::*;

    #[test]
    fn distant_nodes_serve_split_and_replace_their_leader() {
        let link = Link::of_nodes(Shape::default());
        let mut cluster = far_cluster([(); 3].map(|()| free_address()), &link);
        assert_serves(&cluster, "/a");
        cluster.dfs(&["shard", "split", "/a"]).ok();
        cluster.dfs(&["mv", "/a/100", "/moved"]).ok();
        let leader = cluster.leader(1);
        cluster.kill(leader);
        assert_serves(&cluster, "/b");
        cluster.run(leader);
        cluster.until_clean();
    }

    #[test]
    fn near_node_and_distant_node_form_a_quorum() {
        let listen = [(); 3].map(|()| free_address());
        let far: SocketAddr = listen[2].parse().unwrap();
        let link = Link::between(Shape::default(), move |from, to| from == far || to == far);
        let mut cluster = far_cluster(listen, &link);
        assert_serves(&cluster, "/a");
        cluster.kill(0);
        assert_serves(&cluster, "/b");
    }
}
