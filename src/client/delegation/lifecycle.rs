//! Acquires, renews and returns delegations. Each has one task, which ends when it is idle.

use super::demand::REQUESTS_MIN;
use super::holder::Holder;
use super::leases::{Delegation, TTL};
use crate::conn::retry::READ_ATTEMPT_TIMEOUT;
use crate::rpc::call::Destination;
use crate::state::lease_time::RENEWAL_DIVISOR;
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, LeaseId};
use dfs_proto::call::{ClientCall, client as call};
use dfs_proto::delegation::{
    Declined, DelegationMode, DelegationRequest, DelegationResponse, DelegationToken,
    RECALL_POLL_MS,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// A delegation that was not used for this long is returned, so an idle client delays no other.
const IDLE_AFTER: Duration = Duration::from_secs(2);
/// How long a read waits for the grant that would revalidate its tree.
const REVALIDATION_WAIT_MAX: Duration = Duration::from_secs(1);
/// The least time between two warnings that write-behind has no effect.
const DECLINE_LOG_INTERVAL: Duration = Duration::from_secs(600);

impl Holder {
    /// Counts a request in `dir` that a delegation of this mode would have saved, and asks for one in
    /// the background if that is due.
    pub(super) fn count_request(&self, dir: &DfsPath, mode: DelegationMode) {
        if !dir.is_at_or_below(&self.options.root) || dir.is_snapshot_path() {
            return;
        }
        let wanted = self.locked(|state, now| {
            let held = state.leases.live_paths(now).filter(|it| it.1 == mode);
            let wanted =
                state
                    .demands
                    .entry(mode)
                    .or_default()
                    .count(dir, held.map(|it| it.0), now)?;
            // Only a grant of the same directory revalidates its tree.
            let mut former = state.leases.former.iter().map(|former| &former.path);
            let former =
                former.find(|path| mode == DelegationMode::Read && wanted.is_at_or_below(path));
            Some(former.cloned().unwrap_or(wanted))
        });
        if let Some(path) = wanted {
            self.start(path, mode);
        }
    }

    /// Takes a much-used former delegation above `path` again, if there is one.
    pub(super) async fn revalidate(&self, path: &DfsPath) {
        let former = self.locked(|state, _| {
            let former = state.leases.former.iter();
            let former =
                former.filter(|it| it.uses >= REQUESTS_MIN && path.is_at_or_below(&it.path));
            former.map(|it| it.path.clone()).min()
        });
        if let Some(dir) = former {
            self.start(dir.clone(), DelegationMode::Read);
            let request = (dir, DelegationMode::Read);
            let answered = self.wait_until(|state| !state.leases.requested.contains(&request));
            if timeout(REVALIDATION_WAIT_MAX, answered).await.is_err() {
                // The shard is slow or down, so later reads do not wait.
                self.locked(|state, _| state.leases.former.iter_mut().for_each(|it| it.uses = 0));
            }
        }
    }

    fn start(&self, path: DfsPath, mode: DelegationMode) {
        if self.locked(|state, _| !state.is_closed && state.leases.request(&path, mode)) {
            let holder = self.clone();
            let task = async move {
                if let Some(delegation) = holder.acquire(path, mode).await {
                    holder.hold(&delegation).await;
                }
            };
            self.rpc.env().spawn.spawn("delegation", Box::pin(task));
        }
    }

    async fn acquire(&self, path: DfsPath, mode: DelegationMode) -> Option<Arc<Delegation>> {
        let (holder, requested_at) = self.locked(|state, now| (state.holder, now));
        let id = LeaseId(self.rpc.env().rng.bytes16());
        let request = DelegationRequest::Acquire {
            path: path.clone(),
            id,
            holder,
            mode,
        };
        let response = self
            .rpc
            .call(Destination::Path((&path).into()), call::Delegation(request))
            .await;
        self.update(|state, now| {
            state
                .leases
                .requested
                .retain(|it| it.0 != path || it.1 != mode);
            let scope = match response {
                Ok(DelegationResponse::Granted(grant)) => {
                    tracing::debug!(%path, ?mode, "acquired a delegation");
                    let delegation = Arc::new(Delegation {
                        grant: *grant,
                        holder,
                        mode,
                        received_at: now,
                    });
                    state.add_delegation(&delegation, requested_at, now);
                    return Some(delegation);
                }
                Ok(DelegationResponse::Declined(scope)) => Some(scope),
                // That says nothing about its ancestors.
                Err(error) if error.code == Code::NotFound => None,
                _ => Some(Declined::Directory),
            };
            tracing::debug!(%path, ?mode, "got no delegation");
            let is_unbatched = mode == DelegationMode::Write && scope == Some(Declined::Subtree);
            if is_unbatched && now >= state.leases.silent_until {
                state.leases.silent_until = now + DECLINE_LOG_INTERVAL;
                tracing::warn!(
                    %path,
                    "write-behind got no delegation, so changes are committed one by one; the usual \
                     causes are other clients in this tree, versioning, a nearly full quota, the \
                     setting `delegations`, and a mount of this user that has died in the last ten minutes"
                );
            }
            if mode == DelegationMode::Read {
                state.leases.former.retain(|former| former.path != path);
            }
            state
                .demands
                .entry(mode)
                .or_default()
                .decline(path, scope?, now);
            None
        })
    }

    /// Keeps a delegation until it is recalled or no longer needed, and returns it.
    async fn hold(&self, delegation: &Arc<Delegation>) {
        let used = async {
            tokio::select! {
                biased;
                () = self.wait_until(|state| state.leases.get(delegation).is_none_or(|it| it.is_ending)) => {}
                () = self.await_recall(delegation) => self.stop_using(delegation),
            }
            self.drain(|change| Arc::ptr_eq(&change.delegation, delegation))
                .await;
            self.wait_until(|state| state.leases.get(delegation).is_none_or(|it| it.guards == 0))
                .await;
        };
        tokio::select! {
            biased;
            () = used => {}
            () = self.keep_renewed(delegation) => {}
        }
        if let Err(error) = self.send(delegation, DelegationRequest::Return).await {
            tracing::debug!(%error, "cannot return a delegation; it expires by itself");
        }
        self.update(|state, _| {
            state
                .leases
                .held
                .retain(|it| !Arc::ptr_eq(&it.delegation, delegation))
        });
    }

    /// Completes at a recall, or if the holder can no longer learn of one.
    async fn await_recall(&self, delegation: &Delegation) {
        loop {
            match self.send(delegation, DelegationRequest::AwaitRecall).await {
                Ok(DelegationResponse::NotRecalled) => {}
                Ok(_) => return self.locked(|state, _| state.stats.recalls += 1),
                Err(error) => return tracing::debug!(%error, "cannot wait for a recall"),
            }
        }
    }

    /// Never completes: an ending delegation is renewed until its queued changes are committed.
    async fn keep_renewed(&self, delegation: &Arc<Delegation>) {
        let granted = self.locked(|state, _| Some(state.leases.get(delegation)?.renewed_at));
        let mut requested_at = granted.unwrap_or_default();
        loop {
            sleep((requested_at + TTL / RENEWAL_DIVISOR).saturating_sub(self.now())).await;
            requested_at = self.now();
            let response = self.send(delegation, DelegationRequest::Renew).await;
            let Ok(DelegationResponse::Renewed(validator)) = response else {
                self.stop_using(delegation);
                continue;
            };
            self.update(|state, _| {
                if let Some(lease) = state.leases.get(delegation) {
                    lease.renewed_at = requested_at;
                    lease.validator = validator;
                    if lease.used_at + IDLE_AFTER <= requested_at {
                        state.leases.end_idle(delegation);
                    }
                }
            });
        }
    }

    fn stop_using(&self, delegation: &Arc<Delegation>) {
        self.update(|state, _| {
            if let Some(lease) = state.leases.get(delegation) {
                lease.is_ending = true;
            }
        });
    }

    async fn send(
        &self,
        delegation: &Delegation,
        request: fn(DelegationToken) -> DelegationRequest,
    ) -> Result<DelegationResponse> {
        let token = &delegation.grant.token;
        let request = call::Delegation(request(token.clone())).into_request();
        let limit = READ_ATTEMPT_TIMEOUT + Duration::from_millis(RECALL_POLL_MS);
        call::Delegation::response(
            self.rpc
                .read(Destination::Shard(token.shard), request, limit)
                .await?,
        )
    }
}
