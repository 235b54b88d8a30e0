//! Pure: the health checks about chunks. Health is measured against what should exist: each node
//! reports the chunks that belong on it and are missing.

use crate::cluster::liveness::rejects_chunks;
use crate::cluster::topology::exposure::acknowledged_tolerance;
use crate::cluster::topology::exposure::chunks_with;
use crate::status::health::checks::{Facts, critical, warning};
use dfs_core::limits::COPIES;
use dfs_core::text::Count;
use dfs_core::types::{NodeId, Redundancy};
use dfs_proto::{HealthCheck, LostFile, LostFiles, NodeInfo, NodeState, RingHealth, VersionState};
use std::collections::{BTreeMap, BTreeSet};

/// Files that the check `data_unavailable` names. Its message is one line.
const UNAVAILABLE_FILES_NAMED_MAX: usize = 3;

const WAIT_HINT: &str = "this ends by itself; `dfs repair` shows the progress";

/// Returns the counts of copies and the first lost files, and adds the checks about chunks.
pub(super) fn summarize(
    facts: &Facts<'_>,
    checks: &mut Vec<HealthCheck>,
) -> (RingHealth, Vec<LostFile>) {
    let in_ring = facts.view.rings.newest().nodes().iter().copied();
    let available: BTreeSet<NodeId> = in_ring.filter(|it| !facts.view.is_down(*it)).collect();
    let unplaced = count_unplaced(facts, available.len());
    let without_node = unplaced.values().copied().fold(0, u64::saturating_add);
    let ring = count_copies(facts, &available, without_node);
    let lost_files = check_lost(facts, ring.lost, checks);
    check_missing(facts, ring, checks);
    check_misplaced(ring, checks);
    check_writable(facts, &available, checks);
    check_unplaced(facts, &unplaced, available.len(), checks);
    check_ring_membership(facts, checks);
    check_moves(facts, &available, checks);
    for (node, _, heartbeat) in facts.current_heartbeats() {
        // Such a node may lack copies without knowing.
        let repair = heartbeat.repair.as_ref();
        if available.contains(node) && repair.is_some_and(|it| it.counted_ms_ago.is_none()) {
            let what = format!("node {node} has not counted its copies yet");
            let subject = format!("node {node}");
            checks.push(warning("not_counted", &subject, what, WAIT_HINT));
        }
    }
    (ring, lost_files)
}

/// Counts the replicas and fragments that have no owner, for each redundancy that is wider than the
/// `available` nodes of the ring. Each node then has a part of every such chunk.
fn count_unplaced(facts: &Facts<'_>, available: usize) -> BTreeMap<Redundancy, u64> {
    let in_use = facts.view.redundancies();
    let mut unplaced = BTreeMap::new();
    for &redundancy in in_use.iter().filter(|it| it.width() > available) {
        let mut chunks = 0;
        for (_, _, heartbeat) in facts.current_heartbeats() {
            let wanted = heartbeat.repair.as_ref().map_or(0, |it| it.wanted);
            // A scan does not count by redundancy. The store does, but includes garbage and excess.
            let stored = heartbeat.stored_chunks.get(redundancy).fragments;
            chunks = u64::max(
                chunks,
                if in_use.len() == 1 {
                    wanted
                } else {
                    stored.min(wanted)
                },
            );
        }
        if chunks > 0 {
            let short = (redundancy.width() - available) as u64;
            unplaced.insert(redundancy, chunks.saturating_mul(short));
        }
    }
    unplaced
}

/// Sums the counts of the nodes that are up.
fn count_copies(facts: &Facts<'_>, available: &BTreeSet<NodeId>, without_node: u64) -> RingHealth {
    let mut ring = RingHealth::default();
    let current = facts.current_heartbeats();
    for repair in current.filter_map(|(_, _, heartbeat)| heartbeat.repair.as_ref()) {
        ring.under_replicated += repair.missing.saturating_sub(repair.lost);
        ring.misplaced += repair.misplaced;
        ring.moving += repair.excess;
        ring.lost += repair.lost;
    }
    ring.without_node = without_node;
    ring.under_replicated = ring.under_replicated.saturating_add(ring.without_node);
    let mut ages = BTreeMap::new();
    for (node, age, heartbeat) in &facts.observed.heartbeats {
        let counted = heartbeat.repair.as_ref().and_then(|it| it.counted_ms_ago);
        ages.extend(counted.map(|counted| (*node, counted.saturating_add(*age))));
    }
    let ages = available.iter().map(|node| ages.get(node).copied());
    let ages = ages.collect::<Option<Vec<u64>>>();
    ring.counted_ms_ago = ages.and_then(|ages| ages.into_iter().max());
    ring
}

