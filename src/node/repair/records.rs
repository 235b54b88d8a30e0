//! Checks the records of local replicas and the bytes of local chunks, and repairs corrupt records.
//! Called by fsck on all nodes, by the local scrubber, and when a read finds a corrupt record.
//!
//! # Corrupt records
//! A replica with corrupt records keeps voting and appending, because its log is intact. It cannot
//! serve all reads or build a Raft snapshot. So it transfers leadership away and fetches the
//! corrupt records from the other replicas; a record's own checksum shows whether their copy is the
//! same record. This also works if all replicas are corrupt in different records.
//!
//! If a replica cannot be repaired record by record, it is marked for replacement, provided that
//! the leader's records are intact. The group then replaces it with a Raft snapshot, one replica at
//! a time. If the leader's records are corrupt too, nothing is discarded: one replica may still
//! have what another has lost, and an operator must step in.
//!
//! A replica that cannot apply its next entry because of corruption pauses applying and keeps
//! voting. If that lasts too long, it stops and is restarted unchanged, because its group may need
//! its vote. On a full disk it stops at once, and restarts when there is space or it is repaired.
//! Otherwise it would append entries without purging any, until all groups on the node stall.

use crate::repair::component::Repair;
use crate::replica::manager::RunningReplica;
use crate::replica::state_machine::no_replica;
use crate::replica::state_machine::suspects::RECHECK_AFTER;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::MIB;
use dfs_core::types::{ChunkHash, GroupId, NodeId, ReplicaId};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::{CheckedChunks, CheckedRecords, FsckReport, call};
use dfs_store::KeyspaceRead;
use dfs_store::chunks::ChunkCheckReport;
use dfs_store::meta::CorruptRecord;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Chunk bytes verified per request: a few seconds on a slow disk.
const BYTES_PER_REQUEST: u64 = 256 * MIB;
/// Timeout for reading all records of a replica: a hundred million at a few microseconds each.
const RECORD_CHECK_TIMEOUT: Duration = Duration::from_secs(900);
/// Timeout for a leadership transfer.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for fetching one record.
const RECORD_FETCH_TIMEOUT: Duration = Duration::from_secs(5);
/// Most records repaired individually. A replica with more corruption is better replaced.
const REPAIRED_RECORDS_MAX: usize = 10_000;
/// Interval between attempts to reach the new leader, and their number.
const LEADER_RETRY_INTERVAL: Duration = Duration::from_millis(200);
const LEADER_RETRIES_MAX: u32 = 25;

/// Repairs replicas that are suspected of corrupt records.
#[derive(Default)]
pub(crate) struct RecordRepairWorker {
    /// The group to repair next, and the reason.
    suspect: Option<(GroupId, String)>,
}

impl Worker for RecordRepairWorker {
    type Component = Repair;
    const NAME: &'static str = "record repair";

    async fn wait(&mut self, repair: &Arc<Repair>) {
        self.suspect = Some(repair.replicas.suspects().next().await);
    }

    async fn work(&mut self, repair: &Arc<Repair>, errors: &Errors) {
        let Some((group, why)) = self.suspect.take() else {
            return;
        };
        tracing::error!(%group, %why, "a local replica has corrupt records");
        if let Err(error) = repair.repair_or_replace_replica(group, &why).await {
            tracing::error!(%group, %error, "cannot repair the corrupt replica");
            errors.record(&error);
            repair
                .replicas
                .suspects()
                .defer(group, repair.env.clock.now() + RECHECK_AFTER);
        }
    }

    fn queue_length(repair: &Repair) -> Option<u64> {
        Some(repair.replicas.suspects().count())
    }
}

impl Repair {
    /// Checks all records of a local replica. Corruption is reported in the result, not as an
    /// error.
    ///
    /// # Errors
    /// `redirect` if there is no such replica or it is uninitialized; otherwise whatever prevents
    /// the check.
    pub(crate) async fn check_records(&self, group: GroupId) -> Result<CheckedRecords> {
        let running = self
            .replicas
            .running(group)
            .ok_or_else(|| no_replica(group))?;
        if !running.machine().has_state() {
            let why =
                format!("the replica of group {group} is waiting for its first Raft snapshot");
            return Err(Error::new(Code::Redirect, why));
        }
        self.env.run_blocking(move || check_replica(&running)).await
    }

