//! Group membership: queries and changes. Called by `node`; changes must go to the leader.
//!
//! A member starts as a learner, which receives all entries but does not vote, and is promoted once
//! it has caught up. Voters change by joint consensus: during the change, majorities of both the
//! old and the new set must agree. If the leader fails midway, the group keeps working in the joint
//! configuration, and repeating the change on the next leader completes it.

use crate::error;
use crate::group::propose::WriteResult;
use crate::group::replica::RaftGroup;
use crate::membership::members;
use crate::status::Members;
use crate::types::StoredMembership;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits;
use dfs_core::types::{LogIndex, NodeId, ReplicaId};
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, ServerState};
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::RwLockReadGuard;
use tokio::time::timeout;

/// A learner that lags by more entries than this is not promoted, because the quorum might have to
/// wait for it. The value is a few append messages: under load even a healthy learner lags a
/// little.
const PROMOTE_LAG_MAX: u64 = 4_096;

impl RaftGroup {
    /// Returns the membership as this replica knows it.
    pub fn members(&self) -> Members {
        members(&self.metrics().membership_config)
    }

    /// Returns the match index of each member including the leader, or `None` if this replica does not
    /// lead. Omits members that are empty or have not responded to this leader yet.
    pub fn progress(&self) -> Option<BTreeMap<ReplicaId, LogIndex>> {
        let metrics = self.metrics();
        let all = metrics.replication.as_ref()?.iter();
        let matched = all.filter_map(|(id, at)| at.map(|at| (ReplicaId(*id), LogIndex(at.index))));
        Some(matched.collect())
    }