/// Reports lost chunks, and returns their first files. The loss is critical unless it is certain
/// that no current version of a file is affected.
fn check_lost(facts: &Facts<'_>, lost: u64, checks: &mut Vec<HealthCheck>) -> Vec<LostFile> {
    if lost == 0 {
        return Vec::new();
    }
    let mut all = LostFiles::default();
    let mut is_complete = true;
    for (_, _, heartbeat) in facts.current_heartbeats() {
        if heartbeat.repair.as_ref().is_some_and(|it| it.lost > 0) {
            is_complete &= heartbeat.lost_files.is_complete;
            all.extend(heartbeat.lost_files.files.iter().cloned());
        }
    }
    let lost = Count(lost, "copy", "copies");
    let is_current = |file: &LostFile| file.state == VersionState::Current;
    checks.push(if is_complete && !all.files.iter().any(is_current) {
        let what = format!(
            "chunks are lost ({lost}), but only old versions, removed files, snapshots or \
                 uploads need them"
        );
        let hint = "this ends when they expire, or when the same content is put again";
        warning("data_lost", "", what, hint)
    } else {
        let what = format!(
            "data is lost: chunks that files need {} that responds ({lost})",
            describe_absence(facts)
        );
        let hint = "`dfs fsck --quick` lists the files; run `dfs repair --from REPO` with a \
                    backup, or put each again, restore an older version of it, or remove it";
        critical("data_lost", "", what, hint)
    });
    all.files
}

/// Reports copies that are missing but not known to be lost.
fn check_missing(facts: &Facts<'_>, ring: RingHealth, checks: &mut Vec<HealthCheck>) {
    let current = facts.current_heartbeats();
    let counts = current.map(|(_, _, it)| it.unavailable_chunks);
    let unavailable = counts.fold(0, u64::saturating_add);
    if unavailable > 0 {
        let what = format!(
            "chunks that files need {} that is up ({}); nodes that are offline may have them",
            describe_absence(facts),
            Count(unavailable, "copy", "copies")
        );
        let hint = "start the nodes that are offline; `dfs fsck --quick` lists the files";
        checks.push(critical(
            "data_unavailable",
            "",
            what + &name_unavailable_files(facts),
            hint,
        ));
    }
    let missing =
        (ring.under_replicated.saturating_sub(ring.without_node)).saturating_sub(unavailable);
    let blocked = facts
        .current_heartbeats()
        .filter(|(.., it)| rejects_chunks(it));
    let blocked = blocked.filter_map(|(.., it)| it.repair.as_ref());
    let blocked = blocked.map(|it| it.missing.saturating_sub(it.lost));
    let blocked = blocked.fold(0, u64::saturating_add).min(missing);
    if blocked > 0 {
        let blocked = Count(blocked, "copy of a chunk is", "copies of chunks are");
        let what = format!("{blocked} missing on nodes that take no new data");
        let hint = "other nodes take them if any has space; if the number does not fall, free \
                    space, or add a disk or a node";
        checks.push(warning("under_replicated", "", what, hint));
    }
    let missing = missing - blocked;
    if missing > 0 {
        let missing = Count(missing, "copy of a chunk is", "copies of chunks are");
        let what = format!("{missing} missing and being re-replicated");
        checks.push(warning("under_replicated", "", what, WAIT_HINT));
    }
}

/// Reports copies that are safe, but not on their owners.
fn check_misplaced(ring: RingHealth, checks: &mut Vec<HealthCheck>) {
    if ring.misplaced > 0 {
        let copies = Count(ring.misplaced, "copy of a chunk is", "copies of chunks are");
        let what = format!("{copies} on other nodes for lack of space; no redundancy is lost");
        let hint = "`dfs repair` names the owners; give them another disk, or lower their weight";
        checks.push(warning("misplaced", "", what, hint));
    }
}

/// Reports that nodes without space or working disks leave too few to acknowledge a new chunk.
fn check_writable(facts: &Facts<'_>, available: &BTreeSet<NodeId>, checks: &mut Vec<HealthCheck>) {
    let current = facts.current_heartbeats();
    let rejecting = current.filter(|(node, _, it)| available.contains(node) && rejects_chunks(it));
    let rejecting = rejecting.count();
    let writable = available.len() - rejecting;
    let tolerance = facts.view.tolerance;
    let failures = acknowledged_tolerance(tolerance, Redundancy::default_for(tolerance.failures()));
    let needed = facts.view.rings.newest().nodes().len().min(failures + 1);
    if rejecting > 0 && writable < needed {
        let takes = Count(writable as u64, "node takes", "nodes take");
        let what =
            format!("writes fail: {takes} new chunks, and the default redundancy needs {needed}");
        let hint = "`dfs disk ls` shows the disks; replace those that have failed, free space, or add \
                    a node";
        checks.push(critical("writes_rejected", "", what, hint));
    }
}

