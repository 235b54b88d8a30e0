//! Scenarios in which a node with erasure-coded data dies, and is removed or replaced. The surviving
//! owners must keep their fragments.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::connector::Connector;
use crate::harness::host::CrashKind;
use crate::scenarios::fixture::{
    form, noise, pass, read_file, run_client, until_green, write_file,
};
use crate::workload::cross_shard_rename::path;
use crate::workload::redundancies::create_dir;
use dfs_client::admin;
use dfs_core::types::NodeId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const FILES: usize = 6;
const FILE_BYTES: usize = 1 << 20;
/// Time for a dead node to go offline, and for its fragments to be rebuilt.
const REBUILT_WITHIN: Duration = Duration::from_secs(30);
/// The host whose node dies.
const LOST: usize = 2;

/// Where the fragments are, and what it has taken to get them there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Layout {
    /// For each file, the owner of each fragment.
    owners: Vec<Vec<NodeId>>,
    /// The fragments that each running node has copied or rebuilt.
    copied: BTreeMap<NodeId, u64>,
}

impl Layout {
    /// Reads the layout, and asserts that all owners have their fragments.
    fn of(cluster: &mut SimCluster) -> Layout {
        let shared = Arc::new(Mutex::new(Layout::default()));
        let found = shared.clone();
        run_client(cluster, |connector| async move {
            let client = connector.connect().await;
            for file in 0..FILES {
                let chunks = client.admin().locate_chunks(&path(&name(file))).await;
                let chunk = chunks.unwrap().remove(0);
                assert_eq!(chunk.present().len(), 3, "{chunk:?}");
                found.lock().owners.push(chunk.owners());
            }
            let repair = client.admin().call(admin::Repair).await.unwrap();
            found.lock().copied = repair
                .responses
                .iter()
                .map(|it| (it.node, it.copied))
                .collect();
        });
        shared.lock().clone()
    }

    /// Returns the layout that is left if `new` takes over from `old` with this many copies.
    fn with_successor(mut self, old: NodeId, new: NodeId, copied: usize) -> Layout {
        for owner in self.owners.iter_mut().flatten().filter(|it| **it == old) {
            *owner = new;
        }
        self.copied.remove(&old);
        self.copied.insert(new, copied as u64);
        self
    }
}

fn name(file: usize) -> String {
    format!("/coded/file{file}")
}

/// Returns a green cluster with files in 2+1, and one unused host.
fn coded_cluster(nodes: usize, has_chunk_disks: bool) -> SimCluster {
    let mut cluster = SimCluster::new(&SimConfig {
        extra_hosts: 1,
        has_chunk_disks,
        ..SimConfig::lan(47, nodes)
    });
    form(&mut cluster);
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        create_dir(&client, "/coded", "2+1".parse().unwrap())
            .await
            .unwrap();
        for file in 0..FILES {
            write_file(&client, &name(file), noise(file, FILE_BYTES)).await;
        }
    });
    cluster
}

async fn read_all(connector: Connector) {
    let client = connector.connect().await;
    for file in 0..FILES {
        let found = read_file(&client, &name(file)).await.unwrap();
        assert!(found == noise(file, FILE_BYTES), "{}", name(file));
    }
}

async fn until_removed(connector: Connector, node: NodeId) {
    let client = connector.connect().await;
    let request = || admin::Remove { node, force: true };
    while client.admin().call(request()).await.is_err() {
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

/// Removes a node by force, and waits until the cluster is green.
fn remove(cluster: &mut SimCluster, node: NodeId) {
    run_client(cluster, |connector| until_removed(connector, node));
    run_client(cluster, until_green);
}

/// Starts the node of an unused host, and returns its id.
fn join(cluster: &mut SimCluster, host: usize) -> NodeId {
    cluster.set_in_use(host, true);
    cluster.start_node(host);
    assert!(cluster.run_until(REBUILT_WITHIN, |it| it.is_serving(host)));
    cluster.id_of(host).unwrap()
}

#[test]
fn a_node_that_joins_just_before_or_after_a_removal_takes_the_place() {
    for (joins_first, pause) in [(true, 0), (true, 30), (false, 0)] {
        let mut cluster = coded_cluster(3, false);
        let before = Layout::of(&mut cluster);
        let old = cluster.id_of(LOST).unwrap();
        cluster.set_in_use(LOST, false);
        if !joins_first {
            run_client(&mut cluster, |connector| until_removed(connector, old));
        }
        let new = join(&mut cluster, 3);
        pass(&mut cluster, Duration::from_secs(pause));
        remove(&mut cluster, old);
        let expected = before.with_successor(old, new, FILES);
        assert_eq!(Layout::of(&mut cluster), expected, "{joins_first} {pause}");
        cluster.stop_node(0, CrashKind::Killed, None);
        run_client(&mut cluster, read_all);
    }
}

#[test]
fn rebuilt_fragments_stay_on_their_spare_nodes_after_a_removal() {
    let mut cluster = coded_cluster(4, false);
    let old = cluster.id_of(LOST).unwrap();
    cluster.set_in_use(LOST, false);
    pass(&mut cluster, REBUILT_WITHIN);
    let rebuilt = Layout::of(&mut cluster);
    remove(&mut cluster, old);
    assert_eq!(Layout::of(&mut cluster), rebuilt);
}

#[test]
fn a_node_that_returns_gets_its_place_back_from_a_new_one() {
    let mut cluster = coded_cluster(3, false);
    let old = cluster.id_of(LOST).unwrap();
    cluster.stop_node(LOST, CrashKind::Killed, None);
    let new = join(&mut cluster, 3);
    pass(&mut cluster, REBUILT_WITHIN);
    let borrowed = Layout::of(&mut cluster);
    assert!(borrowed.owners.iter().all(|it| it.contains(&new)));
    cluster.start_node(LOST);
    run_client(&mut cluster, until_green);
    let returned = Layout::of(&mut cluster);
    assert!(returned.owners.iter().any(|it| it.contains(&old)));
    run_client(&mut cluster, read_all);
}

#[test]
fn a_successor_fetches_only_what_is_not_on_the_disks_that_it_adopts() {
    for (has_chunk_disks, copied) in [(true, 0), (false, FILES)] {
        let mut cluster = coded_cluster(3, has_chunk_disks);
        let before = Layout::of(&mut cluster);
        let old = cluster.id_of(LOST).unwrap();
        cluster.take_start_failures();
        cluster.replace(LOST);
        let new = join(&mut cluster, LOST);
        let early = cluster.take_start_failures();
        let is_refused = early
            .iter()
            .any(|it| it.error.message.contains("silent for less"));
        assert!(is_refused, "{early:?}");
        run_client(&mut cluster, until_green);
        assert_eq!(
            Layout::of(&mut cluster),
            before.with_successor(old, new, copied)
        );
        cluster.stop_node(0, CrashKind::Killed, None);
        run_client(&mut cluster, read_all);
    }
}
