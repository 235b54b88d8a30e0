//! Pure: plans the repair of the shard tree, after shards have forgotten their halves of splits,
//! merges and renames. Mount points stay the authority on where a shard is.
//!
//! In the end every shard has exactly one mount point, is reachable from the shard of `/`, and has
//! the link that its mount point says. No shard is removed for that unless its parent has removed
//! it, and one without a mount point goes to `/lost+found`.

use dfs_core::types::GroupId;
use dfs_shard::schema::steps::RecoveryStep;
use dfs_shard::txn::survey::{MountSurvey, ShardSurvey};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

type Shards<'s> = BTreeMap<GroupId, &'s ShardSurvey>;
/// The parents of each shard, with the mount point in each.
type Parents<'s> = BTreeMap<GroupId, Vec<(GroupId, &'s MountSurvey)>>;
type Repairs = Vec<(GroupId, RecoveryStep)>;

/// Returns the next repairs, each with its shard. Further ones may follow from them. `shards` are
/// all that exist.
pub(super) fn repairs(shards: &Shards<'_>) -> Repairs {
    let mut parents = Parents::new();
    for (parent, shard) in shards {
        for mount in &shard.mounts {
            let known = parents.entry(mount.shard).or_default();
            known.push((*parent, mount));
        }
    }
    let (mut repairs, reached) = repair_links(shards, &parents);
    if repairs.is_empty() {
        repairs = drop_extra_mounts(shards, &parents, &reached);
    }
    if repairs.is_empty() {
        repairs = adopt_unreachable(shards, &parents, &reached);
    }
    repairs
}

fn is_mounted(shards: &Shards<'_>, group: GroupId) -> bool {
    group == GroupId::FIRST || shards[&group].link.is_some()
}

/// Walks down from `/` as far as parents and children agree. Returns the repairs where they do not,
/// and the shards reached.
fn repair_links(shards: &Shards<'_>, parents: &Parents<'_>) -> (Repairs, BTreeSet<GroupId>) {
    let (mut repairs, mut reached) = (Vec::new(), BTreeSet::new());
    let mut pending = vec![GroupId::FIRST];
    while let Some(parent) = pending.pop() {
        let Some(shard) = shards.get(&parent).filter(|_| reached.insert(parent)) else {
            continue;
        };
        for mount in &shard.mounts {
            let unmount = (parent, RecoveryStep::Unmount(mount.shard));
            let Some(child) = shards.get(&mount.shard) else {
                // The child is destroyed, and the parent has forgotten why.
                repairs.extend(mount.id.map(|_| unmount));
                continue;
            };
            if parents[&mount.shard].len() > 1 {
                continue;
            }
            let to = mount.link.clone().filter(|_| is_mounted(shards, parent));
            let is_in_trash = mount.link.is_none() && mount.id.is_some();
            if child.link == to {
                pending.push(mount.shard);
            } else if is_in_trash && is_mounted(shards, parent) {
                // The parent may have forgotten an undelete, and would purge a shard that is in use.
                repairs.push(unmount);
            } else {
                let from = child.link.clone();
                repairs.push((mount.shard, RecoveryStep::Relink { from, to }));
            }
        }
    }
    (repairs, reached)
}

/// Leaves each shard one mount point: one that has a path if possible, and then the one it knows.
fn drop_extra_mounts(
    shards: &Shards<'_>,
    parents: &Parents<'_>,
    reached: &BTreeSet<GroupId>,
) -> Repairs {
    let mut repairs = Vec::new();
    for (group, child) in shards {
        let mut mounts = parents.get(group).cloned().unwrap_or_default();
        mounts.sort_by_key(|(parent, mount)| {
            let is_usable = is_mounted(shards, *parent) && mount.link.is_some();
            let is_known = child.link.as_ref().is_some_and(|it| it.parent == *parent);
            let has_path = is_usable && reached.contains(parent);
            Reverse((has_path, is_usable, is_known, mount.id.is_some()))
        });
        let extra = mounts.into_iter().skip(1);
        repairs.extend(extra.map(|(parent, _)| (parent, RecoveryStep::Unmount(*group))));
    }
    repairs
}

fn adopt_unreachable(
    shards: &Shards<'_>,
    parents: &Parents<'_>,
    reached: &BTreeSet<GroupId>,
) -> Repairs {
    let mut unreachable = shards.iter().filter(|(group, _)| !reached.contains(*group));
    let mut repairs = Vec::new();
    for (shard, it) in unreachable.clone() {
        if !parents.contains_key(shard) {
            let (shard, root, id) = (*shard, it.root, it.id);
            repairs.push((GroupId::FIRST, RecoveryStep::Adopt { shard, root, id }));
        }
    }
    // All that are left have a parent, so they are mounted in each other.
    if let Some((shard, _)) = unreachable.next().filter(|_| repairs.is_empty()) {
        repairs.push((parents[shard][0].0, RecoveryStep::Unmount(*shard)));
    }
    repairs
}
