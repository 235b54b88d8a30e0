//! The state machine of one local replica: connects `shard` or `root` to the store. `raft` calls it
//! with committed entries, and it publishes their effects atomically with the applied position. It
//! also builds and installs Raft snapshots.
//!
//! - `context`: what the state machines of a node share.
//! - `apply`: applies one batch of entries; `watchers`: wakes the watches that it concerns.
//! - `speculation`: lets a leader begin that before the commit.
//! - `inline_limits`: a leader's cache of the directories' inline limits.
//! - `marked`: keeps the state at a hash marker, for the consistency check.
//! - `snapshot`, `spool`: Raft snapshots and their files.
//! - `stuck`: waits for repair when an entry needs a corrupt record.
//! - `suspects`: the groups in whose records a read found corruption.

pub(crate) mod apply;
mod context;
mod convert;
pub(crate) mod inline_limits;
mod marked;
pub(crate) mod snapshot;
mod speculation;
pub(crate) mod spool;
mod stuck;
pub(crate) mod suspects;
mod watchers;

pub use context::MachineContext;

use crate::replica::metrics::ReplicaMetrics;
use crate::replica::state_machine::apply::{StagedEntries, stage_entries};
use crate::replica::state_machine::convert::{applied_mark, staged_keyspace};
use crate::replica::state_machine::inline_limits::InlineLimitCache;
use crate::replica::state_machine::marked::MARKED_VIEW_LIFE;
use crate::replica::state_machine::speculation::Speculation;
use crate::storage::GroupView;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, Inode, LogIndex, ReplicaId, ShardIndex, ShardTime};
use dfs_env::wait_until;
use dfs_raft::{
    AppliedMark, BuiltRaftSnapshot, Committed, CommittedPayload, ReceivedRaftSnapshot, Responder,
    StagedRaftSnapshot, StateMachine,
};
use dfs_store::meta::{MetaStore, ReadView, ReplicaApplyState, ReplicaRecord};
use futures::future::BoxFuture;
use parking_lot::{Mutex, RwLock};
use std::mem::take;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout, timeout_at};

/// How long a read waits for the replica to reach an index seen elsewhere. Followers of an idle
/// group learn the commit index every 150 ms, and may miss one update.
const CATCH_UP_WAIT: Duration = Duration::from_millis(400);

/// Returns the error for a request to a group of which this node has no replica.
pub(crate) fn no_replica(group: GroupId) -> Error {
    let why = format!("this node has no replica of group {group}");
    Error::new(Code::Redirect, why)
}

/// Returns the anchor of a shard's local tree, even if its replica is not running. `None`:
/// the records are missing or corrupt, or the group is not a shard.
pub(crate) fn tree_root(store: &Arc<MetaStore>, group: GroupId) -> Option<Inode> {
    let (_, view) = store.replica_view(group).ok()??;
    let header = (group != GroupId::ROOT).then(|| dfs_shard::read::header(&view))?;
    header.ok().map(|header| header.anchor())
}

/// The outcome of building a Raft snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BuildOutcome {
    /// The snapshot was built and has this many bytes.
    Built(u64),
    /// The local disk ran out of space; this many bytes were free before the attempt.
    NoSpace(u64),
}

/// One group's state machine.
pub struct GroupStateMachine {
    context: Arc<MachineContext>,
    group: GroupId,
    replica: ReplicaId,
    /// See [`Self::wake_readers`].
    changed: Notify,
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
    /// The outcome of the latest build of a Raft snapshot, until it is taken.
    last_build: Mutex<Option<BuildOutcome>>,
    /// That build ran out of space.
    lacks_snapshot_space: AtomicBool,
    /// Path of the shard's root in the newest records; empty for `/`. `None`: there are no records
    /// yet, or the shard was removed.
    prefix: RwLock<Option<Arc<str>>>,
    /// The shard's prefix in the routes.
    route_prefix: RwLock<Option<Arc<str>>>,
    speculation: Speculation,
    pub(crate) inline_limits: Arc<InlineLimitCache>,
    /// The polls that wait for the shard's changes.
    pub watchers: watchers::Watchers,
}

