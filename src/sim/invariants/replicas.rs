//! Invariant: the replicas of a group reach the same index, and have the same records at the same
//! index.

use crate::run::Run;
use dfs_core::types::GroupId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// Time for followers to catch up, and for replicas that were replaced while their node was down to
/// remove themselves. They check their membership at most 21 s after startup.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between checks, each of which reads all records.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

pub fn check(run: &mut Run) {
    // The nodes rebuild a replica that differs, which must not hide that it did.
    for group in run.cluster.diverged_groups() {
        let text = format!("a replica of group {group} has differed from a majority");
        run.violations.push(text);
    }
    let end = run.cluster.world.now() + CONVERGENCE_TIMEOUT;
    while !compare_replicas(run) {
        if run.cluster.world.now() >= end {
            let text = format!(
                "replicas are at different indexes {CONVERGENCE_TIMEOUT:?} after the last change"
            );
            run.violations.push(text);
            return;
        }
        run.cluster.run_until(CHECK_INTERVAL, |_| false);
    }
}

/// Compares the replicas' states. Returns true if all replicas of each group are at the same index.
fn compare_replicas(run: &mut Run) -> bool {
    let mut known = BTreeMap::new();
    let mut indexes: BTreeMap<GroupId, BTreeSet<u64>> = BTreeMap::new();
    for node in run.cluster.nodes_in_use() {
        let states = match run.cluster.states(node) {
            Some(Ok(states)) => states,
            Some(Err(error)) => {
                let text = format!("node {node} cannot read its records: {error}");
                run.violations.push(text);
                continue;
            }
            None => continue,
        };
        let now = run.cluster.world.now();
        let trace = &run.cluster.trace;
        trace.record(now, format_args!("node {node} holds {states:?}"));
        for (group, index, hash) in states {
            indexes.entry(group).or_default().insert(index);
            let first = *known.entry((group, index)).or_insert((node, hash));
            if first.1 != hash {
                let a = first.0;
                let b = node;
                let text = format!("group {group} at {index} differs on nodes {a} and {b}");
                run.violations.push(text);
            }
        }
    }
    indexes.values().all(|indexes| indexes.len() == 1)
}
