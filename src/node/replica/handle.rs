//! Handle to one running group: its Raft replica, its state machine, and the two queues in front of
//! them. Proposals are batched into few log entries, and reads are batched behind few read
//! barriers.

use crate::local::OnExit;
use crate::replica::clock::{GroupClock, Leadership};
use crate::replica::load::ShardLoad;
use crate::replica::metrics::ReplicaMetrics;
use crate::replica::pipeline::NodeInFlight;
use crate::replica::proposer::Proposer;
use crate::replica::reader::{CachedView, Reader};
use crate::replica::state_machine::{GroupStateMachine, Notifiers};
use crate::replica::suspects::SuspectGroups;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, LogIndex, NodeId, ReadLevel, ReplicaId, ShardTime};
use dfs_env::Env;
use dfs_proto::OpResult;
use dfs_raft::{GroupOptions, PeerTransport, RaftGroup};
use dfs_root::{RootCommand, RootEntry, RootOutput, RootReply};
use dfs_shard::schema::command::Request;
use dfs_shard::schema::keys;
use dfs_shard::schema::steps::{Decision, TxnStep};
use dfs_shard::state::intents::WithoutIntents;
use dfs_store::KeyspaceRead;
use dfs_store::meta::{MetaStore, ReadView};
use dfs_store::wal::Wal;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, Notify, RwLock, RwLockReadGuard};

/// Delay before a new leader retries initializing the group's clock.
const CLOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval and maximum number of polls for another shard's commit decision, and the number of
/// polls after which the reader blocks new imports until it has finished.
const DECISION_POLL_INTERVAL: Duration = Duration::from_millis(2);
const DECISION_POLLS_MAX: u32 = 100;
const POLLS_BEFORE_BLOCKING: u32 = 5;
/// Committing a prepared transaction has no extra weight up to this record size. A larger one
/// counts as its size divided by the minimum size of an operation.
const SMALL_TXN_BYTES: usize = 8 << 10;
const OPERATION_BYTES: usize = 64;
/// The wait for leadership is restarted after this long.
const LEADER_WAIT: Duration = Duration::from_secs(3_600);

/// The components of one running shard, shared by all request handlers of the node.
pub struct Group {
    pub id: GroupId,
    pub raft: Arc<RaftGroup>,
    pub machine: Arc<GroupStateMachine>,
    pub proposer: Proposer,
    /// The shard's load, measured while this replica is the leader.
    pub load: ShardLoad,
    reader: Reader,
    /// Held shared while an entry is imported from another shard. A starved reader takes it
    /// exclusively to block further imports.
    import_lock: RwLock<()>,
    /// Held by the one reader that is blocking imports.
    blocking_reader: Mutex<()>,
}

/// The node resources that a group needs.
#[derive(Clone)]
pub struct GroupContext {
    /// Runs the group's tasks, together with the request handlers.
    pub env: Env,
    /// Runs the Raft cores and timers, which must never wait for other work.
    pub raft_env: Env,
    /// The runtime of `raft_env`.
    pub raft_runtime: Handle,
    pub store: Arc<MetaStore>,
    pub wal: Arc<Wal>,
    pub transport: Arc<dyn PeerTransport>,
    /// The timers and limits of every Raft replica.
    pub options: GroupOptions,
    /// Staged changes are published once they reach this many bytes.
    pub applied_bytes_max: usize,
    /// Directory in which Raft snapshots are spooled.
    pub spool: PathBuf,
    /// The node's data directory.
    pub data: PathBuf,
    /// Groups whose records were found corrupt.
    pub suspects: Arc<SuspectGroups>,
    /// Number of in-flight entries proposed by local replicas.
    pub in_flight: NodeInFlight,
    /// Notified when the records of the local root replica change.
    pub root_changed: Arc<Notify>,
    pub metrics: Arc<ReplicaMetrics>,
    /// This node.
    pub node: NodeId,
    /// Notified when a shard is split off one that has a local replica.
    pub replica_added: Arc<Notify>,
    /// Notified when a local replica becomes leader, because its group counts as leaderless until
    /// the node's next heartbeat.
    pub heartbeat_now: Arc<Notify>,
    /// Called when a replica has stopped and cannot be replaced.
    pub on_exit: OnExit,
}