    /// Checks the records of all local replicas, and marks corrupt replicas as suspect.
    pub(super) async fn scrub_records(&self) -> Result<()> {
        for (group, running) in self.replicas.all() {
            let checked = match self.check_records(group).await {
                Ok(checked) => checked,
                Err(error) if error.code == Code::Redirect => continue,
                Err(error) => return Err(error),
            };
            if let Some(first) = checked.report.problems.first() {
                let suspects = self.replicas.suspects();
                suspects.suspect(group, first.clone(), self.env.clock.now());
                let problems = checked.report.problems.len();
                tracing::error!(%group, replica = %running.raft().status().replica, problems,
                    %first, "scrub found corrupt records");
            }
        }
        Ok(())
    }

    /// Verifies one batch of local chunks, starting at a hash.
    pub(crate) async fn verify_local_chunks(&self, from: ChunkHash) -> Result<CheckedChunks> {
        let ChunkCheckReport {
            chunks,
            bytes,
            problems,
            next,
        } = self
            .storage
            .chunk_store()
            .check_from(from, BYTES_PER_REQUEST)
            .await?;
        if !problems.is_empty() {
            // The scan replaces the corrupt copies, or finds their chunks lost.
            self.chunks.repair_queue().request_scan();
        }
        Ok(CheckedChunks {
            chunks,
            bytes,
            problems,
            next,
        })
    }

    /// Checks the records of a group's other voters, and adds the problems to the report.
    /// Returns whether they have all responded.
    pub(crate) async fn check_follower_records(
        &self,
        group: GroupId,
        report: &mut FsckReport,
    ) -> bool {
        let members = self.replicas.raft(group).map(|raft| raft.members());
        let voters = members.into_iter().flat_map(|members| members.voters);
        let nodes = voters
            .map(|(_, node)| node)
            .filter(|id| *id != self.local.id);
        let checks = nodes.map(|node| async move {
            let request = call::CheckRecords { group };
            let checked = self
                .cluster
                .peers()
                .call(node, request, RECORD_CHECK_TIMEOUT)
                .await;
            (node, checked)
        });
        let checks = join_all(checks).await;
        let all_responded = checks.iter().all(|(_, checked)| checked.is_ok());
        for (node, checked) in checks {
            let problems = match checked {
                Ok(checked) => checked.report.problems,
                Err(error) => vec![format!("its records could not be checked ({error})")],
            };
            let labelled = problems.into_iter();
            let labelled = labelled.map(|problem| format!("node {node}, group {group}: {problem}"));
            report.problems.extend(labelled);
        }
        all_responded
    }

    /// Repairs a corrupt replica, or marks it for replacement.
    async fn repair_or_replace_replica(&self, group: GroupId, why: &str) -> Result<()> {
        let Some(raft) = self.replicas.raft(group) else {
            return Ok(());
        };
        let status = raft.status();
        if status.voters.len() < 2 {
            return Err(Error::corrupt("there is no other replica"));
        }
        if let Err(error) = raft.step_down(LEADER_TRANSFER_TIMEOUT).await {
            tracing::warn!(
                %group, %error,
                "cannot transfer leadership away from a corrupt replica yet"
            );
        }
        if self.replicas.is_broken(group, status.replica) {
            // The replica is already being replaced.
            return Ok(());
        }
        let others = status.voters.iter().map(|(_, node)| *node);
        let others: Vec<NodeId> = others.filter(|id| *id != self.local.id).collect();
        let repaired = match self.repair_records(group, status.replica, &others).await {
            // The corrupt records cannot even be listed.
            Err(error) if error.code == Code::Corrupt => 0,
            repaired => repaired?,
        };
        if self.check_records(group).await?.report.problems.is_empty() {
            let running = self.replicas.running(group);
            if repaired > 0 {
                tracing::warn!(%group, repaired, "repaired corrupt records");
                if let Some(running) = running {
                    running.machine().mark_repaired();
                }
                self.replicas.suspects().clear(group);
                return Ok(());
            }
            if !running.is_some_and(|running| running.machine().is_stuck()) {
                return Err(Error::corrupt("the record check finds no corruption"));
            }
        }
        let leader = self.check_leader_records(group).await?;
        if let Some(problem) = leader.report.problems.first() {
            let why = format!("the leader's records are corrupt too ({problem})");
            return Err(Error::corrupt(why));
        }
        let why = format!("corrupt records: {why}");
        self.replicas.mark_broken(group, status.replica, why);
        self.local.heartbeat_now.notify_one();
        Ok(())
    }

