//! The memtable flush: freezes the memtable of all groups at one instant and writes it to the KV
//! engine in one synced transaction. Also merges the sorted runs that flushes leave.

use crate::meta::keys::NODE_KEYSPACE;
use crate::meta::memtable::SharedMemtable;
use crate::meta::replicas::{self, ReplicaRecord};
use crate::meta::runs::{Manifest, MergeBacklog, RunWriter};
use crate::meta::store::MetaStore;
use crate::wal::Wal;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_env::kv::Emit;
use dfs_env::{Env, KvOp, KvRead};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The size of one flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushStats {
    /// Records written or deleted.
    pub records: usize,
    /// Memory used by the frozen memtable, bytes.
    pub bytes: usize,
}

/// A frozen memtable and the replica records as of the same instant (invariant 1).
#[derive(Clone)]
pub(super) struct FlushJob {
    pub memtable: Arc<SharedMemtable>,
    pub replicas: Vec<ReplicaRecord>,
}

impl MetaStore {
    /// Flushes everything applied so far, and returns once the transaction is synced. Flushes are
    /// serialized. Returns at once if there is nothing to flush.
    ///
    /// # Errors
    /// `no_space` if the engine is full, or `busy` if it has too many readers: nothing was changed, and the next flush retries the frozen
    /// memtable. Any other engine failure stops the process.
    pub async fn flush(&self, env: &Env, wal: &Wal) -> Result<FlushStats> {
        let _only = self.flush_lock.lock().await;
        // First retry the memtable that a failed flush left frozen; it is older than the active
        // one.
        if self.state.read().frozen.is_some() {
            self.flush_once(env, wal).await?;
        }
        self.flush_once(env, wal).await
    }

    async fn flush_once(&self, env: &Env, wal: &Wal) -> Result<FlushStats> {
        let Some(job) = self.freeze() else {
            return Ok(FlushStats::default());
        };
        // A group that was just split off has its bootstrap state in its parent's log, and no
        // entries of its own yet.
        let logged = |replica: &&ReplicaRecord| replica.applied.position.term > 0;
        for replica in job.replicas.iter().filter(logged) {
            wal.wait_synced(replica.group, replica.applied.position.index)
                .await;
        }
        let frozen = job.clone();
        let write = move |engine: &dyn KvRead, emit: &mut Emit<'_>| frozen.write(engine, emit);
        let stats = self.change_runs(env, write).await?;
        for replica in &job.replicas {
            wal.uncache(replica.group, replica.applied.position.index);
        }
        self.finish_flush(job);
        Ok(stats)
    }

    /// Frees the memory of the last flushed memtable, which the active one would otherwise reuse.
    pub fn release_free_blocks(&self) {
        let blocks = self.state.read().active.read().take_free_blocks();
        // Not under the locks, which every publish needs.
        drop(blocks);
    }

