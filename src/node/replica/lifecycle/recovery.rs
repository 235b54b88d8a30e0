//! What a recovery from a lost quorum does to the local replicas: sets them aside, and makes one the
//! only voter of its group. Called by `Recovery`.
//!
//! 1. A replica that is set aside never runs again under its id, also after a restart. Its log
//!    therefore stands still while the survivors compare their logs.
//! 2. Only such a replica is made the only voter. Its new id becomes durable last, so a crash
//!    before that leaves it set aside.
//! 3. Any other replica that is set aside is saved as a Raft snapshot before it is removed.
//!
//! Rules 1 and 3 also hold for a replica that the consistency check has found to differ.

use crate::replica::manager::Replicas;
use crate::replica::state_machine::apply::BOOTSTRAP_POSITION;
use crate::replica::state_machine::snapshot::shard_tree;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, ReplicaId};
use dfs_env::OpenMode;
use dfs_raft::{SoleVoter, bootstrap_members, force_sole_voter};
use dfs_store::RecordChange;
use dfs_store::meta::snapshot::{self, RaftSnapshotMeta};
use dfs_store::meta::{ReadView, ReplicaApplyState};
use dfs_store::recovery_file::{self, Ban, RecoveryRecord};
use serde::{Deserialize, Serialize};
use std::path::Path;
use std::sync::Arc;

/// Directory for the snapshots of rule 3, relative to the data directory.
pub(crate) const SET_ASIDE_DIR: &str = "set-aside";

const DIVERGED: &str = "its records differ from those of the other replicas";

/// The request to make a local replica the only voter of its group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ForceVoter {
    pub group: GroupId,
    /// The replica that this node has of the group.
    pub replaces: Option<ReplicaId>,
    /// The voter's id.
    pub replica: ReplicaId,
    /// A term above all that the group has had.
    pub term: u64,
    /// The command that the group applies after the old log, and before anything new.
    pub command: Bytes,
    /// The records to start from, if no replica of the group has survived.
    pub bootstrap: Option<Vec<RecordChange>>,
}

impl Replicas {
    /// Reads what earlier recoveries have excluded. Called before any replica starts.
    ///
    /// # Errors
    /// The file is corrupt or unreadable.
    pub(crate) async fn load_recovery(&self) -> Result<()> {
        let record = recovery_file::load(&*self.env.disk, &self.local.data).await?;
        for (&group, &replica) in &record.diverged {
            if self.local_replica_id(group) == Some(replica) {
                self.mark_broken(group, replica, DIVERGED.into());
            }
        }
        *self.recovery.write() = record;
        let mut waiting = self.awaiting_repair.write();
        waiting.retain(|group, (replica, _)| !self.is_set_aside(*group, *replica));
        Ok(())
    }

    /// Returns the nodes that this node has promised never to talk to again.
    pub(crate) fn ban(&self) -> Ban {
        self.recovery.read().ban.clone()
    }

    /// Extends the ban. Durable on return.
    pub(crate) async fn extend_ban(&self, ban: &Ban) -> Result<()> {
        let _guard = self.lifecycle_lock.lock().await;
        self.update_recovery(|record| record.ban.merge(ban)).await
    }

    /// Stops these replicas for good (rule 1). Ignores those that this node does not have.
    pub(crate) async fn set_aside(&self, mut replicas: Vec<(GroupId, ReplicaId)>) -> Result<()> {
        let _guard = self.lifecycle_lock.lock().await;
        replicas.retain(|(group, replica)| self.local_replica_id(*group) == Some(*replica));
        let add = |record: &mut RecoveryRecord| record.set_aside.extend(replicas.iter().copied());
        self.update_recovery(add).await?;
        for (group, replica) in replicas {
            self.awaiting_repair.write().remove(&group);
            self.stop(group).await;
            tracing::warn!(%group, %replica, "a recovery has set a replica aside");
        }
        Ok(())
    }

    /// Stops a replica that differs from a majority for good, and marks it for replacement. Does
    /// nothing if this node does not have it.
    ///
    /// # Errors
    /// I/O errors. The replica is then stopped only until the node restarts, and is not saved.
    pub(crate) async fn stop_diverged(&self, group: GroupId, replica: ReplicaId) -> Result<()> {
        let _guard = self.lifecycle_lock.lock().await;
        if self.local_replica_id(group) != Some(replica) || self.has_diverged(group, replica) {
            return Ok(());
        }
        self.mark_broken(group, replica, DIVERGED.into());
        self.stop(group).await;
        self.metrics().diverged.inc();
        let add = |record: &mut RecoveryRecord| record.diverged.extend([(group, replica)]);
        self.update_recovery(add).await
    }

    fn has_diverged(&self, group: GroupId, replica: ReplicaId) -> bool {
        self.recovery.read().diverged.get(&group) == Some(&replica)
    }

