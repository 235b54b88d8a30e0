//! Pure: the state of each Raft group, and the health checks about groups.

use crate::cluster::faults::quorum::count_voters;
use crate::cluster::liveness::group_name;
use crate::status::health::checks::{Facts, critical, warning};
use dfs_core::error::nodes_are_down;
use dfs_core::types::NodeId;
use dfs_proto::{Disagreement, Disagreements, GroupInfo, GroupLocation, HealthCheck};
use std::collections::BTreeSet;

/// Returns the status of each group, and adds the checks about them.
pub(super) fn summarize(facts: &Facts<'_>, checks: &mut Vec<HealthCheck>) -> Vec<GroupInfo> {
    let down = facts.failed();
    let members: BTreeSet<NodeId> = facts.view.members().map(|info| info.node).collect();
    let disagreements = Disagreements::of(&facts.view.cluster.extensions);
    let summarize = |location: &GroupLocation| {
        let disagreement = disagreements.0.get(&location.group);
        checks.extend(disagreement.map(|it| differing_replicas(location, it)));
        check_service(location, &down, checks);
        check_replicas(location, &members, facts.view.tolerance.voters(), checks);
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
            rate: location.leader.map_or(0, |_| location.rate),
        }
    };
    facts.observed.locations.iter().map(summarize).collect()
}

fn differing_replicas(location: &GroupLocation, disagreement: &Disagreement) -> HealthCheck {
    let group = location.group;
    let nodes = disagreement
        .voters
        .iter()
        .map(|(_, it)| format!("node {it}"));
    let what = format!(
        "the replicas of {} on {} differ, and too few agree to rebuild the others",
        group_name(group, &location.prefix),
        Vec::from_iter(nodes).join(", ")
    );
    let hint = match disagreement.kept {
        Some(node) => format!("the one on node {node} was chosen; keep all these nodes running"),
        None => format!(
            "start those that are down; if all run, see what `dfs fsck` finds, and choose one with \
             `dfs shard resolve {group} --keep NODE`"
        ),
    };
    critical("replicas_differ", &format!("shard {group}"), what, &hint)
}

/// Returns a group's name in a message, and as a subject.
fn names(location: &GroupLocation) -> (String, String) {
    let name = group_name(location.group, &location.prefix);
    (name, format!("shard {}", location.group))
}

/// Reports a group that cannot serve requests.
fn check_service(location: &GroupLocation, down: &BTreeSet<NodeId>, checks: &mut Vec<HealthCheck>) {
    if let Some(lost) = count_voters(&location.voters, &location.stable_voter_ids, down) {
        let (name, subject) = names(location);
        let what = format!("{name} has no quorum: {}", nodes_are_down(&lost.down));
        let hint = "start those nodes; if they are lost for good, run `dfs recover`";
        checks.push(critical("no_quorum", &subject, what, hint));
    } else if location.leader.is_none() {
        let (name, subject) = names(location);
        let hint = "an election takes seconds; if this lasts, read the logs of its replicas' nodes";
        let what = format!("{name} has no leader");
        checks.push(critical("no_leader", &subject, what, hint));
    }
}

/// Warns about a group that has fewer working voters than `wanted`.
fn check_replicas(
    location: &GroupLocation,
    members: &BTreeSet<NodeId>,
    wanted: usize,
    checks: &mut Vec<HealthCheck>,
) {
    let mut warn = |problem: &str| {
        let (name, subject) = names(location);
        let hint = "its leader adds a replica as soon as a node that is up has free space";
        let what = format!("{name} has {problem}");
        checks.push(warning("few_replicas", &subject, what, hint));
    };
    // A voter on a removed node no longer responds.
    let voters = location.stable_voters();
    let voters = voters.filter(|(_, node)| members.contains(node)).count();
    // Without any voters, they are unknown.
    if voters < wanted && !location.voters.is_empty() {
        warn(&format!("{voters} of {wanted} replicas"));
    }
    if !location.broken.is_empty() {
        warn("a replica that is being replaced");
    }
}
