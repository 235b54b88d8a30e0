//! Checks the permissions that depend on the root directories of child shards.
//!
//! A shard stores neither the owner nor the mode of its junctions, so its operations pass them.
//! The shards that a request renames or removes are frozen anyway, and are then asked. So are those
//! that an operation on an object removes because they seem to hold no keys.

use crate::replica::group::Group;
use crate::txn::coordinator::Coordinator;
use crate::txn::finish::{PreparedTxns, join_bounded};
use crate::txn::plan::{Denials, Obstacle, first_denial};
use crate::txn::step::must_retry;
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, DirOrigin, GroupId};
use dfs_proto::{ObjectStep, Op, PathRole, Rejection};
use dfs_shard::schema::command::Request;
use dfs_shard::schema::cross_shard::{Blocker, Reattachment};
use dfs_shard::txn::call;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Coordinator {
    /// Freezes the shards that a request reattaches, and fails with the operations that one of
    /// them denies. `known` are those denied before.
    pub(super) async fn freeze_and_check(
        self: &Arc<Self>,
        shard: &Group,
        request: &Request,
        reattachments: Vec<Reattachment>,
        known: &Denials,
        prepared: &mut PreparedTxns,
    ) -> Result<(), Obstacle> {
        let emptied = reattachments.iter().filter(|it| it.require_empty);
        let mut asked: Vec<Reattachment> = emptied.cloned().collect();
        let frozen = self.freeze_trees(shard, request.user.uid, reattachments, prepared);
        let frozen = frozen.await;
        match &frozen {
            Ok(()) => {
                asked = Vec::from_iter(prepared.waiting.iter().filter_map(|it| it.moved.clone()))
            }
            // As in Linux, a denial comes before the news that a directory is not empty.
            Err(Obstacle::NotEmpty(found)) => asked.retain(|it| found.contains_key(&it.shard)),
            Err(_) => return frozen,
        }
        let mut keys = BTreeMap::new();
        if frozen.is_ok() {
            keys = self.count_keys(request, &mut asked).await?;
        }
        let to_hide = match &frozen {
            Err(Obstacle::NotEmpty(found)) => root_to_hide(request, &asked, found),
            _ => None,
        };
        self.check_child_roots(request, known, asked).await?;
        match (frozen, to_hide) {
            _ if !keys.is_empty() => Err(Obstacle::NotEmpty(keys)),
            (Err(Obstacle::NotEmpty(found)), Some(root)) => Err(Obstacle::History(root, found)),
            (frozen, _) => frozen,
        }
    }

    /// Asks the frozen shards that are removed as a bucket or as a hidden directory what they hold.
    /// Returns all shards of each tree that must stay, with its number of entries. Marks those that
    /// were asked as removed only if empty, which needs no permission for their contents.
    /// Drops those whose roots S3 does not show from `frozen`, because they need none at all.
    async fn count_keys(
        &self,
        request: &Request,
        frozen: &mut Vec<Reattachment>,
    ) -> Result<BTreeMap<GroupId, Blocker>> {
        let mut must_stay = BTreeMap::new();
        let mut hidden = BTreeSet::new();
        for op in &request.mutation.ops {
            let Some(top) = op.facts().cleared else {
                continue;
            };
            let is_bucket = matches!(op, Op::Object(op) if op.step == ObjectStep::DeleteBucket);
            let tree = removed_at_or_below(frozen, top)?;
            // The operation is rejected already, and another one removes these shards.
            let not_empty = &request.cross_shard.not_empty;
            if tree.iter().any(|(it, _)| not_empty.contains_key(&it.shard)) {
                continue;
            }
            let queries = tree.iter().map(|(it, is_top)| (it.shard, *is_top));
            let queries = Vec::from_iter(queries)
                .into_iter()
                .map(|(shard, is_top)| async move {
                    (is_top, self.send_query(shard, call::Root).await)
                });
            let mut entries = 0;
            for (is_top, response) in join_bounded(queries.collect()).await {
                let (origin, stats) = response?.map_err(must_retry)?;
                let is_in_use = if is_bucket {
                    !is_top && origin != DirOrigin::Implicit
                } else {
                    !stats.is_replaceable(origin)
                };
                entries += stats.visible_entries().max(is_in_use.into());
            }
            for (reattachment, is_top) in tree {
                if !(is_bucket && is_top) {
                    hidden.insert(reattachment.shard);
                }
                reattachment.require_empty = true;
                if entries > 0 {
                    must_stay.insert(reattachment.shard, Blocker::Entries(entries));
                }
            }
        }
        // Another kind of operation may be the one that removes them.
        if request
            .mutation
            .ops
            .iter()
            .all(|op| op.facts().cleared.is_some() || op.facts().is_on_object)
        {
            frozen.retain(|it| !hidden.contains(&it.shard));
        }
        Ok(must_stay)
    }

    async fn check_child_roots(
        &self,
        request: &Request,
        known: &Denials,
        mut unlinked: Vec<Reattachment>,
    ) -> Result<(), Obstacle> {
        unlinked.retain(Reattachment::loses_path);
        if unlinked.is_empty() {
            return Ok(());
        }
        let ops = &request.mutation.ops;
        let purges = ops.iter().any(|op| op.facts().role == PathRole::Purged);
        let queries = unlinked.into_iter().map(|reattachment| async move {
            let child = reattachment.shard;
            let root = reattachment.from.as_ref().map(|it| it.prefix());
            let query = call::MayReattach {
                user: request.user.clone(),
                is_purge: purges && reattachment.to.is_none(),
                reattachment: Box::new(reattachment),
            };
            (root, self.send_query(child, query).await)
        });
        let mut found = Denials::new();
        for (root, response) in join_bounded(queries.collect()).await {
            let Err(Rejection { reason, .. }) = response? else {
                continue;
            };
            let root = DfsPath::parse(&root.unwrap_or_default())?;
            let (index, denial) = first_denial(ops, known, &root, reason, detaches)?;
            // After `NotOwnerOfTree` the client removes entry by entry, which any other denial must prevent.
            if reason != Reason::NotOwnerOfTree || !found.contains_key(&index) {
                found.insert(index, denial);
            }
        }
        if found.is_empty() {
            Ok(())
        } else {
            Err(Obstacle::Denied(found))
        }
    }
}

