//! Adds replicas to this node and removes them.
//!
//! A split also adds a replica, whenever its log entry is applied. It does not while another
//! replica of that group is being added or removed here, because the node would end up with two
//! replicas, or revive a removed one. In that case the subtree is removed, and the group's leader
//! repairs the membership.

use crate::meta::replicas::{self, ReplicaApplyState, ReplicaKeyspaces, ReplicaRecord};
use crate::meta::store::MetaStore;
use crate::replica_list::{NewestReplica, ReplicaList};
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, Inode, ReplicaId};
use dfs_env::Env;

/// While this guard exists, a split does not add a replica of the group to this node.
struct ReplicaChangeGuard<'s> {
    store: &'s MetaStore,
    group: GroupId,
}

impl Drop for ReplicaChangeGuard<'_> {
    fn drop(&mut self) {
        self.store.state.write().changing.remove(&self.group);
    }
}

impl MetaStore {
    /// Marks a replica of the group as being added or removed.
    ///
    /// # Panics
    /// If one already is: the caller must serialize these changes.
    fn begin_replica_change(&self, group: GroupId) -> ReplicaChangeGuard<'_> {
        let first = self.state.write().changing.insert(group);
        assert!(first, "replica changes of a group are serialized");
        ReplicaChangeGuard { store: self, group }
    }

    /// Adds an uninitialized replica in a new keyspace. Durable on return.
    ///
    /// # Errors
    /// `busy` if the node already has a replica of the group, perhaps from a recent split;
    /// `no_space`.
    pub async fn add_empty(&self, env: &Env, group: GroupId, replica: ReplicaId) -> Result<()> {
        let _changing = self.begin_replica_change(group);
        if let Some((present, _)) = self.replica(group) {
            let why = format!(
                "replica {} of group {group} was just added to this node",
                present.replica
            );
            return Err(Error::new(Code::Busy, why));
        }
        let record = ReplicaRecord {
            group,
            replica,
            keyspaces: ReplicaKeyspaces::single(self.create_keyspace(env).await?),
            applied: ReplicaApplyState::default(),
        };
        self.switch_keyspace(env, record, None).await
    }

    /// Adds a replica with its bootstrap state in a new keyspace. Durable after the next flush.
    ///
    /// # Panics
    /// If the node has a replica of the group. A tombstone keeps a split from adding one.
    pub fn add_bootstrapped(
        &self,
        group: GroupId,
        replica: ReplicaId,
        applied: ReplicaApplyState,
        records: Vec<crate::RecordChange>,
    ) {
        let keyspace = self.state.write().allocate_keyspace();
        let record = ReplicaRecord {
            group,
            replica,
            keyspaces: ReplicaKeyspaces::single(keyspace),
            applied,
        };
        self.add_replica(record, records);
    }

    /// Gives the stopped replica of a group a new id. Durable after the next flush.
    pub fn change_replica_id(&self, group: GroupId, new: ReplicaId) {
        if let Some(replica) = self.state.write().replicas.get_mut(&group) {
            replica.current.replica = new;
            replica.dirty = true;
        }
    }

    /// Permanently removes a replica; its records are deleted later, in batches. Durable on return.
    /// The replica must have stopped publishing. `root` is the root of its subtree.
    ///
    /// # Errors
    /// `no_space`; `not_found` if the node has no such replica.
    pub async fn remove_replica(
        &self,
        env: &Env,
        group: GroupId,
        root: Option<Inode>,
    ) -> Result<()> {
        let _no_flush = self.flush_lock.lock().await;
        let _changing = self.begin_replica_change(group);
        // Unregister the replica first, so that it cannot split off a child that uses the keyspaces
        // being released.
        let Some(removed) = self.state.write().replicas.remove(&group) else {
            return Err(Error::not_found(format!(
                "this node has no replica of group {group}"
            )));
        };
        let mut ops = self.release_keyspaces(group, removed.current.keyspaces, root);
        ops.extend(replicas::tombstone_ops(group, removed.current.replica));
        if let Err(error) = self.commit(env, ops).await {
            self.state.write().replicas.insert(group, removed);
            return Err(error);
        }
        self.frozen_replicas
            .lock()
            .retain(|frozen| frozen.group != group);
        Ok(())
    }

    /// Writes a tombstone for a replica that has no data here, so that it is never created. Durable
    /// on return.
    ///
    /// # Errors
    /// `no_space`.
    pub async fn write_tombstone(
        &self,
        env: &Env,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<()> {
        let _changing = self.begin_replica_change(group);
        self.commit(env, replicas::tombstone_ops(group, replica).into())
            .await
    }

    /// Returns the newest replica of each group that this node has or had, according to the engine.
    /// Omits replicas split off since the last flush: log replay recreates them, and until then a
    /// startup would consider them lost.
    ///
    /// # Errors
    /// `corrupt` if a replica record or a tombstone is corrupt.
    pub fn replica_list(&self) -> Result<ReplicaList> {
        let removed = replicas::tombstones(&*self.engine)?.into_iter();
        let removed = removed.map(|(group, replica)| (group, replica, false));
        let present = replicas::load(&*self.engine)?.into_iter();
        let present = present.map(|record| (record.group, record.replica, true));
        let newest = |(group, replica, present)| (group, NewestReplica { replica, present });
        // Current replicas come last and win: they are newer than any removed one.
        Ok(removed.chain(present).map(newest).collect())
    }

    /// Returns the highest id of the group's replicas that were removed from this node.
    ///
    /// # Errors
    /// `corrupt` if the tombstone is corrupt.
    pub fn tombstone(&self, group: GroupId) -> Result<Option<ReplicaId>> {
        replicas::tombstone(&*self.engine, group)
    }
}
