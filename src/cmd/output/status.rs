//! Pure: renders the text of `dfs status`, which fits one screen whatever the size of the cluster.
//! Names and paths are untrusted, so all are escaped.

use crate::output::table::Table;
use crate::output::text::{Count, Escaped};
use dfs_core::config::units::{human_duration, human_size};
use dfs_core::types::{GroupId, NameRange, NodeId};
use dfs_json::name_range::{NamesJson, dir_of, names_of};
use dfs_proto::{
    CheckRole, ClusterStatus, GroupInfo, HealthCheck, LostFile, NodeStatus, REMOVED_PREFIX,
    RingHealth, ToleratedFailures,
};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

/// Checks of one code, lost files, nodes and shards that are shown. The rest are counted.
const CHECKS_PER_CODE_MAX: usize = 3;
const LOST_FILES_MAX: usize = 5;
const NODES_MAX: usize = 12;
const SHARDS_MAX: usize = 10;

/// Stands for a figure that is unknown.
const UNKNOWN: &str = "-";

/// Renders the health with its checks, the nodes, the shards and the ring.
pub fn render_status(status: &ClusterStatus) -> String {
    let health = status.health().as_str();
    let mut text = format!("cluster {} is {health}\n", status.cluster);
    text += &render_checks(status);
    for note in &status.notes {
        text += &format!("  note: {}\n", safe(note));
    }
    let tolerated = status.failures_tolerated;
    text += &format!("node failures that it survives now: {tolerated}\n");
    let ToleratedFailures(in_use) = &status.tolerated_by_redundancy;
    if in_use.len() > 1 {
        let parts = in_use
            .iter()
            .map(|(it, count)| format!("{count} with {it}"));
        text += &format!(
            "  stored chunks survive {}\n",
            Vec::from_iter(parts).join(", ")
        );
    }
    text += "\n";
    text += &render_nodes(&status.nodes);
    // Only administrators see the shards.
    if !status.groups.is_empty() {
        text += &format!("\n{}", render_shards(&status.groups));
    }
    format!("{text}\n{}", render_ring(status.ring))
}

/// Renders the causes, then their consequences in brief, and then the other checks.
fn render_checks(status: &ClusterStatus) -> String {
    render_in_full(status, CheckRole::Cause)
        + &render_consequences(status)
        + &render_in_full(status, CheckRole::Independent)
}

/// Groups the checks that have this role by their code.
fn by_code(status: &ClusterStatus, role: CheckRole) -> Vec<Vec<&HealthCheck>> {
    let mut by_code: Vec<Vec<&HealthCheck>> = Vec::new();
    for (_, check) in status.roles().filter(|(its, _)| *its == role) {
        match by_code.iter_mut().find(|all| all[0].code == check.code) {
            Some(all) => all.push(check),
            None => by_code.push(vec![check]),
        }
    }
    by_code
}

/// Renders all consequences in one line. Only a lost quorum may need more than its cause's remedy.
fn render_consequences(status: &ClusterStatus) -> String {
    let mut parts = Vec::new();
    let mut hint = String::new();
    for all in by_code(status, CheckRole::Consequence) {
        let shown = all.iter().take(CHECKS_PER_CODE_MAX);
        let mut subjects: Vec<String> = shown.filter_map(|it| subject_name(status, it)).collect();
        if let more @ 1.. = all.len().saturating_sub(CHECKS_PER_CODE_MAX) {
            subjects.push(format!("{more} more"));
        }
        let mut part = safe(&all[0].code.replace('_', " "));
        if !subjects.is_empty() {
            part += &format!(" ({})", subjects.join(", "));
        }
        parts.push(part);
        if all[0].code == "no_quorum" {
            hint = format!("      {}\n", safe(&all[0].hint));
        }
    }
    if parts.is_empty() {
        return String::new();
    }
    format!("  as a result: {}\n{hint}", parts.join("; "))
}