    /// Repairs the corrupt records of a local replica from other nodes. Returns how many were
    /// repaired.
    async fn repair_records(
        &self,
        group: GroupId,
        replica: ReplicaId,
        others: &[NodeId],
    ) -> Result<usize> {
        let store = self.storage.meta_store().clone();
        let find = move || store.corrupt_records(group, REPAIRED_RECORDS_MAX);
        let mut others = others.to_vec();
        let mut repaired = 0;
        for corrupt in self.env.run_blocking(find).await? {
            let done = self.repair_record(group, replica, &mut others, &corrupt);
            repaired += usize::from(done.await?);
        }
        Ok(repaired)
    }

    /// Repairs one record. Removes nodes that do not respond from `others`.
    async fn repair_record(
        &self,
        group: GroupId,
        replica: ReplicaId,
        others: &mut Vec<NodeId>,
        corrupt: &CorruptRecord,
    ) -> Result<bool> {
        let key = corrupt.key.clone();
        let request = call::Record { group, key };
        for node in others.clone() {
            match self
                .cluster
                .peers()
                .call(node, request.clone(), RECORD_FETCH_TIMEOUT)
                .await
            {
                Ok(Some(value)) => {
                    if self
                        .storage
                        .meta_store()
                        .repair_record((group, replica), corrupt, &value)?
                    {
                        return Ok(true);
                    }
                }
                // A later entry has changed the record there, and this replica will apply that
                // entry too.
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(%group, %node, %error, "cannot fetch a record for repair");
                    if error.code == Code::Unavailable {
                        others.retain(|other| *other != node);
                    }
                }
            }
        }
        Ok(false)
    }

    /// Reads a record of a local replica for a peer whose copy is corrupt. The replica need not be
    /// running.
    pub(crate) async fn read_record_for_peer(
        &self,
        group: GroupId,
        key: Bytes,
    ) -> Result<Option<Bytes>> {
        let store = self.storage.meta_store().clone();
        let read = move || match store.replica_view(group)? {
            Some((_, view)) => view.get(&key),
            None => Err(no_replica(group)),
        };
        self.env.run_blocking(read).await
    }

    /// Has the group's leader, which is another node, check its own records.
    async fn check_leader_records(&self, group: GroupId) -> Result<CheckedRecords> {
        let mut retries = 0;
        loop {
            match self
                .cluster
                .call_leader(
                    group,
                    call::CheckLeaderRecords { group },
                    RECORD_CHECK_TIMEOUT,
                )
                .await
            {
                Ok(checked) => return Ok(checked),
                // Leadership has just been transferred.
                Err(_) if retries < LEADER_RETRIES_MAX => retries += 1,
                Err(error) => return Err(error),
            }
            tokio::time::sleep(LEADER_RETRY_INTERVAL).await;
        }
    }

    /// Confirms leadership, then checks the local records.
    pub(crate) async fn check_records_as_leader(&self, group: GroupId) -> Result<CheckedRecords> {
        let raft = self.replicas.ensure_leader(group)?;
        raft.read_barrier().await?;
        self.check_records(group).await
    }
}

fn check_replica(running: &RunningReplica) -> Result<CheckedRecords> {
    let (mark, view) = running.machine().state()?;
    let report = match running {
        // Reading a record verifies its checksum.
        RunningReplica::Root(_) => {
            (view.scan(&[], None, &mut |_, _| Ok(true))).map(|()| FsckReport::default())
        }
        RunningReplica::Shard(_) => check_shard(&view),
    };
    Ok(CheckedRecords {
        applied: mark.position.index,
        report: report.or_else(as_problem)?,
    })
}

fn check_shard(view: &dyn KeyspaceRead) -> Result<FsckReport> {
    dfs_shard::check::check(&dfs_shard::ShardView::new(view)?)
}

/// Converts corruption that aborts a check into a finding of that check.
fn as_problem(error: Error) -> Result<FsckReport> {
    if error.code != Code::Corrupt {
        return Err(error);
    }
    Ok(FsckReport {
        problems: vec![error.to_string()],
        ..FsckReport::default()
    })
}
