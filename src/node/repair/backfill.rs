//! The backfill task: keeps on this node the chunks that belong here. It queries the shards for
//! references, fetches missing chunks and deletes excess replicas. One loop thus rebalances after a
//! ring change, repairs after the loss of a node or a copy, and counts what is missing.
//!
//! A **backfill scan** visits, in hash order, all chunks that this node should store under the
//! newest epoch. It restarts when the epoch or the set of offline nodes changes. A scan that finds
//! or fetches everything makes the epoch **clean** on this node. The root group's leader closes
//! older epochs once all nodes report that.
//!
//! The failure of a disk withdraws that report at once, and starts a new scan. So does that of a
//! disk on another node, if this one has handed fragments off.
//!
//! A **lost** chunk does not keep an epoch open. Lost means that every node of the cluster,
//! including owners in older epochs and offline nodes, was queried under the newest epoch and
//! together they have no intact replica, or fewer than k fragments. Readers thus gain nothing from
//! the older epochs, and a rewritten chunk goes to its owners in the newest one. If even one node
//! cannot be queried, the chunk counts as missing instead.
//!
//! - `scan`: the result of a scan, and the time of the next one.
//! - `restore`: fetches the missing fragments, in the order of `backlog`, as the `jobs` of all disks.
//! - `estimate`: counts ahead of a long scan, for the remaining time.
//! - `handoff`: has other nodes store those for which there is no space, as `coverage` decides.
//! - `queue`: repairs single fragments between scans; `excess`: deletes those that belong elsewhere.

mod backlog;
mod coverage;
mod estimate;
mod excess;
mod handoff;
mod jobs;
mod queue;
mod restore;
mod scan;

use crate::chunk::repair_queue::HINT_DELAY;
use crate::repair::all_shards::ALL_SHARDS_QUERY_MAX;
use crate::repair::backfill::backlog::Backlog;
use crate::repair::backfill::scan::{BackfillScan, ColocatedShards, ScanBackoff};
use crate::repair::component::{Repair, UnreadableChunks};
use crate::repair::reference_filter::ReferenceFilter;
use crate::repair::topology::ScanTopology;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{ChunkHash, Epoch, FragmentId, GroupId};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::call::{self, ReferencePage};
use futures::future::select;
use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks of the ring.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// References per request.
const PAGE_REFERENCES: u32 = 10_000;
/// Timeout for one request.
pub(super) const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// What a scan needs of the rest of the cluster. A scan that has failed, or has left chunks missing,
/// is repeated as soon as more of it is there.
#[derive(Clone, Copy)]
struct Reach {
    online_nodes: usize,
    leaderless_groups: usize,
    is_cut_off: bool,
}

impl Reach {
    fn of(repair: &Repair) -> Reach {
        let view = repair.cluster.view();
        Reach {
            online_nodes: view.online.len(),
            leaderless_groups: view.groups.leaderless(),
            is_cut_off: repair.cluster.is_cut_off(),
        }
    }

    fn is_better_than(self, before: Reach) -> bool {
        self.online_nodes > before.online_nodes
            || self.leaderless_groups < before.leaderless_groups
            || before.is_cut_off && !self.is_cut_off
    }
}

/// Runs backfill and repair.
#[derive(Default)]
pub(crate) struct BackfillWorker {
    /// The topology of the latest scan.
    done: Option<ScanTopology>,
    /// Time of the next scan.
    next: Duration,
    /// Until this time, a node without space does not act on a request for a scan.
    paused_until: Duration,
    backoff: ScanBackoff,
    sample: MissingSample,
    /// The backlog with which the next scan starts.
    backlog: Backlog,
    /// The reach at the last look, if the latest scan has failed or was not clean.
    unfinished: Option<Reach>,
}

impl Worker for BackfillWorker {
    type Component = Repair;
    const NAME: &'static str = "backfill";

    async fn wait(&mut self, repair: &Arc<Repair>) {
        // A hint ends the wait early.
        let hint = repair.chunks.repair_queue().wait_for_work();
        select(pin!(hint), pin!(repair.env.wait_for_tick(POLL_INTERVAL))).await;
    }