/// Returns the end of a message that names the first files with unavailable chunks, if any are known.
fn name_unavailable_files(facts: &Facts<'_>) -> String {
    let mut all = LostFiles::default();
    for (_, _, heartbeat) in facts.current_heartbeats() {
        if heartbeat.repair.as_ref().is_some_and(|it| it.lost == 0) {
            all.extend(heartbeat.lost_files.files.iter().cloned());
        }
    }
    let named = all.files.iter().take(UNAVAILABLE_FILES_NAMED_MAX);
    let names: Vec<String> = named.map(LostFile::to_string).collect();
    match all.files.len() {
        0 => String::new(),
        1..=UNAVAILABLE_FILES_NAMED_MAX => format!("; unreadable: {}", names.join(", ")),
        _ => format!("; unreadable: {}, and more", names.join(", ")),
    }
}

/// Says why chunks cannot be read, up to the word "node".
fn describe_absence(facts: &Facts<'_>) -> &'static str {
    if facts
        .view
        .redundancies()
        .iter()
        .any(|it| it.is_erasure_coded())
    {
        "have no copy or too few fragments, counting every node"
    } else {
        "are missing on every node"
    }
}

/// Reports the redundancies that are wider than the `available` nodes of the ring.
fn check_unplaced(
    facts: &Facts<'_>,
    unplaced: &BTreeMap<Redundancy, u64>,
    available: usize,
    checks: &mut Vec<HealthCheck>,
) {
    for (&redundancy, count) in unplaced {
        let chunks = chunks_with(redundancy);
        let needed = redundancy.needed();
        // This is certain before any scan has counted them.
        if redundancy.is_erasure_coded() && available < needed {
            let what =
                format!("{chunks} need {needed} nodes to be read, and the ring has {available} up");
            let hint = "start the nodes that are offline; `dfs fsck --quick` lists the files";
            checks.push(critical("data_unavailable", "", what, hint));
        }
        // `few_nodes` reports a cluster that is too small for the default.
        if redundancy != Redundancy::DEFAULT || facts.view.members().count() >= COPIES {
            let parts = if redundancy.is_erasure_coded() {
                "fragments"
            } else {
                "copies"
            };
            let what = format!(
                "{count} {parts} of {chunks} have no node to be placed on ({available} of {} nodes \
                 are available)",
                redundancy.width()
            );
            let hint = "start the nodes that are down, or add a node";
            checks.push(warning("under_replicated", "", what, hint));
        }
    }
}

/// Warns about nodes that are yet to be added to or removed from the ring.
fn check_ring_membership(facts: &Facts<'_>, checks: &mut Vec<HealthCheck>) {
    let mut ring: BTreeSet<NodeId> = facts.view.rings.newest().nodes().iter().copied().collect();
    let mut warn = |node: NodeId, problem: &str| {
        let subject = format!("node {node}");
        let what = format!("node {node} {problem}");
        checks.push(warning("rebalancing", &subject, what, WAIT_HINT));
    };
    for info in facts.view.members() {
        let stores_chunks = info.state == NodeState::Member && info.weight > 0;
        if !ring.remove(&info.node) && stores_chunks && !facts.is_down(info.node) {
            warn(info.node, &describe_wait(facts, info));
        }
    }
    for node in ring {
        warn(node, "was removed but is still in the ring");
    }
}

/// Says that a node is not in the ring, and names the silent node whose place it may get.
fn describe_wait(facts: &Facts<'_>, new: &NodeInfo) -> String {
    let ring = facts.view.rings.newest().nodes();
    let is_awaited = |old: &&NodeInfo| {
        (old.zone == new.zone && old.rack == new.rack && ring.contains(&old.node))
            && facts.is_down(old.node)
            && !facts.observed.offline.contains(&old.node)
    };
    let what = "is not in the ring yet";
    match facts.view.members().find(is_awaited) {
        Some(NodeInfo { node, .. }) => format!(
            "{what}: it may be meant for the place of node {node}, and waits until that returns, is \
             offline or is removed"
        ),
        None => what.to_owned(),
    }
}

/// Warns while older epochs of the ring are open, and about full nodes that may keep them open.
fn check_moves(facts: &Facts<'_>, available: &BTreeSet<NodeId>, checks: &mut Vec<HealthCheck>) {
    if facts.view.rings.iter().count() < 2 {
        return;
    }
    let what = "chunks are moving after a ring change".to_owned();
    checks.push(warning("rebalancing", "", what, WAIT_HINT));
    for (node, _, heartbeat) in facts.current_heartbeats() {
        let lacks_chunks = heartbeat.clean_epoch < facts.view.newest_epoch();
        if available.contains(node) && lacks_chunks && rejects_chunks(heartbeat) {
            let what = format!(
                "node {node} has no space for chunks that belong on it; a drain or another ring \
                 change may not finish until it has"
            );
            let hint = "delete files, give it another disk, or lower its weight";
            checks.push(warning("rebalancing", &format!("node {node}"), what, hint));
        }
    }
}
