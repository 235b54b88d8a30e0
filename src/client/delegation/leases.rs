//! Pure: the delegations that a client holds, requests or has held. Times are those of the lease clock.

use super::footprint::are_nested;
use crate::state::lease_time::trusted_until;
use dfs_core::types::{DfsPath, Timestamp};
use dfs_proto::delegation::{
    DELEGATION_TTL_MS, DelegationGrant, DelegationMode, HolderId, TreeValidator,
};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

pub(super) const TTL: Duration = Duration::from_millis(DELEGATION_TTL_MS);
/// Delegations of one client. Each costs a log entry a second and a waiting request.
const HELD_MAX: usize = 16;
/// Former delegations whose trees can be revalidated. Each lookup outside a delegation scans them.
const FORMER_MAX: usize = 64;

/// What never changes about a delegation.
pub(super) struct Delegation {
    pub grant: DelegationGrant,
    pub holder: HolderId,
    pub mode: DelegationMode,
    pub received_at: Duration,
}

/// A delegation from its grant until its return.
pub(super) struct Lease {
    pub delegation: Arc<Delegation>,
    /// When the last successful grant or renewal was requested.
    pub renewed_at: Duration,
    pub validator: TreeValidator,
    /// It is about to be returned, and must not be used.
    pub is_ending: bool,
    pub used_at: Duration,
    pub uses: u64,
    /// Its [`DelegationGuard`](super::DelegationGuard)s.
    pub guards: usize,
    /// Those that are still free.
    pub file_ids: Range<u64>,
}

/// A delegation that was returned because it was idle. Its tree is still cached.
pub(super) struct Former {
    pub path: DfsPath,
    pub validator: TreeValidator,
    pub uses: u64,
}

/// All delegations of a client.
#[derive(Default)]
pub(super) struct Leases {
    pub held: Vec<Lease>,
    /// The requests for a grant that are in flight.
    pub requested: Vec<(DfsPath, DelegationMode)>,
    pub former: VecDeque<Former>,
    /// A declined request is not logged before this time.
    pub silent_until: Duration,
}

impl Delegation {
    pub fn path(&self) -> &DfsPath {
        &self.grant.token.path
    }

    pub fn covers(&self, path: &DfsPath) -> bool {
        path.is_at_or_below(self.path()) && !path.is_snapshot_path()
    }

    /// Returns a lower bound on the leader's clock. The holder's own wall clock may be wrong.
    ///
    /// `replied` is a time from a reply, with its arrival. It is the better bound if the grant was slower.
    pub fn leader_time(&self, replied: (Timestamp, Duration), now: Duration) -> Timestamp {
        let advanced = |(time, at): (Timestamp, Duration)| {
            time.plus_ms(now.saturating_sub(at).as_millis() as u64)
        };
        let by_grant = advanced((self.grant.time, self.received_at));
        if replied.1 < self.received_at {
            return by_grant;
        }
        by_grant.max(advanced(replied))
    }
}

impl Lease {
    /// Returns whether the holder may rely on the delegation now.
    pub fn is_live(&self, now: Duration) -> bool {
        !self.is_ending && now < trusted_until(self.renewed_at, TTL)
    }
}

impl Leases {
    pub fn get(&mut self, delegation: &Arc<Delegation>) -> Option<&mut Lease> {
        self.held
            .iter_mut()
            .find(|lease| Arc::ptr_eq(&lease.delegation, delegation))
    }

    pub fn is_live(&mut self, delegation: &Arc<Delegation>, now: Duration) -> bool {
        self.get(delegation).is_some_and(|lease| lease.is_live(now))
    }

    /// Returns a live delegation of at least this mode that covers all `paths`, and counts the use.
    /// Reads prefer a read delegation, so that a write delegation ends once the writing has.
    pub fn use_for<'a>(
        &mut self,
        paths: impl IntoIterator<Item = &'a DfsPath> + Clone,
        mode: DelegationMode,
        now: Duration,
    ) -> Option<Arc<Delegation>> {
        let fitting = self.held.iter_mut().filter(|lease| {
            let covers = |path| lease.delegation.covers(path);
            lease.delegation.mode >= mode
                && lease.is_live(now)
                && paths.clone().into_iter().all(covers)
        });
        let lease = fitting.min_by_key(|lease| lease.delegation.mode)?;
        lease.used_at = now;
        lease.uses += 1;
        Some(lease.delegation.clone())
    }

    /// Returns the directories of the live delegations.
    pub fn live_paths(&self, now: Duration) -> impl Iterator<Item = (&DfsPath, DelegationMode)> {
        let live = self.held.iter().filter(move |lease| lease.is_live(now));
        live.map(|lease| (lease.delegation.path(), lease.delegation.mode))
    }

    /// Records a request for a grant. Returns false if it should not be sent.
    pub fn request(&mut self, path: &DfsPath, mode: DelegationMode) -> bool {
        let is_allowed = self.held.len() + self.requested.len() < HELD_MAX
            && !self
                .requested
                .iter()
                .any(|it| it.1 == mode && are_nested(&it.0, path));
        if is_allowed {
            self.requested.push((path.clone(), mode));
        }
        is_allowed
    }

    /// Adds a grant that was requested at `requested_at`, and ends the delegations that it makes
    /// redundant. Returns whether its tree is unchanged since a former delegation.
    pub fn add(&mut self, delegation: &Arc<Delegation>, requested_at: Duration) -> bool {
        let path = delegation.path();
        let validator = delegation.grant.validator;
        let is_unchanged = self
            .former
            .iter()
            .any(|it| it.path == *path && it.validator == validator);
        // Their validators would not cover what is cached from now on.
        self.former.retain(|former| !are_nested(&former.path, path));
        for lease in &mut self.held {
            lease.is_ending |= lease.delegation.mode == delegation.mode
                && delegation.covers(lease.delegation.path());
        }
        self.held.push(Lease {
            delegation: delegation.clone(),
            renewed_at: requested_at,
            validator,
            is_ending: false,
            used_at: delegation.received_at,
            uses: 0,
            guards: 0,
            file_ids: delegation.grant.file_ids.clone(),
        });
        is_unchanged
    }

    /// Ends an idle delegation, and keeps its validator unless another one still covers its tree.
    pub fn end_idle(&mut self, delegation: &Arc<Delegation>) {
        let Some(lease) = self.get(delegation).filter(|lease| !lease.is_ending) else {
            return;
        };
        lease.is_ending = true;
        let former = Former {
            path: delegation.path().clone(),
            validator: lease.validator,
            uses: lease.uses,
        };
        if !self
            .held
            .iter()
            .any(|it| !it.is_ending && it.delegation.covers(&former.path))
        {
            self.former.push_front(former);
            self.former.truncate(FORMER_MAX);
        }
    }

    /// Ends all delegations, and forgets the former ones.
    pub fn end_all(&mut self) {
        self.held
            .iter_mut()
            .for_each(|lease| lease.is_ending = true);
        self.former.clear();
    }
}
