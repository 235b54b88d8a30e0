//! Keyspace management: installs a Raft snapshot into a new keyspace, and removes records that no
//! replica uses any more.
//!
//! 1. A Raft snapshot is written in batches into an unreferenced keyspace. One synced transaction
//!    then points the replica to it and queues the old records for removal.
//! 2. A keyspace that was being filled when the process died is queued for removal at startup.
//! 3. A keyspace number is reused only after its last record is deleted.
//! 4. A keyspace is removed entirely once no replica uses it. While other replicas use it, only the
//!    unused parts are removed: a replica's own records, and its subtree down to the roots of other
//!    shards.

use crate::meta::keys::{NODE_KEYSPACE, engine_key};
use crate::meta::keyspace_rows::{
    KeyspaceState, delete_part, delete_state, parts, put, put_part, rows,
};
use crate::meta::replicas::{self, ReplicaKeyspaces, ReplicaRecord};
use crate::meta::runs::RunWriter;
use crate::meta::snapshot::RaftSnapshotReader;
use crate::meta::store::MetaStore;
use crate::{KeyspaceRead, record};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, Inode, Keyspace, ReplicaId};
use dfs_env::kv::Emit;
use dfs_env::{Env, KvOp, KvRead};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;

/// Records per transaction. It takes a few milliseconds, so flushes can run between batches.
const BATCH_RECORDS: usize = 2_000;

/// In a part's key, denotes the keyspace's own records. No inode has this number.
const OWN_RECORDS: Inode = Inode(0);
/// In a part's key, denotes a subtree whose root is unknown because of corruption. The subtree
/// stays until the entire keyspace is removed; until then, its row shows that the keyspace is
/// shared.
const UNKNOWN_TREE: Inode = Inode(u64::MAX);

/// Returns the next keys to delete, up to the given number, from the subtree that starts at the
/// given inode and ends at the roots of other shards. A record comes before the records through
/// which it is reached. An empty result means that nothing is left.
pub type TreeKeys = fn(&dyn KeyspaceRead, Inode, usize) -> Result<Vec<Bytes>>;

/// A Raft snapshot that has been written into a keyspace which no replica points to yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StagedKeyspace {
    /// The replica's record once it is adopted.
    pub record: ReplicaRecord,
}

impl MetaStore {
    /// Queues for removal the keyspaces that were being filled when the process exited (rule 2).
    /// Called at startup.
    pub async fn recover_keyspaces(&self, env: &Env) -> Result<()> {
        let ops: Vec<_> = rows(&*self.engine)?
            .into_iter()
            .filter(|(_, state)| *state == KeyspaceState::Filling)
            .map(|(keyspace, _)| put(keyspace, KeyspaceState::Removing))
            .collect();
        if ops.is_empty() {
            Ok(())
        } else {
            self.commit(env, ops).await
        }
    }

    /// Runs [`MetaStore::stage_raft_snapshot`] and [`MetaStore::adopt_staged`]. Durable on return.
    #[cfg(any(test, feature = "testing"))]
    pub async fn install_raft_snapshot(
        &self,
        env: &Env,
        path: &Path,
        replica: ReplicaId,
    ) -> Result<ReplicaRecord> {
        let staged = self.stage_raft_snapshot(env, path, replica).await?;
        match self.adopt_staged(env, &staged, None).await {
            Ok(record) => Ok(record),
            Err(error) => {
                self.discard_staged(env, staged).await?;
                Err(error)
            }
        }
    }

    /// Writes a Raft snapshot into a new keyspace. The replica is unchanged, even after a crash.
    ///
    /// # Errors
    /// `corrupt` if the snapshot is corrupt; the partial data is removed later. `failed` if the
    /// snapshot is older than the replica's state.
    pub async fn stage_raft_snapshot(
        &self,
        env: &Env,
        path: &Path,
        replica: ReplicaId,
    ) -> Result<StagedKeyspace> {
        let mut raft_snapshot = RaftSnapshotReader::open(&*env.disk, path).await?;
        let record = |keyspace| ReplicaRecord {
            group: raft_snapshot.meta.group,
            replica,
            keyspaces: ReplicaKeyspaces::single(keyspace),
            applied: raft_snapshot.meta.applied.clone(),
        };
        self.ensure_not_stale(&record(NODE_KEYSPACE))
            .map_err(|e| e.at(path.display()))?;
        let staged = StagedKeyspace {
            record: record(self.create_keyspace(env).await?),
        };
        match self
            .fill(env, staged.record.keyspaces.own, &mut raft_snapshot)
            .await
        {
            Ok(()) => Ok(staged),
            Err(error) => {
                self.discard_staged(env, staged).await?;
                Err(error)
            }
        }
    }

