//! Injects the scheduled faults into the cluster. Called by the driver.

use crate::harness::config::DIR;
use crate::harness::host::CrashKind;
use crate::harness::network::{HostId, HostLink, LinkLimit};
use crate::nemesis::fault::FaultAction;
use crate::nemesis::garbage;
use crate::nemesis::operator::Job;
use crate::run::Run;
use crate::workload::files::path_of;
use dfs_env::sim::{Fault, OpKind};
use rand::RngExt;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

impl Run {
    /// Executes one action of the schedule.
    pub fn inject(&mut self, action: &FaultAction) {
        let now = self.cluster.world.now();
        self.cluster
            .trace
            .record(now, format_args!("inject {action:?}"));
        let network = self.cluster.world.network.clone();
        match action {
            FaultAction::Crash { node, power, down } => {
                let crash = if *power {
                    CrashKind::PowerCut
                } else {
                    CrashKind::Killed
                };
                self.cluster.stop_node(*node, crash, Some(*down));
            }
            FaultAction::KillLeader { down } => {
                if let Some(leader) = self.leader() {
                    self.cluster
                        .stop_node(leader, CrashKind::Killed, Some(*down));
                }
            }
            FaultAction::PowerCutAtWrite { node, writes } => {
                self.cluster.node(*node).cut_power_after(*writes)
            }
            FaultAction::Pause { host, on } => self.cluster.world.pause(*host, *on),
            FaultAction::Partition { from, to } => network.update_faults(|faults| {
                let pairs = from.iter().flat_map(|a| to.iter().map(|b| (*a, *b)));
                faults.blocked_links.extend(pairs);
            }),
            FaultAction::PartitionLeader { clients } => self.partition_leader(clients),
            FaultAction::CutLeader(cut) => {
                if let Some(leader) = self.leader() {
                    let links = cut.links(leader, self.hosts.size.nodes, self.hosts.count());
                    network.update_faults(|faults| faults.blocked_links.extend(links));
                }
            }
            FaultAction::EndPartitions => {
                network.update_faults(|faults| faults.blocked_links.clear())
            }
            FaultAction::Loss(per_mille) => {
                network.update_faults(|faults| faults.loss = *per_mille)
            }
            FaultAction::Duplication(per_mille) => {
                network.update_faults(|faults| faults.duplication = *per_mille)
            }
            FaultAction::Corruption(per_mille) => {
                network.update_faults(|faults| faults.corruption = *per_mille)
            }
            FaultAction::Jitter(jitter) => network.update_faults(|faults| faults.jitter = *jitter),
            FaultAction::Mtu(mtu) => network.update_faults(|faults| faults.mtu = *mtu),
            FaultAction::Distance { host, latency } => network.update_faults(|faults| {
                faults.distances.insert(*host, *latency);
            }),
            FaultAction::Uplink {
                host,
                bits_per_second,
            } => network.update_faults(|faults| {
                let limit = LinkLimit::router(*bits_per_second);
                faults.limits.insert(HostLink::Up(*host), limit);
            }),
            FaultAction::PullChunkDisk { node, dir } => {
                self.pulled_disks.insert((*node, dir));
                self.cluster.node(*node).pull_chunk_disk(dir);
            }
            FaultAction::DrainChunkDisk { node, dir } => self.drain_chunk_disk(*node, dir),
            FaultAction::WallSkew { node, ms } => self.cluster.node(*node).set_wall_skew(*ms),
            FaultAction::ClockRate { host, rate } => self.cluster.world.set_rate(*host, *rate),
            FaultAction::KillClient { client } => {
                self.cluster.stop_client(*client);
                self.recorder.client_died(*client);
                self.start_client(*client);
            }
            FaultAction::ReadErrors { .. }
            | FaultAction::SyncError { .. }
            | FaultAction::SyncLatency { .. }
            | FaultAction::HangDisk { .. }
            | FaultAction::FillDisk { .. }
            | FaultAction::RestoreDisk { .. } => self.inject_disk_fault(action),
            FaultAction::Join { .. }
            | FaultAction::Decommission { .. }
            | FaultAction::Replace { .. }
            | FaultAction::Wipe { .. } => self.inject_membership_change(action),
            FaultAction::LoseMetadata { node, down } if self.cluster.is_initialized(*node) => {
                self.cluster
                    .stop_node(*node, CrashKind::Killed, Some(*down));
                // If the disk fails right now, the metadata stays as it was.
                let _ = self.cluster.node(*node).lose_metadata(Path::new(DIR));
            }
            FaultAction::LoseMetadata { .. } => {}
            FaultAction::BitRot {
                node,
                path,
                bits,
                down,
            } => self.flip_bits(*node, path, *bits, *down),
            FaultAction::SplitShard { directory } => {
                let directory = self.recorder.directory(*directory);
                self.operator.submit(Job::Split(path_of(directory)));
            }
            FaultAction::MergeShard { shard } => self.operator.submit(Job::Merge(*shard)),
            FaultAction::Garbage { node, count } => self.send_garbage(*node, *count),
        }
    }

    /// Returns the node that leads the shard of `/`.
    fn leader(&self) -> Option<usize> {
        let used = self.cluster.nodes_in_use();
        used.into_iter().find(|node| self.cluster.is_leader(*node))
    }

