//! Serves reads at and below `DIR/.snap`; see [`as_of`].
//!
//! The read level applies only to the first step, in the shard of DIR. What a snapshot shows never
//! changes, so a later step takes the local replica of its shard, without a read barrier, if that
//! has the snapshot's row. Otherwise it asks the leader. The reads of a batch travel together.

use crate::caller::Caller;
use crate::meta::by_id::origin::SHARD_TIMEOUT;
use crate::meta::component::Meta;
use crate::storage::GroupView;
use crate::txn::step::unexpected_rejection;
use dfs_core::error::{Error, Reason, Result};
use dfs_core::limits::PAGE_BYTES_MAX;
use dfs_core::types::{DfsPath, GroupId, ReadLevel, SnapshotId};
use dfs_proto::ClientResponse;
use dfs_shard::read::as_of::{
    self, PendingRead, ReadProgress, ResumedReads, SnapshotAnswer, SnapshotQuery,
};
use dfs_shard::schema::command::Principal;
use dfs_shard::txn::call;
use dfs_store::KeyspaceRead;
use futures::future::BoxFuture;
use std::collections::{BTreeSet, VecDeque};

/// Steps after which a batch returns the results that it has, if it has any.
const BATCH_STEPS_MAX: usize = 32;
/// Records whose shards a node remembers, at about 50 bytes each.
const REMEMBERED_RECORDS_MAX: usize = 16_384;

impl Meta {
    /// Serves one read. The response to a `Resolve` is the list of the file's versions.
    pub(super) async fn read_snapshot(
        &self,
        caller: &Caller,
        path: DfsPath,
        query: SnapshotQuery,
        level: ReadLevel,
    ) -> Result<ClientResponse> {
        let reads = self.read_snapshots(caller, vec![(path, query)], level);
        Ok(match reads.await?.remove(0)? {
            SnapshotAnswer::Stat(info) => ClientResponse::Stat(*info),
            SnapshotAnswer::List { dir, entries, more } => ClientResponse::List {
                dir,
                entries,
                more,
                time: self.env.clock.wall(),
                position: None,
                validator: None,
            },
            SnapshotAnswer::Resolve(content) => ClientResponse::Versions(vec![content.file]),
            SnapshotAnswer::Xattrs(xattrs) => ClientResponse::Xattrs(xattrs),
            SnapshotAnswer::Policies(policies) => ClientResponse::Policy(policies),
            SnapshotAnswer::Documents(info) => ClientResponse::Documents(info),
            SnapshotAnswer::Access(report) => ClientResponse::Access(*report),
        })
    }

