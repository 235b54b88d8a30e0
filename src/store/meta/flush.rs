//! The memtable flush: freezes the memtable of all groups at one instant and writes it to the KV
//! engine in one synced transaction.

use crate::meta::memtable::{Memtable, SharedMemtable};
use crate::meta::replicas::{self, ReplicaRecord};
use crate::meta::store::MetaStore;
use crate::wal::Wal;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_env::{Env, KvOp};
use std::sync::Arc;

/// The size of one flush.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FlushStats {
    /// Records written or deleted.
    pub records: usize,
    /// Memory used by the frozen memtable, bytes.
    pub bytes: usize,
}

/// A frozen memtable and the replica records as of the same instant (invariant 1).
pub(super) struct FlushJob {
    pub memtable: Arc<SharedMemtable>,
    pub replicas: Vec<ReplicaRecord>,
}

impl MetaStore {
    /// Flushes everything applied so far, and returns once the transaction is synced. Flushes are
    /// serialized. Returns at once if there is nothing to flush.
    ///
    /// # Errors
    /// `no_space` if the engine is full: nothing was changed, and the next flush retries the frozen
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
        let engine = self.engine.clone();
        let memtable = job.memtable.clone();
        let records = job.replicas.clone();
        let committed = env
            .run_blocking(move || {
                let memtable = memtable.read();
                engine.commit_iter(&mut operations(&memtable, &records))?;
                Ok::<_, Error>(FlushStats {
                    records: memtable.len(),
                    bytes: memtable.bytes(),
                })
            })
            .await;
        match committed {
            Ok(stats) => {
                for replica in &job.replicas {
                    wal.uncache(replica.group, replica.applied.position.index);
                }
                self.finish_flush(job);
                Ok(stats)
            }
            Err(error) if error.code == Code::NoSpace => Err(error),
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
        let memtable = std::mem::take(&mut state.active);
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

/// Returns the engine operations that flush a frozen memtable, in key order.
pub(super) fn operations(
    memtable: &Memtable,
    replicas: &[ReplicaRecord],
) -> impl Iterator<Item = KvOp> {
    let records = memtable.newest().map(|record| {
        let key = Bytes::copy_from_slice(record.key);
        match record.value {
            Some(value) => KvOp::Put(key, Bytes::copy_from_slice(value)),
            None => KvOp::Delete(key),
        }
    });
    replicas.iter().flat_map(replicas::put).chain(records)
}
