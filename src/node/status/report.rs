//! Collects this node's state from the other components, for its heartbeat.

use crate::status::component::{CachedShardStats, Status};
use dfs_core::error::Result;
use dfs_core::types::{GroupId, LogIndex, ReplicaId};
use dfs_proto::{NodeHeartbeat, NodeReport, ReplicaReport};
use std::pin::pin;
use std::time::Duration;

/// Interval at which a heartbeat that waits for a read checks whether the disk hangs.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// A replica that a split in the parent's log should create is reported missing after this time. It
/// does no harm if it appears after its successor.
const UNINITIALIZED_TIMEOUT: Duration = Duration::from_secs(30);

impl Status {
    /// Builds this node's heartbeat. It uses the cached disk space, because a disk query waits
    /// behind pending writes and a node that is unresponsive for seconds is considered down.
    pub(crate) async fn build_heartbeat(&self) -> NodeHeartbeat {
        let space = self.storage.last_space();
        let (disk_total, disk_available) = space.map_or((0, 0), |s| (s.total, s.available));
        let (chunks, chunk_bytes) = self.storage.chunk_store().totals();
        let mut replicas = Vec::new();
        for (group, running) in self.replicas.all() {
            let raft = running.raft();
            let status = raft.status();
            let is_leader = raft.is_leader();
            let mut replica = ReplicaReport {
                group,
                replica: status.replica,
                term: status.term,
                applied: LogIndex(status.applied),
                is_leader,
                ..ReplicaReport::default()
            };
            if is_leader {
                replica.voters = status.voters;
                replica.learners = status.learners;
                replica.stable_voter_ids = status.stable_voters;
            }
            // Without the root group, `dfs status` takes them from any replica.
            if is_leader || self.cluster.is_cut_off() {
                self.fill_shard_stats(group, &mut replica).await;
            }
            replicas.push(replica);
        }
        let broken = self.replicas.broken().into_iter();
        let broken = broken.map(|(group, replica, _)| (group, replica));
        for (group, replica) in broken.chain(self.missing_replicas()) {
            replicas.push(ReplicaReport {
                group,
                replica,
                broken: true,
                ..ReplicaReport::default()
            });
        }
        let uptime = self.env.clock.now().saturating_sub(self.started);
        NodeHeartbeat {
            incarnation: self.cluster.peers().incarnation(),
            disk_total,
            disk_available,
            chunk_space: self.storage.chunk_space(),
            chunks,
            chunk_bytes,
            uptime_ms: u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX),
            replicas,
            repair: Some(self.repair.backfill_info()),
            clean_epoch: self.repair.clean_epoch(),
            has_ca_kek: self.auth.identity().has_ca_kek(),
            corruption: self.corruption_reports(),
            reasons: Vec::new(),
            is_unreachable: false,
            awaiting_repair: (self.replicas.awaiting_repair().into_iter())
                .map(|(group, ..)| group)
                .collect(),
            location_cursor: self.cluster.view().groups.cursor(),
            time: self.cluster.ticket_time(),
            extensions: self.heartbeat_extensions(),
        }
    }

    /// Builds the response to a probe.
    pub(crate) async fn build_report(&self) -> NodeReport {
        NodeReport {
            heartbeat: self.build_heartbeat().await,
            view: self.cluster.view().cluster.version,
            groups: self.cluster.local_locations(),
        }
    }

    async fn fill_shard_stats(&self, group: GroupId, replica: &mut ReplicaReport) {
        let Ok(shard) = self.replicas.shard(group) else {
            return;
        };
        replica.rate = shard.load.rate(self.env.clock.now());
        let at = replica.applied;
        let known = self.shard_stats.lock().get(&group).copied();
        if let Some(known) = known.filter(|known| known.at == at) {
            replica.deletions = known.deletions;
            replica.entries = known.entries;
            replica.bytes = known.bytes;
            return;
        }
        let machine = shard.machine.clone();
        // Bypasses the queue of client reads, because a node with late heartbeats is considered
        // down.
        let read = move || -> Result<_> {
            let view = machine.view()?;
            Ok((
                dfs_shard::read::deletions(&view)?,
                dfs_shard::read::stats(&view)?,
            ))
        };
        let mut counting = pin!(self.env.run_blocking(read));
        let counted = loop {
            // All threads of the pool may be waiting for the disk.
            if self.storage.chunk_store().is_data_disk_hung() {
                return;
            }
            if let Ok(counted) = tokio::time::timeout(HANG_CHECK_INTERVAL, &mut counting).await {
                break counted;
            }
        };
        if let Ok((deletions, stats)) = counted.map_err(|e| shard.handle_read_error(e)) {
            replica.deletions = deletions;
            replica.entries = stats.entries;
            replica.bytes = stats.bytes;
            let counted = CachedShardStats {
                at,
                deletions,
                entries: stats.entries,
                bytes: stats.bytes,
            };
            self.shard_stats.lock().insert(group, counted);
        }
    }

    /// Returns the replicas that their groups expect on this node but that it does not have. Either
    /// the node dropped one for a successor that never became a member, or it never applied the
    /// split that creates one, because it installed a later Raft snapshot of the parent.
    fn missing_replicas(&self) -> Vec<(GroupId, ReplicaId)> {
        let view = self.cluster.view();
        let now = self.env.clock.now();
        let mut uninitialized = self.uninitialized.lock();
        let before = std::mem::take(&mut *uninitialized);
        let mut missing = Vec::new();
        for location in view.groups.iter() {
            let members = location.voters.iter().chain(&location.learners);
            for (replica, _) in members.filter(|(_, node)| *node == self.local.id) {
                let key = (location.group, *replica);
                if self.replicas.is_tombstoned(location.group, *replica) {
                    missing.push(key);
                } else if self.replicas.local_replica_id(location.group).is_none() {
                    let since = before.get(&key).copied().unwrap_or(now);
                    uninitialized.insert(key, since);
                    if now.saturating_sub(since) >= UNINITIALIZED_TIMEOUT {
                        missing.push(key);
                    }
                }
            }
        }
        missing
    }

    /// Describes the corruption on this node, one message per problem.
    pub(crate) fn corruption_reports(&self) -> Vec<String> {
        let mut corruption = self.storage.corruption_found_at_startup();
        for (group, replica, why) in self.replicas.broken() {
            if self.replicas.is_broken(group, replica) {
                corruption.push(format!(
                    "its replica of group {group} must be replaced ({why})"
                ));
            }
        }
        for (group, running) in self.replicas.all() {
            let members = running.raft().members();
            let reverted = running.raft().reverted_replicas();
            for (replica, node) in members.voters.iter().chain(&members.learners) {
                if reverted.contains(replica) {
                    corruption.push(format!(
                        "replica {replica} of group {group} on node {node} has lost entries \
                         that it acknowledged and must be replaced; was an old copy of its data \
                         restored?"
                    ));
                }
            }
        }
        for (group, _, why) in self.replicas.awaiting_repair() {
            corruption.push(format!("its replica of group {group} is not open ({why})"));
        }
        let corrupt = self.storage.chunk_store().quarantined_count();
        if corrupt > 0 {
            corruption.push(format!("{corrupt} stored chunks are corrupt"));
        }
        let unreadable = self.storage.chunk_store().unreadable_rows();
        if unreadable > 0 {
            corruption.push(format!(
                "{unreadable} rows of its pack index are corrupt, and their chunks count as \
                 missing; restart the node to rebuild the index"
            ));
        }
        corruption
    }
}
