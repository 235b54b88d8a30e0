//! Invariant: a replica id belongs to one node forever, because votes and acknowledgements are
//! recorded under it.

use crate::run::Run;
use dfs_node::testing::ReplicaState;

pub fn check(run: &mut Run, statuses: &[ReplicaState]) {
    for ReplicaState { node, status, .. } in statuses {
        let group = status.group;
        let replica = status.replica;
        let owner = *run.owners.entry((group, replica)).or_insert(*node);
        if owner != *node {
            let text = format!(
                "replica {replica} of group {group} moved from node {owner} to node {node}"
            );
            run.violations.push(text);
            // Report it only once.
            run.owners.insert((group, replica), *node);
        }
    }
}
