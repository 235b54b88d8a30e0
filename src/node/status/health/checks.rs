//! Pure: the list of health checks that is being built, and the facts that they are raised from.

use crate::cluster::liveness::has_hung_disk;
use crate::cluster::root_leader::LastHeartbeat;
use crate::cluster::view::ClusterState;
use crate::status::observe::Observed;
use dfs_core::types::{ClusterId, NodeId};
use dfs_proto::{HealthCheck, Severity};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A check spells out this many of its findings, and counts the rest.
const FINDINGS_LISTED_MAX: usize = 4;

/// Everything that the status is computed from.
pub(super) struct Facts<'a> {
    pub cluster: ClusterId,
    /// The node that has observed the cluster.
    pub node: NodeId,
    pub view: &'a ClusterState,
    pub observed: &'a Observed,
    pub is_recovering: bool,
    /// How long a node is unresponsive before it is offline.
    pub offline_after: Duration,
}

impl Facts<'_> {
    /// Returns whether a node is offline or does not respond.
    pub fn is_down(&self, node: NodeId) -> bool {
        self.observed.down.contains(&node) || self.observed.offline.contains(&node)
    }

    /// Returns the nodes that cannot vote: those that are down, and those whose data disk hangs.
    pub fn failed(&self) -> BTreeSet<NodeId> {
        let mut failed = &self.observed.down | &self.observed.offline;
        let hung = self
            .current_heartbeats()
            .filter(|(.., it)| has_hung_disk(it));
        failed.extend(hung.map(|(node, ..)| *node));
        failed
    }

    /// Returns the heartbeats of the nodes that are up. The others say nothing about the present.
    pub fn current_heartbeats(&self) -> impl Iterator<Item = &LastHeartbeat> {
        let all = self.observed.heartbeats.iter();
        all.filter(|(node, ..)| !self.is_down(*node))
    }
}

/// Returns a check that makes the cluster yellow.
pub(crate) fn warning(code: &str, subject: &str, message: String, hint: &str) -> HealthCheck {
    HealthCheck {
        code: code.into(),
        subject: subject.into(),
        severity: Severity::Warning,
        message,
        hint: hint.into(),
    }
}

/// Returns a check that makes the cluster red.
pub(crate) fn critical(code: &str, subject: &str, message: String, hint: &str) -> HealthCheck {
    HealthCheck {
        severity: Severity::Critical,
        ..warning(code, subject, message, hint)
    }
}

/// Merges the findings that have the same code and subject, and puts critical checks first.
pub(super) fn merge(findings: Vec<HealthCheck>) -> Vec<HealthCheck> {
    let mut positions = BTreeMap::new();
    let mut merged: Vec<(HealthCheck, Vec<String>)> = Vec::new();
    let mut seen = BTreeSet::new();
    for finding in findings {
        let key = (finding.code.clone(), finding.subject.clone());
        let at = *positions.entry(key).or_insert(merged.len());
        let is_new = seen.insert((at, finding.message.clone()));
        let Some((check, messages)) = merged.get_mut(at) else {
            let messages = vec![finding.message.clone()];
            merged.push((finding, messages));
            continue;
        };
        check.severity = check.severity.max(finding.severity);
        if is_new {
            messages.push(finding.message);
        }
    }
    let finish = |(check, mut messages): (HealthCheck, Vec<String>)| {
        if messages.len() > FINDINGS_LISTED_MAX {
            let more = messages.split_off(FINDINGS_LISTED_MAX).len();
            messages.push(format!("and {more} more"));
        }
        let message = messages.join("; ");
        HealthCheck { message, ..check }
    };
    let mut checks: Vec<HealthCheck> = merged.into_iter().map(finish).collect();
    checks.sort_by_key(|check| Reverse(check.severity));
    checks
}
