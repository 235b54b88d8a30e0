//! Starts, restarts, creates and removes replicas. A replica is started at node startup or at the
//! request of its group's leader, and removed when the group no longer needs it.
//!
//! 1. A node has at most one replica of a group.
//! 2. A replica is durable in the store before it receives its first message, and its tombstone is
//!    durable before its state is dropped.
//! 3. A new replica's id is higher than every id that the node ever had for that group.
//!
//! `new_shard` starts the replicas that a split creates. `recovery` sets replicas aside and forces a
//! sole voter, after a lost quorum.

pub(crate) mod new_shard;
pub(crate) mod recovery;

use crate::replica::group::clock::Leadership;
use crate::replica::group::{Group, RootGroup};
use crate::replica::manager::{InactiveReplica, Replicas, RunningReplica};
use crate::replica::state_machine::tree_root;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, ReplicaId};
use dfs_env::Env;
use dfs_raft::RaftGroup;
use dfs_store::meta::{MetaStore, ReplicaRecord};
use dfs_store::replica_list::{self, NewestReplica, ReplicaList};
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::MutexGuard;

/// Delay before a new leader retries initializing the group's clock.
const CLOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The wait for leadership is restarted after this long.
const LEADER_WAIT: Duration = Duration::from_secs(3_600);

impl Replicas {
    /// Starts every replica in the store. In the given groups, which have other replicas, a replica
    /// is started even if its records turn out to be corrupt.
    ///
    /// # Errors
    /// `corrupt` if a log and its state are inconsistent.
    pub async fn start_all(self: &Arc<Self>, replicated: &BTreeSet<GroupId>) -> Result<()> {
        for record in self.store().replicas() {
            if self.is_inactive(record.group) {
                continue;
            }
            let group = record.group;
            let replica = record.replica;
            if replicated.contains(&group) {
                self.start_replicated(group, replica).await?
            } else {
                self.start(group, replica).await?
            }
        }
        // Entries replayed at startup may have split off further shards.
        match self.start_new_replicas().await {
            // The running node frees space, and a background task retries.
            Err(error) if error.code == Code::NoSpace => {
                tracing::warn!(%error, "postponing the start of a new shard");
                Ok(())
            }
            started => started,
        }
    }

    /// Starts the replicas of newly split shards (rule 2).
    ///
    /// # Errors
    /// As `start_all`; `no_space` if the flush has no disk space.
    pub async fn start_new_replicas(self: &Arc<Self>) -> Result<()> {
        let _guard = self.lifecycle_lock.lock().await;
        let is_new = |group| self.running(group).is_none() && !self.is_inactive(group);
        let all = self.store().replicas().into_iter();
        let all = all.filter(|record| !self.is_set_aside(record.group, record.replica));
        let new: Vec<_> = all.filter(|record| is_new(record.group)).collect();
        if new.is_empty() {
            return Ok(());
        }
        self.flush_metadata().await?;
        // List them before they have logs: if the database is lost, every replica that may have
        // voted must be reported.
        self.save_replica_list(None).await?;
        for record in new {
            self.start(record.group, record.replica).await?;
            tracing::info!(
                group = %record.group, replica = %record.replica,
                "started a replica of a new shard"
            );
        }
        Ok(())
    }

