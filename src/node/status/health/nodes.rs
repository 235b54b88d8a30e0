//! Pure: the state of each node, and the health checks about nodes.

use crate::cluster::liveness::has_hung_disk;
use crate::cluster::root_leader::LastHeartbeat;
use crate::status::health::checks::{Facts, critical, warning};
use crate::status::health::links::Links;
use dfs_core::limits::COPIES;
use dfs_core::types::{Extensions, GroupId, NodeId};
use dfs_proto::{Fault, HealthCheck, NodeHeartbeat, NodeInfo, NodeState, NodeStatus, NodeUsage};
use std::collections::BTreeMap;

/// The end of the hint for a node that is offline.
pub(super) const REMOVE_HINT: &str =
    "; if it is lost for good, run `dfs node rm --force`, or join a new node with `--replace`";

/// Disk usage, in percent, above which a node's state is warning or critical.
const DISK_WARNING_PERCENT: u64 = 85;
const DISK_CRITICAL_PERCENT: u64 = 95;

const SPACE_HINT: &str = "`dfs df` shows what uses the space; delete files, or add disks or nodes";
const CORRUPTION_HINT: &str =
    "the node repairs what other nodes still have; check its disk, and run `dfs fsck`";

/// Returns the status of each member, and adds the checks about them.
pub(super) fn summarize(facts: &Facts<'_>, checks: &mut Vec<HealthCheck>) -> Vec<NodeStatus> {
    let members: Vec<&NodeInfo> = facts.view.members().collect();
    check_count(members.len(), checks);
    check_addresses(&members, checks);
    let links = Links::of(facts);
    checks.extend(links.checks());
    let heartbeats = facts.observed.heartbeats.iter();
    let heartbeats: BTreeMap<NodeId, &LastHeartbeat> = heartbeats.map(|it| (it.0, it)).collect();
    let mut leaderships: BTreeMap<NodeId, u64> = BTreeMap::new();
    for leader in facts.observed.locations.iter().filter_map(|it| it.leader) {
        *leaderships.entry(leader).or_default() += 1;
    }
    let summarize = |info: &NodeInfo| {
        let last = heartbeats.get(&info.node);
        let heartbeat = last.map(|(_, _, heartbeat)| heartbeat);
        // A node that is unreachable or has a hung disk becomes offline, but keeps reporting.
        let is_reporting = !facts.observed.down.contains(&info.node);
        let current = heartbeat.filter(|it| {
            it.is_unreachable || is_reporting && has_hung_disk(it) || !facts.is_down(info.node)
        });
        let is_offline = facts.observed.offline.contains(&info.node);
        NodeStatus {
            node: info.node,
            name: info.name(),
            address: info.address.clone(),
            state: check_node(info, current, is_offline, &links, checks).into(),
            zone: info.zone.clone(),
            rack: info.rack.clone(),
            version: info.version.clone(),
            leaders: leaderships.get(&info.node).copied().unwrap_or(0),
            is_down: current.is_none(),
            reported_ms_ago: last.map(|(_, age, _)| *age),
            usage: heartbeat.map(usage),
            disks: heartbeat.map(|it| it.disks.clone()).unwrap_or_default(),
            traffic: current.and_then(|it| it.traffic),
            extensions: Extensions::default(),
        }
    };
    members.into_iter().map(summarize).collect()
}

fn usage(heartbeat: &NodeHeartbeat) -> NodeUsage {
    let (disk_total, disk_available) = heartbeat.space_for_chunks();
    NodeUsage {
        disk_total,
        disk_available,
        chunks: heartbeat.chunks,
        chunk_bytes: heartbeat.chunk_bytes,
        uptime_ms: heartbeat.uptime_ms,
    }
}

/// Warns if the cluster has fewer nodes than copies.
fn check_count(members: usize, checks: &mut Vec<HealthCheck>) {
    let nodes = match members {
        1 => "one node: nothing is stored twice".to_owned(),
        2 => "two nodes: both are needed for changes".to_owned(),
        few if few < COPIES => format!("{few} nodes"),
        _ => return,
    };
    let hint = "add nodes until there are three; `dfs token create` shows how";
    let what = format!("the cluster has {nodes}");
    checks.push(warning("few_nodes", "", what, hint));
}

/// Warns about nodes that advertise the same address, because only one of them is reachable there.
fn check_addresses(members: &[&NodeInfo], checks: &mut Vec<HealthCheck>) {
    let mut at: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for info in members.iter().filter(|info| !info.address.is_empty()) {
        let nodes = at.entry(&info.address).or_default();
        nodes.push(info.node.to_string());
    }
    for (address, nodes) in at.into_iter().filter(|(_, nodes)| nodes.len() > 1) {
        let what = format!(
            "nodes {} have the same address ({address}), so only one of them is reachable",
            nodes.join(" and ")
        );
        let hint = "restart the others with a different --advertise, or remove those that are lost";
        checks.push(warning("duplicate_address", "", what, hint));
    }
}