    /// Returns the results of one or more of the first `reads`, which must not be empty.
    ///
    /// # Errors
    /// A transient failure of the first read.
    pub(super) fn read_snapshots<'a>(
        &'a self,
        caller: &'a Caller,
        reads: Vec<(DfsPath, SnapshotQuery)>,
        level: ReadLevel,
    ) -> BoxFuture<'a, Result<Vec<Result<SnapshotAnswer>>>> {
        Box::pin(async move {
            let shard = self.shard_to_read(&reads[0].0, level)?;
            // No split would take this load off the shard.
            shard.load.record(reads.len() as u64, |_| None);
            let user = caller.principal();
            let start = move |view: &dyn KeyspaceRead| as_of::start_reads(view, &user, &reads);
            let started = shard.read_names(level, start).await?;
            self.finish_snapshot_reads(&caller.principal(), started)
                .await
        })
    }

    /// Like [`Self::read_snapshots`], for reads that have started.
    pub(super) async fn finish_snapshot_reads(
        &self,
        user: &Principal,
        mut reads: Vec<ReadProgress>,
    ) -> Result<Vec<Result<SnapshotAnswer>>> {
        if let Some(ReadProgress::Done(Err(error))) = reads.first()
            && error.code.is_retryable()
        {
            return Err(error.clone());
        }
        let mut steps = 0;
        while let Some(next) = reads.iter().position(|read| read.pending().is_some()) {
            if next > 0 && steps >= BATCH_STEPS_MAX {
                break;
            }
            steps += 1;
            match Box::pin(self.advance_first(user, &mut reads[next..])).await {
                Ok(()) => {}
                Err(error) if next == 0 => return Err(error),
                // The client asks for the rest again.
                Err(_) => break,
            }
            let mut bytes = 0;
            reads.retain(|read| {
                let fits = bytes < PAGE_BYTES_MAX;
                bytes += read.content_bytes();
                fits
            });
        }
        let results = reads.into_iter().map_while(|read| match read {
            ReadProgress::Done(result) => Some(result),
            ReadProgress::Pending(_) => None,
        });
        Ok(results.collect())
    }

    /// Advances the first read in the shard that has its next record, along with the other reads
    /// that are headed the same way. Tries the likely shards, and then all that may have the record.
    ///
    /// # Errors
    /// No shard has the record, and one has failed to respond.
    async fn advance_first(&self, user: &Principal, reads: &mut [ReadProgress]) -> Result<()> {
        let first = reads[0].pending().expect("the read is pending").clone();
        let route = |read: &PendingRead| (read.snapshot, read.origin, read.hint);
        let mut positions = Vec::new();
        let mut batch = Vec::new();
        for (position, read) in reads.iter().enumerate() {
            if let Some(read) = read.pending().filter(|read| route(read) == route(&first)) {
                positions.push(position);
                batch.push(read.clone());
            }
        }
        let record = (first.snapshot, first.next_record());
        let remembered = self.snapshot_records.lock().get(&record).copied();
        let likely = [first.hint, remembered, Some(first.origin.shard)];
        let mut candidates: VecDeque<GroupId> = likely.into_iter().flatten().collect();
        let mut asked = BTreeSet::new();
        let mut failure = None;
        while let Some(shard) = candidates.pop_front() {
            if !asked.insert(shard) {
                continue;
            }
            let resumed = match self.resume_in(shard, user, first.snapshot, &batch).await {
                Ok(Some(resumed)) => resumed,
                Ok(None) => continue,
                Err(error) => {
                    failure = failure.or(Some(error));
                    continue;
                }
            };
            let after = resumed.reads.first().ok_or_else(unexpected_answer)?;
            if after.pending().is_some_and(|it| it.steps == first.steps) {
                candidates.extend(resumed.splits);
                continue;
            }
            if asked.len() > 1 {
                self.remember_record(record, shard);
            }
            for (position, read) in positions.into_iter().zip(resumed.reads) {
                reads[position] = read;
            }
            return Ok(());
        }
        if let Some(error) = failure {
            return Err(error);
        }
        let home = first.home.origin.shard;
        let at_home = self.resume_at_leader(home, user, first.snapshot, &[]);
        let reason = match at_home.await? {
            Some(_) => Reason::SnapshotCorrupt,
            None => Reason::NoSuchSnapshot,
        };
        reads[0] = ReadProgress::Done(Err(reason.at(&first.path)));
        Ok(())
    }

    fn remember_record(&self, record: (SnapshotId, u64), shard: GroupId) {
        let mut records = self.snapshot_records.lock();
        if records.len() == REMEMBERED_RECORDS_MAX {
            records.clear();
        }
        records.insert(record, shard);
    }

    /// Resumes reads in one shard; `None` if its leader has no row of the snapshot.
    async fn resume_in(
        &self,
        shard: GroupId,
        user: &Principal,
        snapshot: SnapshotId,
        reads: &[PendingRead],
    ) -> Result<Option<ResumedReads>> {
        let local = self.replicas.local_shard(shard);
        if let Some(local) = local.filter(|local| local.machine.has_state()) {
            let user = user.clone();
            let reads = reads.to_vec();
            let resume = move |view: &GroupView| as_of::resume_reads(view, &user, snapshot, reads);
            if let Ok(Some(resumed)) = local.read(ReadLevel::Stale, resume).await {
                return Ok(Some(resumed));
            }
        }
        self.resume_at_leader(shard, user, snapshot, reads).await
    }

    async fn resume_at_leader(
        &self,
        shard: GroupId,
        user: &Principal,
        snapshot: SnapshotId,
        reads: &[PendingRead],
    ) -> Result<Option<ResumedReads>> {
        let query = call::ResumeReads {
            user: user.clone(),
            snapshot,
            reads: reads.to_vec(),
        };
        let sent = self.coordinator.send_query(shard, query);
        let error = match tokio::time::timeout(SHARD_TIMEOUT, sent).await {
            Ok(Ok(Ok(resumed))) => return Ok(resumed),
            Ok(Ok(Err(why))) => unexpected_rejection(why),
            Ok(Err(error)) => error,
            Err(_) => Reason::ShardUnreachable { shard }.into(),
        };
        if self.is_destroyed(shard).await {
            Ok(None)
        } else {
            Err(error)
        }
    }
}

/// Returns the error for an answer that does not fit its query.
pub(super) fn unexpected_answer() -> Error {
    Error::failed("unexpected response to a read")
}
