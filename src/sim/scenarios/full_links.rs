//! Scenarios with slow links and long queues. A full link makes the cluster slower, and changes no
//! leader, node state or lock.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::host::CrashKind;
use crate::harness::network::{HostLink, LinkLimit};
use crate::scenarios::fixture::{
    NODES, elections, form, leader, noise, pass, read_file, run_client, write_file,
};
use dfs_client::{LockOptions, OpIds};
use dfs_core::types::{DfsPath, Policy};
use futures::future::join_all;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const LIMIT: LinkLimit = LinkLimit {
    bits_per_second: 4_000_000,
    queue: SECOND,
};
/// How much of a queue another program takes.
const FOREIGN_QUEUE: Duration = Duration::from_millis(980);
/// One client transfers files, and the other observes the cluster.
const CLIENTS: usize = 2;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of a file whose content is embedded in its request.
const FILE_BYTES: usize = 200 << 10;

fn all_links() -> impl Iterator<Item = HostLink> {
    (0..NODES + CLIENTS).flat_map(|host| [HostLink::Up(host), HostLink::Down(host)])
}

fn limit_links(cluster: &SimCluster) {
    cluster.world.network.update_faults(|faults| {
        faults.limits = all_links().map(|link| (link, LIMIT)).collect();
    });
}

/// Returns an idle cluster and its leader. `is_slow`: its links are limited from the start.
fn formed(is_slow: bool) -> (SimCluster, usize) {
    let mut cluster = SimCluster::new(&SimConfig {
        clients: CLIENTS,
        ..SimConfig::lan(41, NODES)
    });
    let network = &cluster.world.network;
    network.update_faults(|faults| faults.mtu = Some(1_472));
    if is_slow {
        limit_links(&cluster);
    }
    form(&mut cluster);
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        let policy = Policy {
            chunk_bytes: Some(64 << 10),
            ..Policy::default()
        };
        let root = DfsPath::root();
        let set = client
            .fs()
            .set_policy(&root, policy, false, &OpIds::Automatic);
        set.await.unwrap();
    });
    pass(&mut cluster, 3 * SECOND);
    let leader = leader(&cluster).expect("the shard has a leader");
    (cluster, leader)
}

/// Runs `load`, and asserts that it changes no leader, no node's state and no lock.
fn assert_undisturbed(cluster: &mut SimCluster, load: impl FnOnce(&mut SimCluster)) {
    let before = elections(cluster);
    cluster.start_client(1, CLIENT_TIMEOUT, |connector| async move {
        let client = connector.connect().await;
        let options = LockOptions {
            ttl: 20 * SECOND,
            ..LockOptions::default()
        };
        let path = DfsPath::parse("/lock").unwrap();
        let lock = client.locks().acquire(&path, &options).await.unwrap();
        loop {
            let status = client.admin().status().await.unwrap();
            assert!(
                status.nodes.iter().all(|it| it.state == "healthy"),
                "{status:?}"
            );
            lock.remaining().unwrap();
            tokio::time::sleep(SECOND / 2).await;
        }
    });
    pass(cluster, SECOND);
    load(cluster);
    pass(cluster, 3 * SECOND);
    assert_eq!(elections(cluster), before, "elections");
    assert_eq!(cluster.take_panics(), Vec::<String>::new());
}

/// Starts to write files concurrently and, if `reads`, to read them back. Returns a test for the end.
fn start_transfers(
    cluster: &mut SimCluster,
    files: usize,
    reads: bool,
) -> impl Fn() -> bool + use<> {
    let is_done = Arc::new(AtomicBool::new(false));
    let done = is_done.clone();
    cluster.start_client(0, CLIENT_TIMEOUT, |connector| async move {
        let client = &connector.connect().await;
        let transfers = (0..files).map(|file| async move {
            let path = format!("/{file}");
            let content = noise(file, FILE_BYTES);
            write_file(client, &path, content.clone()).await;
            if reads {
                assert_eq!(read_file(client, &path).await.unwrap(), content);
            }
        });
        join_all(transfers).await;
        done.store(true, Ordering::Relaxed);
    });
    move || is_done.load(Ordering::Relaxed)
}

