//! The state machine of one local replica: connects `shard` or `root` to the store. `raft` calls it
//! with committed entries, and it publishes their effects atomically with the applied position. It
//! also builds and installs Raft snapshots.

mod builds;
mod convert;
pub(crate) mod header;
mod notifiers;
mod snapshot;
mod watchers;

pub use builds::BuildOutcome;
pub use notifiers::Notifiers;

use crate::replica::apply::{AppliedEntries, GroupKind, apply_entries};
use crate::replica::metrics::ReplicaMetrics;
use crate::replica::state_machine::convert::{applied_mark, staged_keyspace};
use crate::replica::state_machine::header::tree_root;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, LogIndex, NodeId, ReplicaId, ShardIndex, ShardTime};
use dfs_env::Env;
use dfs_raft::{
    AppliedMark, BuiltRaftSnapshot, Committed, RaftGroup, ReceivedRaftSnapshot, Reply,
    StagedRaftSnapshot, StateMachine,
};
use dfs_store::meta::{MetaStore, ReadView, ReplicaApplyState, ReplicaRecord};
use futures::future::BoxFuture;
use parking_lot::RwLock;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Interval and maximum number of polls while an apply waits for corrupt records to be repaired.
const REPAIR_POLL_INTERVAL: Duration = Duration::from_millis(50);
const REPAIR_POLLS_MAX: u32 = 600;

/// Interval between checks of a replica that cannot apply entries, and the timeout for transferring
/// its leadership.
const STUCK_POLL_INTERVAL: Duration = Duration::from_millis(200);
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);

/// Polling interval while an apply waits for a flush to free memtable space.
const MEMTABLE_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between attempts to install a Raft snapshot that failed for lack of disk space.
const INSTALL_RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Interval and maximum number of polls while a read waits for the replica to reach an index seen
/// elsewhere. Followers of an idle group learn the commit index every 150 ms, and may miss one
/// update.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(10);
const CATCH_UP_POLLS_MAX: u32 = 40;

fn no_replica(group: GroupId) -> Error {
    let why = format!("this node has no replica of group {group}");
    Error::new(Code::Redirect, why)
}

/// One group's state machine.
pub struct GroupStateMachine {
    /// Raft's environment. Applies run on its blocking pool, so that reads cannot delay them.
    env: Env,
    store: Arc<MetaStore>,
    group: GroupId,
    replica: ReplicaId,
    kind: GroupKind,
    /// Directory in which Raft snapshots are spooled.
    spool: PathBuf,
    /// Staged changes are published once they reach this many bytes.
    applied_bytes_max: usize,
    /// The replica has started, so corrupt records can be repaired while it runs.
    started: AtomicBool,
    /// An apply found corruption, and applying has stopped.
    corrupt: AtomicBool,
    /// An apply found corruption and has not got past it yet.
    stuck: AtomicBool,
    /// Notified when `stuck` is set.
    got_stuck: Notify,
    /// The corruption that last blocked an apply has been repaired.
    repaired: AtomicBool,
    /// The disk has no space for new data.
    disk_full: AtomicBool,
    snapshot_builds: builds::SnapshotBuilds,
    notifiers: Notifiers,
    node: NodeId,
    /// Path of the shard's root in the newest records; empty for `/`. `None`: there are no records
    /// yet, or the shard was removed.
    prefix: RwLock<Option<Arc<str>>>,
    /// The polls that wait for the shard's changes.
    pub watchers: watchers::Watchers,
}

impl GroupStateMachine {
    /// Creates the state machine of a local replica. Fails with `redirect` if there is none.
    pub fn new(
        env: Env,
        store: Arc<MetaStore>,
        (group, node): (GroupId, NodeId),
        spool: &Path,
        notifiers: Notifiers,
        applied_bytes_max: usize,
    ) -> Result<Arc<GroupStateMachine>> {
        let record = store.replica(group).map(|(now, _)| now);
        let record = record.ok_or_else(|| no_replica(group))?;
        let kind = if group == GroupId::ROOT {
            GroupKind::Root
        } else {
            GroupKind::Shard
        };
        let machine = Arc::new(GroupStateMachine {
            env,
            store,
            group,
            replica: record.replica,
            kind,
            spool: spool.to_owned(),
            started: AtomicBool::new(false),
            corrupt: AtomicBool::new(false),
            stuck: AtomicBool::new(false),
            got_stuck: Notify::new(),
            repaired: AtomicBool::new(false),
            disk_full: AtomicBool::new(false),
            snapshot_builds: builds::SnapshotBuilds::default(),
            notifiers,
            applied_bytes_max,
            node,
            prefix: RwLock::default(),
            watchers: watchers::Watchers::default(),
        });
        machine.refresh_prefix();
        Ok(machine)
    }

