//! The memtable flush: freezes the memtable of all groups at one instant and writes it to the KV
//! engine in one synced transaction.

use crate::meta::arena::Record;
use crate::meta::memtable::{Memtable, SharedMemtable};
use crate::meta::replicas::{self, ReplicaRecord};
use crate::meta::store::MetaStore;
use crate::wal::Wal;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_env::{Env, KvOp};
use std::sync::Arc;

/// Records that [`packed`] reorders together. Their pages fit into the processor's cache.
const PACKING_BLOCK_RECORDS: usize = 2_048;
/// LMDB splits pages with larger records by size, and two passes do not fill those better.
const PACKED_RECORD_BYTES_MAX: usize = 200;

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

/// Returns the engine operations that flush a frozen memtable.
pub(super) fn operations(
    memtable: &Memtable,
    replicas: &[ReplicaRecord],
) -> impl Iterator<Item = KvOp> {
    let records = packed(memtable.newest()).map(|record| {
        let key = Bytes::copy_from_slice(record.key);
        match record.value {
            Some(value) => KvOp::Put(key, Bytes::copy_from_slice(value)),
            None => KvOp::Delete(key),
        }
    });
    replicas.iter().flat_map(replicas::put).chain(records)
}

/// Reorders sorted records so that they fill the pages of a B-tree.
///
/// Most new keys come in ascending runs. LMDB splits a page in the middle unless the new key is its
/// last, so such a run leaves its pages half empty. Here, four of each seven records go first, and
/// the others then fill those pages to 7/8.
fn packed<'a>(mut sorted: impl Iterator<Item = Record<'a>>) -> impl Iterator<Item = Record<'a>> {
    let blocks = std::iter::from_fn(move || {
        let mut first = Vec::new();
        let mut second = Vec::new();
        for (index, record) in sorted.by_ref().take(PACKING_BLOCK_RECORDS).enumerate() {
            let is_small = |value: &[u8]| record.key.len() + value.len() <= PACKED_RECORD_BYTES_MAX;
            if index % 7 % 2 == 1 && record.value.is_some_and(is_small) {
                second.push(record);
            } else {
                first.push(record);
            }
        }
        (!first.is_empty()).then(|| first.into_iter().chain(second))
    });
    blocks.flatten()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_env::KvEngine;
    use dfs_env::kv::LmdbEngine;

    #[test]
    fn ascending_keys_in_the_middle_of_the_tree_fill_their_pages() {
        const RECORDS: u64 = 20_000;
        const VALUE: [u8; 100] = [0; 100];
        let dir = tempfile::tempdir().unwrap();
        let engine = LmdbEngine::open(dir.path(), 64 << 20).unwrap();
        engine
            .commit(vec![KvOp::Put("z".into(), Bytes::new())])
            .unwrap();
        let mut memtable = Memtable::default();
        for key in 0..RECORDS {
            let record = Record {
                sequence: 1,
                key: &key.to_be_bytes(),
                value: Some(&VALUE),
            };
            memtable.insert(record, &[].into());
        }
        assert_eq!(operations(&memtable, &[]).count() as u64, RECORDS);
        engine.commit_iter(&mut operations(&memtable, &[])).unwrap();
        // A record takes 118 bytes in a page.
        let bytes = engine.used_bytes().unwrap() / RECORDS;
        assert!(bytes < 160, "{bytes} bytes for each record");
    }
}
