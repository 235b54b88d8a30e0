//! Pure: tells the operator what a recovery may cost besides the newest changes of each group.

use crate::cluster::topology::exposure::Exposure;
use crate::cluster::view::ClusterState;
use crate::recovery::survey::Survey;
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::RecoveredGroup;
use std::collections::BTreeSet;

/// Returns the warnings about recovering these groups.
pub(super) fn of_groups(survey: &Survey, groups: &[RecoveredGroup]) -> Vec<String> {
    let corrupt = groups.iter().flat_map(|it| of_corruption(survey, it.group));
    let mut warnings: Vec<String> = corrupt.collect();
    if let Some(root) = groups.iter().find(|it| it.group == GroupId::ROOT) {
        warnings.push(
            "recent revocations of users and nodes may be undone, so check `dfs user ls` and \
             `dfs node ls`; all join tokens become invalid"
                .to_owned(),
        );
        if root.survivor.is_none() {
            warnings.push(
                "no node or user can join afterwards unless the survivors have the file `ca.seal`, \
                 which only members of the root group keep; copy it into their data directories \
                 from a backup or from the disk of a lost node"
                    .to_owned(),
            );
        }
    }
    let shards = survey.surviving_shards().len() + survey.missing_shards().len();
    if shards > 1 && groups.iter().any(|it| it.group != GroupId::ROOT) {
        warnings.push(
            "recent changes across shards may be incomplete: an atomic batch may be partly \
             applied, and a moved entry may exist twice or be in `lost+found`"
                .to_owned(),
        );
    }
    warnings
}

/// Names the corrupt replicas of a group that matter: the chosen one, and those with a newer log.
fn of_corruption(survey: &Survey, group: GroupId) -> Vec<String> {
    let Some((chosen, best)) = survey.best(group) else {
        return Vec::new();
    };
    let mut warnings = Vec::new();
    if best.is_broken || best.contents.is_none() {
        warnings.push(format!(
            "group {group} has no intact replica: that on node {chosen} has corrupt records"
        ));
    }
    for (node, it) in survey.replicas(group) {
        if it.last > best.last && (it.is_broken || it.contents.is_none()) {
            warnings.push(format!(
                "node {node} has a newer log of group {group}, up to entry {}, which is not used \
                 because its records are corrupt",
                it.last.index
            ));
        }
    }
    warnings
}

/// Returns the warning about the chunks of the lost nodes, if any node is lost.
pub(super) fn of_chunks(view: &ClusterState, lost: &BTreeSet<NodeId>) -> Option<String> {
    if lost.is_empty() {
        return None;
    }
    let mut losses = Vec::new();
    let in_use = view.redundancies();
    for &redundancy in &in_use {
        let exposure = Exposure::sample(view.rings.newest(), redundancy, &|chunk| {
            let owners = view.owners(chunk).into_iter();
            owners.filter(|(node, _)| !lost.contains(node)).count()
        });
        let percent = (100.0 * exposure.unreadable).ceil().min(100.0);
        let fate = if redundancy.is_erasure_coded() {
            format!("have fewer than {} surviving owners", redundancy.needed())
        } else {
            "belong only on lost nodes".to_owned()
        };
        let chunks = match in_use.len() {
            1 => "chunks".to_owned(),
            _ => format!("chunks with redundancy {redundancy}"),
        };
        losses.push((percent, format!("about {percent} % of the {chunks} {fate}")));
    }
    // The worst comes first, or a reader may take a harmless figure for the total.
    losses.sort_by(|one, other| other.0.total_cmp(&one.0));
    let losses: Vec<String> = losses.into_iter().map(|(_, text)| text).collect();
    Some(format!(
        "{}, and others may not have reached a survivor yet; afterwards `dfs fsck` names the files \
         that lack one",
        losses.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::domains::test_nodes;
    use crate::cluster::view::test_state_with;

    #[test]
    fn one_survivor_of_three_has_all_replicated_chunks_and_no_coded_one() {
        let view = test_state_with(test_nodes("a b c"), &[], &["2+1"]);
        let warning = of_chunks(&view, &[NodeId(1), NodeId(2)].into()).unwrap();
        assert!(warning.contains("about 0 % of the chunks with redundancy 3x belong only on lost"));
        assert!(
            warning.starts_with("about 100 % of the chunks with redundancy 2+1 have fewer than 2")
        );
    }
}
