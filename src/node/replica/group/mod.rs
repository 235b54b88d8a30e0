//! Handle to one running group: its Raft replica, its state machine, and the two queues in front of
//! them. Proposals are batched into few log entries, and reads are batched behind few read
//! barriers.
//!
//! - `proposer`, `pipeline`: batch the proposals, and limit the entries in flight.
//! - `reader`: batches the reads.
//! - `clock`, `load`: the group's time and its request rate, on the leader.

pub(crate) mod clock;
mod load;
pub(crate) mod pipeline;
pub(crate) mod proposer;
mod reader;

use crate::peers::Peers;
use crate::replica::group::clock::{GroupClock, Leadership};
use crate::replica::group::load::ShardLoad;
use crate::replica::group::pipeline::NodeInFlight;
use crate::replica::group::proposer::Proposer;
use crate::replica::group::reader::{ReadFn, ReadResult, Reader};
use crate::replica::state_machine::{GroupStateMachine, MachineContext};
use crate::storage::GroupView;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{GroupId, LogIndex, ReadLevel, ReplicaId, ShardTime};
use dfs_env::Env;
use dfs_proto::OpResult;
use dfs_raft::{GroupOptions, PeerTransport, RaftGroup};
use dfs_root::{RootCommand, RootEntry, RootOutput, RootReply};
use dfs_shard::schema::command::Request;
use dfs_shard::schema::keys;
use dfs_shard::schema::steps::{Decision, TxnStep};
use dfs_shard::state::intents::WithoutIntents;
use dfs_store::KeyspaceRead;
use dfs_store::wal::Wal;
use futures::future::BoxFuture;
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, RwLock, RwLockReadGuard};
use tokio::time::Instant;

/// How long a read waits for another shard's commit decision, plus some round trips.
const DECISION_WAIT: Duration = Duration::from_millis(300);
/// A read that has waited this long for decisions blocks new imports until it has finished.
const BLOCK_IMPORTS_AFTER: Duration = Duration::from_millis(10);
/// Interval at which a follower asks for a new read index meanwhile. That shows the decision sooner
/// than the leader's commit notifications do.
const READ_INDEX_INTERVAL: Duration = Duration::from_millis(2);
/// Committing a prepared transaction has no extra weight up to this record size. A larger one
/// counts as its size divided by the minimum size of an operation.
const SMALL_TXN_BYTES: usize = 8 << 10;
const OPERATION_BYTES: usize = 64;

/// A read of names, which can be repeated.
type NamesFn = Arc<dyn Fn(&dyn KeyspaceRead) -> ReadResult + Send + Sync>;

/// The components of one running shard, shared by all request handlers of the node.
pub struct Group {
    pub id: GroupId,
    pub raft: Arc<RaftGroup>,
    pub machine: Arc<GroupStateMachine>,
    pub proposer: Proposer,
    /// The shard's load, measured while this replica is the leader.
    pub load: ShardLoad,
    /// Held by the one request that is revoking delegations.
    pub revoking: Mutex<()>,
    reader: Reader,
    peers: Arc<Peers>,
    /// Held shared while an entry is imported from another shard. A starved reader takes it
    /// exclusively to block further imports.
    import_lock: RwLock<()>,
    /// Held by the one reader that is blocking imports.
    blocking_reader: Mutex<()>,
}

/// The node resources that a group needs.
pub struct GroupContext {
    /// Runs the group's tasks, together with the request handlers.
    pub env: Env,
    pub machines: Arc<MachineContext>,
    /// The runtime of [`MachineContext::raft_env`].
    pub raft_runtime: Handle,
    pub wal: Arc<Wal>,
    pub transport: Arc<dyn PeerTransport>,
    /// The timers and limits of every Raft replica.
    pub options: GroupOptions,
    /// Number of in-flight entries proposed by local replicas.
    pub in_flight: NodeInFlight,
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
            self.machines.raft_env.clone(),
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
    /// a leader sends it again. Flushing runs by then, but openraft still reads that backlog at once.
    fn limit_startup_replay(&self, id: GroupId) {
        let store = &self.machines.store;
        let Some((record, _)) = store.replica(id) else {
            return;
        };
        let at = record.applied.position;
        let replay_bytes = self.wal.bytes_after(id, at.index);
        let total_bytes = replay_bytes.saturating_add(store.active_bytes() as u64);
        if replay_bytes > 0 && at.index > LogIndex(0) && total_bytes > store.options().bytes as u64
        {
            RaftGroup::reset_committed(&self.wal, id, at);
        }
    }
}

impl Group {
    /// Starts a replica that already exists in the store and the log.
    pub async fn start(
        context: &GroupContext,
        peers: Arc<Peers>,
        id: GroupId,
        replica: ReplicaId,
    ) -> Result<Arc<Group>> {
        let machine = GroupStateMachine::new(context.machines.clone(), id)?;
        let raft = context.start_raft(id, replica, machine.clone()).await?;
        let proposer = Proposer::start(
            &context.env,
            raft.clone(),
            machine.clone(),
            context.machines.store.clone(),
            &context.in_flight,
        );
        let reader = Reader::start(&context.env, raft.clone(), machine.clone());
        Ok(Arc::new(Group {
            id,
            raft,
            machine,
            proposer,
            load: ShardLoad::default(),
            revoking: Mutex::default(),
            reader,
            peers,
            import_lock: RwLock::default(),
            blocking_reader: Mutex::default(),
        }))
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
        Ok(if bytes > SMALL_TXN_BYTES {
            bytes / OPERATION_BYTES
        } else {
            0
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
        read: impl FnOnce(&GroupView) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        let read: ReadFn = Box::new(|cached| read(&cached.view).map(erase));
        self.read_erased(level, read).await.map(downcast)
    }

    /// Runs a linearizable read for a scan of all shards. A quiesced group stays so.
    pub async fn read_in_background<T: Send + 'static>(
        &self,
        read: impl FnOnce(&GroupView) -> Result<T> + Send + 'static,
    ) -> Result<T> {
        self.raft.background_read_barrier().await?;
        self.read(ReadLevel::Stale, read).await
    }

    fn read_erased(&self, level: ReadLevel, read: ReadFn) -> BoxFuture<'_, ReadResult> {
        Box::pin(async move {
            let result = self.reader.read(level, read).await.flatten();
            result.map_err(|error| self.handle_read_error(error))
        })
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
        let read: NamesFn = Arc::new(move |view| read(view).map(erase));
        self.read_names_erased(level, read).await.map(downcast)
    }