/// Adds the checks about one node, and returns its state. `current` is `None` if it is down.
fn check_node(
    info: &NodeInfo,
    current: Option<&NodeHeartbeat>,
    is_offline: bool,
    links: &Links,
    checks: &mut Vec<HealthCheck>,
) -> &'static str {
    let subject = format!("node {}", info.node);
    let mut state = match current {
        None => check_absent(info, is_offline, links, checks),
        Some(heartbeat) if heartbeat.is_unreachable && links.is_cut(info.node) => "unreachable",
        Some(heartbeat) if heartbeat.is_unreachable => {
            let address = &info.address;
            let what = format!("{subject} is running, but cannot be reached at {address}");
            let hint = "correct its --advertise, or let UDP traffic pass to that address";
            checks.push(warning("node_unreachable", &subject, what, hint));
            "unreachable"
        }
        Some(heartbeat) => check_space(&subject, heartbeat, checks),
    };
    let faults = current.map(|it| it.faults.clone()).unwrap_or_default();
    if faults.has(Fault::DiskHung) {
        state = "critical";
    } else if state == "healthy" && faults.worst_for(GroupId::ROOT).is_some() {
        state = "warning";
    }
    if info.state == NodeState::Draining {
        state = "draining";
        let hint = "remove it once `dfs node ls` shows it as drained, or run `dfs node undrain`";
        let what = format!("{subject} is draining");
        checks.push(warning("node_draining", &subject, what, hint));
    }
    if let Some(heartbeat) = current {
        add_reported(&subject, heartbeat, checks);
    }
    state
}

/// Says why a node sends no heartbeats, and returns its state.
fn check_absent(
    info: &NodeInfo,
    is_offline: bool,
    links: &Links,
    checks: &mut Vec<HealthCheck>,
) -> &'static str {
    let subject = format!("node {}", info.node);
    if links.is_cut(info.node) {
        return "unreachable";
    }
    if links.is_deaf(info.node) {
        let address = &info.address;
        let what = format!("{subject} is running and sends, but receives nothing at {address}");
        let hint = "let incoming UDP traffic pass in the firewalls of its machine and network";
        checks.push(warning("node_unreachable", &subject, what, hint));
        return "unreachable";
    }
    let state = if is_offline { "offline" } else { "silent" };
    let mut hint = "start it, or check its machine and network".to_owned();
    // Before that, the other nodes may not have found out yet that it is running.
    if is_offline {
        hint += REMOVE_HINT;
    }
    let what = format!("{subject} is {state}");
    checks.push(warning("node_down", &subject, what, &hint));
    state
}

/// Checks how full a node is, and returns its state.
fn check_space(
    subject: &str,
    heartbeat: &NodeHeartbeat,
    checks: &mut Vec<HealthCheck>,
) -> &'static str {
    let (used, disk) = fullest_disk(heartbeat);
    let what = format!("{subject}: {used} % of {disk} is used");
    if used > DISK_CRITICAL_PERCENT {
        checks.push(critical("disk_full", subject, what, SPACE_HINT));
        "critical"
    } else if used > DISK_WARNING_PERCENT {
        checks.push(warning("disk_filling", subject, what, SPACE_HINT));
        "warning"
    } else {
        "healthy"
    }
}

/// Returns the percentage in use of the chunk disks together or of the data directory's disk,
/// whichever is higher, and what to call it.
fn fullest_disk(heartbeat: &NodeHeartbeat) -> (u64, &'static str) {
    let used = |(total, available): (u64, u64)| {
        let free = available.saturating_mul(100).checked_div(total);
        100 - free.unwrap_or(100).min(100)
    };
    let chunks = used(heartbeat.space_for_chunks());
    match used((heartbeat.disk_total, heartbeat.disk_available)) {
        data if data > chunks => (data, "the data directory's disk"),
        data if data < chunks => (chunks, "the space for chunks"),
        data => (data, "the disk"),
    }
}

/// Adds the problems that a node has found by itself.
fn add_reported(subject: &str, heartbeat: &NodeHeartbeat, checks: &mut Vec<HealthCheck>) {
    for reason in &heartbeat.corruption {
        let what = format!("{subject}: {reason}");
        checks.push(warning("corruption", subject, what, CORRUPTION_HINT));
    }
    checks.extend_from_slice(&heartbeat.checks);
}
