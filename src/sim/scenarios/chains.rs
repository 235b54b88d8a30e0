//! Scenarios in which a node of a replication chain is slow, full or dead.

use crate::harness::cluster::SimCluster;
use crate::harness::config::SimConfig;
use crate::harness::host::CrashKind;
use crate::harness::network::{HostLink, LinkLimit};
use crate::scenarios::fixture::{NODES, form, noise, pass, read_file, run_client, write_file};
use bytes::Bytes;
use dfs_client::{OpIds, admin};
use dfs_core::types::{ChunkHash, DfsPath, GroupId, NodeId, Policy};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const CHUNK_BYTES: usize = 512 << 10;
const CLIENT: usize = NODES;
/// An embedded file. The leader does not confirm its copies, so it relies on the reports of the chain.
const EMBEDDED_BYTES: usize = 200 << 10;

fn content(len: usize) -> Bytes {
    noise(1, len)
}

fn formed() -> SimCluster {
    formed_with_chunks_of(CHUNK_BYTES)
}

fn formed_with_chunks_of(chunk_bytes: usize) -> SimCluster {
    let mut cluster = SimCluster::new(&SimConfig::lan(56, NODES));
    let network = &cluster.world.network;
    network.update_faults(|faults| faults.mtu = Some(1_472));
    form(&mut cluster);
    run_client(&mut cluster, |connector| async move {
        let client = connector.connect().await;
        let policy = Policy {
            chunk_bytes: Some(chunk_bytes as u64),
            ..Policy::default()
        };
        let root = DfsPath::root();
        let fs = client.fs();
        let set = fs.set_policy(&root, policy, false, &OpIds::Automatic);
        set.await.unwrap();
    });
    pass(&mut cluster, 3 * SECOND);
    cluster
}

fn limit(cluster: &SimCluster, link: HostLink, bits_per_second: u32) {
    let limit = LinkLimit {
        bits_per_second,
        queue: Duration::from_millis(5),
    };
    cluster.world.network.update_faults(|faults| {
        faults.limits.insert(link, limit);
    });
}

/// Returns the nodes that store the chunk.
fn holders(cluster: &mut SimCluster, len: usize) -> Vec<usize> {
    let name = ChunkHash::of(&content(len)).to_string();
    let holds = |node: &usize| {
        let mut files = cluster.node(*node).disk.files().into_iter();
        files.any(|(path, _)| path.to_string_lossy().contains(&name[2..]))
    };
    (0..NODES).filter(holds).collect()
}

/// Writes a file of one chunk while `meanwhile` runs. Returns the time until the acknowledgement.
fn write(
    cluster: &mut SimCluster,
    len: usize,
    meanwhile: impl FnOnce(&mut SimCluster),
) -> Duration {
    let began = cluster.world.network.now();
    let is_done = Arc::new(AtomicBool::new(false));
    let flag = is_done.clone();
    cluster.start_client(0, 30 * SECOND, |connector| async move {
        write_file(&connector.connect().await, "/f", content(len)).await;
        flag.store(true, Ordering::Relaxed);
    });
    meanwhile(cluster);
    let has_ended = cluster.run_until(60 * SECOND, |_| is_done.load(Ordering::Relaxed));
    cluster.stop_client(0);
    assert_eq!(cluster.take_panics(), Vec::<String>::new());
    assert!(has_ended);
    cluster.world.network.now() - began
}

/// Keeps the commit off a slow node's link. That drops most packets while it is full, so a commit through
/// it takes a random time.
fn lead_elsewhere(cluster: &mut SimCluster, slow: usize) {
    let transfer = admin::TransferShard {
        shard: GroupId::FIRST,
        to: NodeId(2),
    };
    if cluster.is_leader(slow) {
        run_client(cluster, |connector| async move {
            let client = connector.connect().await;
            client.admin().call(transfer).await.unwrap();
        });
    }
}

/// Returns the bytes that each node has sent.
fn sent(cluster: &SimCluster) -> [u64; NODES] {
    std::array::from_fn(|node| cluster.world.network.carried_bytes(node))
}

#[test]
fn no_node_sends_a_chunk_twice() {
    let mut cluster = formed();
    // Only a limited link counts bytes.
    (0..NODES).for_each(|node| limit(&cluster, HostLink::Up(node), 1_000_000_000));
    let before = sent(&cluster);
    write(&mut cluster, CHUNK_BYTES, |_| {});
    pass(&mut cluster, SECOND);
    assert_eq!(holders(&mut cluster, CHUNK_BYTES), [0, 1, 2]);
    let after = sent(&cluster);
    let mut chunks: [u64; NODES] =
        std::array::from_fn(|node| (after[node] - before[node]) / CHUNK_BYTES as u64);
    chunks.sort_unstable();
    assert_eq!(chunks, [0, 1, 1]);
}