    fn read_names_erased(&self, level: ReadLevel, read: NamesFn) -> BoxFuture<'_, ReadResult> {
        Box::pin(async move {
            let found = match self.read_names_once(level, read.clone()).await {
                // Boxed: few reads wait, but every read would reserve the memory for it.
                Ok(Err(error)) if error.code == Code::Busy => {
                    Box::pin(self.read_decided(level, read)).await
                }
                found => found.flatten(),
            };
            let found = found.map_err(|error| self.handle_read_error(error));
            let is_transient =
                |error: &Error| error.code == Code::Unavailable || error.code.is_retryable();
            if level != ReadLevel::Linearizable && !found.as_ref().is_err_and(is_transient) {
                let role = if self.raft.is_leader() {
                    "leader"
                } else {
                    "follower"
                };
                let labels = [("level", level.name()), ("role", role)];
                self.machine.metrics().reads.get_or_create(&labels).inc();
            }
            found
        })
    }

    async fn read_names_once(&self, level: ReadLevel, read: NamesFn) -> Result<ReadResult> {
        let read: ReadFn = Box::new(move |view| match level {
            ReadLevel::Stale | ReadLevel::Since(_) => read(&WithoutIntents(view)),
            _ => read(view),
        });
        self.reader.read(level, read).await
    }

    /// Repeats the read after each change of the shard, until it meets no pending transaction.
    async fn read_decided(&self, level: ReadLevel, read: NamesFn) -> ReadResult {
        let level = match level {
            ReadLevel::BoundedSince { .. } => ReadLevel::Follower,
            level => level,
        };
        let block_at = Instant::now() + BLOCK_IMPORTS_AFTER;
        let deadline = block_at + self.peers.with_round_trips(DECISION_WAIT);
        let mut guards = None;
        loop {
            let now = Instant::now();
            // Only one reader blocks imports: each reader queued on the lock would block them for
            // as long again.
            if now >= block_at
                && guards.is_none()
                && let Ok(blocking) = self.blocking_reader.try_lock()
            {
                guards = Some((blocking, self.import_lock.write().await));
            }
            let retry_at = if level == ReadLevel::Follower && !self.raft.is_leader() {
                now + READ_INDEX_INTERVAL
            } else if now < block_at {
                block_at
            } else {
                deadline
            };
            let changed = self.machine.next_change(retry_at);
            match self.read_names_once(level, read.clone()).await? {
                Err(error) if error.code == Code::Busy && Instant::now() < deadline => {}
                found => return found,
            }
            changed.await;
        }
    }

    /// Returns whether a read at this level needs no other replica.
    pub fn can_serve_alone(&self, level: ReadLevel) -> bool {
        self.reader.can_serve_alone(level)
    }

    /// Returns the guard to hold while importing an entry: see [`read_names`](Self::read_names).
    pub async fn import_guard(&self) -> RwLockReadGuard<'_, ()> {
        self.import_lock.read().await
    }

    /// Waits until the imports that have started are prepared or rejected.
    pub async fn wait_for_imports(&self) {
        drop(self.import_lock.write().await);
    }

    /// Returns the results that the shard has cached for exactly this request, using a linearizable
    /// read.
    pub async fn cached_reply(&self, request: &Request) -> Result<Option<Vec<OpResult>>> {
        let request = request.clone();
        let read = move |view: &GroupView| {
            let sent = &request.mutation;
            let user = request.user.uid;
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
    if error.code == Code::Corrupt && raft.status().voters.len() > 1 {
        machine.report_corruption(error)
    } else {
        error
    }
}

fn erase<T: Send + 'static>(value: T) -> Box<dyn Any + Send> {
    Box::new(value)
}

fn downcast<T: 'static>(value: Box<dyn Any + Send>) -> T {
    *value.downcast().expect("a read returns its own type")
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
        let machine = GroupStateMachine::new(context.machines.clone(), id)?;
        let raft = context.start_raft(id, replica, machine.clone()).await?;
        Ok(Arc::new(RootGroup {
            raft,
            machine,
            clock: GroupClock::new(&context.env),
        }))
    }

    /// Initializes the group's clock from its state, for a new leadership.
    pub async fn init_clock(&self, leadership: Leadership) -> Result<()> {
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
    pub fn read<T>(&self, read: impl FnOnce(&GroupView) -> Result<T>) -> Result<T> {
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
        let began = Instant::now();
        let reply = self.raft.propose_in_term(term, entry).await;
        (self.machine.metrics()).record_proposal(began.elapsed(), reply.is_ok());
        *reply?
            .downcast::<RootReply>()
            .expect("the root state machine returns a RootReply")
    }
}