    /// Returns the path of the shard's root according to the local records; empty for `/`. Returns
    /// `None` while the replica is waiting for its first Raft snapshot, and for a removed shard.
    pub fn prefix(&self) -> Option<Arc<str>> {
        self.prefix.read().clone()
    }

    /// Returns the shard time in the local state, or 0 if it cannot be read.
    pub fn applied_time(&self) -> ShardTime {
        let header = self.view().and_then(|view| dfs_shard::read::header(&view));
        header.map_or(ShardTime(0), |header| header.time)
    }

    fn refresh_prefix(&self) {
        if self.kind == GroupKind::Shard && self.has_state() {
            let read = self.view().and_then(|view| {
                let link = dfs_shard::read::parent_link(&view)?;
                Ok((link, dfs_shard::read::is_removed(&view)?))
            });
            // Ignore corruption here: the next read reports it.
            let (link, is_removed) = read.unwrap_or_default();
            let prefix = link.map_or(String::new(), |link| link.prefix());
            *self.prefix.write() = (!is_removed).then(|| prefix.into());
            self.watchers.notify_all();
        }
    }

    /// Signals that the records have changed, if this is the root group.
    fn notify_changed(&self) {
        if self.kind == GroupKind::Root {
            self.notifiers.root_changed.notify_one();
        }
    }

    /// Returns a view of the group's records as of the last applied entry.
    ///
    /// # Errors
    /// `redirect` if the replica was removed.
    pub fn view(&self) -> Result<ReadView> {
        self.store.view(self.replica_records()?.0.keyspaces)
    }

    /// Returns a view of the records, together with its applied position.
    ///
    /// # Errors
    /// `redirect` if the replica was removed.
    pub fn state(&self) -> Result<(ReplicaApplyState, ReadView)> {
        let found = self.store.replica_view(self.group)?;
        let found = found.filter(|(record, _)| record.replica == self.replica);
        let (record, view) = found.ok_or_else(|| no_replica(self.group))?;
        Ok((record.applied, view))
    }

    /// Returns the applied index.
    ///
    /// # Errors
    /// `redirect` if the replica was removed.
    pub fn applied_index(&self) -> Result<ShardIndex> {
        let (current, _) = self.replica_records()?;
        Ok(ShardIndex {
            shard: self.group,
            index: current.applied.position.index,
        })
    }

    /// Waits briefly until the replica has applied an index that a reader saw on another node.
    ///
    /// # Errors
    /// `redirect` if the index is not reached in time (for example before the first Raft snapshot),
    /// if it belongs to another shard, or if the replica was removed.
    pub async fn catch_up(&self, since: ShardIndex) -> Result<()> {
        if since.shard != self.group {
            return Err(no_replica(since.shard));
        }
        let least = since.index.max(LogIndex(1));
        for _ in 0..CATCH_UP_POLLS_MAX {
            if self.applied_index()?.index >= least {
                return Ok(());
            }
            tokio::time::sleep(CATCH_UP_POLL_INTERVAL).await;
        }
        let why = format!("this node's replica of group {} is behind", self.group);
        Err(Error::new(Code::Redirect, why))
    }

    /// Schedules repair for corruption that a read found, and returns the error for the reader.
    pub fn report_corruption(&self, error: Error) -> Error {
        let suspects = &self.notifiers.suspects;
        suspects.report_read_error(self.group, error, self.env.clock.now())
    }

    /// Returns the instruments of the node's replicas.
    pub fn metrics(&self) -> &ReplicaMetrics {
        &self.notifiers.metrics
    }

    /// Marks the replica as started.
    pub fn mark_started(&self) {
        self.started.store(true, Ordering::Relaxed);
    }

    /// Returns true if applying has stopped because of on-disk corruption, which a restart would
    /// hit again.
    pub fn is_corrupt(&self) -> bool {
        self.corrupt.load(Ordering::Relaxed)
    }

    /// Returns true while the next entry cannot be applied because it needs a corrupt record.
    pub fn is_stuck(&self) -> bool {
        self.stuck.load(Ordering::Relaxed)
    }

    /// Records that the corruption has been repaired.
    pub fn mark_repaired(&self) {
        self.repaired.store(true, Ordering::Relaxed);
    }

    /// Sets whether the disk is out of space for new data. A stuck replica then accepts no entries,
    /// because it cannot purge its log.
    pub fn set_disk_full(&self, full: bool) {
        self.disk_full.store(full, Ordering::Relaxed);
    }

