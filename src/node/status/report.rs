//! Collects this node's state from the other components, for its heartbeat.

use crate::cluster::reported::ReportsByGroup;
use crate::status::component::{CachedShardStats, HeartbeatState, Status};
use dfs_core::error::Result;
use dfs_core::text::Count;
use dfs_core::types::{GroupId, LogIndex, ReplicaId};
use dfs_proto::{NodeHeartbeat, NodeReport, ReplicaReport};
use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

/// Interval at which a heartbeat that waits for a read checks whether the disk hangs.
const HANG_CHECK_INTERVAL: Duration = Duration::from_millis(300);

/// A replica that a split in the parent's log should create is reported missing after this time. It
/// does no harm if it appears after its successor.
const UNINITIALIZED_TIMEOUT: Duration = Duration::from_secs(30);

impl Status {
    /// Builds this node's heartbeat, with all its replicas.
    pub(crate) async fn build_heartbeat(&self) -> NodeHeartbeat {
        let reports = self.replica_reports(self.own_groups()).await;
        NodeHeartbeat {
            replicas: reports.into_values().flatten().collect(),
            ..self.heartbeat_without_replicas()
        }
    }

    /// Builds the next heartbeat for the root leader, with all replicas or only the changed ones.
    pub(super) async fn next_heartbeat(
        &self,
        state: &mut HeartbeatState,
        is_delta: bool,
    ) -> NodeHeartbeat {
        let due = self.replicas.due(&mut state.visits);
        let groups = if is_delta { due } else { self.own_groups() };
        let reports = self.replica_reports(groups).await;
        // These reports change without any activity of their groups.
        for report in reports.values().flatten() {
            let counted = self.shard_stats.lock().get(&report.group).map(|it| it.at);
            let lacks_stats = report.is_leader && counted != Some(report.applied);
            if report.broken || report.rate > 0 || lacks_stats {
                state.visits.again(report.group);
            }
        }
        for group in self.uninitialized.lock().keys() {
            state.visits.again(*group);
        }
        let mut heartbeat = self.heartbeat_without_replicas();
        state.sent.fill(&mut heartbeat, reports, is_delta);
        heartbeat
    }

    /// Returns the groups that have a running replica on this node, or expect one.
    fn own_groups(&self) -> BTreeSet<GroupId> {
        let view = self.cluster.view();
        let expected = view
            .groups
            .iter()
            .filter(|it| it.replicas_on(self.local.id).next().is_some());
        let running = self.replicas.all().into_iter().map(|(group, _)| group);
        running.chain(expected.map(|it| it.group)).collect()
    }

    /// Returns the reports about these groups, and about those with a broken replica.
    async fn replica_reports(&self, mut groups: BTreeSet<GroupId>) -> ReportsByGroup {
        let broken = self.replicas.broken().into_iter();
        let mut broken = Vec::from_iter(broken.map(|(group, replica, _)| (group, replica)));
        groups.extend(broken.iter().map(|(group, _)| group));
        let mut reports = ReportsByGroup::new();
        for group in groups {
            broken.extend(self.missing_replicas(group));
            let replicas = reports.entry(group).or_insert(Vec::with_capacity(1));
            let Some(running) = self.replicas.running(group) else {
                continue;
            };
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
        for (group, replica) in broken {
            reports.entry(group).or_default().push(ReplicaReport {
                group,
                replica,
                broken: true,
                ..ReplicaReport::default()
            });
        }
        reports
    }

    /// Uses the cached disk space, because a disk query waits behind pending writes and a node that
    /// is unresponsive for seconds is considered down.
    fn heartbeat_without_replicas(&self) -> NodeHeartbeat {
        let space = self.storage.last_space();
        let (disk_total, disk_available) = space.map_or((0, 0), |s| (s.total, s.available));
        let (chunks, chunk_bytes) = self.storage.chunk_store().totals();
        let uptime = self.env.clock.now().saturating_sub(self.started);
        let (checks, traffic) = self.sample_vitals();
        NodeHeartbeat {
            incarnation: self.cluster.peers().incarnation(),
            disk_total,
            disk_available,
            chunk_space: self.storage.chunk_space(),
            chunks,
            chunk_bytes,
            uptime_ms: u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX),
            replicas: Vec::new(),
            repair: Some(self.repair.backfill_info()),
            clean_epoch: self.repair.clean_epoch(),
            has_ca_kek: self.auth.identity().has_ca_kek(),
            corruption: self.corruption_reports(),
            is_unreachable: false,
            awaiting_repair: (self.replicas.awaiting_repair().into_iter())
                .map(|(group, ..)| group)
                .collect(),
            location_cursor: self.cluster.view().groups.cursor(),
            liveness_digest: 0,
            time: self.cluster.ticket_time(),
            clock: self.cluster.peers().wall_clock.read(),
            replica_delta: None,
            faults: self.cluster.faults(),
            checks,
            traffic,
            disks: self.storage.disks(),
            stored_chunks: self.storage.stored_chunks(),
            unavailable_chunks: self.repair.unavailable_chunks(),
            lost_files: self.reported_lost_files(),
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

    /// Returns the replicas that a group expects on this node but that it does not have. Either
    /// the node dropped one for a successor that never became a member, or it never applied the
    /// split that creates one, because it installed a later Raft snapshot of the parent.
    fn missing_replicas(&self, group: GroupId) -> Vec<(GroupId, ReplicaId)> {
        let view = self.cluster.view();
        let now = self.env.clock.now();
        let mut uninitialized = self.uninitialized.lock();
        let before = uninitialized.remove(&group).unwrap_or_default();
        let mut missing = Vec::new();
        let location = view.location(group).into_iter();
        for replica in location.flat_map(|it| it.replicas_on(self.local.id)) {
            let local = self.replicas.local_replica_id(group);
            if local != Some(replica) && self.replicas.is_tombstoned(group, replica) {
                missing.push((group, replica));
            } else if local.is_none() {
                let since = before.get(&replica).copied().unwrap_or(now);
                uninitialized
                    .entry(group)
                    .or_default()
                    .insert(replica, since);
                if now.saturating_sub(since) >= UNINITIALIZED_TIMEOUT {
                    missing.push((group, replica));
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
        for (group, running) in self.replicas.awake() {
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
            let chunks = Count(corrupt, "stored chunk is", "stored chunks are");
            corruption.push(format!("{chunks} corrupt"));
        }
        let unreadable = self.storage.chunk_store().unreadable_rows();
        if unreadable > 0 {
            let rows = Count(unreadable, "corrupt row", "corrupt rows");
            corruption.push(format!(
                "its pack index has {rows}, whose chunks count as \
                 missing; restart the node to rebuild the index"
            ));
        }
        corruption
    }
}