    /// Returns the groups in which a replica of this node has ever differed from a majority.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn diverged_groups(&self) -> Vec<GroupId> {
        self.recovery.read().diverged.keys().copied().collect()
    }

    /// The caller holds the lifecycle lock.
    async fn stop(&self, group: GroupId) {
        let Some(running) = self.take_running(group) else {
            return;
        };
        if let Err(error) = running.raft().shutdown().await {
            tracing::debug!(%group, %error, "the replica had stopped already");
        }
        running.machine().wake_readers();
    }

    /// The caller holds the lifecycle lock.
    async fn update_recovery(&self, change: impl FnOnce(&mut RecoveryRecord)) -> Result<()> {
        let mut record = self.recovery.read().clone();
        change(&mut record);
        let saved = recovery_file::save(&*self.env.disk, &self.local.data, &record).await;
        saved.map(|()| *self.recovery.write() = record)
    }

    /// Makes a replica the only voter of its group, and starts it (rule 2). Durable on return.
    ///
    /// # Errors
    /// `conflict` unless the node's replica is the named one and is set aside; I/O errors.
    pub(crate) async fn force_voter(self: &Arc<Self>, request: ForceVoter) -> Result<()> {
        let group = request.group;
        let replica = request.replica;
        let guard = self.lifecycle_lock.lock().await;
        let here = self.local_replica_id(group);
        if here != request.replaces || here.is_some_and(|old| !self.is_set_aside(group, old)) {
            let why = format!("this node's replica of group {group} has changed");
            return Err(Error::new(Code::Conflict, why));
        }
        let voter = SoleVoter {
            replica,
            node: self.local.id,
            term: request.term,
            command: request.command,
        };
        match request.bootstrap {
            None => self.continue_log(group, voter).await?,
            Some(records) => self.start_over(group, voter, records).await?,
        }
        self.broken.write().remove(&group);
        self.suspects().clear(group);
        drop(guard);
        tracing::warn!(%group, %replica, "a recovery has made this replica the only voter");
        let start_later = |_: &Error| self.context.machines.replica_added.notify_one();
        self.start_new_replicas().await.inspect_err(start_later)
    }

    async fn continue_log(&self, group: GroupId, voter: SoleVoter) -> Result<()> {
        let store = self.store();
        let wal = self.storage.wal();
        // The log is purged up to the applied position, which must therefore be on disk.
        self.flush_metadata().await?;
        let no_records = || Error::failed(format!("this node has no records of group {group}"));
        let (_, flushed) = store.replica(group).ok_or_else(no_records)?;
        let replica = voter.replica;
        force_sole_voter(wal, group, flushed.applied.position, voter).await?;
        store.change_replica_id(group, replica);
        Ok(())
    }

    async fn start_over(
        &self,
        group: GroupId,
        voter: SoleVoter,
        records: Vec<RecordChange>,
    ) -> Result<()> {
        let store = self.store();
        let wal = self.storage.wal();
        if self.local_replica_id(group).is_some() {
            self.destroy(group).await?;
        }
        // With a tombstone, a log that a crash leaves without its replica is dropped at startup.
        let replica = voter.replica;
        let earlier = ReplicaId(voter.replica.0.saturating_sub(1));
        store.write_tombstone(&self.env, group, earlier).await?;
        if store.replica(group).is_some() {
            let why = format!("a split has just created a replica of group {group}");
            return Err(Error::new(Code::Conflict, why));
        }
        let applied = ReplicaApplyState {
            position: BOOTSTRAP_POSITION,
            members: bootstrap_members(&[(replica, voter.node)]),
        };
        wal.remove_group(group).await?;
        force_sole_voter(wal, group, BOOTSTRAP_POSITION, voter).await?;
        store.add_bootstrapped(group, replica, applied, records);
        Ok(())
    }

    /// Saves the records of a replica that is about to be removed, if it is set aside (rule 3).
    ///
    /// # Errors
    /// `no_space` and I/O errors. Corrupt records are no error: the file ends before them.
    pub(crate) async fn save_if_set_aside(&self, group: GroupId) -> Result<()> {
        let Some((record, view)) = self.store().replica_view(group)? else {
            return Ok(());
        };
        let is_initialized = record.applied != ReplicaApplyState::default();
        let dir = self.local.data.join(SET_ASIDE_DIR);
        let replica = record.replica;
        let applied = record.applied;
        let meta = RaftSnapshotMeta { group, applied };
        if self.has_diverged(group, replica) {
            // One name, so that a fault that recurs cannot fill the disk.
            let path = dir.join(format!("group-{group}-diverged"));
            let saved = self.save(view, &meta, &dir, &path).await;
            if !saved.as_ref().is_err_and(|it| it.code == Code::NoSpace) {
                return saved;
            }
            // A majority has the right records, and the group waits for this replica's successor.
            tracing::warn!(%group, "no space to save a replica that differed from a majority");
            let _ = self.env.disk.remove(&path).await;
        } else if is_initialized && self.is_set_aside(group, replica) {
            let path = dir.join(format!("group-{group}-replica-{replica}"));
            self.save(view, &meta, &dir, &path).await?;
        }
        Ok(())
    }

    async fn save(
        &self,
        view: ReadView,
        meta: &RaftSnapshotMeta,
        dir: &Path,
        path: &Path,
    ) -> Result<()> {
        let disk = &self.env.disk;
        let group = meta.group;
        let failed = |e: std::io::Error| Error::io("create", path, &e);
        disk.create_dir(dir).await.map_err(failed)?;
        if disk.exists(path).await.map_err(failed)? {
            disk.remove(path).await.map_err(failed)?;
        }
        match snapshot::build_shared(&self.env, view, shard_tree(), meta, path).await {
            Ok(_) => tracing::info!(path = %path.display(), "saved a replica that was set aside"),
            Err(error) if error.code == Code::Corrupt => {
                tracing::warn!(%group, %error, "a replica that was set aside is saved only in part");
                let file = disk.open(path, OpenMode::Write).await.map_err(failed)?;
                file.sync().await.map_err(failed)?;
            }
            Err(error) => return Err(error),
        }
        disk.sync_dir(dir).await.map_err(failed)?;
        disk.sync_dir(&self.local.data).await.map_err(failed)
    }
}
