//! Checks the operations that set a redundancy or a compression. Every interface reaches the log
//! through `Meta::mutate`, which calls this.

use crate::caller::Caller;
use crate::meta::component::Meta;
use dfs_core::error::{Invalid, Reason, Result};
use dfs_core::types::KeyAction;
use dfs_proto::{AllowLowerTolerance, Mutation, Op};
use std::collections::BTreeSet;

/// Returns whether an operation needs [`Meta::admit_storage_changes`].
pub(crate) fn changes_storage(op: &Op) -> bool {
    matches!(op, Op::SetPolicy { set, .. } if set.sets_storage()) || clears_root_redundancy(op)
}

fn clears_root_redundancy(op: &Op) -> bool {
    matches!(op, Op::SetPolicy { path, set, reset: true } if path.depth() == 0 && set.redundancy.is_none())
}

impl Meta {
    /// Checks that the cluster can store what the request's policies ask for, and registers that with
    /// the root group. A reset of `/` gets the redundancy that `max_failures` calls for, so that
    /// neither it nor a rollback or a mirror takes the cluster back to three replicas.
    ///
    /// # Errors
    /// `usage` for an invalid policy. `conflict` if a redundancy needs more nodes or survives fewer
    /// failures than the cluster.
    pub(crate) async fn admit_storage_changes(
        &self,
        caller: &Caller,
        mutation: &mut Mutation,
    ) -> Result<()> {
        let raised = || self.cluster.view().raised_redundancy();
        for op in mutation
            .ops
            .iter_mut()
            .filter(|op| clears_root_redundancy(op))
        {
            if let Op::SetPolicy { set, .. } = op
                && raised().is_some()
            {
                // The setting may just have been lowered.
                self.cluster.catch_up_with_root().await?;
                set.redundancy = raised();
            }
        }
        let mut redundancies = BTreeSet::new();
        let mut sets_compression = false;
        for op in &mutation.ops {
            if let Op::SetPolicy { path, set, .. } = op {
                if !set.is_valid() {
                    return Err(Reason::Invalid(Invalid::Policy).at(path));
                }
                // The shard lets other users only repeat the redundancy that a directory has.
                let may_set = caller
                    .scope()
                    .is_none_or(|it| it.actions.contains(KeyAction::Settings));
                redundancies.extend(set.redundancy.filter(|_| caller.admin && may_set));
                sets_compression |= set.compression.is_some();
            }
        }
        let allows_lower_tolerance = mutation.extensions.contains::<AllowLowerTolerance>();
        for redundancy in redundancies {
            self.cluster
                .register_redundancy(redundancy, allows_lower_tolerance)
                .await?;
        }
        if sets_compression {
            self.cluster.enable_compression().await?;
        }
        Ok(())
    }
}