    /// Adds a learner and waits until the change is applied here. [`progress`](Self::progress)
    /// shows how far it has caught up. Succeeds if the replica is already a member on that node.
    ///
    /// # Errors
    /// `conflict` if the replica is a member on another node, `busy` while another change is in
    /// progress; otherwise as [`propose`](Self::propose).
    pub fn add_learner(&self, replica: ReplicaId, node: NodeId) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let current = self.members();
            let known =
                (current.voters.iter().chain(&current.learners)).find(|(id, _)| *id == replica);
            match known {
                Some((_, host_node)) if *host_node == node => return Ok(()),
                Some((_, host_node)) => {
                    return Err(Error::new(
                        Code::Conflict,
                        format!("replica {replica} is already a member, on node {host_node}"),
                    ));
                }
                None => {}
            }
            let add = || self.raft.add_learner(replica.0, node, false);
            self.change(add).await
        })
    }

    /// Removes a learner without notifying it.
    ///
    /// # Errors
    /// `not_found` if there is no such learner, `conflict` if the replica is a voter, `busy` while
    /// another change is in progress; otherwise as [`propose`](Self::propose).
    pub fn remove_learner(&self, replica: ReplicaId) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let current = self.members();
            if current.voters.iter().any(|(id, _)| *id == replica) {
                return Err(Error::new(
                    Code::Conflict,
                    format!("replica {replica} is a voter of group {}", self.group),
                ));
            }
            self.ensure_learner(&current, replica)?;
            let removed = BTreeSet::from([replica.0]);
            let remove = || {
                let change = ChangeMembers::RemoveNodes(removed.clone());
                self.raft.change_membership(change, false)
            };
            self.change(remove).await
        })
    }

    /// Makes exactly these replicas the voters and waits until the change is applied here.
    ///
    /// New voters must be learners that have caught up. Former voters are removed without being
    /// notified. A leader that removes itself leads until the change is committed, then transfers
    /// leadership. A failed call may have partly taken effect, so retry on the current leader until
    /// it succeeds.
    ///
    /// # Errors
    /// `usage` for an empty set, `not_found` if a replica is not a member, `conflict` if one lags
    /// too far, `busy` while another change is in progress; otherwise as
    /// [`propose`](Self::propose).
    pub fn change_voters<'a>(
        &'a self,
        voters: &'a BTreeSet<ReplicaId>,
    ) -> BoxFuture<'a, Result<()>> {
        Box::pin(async move {
            if voters.is_empty() {
                return Err(Error::usage("a group needs a voter"));
            }
            let current = self.members();
            let old: BTreeSet<ReplicaId> = current.voters.iter().map(|(id, _)| *id).collect();
            for new in voters.difference(&old) {
                self.ensure_promotable(&current, *new)?;
            }
            if old == *voters && !current.joint && self.is_committed(&current) {
                return Ok(());
            }
            let goal: BTreeSet<u64> = voters.iter().map(|id| id.0).collect();
            let replace = || self.raft.change_membership(goal.clone(), false);
            self.change(replace).await
        })
    }

    /// Blocks membership changes by this leader until the guard is dropped. Use it for a log entry
    /// that assumes that the voters are on exactly the nodes in `on`. Several guards may exist at
    /// once.
    ///
    /// # Errors
    /// `busy` while a change is in progress, or if the voters are no longer on those nodes.
    pub fn pin_voters(&self, on: &[NodeId]) -> Result<RwLockReadGuard<'_, ()>> {
        let guard = self.membership_lock.try_read();
        let guard = guard.map_err(|_| error::in_progress())?;
        let current = self.members();
        let voting: BTreeSet<NodeId> = current.voters.iter().map(|(_, node)| *node).collect();
        let on: BTreeSet<NodeId> = on.iter().copied().collect();
        if current.joint || voting != on {
            let why = "the group's membership is changing";
            return Err(Error::new(Code::Busy, why).hint("try again"));
        }
        Ok(guard)
    }

    fn is_committed(&self, current: &Members) -> bool {
        let committed = self.metrics().committed_membership_config.clone();
        members(&committed).at == current.at
    }

    /// Returns whether a replica is in the latest membership in the log, committed or not, or in
    /// the latest committed one.
    pub fn is_member(&self, replica: ReplicaId) -> bool {
        let metrics = self.metrics();
        let known = |members: &StoredMembership| members.get_node(&replica.0).is_some();
        known(&metrics.membership_config) || known(&metrics.committed_membership_config)
    }

    /// Returns whether this replica was removed. A removed leader keeps leading briefly to inform
    /// the others, and openraft would accept membership changes from it that it cannot handle.
    fn is_removed(&self) -> bool {
        let knows_any = self.membership().log_id().is_some();
        knows_any && !self.is_member(self.replica)
    }

    fn ensure_learner(&self, current: &Members, replica: ReplicaId) -> Result<()> {
        if current.learners.iter().any(|(id, _)| *id == replica) {
            return Ok(());
        }
        let why = format!("group {} has no learner {replica}", self.group);
        Err(Error::not_found(why))
    }

    fn ensure_promotable(&self, current: &Members, new: ReplicaId) -> Result<()> {
        self.ensure_learner(current, new)?;
        // If this replica is not the leader, the change itself reports that.
        let Some(progress) = self.progress() else {
            return Ok(());
        };
        let matched = progress.get(&new);
        let lag = self
            .status()
            .last
            .saturating_sub(matched.map_or(0, |m| m.0));
        if matched.is_none() || lag > PROMOTE_LAG_MAX {
            return Err(Error::new(
                Code::Conflict,
                format!("learner {new} is {lag} entries behind"),
            )
            .hint("wait until it has caught up"));
        }
        Ok(())
    }

    async fn change<F: Future<Output = WriteResult>>(&self, change: impl Fn() -> F) -> Result<()> {
        self.record_activity();
        let _only = self
            .membership_lock
            .try_write()
            .map_err(|_| error::in_progress())?;
        if self.is_removed() {
            return Err(Error::new(
                Code::Redirect,
                format!(
                    "replica {} was removed and is transferring leadership",
                    self.replica
                ),
            ));
        }
        match timeout(limits::REQUEST_TIMEOUT, self.write_change(change)).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(e)) => Err(error::from_write_error(&e)),
            Err(_) => Err(Error::unavailable(format!(
                "the membership of group {} did not change within {:.1?} (no majority responds)",
                self.group,
                limits::REQUEST_TIMEOUT
            ))
            .unknown_outcome()),
        }
    }

    /// Runs `change`. openraft rejects it until the leader has committed an entry of its own term,
    /// so a new leader waits for that.
    async fn write_change<F: Future<Output = WriteResult>>(
        &self,
        change: impl Fn() -> F,
    ) -> WriteResult {
        let written = self.write_with_lease_retry(&change).await;
        if !written.as_ref().is_err_and(error::is_leader_too_new) {
            return written;
        }
        let mut metrics = self.raft.metrics();
        let settled = metrics.wait_until(|now| {
            let term = now.local_committed.map(|id| id.leader_id.term);
            now.state != ServerState::Leader || term == Some(now.current_term)
        });
        // An error means that the replica has stopped, which the next attempt reports.
        let _ = settled.await;
        self.write_with_lease_retry(&change).await
    }

    /// Returns the members that this replica, as leader, found to have lost acknowledged entries.
    /// They cannot be relied on and must be replaced under new ids.
    pub fn reverted_replicas(&self) -> BTreeSet<ReplicaId> {
        self.network.progress_tracker.reverted()
    }
}
