//! Starts a replica on its log and state machine. Called by `node`. See "Bootstrap" and "Restart"
//! in the crate documentation.

use crate::group::barrier::Barrier;
use crate::group::election_state::ElectionState;
use crate::group::heartbeat::{Heartbeats, run_timers};
use crate::group::replica::{RaftGroup, millis};
use crate::network::client::NetworkFactory;
use crate::network::thrifty::Thrifty;
use crate::options::{GroupOptions, config};
use crate::storage::log::{self, GroupLog, Installing, LogStore};
use crate::storage::state_machine::StateMachineAdapter;
use crate::traits::{PeerTransport, StateMachine};
use crate::types::Runtime;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, ReplicaId};
use dfs_core::{codec, limits};
use dfs_env::Env;
use dfs_store::wal::{LogPosition, Wal};
use futures::future::BoxFuture;
use openraft::Raft;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

impl RaftGroup {
    /// Starts the replica on its log and state machine. A new group must already be bootstrapped in
    /// both: the log purged at (term 0, index 1) and the state applied at that position with
    /// `bootstrap_members`. For a replica that waits for a snapshot, both are empty and the applied
    /// mark is the default.
    ///
    /// Entries that the log records as committed are applied before this returns. The replica's
    /// tasks run on the tokio runtime that polls this future.
    ///
    /// # Errors
    /// `corrupt` or `failed` if the log and the state are inconsistent.
    pub fn start(
        env: Env,
        group: GroupId,
        replica: ReplicaId,
        log: Arc<dyn LogStore>,
        state: Arc<dyn StateMachine>,
        transport: Arc<dyn PeerTransport>,
        options: GroupOptions,
    ) -> BoxFuture<'static, Result<Arc<RaftGroup>>> {
        Box::pin(async move {
            let config = config(group)?;
            let started_at = env.clock.now();
            // A replica without a log cannot have granted a lease.
            let has_history = log.state(group).purged.is_some() || log.state(group).vote.is_some();
            log::align_with_state(&*log, group, state.applied().position).await?;
            let installing = Installing::default();
            let group_log = GroupLog::new(log.clone(), group, installing.clone());
            let thrifty = Arc::new(Thrifty::new(group_log.indexes.clone()));
            let network = NetworkFactory::new(group, replica, transport, state.clone(), thrifty);
            let started = Raft::new(
                replica.0,
                Arc::new(config),
                network.clone(),
                group_log,
                StateMachineAdapter {
                    state: state.clone(),
                },
            );
            // openraft's tasks get their randomness from this seed, and have none outside its scope.
            let raft = Runtime::scope(env.rng.u64(), started)
                .await
                .map_err(|e| Error::failed(format!("cannot start group {group} ({e})")))?;
            let (barrier, serve) = Barrier::new(
                raft.clone(),
                network.clone(),
                env.clock.clone(),
                options.lease_reads,
            );
            env.spawn.spawn("raft-read-barrier", Box::pin(serve));
            let started = Arc::new(RaftGroup {
                group,
                replica,
                metrics: raft.metrics(),
                raft,
                state,
                spawn: env.spawn,
                clock: env.clock,
                membership_lock: tokio::sync::RwLock::default(),
                snapshot_lock: tokio::sync::Mutex::default(),
                installing,
                last_leader_contact: Mutex::new(started_at),
                active_since: Mutex::new(Instant::now()),
                eligibility: tokio::sync::watch::Sender::default(),
                lag_tracker: Mutex::default(),
                log,
                proposals: Semaphore::new(limits::PROPOSALS_QUEUED_MAX),
                unapplied_entries_max: options.unapplied_entries_max,
                barrier,
                read_index_requests: Default::default(),
                network,
                rng: env.rng,
                quiescence: Arc::default(),
                last_active_ms: AtomicU64::new(millis(started_at)),
                election: Mutex::new(ElectionState::new(Instant::now(), has_history)),
                election_changed: Notify::new(),
                vote_lock: tokio::sync::RwLock::default(),
            });
            started.start_election_timer().await;
            let heartbeats = Heartbeats::new(started.clock.now());
            let quiescence = started.quiescence.clone();
            let timers = run_timers(Arc::downgrade(&started), quiescence, heartbeats);
            started.spawn.spawn("raft-timers", Box::pin(timers));
            Ok(started)
        })
    }

    /// Resets the stored commit position to `applied`, so that the next [`start`](Self::start)
    /// applies nothing further.
    ///
    /// This is always safe. A leader, possibly this replica once elected, announces the commit
    /// index again, and the replica passes no read barrier until it has applied everything. Use it
    /// for a replica whose state is corrupt but whose intact log and vote the group may need, or
    /// for one that has too much to apply at startup.
    pub fn reset_committed(wal: &Wal, group: GroupId, applied: LogPosition) {
        wal.save_committed(group, codec::encode(&applied).into());
    }
}
