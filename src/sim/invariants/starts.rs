//! Invariant: no node fails to start. On an intact disk a failure would mean that data was lost. On
//! a corrupt disk the node must recover from the other nodes.

use crate::harness::cluster::StartFailure;
use crate::run::Run;
use dfs_core::error::Code;
use std::time::Duration;

/// Time until the operator installs a new disk.
const NEW_DISK_AFTER: Duration = Duration::from_secs(1);

pub fn check(run: &mut Run) {
    for failure in run.cluster.take_start_failures() {
        let StartFailure {
            node,
            error,
            initialized,
        } = &failure;
        let corrupt = error.code == Code::Corrupt;
        if corrupt && run.corrupted.contains(node) && *initialized {
            // Only one node is ever corrupted, and the others have all it needs. The exception is a
            // log whose salt is corrupt in all three places, which cannot be read at all.
            let unsalted = error
                .message
                .contains("and the copy of the salt are corrupt");
            if !unsalted {
                let text = format!("node {node} was not repaired: {error}");
                run.violations.push(text);
            }
            run.wipe(*node, NEW_DISK_AFTER);
            continue;
        }
        // Joining depends on other nodes, which may have faults of their own.
        let joining = !initialized && !corrupt;
        if joining {
            run.operator.unblock_join(error);
        }
        let has_disk_fault =
            run.faulty_disks.contains(node) && (!corrupt || run.recorder.had_corruption());
        if !joining && !has_disk_fault && !is_leaving(run, *node) {
            let text = format!("node {node} fails to start: {:?} {error}", error.code);
            run.violations.push(text);
        }
    }
}

/// Returns whether the operator was asked to remove the node, and so may have done it.
fn is_leaving(run: &Run, node: usize) -> bool {
    run.leaving.contains_key(&node)
}