    async fn work(&mut self, repair: &Arc<Repair>, errors: &Errors) {
        repair.drain_repair_queue().await;
        repair.resolve_suspect_chunks().await;
        repair.send_repair_hints().await;
        let now = repair.env.clock.now();
        repair.shared_pages.evict(now);
        let may_scan = !repair.uses_handoff_nodes() || now >= self.paused_until;
        if may_scan && repair.chunks.repair_queue().take_scan_request() {
            self.next = self.next.min(now + HINT_DELAY);
        }
        let topology = ScanTopology::of(&repair.cluster.view());
        let disks = repair.disk_changes();
        let disks_changed = repair.backfill.lock().reset_if_disks_changed(disks);
        let topology_changed = disks_changed || self.done.as_ref() != Some(&topology);
        let reach = Reach::of(repair);
        if let Some(before) = self.unfinished.as_mut()
            && reach.is_better_than(std::mem::replace(before, reach))
        {
            self.next = now;
            self.backoff = ScanBackoff::default();
        }
        if !topology_changed && now < self.next && !self.sample.has_improved(repair).await {
            return;
        }
        repair.backfill.start_scan(topology_changed);
        let mut scan = BackfillScan::default();
        if !topology_changed {
            scan.backlog = std::mem::take(&mut self.backlog);
        }
        let result = tokio::select! {
            biased;
            result = repair.run_backfill_scan(&topology, &mut scan) => result,
            never = repair.estimate_if_long(topology.epoch) => match never {},
        };
        self.backlog = scan.backlog.for_next_scan();
        repair.backfill.lock().running = false;
        self.unfinished = (result.is_err() || !scan.is_clean()).then_some(reach);
        let pause = match result {
            Ok(()) => self.pause_after(repair, scan, topology_changed),
            Err(error) => {
                tracing::debug!(%error, "backfill scan failed");
                errors.record(&error);
                self.backoff.after_failure(topology_changed)
            }
        };
        self.next = repair.env.clock.now() + pause;
        self.done = Some(topology);
    }

    fn queue_length(repair: &Repair) -> Option<u64> {
        let queued = repair.chunks.repair_queue().pending_count();
        Some(queued + repair.backfill.lock().missing)
    }
}

impl BackfillWorker {
    /// Records a complete scan, and returns the time until the next one.
    fn pause_after(&mut self, repair: &Repair, scan: BackfillScan, is_first: bool) -> Duration {
        let now = repair.env.clock.now();
        let took = now.saturating_sub(scan.began);
        let had_space = repair.storage.ensure_chunk_space().is_ok();
        let mut pause = self.backoff.after_scan(&scan, is_first);
        let while_full = ScanBackoff::pause_while_full(took);
        self.paused_until = now + while_full;
        // No other node has taken anything, and asking them all again is expensive.
        if !had_space && !is_first && scan.moved == 0 && !scan.is_clean() {
            pause = pause.max(while_full);
        }
        self.sample = MissingSample {
            had_space,
            chunks: scan.missing_sample,
        };
        let routine = self
            .backoff
            .until_routine_scan(took, repair.cluster.ticket_time());
        routine.filter(|_| scan.excess == 0).unwrap_or(pause)
    }
}

/// What the last scan left missing, used to detect when an early rescan is worthwhile.
#[derive(Default)]
struct MissingSample {
    /// Some of the chunks that were missing, with their lengths.
    chunks: Vec<(FragmentId, u32)>,
    /// Whether the node had free space after that scan.
    had_space: bool,
}

impl MissingSample {
    /// Returns whether space has been freed, or one of the chunks has arrived by another route.
    async fn has_improved(&self, repair: &Repair) -> bool {
        if self.chunks.is_empty() {
            return false;
        }
        if !self.had_space && repair.storage.ensure_chunk_space().is_ok() {
            return true;
        }
        let missing = repair.filter_missing(&self.chunks).await;
        missing.is_ok_and(|missing| missing.len() < self.chunks.len())
    }
}

impl Repair {
    /// Runs one backfill scan. Fails if it cannot be completed under the given topology.
    async fn run_backfill_scan(
        &self,
        topology: &ScanTopology,
        scan: &mut BackfillScan,
    ) -> Result<()> {
        let began = self.env.clock.now();
        scan.began = began;
        self.reset_reference_filter();
        let mut failed = None;
        // List a shard's children only after its references, so that a concurrent split is not
        // missed.
        let mut pending = vec![GroupId::FIRST];
        let mut visited = BTreeSet::new();
        while let Some(group) = pending.pop() {
            // A shard that has just moved is listed by both parents.
            if !visited.insert(group) {
                continue;
            }
            match self.backfill_shard(group, topology, scan).await {
                Ok(children) => pending.extend(children),
                Err(error) => {
                    self.ensure_scan_topology(topology)?;
                    tracing::debug!(%group, %error, "cannot query a shard's chunk references");
                    // Continue with all known shards, so that their chunks do not wait for this
                    // one.
                    if failed.replace(error).is_none() {
                        pending.extend(self.cluster.known_shards());
                    }
                    self.fetch_backlog(topology, scan, false).await?;
                }
            }
        }
        if failed.is_none() {
            self.backfill.lock().missing_bytes = Some(scan.missing_bytes + scan.backlog.bytes());
        }
        self.fetch_backlog(topology, scan, true).await?;
        if let Some(error) = failed {
            // Excess replicas can still be deleted, because that needs only the acting sets and not
            // the shards.
            self.delete_excess_replicas(topology, scan).await?;
            return Err(error);
        }
        self.replace_unreadable_chunks(scan);
        let misplaced = scan.misplaced.count();
        self.backfill.set_relies_on_handoffs(misplaced > 0);
        {
            let now = self.env.clock.now();
            let mut progress = self.backfill.lock();
            progress.wanted = scan.wanted.count();
            progress.missing = scan.missing;
            progress.missing_bytes = Some(scan.missing_bytes);
            progress.misplaced = misplaced;
            progress.lost = scan.lost;
            progress.unavailable = scan.unavailable;
            progress.last_scan_started = Some(began);
            if scan.is_clean() {
                let quick = now.saturating_sub(began) <= ALL_SHARDS_QUERY_MAX;
                if quick || progress.last_complete_epoch == topology.epoch {
                    progress.clean_epoch = progress.clean_epoch.max(topology.epoch);
                }
                progress.last_complete_epoch = topology.epoch;
            }
        }
        if scan.is_clean() {
            self.local.heartbeat_now.notify_one();
        }
        self.delete_excess_replicas(topology, scan).await
    }

