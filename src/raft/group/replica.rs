//! One replica of one Raft group: its fields, status, read barriers and shutdown. Called by `node`.
//! The crate documentation describes the protocol.

use crate::group::barrier::Barrier;
use crate::group::compaction::LagTracker;
use crate::group::election_state::ElectionState;
use crate::group::follower_read_state::ReadIndexRequests;
use crate::group::quiesce_state::{Quiescence, State};
use crate::network::client::NetworkFactory;
use crate::status::{Eligibility, GroupStatus};
use crate::storage::log::{Installing, LogStore};
use crate::storage::state_machine::StateMachineAdapter;
use crate::traits::StateMachine;
use crate::types::{StoredMembership, Types};
use crate::{error, membership};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, LogIndex, ReplicaId};
use dfs_env::{Clock, Rng, Spawn};
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::async_runtime::WatchReceiver;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{Raft, RaftMetrics};
use parking_lot::Mutex;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::Instant;

/// One replica of one group.
pub struct RaftGroup {
    pub(super) group: GroupId,
    pub(super) replica: ReplicaId,
    pub(crate) raft: Raft<Types, StateMachineAdapter>,
    pub(super) metrics: WatchReceiverOf<Types, RaftMetrics<Types>>,
    pub(super) log: Arc<dyn LogStore>,
    pub(super) state: Arc<dyn StateMachine>,
    pub(super) spawn: Arc<dyn Spawn>,
    pub(super) clock: Arc<dyn Clock>,
    /// Write-locked while this replica, as leader, changes the membership, so that changes run one
    /// at a time. Read-locked by callers that need a stable membership.
    pub(super) membership_lock: tokio::sync::RwLock<()>,
    /// Held while a snapshot is being received, so that only one is at a time.
    pub(super) snapshot_lock: tokio::sync::Mutex<()>,
    /// Tells the log that a snapshot is being installed.
    pub(super) installing: Installing,
    /// Tracks lagging followers while this replica leads.
    pub(super) lag_tracker: Mutex<LagTracker>,
    /// Each unapplied proposal holds one permit.
    pub(super) proposals: Semaphore,
    /// See [`GroupOptions::unapplied_entries_max`](crate::GroupOptions::unapplied_entries_max).
    pub(super) unapplied_entries_max: u64,
    pub(super) eligibility: watch::Sender<Eligibility>,
    pub(super) barrier: Barrier,
    pub(super) read_index_requests: ReadIndexRequests,
    /// Monotonic time of the last contact with a leader.
    pub(super) last_leader_contact: Mutex<Duration>,
    /// When this replica was last elected, or woken as the leader.
    pub(super) active_since: Mutex<Instant>,
    /// Monotonic time of the last proposal, read or append, in milliseconds.
    pub(super) last_active_ms: AtomicU64,
    pub(crate) network: NetworkFactory,
    pub(super) rng: Arc<dyn Rng>,
    pub(super) quiescence: Arc<Quiescence>,
    pub(super) election: Mutex<ElectionState>,
    /// Wakes the timer task when its next deadline has moved closer.
    pub(super) election_changed: Notify,
    /// Write-locked while openraft handles a vote. `election` has the reason.
    pub(super) vote_lock: tokio::sync::RwLock<()>,
}

impl RaftGroup {
    /// Waits until every entry acknowledged before the call is applied here. Confirms leadership
    /// with a ReadIndex round unless the leader's lease is valid (see the crate documentation).
    /// Concurrent calls share one round.
    ///
    /// # Errors
    /// `redirect` if this replica is not the leader, `unavailable` without a quorum (detected
    /// within the maximum election timeout and four round trips), `busy` if too many readers are waiting.
    pub async fn read_barrier(&self) -> Result<()> {
        self.ensure_not_suspended()?;
        self.record_activity();
        self.barrier.wait().await.map(drop)
    }

    /// Like [`read_barrier`](Self::read_barrier), but does not count as activity. Meant for the
    /// periodic requests of nodes.
    ///
    /// # Errors
    /// As `read_barrier`.
    pub async fn background_read_barrier(&self) -> Result<()> {
        if !self.is_suspended() && Box::pin(self.confirm_quiesced()).await {
            return Ok(());
        }
        self.wake();
        let mut eligibility = self.eligibility.subscribe();
        tokio::select! {
            biased;
            _ = eligibility.wait_for(|it| *it == Eligibility::Suspended) => Err(suspended()),
            passed = self.barrier.wait() => passed.map(drop),
        }
    }

