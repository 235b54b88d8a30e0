//! Invariant: while a healthy, connected majority exists, requests succeed within a bound.
//!
//! One client writes and reads in the shard of `/` throughout the faults. Its wait counts from its
//! last success, or from the last change in which nodes are healthy and connected.

use crate::harness::connector::Connector;
use crate::harness::network::{HostId, NetworkFaults};
use crate::run::Run;
use dfs_client::OpIds;
use dfs_core::types::{DfsPath, GroupId, NodeId, ReadLevel};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The bound in a rack whose other nodes are dead or cut off. It covers the backoff of QUIC after
/// a partition, a failover and the client's search for the leader.
const BOUND: Duration = Duration::from_secs(6);
/// The bound if links are slow or lossy, or if a running node must first notice its own fault.
const DEGRADED_BOUND: Duration = Duration::from_secs(20);
/// Hosts are not connected if more datagrams per thousand are lost or corrupt.
const LOSS_MAX: u32 = 100;
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
const REQUEST_PAUSE: Duration = Duration::from_millis(200);
/// The default timeout of a client.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(30);

/// What decides whether, and how soon, the cluster must serve.
#[derive(Debug, Default, PartialEq)]
struct Conditions {
    /// The nodes that run without a fault of their own.
    healthy: BTreeMap<NodeId, HostId>,
    /// A node runs with a faulty disk or clock.
    has_degraded_node: bool,
    network: NetworkFaults,
}

/// The state of the check.
#[derive(Default)]
pub struct Liveness {
    /// Set by the client after each success.
    has_succeeded: Arc<AtomicBool>,
    conditions: Conditions,
    /// The start of the wait that counts against the bound.
    since: Duration,
    next_check: Duration,
}

impl Liveness {
    /// Starts the client.
    pub fn start(run: &mut Run) -> Liveness {
        let liveness = Liveness::default();
        let has_succeeded = liveness.has_succeeded.clone();
        let work = |connector| send_requests(connector, has_succeeded);
        let client = run.hosts.reader_client();
        run.cluster.start_client(client, CLIENT_TIMEOUT, work);
        liveness
    }

    /// Checks the bound. Call it after every step.
    pub fn check(&mut self, run: &mut Run) {
        let now = run.cluster.world.now();
        if now < self.next_check {
            return;
        }
        self.next_check = now + CHECK_INTERVAL;
        let conditions = Conditions::of(run);
        let has_succeeded = self.has_succeeded.swap(false, Ordering::Relaxed);
        if has_succeeded && conditions.has_fault(run) {
            run.recorder.checked("requests beside a fault");
        }
        if has_succeeded || conditions != self.conditions || !conditions.has_majorities(run) {
            self.since = now;
        } else if now - self.since > conditions.bound() {
            run.violations.push(format!(
                "no request succeeded from {:?} to {now:?}, despite a majority: {conditions:?}",
                self.since
            ));
            self.since = now;
        }
        self.conditions = conditions;
    }

    /// Keeps the faults until the current wait has ended or exceeded its bound, and stops the client.
    pub fn finish(mut self, run: &mut Run) {
        let since = self.since;
        while self.since == since {
            run.cluster.step();
            run.check_step_invariants();
            self.check(run);
        }
        run.cluster.stop_client(run.hosts.reader_client());
    }
}

impl Conditions {
    fn of(run: &mut Run) -> Conditions {
        let mut conditions = Conditions {
            network: run.cluster.world.network.faults(),
            ..Conditions::default()
        };
        for node in run.cluster.nodes_in_use() {
            let host = run.cluster.host_of(node);
            if !run.cluster.is_serving(node) || run.cluster.world.is_paused(host) {
                continue;
            }
            if run.faulty_disks.contains(&node)
                || run.corrupted.contains(&node)
                || run.cluster.node(node).is_degraded()
            {
                conditions.has_degraded_node = true;
            } else if let Some(id) = run.cluster.id_of(node) {
                conditions.healthy.insert(id, host);
            }
        }
        conditions
    }

    fn has_fault(&self, run: &Run) -> bool {
        self.healthy.len() < run.cluster.nodes_in_use().len()
            || !self.network.blocked_links.is_empty()
    }

    fn bound(&self) -> Duration {
        let only_cuts = NetworkFaults {
            blocked_links: self.network.blocked_links.clone(),
            ..NetworkFaults::default()
        };
        if self.has_degraded_node || self.network != only_cuts {
            DEGRADED_BOUND
        } else {
            BOUND
        }
    }

    /// Returns whether the root group and the shard of `/` have a healthy, connected majority, in
    /// the membership of each of their replicas. A joint membership must be complete.
    fn has_majorities(&self, run: &Run) -> bool {
        let states = run.cluster.replica_statuses();
        let has_majority = |group: &GroupId| {
            let replicas = || states.iter().filter(|it| it.status.group == *group);
            let mut members = replicas()
                .filter(|it| !it.status.voters.is_empty())
                .peekable();
            members.peek().is_some()
                && members.all(|member| {
                    let voters = &member.status.voters;
                    let hosts: Vec<HostId> = replicas()
                        .filter(|it| voters.contains(&(it.status.replica, it.node)))
                        .filter_map(|it| self.healthy.get(&it.node).copied())
                        .collect();
                    let connected = self.largest_clique(&hosts);
                    2 * connected > voters.len() && (!member.joint || connected == voters.len())
                })
        };
        self.network.loss + self.network.corruption <= LOSS_MAX
            && GroupId::BUILTIN.iter().all(has_majority)
    }

    /// Returns the largest number of these hosts that all reach each other.
    fn largest_clique(&self, hosts: &[HostId]) -> usize {
        let Some((first, rest)) = hosts.split_first() else {
            return 0;
        };
        let blocked = &self.network.blocked_links;
        let mut reached = rest.to_vec();
        reached.retain(|it| !blocked.contains(&(*first, *it)) && !blocked.contains(&(*it, *first)));
        self.largest_clique(rest)
            .max(1 + self.largest_clique(&reached))
    }
}

async fn send_requests(connector: Connector, has_succeeded: Arc<AtomicBool>) {
    let client = connector.connect().await;
    let path = DfsPath::parse("/probe").unwrap();
    loop {
        let written = client
            .fs()
            .mkdir(&path, 0o755, true, &OpIds::Automatic)
            .await;
        if written.is_ok()
            && client
                .fs()
                .stat(&path, ReadLevel::Linearizable)
                .await
                .is_ok()
        {
            has_succeeded.store(true, Ordering::Relaxed);
        }
        tokio::time::sleep(REQUEST_PAUSE).await;
    }
}
