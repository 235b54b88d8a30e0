//! Sets the policy of a directory, or copies it from another tree as far as this cluster allows.

use crate::api::options::OpIds;
use crate::api::report::ChangeReport;
use crate::client::Fs;
use crate::rpc::change::ChangeRequest;
use dfs_core::error::{Code, Result};
use dfs_core::types::{Ceilings, DfsPath, Policy};
use dfs_proto::{AdminStep, Op};

impl Fs<'_> {
    /// Sets those fields of a directory's policy that are `Some` in `set`. With `reset`, the others
    /// inherit again; otherwise they stay.
    ///
    /// # Errors
    /// `denied` if the redundancy changes and the user is no administrator. `conflict` if it needs
    /// more nodes than the cluster has, or survives fewer failures. Otherwise as
    /// [`change`](Fs::change).
    pub async fn set_policy(
        self,
        path: &DfsPath,
        set: Policy,
        reset: bool,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        self.send_policy(policy_request(path, set, reset).under(ids, ""))
            .await
    }

    /// Sets ceilings of a directory. With `reset`, its other ceilings are removed; otherwise they stay.
    ///
    /// # Errors
    /// `denied` unless the user is an administrator. Otherwise as [`change`](Fs::change).
    pub async fn set_ceilings(
        self,
        path: &DfsPath,
        set: Ceilings,
        reset: bool,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        let path = path.clone();
        let step = Box::new(AdminStep::SetCeilings { set, reset });
        self.change(Op::Administer { path, step }, ids).await
    }

    /// Like [`set_policy`](Fs::set_policy), but the redundancy may survive fewer failures than the
    /// cluster.
    pub async fn set_policy_allowing_lower_tolerance(
        self,
        path: &DfsPath,
        set: Policy,
        reset: bool,
        ids: &OpIds,
    ) -> Result<ChangeReport> {
        let mut change = policy_request(path, set, reset).under(ids, "");
        change.allows_lower_tolerance = true;
        self.send_policy(change).await
    }

    /// Replaces the `present` policy of a directory with `wanted`. If the cluster rejects that, keeps
    /// the present redundancy, and then also the present compression. Returns whether all was set.
    pub(crate) async fn copy_policy(
        self,
        path: &DfsPath,
        wanted: Policy,
        present: Policy,
    ) -> Result<bool> {
        let mut policy = wanted;
        while policy != present {
            let mut change = policy_request(path, policy, true);
            change.allows_lower_tolerance = policy.redundancy == present.redundancy;
            let Err(error) = self.send_policy(change).await else {
                break;
            };
            let is_rejected = matches!(error.code, Code::Conflict | Code::Denied);
            if is_rejected && policy.redundancy != present.redundancy {
                policy.redundancy = present.redundancy;
            } else if is_rejected && policy.compression != present.compression {
                policy.compression = present.compression;
            } else {
                return Err(error);
            }
            tracing::info!(%error, "leaving out a field of a policy");
        }
        Ok(policy == wanted)
    }

    async fn send_policy(self, change: ChangeRequest) -> Result<ChangeReport> {
        let mut results = self.send_and_report(change).await?;
        results.pop().expect("there is one result per operation")
    }
}

fn policy_request(path: &DfsPath, set: Policy, reset: bool) -> ChangeRequest {
    let path = path.clone();
    let set = Box::new(set);
    ChangeRequest::new(vec![Op::SetPolicy { path, set, reset }])
}
