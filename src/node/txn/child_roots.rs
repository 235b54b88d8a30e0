//! Checks the permissions that depend on the root directories of child shards.
//!
//! A shard stores neither the owner nor the mode of its mount points, so its operations pass them.
//! The shards that a request renames or removes are frozen anyway, and are then asked.

use crate::replica::handle::Group;
use crate::txn::coordinator::Coordinator;
use crate::txn::finish::{PreparedTxns, join_bounded};
use crate::txn::plan::{Denials, Obstacle};
use dfs_core::error::{Reason, Result};
use dfs_core::types::{DfsPath, ReadLevel};
use dfs_proto::{Op, Rejection};
use dfs_shard::read;
use dfs_shard::schema::command::Request;
use dfs_shard::schema::cross_shard::Remount;
use dfs_shard::txn::query::Query;
use std::sync::Arc;

impl Coordinator {
    /// Freezes the shards that a request remounts, and fails with the operations that one of them
    /// denies. `known` are those denied before.
    pub(super) async fn freeze_and_check(
        self: &Arc<Self>,
        shard: &Group,
        request: &Request,
        (remounts, known): (Vec<Remount>, &Denials),
        prepared: &mut PreparedTxns,
    ) -> Result<(), Obstacle> {
        let emptied = remounts.iter().filter(|it| it.require_empty);
        let mut asked: Vec<Remount> = emptied.cloned().collect();
        let frozen = self.freeze_trees(shard, request.user.uid, remounts, prepared);
        let frozen = frozen.await;
        match &frozen {
            Ok(()) => {
                asked = Vec::from_iter(prepared.waiting.iter().filter_map(|it| it.moved.clone()))
            }
            // As in Linux, a denial comes before the news that a directory is not empty.
            Err(Obstacle::NotEmpty(found)) => asked.retain(|it| found.contains_key(&it.shard)),
            Err(_) => return frozen,
        }
        self.check_child_roots(shard, request, known, asked).await?;
        frozen
    }

    async fn check_child_roots(
        &self,
        shard: &Group,
        request: &Request,
        known: &Denials,
        mut unlinked: Vec<Remount>,
    ) -> Result<(), Obstacle> {
        unlinked.retain(Remount::unlinks_root);
        if unlinked.is_empty() || !is_restricted(shard, request).await? {
            return Ok(());
        }
        let ops = &request.mutation.ops;
        let purges = (ops.iter()).any(|op| matches!(op, Op::Remove { purge: true, .. }));
        let queries = unlinked.into_iter().map(|remount| async move {
            let (child, root) = (remount.shard, remount.from.as_ref().map(|it| it.prefix()));
            let query = Query::MayRemount {
                user: request.user.clone(),
                is_purge: purges && remount.to.is_none(),
                remount: Box::new(remount),
            };
            (root, self.send_query(child, query).await)
        });
        let mut found = Denials::new();
        for (root, response) in join_bounded(queries.collect()).await {
            let Err(Rejection { reason, .. }) = response? else {
                continue;
            };
            let root = DfsPath::parse(&root.unwrap_or_default())?;
            let denial = cause(ops, known, &root, reason).ok_or_else(|| reason.at(&root))?;
            found.extend([denial]);
        }
        match found.is_empty() {
            true => Ok(()),
            false => Err(Obstacle::Denied(found)),
        }
    }
}

/// Returns whether permissions restrict a request. Only then do all nodes know the queries about
/// them.
pub(super) async fn is_restricted(shard: &Group, request: &Request) -> Result<bool> {
    if request.user.admin {
        return Ok(false);
    }
    let header = shard.read(ReadLevel::Stale, |view| read::header(view));
    Ok(header.await?.checks_access())
}

/// Returns the first operation that renames, replaces or removes the shard at `root` and is not yet
/// denied, with its rejection.
fn cause(
    ops: &[Op],
    known: &Denials,
    root: &DfsPath,
    reason: Reason,
) -> Option<(usize, Rejection)> {
    let mut open = (ops.iter().enumerate()).filter(|(index, _)| !known.contains_key(index));
    open.find_map(|(index, op)| {
        let at_target = match op {
            Op::Remove { path, .. } | Op::Rename { from: path, .. }
                if root.is_at_or_below(path) =>
            {
                false
            }
            Op::Rename { to, .. } if root.is_at_or_below(to) => true,
            _ => return None,
        };
        Some((index, Rejection { reason, at_target }))
    })
}