/// Returns the root of a shard inside a versioned tree that only delete markers keep from being removed
/// or replaced as an empty directory.
fn root_to_hide(
    request: &Request,
    emptied: &[Reattachment],
    found: &BTreeMap<GroupId, Blocker>,
) -> Option<DfsPath> {
    let is_hidden = |root: &DfsPath| {
        let hides =
            |(path, role)| path == root && matches!(role, PathRole::Removed | PathRole::Replaced);
        let ops = request.mutation.ops.iter().map(Op::facts);
        ops.filter(|facts| !facts.is_on_object)
            .any(|facts| facts.roles().any(hides))
    };
    let with_markers = emptied
        .iter()
        .filter(|it| found.get(&it.shard) == Some(&Blocker::Entries(0)));
    with_markers
        .filter_map(|it| it.from.as_ref())
        .filter(|link| {
            link.dirs
                .iter()
                .any(|it| it.within.settings.policy.versioning.is_some())
        })
        .filter_map(|link| DfsPath::parse(&link.prefix()).ok())
        .find(is_hidden)
}

/// Returns the shards that are removed from `top` or below it, each with whether `top` is its root.
///
/// # Errors
/// If the path of a removed shard is invalid. Skipping that shard could remove its keys.
fn removed_at_or_below<'a>(
    reattachments: &'a mut [Reattachment],
    top: &DfsPath,
) -> Result<Vec<(&'a mut Reattachment, bool)>> {
    let mut tree = Vec::new();
    for reattachment in reattachments {
        let (Some(from), None) = (&reattachment.from, &reattachment.to) else {
            continue;
        };
        let root = DfsPath::parse(&from.prefix())?;
        if root.is_at_or_below(top) {
            tree.push((reattachment, root == *top));
        }
    }
    Ok(tree)
}

/// If an operation renames, replaces or removes the shard at `root`, returns whether that is at its
/// target.
fn detaches(op: &Op, root: &DfsPath) -> Option<bool> {
    let facts = op.facts();
    let position = facts.roles().position(|(path, role)| {
        (role.detaches() || facts.cleared == Some(path)) && root.is_at_or_below(path)
    })?;
    Some(position > 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_shard::schema::records::ParentLink;

    #[test]
    fn a_removed_shard_with_an_invalid_path_is_an_error() {
        let parent = GroupId::FIRST;
        let dirs = Vec::new();
        let mut reattachments = [Reattachment {
            shard: GroupId(2),
            from: Some(ParentLink { parent, dirs }),
            to: None,
            require_empty: false,
        }];
        assert!(removed_at_or_below(&mut reattachments, &DfsPath::root()).is_err());
    }
}