    /// Waits until a replica that stopped on corruption may accept entries again: until the disk
    /// has space or the corruption is repaired. Also returns if the replica has been removed.
    pub async fn wait_for_space_or_repair(&self, still_exists: impl Fn() -> bool) {
        let waits =
            || self.disk_full.load(Ordering::Relaxed) && !self.repaired.load(Ordering::Relaxed);
        if waits() {
            tracing::warn!(
                group = %self.group,
                "a replica that cannot apply entries is waiting for disk space"
            );
        }
        while waits() && still_exists() {
            // Report again: nothing else hits the corruption meanwhile, and a peer that could not
            // help before may be available now.
            let reason = "the replica cannot apply committed entries".to_owned();
            let suspects = &self.notifiers.suspects;
            suspects.suspect(self.group, reason, self.env.clock.now());
            tokio::time::sleep(STUCK_POLL_INTERVAL).await;
        }
    }

    /// Waits until the replica is stuck, then transfers leadership away if it is the leader,
    /// because a stuck leader serves no requests. Call it in a loop.
    pub async fn step_down_when_stuck(&self, raft: &RaftGroup) {
        while !self.is_stuck() {
            self.got_stuck.notified().await;
        }
        // Boxed: almost no replica ever needs the memory for this future.
        if let Err(error) = Box::pin(raft.step_down(TRANSFER_TIMEOUT)).await {
            tracing::debug!(
                group = %self.group, %error,
                "cannot transfer leadership away from a stuck replica"
            );
        }
        tokio::time::sleep(STUCK_POLL_INTERVAL).await;
    }

    /// Returns false while the replica is waiting for its first Raft snapshot.
    pub fn has_state(&self) -> bool {
        let records = self.replica_records();
        records.is_ok_and(|(current, _)| current.applied.position.index > LogIndex(0))
    }

    /// Returns the replica record as of now and as of the last synced flush. Fails if this replica
    /// was removed, even if a newer replica of the same group has replaced it.
    fn replica_records(&self) -> Result<(ReplicaRecord, ReplicaRecord)> {
        let records = self.store.replica(self.group);
        let own = records.filter(|(current, _)| current.replica == self.replica);
        own.ok_or_else(|| no_replica(self.group))
    }

    /// Returns the applied or the flushed position; the default for a removed replica.
    fn mark(&self, flushed: bool) -> AppliedMark {
        let mark = |(current, last_flush): (ReplicaRecord, ReplicaRecord)| {
            applied_mark(if flushed {
                last_flush.applied
            } else {
                current.applied
            })
        };
        self.replica_records().map(mark).unwrap_or_default()
    }

    /// Applies one or more of the entries, starting at index `from`.
    async fn apply_batch(&self, entries: Arc<Vec<Committed>>, from: usize) -> Result<Vec<Reply>> {
        let (store, kind, node) = (self.store.clone(), self.kind, self.node);
        let bytes_max = self.applied_bytes_max;
        let before = self.replica_records().map(|(current, _)| current);
        let work =
            move || apply_entries(&store, before?, (kind, node), &entries[from..], bytes_max);
        let began = self.env.clock.now();
        let applied: AppliedEntries = self.env.run_blocking(work).await?;
        let took = self.env.clock.now().saturating_sub(began);
        self.metrics().record_apply(took, applied.replies.len());
        if applied.has_split {
            self.notifiers.replica_added.notify_one();
        }
        if applied.remounted {
            self.refresh_prefix();
        } else if let Some(prefix) = self.prefix() {
            self.watchers.notify(&prefix, &applied.rows);
        }
        Ok(applied.replies)
    }

    /// Like `apply_batch`, but retries once if it hit corruption that was then repaired.
    async fn apply_batch_with_repair(
        &self,
        entries: &Arc<Vec<Committed>>,
        from: usize,
    ) -> Result<Vec<Reply>> {
        let applied = self.apply_batch(entries.clone(), from).await;
        match applied {
            Err(error) if error.code == Code::Corrupt && self.wait_for_repair(&error).await => {
                self.apply_batch(entries.clone(), from).await
            }
            applied => applied,
        }
    }

