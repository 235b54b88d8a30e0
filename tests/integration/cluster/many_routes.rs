//! A cluster with more routes than a hello holds. Long paths take the place of a thousand shards.

use crate::support::bytes;
use crate::support::cluster::Cluster;

mod slow {
    use super::*;

    #[test]
    fn clients_fetch_the_routes_that_they_need() {
        let mut cluster = Cluster::start(3);
        let top = format!("/{}", "x".repeat(250)).repeat(15);
        let dirs = Vec::from_iter((0..24).map(|number| format!("{top}/{number}")));
        let on_all = |cluster: &Cluster, verb: &[&str], name: &str| {
            let paths = Vec::from_iter(dirs.iter().map(|dir| format!("{dir}/{name}")));
            let paths = Vec::from_iter(paths.iter().map(String::as_str));
            cluster.dfs(&[verb, &paths].concat()).ok();
        };
        on_all(&cluster, &["mkdir", "-p"], "old");
        let totals = |cluster: &Cluster| {
            let checked = cluster.dfs(&["--json", "fsck"]).json();
            (cluster.dfs(&["du", "/"]).ok(), checked["files"].clone())
        };
        cluster.write("tree/large", &bytes(1, 300_000));
        let [first, second] = [0, 23].map(|at| format!("{}/tree", dirs[at]));
        cluster.dfs(&["put", "-q", "-r", "tree", &first]).ok();
        let before = totals(&cluster);
        for dir in &dirs {
            cluster.dfs(&["shard", "split", dir]).ok();
        }
        on_all(&cluster, &["mkdir"], "new");
        on_all(&cluster, &["rmdir"], "old");
        cluster.dfs(&["mv", &first, &second]).ok();
        assert_eq!(totals(&cluster), before);
        cluster.dfs(&["put", "-q", "-r", "tree", &first]).ok();
        // The order holds although a new client knows neither shard.
        let inner = format!("{}/new", dirs[5]);
        cluster.dfs(&["rmdir", &inner, &dirs[5]]).ok();
        cluster.dfs(&["mkdir", "-p", &inner]).ok();
        let leader = cluster.leader(1);
        cluster.kill(leader);
        on_all(&cluster, &["rmdir"], "new");
        cluster.assert_same_tree((leader + 1) % 3, "tree", &second);
    }
}
