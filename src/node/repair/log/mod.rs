//! Repairs replicas that could not be opened because their logs are corrupt. It fetches corrupt
//! entries, and whatever a torn tail may have held, from the group's other nodes. It runs once
//! after startup, until no replica is waiting. Corrupt records are repaired elsewhere, while the
//! replica runs.
//!
//! All nodes of a group may be waiting for each other with the group closed. The requests used here
//! ([`call::Entries`], [`call::LogEnd`]) are therefore served from the log alone.
//!
//! # Identifying an entry
//! An entry at the same position is the same entry, because a term has one leader and that leader
//! proposes one entry per index. If the position is unreadable too, the entry is taken from a log
//! whose next entry has the same position as the local next entry (Raft's log matching property).
//!
//! # Torn tail
//! The lost part of the last batch may have been acknowledged and counted towards a quorum. So the
//! replica stays closed until all other voters have reported where their logs end, and it has every
//! entry of the most up-to-date log. Any entry committed with its help is in one of those logs, and
//! therefore in that one (Raft's leader completeness property). If its vote may be lost, the
//! replica becomes a candidate in a term above all terms it knows of. It cannot have voted in that
//! term, and it grants no vote in a lower one.
//!
//! # If no node has the entry
//! Entries that the flushed state already covers are purged. Otherwise the replica is marked for
//! replacement if the group works without it. If the group does not, the replica keeps waiting.

mod entries;
mod tail;

use crate::cluster::component::Cluster;
use crate::repair::component::Repair;
use dfs_core::error::{Code, Result};
use dfs_core::types::{GroupId, LogIndex, NodeId, ReplicaId};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::{LogEnd, PeerResponse, call};
use dfs_raft::{members_in_log, members_of, term_of_vote};
use dfs_store::meta::{MetaStore, ReplicaApplyState};
use dfs_store::wal::{CorruptEntry, Wal};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// Pause between two repair attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout for one request.
const PEER_TIMEOUT: Duration = Duration::from_secs(5);
/// A replica that the group can replace waits at most this long for unresponsive nodes.
const WAIT_MAX: Duration = Duration::from_secs(30);
/// Interval at which the reason for waiting is logged.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// Entries fetched at once. One entry can be several MiB.
const FETCH_WINDOW: usize = 16;

/// Maximum bytes of log entries in one response.
const ENTRIES_BYTES_MAX: usize = 1 << 20;

/// The group's voters other than this replica.
type OtherVoters = BTreeSet<(ReplicaId, NodeId)>;

/// The log repair of one waiting replica.
struct LogRepair {
    store: Arc<MetaStore>,
    wal: Arc<Wal>,
    cluster: Arc<Cluster>,
    group: GroupId,
    replica: ReplicaId,
}

/// Result of one repair attempt.
enum RepairOutcome {
    Repaired,
    Replace(String),
    /// Try again later, for the given reason.
    Retry(String),
}

/// Repairs logs until no replica is waiting.
#[derive(Default)]
pub(crate) struct LogRepairWorker {
    started: Duration,
    logged_at: Option<Duration>,
    done: bool,
}

impl Worker for LogRepairWorker {
    type Component = Repair;
    const NAME: &'static str = "log repair";
    const WORKS_FIRST: bool = true;

    async fn start(&mut self, repair: &Arc<Repair>) {
        self.started = repair.env.clock.now();
    }

    async fn wait(&mut self, _: &Arc<Repair>) {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }

    async fn work(&mut self, repair: &Arc<Repair>, errors: &Errors) {
        let waiting = repair.replicas.awaiting_repair();
        if waiting.is_empty() {
            self.done = true;
            return;
        }
        let now = repair.env.clock.now();
        let timed_out = now.saturating_sub(self.started) >= WAIT_MAX;
        let should_log = self
            .logged_at
            .is_none_or(|at| now.saturating_sub(at) >= LOG_INTERVAL);
        for (group, replica, _) in waiting {
            let Some(_kept) = repair.replicas.lock_for_repair(group, replica).await else {
                continue;
            };
            let log_repair = LogRepair {
                store: repair.storage.meta_store().clone(),
                wal: repair.storage.wal().clone(),
                cluster: repair.cluster.clone(),
                group,
                replica,
            };
            let outcome = log_repair.attempt(timed_out).await;
            match outcome.unwrap_or_else(|error| RepairOutcome::Retry(error.to_string())) {
                RepairOutcome::Repaired => {
                    if let Err(error) = repair.replicas.start_repaired(group, replica).await {
                        errors.record(&error);
                        (repair.local.on_exit)(&error);
                        self.done = true;
                        return;
                    }
                }
                RepairOutcome::Replace(why) => repair.replicas.mark_broken(group, replica, why),
                RepairOutcome::Retry(why) => {
                    if should_log {
                        self.logged_at = Some(now);
                        tracing::warn!(%group, %why, "a replica cannot be opened yet");
                    }
                    errors.record(&why);
                    repair.replicas.set_wait_reason(group, why);
                }
            }
        }
    }

