//! Pure: tells the operator what a recovery may cost besides the newest changes of each group.

use crate::recovery::survey::Survey;
use dfs_core::limits::COPIES;
use dfs_core::types::{ChunkHash, GroupId, NodeId};
use dfs_proto::RecoveredGroup;
use dfs_ring::Ring;
use std::collections::BTreeSet;

/// Number of hashes from which the share of lost chunks is estimated.
const SAMPLED_HASHES: u32 = 10_000;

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
pub(super) fn of_chunks(ring: &Ring, lost: &BTreeSet<NodeId>) -> Option<String> {
    let is_lost = |nth: &u32| {
        let owners = ring.owners(&ChunkHash::of(&nth.to_le_bytes()), COPIES);
        owners.iter().all(|node| lost.contains(node))
    };
    let count = (0..SAMPLED_HASHES).filter(is_lost).count();
    let percent = (100 * count).div_ceil(SAMPLED_HASHES as usize);
    (!lost.is_empty()).then(|| {
        format!(
            "about {percent} % of the chunks belong only on lost nodes, and others may not have \
             reached a survivor yet; afterwards `dfs fsck` names the files that lack one"
        )
    })
}
