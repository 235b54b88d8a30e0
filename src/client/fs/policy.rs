//! Sets the policy of a directory, or copies it from another tree as far as this cluster allows.

use crate::api::options::OpIds;
use crate::api::report::ChangeReport;
use crate::client::Fs;
use crate::rpc::call::Destination;
use crate::rpc::change::ChangeRequest;
use dfs_core::error::{Code, Reason, Result};
use dfs_core::types::{Ceilings, DfsPath, Kind, Policy, ReadLevel, Redundancy};
use dfs_proto::call::{admin, client as call};
use dfs_proto::{AdminStep, ColdDir, Op};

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

    /// Checks for a dry run that `path` is a directory, and that the user may give it this redundancy.
    /// The other fields of a policy, and the right to change them, are checked only by the change.
    ///
    /// # Errors
    /// As [`set_policy`](Fs::set_policy).
    pub async fn check_policy(
        self,
        path: &DfsPath,
        redundancy: Option<Redundancy>,
        allows_lower_tolerance: bool,
    ) -> Result<()> {
        let kind = self.stat(path, ReadLevel::Linearizable).await?.kind();
        if kind != Kind::Dir {
            return Err(Reason::NotDir { kind }.at(path));
        }
        let Some(redundancy) = redundancy else {
            return Ok(());
        };
        // Other users may repeat the redundancy that a directory has.
        if !self.rpc.with_hello(|hello| hello.admin) {
            let policies = self.policies(path, ReadLevel::Linearizable).await?;
            let own = policies.last().filter(|(dir, _)| dir == path);
            if own.is_some_and(|(_, own)| own.redundancy == Some(redundancy)) {
                return Ok(());
            }
        }
        let request = admin::CheckRedundancy {
            redundancy,
            allows_lower_tolerance,
        };
        let checked = self.rpc.call(Destination::Any, request).await;
        checked.map_err(|error| error.at(path))
    }

    /// Returns the state of the conversion of cold files that a directory's own policy asks for, if any.
    ///
    /// # Errors
    /// `denied` unless the user is an administrator. Otherwise as [`stat`](Fs::stat).
    pub async fn conversion(self, dir: &DfsPath) -> Result<Option<ColdDir>> {
        let request = call::Conversion(dir.clone());
        let found = self.rpc.call(Destination::Path(dir.into()), request).await;
        Ok(found.map_err(|error| error.at(dir))?.map(|dir| *dir))
    }

    /// Like [`conversion`](Fs::conversion), for the directory that sets the redundancy at `path`, given
    /// the [`policies`](Fs::policies) there. `None` too in a snapshot, and if the user may not see it.
    pub async fn conversion_at(
        self,
        path: &DfsPath,
        policies: &[(DfsPath, Policy)],
    ) -> Result<Option<ColdDir>> {
        // A request that is denied would be audited.
        let may_ask = !path.is_snapshot_path() && self.rpc.with_hello(|hello| hello.admin);
        match policies.iter().rfind(|(_, own)| own.redundancy.is_some()) {
            Some((dir, own)) if may_ask && own.cold().is_some() => {
                match self.conversion(dir).await {
                    Err(error) if error.code == Code::Denied => Ok(None),
                    found => found,
                }
            }
            _ => Ok(None),
        }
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