/// Keeps the queues of these links nearly full until `done` holds or the time has passed.
fn flood(
    cluster: &mut SimCluster,
    links: &[HostLink],
    time: Duration,
    done: impl Fn(&SimCluster) -> bool,
) -> bool {
    cluster.run_until(time, |cluster| {
        for link in links {
            cluster.world.network.fill_queue(*link, FOREIGN_QUEUE);
        }
        done(cluster)
    })
}

/// The links were fast until now, so the nodes know nothing about them.
#[test]
fn puts_and_gets_keep_the_queues_short_and_disturb_nothing() {
    const FILES: usize = 10;
    let (mut cluster, _) = formed(false);
    let network = cluster.world.network.clone();
    let mut queues = Vec::new();
    assert_undisturbed(&mut cluster, |cluster| {
        limit_links(cluster);
        let is_done = start_transfers(cluster, FILES, true);
        assert!(cluster.run_until(30 * SECOND, |_| {
            let delays = all_links().map(|link| network.queue_delay(link));
            queues.extend(delays.max());
            is_done()
        }));
    });
    queues.sort_unstable();
    let median = queues[queues.len() / 2];
    assert!(median < LIMIT.queue / 4, "{median:?}");
    let sent: u64 = (0..=NODES).map(|host| network.carried_bytes(host)).sum();
    let ratio = sent as f64 / (FILES * FILE_BYTES) as f64;
    assert!(ratio < 4.6, "{ratio} for three copies and one read");
}

#[test]
fn another_program_that_suddenly_fills_a_link_disturbs_nothing() {
    let (mut cluster, leader) = formed(true);
    let follower = (leader + 1) % NODES;
    assert_undisturbed(&mut cluster, |cluster| {
        let both = |host| [HostLink::Up(host), HostLink::Down(host)];
        flood(cluster, &both(leader), 20 * SECOND, |_| false);
        pass(cluster, 3 * SECOND);
        flood(cluster, &both(follower), 12 * SECOND, |_| false);
        let is_done = start_transfers(cluster, 2, true);
        assert!(flood(cluster, &[HostLink::Up(leader)], 60 * SECOND, |_| {
            is_done()
        }));
    });
}

#[test]
fn a_leader_that_dies_behind_a_full_link_is_replaced() {
    let (mut cluster, old) = formed(true);
    let links = [HostLink::Up(old), HostLink::Up((old + 1) % NODES)];
    flood(&mut cluster, &links, 5 * SECOND, |_| false);
    assert_eq!(leader(&cluster), Some(old));
    cluster.stop_node(old, CrashKind::Killed, None);
    assert!(flood(&mut cluster, &links, 15 * SECOND, |it| leader(it).is_some()));
}

#[test]
fn a_new_leader_sends_only_the_chunks_that_a_node_lacks() {
    let (mut cluster, old) = formed(true);
    let network = cluster.world.network.clone();
    let is_done = start_transfers(&mut cluster, 1, false);
    assert!(cluster.run_until(10 * SECOND, |_| is_done()));
    pass(&mut cluster, SECOND);
    cluster.stop_client(0);
    cluster.stop_node(old, CrashKind::Killed, None);
    assert!(cluster.run_until(15 * SECOND, |it| leader(it).is_some()));
    let sent = || (0..NODES).map(|it| network.carried_bytes(it)).sum::<u64>();
    let before = sent();
    // Like the retry of a request of which three chunks were stored, and the last 58 KiB were not.
    run_client(&mut cluster, |connector| async move {
        write_file(&connector.connect().await, "/again", noise(0, 250 << 10)).await;
    });
    let again = sent() - before;
    assert!((58 << 10..122 << 10).contains(&again), "{again} bytes");
}