    fn is_done(&self) -> bool {
        self.done
    }
}

impl LogRepair {
    async fn attempt(&self, timed_out: bool) -> Result<RepairOutcome> {
        let group = self.group;
        let Some((_, flushed)) = self.store.replica(group) else {
            return Ok(RepairOutcome::Retry("it is being removed".into()));
        };
        let mark = flushed.applied.position;
        let others = self.other_voters(&flushed.applied).await?;
        let unresponsive = self.repair_corrupt_entries(&others).await;
        if let Some(last_corrupt) = self.corrupt_entries().last() {
            let count = self.corrupt_entries().len();
            let mut why = format!(
                "{count} entries of its log up to {} are corrupt; no other node has supplied them",
                last_corrupt.index
            );
            if !unresponsive.is_empty() && !timed_out {
                why.push_str(&format!("; unresponsive: {}", format_nodes(&unresponsive)));
                return Ok(RepairOutcome::Retry(why));
            }
            if last_corrupt.index > mark.index {
                return Ok(self.replace_if_possible(&others, why).await);
            }
            tracing::warn!(
                %group, count,
                "purging corrupt log entries that the flushed state covers"
            );
            // Purge no more than necessary: another replica may need the later entries.
            let known = self.wal.position(group, last_corrupt.index);
            let upto = known.unwrap_or(mark);
            self.wal.purge(group, upto).await?;
        }
        if self.wal.state(group).torn_tail.is_none() {
            return Ok(RepairOutcome::Repaired);
        }
        match self.repair_tail(&flushed.applied).await {
            Ok(()) => Ok(RepairOutcome::Repaired),
            Err(error) => {
                let why = format!("the last batch of its log is corrupt; {}", error.message);
                if error.code == Code::Unavailable && !timed_out {
                    return Ok(RepairOutcome::Retry(why));
                }
                Ok(self.replace_if_possible(&others, why).await)
            }
        }
    }

    /// Returns all other voters that the flushed state or the log names. During a membership change
    /// that includes the old and the new voters.
    async fn other_voters(&self, mark: &ReplicaApplyState) -> Result<OtherVoters> {
        let flushed = members_of(&mark.members)?;
        let logged = members_in_log(&self.wal, self.group, mark.position.index.next()).await;
        let voters = [flushed].into_iter().chain(logged).flat_map(|m| m.voters);
        Ok(voters
            .filter(|(replica, _)| *replica != self.replica)
            .collect())
    }

    fn corrupt_entries(&self) -> Vec<CorruptEntry> {
        let mut corrupt = self.wal.corrupt_entries();
        corrupt.retain(|entry| entry.group == self.group);
        corrupt
    }

    /// Marks the replica for replacement if the group works without it, which is proved by a leader
    /// confirming the membership with a quorum.
    async fn replace_if_possible(&self, others: &OtherVoters, why: String) -> RepairOutcome {
        let group = self.group;
        let replica = self.replica;
        let request = call::IsMember { group, replica };
        for (_, host) in others {
            let sent = self
                .cluster
                .peers()
                .call(*host, request.clone(), PEER_TIMEOUT);
            if sent.await.is_ok() {
                return RepairOutcome::Replace(why);
            }
        }
        let sent = self.cluster.call_leader(group, request, PEER_TIMEOUT);
        if sent.await.is_ok() {
            return RepairOutcome::Replace(why);
        }
        RepairOutcome::Retry(format!(
            "{why}; the group does not work without this replica; if no other copy will return, \
             see `dfs recover --help`"
        ))
    }
}

impl Repair {
    /// Returns where a local log ends, whether or not the group is open.
    pub(crate) fn log_end(&self, group: GroupId) -> Result<Option<LogEnd>> {
        let Some((now, _)) = self.storage.meta_store().replica(group) else {
            return Ok(None);
        };
        let log = self.storage.wal().state(group);
        let last = log.last.unwrap_or_default();
        Ok(Some(LogEnd {
            replica: now.replica,
            certain: log.torn_tail.is_none(),
            vote_term: term_of_vote(log.vote.as_ref())?,
            last: (last.term, last.leader, last.index),
        }))
    }

    /// Returns entries of the local log for a peer whose copies are corrupt. The local replica need
    /// not be running: it may be waiting for repair too, and the two would deadlock.
    pub(crate) async fn read_log_entries(
        &self,
        group: GroupId,
        from: LogIndex,
        to: LogIndex,
    ) -> Result<PeerResponse> {
        let read = self
            .storage
            .wal()
            .read(group, from, to, ENTRIES_BYTES_MAX)
            .await?;
        let entries = read.into_iter().map(|entry| {
            let at = entry.position;
            (at.term, at.leader, at.index, entry.payload)
        });
        Ok(PeerResponse::Entries(entries.collect()))
    }
}

fn format_nodes(nodes: &BTreeSet<NodeId>) -> String {
    let names: Vec<String> = nodes.iter().map(|node| format!("node {node}")).collect();
    names.join(", ")
}