impl GroupContext {
    /// Starts a replica's Raft core on the dedicated Raft runtime.
    async fn start_raft(
        &self,
        id: GroupId,
        replica: ReplicaId,
        machine: Arc<GroupStateMachine>,
    ) -> Result<Arc<RaftGroup>> {
        self.limit_startup_replay(id);
        let started = RaftGroup::start(
            self.raft_env.clone(),
            id,
            replica,
            self.wal.clone(),
            machine.clone(),
            self.transport.clone(),
            self.options,
        );
        let joined = self.raft_runtime.spawn(started).await;
        let raft = joined
            .map_err(|e| Error::failed(format!("starting group {id} was aborted ({e})")))??;
        machine.mark_started();
        Ok(raft)
    }

    /// Bounds the memory used by log replay. A starting replica applies all entries that its log
    /// marks as committed, before flushing has started, so the replay of all replicas must fit in
    /// memory. A replica that would exceed the limit forgets its commit index, and catches up when
    /// a leader sends it again.
    fn limit_startup_replay(&self, id: GroupId) {
        let Some((record, _)) = self.store.replica(id) else {
            return;
        };
        let at = record.applied.position;
        let replay_bytes = self.wal.bytes_after(id, at.index);
        let total_bytes = replay_bytes.saturating_add(self.store.active_bytes() as u64);
        if replay_bytes > 0
            && at.index > LogIndex(0)
            && total_bytes > self.store.options().bytes as u64
        {
            RaftGroup::reset_committed(&self.wal, id, at);
        }
    }

    fn new_state_machine(&self, id: GroupId) -> Result<Arc<GroupStateMachine>> {
        let (env, store) = (self.raft_env.clone(), self.store.clone());
        let notifiers = Notifiers {
            suspects: self.suspects.clone(),
            root_changed: self.root_changed.clone(),
            replica_added: self.replica_added.clone(),
            metrics: self.metrics.clone(),
        };
        GroupStateMachine::new(
            env,
            store,
            (id, self.node),
            &self.spool,
            notifiers,
            self.applied_bytes_max,
        )
    }
}

impl Group {
    /// Starts a replica that already exists in the store and the log.
    pub async fn start(
        context: &GroupContext,
        id: GroupId,
        replica: ReplicaId,
    ) -> Result<Arc<Group>> {
        let machine = context.new_state_machine(id)?;
        let raft = context.start_raft(id, replica, machine.clone()).await?;
        let (env, store) = (&context.env, context.store.clone());
        let proposer = Proposer::start(
            env,
            raft.clone(),
            machine.clone(),
            store,
            &context.in_flight,
        );
        let reader = Reader::start(&context.env, raft.clone(), machine.clone());
        let group = Arc::new(Group {
            id,
            raft,
            machine,
            proposer,
            load: ShardLoad::default(),
            reader,
            import_lock: RwLock::default(),
            blocking_reader: Mutex::default(),
        });
        let handle = group.clone();
        let init_clock = move |leadership| {
            let handle = handle.clone();
            async move { handle.init_clock(leadership).await }
        };
        let watcher = watch_leadership(
            group.raft.clone(),
            context.heartbeat_now.clone(),
            context.metrics.clone(),
            init_clock,
        );
        context.env.spawn.spawn("shard time", Box::pin(watcher));
        Ok(group)
    }

    /// Initializes the shard's clock from its state, for a new leadership.
    pub async fn init_clock(&self, leadership: Leadership) -> Result<()> {
        self.raft.read_barrier().await?;
        let header = self
            .machine
            .view()
            .and_then(|view| dfs_shard::read::header(&view));
        let header = header.map_err(|error| self.handle_read_error(error))?;
        self.proposer.start_clock(leadership, header.time);
        Ok(())
    }

    /// Returns the shard time in the local state. It is about the same on all nodes, and lags the
    /// leader's clock while the shard is idle.
    pub fn applied_time(&self) -> ShardTime {
        self.machine.applied_time()
    }

    /// Returns the weight, in operations, of a step that commits a cross-shard transaction. Small
    /// transactions and other steps weigh 0.
    pub fn commit_weight(&self, step: &TxnStep) -> Result<usize> {
        let TxnStep::Finish {
            txn,
            decision: Decision::Commit { .. },
        } = step
        else {
            return Ok(0);
        };
        let row = self.machine.view()?.get(&keys::transaction(*txn))?;
        let bytes = row.map_or(0, |row| row.len());
        Ok(match bytes > SMALL_TXN_BYTES {
            true => bytes / OPERATION_BYTES,
            false => 0,
        })
    }

    /// Returns the header as this replica has applied it, without a read barrier.
    pub fn applied_header(&self) -> Result<dfs_shard::schema::records::Header> {
        dfs_shard::read::header(&self.machine.view()?)
    }

