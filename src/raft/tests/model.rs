//! Test doubles for this crate: an in-memory log that can lose unsynced entries, a state machine
//! that records commands, and an in-process network that drops messages and delays snapshots.

use crate::format::message::{Envelope, Request};
use crate::group::replica::RaftGroup;
use crate::membership::{BOOTSTRAP_POSITION, bootstrap_members};
use crate::options::GroupOptions;
use crate::storage::log::LogStore;
use crate::traits::{
    AppliedMark, BuiltRaftSnapshot, Committed, CommittedPayload, PeerTransport,
    ReceivedRaftSnapshot, Reply, Responder, Route, SendMode, StagedRaftSnapshot, StateMachine,
};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::{GroupId, LogIndex, NodeId, ReplicaId, WallTime};
use dfs_env::{Clock, Env, sim};
use dfs_store::wal::{GroupState, LogEntry, LogPosition, Synced};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

pub(crate) const GROUP: GroupId = GroupId(5);

/// An in-memory log of one group.
#[derive(Default)]
pub(crate) struct ModelLog {
    inner: Arc<Mutex<ModelInner>>,
}

#[derive(Default)]
struct ModelInner {
    state: GroupState,
    entries: BTreeMap<u64, LogEntry>,
    synced: u64,
    /// Syncs are held instead of completing immediately.
    holding: bool,
    held: Vec<(u64, Synced)>,
    failing: bool,
    /// How long a sync takes.
    sync_latency: Duration,
}

impl ModelLog {
    /// Returns a log that starts at the bootstrap position.
    pub(crate) fn bootstrapped() -> Arc<Self> {
        let log = ModelLog::default();
        log.inner.lock().state = GroupState {
            purged: Some(BOOTSTRAP_POSITION),
            last: Some(BOOTSTRAP_POSITION),
            ..GroupState::default()
        };
        Arc::new(log)
    }

    /// Starts holding syncs, or completes all held ones.
    pub(crate) fn hold_syncs(&self, hold: bool) {
        let mut inner = self.inner.lock();
        inner.holding = hold;
        let held = if hold {
            Vec::new()
        } else {
            std::mem::take(&mut inner.held)
        };
        for (upto, _) in &held {
            inner.synced = inner.synced.max(*upto);
        }
        drop(inner);
        held.into_iter().for_each(|(_, done)| done(Ok(())));
    }

    /// Makes every later sync fail.
    pub(crate) fn fail_syncs(&self) {
        self.inner.lock().failing = true;
    }

    /// Sets the latency of every later sync.
    pub(crate) fn set_sync_latency(&self, sync: Duration) {
        self.inner.lock().sync_latency = sync;
    }

    /// Returns the log as a power loss would leave it.
    pub(crate) fn after_power_cut(&self) -> Arc<Self> {
        let inner = self.inner.lock();
        let entries: BTreeMap<u64, LogEntry> = (inner.entries.iter())
            .filter(|(index, _)| **index <= inner.synced)
            .map(|(index, entry)| (*index, entry.clone()))
            .collect();
        let mut state = inner.state.clone();
        state.last = (entries.values().next_back())
            .map(|e| e.position)
            .or(state.purged);
        Arc::new(ModelLog {
            inner: Arc::new(Mutex::new(ModelInner {
                state,
                entries,
                synced: inner.synced,
                ..ModelInner::default()
            })),
        })
    }

    /// Returns the number of entries.
    pub(crate) fn entries(&self) -> usize {
        self.inner.lock().entries.len()
    }

    pub(crate) fn reset_committed(&self) {
        self.inner.lock().state.committed = None;
    }
}

impl LogStore for ModelLog {
    fn state(&self, _group: GroupId) -> GroupState {
        self.inner.lock().state.clone()
    }