    /// Returns a guard that keeps a replica awaiting repair from being replaced or removed, so that
    /// the repair cannot write to its successor's log. `None`: the replica is no longer waiting.
    pub async fn lock_for_repair(
        &self,
        group: GroupId,
        replica: ReplicaId,
    ) -> Option<MutexGuard<'_, ()>> {
        let guard = self.lifecycle_lock.lock().await;
        let here = |(waiting, _): &(ReplicaId, String)| *waiting == replica;
        let waits = self.awaiting_repair.read().get(&group).is_some_and(here);
        waits.then_some(guard)
    }

    /// Starts a replica whose log has been repaired. The caller holds the guard of
    /// [`Replicas::lock_for_repair`].
    ///
    /// # Errors
    /// As `start_all`.
    pub async fn start_repaired(
        self: &Arc<Self>,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<()> {
        self.start_replicated(group, replica).await?;
        self.awaiting_repair.write().remove(&group);
        tracing::info!(%group, %replica, "a replica was repaired and started");
        Ok(())
    }

    /// Starts a replica of a group that has other replicas. Corrupt records prevent it from
    /// applying its log, but not from voting.
    async fn start_replicated(self: &Arc<Self>, group: GroupId, replica: ReplicaId) -> Result<()> {
        match self.start(group, replica).await {
            Err(error) if self.suspects().is_repair_pending(group) => {
                tracing::error!(
                    %group, %replica, %error,
                    "starting a replica with corrupt records"
                );
                self.start_without_replay(group, replica).await
            }
            started => started,
        }
    }

    /// Starts a replica with corrupt records, without replaying its log. Its log and vote are
    /// intact, and the group may need them to elect the leader that can replace it. Once the
    /// replica learns the commit index, applying hits the corruption again and triggers repair.
    async fn start_without_replay(
        self: &Arc<Self>,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<()> {
        let suspects = self.suspects();
        if let Some((record, _)) = self.store().replica(group) {
            RaftGroup::reset_committed(self.storage.wal(), group, record.applied.position);
        }
        if suspects.is_repair_pending(group) {
            // Clear the report from while the replica was not running, so that the next one
            // triggers repair.
            suspects.clear(group);
        }
        self.start(group, replica).await
    }

    /// Starts a replica that exists in the store, and supervises it. One that a recovery has set
    /// aside stays closed.
    pub(crate) async fn start(self: &Arc<Self>, group: GroupId, replica: ReplicaId) -> Result<()> {
        if self.is_set_aside(group, replica) {
            return Ok(());
        }
        let running = match group {
            GroupId::ROOT => RunningReplica::Root(RootGroup::start(&self.context, replica).await?),
            _ => RunningReplica::Shard(
                Group::start(&self.context, self.peers.clone(), group, replica).await?,
            ),
        };
        self.add_running(group, running.clone());
        self.started.notify_waiters();
        let watch = self.clone().watch_leadership(running.clone());
        self.env.spawn.spawn("leadership", Box::pin(watch));
        let watch = self.clone().supervise(group, running);
        self.env.spawn.spawn("group watch", watch);
        Ok(())
    }

    /// Each time the replica becomes leader, starts the group's clock and triggers a node heartbeat,
    /// because the group counts as leaderless until then. Returns when the replica stops.
    async fn watch_leadership(self: Arc<Self>, running: RunningReplica) {
        let raft = running.raft();
        while !raft.has_stopped() {
            if raft.wait_leader(LEADER_WAIT).await.is_err() {
                continue;
            }
            let term = raft.term();
            self.metrics().leaderships.inc();
            self.local.heartbeat_now.notify_one();
            while raft.is_leader() {
                let started = match &running {
                    RunningReplica::Root(root) => root.init_clock(Leadership { term }).await,
                    RunningReplica::Shard(shard) => shard.init_clock(Leadership { term }).await,
                };
                let Err(error) = started else { break };
                // The group's time stands still meanwhile; leadership may already be lost.
                tracing::debug!(%error, "cannot initialize the group's clock yet");
                tokio::time::sleep(CLOCK_RETRY_INTERVAL).await;
            }
            // A later term of this replica is a new leadership: another replica may have led in
            // between.
            raft.wait_leadership_lost(term).await;
            running.machine().wake_readers();
        }
    }

    /// Supervises a replica, so that a stopped one never appears alive. A corrupt replica that
    /// peers can replace is restarted, and votes until it is replaced. Any other stop terminates
    /// the process, which recovers at its next start. Boxed because of the recursion: a restarted
    /// replica is supervised too.
    fn supervise(
        self: Arc<Self>,
        group: GroupId,
        running: RunningReplica,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let raft = running.raft();
            let mut ended = pin!(raft.wait_stopped());
            let mut error = loop {
                tokio::select! {
                    biased;
                    error = &mut ended => break error,
                    () = running.machine().step_down_when_stuck(raft) => {}
                }
            };
            if !self.is_current(group, raft) {
                return;
            }
            let others = raft.status().voters.len() > 1;
            if others && running.machine().is_corrupt() {
                let is_here = || self.is_current(group, raft);
                running.machine().wait_for_space_or_repair(is_here).await;
                match self.restart(group, raft).await {
                    Ok(()) => return,
                    Err(again) => error = again,
                }
            }
            let hint = "see the log for the cause; restart the node and run `dfs fsck` to check for \
                 corruption";
            let why = format!("group {group} has stopped ({})", error.message);
            (self.local.on_exit)(&Error::new(error.code, why).hint(hint));
        })
    }

    fn is_current(&self, group: GroupId, raft: &Arc<RaftGroup>) -> bool {
        self.raft(group)
            .is_some_and(|current| Arc::ptr_eq(&current, raft))
    }

    /// Restarts a replica that stopped on corrupt records, unless it was replaced or removed.
    pub(crate) async fn restart(
        self: &Arc<Self>,
        group: GroupId,
        ended: &Arc<RaftGroup>,
    ) -> Result<()> {
        let _guard = self.lifecycle_lock.lock().await;
        if !self.is_current(group, ended) {
            return Ok(());
        }
        let replica = ended.status().replica;
        tracing::warn!(%group, %replica, "restarting a replica with corrupt records");
        self.take_running(group);
        // A starting replica reports its whole log as synced, so wait until it is.
        let wal = &self.context.wal;
        let last = wal.state(group).last.unwrap_or_default();
        wal.wait_synced(group, last.index).await;
        self.start_without_replay(group, replica).await
    }

    /// Creates an empty replica, to be initialized from a Raft snapshot. Removes `replaces` first
    /// if it is the local replica. Durable on return, and idempotent.
    ///
    /// # Errors
    /// `conflict` if the id is not higher than all earlier ones (rule 3), or if a different replica
    /// exists; `busy` if such a replica has only just been created.
    pub async fn create(
        self: &Arc<Self>,
        group: GroupId,
        replica: ReplicaId,
        replaces: Option<ReplicaId>,
    ) -> Result<()> {
        let _guard = self.lifecycle_lock.lock().await;
        let store = self.store();
        let known = self.local_replica_id(group);
        if known == Some(replica) {
            return self.save_replica_list(None).await;
        }
        let highest = known.max(store.tombstone(group)?);
        if highest.is_some_and(|highest| highest >= replica) {
            let why = format!(
                "replica {replica} of group {group} is not newer than this node's previous \
                 replicas"
            );
            return Err(Error::new(Code::Conflict, why));
        }
        match known {
            Some(here) if Some(here) != replaces => {
                let why = format!(
                    "this node has replica {here} of group {group}, which the request does not \
                     replace"
                );
                return Err(Error::new(Code::Conflict, why));
            }
            Some(_) => self.destroy(group).await?,
            None => {}
        }
        store.add_empty(&self.env, group, replica).await?;
        let start_later = |_: &Error| self.context.machines.replica_added.notify_one();
        // Same order as in `start_new_replicas`, which resumes the work if this fails.
        self.save_replica_list(None)
            .await
            .inspect_err(start_later)?;
        // The replica becomes a member once this has returned.
        self.start(group, replica).await.inspect_err(start_later)
    }

    /// Saves the replica list outside the database, marking the replica of the given group, if any,
    /// as gone.
    pub(crate) async fn save_replica_list(&self, removing: Option<GroupId>) -> Result<()> {
        let broken = self.broken();
        save_replica_list(&self.env, &self.local.data, self.store(), &broken, removing).await
    }

    /// Stops and removes a replica that its group has confirmed is not a member. Does nothing if
    /// the local replica has a different id.
    ///
    /// # Errors
    /// I/O errors.
    pub async fn remove(&self, group: GroupId, replica: ReplicaId) -> Result<()> {
        let _guard = self.lifecycle_lock.lock().await;
        if self.local_replica_id(group) == Some(replica) {
            self.destroy(group).await
        } else {
            Ok(())
        }
    }

    /// Removes a replica. If that fails after the replica has stopped, marks it as broken, so that
    /// the handling of broken replicas retries.
    pub(crate) async fn destroy(&self, group: GroupId) -> Result<()> {
        let result = self.try_destroy(group).await;
        if let Err(error) = &result
            && self.running(group).is_none()
            && let Some(replica) = self.local_replica_id(group)
        {
            let why = format!("the replica could not be removed ({})", error.message);
            self.mark_broken(group, replica, why);
        }
        result
    }

    /// Implements the removal (rule 2). The log is removed last, because a log without a replica is
    /// harmless.
    async fn try_destroy(&self, group: GroupId) -> Result<()> {
        self.save_if_set_aside(group).await?;
        let shares_keyspace =
            |(record, _): (ReplicaRecord, _)| record.keyspaces.tree != record.keyspaces.own;
        if self.store().replica(group).is_some_and(shares_keyspace) {
            // The split that separates this tree from the other replica's must be on disk before
            // the tree is deleted.
            self.flush_metadata().await?;
        }
        let running = self.take_running(group);
        if let Some(running) = &running {
            running.raft().shutdown().await?;
        }
        let env = &self.env;
        // Update the replica list first: a listed replica that is missing counts as lost.
        self.save_replica_list(Some(group)).await?;
        let store = self.store();
        match (store.replica(group), self.local_replica_id(group)) {
            (None, Some(lost)) => store.write_tombstone(env, group, lost).await?,
            _ => {
                let root = tree_root(store, group);
                store.remove_replica(env, group, root).await?;
            }
        }
        if let Some(running) = running {
            running.machine().wake_readers();
        }
        debug_assert!(self.running(group).is_none(), "rule 2: its log is in use");
        self.context.wal.remove_group(group).await?;
        self.broken.write().remove(&group);
        self.suspects().clear(group);
        self.awaiting_repair.write().remove(&group);
        self.mark_for_visit(group);
        tracing::info!(%group, "a replica was removed from this node");
        Ok(())
    }

    /// Shuts down all replicas gracefully.
    pub async fn shutdown(&self) -> Result<()> {
        let all = std::mem::take(&mut *self.running.write());
        for running in all.values() {
            running.raft().shutdown().await?;
        }
        Ok(())
    }

    /// Removes the local replicas of destroyed shards.
    pub(crate) fn remove_destroyed(self: &Arc<Self>, destroyed: Vec<GroupId>) {
        for group in destroyed {
            let Some(replica) = self.local_replica_id(group) else {
                continue;
            };
            let this = self.clone();
            let removing = async move {
                if let Err(error) = this.remove(group, replica).await {
                    tracing::warn!(
                        %group, %replica, %error,
                        "cannot remove the replica of a destroyed shard"
                    );
                }
            };
            self.env.spawn.spawn("remove replica", Box::pin(removing));
        }
    }
}

/// Saves the replica list. The replica of a group that is being removed is marked as gone. The
/// `lost` replicas stay listed until they are replaced.
pub(crate) async fn save_replica_list(
    env: &Env,
    dir: &Path,
    store: &MetaStore,
    lost: &[InactiveReplica],
    removing: Option<GroupId>,
) -> Result<()> {
    let mut list: ReplicaList = store.replica_list()?;
    for (group, replica, _) in lost {
        let lost = NewestReplica {
            replica: *replica,
            present: true,
        };
        let newest = list.entry(*group).or_insert(lost);
        if newest.replica <= lost.replica {
            *newest = lost;
        }
    }
    if let Some(newest) = removing.and_then(|group| list.get_mut(&group)) {
        newest.present = false;
    }
    if replica_list::load(&*env.disk, dir).await?.as_ref() == Some(&list) {
        return Ok(());
    }
    replica_list::save(&*env.disk, dir, &list).await
}