    /// Returns whether this replica is [`Eligibility::Suspended`].
    pub fn is_suspended(&self) -> bool {
        *self.eligibility.borrow() == Eligibility::Suspended
    }

    pub(super) fn ensure_not_suspended(&self) -> Result<()> {
        if self.is_suspended() {
            return Err(suspended());
        }
        Ok(())
    }

    pub(crate) fn record_activity(&self) {
        // Store the time before checking for quiescence. Quiescing does the two in the opposite
        // order.
        self.last_active_ms
            .store(millis(self.clock.now()), Ordering::SeqCst);
        self.wake();
    }

    /// Returns the time since the group's last activity.
    pub(crate) fn idle_ms(&self) -> u64 {
        let last_active_ms = self.last_active_ms.load(Ordering::SeqCst);
        millis(self.clock.now()).saturating_sub(last_active_ms)
    }

    /// Returns the state that openraft last published. The guard blocks its core, so drop it before
    /// any wait and before the next call.
    pub(super) fn metrics(&self) -> impl Deref<Target = RaftMetrics<Types>> {
        self.metrics.borrow_watched()
    }

    /// Returns the latest membership in the log, committed or not.
    pub(super) fn membership(&self) -> Arc<StoredMembership> {
        self.metrics().membership_config.clone()
    }

    /// Returns the size in bytes of the log entries after an index.
    pub(super) fn bytes_after(&self, index: u64) -> u64 {
        self.log.bytes_after(self.group, LogIndex(index))
    }

    /// Returns this replica's current knowledge of its group.
    pub fn status(&self) -> GroupStatus {
        let metrics = self.metrics();
        let known = membership::members(&metrics.membership_config);
        GroupStatus {
            group: self.group,
            replica: self.replica,
            leader: metrics
                .current_leader
                .map(ReplicaId)
                .filter(|_| !self.is_suspended()),
            term: metrics.current_term,
            applied: metrics.last_applied.as_ref().map_or(0, |id| id.index),
            last: metrics.last_log_index.unwrap_or(0),
            voters: known.voters,
            stable_voters: membership::stable_voters(
                &metrics.membership_config,
                &metrics.committed_membership_config,
            ),
            learners: known.learners,
        }
    }

    /// Returns the index of the last applied entry.
    pub fn applied(&self) -> u64 {
        self.metrics().last_applied.map_or(0, |id| id.index)
    }

    /// Returns the time since the last contact with a leader, or since the start if there was none.
    /// On the leader, returns how long it has lacked a quorum: after a failed transfer it sends no
    /// heartbeats, and may never learn of its successor.
    pub fn since_leader_contact(&self) -> Duration {
        if self.is_leader() {
            self.unconfirmed_for(&self.metrics())
        } else {
            self.since_following()
        }
    }

    /// Returns the time since another replica last contacted this one as its leader, or since the
    /// start if none has. Zero on a quiesced follower, which wakes when that contact ends.
    pub fn since_following(&self) -> Duration {
        if let State::QuiescedFollower { .. } = *self.quiescence.state.lock() {
            return Duration::ZERO;
        }
        let last = *self.last_leader_contact.lock();
        self.clock.now().saturating_sub(last)
    }

    /// Returns whether this replica has stopped.
    pub fn has_stopped(&self) -> bool {
        // A core that panicked does not publish its final state in the metrics.
        self.wait_stopped().now_or_never().is_some()
    }

    /// Waits until this replica stops, because its log or state machine failed or it was shut down.
    /// Returns the cause.
    pub fn wait_stopped(&self) -> BoxFuture<'_, Error> {
        Box::pin(async move {
            // Watch the vote, which rarely changes and closes when the core exits. The metrics
            // change with every append and would wake this task as often.
            let mut vote = self.raft.watch_vote_progress();
            while vote.changed().await.is_ok() {}
            match &self.metrics().running_state {
                Err(fatal) => error::fatal(fatal),
                Ok(()) => error::stopped(),
            }
        })
    }

    /// Stops the replica's tasks and waits for them to exit. Writes that they already submitted may
    /// still reach the log.
    pub fn shutdown(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            (self.raft.shutdown().await).map_err(|e| {
                Error::failed(format!("group {} did not stop cleanly ({e})", self.group))
            })
        })
    }
}

fn suspended() -> Error {
    Error::new(Code::Redirect, "the disk of this node does not respond")
}

pub(super) fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
