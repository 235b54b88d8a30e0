//! Asks the shards that a request removes how long their trash must be kept. They are destroyed when
//! their junctions are purged, so those must stay as long.

use crate::replica::group::Group;
use crate::txn::coordinator::Coordinator;
use crate::txn::finish::{PreparedTxns, join_bounded};
use crate::txn::plan::Obstacle;
use crate::txn::step::must_retry;
use dfs_core::types::{DfsPath, GroupId, Policy};
use dfs_proto::{Op, PathRole};
use dfs_shard::schema::command::Request;
use dfs_shard::schema::cross_shard::ChildTrash;
use dfs_shard::schema::records::ParentLink;
use dfs_shard::txn::call;
use std::collections::BTreeMap;

impl Coordinator {
    /// Annotates a request with the trash of the shards that are frozen for their removal.
    ///
    /// Only the coordinator sees the annotation. If a participant would purge a shard too early, that
    /// shard must be merged first.
    pub(super) async fn note_child_trash(
        &self,
        shard: &Group,
        request: &mut Request,
        prepared: &PreparedTxns,
    ) -> Result<(), Obstacle> {
        let removed = removed_shards(prepared);
        if removed.is_empty() {
            return Ok(());
        }
        let mut queries = Vec::new();
        for child in removed.keys() {
            queries.push(self.send_query(*child, call::TrashLeft));
        }
        let responses = join_bounded(queries).await;
        let mut trash = ChildTrash::default();
        for ((child, link), response) in removed.iter().zip(responses) {
            let left_ms = response?.map_err(must_retry)?;
            let mut top = *child;
            while removed.contains_key(&removed[&top].parent) {
                top = removed[&top].parent;
            }
            if removed[&top].parent == shard.id {
                let longest = trash.0.entry(top).or_default();
                *longest = left_ms.max(*longest);
                continue;
            }
            let root = DfsPath::parse(&link.prefix())?;
            if is_cut_short(&request.mutation.ops, &root, link, left_ms) {
                return Err(Obstacle::Boundary(root));
            }
        }
        request.mutation.extensions.set_or_remove(&trash);
        Ok(())
    }
}

/// Returns the shards that are frozen for their removal, with their links.
fn removed_shards(prepared: &PreparedTxns) -> BTreeMap<GroupId, &ParentLink> {
    let moved = prepared.waiting.iter().filter_map(|it| it.moved.as_ref());
    let removed = moved.filter(|it| it.to.is_none());
    removed
        .filter_map(|it| Some((it.shard, it.from.as_ref()?)))
        .collect()
}

/// Returns whether an operation puts the shard at `root` in a trash for less than `left_ms`.
fn is_cut_short(ops: &[Op], root: &DfsPath, link: &ParentLink, left_ms: u64) -> bool {
    ops.iter()
        .flat_map(|op| op.facts().roles())
        .filter(|(_, role)| matches!(role, PathRole::Removed | PathRole::Replaced))
        .filter(|(path, _)| root.is_at_or_below(path))
        .any(|(path, _)| {
            let above = link.dirs.iter().take(path.depth());
            let policy = above.fold(Policy::default(), |up, step| {
                step.within.settings.policy.or(&up)
            });
            policy.settings().trash_ms < left_ms
        })
}