    fn reset_reference_filter(&self) {
        let mut salt = [0; 8];
        self.env.rng.fill(&mut salt);
        let stored = self.storage.chunk_store().totals().0;
        let filter = ReferenceFilter::new(stored, u64::from_le_bytes(salt));
        *self.gc.referenced.lock() = Some(Arc::new(filter));
    }

    fn replace_unreadable_chunks(&self, scan: &mut BackfillScan) {
        let found = Arc::new(UnreadableChunks {
            lost: std::mem::take(&mut scan.lost_chunks),
            unavailable: std::mem::take(&mut scan.unavailable_chunks),
        });
        let before = std::mem::replace(&mut *self.unreadable_chunks.lock(), found.clone());
        for fragment in before.lost.difference(&found.lost) {
            // If its last file was purged, this deletes the corrupt copy.
            self.chunks.repair_queue().enqueue(*fragment);
        }
    }

    pub(super) fn ensure_scan_topology(&self, topology: &ScanTopology) -> Result<()> {
        if self.backfill.lock().disk_changes != self.disk_changes() {
            return Err(Error::new(Code::Busy, "a disk has failed or was replaced"));
        }
        if ScanTopology::of(&self.cluster.view()) == *topology {
            Ok(())
        } else {
            Err(Error::new(Code::Busy, "the ring has changed"))
        }
    }

    /// Finds the missing fragments of one shard's chunks. Returns its child shards.
    async fn backfill_shard(
        &self,
        group: GroupId,
        topology: &ScanTopology,
        scan: &mut BackfillScan,
    ) -> Result<Vec<GroupId>> {
        let mut from = (!scan.covered.contains(&group)).then_some(ChunkHash([0; 32]));
        let mut colocated = ColocatedShards::default();
        while let Some(start) = from {
            self.ensure_scan_topology(topology)?;
            let began = self.env.clock.now();
            let wanted = self
                .fetch_reference_page(group, start, topology.epoch, scan.began)
                .await?;
            from = wanted.next;
            colocated.record(wanted.colocated);
            if let Some(filter) = self.gc.referenced.lock().clone() {
                (wanted.chunks.iter()).for_each(|(fragment, _)| filter.add(fragment.chunk));
            }
            self.check_assigned(wanted.chunks, scan).await?;
            // Only the scan is throttled: copying restores redundancy, and runs at full speed.
            let pause = self.throttle.pause_since(began);
            if scan.backlog.is_due(self.env.clock.now()) {
                self.fetch_backlog(topology, scan, false).await?;
            }
            tokio::time::sleep(pause).await;
        }
        scan.covered.extend(colocated.fully_covered());
        let (children, moved_children) = self.cluster.child_shards_of(group).await?;
        Ok(children.into_iter().chain(moved_children).collect())
    }

    async fn fetch_reference_page(
        &self,
        group: GroupId,
        from: ChunkHash,
        epoch: Epoch,
        began: Duration,
    ) -> Result<ReferencePage> {
        let leads = self.replicas.leads(group);
        let limit = PAGE_REFERENCES;
        let age_ms = self.env.clock.now().saturating_sub(began).as_millis() as u64;
        let request = call::ListAssigned {
            group,
            from,
            limit,
            epoch,
            age_ms,
        };
        if leads {
            return self.list_assigned(self.local.id, request).await;
        }
        self.cluster
            .call_leader(group, request, QUERY_TIMEOUT)
            .await
    }
}
