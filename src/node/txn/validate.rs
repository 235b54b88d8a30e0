//! Checks the depth of the tree after the renames of a request. Both the coordinator and the
//! participants do so before they propose it.

use crate::replica::handle::Group;
use crate::txn::coordinator::Coordinator;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ReadLevel, Uid};
use dfs_proto::Op;
use dfs_shard::txn::depth::{ScanMode, depth_after, goes_deeper};
use dfs_store::meta::ReadView;

/// A tree that is at most this deep after a rename needs no full depth check. Almost all trees are.
const SHALLOW_DEPTH: usize = 32;

impl Coordinator {
    /// Rejects renames that would put part of a tree beyond the longest valid path.
    ///
    /// Concurrent requests do not see each other here, and each can deepen the tree. At most
    /// `PROPOSALS_QUEUED_MAX` requests wait for the shard, and each can add [`SHALLOW_DEPTH`]
    /// levels. Together that is a quarter of the limit for a walk up to the root. A tree that is
    /// deeper, or too large for the quick check, gets a full check after all earlier proposals are
    /// applied. Only a few of those run at a time.
    ///
    /// # Errors
    /// `usage` if the tree would be too deep or its depth cannot be determined; `busy` while
    /// another shard decides a transaction on one of the names.
    pub(super) async fn ensure_depth_within_limit(
        &self,
        shard: &Group,
        ops: &[Op],
        user: Uid,
    ) -> Result<()> {
        if !goes_deeper(ops) {
            return Ok(());
        }
        let owned_ops = ops.to_vec();
        let quick_check = move |view: &ReadView| depth_after(view, &owned_ops, ScanMode::Quick);
        match shard.read(ReadLevel::Stale, quick_check).await {
            Ok(Some(depth)) if depth <= SHALLOW_DEPTH => return Ok(()),
            Err(error) if error.code != Code::Usage => return Err(error),
            // An earlier request that is not applied here yet may have removed the deep part.
            _ => {}
        }
        // Acquire before the barrier, so that a waiter sees the effects of the checks before it.
        let permit = self.depth_checks.acquire(user).await;
        let done = shard.proposer.barrier().await;
        // No part of the request was proposed.
        done.map_err(|error| Error {
            may_have_happened: false,
            ..error
        })?;
        let (machine, owned_ops) = (shard.machine.clone(), ops.to_vec());
        let full_check = move || {
            // Hold the permits inside the closure, which keeps running if the caller is cancelled.
            let _permit = permit;
            depth_after(&machine.view()?, &owned_ops, ScanMode::Full)
        };
        let depth = self.env.run_blocking(full_check).await;
        depth
            .map(drop)
            .map_err(|error| shard.handle_read_error(error))
    }
}