    fn partition_leader(&mut self, clients: &[HostId]) {
        let Some(leader) = self.leader() else {
            return;
        };
        let own = self.cluster.host_of(leader);
        let inside: BTreeSet<HostId> = clients.iter().copied().chain([own]).collect();
        let hosts = 0..self.hosts.size.node_hosts() + self.hosts.size.clients;
        let outside: Vec<HostId> = hosts.filter(|host| !inside.contains(host)).collect();
        self.cluster.world.network.update_faults(|faults| {
            for one in &inside {
                let others = outside.iter();
                faults
                    .blocked_links
                    .extend(others.flat_map(|other| [(*one, *other), (*other, *one)]));
            }
        });
    }

    fn inject_disk_fault(&mut self, action: &FaultAction) {
        match action {
            FaultAction::ReadErrors { node, path, times } => {
                self.faulty_disks.insert(*node);
                self.recorder.mark_corruption();
                let op = match *path {
                    "/node/meta" => OpKind::EngineRead,
                    _ => OpKind::Read,
                };
                self.cluster.node(*node).add_fault(Fault {
                    times: *times,
                    ..Fault::once(op, *path)
                });
            }
            FaultAction::SyncError { node } => {
                self.faulty_disks.insert(*node);
                let fault = Fault::once(OpKind::Sync, "/node");
                self.cluster.node(*node).add_fault(fault);
            }
            FaultAction::SyncLatency { node, latency } => {
                self.cluster.node(*node).set_sync_latency(*latency);
            }
            FaultAction::HangDisk { node } => {
                self.faulty_disks.insert(*node);
                self.cluster.node(*node).disk.hang("/");
            }
            FaultAction::FillDisk { node, left } => {
                self.faulty_disks.insert(*node);
                self.cluster.node(*node).fill_up(*left);
            }
            FaultAction::RestoreDisk { node } => {
                self.cluster.node(*node).restore_disk();
                self.faulty_disks.remove(node);
            }
            _ => {}
        }
    }

    /// Adds, decommissions, replaces or wipes a node.
    fn inject_membership_change(&mut self, action: &FaultAction) {
        match action {
            FaultAction::Join { node } => {
                self.cluster.set_in_use(*node, true);
                self.cluster.start_node(*node);
            }
            FaultAction::Decommission { node } => {
                if let Some(id) = self.cluster.id_of(*node) {
                    self.leaving.insert(*node, id);
                    self.operator.submit(Job::Decommission(id));
                }
            }
            FaultAction::Replace {
                node,
                down,
                keeps_disks,
            } => {
                self.cluster.replace(*node);
                if !*keeps_disks {
                    self.cluster.node(*node).wipe();
                }
                // Schedule the start. It is repeated for as long as the join is refused.
                self.cluster
                    .stop_node(*node, CrashKind::Killed, Some(*down));
            }
            FaultAction::Wipe { node, down } => self.wipe(*node, *down),
            _ => {}
        }
    }

    /// Replaces a node's disk. The host joins as a new node, and the operator removes the old one.
    pub fn wipe(&mut self, node: usize, down: Duration) {
        let id = self.cluster.id_of(node);
        self.cluster.wipe(node, down);
        if let Some(id) = id {
            self.operator.submit(Job::Remove(id));
        }
    }

    fn drain_chunk_disk(&self, node: usize, dir: &'static str) {
        if let Some(node) = self.cluster.id_of(node) {
            self.operator.submit(Job::DrainDisk { node, dir });
        }
    }

    /// Flips bits in nonzero bytes only, because most of a preallocated file is unused.
    fn flip_bits(&mut self, node: usize, path: &str, bits: usize, down: Option<Duration>) {
        if !self.cluster.is_initialized(node) {
            return;
        }
        if down.is_some() {
            self.cluster.stop_node(node, CrashKind::Killed, down);
        }
        self.corrupted.insert(node);
        self.recorder.mark_corruption();
        let disk = self.cluster.node(node).disk.clone();
        let below = |(file, _): &(PathBuf, u64)| file.starts_with(path);
        let files: Vec<_> = disk.files().into_iter().filter(below).collect();
        for _ in 0..bits {
            if files.is_empty() {
                return;
            }
            let (file, _) = &files[self.rng.random_range(0..files.len())];
            let bytes = disk.contents(file).unwrap_or_default();
            let used = bytes.iter().filter(|byte| **byte != 0).count();
            if used == 0 {
                continue;
            }
            let nth = self.rng.random_range(0..used);
            let mut offsets = (0..bytes.len()).filter(|at| bytes[*at] != 0);
            let at = offsets.nth(nth).expect("the byte was counted above");
            disk.flip_bit(file, at as u64, self.rng.random_range(0..8));
            let now = self.cluster.world.now();
            let what = format_args!("bit flip: node {node} {} {at}", file.display());
            self.cluster.trace.record(now, what);
        }
    }

    fn send_garbage(&mut self, node: usize, count: usize) {
        let network = self.cluster.world.network.clone();
        let from = self.hosts.garbage_host();
        let to = self.cluster.host_of(node);
        garbage::send_datagrams(&network, from, to, count, &mut self.rng);
        let seed = self.rng.random();
        let work = move |connector| garbage::send_frames(connector, to, count, seed);
        let client = self.hosts.garbage_client();
        self.cluster.stop_client(client);
        self.cluster
            .start_client(client, Duration::from_secs(5), work);
    }
}