    /// Makes a staged Raft snapshot the replica's state. Durable on return. `root` is the root of
    /// the replica's previous subtree.
    ///
    /// # Errors
    /// `failed` if the replica's state is now newer; `no_space`, also while a flush is failing for
    /// lack of space. The snapshot stays staged, so the call can be retried.
    pub async fn adopt_staged(
        &self,
        env: &Env,
        staged: &StagedKeyspace,
        root: Option<Inode>,
    ) -> Result<ReplicaRecord> {
        let record = staged.record.clone();
        self.ensure_not_stale(&record)?;
        self.switch_keyspace(env, record.clone(), root).await?;
        Ok(record)
    }

    /// Queues a staged Raft snapshot for removal.
    pub async fn discard_staged(&self, env: &Env, staged: StagedKeyspace) -> Result<()> {
        let ops = vec![put(staged.record.keyspaces.own, KeyspaceState::Removing)];
        self.commit(env, ops).await
    }

    fn ensure_not_stale(&self, raft_snapshot: &ReplicaRecord) -> Result<()> {
        let group = raft_snapshot.group;
        let applied = self
            .replica(group)
            .map(|(current, _)| current.applied.position);
        if applied > Some(raft_snapshot.applied.position) {
            return Err(Error::failed(format!(
                "the Raft snapshot of group {group} is older than the replica's state"
            )));
        }
        Ok(())
    }

    /// Allocates an empty keyspace and durably marks it as being filled.
    pub(super) async fn create_keyspace(&self, env: &Env) -> Result<Keyspace> {
        let keyspace = self.state.write().allocate_keyspace();
        self.commit(env, vec![put(keyspace, KeyspaceState::Filling)])
            .await?;
        Ok(keyspace)
    }

