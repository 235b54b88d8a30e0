//! The nemesis of the torture test: injects one fault at a time and then undoes it.

use crate::rng::SeededRng;
use crate::support::cluster::Cluster;
use crate::support::flip;
use crate::support::host::{LoopDisk, Network};
use std::time::Duration;

/// The networks and disks of the nodes, if the environment provides them.
pub struct Hosts {
    pub network: Option<Network>,
    pub disks: Vec<LoopDisk>,
}

/// A fault, with the indexes of the nodes that it affects.
#[derive(Clone, Debug)]
pub enum Fault {
    Kill(Vec<usize>),
    Terminate(Vec<usize>),
    Pause(usize),
    PowerCut(Vec<usize>),
    Isolate(usize),
    /// Packets from the first node do not reach the second.
    OneWayPartition(usize, usize),
    /// The two nodes cannot reach each other, but all other nodes reach both.
    PartialPartition(usize, usize),
    /// Flips bits in a stored chunk.
    BitRot(usize),
}

impl Fault {
    pub fn random(rng: &mut SeededRng, nodes: usize, hosts: &Hosts) -> Fault {
        let one = rng.below(nodes as u64) as usize;
        let other = (one + 1 + rng.below(nodes as u64 - 1) as usize) % nodes;
        let all: Vec<usize> = (0..nodes).collect();
        let mut kinds = vec![
            Fault::Kill(vec![one]),
            Fault::Kill(vec![one]),
            Fault::Kill(vec![one, other]),
            Fault::Kill(all.clone()),
            Fault::Terminate(vec![one]),
            Fault::Terminate(all.clone()),
            Fault::Pause(one),
            Fault::Pause(one),
            // Always corrupt the same node, so that the others keep intact copies to repair from.
            Fault::BitRot(nodes - 1),
        ];
        if hosts.network.is_some() {
            kinds.extend([
                Fault::Isolate(one),
                Fault::Isolate(one),
                Fault::OneWayPartition(one, other),
                Fault::OneWayPartition(one, other),
                Fault::PartialPartition(one, other),
                Fault::PartialPartition(one, other),
            ]);
        }
        if !hosts.disks.is_empty() {
            kinds.extend([
                Fault::PowerCut(vec![one]),
                Fault::PowerCut(vec![one, other]),
                Fault::PowerCut(all.clone()),
                Fault::PowerCut(all),
            ]);
        }
        rng.pick(&kinds).clone()
    }

    /// Injects the fault, waits, and undoes it. All nodes are running when this returns.
    pub fn inject(&self, cluster: &mut Cluster, hosts: &Hosts, rng: &mut SeededRng) {
        match self {
            Fault::Kill(indexes) => {
                indexes.iter().for_each(|index| cluster.kill(*index));
                sleep_random(rng, 3_000);
                cluster.run_all(indexes);
            }
            Fault::Terminate(indexes) => {
                indexes
                    .iter()
                    .for_each(|index| cluster.signal(*index, "TERM"));
                for index in indexes {
                    let status = cluster.wait_for_exit(*index);
                    assert_eq!(status, 0, "node {index} did not exit cleanly on SIGTERM");
                }
                sleep_random(rng, 1_000);
                cluster.run_all(indexes);
            }
            Fault::Pause(index) => {
                cluster.signal(*index, "STOP");
                sleep_random(rng, 6_000);
                cluster.signal(*index, "CONT");
            }
            Fault::PowerCut(indexes) => {
                let disks: Vec<_> = indexes.iter().map(|index| &hosts.disks[*index]).collect();
                disks.iter().for_each(|disk| disk.cut_power());
                indexes.iter().for_each(|index| cluster.kill(*index));
                disks.iter().for_each(|disk| disk.restore_power());
                sleep_random(rng, 2_000);
                cluster.run_all(indexes);
            }
            Fault::Isolate(_) | Fault::OneWayPartition(..) | Fault::PartialPartition(..) => {
                let network = hosts
                    .network
                    .as_ref()
                    .expect("partitions are only chosen if there is a network");
                match self {
                    Fault::Isolate(index) => network.set_isolated(*index, true),
                    Fault::OneWayPartition(from, to) => network.drop_from(*from, *to),
                    Fault::PartialPartition(one, other) => {
                        network.drop_from(*one, *other);
                        network.drop_from(*other, *one);
                    }
                    _ => {}
                }
                sleep_random(rng, 8_000);
                network.restore(cluster.members.len());
            }
            Fault::BitRot(index) => inject_bit_rot(cluster, *index, rng),
        }
    }
}

/// Flips bits at a random offset of a random chunk or pack file, if there is one.
fn inject_bit_rot(cluster: &Cluster, index: usize, rng: &mut SeededRng) {
    let member = &cluster.members[index];
    let part = *rng.pick(&["chunks", "packs"]);
    let found = member.files(part);
    if found.is_empty() {
        return;
    }
    let file = rng.pick(&found).clone();
    // The file may be being deleted, or not be written yet.
    let len = std::fs::metadata(&file).map_or(0, |meta| meta.len());
    if len > 8_192 {
        let at = 4_096 + rng.below(len - 4_096 - 1);
        let flipped = std::panic::catch_unwind(|| flip(&file, at, 1));
        drop(flipped);
    }
}

/// Sleeps for a random time, such as the duration of a fault. This is not a wait for a condition.
pub fn sleep_random(rng: &mut SeededRng, ms_max: u64) {
    std::thread::sleep(Duration::from_millis(rng.below(ms_max) + 20));
}