    /// Runs `read` on a view that is as fresh as `level` requires.
    pub async fn read<T: Send + 'static>(
        &self,
        level: ReadLevel,
        read: impl FnOnce(&ReadView) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let result = self.reader.read(level, |it| read(&it.view)).await;
        result.map_err(|error| self.handle_read_error(error))
    }

    /// Like [`read`](Self::read), for names that a pending cross-shard transaction may have locked:
    /// waits a bounded time for its decision. A stale read does not wait, and sees the state before
    /// the transaction.
    ///
    /// # Errors
    /// `busy` if the decision takes too long.
    pub async fn read_names<T: Send + 'static>(
        &self,
        level: ReadLevel,
        read: impl Fn(&dyn KeyspaceRead) -> Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        let newest = !matches!(level, ReadLevel::Stale | ReadLevel::Since(_));
        let read = Arc::new(move |view: &dyn KeyspaceRead| {
            Ok(match newest {
                true => read(view),
                false => read(&WithoutIntents(view)),
            })
        });
        let first = read.clone();
        let first = move |view: &CachedView| first(view);
        let found = self.reader.read(level, first).await;
        let found = match found.map_err(|error| self.handle_read_error(error))? {
            // Boxed: few reads wait, but every read would reserve the memory for it.
            Err(error) if error.code == Code::Busy => {
                Box::pin(self.read_decided(level, read)).await
            }
            found => found.map_err(|error| self.handle_read_error(error)),
        };
        let is_transient =
            |error: &Error| error.code == Code::Unavailable || error.code.is_retryable();
        if level != ReadLevel::Linearizable && !found.as_ref().is_err_and(is_transient) {
            let role = match self.raft.is_leader() {
                true => "leader",
                false => "follower",
            };
            let labels = [("level", level.name()), ("role", role)];
            self.machine.metrics().reads.get_or_create(&labels).inc();
        }
        found
    }

    /// Returns whether a read at this level needs no other replica.
    pub fn can_serve_alone(&self, level: ReadLevel) -> bool {
        self.reader.can_serve_alone(level)
    }

    /// Retries the read until it meets no pending transaction.
    async fn read_decided<T: Send + 'static>(
        &self,
        level: ReadLevel,
        read: Arc<impl Fn(&dyn KeyspaceRead) -> Result<Result<T>> + Send + Sync + 'static>,
    ) -> Result<T> {
        // A new read index shows the decision sooner than the leader's commit notifications do.
        let level = match level {
            ReadLevel::BoundedSince { .. } => ReadLevel::Follower,
            level => level,
        };
        let (mut tries, mut guards) = (0, None);
        loop {
            tries += 1;
            // Only one reader blocks imports: each reader queued on the lock would block them for
            // as long again.
            if tries >= POLLS_BEFORE_BLOCKING
                && guards.is_none()
                && let Ok(blocking) = self.blocking_reader.try_lock()
            {
                guards = Some((blocking, self.import_lock.write().await));
            }
            tokio::time::sleep(DECISION_POLL_INTERVAL).await;
            let read = read.clone();
            match self.read(level, move |view| read(view)).await? {
                Err(error) if error.code == Code::Busy && tries < DECISION_POLLS_MAX => {}
                found => {
                    drop(guards);
                    return found.map_err(|error| self.handle_read_error(error));
                }
            }
        }
    }

    /// Returns the guard to hold while importing an entry: see [`read_names`](Self::read_names).
    pub async fn import_guard(&self) -> RwLockReadGuard<'_, ()> {
        self.import_lock.read().await
    }

    /// Returns the results that the shard has cached for exactly this request, using a linearizable
    /// read.
    pub async fn cached_reply(&self, request: &Request) -> Result<Option<Vec<OpResult>>> {
        let request = request.clone();
        let read = move |view: &ReadView| {
            let (sent, user) = (&request.mutation, request.user.uid);
            let is_final = dfs_shard::has_final_reply(view, &request)?;
            let row = dfs_shard::read::session_slot(view, sent.session, sent.slot)?;
            let row = row.filter(|row| {
                (row.user, row.seq, row.digest) == (user, sent.seq, sent.digest)
                    && row.results.len() == sent.ops.len()
            });
            Ok(row.filter(|_| is_final).map(|row| row.results))
        };
        self.read(ReadLevel::Linearizable, read).await
    }

    /// Reports any corruption behind a failed read, and returns the error for the reader.
    pub fn handle_read_error(&self, error: Error) -> Error {
        handle_read_error(&self.raft, &self.machine, error)
    }
}