/// Names the subject of a check: a shard by its directory, if the user may see that.
fn subject_name(status: &ClusterStatus, check: &HealthCheck) -> Option<String> {
    let is_subject = |it: &&GroupInfo| check.subject == format!("shard {}", it.group);
    match status.groups.iter().find(is_subject) {
        Some(it) if it.group == GroupId::ROOT => Some("root group".into()),
        Some(it) if it.prefix.starts_with('/') => {
            Some(safe(&NameRange::describe_prefix(&it.prefix)))
        }
        _ if check.subject.is_empty() => None,
        _ => Some(safe(&check.subject)),
    }
}

/// Renders the checks that have this role by code, each code with its hints.
fn render_in_full(status: &ClusterStatus, role: CheckRole) -> String {
    let mut text = String::new();
    for all in by_code(status, role) {
        let code = safe(&all[0].code);
        let mut hints = Vec::new();
        for check in all.iter().take(CHECKS_PER_CODE_MAX) {
            if !check.hint.is_empty() && !hints.contains(&&check.hint) {
                hints.push(&check.hint);
            }
            text += &format!("  [{code}] {}\n", safe(&check.message));
        }
        if let more @ 1.. = all.len().saturating_sub(CHECKS_PER_CODE_MAX) {
            text += &format!("  [{code}] and {more} more; `dfs status --json` lists them\n");
        }
        if code == "data_lost" {
            text += &render_lost_files(&status.lost_files);
        }
        for hint in hints {
            text += &format!("      {}\n", safe(hint));
        }
    }
    text
}

fn render_lost_files(files: &[LostFile]) -> String {
    let line = |file: &LostFile| format!("      lost: {}\n", safe(&file.to_string()));
    let mut text: String = files.iter().take(LOST_FILES_MAX).map(line).collect();
    if files.len() > LOST_FILES_MAX {
        text += "      and more\n";
    }
    text
}

/// Renders all nodes or, if they are many, those that need attention most.
fn render_nodes(nodes: &[NodeStatus]) -> String {
    let mut shown: Vec<&NodeStatus> = nodes.iter().collect();
    shown.sort_by_key(|node| (!node.is_down, node.state == "healthy"));
    shown.truncate(NODES_MAX);
    shown.sort_by_key(|node| node.node);
    let mut table = Table::new(&[
        "NODE", "NAME", "ADDRESS", "STATE", "ZONE", "RACK", "DISK", "CHUNKS", "LEADS", "UP",
    ]);
    for node in shown {
        table.row(node_row(node));
    }
    if nodes.len() <= NODES_MAX {
        return table.to_string();
    }
    let mut states: BTreeMap<&str, usize> = BTreeMap::new();
    for node in nodes {
        *states.entry(&node.state).or_default() += 1;
    }
    let states = states.iter();
    let states: Vec<String> = (states.map(|(it, count)| format!("{count} {}", safe(it)))).collect();
    let count = nodes.len();
    let states = states.join(", ");
    format!("{table}{count} nodes ({states}); `dfs node ls` lists them all\n")
}

fn node_row(node: &NodeStatus) -> Vec<String> {
    let (disk, chunks, up) = match node.current_usage() {
        Some(usage) => {
            let used = usage.disk_total.saturating_sub(usage.disk_available);
            (
                format!("{} of {}", human_size(used), human_size(usage.disk_total)),
                format!("{} ({})", usage.chunks, human_size(usage.chunk_bytes)),
                duration(usage.uptime_ms),
            )
        }
        None => {
            let seen = (node.reported_ms_ago).map(|ms| format!("last seen {} ago", duration(ms)));
            let seen = seen.unwrap_or_else(|| UNKNOWN.into());
            (UNKNOWN.into(), UNKNOWN.into(), seen)
        }
    };
    vec![
        node.node.to_string(),
        or_dash(node.name.as_deref().unwrap_or_default()),
        safe(&node.address),
        safe(&node.state),
        or_dash(&node.zone),
        or_dash(&node.rack),
        disk,
        chunks,
        node.leaders.to_string(),
        up,
    ]
}