    async fn fill(
        &self,
        env: &Env,
        keyspace: Keyspace,
        raft_snapshot: &mut RaftSnapshotReader,
    ) -> Result<()> {
        while let Some(records) = raft_snapshot.next().await? {
            for batch in records.chunks(BATCH_RECORDS) {
                let stored = |(key, value): &(Bytes, Bytes)| {
                    (engine_key(keyspace, key), record::with_checksum(key, value))
                };
                let batch = BTreeMap::from_iter(batch.iter().map(stored));
                let ingest = move |engine: &dyn KvRead, emit: &mut Emit<'_>| {
                    RunWriter::new(engine, emit)?.ingest(&batch)
                };
                self.change_runs(env, ingest).await??;
            }
        }
        Ok(())
    }

    /// Commits the one transaction that points a replica to its new keyspace (rule 1).
    pub(super) async fn switch_keyspace(
        &self,
        env: &Env,
        record: ReplicaRecord,
        root: Option<Inode>,
    ) -> Result<()> {
        let _no_flush = self.flush_lock.lock().await;
        if self.state.read().frozen.is_some() {
            let why = "cannot install the Raft snapshot: an earlier metadata flush failed for lack of \
                 disk space";
            return Err(Error::new(Code::NoSpace, why).hint("free space on the disk"));
        }
        if self.tombstone(record.group)? >= Some(record.replica) {
            return Err(Error::failed(format!(
                "replica {} of group {} was removed",
                record.replica, record.group
            )));
        }
        let mut ops = replicas::put(&record).to_vec();
        ops.push(delete_state(record.keyspaces.own));
        if let Some((old, _)) = self.replica(record.group) {
            ops.extend(self.release_keyspaces(record.group, old.keyspaces, root));
        }
        self.commit(env, ops).await?;
        // The active memtable may still hold changes to the old keyspace. They are flushed into it,
        // and its removal waits for that flush.
        self.adopt(record);
        Ok(())
    }

    /// Returns the operations that queue a replica's records for removal when it stops using its
    /// keyspaces (rule 4).
    pub(super) fn release_keyspaces(
        &self,
        group: GroupId,
        keyspaces: ReplicaKeyspaces,
        root: Option<Inode>,
    ) -> Vec<KvOp> {
        let others = self.replicas().into_iter();
        let others: Vec<ReplicaKeyspaces> = others
            .filter(|other| other.group != group)
            .map(|other| other.keyspaces)
            .collect();
        let used = |keyspace| others.iter().any(|keyspaces| keyspaces.uses(keyspace));
        let mut ops = Vec::new();
        let mut parts = Vec::new();
        for keyspace in keyspaces.distinct() {
            if !used(keyspace) {
                ops.push(put(keyspace, KeyspaceState::Removing));
                continue;
            }
            if keyspace == keyspaces.own {
                parts.push((keyspace, OWN_RECORDS));
            }
            if keyspace == keyspaces.tree {
                parts.push((keyspace, root.unwrap_or(UNKNOWN_TREE)));
            }
        }
        let frozen_count = self.state.read().frozen_count;
        let mut released = self.released_parts.lock();
        for (keyspace, root) in parts {
            ops.push(put_part(keyspace, root));
            released.insert((keyspace, root), frozen_count);
        }
        ops
    }

    /// Deletes one batch of the records that are queued for removal. Returns false if none can be
    /// deleted now. `tree` lists the keys of a subtree.
    pub async fn delete_next_batch(self: &Arc<Self>, env: &Env, tree: TreeKeys) -> Result<bool> {
        let _no_flush = self.flush_lock.lock().await;
        for (keyspace, state) in rows(&*self.engine)? {
            if state != KeyspaceState::Removing {
                continue;
            }
            match self.remove_keyspace(env, keyspace).await {
                // What is corrupt stays, and its keyspace is not reused.
                Err(error) if error.code == Code::Corrupt => {
                    tracing::debug!(%keyspace, %error, "cannot remove an unused keyspace");
                }
                removed => return removed,
            }
        }
        self.remove_part(env, tree).await
    }

    /// Deletes one batch from an unused keyspace. Returns false if none can be deleted yet.
    async fn remove_keyspace(&self, env: &Env, keyspace: Keyspace) -> Result<bool> {
        if self.has_unflushed_in(keyspace) {
            return Ok(false);
        }
        let all = (engine_key(keyspace, &[]), engine_key(keyspace.next(), &[]));
        if !self.remove_tables(env, vec![all]).await? {
            let parts = parts(&*self.engine)?.into_iter();
            let parts = parts.filter(|(of, _)| *of == keyspace);
            let mut ops = Vec::from_iter(parts.map(|(of, root)| delete_part(of, root)));
            ops.push(delete_state(keyspace));
            self.commit(env, ops).await?;
        }
        Ok(true)
    }

    /// Deletes one batch from an unused part of a shared keyspace. Returns false if none can be
    /// deleted yet.
    async fn remove_part(self: &Arc<Self>, env: &Env, tree: TreeKeys) -> Result<bool> {
        for (keyspace, root) in parts(&*self.engine)? {
            if root == UNKNOWN_TREE || !self.is_flushed_since_release(&(keyspace, root)) {
                continue;
            }
            match self.remove_from(env, tree, keyspace, root).await {
                // A part with a corrupt record stays until the entire keyspace is removed.
                Err(error) if error.code == Code::Corrupt => {
                    tracing::debug!(
                        %keyspace, %root, %error,
                        "cannot remove an unused part of a keyspace"
                    );
                }
                removed => return removed.map(|()| true),
            }
        }
        Ok(false)
    }

    async fn remove_from(
        self: &Arc<Self>,
        env: &Env,
        tree: TreeKeys,
        keyspace: Keyspace,
        root: Inode,
    ) -> Result<()> {
        let has_removed = if root == OWN_RECORDS {
            let ranges = ReplicaKeyspaces::own_ranges(keyspace);
            self.remove_tables(env, ranges.into()).await?
        } else {
            self.remove_tree_records(env, tree, keyspace, root).await?
        };
        if !has_removed {
            self.released_parts.lock().remove(&(keyspace, root));
            self.commit(env, vec![delete_part(keyspace, root)]).await?;
        }
        Ok(())
    }

    /// Deletes one batch from ranges of entire tables. Returns false if they are empty.
    async fn remove_tables(&self, env: &Env, ranges: Vec<(Bytes, Bytes)>) -> Result<bool> {
        let remove = move |engine: &dyn KvRead, emit: &mut Emit<'_>| {
            RunWriter::new(engine, emit)?.remove_tables(&ranges)
        };
        self.try_change_runs(env, remove).await
    }

    /// Deletes one batch of a subtree's records. Returns false if none is left.
    async fn remove_tree_records(
        self: &Arc<Self>,
        env: &Env,
        tree: TreeKeys,
        keyspace: Keyspace,
        root: Inode,
    ) -> Result<bool> {
        let view = self.view(ReplicaKeyspaces::single(keyspace))?;
        let keys = env
            .run_blocking(move || tree(&view, root, BATCH_RECORDS))
            .await?;
        if keys.is_empty() {
            return Ok(false);
        }
        let keys = BTreeSet::from_iter(keys.iter().map(|key| engine_key(keyspace, key)));
        let delete = move |engine: &dyn KvRead, emit: &mut Emit<'_>| {
            RunWriter::new(engine, emit)?.write(keys.iter().map(|key| (&key[..], None)))
        };
        self.try_change_runs(env, delete).await.map(|_| true)
    }

    /// Returns true if everything that a replica wrote before it released this part has been
    /// flushed.
    fn is_flushed_since_release(&self, part: &(Keyspace, Inode)) -> bool {
        let flushed_count = self.state.read().flushed_count;
        self.released_parts
            .lock()
            .get(part)
            .is_none_or(|released| *released < flushed_count)
    }

    pub(super) async fn commit(&self, env: &Env, ops: Vec<KvOp>) -> Result<()> {
        let engine = self.engine.clone();
        let done = env.run_blocking(move || engine.commit(ops)).await;
        match done {
            Err(error) if error.code != Code::NoSpace => Err(self.fatal(error)),
            done => done,
        }
    }
}