/// Schedules repair for corruption that a read found, if the group has other voters that can take
/// over. Returns the error for the reader.
fn handle_read_error(raft: &RaftGroup, machine: &GroupStateMachine, error: Error) -> Error {
    match error.code == Code::Corrupt && raft.status().voters.len() > 1 {
        true => machine.report_corruption(error),
        false => error,
    }
}

/// Each time this replica becomes leader, triggers a node heartbeat and calls the clock
/// initializer. Returns when the replica stops.
async fn watch_leadership<F: Future<Output = Result<()>>>(
    raft: Arc<RaftGroup>,
    heartbeat_now: Arc<Notify>,
    metrics: Arc<ReplicaMetrics>,
    init_clock: impl Fn(Leadership) -> F,
) {
    loop {
        if raft.wait_leader(LEADER_WAIT).await.is_err() {
            if raft.has_stopped() {
                return;
            }
            continue;
        }
        let term = raft.term();
        metrics.leaderships.inc();
        heartbeat_now.notify_one();
        while raft.is_leader() {
            match init_clock(Leadership { term }).await {
                Ok(()) => break,
                // The group's time stands still meanwhile; leadership may already be lost.
                Err(error) => {
                    tracing::debug!(%error, "cannot initialize the group's clock yet");
                    tokio::time::sleep(CLOCK_RETRY_INTERVAL).await;
                }
            }
        }
        // A later term of this replica is a new leadership: another replica may have led in
        // between.
        raft.wait_leadership_lost(term).await;
    }
}

/// Handle to the root group. Its commands are few and small, so they are not batched.
pub struct RootGroup {
    pub raft: Arc<RaftGroup>,
    pub machine: Arc<GroupStateMachine>,
    clock: GroupClock,
}

impl RootGroup {
    /// Starts the root replica, which already exists in the store and the log.
    pub async fn start(context: &GroupContext, replica: ReplicaId) -> Result<Arc<RootGroup>> {
        let id = GroupId::ROOT;
        let machine = context.new_state_machine(id)?;
        let raft = context.start_raft(id, replica, machine.clone()).await?;
        let group = Arc::new(RootGroup {
            raft,
            machine,
            clock: GroupClock::new(&context.env),
        });
        let handle = group.clone();
        let init_clock = move |leadership| {
            let handle = handle.clone();
            async move { handle.init_clock(leadership).await }
        };
        let watcher = watch_leadership(
            group.raft.clone(),
            context.heartbeat_now.clone(),
            context.metrics.clone(),
            init_clock,
        );
        context.env.spawn.spawn("root time", Box::pin(watcher));
        Ok(group)
    }

    async fn init_clock(&self, leadership: Leadership) -> Result<()> {
        self.raft.read_barrier().await?;
        let cluster = self.read(|view| dfs_root::cluster(view))?;
        self.clock.begin(leadership, cluster.time);
        Ok(())
    }

    /// Reads the local records, without a read barrier. They are few and always in memory.
    ///
    /// # Errors
    /// The error of `read`; `busy` for corruption that another replica can cover; `unavailable`
    /// while the replica is waiting for its first Raft snapshot.
    pub fn read<T>(&self, read: impl FnOnce(&ReadView) -> Result<T>) -> Result<T> {
        if !self.machine.has_state() {
            return Err(Error::unavailable(
                "this node has not received the root group's records yet",
            ));
        }
        let found = self.machine.view().and_then(|view| read(&view));
        found.map_err(|error| handle_read_error(&self.raft, &self.machine, error))
    }

    /// Returns the cluster view of this replica.
    ///
    /// # Errors
    /// As [`read`](Self::read).
    pub fn cluster_view(&self) -> Result<dfs_proto::ClusterView> {
        self.read(|view| dfs_root::view(view))
    }

    /// Returns the root group's time on its leader, or 0 while this node's clock is not running.
    pub fn time(&self) -> ShardTime {
        let term = self.raft.term();
        let counted = self.clock.now(Leadership { term });
        counted.unwrap_or(ShardTime(0))
    }

    /// Proposes a command and waits until it is applied.
    ///
    /// # Errors
    /// The command's rejection, or the reason why it could not be proposed.
    pub async fn propose(&self, command: RootCommand) -> Result<RootOutput> {
        let term = self.raft.term();
        let time = self.clock.now(Leadership { term }).unwrap_or(ShardTime(0));
        let entry = dfs_raft::Command::encode(&RootEntry { time, command });
        let began = tokio::time::Instant::now();
        let reply = self.raft.propose_in_term(term, entry).await;
        (self.machine.metrics()).record_proposal(began.elapsed(), reply.is_ok());
        *reply?
            .downcast::<RootReply>()
            .expect("the root state machine returns a RootReply")
    }
}