    fn ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    #[allow(clippy::disallowed_methods)] // A disk completes its writes even after the replica has stopped.
    fn append(&self, _group: GroupId, entries: Vec<LogEntry>, done: Synced) -> Result<()> {
        let mut inner = self.inner.lock();
        for entry in entries {
            let expected = inner.state.last.map_or(0, |p| p.index.0) + 1;
            assert_eq!(entry.position.index.0, expected, "no holes in the log");
            inner.state.last = Some(entry.position);
            inner.entries.insert(entry.position.index.0, entry);
        }
        let upto = inner.state.last.map_or(0, |p| p.index.0);
        if inner.holding {
            inner.held.push((upto, done));
            return Ok(());
        }
        if !inner.sync_latency.is_zero() {
            let sync = inner.sync_latency;
            let log = self.inner.clone();
            tokio::spawn(async move {
                tokio::time::sleep(sync).await;
                {
                    let mut log = log.lock();
                    log.synced = log.synced.max(upto);
                }
                done(Ok(()));
            });
            return Ok(());
        }
        let result = if inner.failing {
            Err(io::Error::other("the disk is gone"))
        } else {
            inner.synced = upto;
            Ok(())
        };
        drop(inner);
        done(result);
        Ok(())
    }

    fn save_vote(&self, _group: GroupId, vote: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let sync = self.inner.lock().sync_latency;
            if !sync.is_zero() {
                tokio::time::sleep(sync).await;
            }
            self.inner.lock().state.vote = Some(vote);
            Ok(())
        })
    }

    fn save_committed(&self, _group: GroupId, committed: Bytes) {
        self.inner.lock().state.committed = Some(committed);
    }

    fn truncate_after(
        &self,
        _group: GroupId,
        last: Option<LogPosition>,
    ) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut inner = self.inner.lock();
            let keep = last.map_or(0, |p| p.index.0);
            inner.entries.retain(|index, _| *index <= keep);
            inner.state.last = last;
            inner.synced = inner.synced.min(keep);
            Ok(())
        })
    }

    fn purge(&self, _group: GroupId, upto: LogPosition) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let mut inner = self.inner.lock();
            let index = |p: Option<LogPosition>| p.map_or(0, |p| p.index.0);
            if upto.index.0 <= index(inner.state.purged) {
                return Ok(());
            }
            inner.entries.retain(|index, _| *index > upto.index.0);
            inner.state.purged = Some(upto);
            if index(inner.state.last) < upto.index.0 {
                inner.state.last = Some(upto);
            }
            inner.synced = inner.synced.max(upto.index.0);
            Ok(())
        })
    }

    fn bytes_after(&self, _group: GroupId, index: LogIndex) -> u64 {
        let inner = self.inner.lock();
        let after = inner.entries.range(index.0 + 1..);
        after.map(|(_, e)| e.payload.len() as u64).sum()
    }

    fn read(
        &self,
        _group: GroupId,
        from: LogIndex,
        to: LogIndex,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Vec<LogEntry>>> {
        Box::pin(async move {
            let inner = self.inner.lock();
            let mut out = Vec::new();
            let mut bytes = 0;
            for index in from.0..to.0 {
                let entry = inner.entries.get(&index);
                let entry = entry.ok_or_else(|| Error::corrupt(format!("no entry {index}")))?;
                bytes += entry.payload.len();
                if !out.is_empty() && bytes > bytes_max {
                    break;
                }
                out.push(entry.clone());
            }
            Ok(out)
        })
    }
}

/// A state machine that records every command and replies with the command's number.
pub(crate) struct Journal {
    live: Mutex<JournalState>,
    flushed_state: Mutex<JournalState>,
    /// Applying is blocked.
    held: AtomicBool,
    /// The state machine reports that corruption blocks applying.
    pub(crate) corrupt: AtomicBool,
    /// Size of the largest batch applied.
    pub(crate) batch_max: AtomicU64,
    /// Numbers of snapshots built, installed and discarded.
    pub(crate) built: AtomicU64,
    pub(crate) installed: AtomicU64,
    pub(crate) discarded: AtomicU64,
}