impl GroupStateMachine {
    /// Creates the state machine of a local replica. Fails with `redirect` if there is none.
    pub fn new(context: Arc<MachineContext>, group: GroupId) -> Result<Arc<GroupStateMachine>> {
        let records = context.store.replica(group);
        let (record, _) = records.ok_or_else(|| no_replica(group))?;
        let machine = Arc::new(GroupStateMachine {
            context,
            group,
            replica: record.replica,
            changed: Notify::new(),
            started: AtomicBool::new(false),
            corrupt: AtomicBool::new(false),
            stuck: AtomicBool::new(false),
            got_stuck: Notify::new(),
            repaired: AtomicBool::new(false),
            last_build: Mutex::default(),
            lacks_snapshot_space: AtomicBool::new(false),
            prefix: RwLock::default(),
            route_prefix: RwLock::default(),
            speculation: Speculation::default(),
            inline_limits: Arc::default(),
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

    /// Like [`Self::prefix`], with the names of a range, and `/` for that directory.
    pub fn route_prefix(&self) -> Option<Arc<str>> {
        self.route_prefix.read().clone()
    }

    /// Returns the shard time in the local state, or 0 if it cannot be read.
    pub fn applied_time(&self) -> ShardTime {
        let header = self.view().and_then(|view| dfs_shard::read::header(&view));
        header.map_or(ShardTime(0), |header| header.time)
    }

    fn now(&self) -> Duration {
        self.context.raft_env.clock.now()
    }

    fn refresh_prefix(&self) {
        self.inline_limits.invalidate();
        if self.group != GroupId::ROOT && self.has_state() {
            let read = self.view().and_then(|view| {
                let link = dfs_shard::read::parent_link(&view)?;
                Ok((link, dfs_shard::read::is_removed(&view)?))
            });
            // Ignore corruption here: the next read reports it.
            let (link, is_removed) = read.unwrap_or_default();
            let prefix = link.map_or(String::new(), |link| link.prefix());
            let header = self.view().and_then(|view| dfs_shard::read::header(&view));
            let dir = if prefix.is_empty() { "/" } else { &prefix };
            let route = header.map_or_else(|_| dir.to_owned(), |it| it.prefix_at(dir));
            let route = (!is_removed).then_some(&*route);
            self.context.prefixes.write().set(self.group, route);
            *self.route_prefix.write() = route.map(Arc::from);
            *self.prefix.write() = (!is_removed).then(|| prefix.into());
            self.watchers.notify_all();
        }
    }

    /// Signals that the records have changed.
    fn notify_changed(&self) {
        self.wake_readers();
        if self.group == GroupId::ROOT {
            self.context.root_changed.notify_one();
        }
    }

    /// Wakes the reads that wait for a change: the records have changed, or the replica has lost
    /// its leadership or was removed.
    pub fn wake_readers(&self) {
        self.changed.notify_waiters();
    }

    /// Returns a future that yields true after the next change, or false once `deadline` has passed.
    /// Call this before the read whose result may need to change, so that no change is missed.
    pub fn next_change(&self, deadline: Instant) -> impl Future<Output = bool> + Send + '_ {
        let changed = self.changed.notified();
        async move { Instant::now() < deadline && timeout_at(deadline, changed).await.is_ok() }
    }

    /// Waits until the replica has applied `index`, or is removed.
    pub async fn wait_applied(&self, index: LogIndex) {
        let is_behind = || self.applied_index().is_ok_and(|at| at.index < index);
        wait_until(&self.changed, || !is_behind()).await;
    }

    /// Returns a view of the group's records as of the last applied entry.
    ///
    /// # Errors
    /// `redirect` if the replica was removed.
    pub fn view(&self) -> Result<GroupView> {
        let stored = self
            .context
            .store
            .view(self.replica_records()?.0.keyspaces)?;
        match self.group {
            GroupId::ROOT => Ok(GroupView::unmapped(stored)),
            _ => GroupView::new(stored),
        }
    }

    /// Returns a view of the records as they are stored, together with its applied position.
    ///
    /// # Errors
    /// `redirect` if the replica was removed.
    pub fn state(&self) -> Result<(ReplicaApplyState, ReadView)> {
        let found = self.context.store.replica_view(self.group)?;
        let found = found.filter(|(record, _)| record.replica == self.replica);
        let (record, view) = found.ok_or_else(|| no_replica(self.group))?;
        Ok((record.applied, view))
    }

    /// Returns the records as of this entry, if it is the last one or a recent marker. A marker's view
    /// is returned only once.
    ///
    /// # Errors
    /// `redirect` if the replica was removed.
    pub(crate) fn view_at(&self, index: LogIndex) -> Result<Option<ReadView>> {
        let (applied, view) = self.state()?;
        let marked = self.context.marked.take((self.group, self.replica, index));
        Ok(marked.or((applied.position.index == index).then_some(view)))
    }

    /// Keeps the present records for [`Self::view_at`], as those of the marker that is applied next.
    fn keep_marked_view(&self, index: LogIndex) {
        let Ok((_, view)) = self.state() else {
            return;
        };
        let marker = (self.group, self.replica, index);
        self.context.marked.insert(marker, view);
        let context = self.context.clone();
        let expiry = Box::pin(async move {
            tokio::time::sleep(MARKED_VIEW_LIFE).await;
            context.marked.take(marker);
        });
        self.context.raft_env.spawn.spawn("marked view", expiry);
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
        if timeout(CATCH_UP_WAIT, self.wait_applied(least))
            .await
            .is_ok()
        {
            return self.applied_index().map(drop);
        }
        let why = format!("this node's replica of group {} is behind", self.group);
        Err(Error::new(Code::Redirect, why))
    }

    /// Schedules repair for corruption that a read found, and returns the error for the reader.
    pub fn report_corruption(&self, error: Error) -> Error {
        let suspects = &self.context.suspects;
        suspects.report_read_error(self.group, error, self.now())
    }

    /// Returns the instruments of the node's replicas.
    pub fn metrics(&self) -> &ReplicaMetrics {
        &self.context.metrics
    }

    /// Marks the replica as started.
    pub fn mark_started(&self) {
        self.started.store(true, Ordering::Relaxed);
    }

    /// Returns false while the replica is waiting for its first Raft snapshot.
    pub fn has_state(&self) -> bool {
        let records = self.replica_records();
        records.is_ok_and(|(current, _)| current.applied.position.index > LogIndex(0))
    }

    /// Returns the replica record as of now and as of the last synced flush. Fails if this replica
    /// was removed, even if a newer replica of the same group has replaced it.
    fn replica_records(&self) -> Result<(ReplicaRecord, ReplicaRecord)> {
        let records = self.context.store.replica(self.group);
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

    /// Starts to stage the changes of a command that is expected to be the next entry.
    pub(crate) fn speculate(&self, command: Bytes) {
        if let Ok((before, _)) = self.replica_records() {
            self.speculation.start(&self.context, before, command);
        }
    }

    /// Applies one or more of the entries, starting at index `from`, and responds to their
    /// proposers. Returns how many it has applied.
    async fn apply_batch(
        &self,
        entries: Arc<Vec<Committed>>,
        from: usize,
        respond: &Responder,
    ) -> Result<usize> {
        let context = self.context.clone();
        let (before, _) = self.replica_records()?;
        let is_routine = self.group != GroupId::ROOT && !self.is_stuck();
        let respond_at_once = respond.clone();
        let began = self.now();
        let is_marker = |entry: &Committed| matches!(entry.payload, CommittedPayload::HashMarker);
        if is_marker(&entries[from]) {
            self.keep_marked_view(entries[from].position.index);
        }
        // Each marker starts a batch, because the states within one are never published.
        let later = entries[from + 1..].iter();
        let end = from + 1 + later.take_while(|it| !is_marker(it)).count();
        let staged = self.speculation.take(&before, &entries[from].payload).await;
        let is_small = staged.as_ref().is_some_and(StagedEntries::is_small);
        let inline_limits = self.inline_limits.clone();
        let work = move || {
            let entries = &entries[from..end];
            let payloads = || Vec::from_iter(entries.iter().map(|entry| &entry.payload));
            let staged = staged.map_or_else(|| stage_entries(&context, &before, &payloads()), Ok);
            let applied = staged?.publish(&context.store, before, entries);
            applied.map(|mut applied| {
                let count = applied.replies.len();
                if applied.has_changed_dirs {
                    inline_limits.invalidate();
                }
                // The changes are published. Unless a proposer may rely on the steps below, it
                // need not wait for the Raft thread.
                if is_routine && !applied.has_split && !applied.reattached {
                    respond_at_once(take(&mut applied.replies));
                }
                (count, applied)
            })
        };
        let (count, applied) = if is_small {
            work()?
        } else {
            self.context.raft_env.run_blocking(work).await?
        };
        let took = self.now().saturating_sub(began);
        self.metrics().record_apply(took, count);
        if self.group == GroupId::ROOT {
            (self.context.changed_shards.lock()).extend(applied.changed_shards);
        }
        if applied.has_split {
            self.context.replica_added.notify_one();
        }
        if applied.reattached {
            self.refresh_prefix();
        } else if let Some(prefix) = self.prefix() {
            self.watchers.notify(&prefix, &applied.rows);
        }
        self.watchers.announce(&applied.delegations, self.metrics());
        self.stuck.store(false, Ordering::Relaxed);
        self.notify_changed();
        respond(applied.replies);
        Ok(count)
    }

    /// Like `apply_batch`, but retries once if it hit corruption that was then repaired.
    async fn apply_batch_with_repair(
        &self,
        entries: &Arc<Vec<Committed>>,
        from: usize,
        respond: &Responder,
    ) -> Result<usize> {
        let applied = self.apply_batch(entries.clone(), from, respond).await;
        match applied {
            Err(error) if error.code == Code::Corrupt && self.wait_for_repair(&error).await => {
                self.apply_batch(entries.clone(), from, respond).await
            }
            applied => applied,
        }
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

    fn apply(&self, entries: Vec<Committed>, respond: Responder) -> BoxFuture<'_, Result<()>> {
        let entries = Arc::new(entries);
        Box::pin(async move {
            let mut done = 0;
            while done < entries.len() {
                // Nothing is flushed during startup; `GroupContext::start_raft` bounds what is
                // applied then.
                if self.started.load(Ordering::Relaxed) {
                    self.context.store.wait_for_memtable_space().await;
                }
                match self.apply_batch_with_repair(&entries, done, &respond).await {
                    Ok(count) => done += count,
                    Err(error) => {
                        let group = self.group;
                        tracing::error!(%group, %error, "committed entries cannot be applied");
                        let is_corrupt = error.code == Code::Corrupt;
                        self.corrupt.fetch_or(is_corrupt, Ordering::Relaxed);
                        return Err(error);
                    }
                }
            }
            Ok(())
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
        Box::pin(self.install(snapshot))
    }

    fn discard_raft_snapshot(&self, snapshot: StagedRaftSnapshot) -> BoxFuture<'_, Result<()>> {
        let staged = staged_keyspace(snapshot);
        Box::pin(
            self.context
                .store
                .discard_staged(&self.context.raft_env, staged),
        )
    }
}
