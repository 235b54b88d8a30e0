//! Delays the return of a delegation until an expanded lock in it has been shrunk.

use super::holder::Holder;
use super::leases::Delegation;
use dfs_core::types::DfsPath;
use dfs_proto::delegation::DelegationMode;
use std::sync::Arc;

/// Keeps a delegation from being returned. It can still expire.
pub(crate) struct DelegationGuard {
    holder: Holder,
    delegation: Arc<Delegation>,
}

impl DelegationGuard {
    pub(super) fn new(holder: &Holder, path: &DfsPath) -> Option<DelegationGuard> {
        let delegation = holder.locked(|state, now| {
            let delegation = state.leases.use_for([path], DelegationMode::Read, now)?;
            state.leases.get(&delegation)?.guards += 1;
            Some(delegation)
        })?;
        let holder = holder.clone();
        Some(DelegationGuard { holder, delegation })
    }

    /// Returns whether the delegation is live and covers `path`, and counts that as a use.
    pub(crate) fn try_use(&self, path: &DfsPath) -> bool {
        self.delegation.covers(path)
            && self.holder.locked(|state, now| {
                let lease = state.leases.get(&self.delegation);
                let live = lease.filter(|lease| lease.is_live(now));
                live.map(|lease| lease.used_at = now).is_some()
            })
    }

    /// Completes once the delegation is recalled or otherwise ending.
    pub(crate) fn ending(&self) -> impl Future<Output = ()> + use<> {
        let holder = self.holder.clone();
        let delegation = self.delegation.clone();
        async move {
            holder
                .wait_until(|state| state.leases.get(&delegation).is_none_or(|it| it.is_ending))
                .await;
        }
    }
}

impl Drop for DelegationGuard {
    fn drop(&mut self) {
        self.holder.update(|state, _| {
            if let Some(lease) = state.leases.get(&self.delegation) {
                lease.guards -= 1;
            }
        });
    }
}
