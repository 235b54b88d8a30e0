//! Invariant: once the cluster is green, every file of the redundancy workload is readable without
//! as many nodes as its redundancy tolerates. So the parity that writes and repairs have stored
//! decodes to the right bytes.

use crate::harness::host::CrashKind;
use crate::invariants::{health, members};
use crate::run::Run;
use rand::seq::SliceRandom;

pub fn check(run: &mut Run) {
    let Some(workload) = run.redundancies.clone() else {
        return;
    };
    let mut stopped = run.cluster.nodes_in_use();
    stopped.shuffle(&mut run.rng);
    // Only runs with five voters tolerate two, so every group keeps its majority.
    stopped.truncate(workload.tolerance());
    for node in &stopped {
        run.cluster.stop_node(*node, CrashKind::PowerCut, None);
    }
    let what = format!("reading without the hosts {stopped:?}");
    if let Err(error) = run.task(
        &what,
        |client| async move { workload.read_all(&client).await },
    ) {
        run.violations.push(error.to_string());
    }
    for node in stopped {
        run.cluster.start_node(node);
    }
    members::check(run);
    health::check(run);
}