#[derive(Clone, Default)]
struct JournalState {
    mark: AppliedMark,
    commands: Vec<Bytes>,
}

impl Journal {
    /// Returns an empty state that waits for a snapshot.
    pub(crate) fn empty() -> Arc<Self> {
        Self::with(JournalState::default())
    }

    pub(crate) fn bootstrapped(voters: &[(ReplicaId, NodeId)]) -> Arc<Self> {
        Self::with(JournalState {
            mark: AppliedMark {
                position: BOOTSTRAP_POSITION,
                members: bootstrap_members(voters),
            },
            commands: Vec::new(),
        })
    }

    fn with(state: JournalState) -> Arc<Self> {
        Arc::new(Journal {
            live: Mutex::new(state.clone()),
            flushed_state: Mutex::new(state),
            held: AtomicBool::new(false),
            corrupt: AtomicBool::new(false),
            batch_max: AtomicU64::new(0),
            built: AtomicU64::new(0),
            installed: AtomicU64::new(0),
            discarded: AtomicU64::new(0),
        })
    }

    /// Blocks or unblocks applying.
    pub(crate) fn hold(&self, hold: bool) {
        self.held.store(hold, Ordering::Relaxed);
    }

    pub(crate) fn flush(&self) {
        *self.flushed_state.lock() = self.live.lock().clone();
    }

    /// Returns the state as a restart would find it.
    pub(crate) fn restarted(&self) -> Arc<Self> {
        Self::with(self.flushed_state.lock().clone())
    }

    pub(crate) fn commands(&self) -> Vec<Bytes> {
        self.live.lock().commands.clone()
    }
}

impl StateMachine for Journal {
    fn applied(&self) -> AppliedMark {
        self.live.lock().mark.clone()
    }

    fn flushed(&self) -> AppliedMark {
        self.flushed_state.lock().mark.clone()
    }

    fn is_blocked_by_corruption(&self) -> bool {
        self.corrupt.load(Ordering::Relaxed)
    }

    fn apply(&self, entries: Vec<Committed>, respond: Responder) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            while self.held.load(Ordering::Relaxed) {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
            self.batch_max
                .fetch_max(entries.len() as u64, Ordering::Relaxed);
            let mut live = self.live.lock();
            let mut replies: Vec<Reply> = Vec::new();
            for Committed {
                position,
                payload: label,
            } in entries
            {
                let expected = live.mark.position.index.next();
                assert_eq!(position.index, expected, "entries are applied in order");
                live.mark.position = position;
                match label {
                    CommittedPayload::Blank | CommittedPayload::HashMarker => {}
                    CommittedPayload::Members(members) => live.mark.members = members,
                    CommittedPayload::Command(command) => live.commands.push(command),
                }
                replies.push(Box::new(live.commands.len()));
            }
            respond(replies);
            Ok(())
        })
    }

    fn build_raft_snapshot(&self) -> BoxFuture<'_, Result<BuiltRaftSnapshot>> {
        self.built.fetch_add(1, Ordering::Relaxed);
        let state = self.live.lock().clone();
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(1)).await;
            Ok(BuiltRaftSnapshot {
                mark: state.mark.clone(),
                file: "cut".into(),
                bytes: state.commands.len() as u64,
                guard: Box::new(state),
            })
        })
    }

    fn stage_raft_snapshot(
        &self,
        snapshot: ReceivedRaftSnapshot,
    ) -> BoxFuture<'_, Result<StagedRaftSnapshot>> {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(20)).await;
            let state: JournalState = *snapshot.guard.downcast().unwrap();
            Ok(StagedRaftSnapshot {
                mark: state.mark.clone(),
                location: Box::new(state),
            })
        })
    }

    fn install_raft_snapshot(
        &self,
        snapshot: StagedRaftSnapshot,
    ) -> BoxFuture<'_, Result<AppliedMark>> {
        Box::pin(async move {
            tokio::time::sleep(Duration::from_millis(5)).await;
            let state: JournalState = *snapshot.location.downcast().unwrap();
            let before = self.live.lock().clone();
            assert!(state.mark.position.index > before.mark.position.index);
            assert!(
                state.commands.starts_with(&before.commands),
                "a snapshot extends the applied state"
            );
            *self.live.lock() = state.clone();
            *self.flushed_state.lock() = state.clone();
            self.installed.fetch_add(1, Ordering::Relaxed);
            Ok(state.mark)
        })
    }

    fn discard_raft_snapshot(&self, _snapshot: StagedRaftSnapshot) -> BoxFuture<'_, Result<()>> {
        self.discarded.fetch_add(1, Ordering::Relaxed);
        Box::pin(std::future::ready(Ok(())))
    }
}

