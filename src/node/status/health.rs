//! Builds what operators see: cluster health with its reasons, nodes and groups. Read-only.
//! Health is measured against what should exist: each node reports the chunks that belong on it and
//! are missing.

use crate::cluster::liveness::{ONLINE_WITHIN, group_name, prefix_of, rejects_chunks};
use crate::cluster::quorum::count_voters;
use crate::cluster::root_leader::LastHeartbeat;
use crate::status::component::Status;
use crate::status::observe::Observed;
use crate::status::redundancy::Redundancy;
use dfs_core::error::{Result, nodes_are_down};
use dfs_core::limits::COPIES;
use dfs_core::types::{Epoch, GroupId, NodeId, ReplicaId};
use dfs_proto::{
    GroupInfo, GroupLocation, NodeHeartbeat, NodeInfo, NodeState, NodeStatusInfo, Overview,
    RingHealth, StatusInfo,
};
use std::collections::{BTreeMap, BTreeSet};

/// Disk usage, in percent, above which a node's state is warning or critical.
const DISK_WARNING_PERCENT: u64 = 85;
const DISK_CRITICAL_PERCENT: u64 = 95;

/// Accumulates the cluster's health. The worst colour wins.
#[derive(Default)]
struct Health {
    red: bool,
    yellow: bool,
    reasons: Vec<String>,
}

impl Health {
    fn red(&mut self, why: String) {
        self.red = true;
        self.reasons.push(why);
    }

    fn yellow(&mut self, why: String) {
        self.yellow = true;
        self.reasons.push(why);
    }

    fn colour(&self) -> &'static str {
        match (self.red, self.yellow) {
            (true, _) => "red",
            (false, true) => "yellow",
            _ => "green",
        }
    }
}

impl Status {
    /// Returns the cluster's health, nodes, groups and chunk counts.
    pub(crate) async fn overview(&self) -> Result<Overview> {
        let mut health = Health::default();
        let Observed {
            root_error,
            heartbeats,
            locations,
            offline,
            unreachable,
        } = self.observe().await;
        if let Some(error) = root_error {
            let (node, why) = (self.local.id, error.message);
            health.red(format!(
                "the root group is unavailable, so this is what node {node} sees: {why}"
            ));
        }
        let view = self.cluster.view();
        let members: Vec<&NodeInfo> = view.members().collect();
        if self.cluster.is_recovering() {
            let why = "a recovery is open, so no chunk is deleted; repeat `dfs recover` if it was \
                       interrupted, check the files with `dfs fsck`, then run `dfs recover --finish`";
            health.yellow(why.into());
        }
        check_node_count(members.len(), &mut health);
        check_duplicate_addresses(&members, &mut health);
        let mut nodes = Vec::with_capacity(members.len());
        for info in &members {
            let last = heartbeats.iter().find(|(node, ..)| *node == info.node);
            nodes.push(summarize_node(
                info,
                last,
                offline.contains(&info.node),
                &mut health,
            ));
        }
        let wanted = view.tolerance.voters();
        check_quorums(
            &locations,
            &heartbeats,
            &(&offline | &unreachable),
            &mut health,
        );
        let groups: Vec<GroupInfo> = locations
            .iter()
            .map(|location| summarize_group(location, &members, wanted, &mut health))
            .collect();
        for group in GroupId::BUILTIN {
            if groups.iter().all(|info| info.group != group) {
                let name = group_name(group, &prefix_of(group));
                health.red(format!("{name}: no leader"));
            }
        }
        for node in &mut nodes {
            let leads = groups
                .iter()
                .filter(|group| group.leader == Some(node.node));
            node.leaders = leads.count() as u64;
        }
        let newest = view.rings.newest().nodes();
        let available: Vec<NodeId> = newest
            .iter()
            .copied()
            .filter(|node| !view.is_down(*node))
            .collect();
        let ring = ring_health(&heartbeats, &available);
        check_ring_membership(&members, &view.online, newest, &mut health);
        let epochs: Vec<Epoch> = view.rings.iter().map(|ring| ring.epoch()).collect();
        check_copies(ring, epochs.len(), &mut health);
        check_full_nodes(&heartbeats, &available, &epochs, &mut health);
        if members.len() >= COPIES && ring.without_node > 0 {
            let (copies, nodes) = (ring.without_node, available.len());
            health.yellow(format!(
                "{copies} copies of chunks have no node to be placed on ({nodes} of {COPIES} \
                 nodes are available)"
            ));
        }
        check_unscanned_nodes(&heartbeats, &available, &mut health);
        let redundancy = Redundancy {
            view: &view,
            locations: &locations,
            heartbeats: &heartbeats,
            offline_after: self.cluster.offline_after(),
        };
        for warning in redundancy.warnings() {
            health.yellow(warning);
        }
        let status = StatusInfo {
            notes: redundancy.notes(),
            failures_tolerated: redundancy.failures_tolerated(),
            cluster: self.local.cluster,
            health: health.colour().into(),
            reasons: health.reasons,
            nodes,
            groups,
        };
        Ok(Overview { status, ring })
    }
}

