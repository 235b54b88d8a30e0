//! Invariant: after enough time for repairs, fsck of all records and chunk copies finds no
//! problems, and the cluster's health is green. The status also agrees with the hosts and with itself.

use crate::harness::connector::Connector;
use crate::run::Run;
use dfs_client::Client;
use dfs_core::types::{DfsPath, NodeId};
use dfs_proto::{ClusterStatus, Health};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Time for all missing copies to be restored.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(120);
/// Timeout for one request.
const TIMEOUT: Duration = Duration::from_secs(30);

pub fn check(run: &mut Run) {
    let found = Arc::new(Mutex::new(vec!["no check has completed".to_owned()]));
    let latest = found.clone();
    let serving = run.cluster.nodes_in_use().into_iter();
    let serving = serving.filter(|host| run.cluster.is_serving(*host));
    let up: Vec<NodeId> = serving.filter_map(|it| run.cluster.id_of(it)).collect();
    let poll = move |connector: Connector| async move {
        let client = connector.connect().await;
        loop {
            let problems = problems(&client, &up).await;
            *latest.lock() = problems;
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    };
    let reader = run.hosts.reader_client();
    run.cluster.start_client(reader, TIMEOUT, poll);
    run.cluster
        .run_until(CONVERGENCE_TIMEOUT, |_| found.lock().is_empty());
    for problem in found.lock().drain(..) {
        run.violations.push(format!(
            "{CONVERGENCE_TIMEOUT:?} after the faults ended: {problem}"
        ));
    }
    run.check_step_invariants();
}

async fn problems(client: &Client, up: &[NodeId]) -> Vec<String> {
    let mut problems = match client.admin().fsck(&DfsPath::root(), true).await {
        Ok(report) => report.problems,
        Err(error) => vec![format!("fsck failed: {error}")],
    };
    match client.admin().status().await {
        Ok(status) if status.health() == Health::Green => {
            problems.extend(untruths(&status, up, &[]))
        }
        Ok(status) => {
            let health = status.health().as_str();
            let reasons = status.reasons().join("; ");
            problems.push(format!("{health}: {reasons}"));
        }
        Err(error) => problems.push(format!("status failed: {error}")),
    }
    problems
}

/// Returns what a status misstates, given the nodes that have long been `up` and long been `down`.
pub fn untruths(status: &ClusterStatus, up: &[NodeId], down: &[NodeId]) -> Vec<String> {
    let mut untruths = Vec::new();
    for node in &status.nodes {
        let id = node.node;
        let state = &node.state;
        let has_space = node.current_usage().is_some_and(|it| it.disk_total > 0);
        if up.contains(&id) && !has_space {
            untruths.push(format!("node {id} is up, but is {state} and has no space"));
        }
        if down.contains(&id) && (!node.is_down || state == "healthy") {
            untruths.push(format!("node {id} is down, but is shown as {state}"));
        }
        let leads = status.groups.iter().any(|group| group.leader == Some(id));
        if node.is_down && (leads || node.leaders > 0) {
            untruths.push(format!("node {id} is {state}, but is shown as a leader"));
        }
    }
    let ring = status.ring;
    let voters = status.nodes.len().min(3);
    let is_whole = status.nodes.iter().all(|node| !node.is_down)
        && (status.groups.iter()).all(|it| it.leader.is_some() && it.replicas.len() >= voters)
        && (ring.under_replicated, ring.lost) == (0, 0)
        && ring.counted_ms_ago.is_some();
    if status.health() == Health::Green && !is_whole {
        untruths.push("the status is green, but a node, a replica or a copy is missing".into());
    }
    untruths
}