/// Each node has another position in the chain.
#[test]
fn a_slow_node_anywhere_in_the_chain_does_not_delay_a_write() {
    for slow in 0..NODES {
        let mut cluster = formed();
        lead_elsewhere(&mut cluster, slow);
        // The chunk takes 20 s on this link.
        limit(&cluster, HostLink::Down(slow), 200_000);
        let time = write(&mut cluster, CHUNK_BYTES, |_| {});
        assert!(holders(&mut cluster, CHUNK_BYTES).len() >= 2);
        assert!(time < 3 * SECOND, "node {slow}: {time:?}");
    }
}

/// The client has chosen its first node by then, so only a hedged upload can avoid that one.
#[test]
fn a_write_goes_around_any_node_that_becomes_slow_midway() {
    for slow in 0..NODES {
        let mut cluster = formed();
        lead_elsewhere(&mut cluster, slow);
        limit(&cluster, HostLink::Up(CLIENT), 4_000_000);
        let time = write(&mut cluster, CHUNK_BYTES, |cluster| {
            pass(cluster, SECOND / 3);
            // The rest of the chunk takes at least 14 s on this link.
            limit(cluster, HostLink::Down(slow), 200_000);
        });
        assert!(holders(&mut cluster, CHUNK_BYTES).len() >= 2);
        assert!(time < 6 * SECOND, "node {slow}: {time:?}");
    }
}

#[test]
fn a_client_on_a_slow_link_gives_up_a_hedged_upload() {
    let mut cluster = formed();
    let slow = LinkLimit {
        bits_per_second: 1_000_000,
        queue: SECOND,
    };
    let network = &cluster.world.network;
    network.update_faults(|faults| _ = faults.limits.insert(HostLink::Up(CLIENT), slow));
    write(&mut cluster, CHUNK_BYTES, |_| {});
    let sent = cluster.world.network.carried_bytes(CLIENT) as usize;
    assert!(sent < CHUNK_BYTES * 3 / 2, "{sent}");
}

#[test]
fn the_links_of_a_chain_carry_a_chunk_at_the_same_time() {
    let len = 4 * CHUNK_BYTES;
    let mut cluster = formed_with_chunks_of(len);
    // The chunk takes a second on each link.
    let link = LinkLimit {
        bits_per_second: 8 * len as u32,
        queue: SECOND / 5,
    };
    let limits = (0..=CLIENT).map(|host| (HostLink::Up(host), link));
    let network = &cluster.world.network;
    network.update_faults(|faults| faults.limits.extend(limits));
    let time = write(&mut cluster, len, |_| {});
    assert!(time < SECOND * 7 / 5, "{time:?}");
}

#[test]
fn a_write_is_durable_on_two_nodes_whichever_dies_midway() {
    for victim in 0..NODES {
        let mut cluster = formed();
        limit(&cluster, HostLink::Up(CLIENT), 4_000_000);
        write(&mut cluster, CHUNK_BYTES, |cluster| {
            pass(cluster, SECOND * 2 / 3);
            assert_eq!(holders(cluster, CHUNK_BYTES), [0; 0]);
            cluster.stop_node(victim, CrashKind::Killed, None);
        });
        let survivors: Vec<usize> = (0..NODES).filter(|node| *node != victim).collect();
        assert_eq!(holders(&mut cluster, CHUNK_BYTES), survivors);
        run_client(&mut cluster, |connector| async move {
            let found = read_file(&connector.connect().await, "/f").await;
            assert!(found.unwrap() == content(CHUNK_BYTES));
        });
    }
}

/// Unlike a dead relay, a full one ends its stream at once.
#[test]
fn a_write_is_durable_on_two_nodes_whichever_is_full() {
    for full in 0..NODES {
        let mut cluster = formed();
        // No other node knows yet, so this one is still part of the chain.
        cluster.node(full).fill_up(EMBEDDED_BYTES as u64 / 2);
        write(&mut cluster, EMBEDDED_BYTES, |_| {});
        let others: Vec<usize> = (0..NODES).filter(|node| *node != full).collect();
        assert_eq!(holders(&mut cluster, EMBEDDED_BYTES), others);
    }
}