/// Warns if the cluster has fewer nodes than copies.
fn check_node_count(members: usize, health: &mut Health) {
    let nodes = match members {
        1 => "one node: nothing is stored twice".to_owned(),
        2 => "two nodes: both are needed for changes".to_owned(),
        few if few < COPIES => format!("{few} nodes"),
        _ => return,
    };
    health.yellow(format!("the cluster has {nodes}"));
}

/// Warns about nodes that advertise the same address, because only one of them is reachable there.
fn check_duplicate_addresses(members: &[&NodeInfo], health: &mut Health) {
    let mut at: BTreeMap<&str, Vec<String>> = BTreeMap::new();
    for info in members.iter().filter(|info| !info.address.is_empty()) {
        let nodes = at.entry(&info.address).or_default();
        nodes.push(info.node.to_string());
    }
    for (address, nodes) in at.into_iter().filter(|(_, nodes)| nodes.len() > 1) {
        health.yellow(format!(
            "nodes {} have the same address ({address}), so only one of them is reachable; \
             restart the others with a different --advertise, or remove those that are lost",
            nodes.join(" and ")
        ));
    }
}

fn summarize_node(
    info: &NodeInfo,
    last: Option<&LastHeartbeat>,
    offline: bool,
    health: &mut Health,
) -> NodeStatusInfo {
    let heartbeat = last.map(|(_, _, heartbeat)| heartbeat);
    let (total, available) = heartbeat.map_or((0, 0), NodeHeartbeat::space_for_chunks);
    let (used, disk) = heartbeat.map_or((0, ""), fullest_disk);
    let mut state = "healthy";
    if heartbeat.is_some_and(|heartbeat| heartbeat.is_unreachable) {
        state = "unreachable";
        health.yellow(format!(
            "node {} is running, but cannot be reached at {}; correct its --advertise, or let UDP \
             traffic pass to that address",
            info.node, info.address
        ));
    } else if offline || !last.is_some_and(is_online) {
        state = if offline { "offline" } else { "silent" };
        health.yellow(format!("node {} is {state}", info.node));
    } else if used > DISK_CRITICAL_PERCENT {
        state = "critical";
        health.red(format!("node {}: {used} % of {disk} is used", info.node));
    } else if used > DISK_WARNING_PERCENT {
        state = "warning";
        health.yellow(format!("node {}: {used} % of {disk} is used", info.node));
    }
    if info.state == NodeState::Draining {
        state = "draining";
        health.yellow(format!("node {} is draining", info.node));
    }
    for reason in heartbeat
        .into_iter()
        .flat_map(|heartbeat| heartbeat.corruption.iter().chain(&heartbeat.reasons))
    {
        health.yellow(format!("node {}: {reason}", info.node));
    }
    NodeStatusInfo {
        node: info.node,
        address: info.address.clone(),
        state: state.into(),
        zone: info.zone.clone(),
        rack: info.rack.clone(),
        version: info.version.clone(),
        disk_total: total,
        disk_available: available,
        chunks: heartbeat.map_or(0, |heartbeat| heartbeat.chunks),
        chunk_bytes: heartbeat.map_or(0, |heartbeat| heartbeat.chunk_bytes),
        leaders: 0,
        uptime_ms: heartbeat.map_or(0, |heartbeat| heartbeat.uptime_ms),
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

/// Reports groups that have no quorum. A node from which a new root group leader has
/// no heartbeat yet counts as alive.
fn check_quorums(
    locations: &[GroupLocation],
    heartbeats: &[LastHeartbeat],
    offline: &BTreeSet<NodeId>,
    health: &mut Health,
) {
    let mut gone = offline.clone();
    let unresponsive = heartbeats.iter().filter(|last| !is_online(last));
    gone.extend(unresponsive.map(|(node, ..)| *node));
    for location in locations {
        if let Some(lost) = count_voters(&location.voters, &location.stable_voter_ids, &gone) {
            let name = group_name(location.group, &location.prefix);
            let down = nodes_are_down(&lost.down);
            health.red(format!("{name} has no quorum: {down}"));
        }
    }
}

fn is_online((_, age, _): &LastHeartbeat) -> bool {
    u128::from(*age) <= ONLINE_WITHIN.as_millis()
}

fn summarize_group(
    location: &GroupLocation,
    members: &[&NodeInfo],
    wanted: usize,
    health: &mut Health,
) -> GroupInfo {
    let name = group_name(location.group, &location.prefix);
    if location.leader.is_none() {
        health.red(format!("{name} has no leader"));
    }
    // A voter on a removed node no longer responds.
    let is_member =
        |(_, node): &&(ReplicaId, NodeId)| members.iter().any(|info| info.node == *node);
    let voters = location.stable_voters().filter(is_member).count();
    if voters < wanted {
        health.yellow(format!("{name} has {voters} of {wanted} replicas"));
    }
    if !location.broken.is_empty() {
        health.yellow(format!("{name} has a replica that is being replaced"));
    }
    GroupInfo {
        group: location.group,
        prefix: location.prefix.clone(),
        leader: location.leader,
        replicas: location.stable_voters().map(|(_, node)| *node).collect(),
        term: location.term,
        applied: location.applied.0,
        entries: location.entries,
        bytes: location.bytes,
        deletions: location.deletions,
        rate: location.rate,
    }
}

/// Sums the chunk counts that the nodes reported. Each chunk should have [`COPIES`] copies on the
/// given available ring nodes.
fn ring_health(heartbeats: &[LastHeartbeat], available: &[NodeId]) -> RingHealth {
    let mut ring = RingHealth::default();
    let mut chunks = 0;
    for repair in heartbeats
        .iter()
        .filter_map(|(_, _, heartbeat)| heartbeat.repair.as_ref())
    {
        ring.under_replicated += repair.missing.saturating_sub(repair.lost);
        ring.moving += repair.excess;
        ring.lost += repair.lost;
        chunks = chunks.max(repair.wanted);
    }
    // With fewer nodes than copies every chunk belongs on all of them.
    let short = COPIES.saturating_sub(available.len()) as u64;
    ring.without_node = chunks.saturating_mul(short);
    ring.under_replicated = ring.under_replicated.saturating_add(ring.without_node);
    let ages = available
        .iter()
        .map(|node| counted_ms_ago(heartbeats, *node));
    let oldest = ages.collect::<Option<Vec<u64>>>();
    ring.counted_ms_ago = oldest.and_then(|ages| ages.into_iter().max());
    ring
}

/// Returns the age of a node's last chunk count.
fn counted_ms_ago(heartbeats: &[LastHeartbeat], node: NodeId) -> Option<u64> {
    let (_, age, heartbeat) = heartbeats.iter().find(|(sender, ..)| *sender == node)?;
    let counted = heartbeat.repair.as_ref()?.counted_ms_ago?;
    Some(counted.saturating_add(*age))
}

/// Warns about nodes that have not finished a backfill scan, and so may lack copies without
/// knowing. Nodes without a heartbeat are reported elsewhere.
fn check_unscanned_nodes(heartbeats: &[LastHeartbeat], available: &[NodeId], health: &mut Health) {
    for (node, _, heartbeat) in heartbeats
        .iter()
        .filter(|(node, ..)| available.contains(node))
    {
        let repair = heartbeat.repair.as_ref();
        if repair.is_some_and(|repair| repair.counted_ms_ago.is_none()) {
            health.yellow(format!("node {node} has not counted its copies yet"));
        }
    }
}

/// Warns about nodes that are yet to be added to or removed from the ring.
fn check_ring_membership(
    members: &[&NodeInfo],
    online: &BTreeSet<NodeId>,
    ring: &[NodeId],
    health: &mut Health,
) {
    for info in members {
        let stores_chunks = info.state == NodeState::Member && info.weight > 0;
        if stores_chunks && online.contains(&info.node) && !ring.contains(&info.node) {
            health.yellow(format!("node {} is not in the ring yet", info.node));
        }
    }
    for node in ring {
        if members.iter().all(|info| info.node != *node) {
            health.yellow(format!("node {node} was removed but is still in the ring"));
        }
    }
}

/// Reports copies that are lost, missing or being moved.
fn check_copies(ring: RingHealth, epochs: usize, health: &mut Health) {
    let lost = ring.lost;
    let missing = ring.under_replicated.saturating_sub(ring.without_node);
    if lost > 0 {
        health.red(format!(
            "chunks that files need are missing on every node that responds ({lost} copies); \
             run `dfs fsck` to list the files, and put them again"
        ));
    }
    if missing > 0 {
        health.yellow(format!(
            "{missing} copies of chunks are missing and being re-replicated"
        ));
    }
    if epochs > 1 {
        health.yellow("chunks are moving after a ring change".into());
    }
}

/// Warns about full nodes that lack chunks while older `epochs` are open, because they may keep
/// those epochs from closing.
fn check_full_nodes(
    heartbeats: &[LastHeartbeat],
    available: &[NodeId],
    epochs: &[Epoch],
    health: &mut Health,
) {
    let newest = epochs.iter().max().filter(|_| epochs.len() > 1);
    let lacks = |heartbeat: &NodeHeartbeat| {
        rejects_chunks(heartbeat) && newest.is_some_and(|newest| heartbeat.clean_epoch < *newest)
    };
    let heartbeats = heartbeats
        .iter()
        .filter(|(node, ..)| available.contains(node));
    for (node, ..) in heartbeats.filter(|(_, _, heartbeat)| lacks(heartbeat)) {
        health.yellow(format!(
            "node {node} has no space for chunks that belong on it; a drain or another ring \
             change may not finish until it has"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::LogIndex;
    use dfs_proto::{Incarnation, RepairInfo};

    fn heartbeat_with(node: u64, (missing, lost, excess): (u64, u64, u64)) -> LastHeartbeat {
        let node = NodeId(node);
        let repair = RepairInfo {
            node,
            wanted: 100,
            missing,
            lost,
            excess,
            copied: 0,
            copied_bytes: 0,
            counted_ms_ago: Some(5),
            running: false,
        };
        let heartbeat = NodeHeartbeat {
            repair: Some(repair),
            ..NodeHeartbeat::default()
        };
        (node, 0, heartbeat)
    }

    #[test]
    fn ring_health_sums_the_counts_of_all_nodes() {
        let unresponsive = (NodeId(4), 0, NodeHeartbeat::default());
        let heartbeats = [
            heartbeat_with(1, (5, 2, 0)),
            heartbeat_with(2, (1, 0, 7)),
            unresponsive,
        ];
        let ids = |of: &[u64]| of.iter().map(|id| NodeId(*id)).collect::<Vec<_>>();
        let ring = ring_health(&heartbeats, &ids(&[1, 2, 3, 4]));
        assert_eq!((ring.under_replicated, ring.moving, ring.lost), (4, 7, 2));
        assert_eq!((ring.without_node, ring.counted_ms_ago), (0, None));
        // Each of 100 chunks belongs on three nodes.
        let ring = ring_health(&heartbeats, &ids(&[1, 2]));
        assert_eq!((ring.under_replicated, ring.without_node), (104, 100));
        assert_eq!(ring.counted_ms_ago, Some(5));
        let mut health = Health::default();
        check_copies(ring, 1, &mut health);
        assert_eq!((health.colour(), health.reasons.len()), ("red", 2));
    }

    #[test]
    fn a_full_node_is_reported_while_a_ring_change_may_wait_for_it() {
        let reported = |clean_epoch, disk_available| NodeHeartbeat {
            clean_epoch: Epoch(clean_epoch),
            disk_total: 100 << 30,
            disk_available,
            ..NodeHeartbeat::default()
        };
        let heartbeats = [
            reported(7, 0),
            reported(6, 0),
            reported(6, 50 << 30),
            reported(6, 0),
        ];
        let heartbeats = (1..)
            .zip(heartbeats)
            .map(|(id, heartbeat)| (NodeId(id), 0, heartbeat));
        let heartbeats: Vec<LastHeartbeat> = heartbeats.collect();
        let named = |epochs: &[u64]| {
            let mut health = Health::default();
            let epochs: Vec<Epoch> = epochs.iter().map(|epoch| Epoch(*epoch)).collect();
            check_full_nodes(&heartbeats, &[1, 2, 3].map(NodeId), &epochs, &mut health);
            health.reasons
        };
        assert!(named(&[7]).is_empty());
        let reasons = named(&[7, 6]);
        assert_eq!(reasons.len(), 1, "{reasons:?}");
        assert!(reasons[0].starts_with("node 2 has no space"), "{reasons:?}");
    }

    fn member(node: u64, weight: u32) -> NodeInfo {
        NodeInfo {
            node: NodeId(node),
            address: format!("10.0.0.{node}:7440"),
            zone: String::new(),
            rack: String::new(),
            incarnation: Incarnation::default(),
            version: String::new(),
            weight,
            state: NodeState::Member,
            extensions: Default::default(),
        }
    }

    /// A group on nodes 1 to 3, led by node 1.
    fn location() -> GroupLocation {
        let voters = (1..=3).map(|id| (ReplicaId(id), NodeId(id)));
        GroupLocation {
            group: GroupId::FIRST,
            prefix: "/".into(),
            leader: Some(NodeId(1)),
            term: 1,
            voters: voters.collect(),
            stable_voter_ids: (1..=3).map(ReplicaId).collect(),
            learners: Vec::new(),
            broken: Vec::new(),
            applied: LogIndex(1),
            entries: 0,
            bytes: 0,
            deletions: 0,
            rate: 0,
        }
    }

    #[test]
    fn a_leader_without_a_majority_is_red() {
        let health_of = |ages: &[u64], offline: &[u64]| {
            let heard = |(id, age): (u64, &u64)| (NodeId(id), *age, NodeHeartbeat::default());
            let heartbeats: Vec<LastHeartbeat> = (1..).zip(ages).map(heard).collect();
            let offline = offline.iter().copied().map(NodeId).collect();
            let mut health = Health::default();
            check_quorums(&[location()], &heartbeats, &offline, &mut health);
            health.colour()
        };
        assert_eq!(health_of(&[0, 9_000, 9_000], &[]), "red");
        assert_eq!(health_of(&[0], &[2, 3]), "red");
        assert_eq!(health_of(&[0, 0, 9_000, 9_000], &[3, 4]), "green");
        assert_eq!(health_of(&[0], &[]), "green", "no heartbeats yet");
    }

    #[test]
    fn a_voter_on_a_removed_node_is_missing() {
        let all = [member(1, 1), member(2, 1), member(3, 1)];
        let health_of = |members: &[&NodeInfo]| {
            let mut health = Health::default();
            summarize_group(&location(), members, 3, &mut health);
            health.colour()
        };
        assert_eq!(health_of(&[&all[0], &all[1], &all[2]]), "green");
        assert_eq!(health_of(&[&all[0], &all[1]]), "yellow");
    }

    #[test]
    fn differences_between_members_and_ring_are_reported() {
        let all = [member(1, 1), member(2, 0), member(3, 1)];
        let members: Vec<&NodeInfo> = all.iter().collect();
        let ids = |of: &[u64]| of.iter().map(|id| NodeId(*id)).collect::<Vec<_>>();
        let reasons = |online: &[u64], ring: &[u64]| {
            let mut health = Health::default();
            let online = ids(online).into_iter().collect();
            check_ring_membership(&members, &online, &ids(ring), &mut health);
            health.reasons
        };
        let none: [&str; 0] = [];
        assert_eq!(reasons(&[1, 2, 3], &[1, 3]), none);
        assert_eq!(reasons(&[1, 2, 3], &[1]), ["node 3 is not in the ring yet"]);
        assert_eq!(
            reasons(&[1, 2], &[1]),
            none,
            "an unresponsive node is added later"
        );
        let removed = reasons(&[1, 2, 3], &[1, 3, 4]);
        assert_eq!(removed, ["node 4 was removed but is still in the ring"]);
    }

    #[test]
    fn a_node_without_recent_heartbeats_is_not_healthy() {
        let info = member(3, 1);
        let state_after = |silent_ms: Option<u64>, offline: bool| {
            let heard = silent_ms.map(|age| (NodeId(3), age, NodeHeartbeat::default()));
            let mut health = Health::default();
            let view = summarize_node(&info, heard.as_ref(), offline, &mut health);
            (view.state, health.colour())
        };
        let unresponsive = ("silent".to_owned(), "yellow");
        assert_eq!(state_after(Some(5_000), false).0, "healthy");
        assert_eq!(state_after(Some(5_001), false), unresponsive);
        assert_eq!(state_after(None, false), unresponsive);
        assert_eq!(state_after(Some(60_000), true).0, "offline");
    }
}