    /// Marks the replica as stuck and waits a bounded time for the records to be repaired or the
    /// replica to be replaced; it keeps voting meanwhile. Returns true if the apply should be
    /// retried. Gives up if the disk is full, because the log would keep growing, and during
    /// startup, where the caller handles the corruption.
    async fn wait_for_repair(&self, error: &Error) -> bool {
        self.repaired.store(false, Ordering::Relaxed);
        self.stuck.store(true, Ordering::Relaxed);
        self.got_stuck.notify_one();
        let reason = error.to_string();
        let suspects = &self.notifiers.suspects;
        let repair_pending = suspects.suspect(self.group, reason, self.env.clock.now());
        if !self.started.load(Ordering::Relaxed) {
            return false;
        }
        for _ in 0..REPAIR_POLLS_MAX {
            tokio::time::sleep(REPAIR_POLL_INTERVAL).await;
            if repair_pending && !suspects.is_repair_pending(self.group) {
                return true;
            }
            if self.disk_full.load(Ordering::Relaxed) {
                return false;
            }
        }
        false
    }

    async fn stage(&self, snapshot: ReceivedRaftSnapshot) -> Result<StagedRaftSnapshot> {
        let replica = self.replica_records()?.0.replica;
        let staged = self
            .store
            .stage_raft_snapshot(&self.env, &snapshot.file, replica)
            .await?;
        if staged.record.group != self.group {
            let found = staged.record.group;
            self.store.discard_staged(&self.env, staged).await?;
            return Err(Error::corrupt(format!(
                "the Raft snapshot for group {} contains group {found}",
                self.group
            )));
        }
        Ok(StagedRaftSnapshot {
            mark: applied_mark(staged.record.applied.clone()),
            location: Box::new(staged),
        })
    }
}

impl StateMachine for GroupStateMachine {
    fn applied(&self) -> AppliedMark {
        self.mark(false)
    }

    fn flushed(&self) -> AppliedMark {
        self.mark(true)
    }

    fn is_blocked_by_corruption(&self) -> bool {
        self.is_stuck()
    }

    fn apply(&self, entries: Vec<Committed>) -> BoxFuture<'_, Result<Vec<Reply>>> {
        let entries = Arc::new(entries);
        Box::pin(async move {
            let mut replies = Vec::with_capacity(entries.len());
            while replies.len() < entries.len() {
                // Nothing is flushed during startup; `GroupContext::start_raft` bounds what is
                // applied then.
                while self.started.load(Ordering::Relaxed) && self.store.is_overfull() {
                    tokio::time::sleep(MEMTABLE_POLL_INTERVAL).await;
                }
                match self.apply_batch_with_repair(&entries, replies.len()).await {
                    Ok(some) => {
                        self.stuck.store(false, Ordering::Relaxed);
                        self.notify_changed();
                        replies.extend(some);
                    }
                    Err(error) => {
                        let group = self.group;
                        tracing::error!(%group, %error, "committed entries cannot be applied");
                        let is_corrupt = error.code == Code::Corrupt;
                        self.corrupt.fetch_or(is_corrupt, Ordering::Relaxed);
                        return Err(error);
                    }
                }
            }
            Ok(replies)
        })
    }

    fn build_raft_snapshot(&self) -> BoxFuture<'_, Result<BuiltRaftSnapshot>> {
        Box::pin(self.build_snapshot_file())
    }

    fn stage_raft_snapshot(
        &self,
        snapshot: ReceivedRaftSnapshot,
    ) -> BoxFuture<'_, Result<StagedRaftSnapshot>> {
        Box::pin(self.stage(snapshot))
    }

    fn install_raft_snapshot(
        &self,
        snapshot: StagedRaftSnapshot,
    ) -> BoxFuture<'_, Result<AppliedMark>> {
        let staged = staged_keyspace(snapshot);
        Box::pin(async move {
            let root = tree_root(&self.store, self.group);
            let record = loop {
                match self.store.adopt_staged(&self.env, &staged, root).await {
                    Ok(record) => break record,
                    // Retry: an error would stop the replica, and with it the node and all its
                    // other groups.
                    Err(error) if error.code == Code::NoSpace && self.replica_records().is_ok() => {
                        tracing::warn!(
                            group = %self.group, %error,
                            "a Raft snapshot is waiting for disk space"
                        );
                        tokio::time::sleep(INSTALL_RETRY_INTERVAL).await;
                    }
                    Err(error) => {
                        self.store.discard_staged(&self.env, staged).await?;
                        return Err(error);
                    }
                }
            };
            tracing::info!(
                group = %self.group, at = %record.applied.position.index,
                "installed a Raft snapshot"
            );
            self.metrics().snapshots_installed.inc();
            self.notify_changed();
            self.refresh_prefix();
            Ok(applied_mark(record.applied))
        })
    }

    fn discard_raft_snapshot(&self, snapshot: StagedRaftSnapshot) -> BoxFuture<'_, Result<()>> {
        let staged = staged_keyspace(snapshot);
        Box::pin(self.store.discard_staged(&self.env, staged))
    }
}
