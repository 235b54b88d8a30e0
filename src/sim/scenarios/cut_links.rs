//! Scenarios in which a running node loses part of its network. Only a leader that has lost its
//! quorum is voted out.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::host::CrashKind;
use crate::nemesis::cut::Cut;
use crate::scenarios::fixture::{
    NODES, elections, form, leader, noise, pass, read_file, run_client, write_file,
};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep};

const SECOND: Duration = Duration::from_secs(1);

/// Returns a cluster and its leader.
fn formed(nodes: usize) -> (SimCluster, usize) {
    let mut cluster = SimCluster::new(&SimConfig::lan(31, nodes));
    form(&mut cluster);
    let leader = leader(&cluster).expect("the shard has a leader");
    (cluster, leader)
}

fn cut_node(cluster: &SimCluster, node: usize, cut: Cut) {
    let nodes = cluster.nodes_in_use().len();
    let links = cut.links(node, nodes, nodes + 1);
    let network = &cluster.world.network;
    network.update_faults(|faults| faults.blocked_links.extend(links));
}

/// Injects a fault while a client writes. Returns the longest pause within `time` after it.
fn longest_pause(
    cluster: &mut SimCluster,
    time: Duration,
    fault: impl FnOnce(&mut SimCluster),
) -> Duration {
    let network = cluster.world.network.clone();
    let successes = Arc::new(Mutex::new(Vec::new()));
    let times = successes.clone();
    cluster.start_client(0, 30 * SECOND, |connector| async move {
        let client = connector.connect().await;
        loop {
            let path = format!("/{}", network.now().as_millis());
            write_file(&client, &path, noise(0, 10)).await;
            times.lock().push(network.now());
            sleep(Duration::from_millis(40)).await;
        }
    });
    pass(cluster, SECOND);
    fault(cluster);
    pass(cluster, time);
    cluster.stop_client(0);
    assert_eq!(cluster.take_panics(), Vec::<String>::new());
    let mut times = successes.lock();
    times.push(cluster.world.now());
    let pauses = times.windows(2).map(|pair| pair[1] - pair[0]);
    let longest = pauses.max().expect("a write succeeded before the fault");
    println!("longest pause: {longest:?}");
    longest
}

#[test]
fn a_killed_leader_is_replaced_at_once() {
    let (mut cluster, old) = formed(NODES);
    let kill = |it: &mut SimCluster| it.stop_node(old, CrashKind::Killed, None);
    assert!(longest_pause(&mut cluster, SECOND, kill) < Duration::from_millis(300));
}

#[test]
fn a_deaf_or_mute_leader_is_replaced_by_one_election() {
    for cut in [Cut::Deaf, Cut::Mute] {
        let (mut cluster, old) = formed(NODES);
        let before = elections(&cluster);
        let pause = longest_pause(&mut cluster, 4 * SECOND, |it| cut_node(it, old, cut));
        assert!(pause < Duration::from_millis(550), "{cut:?}");
        assert_eq!(elections(&cluster), before + 2, "one for each group");
    }
}

#[test]
fn a_new_client_finds_the_successor_of_a_deaf_quiesced_leader() {
    let (mut cluster, old) = formed(NODES);
    pass(&mut cluster, 6 * SECOND);
    cut_node(&cluster, old, Cut::Deaf);
    run_client(&mut cluster, |connector| async move {
        let started = Instant::now();
        write_file(&connector.connect().await, "/file", noise(0, 10)).await;
        let took = started.elapsed();
        assert!(took < Duration::from_millis(1_200), "{took:?}");
    });
}

/// The reader still takes the node for the leader, and the node still sees a majority.
#[test]
fn a_former_leader_that_is_cut_off_serves_no_stale_read() {
    let (mut cluster, old) = formed(NODES);
    let network = cluster.world.network.clone();
    let cut_from = move |nodes: Vec<usize>| {
        let links = nodes.iter().flat_map(|&node| [(node, old), (old, node)]);
        network.update_faults(|faults| faults.blocked_links = links.collect());
    };
    run_client(&mut cluster, |connector| async move {
        let reader = connector.connect().await;
        write_file(&reader, "/first", noise(0, 10)).await;
        read_file(&reader, "/first").await.unwrap();
        let connector = connector.on_next_port();
        let writer = connector.connect().await;
        cut_from(vec![(old + 1) % NODES, (old + 2) % NODES]);
        write_file(&writer, "/elected", noise(1, 10)).await;
        cut_from(Vec::new());
        sleep(2 * SECOND).await;
        let routes = connector.on_next_port().connect().await.who_am_i().routes;
        let new = routes[0].leader.expect("the shard has a leader").0 as usize - 1;
        assert_ne!(new, old);
        cut_from(vec![new]);
        write_file(&writer, "/missed", noise(2, 10)).await;
        sleep(3 * SECOND / 2).await;
        assert_eq!(read_file(&reader, "/missed").await.unwrap(), noise(2, 10));
    });
}

/// The election needs the vote of the follower that still hears the leader.
#[test]
fn a_leader_with_a_minority_releases_its_last_follower() {
    let (mut cluster, old) = formed(5);
    let pause = longest_pause(&mut cluster, 3 * SECOND, |cluster| {
        cluster.stop_node((old + 2) % 5, CrashKind::Killed, None);
        cut_node(cluster, old, Cut::AllButOneLink);
    });
    assert!(pause < 2 * SECOND);
}

/// After some seconds, the leaders at a cut link move to the node that reaches both ends. Each cut
/// outlasts that, and the idle timeout of a connection.
#[test]
fn a_deaf_follower_or_one_cut_link_causes_no_failover_and_no_flapping() {
    for (offset, cut, transfers) in [(1, Cut::Deaf, 0), (0, Cut::OneWay, 2), (0, Cut::OneLink, 2)] {
        let (mut cluster, old) = formed(NODES);
        let before = elections(&cluster);
        let node = (old + offset) % NODES;
        let pause = longest_pause(&mut cluster, 2 * SECOND, |it| cut_node(it, node, cut));
        assert!(pause < Duration::from_millis(100), "{cut:?}");
        assert_eq!(elections(&cluster), before, "{cut:?}");
        pass(&mut cluster, 20 * SECOND);
        assert_eq!(leader(&cluster), Some((node + 2) % NODES), "{cut:?}");
        let network = cluster.world.network.clone();
        network.update_faults(|faults| faults.blocked_links.clear());
        pass(&mut cluster, 3 * SECOND);
        assert_eq!(elections(&cluster), before + transfers, "{cut:?}");
    }
}
