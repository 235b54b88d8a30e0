//! A node with a root replica updates its cluster view without heartbeats.

use crate::cluster::discovery;
use crate::tests::{LEADER_TIMEOUT, TestProcess, run};
use dfs_core::types::NodeId;
use dfs_env::sim::SimDisk;
use dfs_env::worker::Runner;
use dfs_root::RootCommand;
use std::time::Duration;

/// Shorter than the heartbeat interval; this test sends no heartbeats.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

#[test]
fn root_group_changes_reach_the_view_without_a_heartbeat() {
    run(async {
        let process = TestProcess::start(&SimDisk::new(3)).await.unwrap();
        let node = process.node.clone();
        let root = process.root();
        let watcher = Runner::default().run::<discovery::RootViewWorker>(&node.cluster);
        node.env.spawn.spawn("root group's view", watcher);
        for weight in [5, 9] {
            let command = RootCommand::SetWeight {
                node: NodeId(1),
                weight,
                view_version: None,
            };
            root.propose(command).await.unwrap();
            let known = async {
                while node.cluster.view().cluster.nodes[0].weight != weight {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            let known = tokio::time::timeout(LEADER_TIMEOUT, known).await;
            assert!(known.is_ok(), "weight {weight} is not known");
            let view = root.cluster_view().unwrap().version;
            assert_eq!(node.cluster.view().cluster.version, view);
        }
        process.assert_no_failures();
        process.stop();
    });
}