/// An in-process network between replicas, with partitions, message loss and slow snapshots.
#[derive(Default)]
pub(crate) struct ModelNetwork {
    pub(crate) groups: Mutex<BTreeMap<NodeId, Arc<RaftGroup>>>,
    isolated: Mutex<BTreeSet<NodeId>>,
    pub(crate) calls: AtomicU64,
    /// Size of those messages.
    pub(crate) bytes: AtomicU64,
    /// Number of messages that were eligible for batching.
    pub(crate) heartbeats: AtomicU64,
    /// Number of snapshots sent, and number of snapshot responses still to drop.
    pub(crate) snapshots: AtomicU64,
    pub(crate) drop_snapshot_responses: AtomicU64,
    /// Transfer time of a snapshot.
    pub(crate) snapshot_ms: AtomicU64,
    /// Probability, in thousandths, that a request or response is dropped.
    pub(crate) lost_permille: AtomicU64,
    /// Round-trip time in milliseconds between a node and all others; 2 if it is not listed.
    distances: Mutex<BTreeMap<NodeId, u64>>,
    /// Nodes that respond to probes, but whose Raft messages do not leave.
    pub(crate) busy: Mutex<BTreeSet<NodeId>>,
    rng: Mutex<Option<Env>>,
}

impl ModelNetwork {
    pub(crate) fn isolate(&self, replica: u64) {
        self.isolated.lock().insert(node(replica));
    }
    pub(crate) fn reconnect_all(&self) {
        self.isolated.lock().clear();
    }

    /// Moves a replica's node away from all others. Its packets then have a jitter of a fifth, and
    /// one in fifty is lost and sent again.
    pub(crate) fn set_distance(&self, replica: u64, round_trip_ms: u64) {
        self.distances.lock().insert(node(replica), round_trip_ms);
    }

    fn distance(&self, ends: [NodeId; 2]) -> Option<Duration> {
        let distances = self.distances.lock();
        let longest = ends.iter().filter_map(|end| distances.get(end)).max();
        longest.copied().map(Duration::from_millis)
    }

    /// Waits while a message travels one way.
    async fn travel(&self, ends: [NodeId; 2]) {
        let random = |bound| (self.rng.lock().as_ref()).map_or(1, |e| e.rng.u64() % bound) as u32;
        let mut time = Duration::from_millis(1);
        if let Some(round_trip) = self.distance(ends) {
            time = round_trip * (40 + random(21)) / 100;
            while random(50) == 0 {
                time += round_trip * 3 / 2;
            }
        }
        tokio::time::sleep(time).await;
    }

    fn is_lost(&self) -> bool {
        let lost = self.lost_permille.load(Ordering::Relaxed);
        lost > 0 && (self.rng.lock().as_ref()).is_some_and(|e| e.rng.u64() % 1_000 < lost)
    }

