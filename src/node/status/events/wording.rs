//! Pure: the codes and messages of events. docs/guide/operate/events.md lists them.

use dfs_core::types::{GroupId, NameRange, NodeId};
use dfs_proto::{EventSeverity, Fact, FactKey, GroupInfo, HealthCheck, NodeStatus, Severity};

/// One difference between the cluster and what was reported about it.
#[derive(Debug)]
pub(crate) struct StatusChange {
    pub severity: EventSeverity,
    pub code: String,
    pub subject: String,
    pub message: String,
    pub facts: Vec<(FactKey, Option<Fact>)>,
}

impl StatusChange {
    /// Returns a change that needs no attention, still without facts.
    pub(super) fn info(code: &str, subject: String, message: String) -> StatusChange {
        StatusChange {
            severity: EventSeverity::Info,
            code: code.into(),
            subject,
            message,
            facts: Vec::new(),
        }
    }

    pub(super) fn with(mut self, key: FactKey, fact: Option<Fact>) -> StatusChange {
        self.facts.push((key, fact));
        self
    }
}

pub(super) fn severity_of(check: &HealthCheck) -> EventSeverity {
    match check.severity {
        Severity::Warning => EventSeverity::Warning,
        Severity::Critical => EventSeverity::Critical,
    }
}

/// A check is new, or has a new severity.
pub(super) fn raised(check: &HealthCheck) -> StatusChange {
    let message = if check.hint.is_empty() {
        check.message.clone()
    } else {
        format!("{}; {}", check.message, check.hint)
    };
    StatusChange {
        severity: severity_of(check),
        ..StatusChange::info(&check.code, check.subject.clone(), message)
    }
}

/// A check has ended, `lasted_ms` after it was raised.
pub(super) fn cleared(code: &str, subject: &str, lasted_ms: i64) -> StatusChange {
    let name = match subject {
        "" => "the cluster",
        "shard 0" => "the root group",
        other => other,
    };
    let what = match code {
        "node_down" => format!("{name} is back"),
        "node_unreachable" => format!("{name} is reachable again"),
        "link_down" => format!("the links of {name} are no longer down"),
        "disk_hung" => format!("{name} no longer waits for a disk"),
        "scrub_overdue" => format!("{name} no longer has an overdue scrub"),
        "clock_wrong" => format!("the clock of {name} is right again"),
        "node_draining" => format!("{name} is no longer draining"),
        "no_quorum" => format!("{name} has a quorum again"),
        "no_leader" => format!("{name} has a leader again"),
        "root_unavailable" => "the root group is available again".into(),
        "few_nodes" => "the cluster has enough nodes".into(),
        "few_replicas" => format!("{name} has all its replicas"),
        "replicas_differ" => format!("the replicas of {name} agree again"),
        "under_replicated" => "repair has finished".into(),
        "misplaced" => "no copies are misplaced any more".into(),
        "rebalancing" => format!("{name} has finished rebalancing"),
        "not_counted" => format!("{name} has counted its copies"),
        "data_unavailable" => "no chunks are waiting for an offline node any more".into(),
        "data_lost" => "no file lacks chunks any more".into(),
        "disk_filling" => format!("{name} is no longer running out of space"),
        "disk_full" => format!("{name} is no longer full"),
        _ => format!("{name} no longer reports {code}"),
    };
    let lasted = match lasted_ms.max(0) / 1_000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7_200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3_600),
    };
    let message = format!("{what} (after {lasted})");
    StatusChange::info(&format!("{code}_cleared"), subject.into(), message)
}

/// The worst check has a new severity; `Info`: there is no check.
pub(super) fn health_changed(worst: EventSeverity) -> StatusChange {
    let colour = match worst {
        EventSeverity::Info => "green",
        EventSeverity::Warning => "yellow",
        EventSeverity::Critical => "red",
    };
    let message = format!("the cluster is {colour}");
    StatusChange {
        severity: worst,
        ..StatusChange::info("health_changed", String::new(), message)
    }
}

pub(super) fn log_started(nodes: &[NodeStatus]) -> StatusChange {
    let message = match nodes.len() {
        1 => "the event log starts; the cluster has one node".into(),
        count => format!("the event log starts; the cluster has {count} nodes"),
    };
    StatusChange::info("log_started", String::new(), message)
}

pub(super) fn leader_elected(group: &GroupInfo, leader: NodeId) -> StatusChange {
    let subject = format!("shard {}", group.group);
    let term = group.term;
    let name = match group.group {
        GroupId::ROOT => "the root group".into(),
        _ if group.prefix.starts_with('/') => {
            format!("{subject} ({})", NameRange::describe_prefix(&group.prefix))
        }
        _ => subject.clone(),
    };
    let message = format!("node {leader} was elected leader of {name} in term {term}");
    StatusChange::info("leader_elected", subject, message)
}

pub(super) fn shard_removed(shard: GroupId) -> StatusChange {
    let message = format!("shard {shard} was merged or removed");
    StatusChange::info("shard_removed", format!("shard {shard}"), message)
}

pub(super) fn node_joined(node: &NodeStatus) -> StatusChange {
    let subject = format!("node {}", node.node);
    let message = format!("{subject} has joined at {}", node.address);
    StatusChange::info("node_joined", subject, message)
}

pub(super) fn node_upgraded(node: &NodeStatus, before: &str) -> StatusChange {
    let subject = format!("node {}", node.node);
    let message = format!("{subject} runs dfs {} instead of {before}", node.version);
    StatusChange::info("node_upgraded", subject, message)
}

pub(super) fn node_removed(node: NodeId) -> StatusChange {
    let message = format!("node {node} was removed");
    StatusChange::info("node_removed", format!("node {node}"), message)
}

/// Returns one change for the chunk directories that a node has lost, and one for those that are new.
pub(super) fn disks_changed(node: NodeId, before: &[String], now: &[String]) -> Vec<StatusChange> {
    let mut changes = Vec::new();
    for (code, verb, these, others) in [
        ("disk_removed", "no longer uses", before, now),
        ("disk_added", "stores chunks in", now, before),
    ] {
        let mut paths = these.to_vec();
        paths.retain(|path| !others.contains(path));
        if !paths.is_empty() {
            let message = format!("node {node} {verb} {}", paths.join(", "));
            changes.push(StatusChange::info(code, format!("node {node}"), message));
        }
    }
    changes
}