    /// Runs one step of a merge of sorted runs, if one is due. Returns what is left to do. It does nothing
    /// for a backlog below `least`.
    ///
    /// # Errors
    /// As [`MetaStore::flush`]. The merge then waits for the next flush.
    pub async fn merge_runs(&self, env: &Env, least: MergeBacklog) -> Result<MergeBacklog> {
        if !self.may_merge.swap(false, Ordering::Relaxed) || self.merge_backlog()? < least {
            return Ok(MergeBacklog::Empty);
        }
        let step = |engine: &dyn KvRead, emit: &mut Emit<'_>| {
            let step_bytes = Manifest::load(engine)?.merge_step_bytes();
            RunWriter::new(engine, emit)?.merge_step(step_bytes)
        };
        self.change_runs(env, step).await
    }

    /// Returns how far the merges are behind the flushes.
    ///
    /// # Errors
    /// `corrupt` if the list of runs is; `busy` if the engine has too many readers.
    pub fn merge_backlog(&self) -> Result<MergeBacklog> {
        Ok(Manifest::load(&*self.engine.begin_read()?)?.backlog())
    }

    /// Commits the operations that `change` derives from the newest state of the engine.
    ///
    /// # Errors
    /// `no_space` or `busy`, without a change. Any other failure stops the process.
    pub(super) async fn change_runs<T: Send + 'static>(
        &self,
        env: &Env,
        change: impl Fn(&dyn KvRead, &mut Emit<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let changed = self.try_change_runs(env, change).await;
        changed.map_err(|error| {
            if error.code == Code::Corrupt {
                self.engine.mark_corrupt(&error.message);
                return self.fatal(error);
            }
            error
        })
    }

    /// Like [`Self::change_runs`], for work that may stay undone. Also returns `corrupt`, unless the
    /// engine has failed.
    pub(super) async fn try_change_runs<T: Send + 'static>(
        &self,
        env: &Env,
        change: impl Fn(&dyn KvRead, &mut Emit<'_>) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let engine = self.engine.clone();
        let lock = self.runs_lock.clone();
        let commit = move || {
            let _only = lock.lock();
            let before = engine.begin_read()?;
            let mut result = None;
            engine.commit_with(&mut |emit| {
                result = Some(change(&*before, emit)?);
                Ok(())
            })?;
            Ok::<_, Error>(result.expect("a commit has run its producer"))
        };
        match env.run_blocking(commit).await {
            Ok(result) => {
                self.may_merge.store(true, Ordering::Relaxed);
                Ok(result)
            }
            Err(error) if matches!(error.code, Code::NoSpace | Code::Busy) => Err(error),
            Err(error) if error.code == Code::Corrupt && self.engine.begin_read().is_ok() => {
                Err(error)
            }
            Err(error) => Err(self.fatal(error)),
        }
    }

    /// Freezes the active memtable; `None` if there is nothing to flush. If a failed flush left a
    /// memtable frozen, returns that one again, with the replica records it was frozen with.
    pub(super) fn freeze(&self) -> Option<FlushJob> {
        let mut state = self.state.write();
        if let Some(memtable) = &state.frozen {
            let memtable = memtable.clone();
            let replicas = self.frozen_replicas.lock().clone();
            return Some(FlushJob { memtable, replicas });
        }
        let replicas: Vec<_> = state
            .replicas
            .values_mut()
            .filter_map(|replica| {
                std::mem::take(&mut replica.dirty).then(|| replica.current.clone())
            })
            .collect();
        // Records without a replica belong to a keyspace that a Raft snapshot has replaced. They
        // are flushed too, because the removal of that keyspace waits for them.
        if replicas.is_empty() && state.active.read().len() == 0 {
            return None;
        }
        let next = Arc::new(state.active.read().successor().into());
        let memtable = std::mem::replace(&mut state.active, next);
        state.frozen = Some(memtable.clone());
        state.frozen_count += 1;
        self.frozen_replicas.lock().clone_from(&replicas);
        Some(FlushJob { memtable, replicas })
    }

    /// Drops the frozen memtable once it is in the engine. New read views no longer consult it.
    pub(super) fn finish_flush(&self, job: FlushJob) {
        let mut state = self.state.write();
        state.frozen = None;
        state.flushed_count = state.frozen_count;
        for record in job.replicas {
            if let Some(replica) = state.replicas.get_mut(&record.group) {
                replica.flushed = record;
            }
        }
        drop(state);
        self.space_freed.notify_waiters();
    }
}

impl FlushJob {
    /// Emits the transaction of the flush.
    pub(super) fn write(&self, engine: &dyn KvRead, emit: &mut Emit<'_>) -> Result<FlushStats> {
        let memtable = self.memtable.read();
        (self.replicas.iter().flat_map(replicas::put)).try_for_each(&mut *emit)?;
        let mut records = memtable.newest().peekable();
        let own_prefix = NODE_KEYSPACE.0.to_be_bytes();
        while let Some(record) = records.next_if(|it| it.key.starts_with(&own_prefix)) {
            let key = Bytes::copy_from_slice(record.key);
            emit(match record.value {
                Some(value) => KvOp::Put(key, Bytes::copy_from_slice(value)),
                None => KvOp::Delete(key),
            })?;
        }
        RunWriter::new(engine, emit)?.write(records.map(|record| (record.key, record.value)))?;
        Ok(FlushStats {
            records: memtable.len(),
            bytes: memtable.bytes(),
        })
    }
}