    /// Returns the receiver if the message is delivered. A dropped message fails after the timeout.
    async fn reach(&self, route: Route, timeout: Duration) -> Result<Arc<RaftGroup>> {
        let cut = |node: &NodeId| self.isolated.lock().contains(node);
        let from = node(route.from.0);
        let is_busy = self.busy.lock().contains(&from);
        if cut(&route.node) || cut(&from) || is_busy || self.is_lost() {
            tokio::time::sleep(timeout).await;
            return Err(Error::unavailable("partitioned"));
        }
        let target = self.groups.lock().get(&route.node).cloned();
        target.ok_or_else(|| Error::unavailable("no such replica"))
    }
}

/// One node's access to the network.
pub(crate) struct ModelTransport {
    node: NodeId,
    network: Arc<ModelNetwork>,
}

impl ModelTransport {
    pub(crate) fn new(replica: u64, network: &Arc<ModelNetwork>) -> Arc<ModelTransport> {
        Arc::new(ModelTransport {
            node: node(replica),
            network: network.clone(),
        })
    }
}

impl PeerTransport for ModelTransport {
    fn call(
        &self,
        route: Route,
        mode: SendMode,
        message: codec::segments::Segments,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes>> {
        self.network.calls.fetch_add(1, Ordering::Relaxed);
        let message = Bytes::from(message.finish().concat());
        (self.network.bytes).fetch_add(message.len() as u64, Ordering::Relaxed);
        let envelope: Envelope = codec::decode(&message).unwrap();
        let may_wait = matches!(envelope.request, Request::Transfer(_) | Request::ReadIndex);
        assert_eq!(may_wait, mode == SendMode::Unbatched);
        if mode == SendMode::Heartbeat {
            self.network.heartbeats.fetch_add(1, Ordering::Relaxed);
        }
        Box::pin(async move {
            let ends = [self.node, route.node];
            self.network.travel(ends).await;
            let target = self.network.reach(route, timeout).await?;
            let response = tokio::time::timeout(timeout, target.receive(message)).await;
            self.network.reach(route, timeout).await?;
            self.network.travel(ends).await;
            response.map_err(|_| Error::unavailable("no response"))?
        })
    }

    fn round_trip(&self, node: NodeId) -> Duration {
        self.network.distance([self.node, node]).unwrap_or_default()
    }

    fn is_silent(&self, node: NodeId, wait: Duration) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            let ends = [self.node, node];
            let ping = async {
                self.network.travel(ends).await;
                let is_cut = ends
                    .iter()
                    .any(|end| self.network.isolated.lock().contains(end));
                if is_cut || !self.network.groups.lock().contains_key(&node) {
                    std::future::pending::<()>().await;
                }
                self.network.travel(ends).await;
            };
            // Counted in steps, so that a jump of the clock is no silence.
            let silence = async {
                for _ in 0..wait.as_millis().div_ceil(10) {
                    tokio::time::sleep(Duration::from_millis(10)).await;
                }
            };
            tokio::select! {
                biased;
                () = ping => false,
                () = silence => true,
            }
        })
    }

    fn send_raft_snapshot<'a>(
        &'a self,
        route: Route,
        header: Bytes,
        snapshot: &'a BuiltRaftSnapshot,
    ) -> BoxFuture<'a, Result<Bytes>> {
        self.network.snapshots.fetch_add(1, Ordering::Relaxed);
        let stalled = Duration::from_millis(500);
        Box::pin(async move {
            let took = self.network.snapshot_ms.load(Ordering::Relaxed);
            tokio::time::sleep(Duration::from_millis(took)).await;
            let target = self.network.reach(route, stalled).await?;
            let state: &JournalState = snapshot.guard.downcast_ref().unwrap();
            let received = ReceivedRaftSnapshot {
                file: snapshot.file.clone(),
                guard: Box::new(state.clone()),
            };
            let response = target.receive_raft_snapshot(header, received).await;
            let lose = |n: u64| n.checked_sub(1);
            let losing = &self.network.drop_snapshot_responses;
            let lost = losing.try_update(Ordering::Relaxed, Ordering::Relaxed, lose);
            if lost.is_ok() {
                return Err(Error::unavailable("the response was lost"));
            }
            self.network.reach(route, stalled).await?;
            response
        })
    }
}