/// Renders the shards that are not removed or, if they are many, those without a leader and the
/// busiest.
fn render_shards(groups: &[GroupInfo]) -> String {
    let is_removed = |group: &&GroupInfo| group.prefix == REMOVED_PREFIX;
    let mut shown: Vec<&GroupInfo> = groups.iter().filter(|it| !is_removed(it)).collect();
    let removed = groups.len() - shown.len();
    let shards = shown.iter().filter(|it| it.group != GroupId::ROOT).count();
    let leaderless = shown.iter().filter(|it| it.leader.is_none()).count();
    let is_cut = shown.len() > SHARDS_MAX;
    shown.sort_by_key(|it| {
        let is_builtin = GroupId::BUILTIN.contains(&it.group);
        let load = Reverse((it.rate, it.entries));
        (!is_builtin, it.leader.is_some(), load)
    });
    shown.truncate(SHARDS_MAX);
    shown.sort_by_key(|it| it.group);
    let mut table = Table::new(&[
        "SHARD", "PREFIX", "LEADER", "REPLICAS", "ENTRIES", "BYTES", "OPS/S", "TO PURGE",
    ]);
    let mut names = BTreeMap::from_iter(groups.iter().map(|it| it.group).zip(names_of(groups)));
    for group in shown {
        table.row(shard_row(group, names.remove(&group.group).flatten()));
    }
    let mut summary = Count(shards as u64, "shard", "shards").to_string();
    match (is_cut, leaderless) {
        (false, _) if removed == 0 => return table.to_string(),
        (false, _) => {}
        (true, 0) => summary += ", the busiest shown",
        (true, _) => summary += &format!(", {leaderless} without a leader"),
    }
    if removed > 0 {
        summary += &format!(", and {removed} in the trash");
    }
    format!("{table}{summary}; `dfs shard ls` lists them all\n")
}

fn shard_row(group: &GroupInfo, names: Option<NamesJson>) -> Vec<String> {
    let replicas: Vec<String> = group.replicas.iter().map(NodeId::to_string).collect();
    let known = |figure: String| match group.term {
        0 => UNKNOWN.to_owned(),
        _ => figure,
    };
    vec![
        group.group.to_string(),
        shard_label(group, names),
        group.leader.map_or("none".into(), |it| it.to_string()),
        or_dash(&replicas.join(",")),
        known(group.entries.to_string()),
        known(human_size(group.bytes)),
        (group.leader).map_or(UNKNOWN.into(), |_| group.rate.to_string()),
        known(group.deletions.to_string()),
    ]
}

fn render_ring(ring: RingHealth) -> String {
    // Until all nodes have counted, a figure is a lower bound.
    let figure = |copies: u64| match (ring.counted_ms_ago, copies) {
        (Some(_), _) => copies.to_string(),
        (None, 0) => "unknown".into(),
        (None, _) => format!("at least {copies}"),
    };
    let [missing, moving, lost] = [ring.under_replicated, ring.moving, ring.lost].map(figure);
    let counted = match ring.counted_ms_ago {
        Some(ago) => format!("counted {} ago", duration(ago)),
        None => "not counted by all nodes yet".into(),
    };
    let misplaced = match ring.misplaced {
        0 => String::new(),
        copies => format!(", misplaced {}", figure(copies)),
    };
    format!(
        "ring: copies under-replicated {missing}{misplaced}, moving {moving}, lost {lost} ({counted})\n"
    )
}

fn duration(millis: u64) -> String {
    human_duration(Duration::from_millis(millis))
}

fn safe(text: &str) -> String {
    Escaped::always(text).to_string()
}

fn or_dash(text: &str) -> String {
    if text.is_empty() {
        "-".into()
    } else {
        safe(text)
    }
}

/// Returns the root of a shard for a table, with the names of a range as a half-open interval.
pub fn shard_label(group: &GroupInfo, names: Option<NamesJson>) -> String {
    let Some(NamesJson { start, end }) = names else {
        return safe(&group.prefix);
    };
    let [start, end] = [start, end].map(|name| name.unwrap_or_else(|| "...".into()));
    safe(&format!("{} [{start}, {end})", dir_of(&group.prefix)))
}