/// Returns the node that hosts a replica in these tests.
pub(crate) fn node(replica: u64) -> NodeId {
    NodeId(100 + replica)
}

/// One replica: its durable state, and its group while it is running.
pub(crate) struct Replica {
    pub(crate) log: Arc<ModelLog>,
    pub(crate) state: Arc<Journal>,
    pub(crate) group: Option<Arc<RaftGroup>>,
}

/// A node's clock, with an offset that makes it differ from those of other nodes.
struct OffsetClock(Arc<sim::SimClock>, Duration);

impl Clock for OffsetClock {
    fn now(&self) -> Duration {
        self.0.now() + self.1
    }

    fn suspended(&self) -> Duration {
        self.0.suspended()
    }

    fn wall(&self) -> WallTime {
        self.0.wall()
    }
}

/// A group in one process.
pub(crate) struct Cluster {
    pub(crate) env: Env,
    /// The clock that replicas read but do not wait on. Tests can make it jump.
    pub(crate) clock: Arc<sim::SimClock>,
    pub(crate) network: Arc<ModelNetwork>,
    pub(crate) replicas: BTreeMap<u64, Replica>,
}

impl Cluster {
    /// Starts a bootstrapped group of `size` voters with ids from 1.
    pub(crate) async fn start(size: u64, seed: u64) -> Cluster {
        let voters: Vec<_> = (1..=size).map(|id| (ReplicaId(id), node(id))).collect();
        let (env, handles) = sim::env(seed);
        let mut cluster = Cluster {
            env,
            clock: handles.clock,
            network: Arc::default(),
            replicas: BTreeMap::new(),
        };
        for id in 1..=size {
            let replica = Replica {
                log: ModelLog::bootstrapped(),
                state: Journal::bootstrapped(&voters),
                group: None,
            };
            cluster.replicas.insert(id, replica);
        }
        *cluster.network.rng.lock() = Some(cluster.env.clone());
        for id in 1..=size {
            cluster.run(id).await;
        }
        cluster
    }

    /// Starts an empty replica.
    pub(crate) async fn add_empty(&mut self, id: u64) {
        let replica = Replica {
            log: Arc::default(),
            state: Journal::empty(),
            group: None,
        };
        self.replicas.insert(id, replica);
        self.run(id).await;
    }

    /// Flushes a replica's applied state if its log has synced that far, then compacts.
    pub(crate) async fn compact(&self, id: u64) {
        let replica = &self.replicas[&id];
        let synced = replica.log.inner.lock().synced;
        if replica.state.applied().position.index.0 <= synced {
            replica.state.flush();
        }
        self.group(id).compact(LogIndex(u64::MAX)).await.unwrap();
    }

    /// Compacts until the log is empty.
    pub(crate) async fn compact_fully(&self, id: u64) {
        for _ in 0..1_000 {
            self.compact(id).await;
            if self.group(id).log_entries() == 0 {
                return;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        panic!("timed out waiting for the log of replica {id} to be purged");
    }

    /// Retries an operation on the current leader until it succeeds.
    pub(crate) async fn on_leader<F: Future<Output = Result<()>>>(
        &self,
        label: &str,
        operation: impl Fn(Arc<RaftGroup>) -> F,
    ) {
        let mut last = None;
        for _ in 0..2_000 {
            for replica in self.replicas.values() {
                let Some(group) = replica.group.clone().filter(|g| g.is_leader()) else {
                    continue;
                };
                match operation(group).await {
                    Ok(()) => return,
                    Err(error) => last = Some(error),
                }
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        panic!("timed out waiting for: {label} ({last:?})");
    }

    /// Adds an empty replica as a learner and waits until it has caught up.
    pub(crate) async fn add_learner_and_catch_up(&self, id: u64) {
        self.on_leader("a learner", |group| async move {
            group.add_learner(ReplicaId(id), node(id)).await
        })
        .await;
        self.on_leader("a learner that has caught up", |group| async move {
            let status = group.status();
            let matched = group
                .progress()
                .and_then(|p| p.get(&ReplicaId(id)).copied());
            if matched.is_some_and(|m| m.0 + 64 >= status.last) {
                return Ok(());
            }
            Err(Error::unavailable(format!(
                "{matched:?} of {}",
                status.last
            )))
        })
        .await;
    }

    pub(crate) async fn change_voters(&self, voters: &[u64]) {
        let voters: BTreeSet<ReplicaId> = voters.iter().map(|id| ReplicaId(*id)).collect();
        self.on_leader("a change of the voters", |group| {
            let voters = voters.clone();
            async move { group.change_voters(&voters).await }
        })
        .await;
    }

    /// Waits until the replicas have the same state, with at least `at_least` commands.
    pub(crate) async fn wait_converged(&self, ids: &[u64], at_least: usize) {
        eventually("equal states", || {
            let first = self.commands(ids[0]);
            first.len() >= at_least && ids.iter().all(|id| self.commands(*id) == first)
        })
        .await;
    }

    /// Starts a replica from its durable state.
    pub(crate) async fn run(&mut self, id: u64) {
        let replica = self.replicas.get_mut(&id).unwrap();
        let mut env = self.env.clone();
        env.clock = Arc::new(OffsetClock(
            self.clock.clone(),
            Duration::from_millis(id * 29),
        ));
        let group = RaftGroup::start(
            env,
            GROUP,
            ReplicaId(id),
            replica.log.clone(),
            replica.state.clone(),
            ModelTransport::new(id, &self.network),
            GroupOptions::small(),
        );
        let group = group.await.unwrap();
        self.network.groups.lock().insert(node(id), group.clone());
        replica.group = Some(group);
    }

    /// Stops a replica and discards what a power loss would.
    pub(crate) async fn stop(&mut self, id: u64) {
        self.network.groups.lock().remove(&node(id));
        let replica = self.replicas.get_mut(&id).unwrap();
        replica.group.take().unwrap().shutdown().await.unwrap();
        replica.log = replica.log.after_power_cut();
        replica.state = replica.state.restarted();
    }

    pub(crate) fn is_running(&self, id: u64) -> bool {
        self.replicas[&id].group.is_some()
    }

    pub(crate) fn group(&self, id: u64) -> &Arc<RaftGroup> {
        self.replicas[&id].group.as_ref().unwrap()
    }

    pub(crate) fn commands(&self, id: u64) -> Vec<Bytes> {
        self.replicas[&id].state.commands()
    }

    /// Returns the reachable replica that leads, polling for up to ten seconds.
    pub(crate) async fn leader(&self) -> u64 {
        let mut found = None;
        eventually("a leader", || {
            let leads = |r: &Replica| r.group.as_ref().is_some_and(|g| g.is_leader());
            let mut leaders = self
                .replicas
                .iter()
                .filter(|(id, r)| !self.network.isolated.lock().contains(&node(**id)) && leads(r));
            found = leaders.next().map(|(id, _)| *id);
            found.is_some()
        })
        .await;
        found.unwrap()
    }

    pub(crate) async fn propose(&self, id: u64, text: &str) -> Result<usize> {
        let reply = self
            .group(id)
            .propose(Bytes::copy_from_slice(text.as_bytes()));
        reply.await.map(|reply| *reply.downcast().unwrap())
    }
}

/// Polls until the condition holds, for up to ten seconds.
pub(crate) async fn eventually(label: &str, mut condition: impl FnMut() -> bool) {
    for _ in 0..5_000 {
        if condition() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    panic!("timed out waiting for: {label}");
}
