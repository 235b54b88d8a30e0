//! Batches the proposals of one shard: requests that arrive while entries are in flight share the
//! next log entry. Stamps each entry with the shard time and the wall clock.

use crate::caller::{Cancellation, cancelled};
use crate::replica::group::clock::{GroupClock, Leadership};
use crate::replica::group::pipeline::{InFlight, NodeInFlight};
use crate::replica::state_machine::GroupStateMachine;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::{
    ATOMIC_BATCH_OPS_MAX, ENTRY_BYTES_MAX, ENTRY_ITEMS_MAX, PROPOSALS_QUEUED_MAX,
};
use dfs_core::types::{Revision, ShardTime};
use dfs_env::Env;
use dfs_proto::{OpResult, Rejection};
use dfs_raft::RaftGroup;
use dfs_shard::schema::command::{
    ApplyOutput, Command, MaintenanceProgress, MaintenanceTask, Proposal, Request,
};
use dfs_shard::schema::steps::{TxnOutput, TxnStep};
use dfs_store::meta::MetaStore;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::Poll;
use tokio::sync::{mpsc, oneshot};

/// Maximum bytes of requests in one entry; the remainder is left for the entry's own fields.
const BATCH_BYTES_MAX: usize = ENTRY_BYTES_MAX - (64 << 10);
/// This many extents count as one operation, so that the records of a full entry fit in memory many
/// times over.
const EXTENTS_PER_ITEM: usize = 64;
/// This many payload bytes of a transaction step count as one operation, for the same reason.
const STEP_BYTES_PER_ITEM: usize = 4_096;
/// How often a busy node yields before closing an entry, so that requests which have arrived but
/// are not queued yet can share it. Measured: 14 % more creates in one shard, and renames between
/// two.
const YIELDS: usize = 2;
/// Maximum bytes of queued requests; further requests get `busy`.
const QUEUED_BYTES_MAX: usize = 64 << 20;
/// A queued request counts as at least this many bytes for each operation. Otherwise the queue would
/// take a million small operations, and their clients would time out instead of getting `busy`.
const QUEUED_BYTES_PER_ITEM_MIN: usize = 1_024;

/// Returns the weight, in operations, of `ops` operations that name `extents` extents.
pub(crate) fn weight_of(ops: usize, extents: u64) -> usize {
    ops.saturating_add(usize::try_from(extents).unwrap_or(usize::MAX) / EXTENTS_PER_ITEM)
}

/// The result of one request: the result of each operation, and the shard time.
type RequestResult = Result<(Vec<OpResult>, ShardTime)>;

/// What a caller proposes, with the channel for its result.
#[expect(clippy::large_enum_variant, reason = "nearly all are requests")]
enum Content {
    Request(Request, oneshot::Sender<RequestResult>),
    Task(
        MaintenanceTask,
        oneshot::Sender<Result<MaintenanceProgress>>,
    ),
    Step(TxnStep, oneshot::Sender<Result<TxnStepResult>>),
}

impl Content {
    /// Sends the error to the caller, if it still waits.
    fn reject(self, error: Error) {
        match self {
            Content::Request(_, reply) => drop(reply.send(Err(error))),
            Content::Task(_, reply) => drop(reply.send(Err(error))),
            Content::Step(_, reply) => drop(reply.send(Err(error))),
        }
    }
}

/// One element of the queue.
struct Work {
    content: Content,
    /// The only leadership in which it may be proposed; `None`: any.
    leadership: Option<Leadership>,
    cancellation: Cancellation,
    /// The encoded size.
    bytes: usize,
    /// The weight, in operations.
    items: usize,
}

impl Work {
    /// Returns what it counts against `QUEUED_BYTES_MAX`. Any request fits an empty queue.
    fn queued_bytes(&self) -> usize {
        let least = self.items.min(ATOMIC_BATCH_OPS_MAX) * QUEUED_BYTES_PER_ITEM_MIN;
        match self.content {
            Content::Request(..) => self.bytes.max(least),
            Content::Task(..) | Content::Step(..) => self.bytes,
        }
    }
}

/// The result or rejection of a transaction step.
pub type TxnStepResult = Result<TxnOutput, Rejection>;

/// The proposal queue of one shard.
pub struct Proposer {
    queue: mpsc::Sender<Work>,
    /// Total size of the queued requests.
    queued_bytes: Arc<AtomicUsize>,
    store: Arc<MetaStore>,
    raft: Arc<RaftGroup>,
    time: Arc<GroupClock>,
}

impl Proposer {
    /// Creates the queue and spawns the task that batches it.
    pub fn start(
        env: &Env,
        raft: Arc<RaftGroup>,
        machine: Arc<GroupStateMachine>,
        store: Arc<MetaStore>,
        node_in_flight: &NodeInFlight,
    ) -> Proposer {
        let (send, receive) = mpsc::channel(PROPOSALS_QUEUED_MAX);
        let time = Arc::new(GroupClock::new(env));
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let task = batch_loop(
            env.clone(),
            raft.clone(),
            machine,
            time.clone(),
            receive,
            queued_bytes.clone(),
            InFlight::new(node_in_flight.clone()),
        );
        env.spawn.spawn("proposals", Box::pin(task));
        Proposer {
            queue: send,
            queued_bytes,
            store,
            raft,
            time,
        }
    }

    /// Starts the shard's clock at `time`, the newest time in the state, for this leadership.
    pub fn start_clock(&self, leadership: Leadership, time: ShardTime) {
        self.time.begin(leadership, time);
    }

    /// Returns the current leadership. Meaningful only while this replica is the leader.
    pub fn leadership(&self) -> Leadership {
        Leadership {
            term: self.raft.term(),
        }
    }

    /// Returns the shard time on the leader, or 0 while this node's clock is not running.
    pub fn time(&self) -> ShardTime {
        self.time.now(self.leadership()).unwrap_or(ShardTime(0))
    }

    /// Returns for how long this replica has been serving as the leader.
    pub fn leading_for(&self) -> std::time::Duration {
        self.time.age(self.leadership())
    }

    /// Proposes a request and waits until it is applied. `bytes` is its encoded size, and `extents`
    /// the number that it names. The request is proposed only within the given leadership, in which
    /// it was prepared, and only if it is not cancelled while it is queued.
    ///
    /// # Errors
    /// `busy` or `redirect` if it was definitely not proposed; an error with `may_have_happened` if
    /// its outcome is unknown. Rejections are returned as results, not as errors.
    pub(crate) async fn propose(
        &self,
        leadership: Leadership,
        request: Request,
        bytes: usize,
        extents: u64,
        cancellation: Cancellation,
    ) -> RequestResult {
        if bytes > BATCH_BYTES_MAX {
            return Err(Error::usage(format!(
                "a request of {bytes} bytes is too large (at most {BATCH_BYTES_MAX})"
            )));
        }
        let (reply_tx, receive) = oneshot::channel();
        self.enqueue(Work {
            items: weight_of(request.mutation.ops.len(), extents),
            content: Content::Request(request, reply_tx),
            leadership: Some(leadership),
            cancellation,
            bytes,
        })?;
        receive.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Returns true only if nothing is queued, and this leader has applied its entire log.
    pub fn is_idle(&self) -> bool {
        self.queued_bytes.load(Ordering::SeqCst) == 0 && self.raft.is_quiesced_leader()
    }

    /// Proposes a no-op and waits until it is applied. Every entry that was in the leader's log
    /// before the call is then applied too.
    pub async fn barrier(&self) -> Result<()> {
        let no_op = MaintenanceTask::TrimChanges {
            upto: Revision(0),
            rows: 1,
        };
        self.propose_maintenance(no_op).await.map(drop)
    }

    /// Proposes one bounded maintenance task.
    pub async fn propose_maintenance(&self, task: MaintenanceTask) -> Result<MaintenanceProgress> {
        let (reply_tx, receive) = oneshot::channel();
        self.enqueue(Work {
            items: match task {
                MaintenanceTask::Pin { .. } => 1,
                // Any other task may write as much as many operations do.
                _ => ENTRY_ITEMS_MAX / 4,
            },
            bytes: codec::encoded_len(&task),
            content: Content::Task(task, reply_tx),
            leadership: None,
            cancellation: Cancellation::default(),
        })?;
        receive.await.unwrap_or_else(|_| Err(stopping()))
    }

    /// Proposes a step of a cross-shard transaction; with a `leadership`, only within that one.
    /// `items` is its weight in operations.
    ///
    /// # Errors
    /// As [`propose`](Self::propose).
    pub async fn propose_step(
        &self,
        leadership: Option<Leadership>,
        step: TxnStep,
        items: usize,
    ) -> Result<TxnStepResult> {
        let bytes = codec::encoded_len(&step);
        let (reply_tx, receive) = oneshot::channel();
        self.enqueue(Work {
            content: Content::Step(step, reply_tx),
            leadership,
            cancellation: Cancellation::default(),
            bytes,
            // A few records, plus the step's payload.
            items: 4 + items + bytes / STEP_BYTES_PER_ITEM,
        })?;
        receive.await.unwrap_or_else(|_| Err(stopping()))
    }

    fn enqueue(&self, work: Work) -> Result<()> {
        let busy = |why: &str| Err(Error::new(Code::Busy, why.to_owned()).hint("try again"));
        if self.store.is_full() {
            return busy("the node is still flushing earlier changes to disk");
        }
        let bytes = work.queued_bytes();
        let queued = self.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        if queued + bytes > QUEUED_BYTES_MAX || self.queue.try_send(work).is_err() {
            self.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
            return busy("too many writes are queued on this shard");
        }
        Ok(())
    }
}

fn stopping() -> Error {
    Error::unavailable("the node is stopping").unknown_outcome()
}

fn leadership_changed() -> Error {
    let why = "the shard's leadership changed while the request was being prepared";
    Error::new(Code::Busy, why).hint("try again")
}

async fn batch_loop(
    env: Env,
    raft: Arc<RaftGroup>,
    machine: Arc<GroupStateMachine>,
    time: Arc<GroupClock>,
    mut queue: mpsc::Receiver<Work>,
    queued_bytes: Arc<AtomicUsize>,
    in_flight: Arc<InFlight>,
) {
    let mut carried_over: Option<Work> = None;
    loop {
        let Some(first) = (match carried_over.take() {
            Some(work) => Some(work),
            None => queue.recv().await,
        }) else {
            return;
        };
        let mut entry = in_flight.acquire().await;
        if entry.has_others_in_flight() {
            for _ in 0..YIELDS {
                tokio::task::yield_now().await;
            }
        }
        let leadership = Leadership { term: raft.term() };
        let mut batch = ProposalBatch::default();
        batch.add(first, leadership);
        while batch.has_capacity() {
            match queue.try_recv() {
                Ok(work) if batch.fits(&work) => batch.add(work, leadership),
                Ok(work) => {
                    carried_over = Some(work);
                    break;
                }
                Err(_) => break,
            }
        }
        let dequeue = || {
            let queued = queued_bytes.fetch_sub(batch.queued_bytes, Ordering::SeqCst);
            assert!(
                queued >= batch.queued_bytes,
                "system invariant 8: the queue has lost count of its bytes"
            );
        };
        if batch.waiters.is_empty() {
            dequeue();
            continue;
        }
        entry.set_callers(batch.requests.len());
        let raft = raft.clone();
        let wall = env.clock.wall().into();
        let proposal = Proposal {
            // The time stands still until this leadership's clock has been started.
            time: (time.now(leadership)).unwrap_or_else(|| machine.applied_time()),
            wall,
            requests: batch.requests,
            tasks: batch.maintenance,
            steps: batch.steps,
        };
        let stamped = proposal.time;
        let command = dfs_raft::Command::encode(&Command::Propose(proposal));
        let encoded = command.bytes();
        let machine = machine.clone();
        let began = tokio::time::Instant::now();
        let mut proposing =
            Box::pin(async move { raft.propose_in_term(leadership.term, command).await });
        // Poll once here, so that entries reach the log in queue order and timestamp order. Chunk
        // GC relies on this.
        let first_poll = futures::poll!(&mut proposing);
        // Not before the proposal has woken the group, for `is_idle`.
        dequeue();
        // A busy node has no idle processor for this, and applies its entries in batches.
        if first_poll.is_pending() && !entry.has_others_in_flight() {
            machine.speculate(encoded);
        }
        let waiting = async move {
            let reply = match first_poll {
                Poll::Ready(reply) => reply,
                Poll::Pending => proposing.await,
            };
            drop(entry);
            (machine.metrics()).record_proposal(began.elapsed(), reply.is_ok());
            complete_waiters(reply, stamped, batch.waiters);
        };
        env.spawn.spawn("proposal", Box::pin(waiting));
    }
}

/// The callers that are waiting for one entry.
#[derive(Default)]
struct Waiters {
    requests: Vec<oneshot::Sender<RequestResult>>,
    maintenance: Vec<oneshot::Sender<Result<MaintenanceProgress>>>,
    steps: Vec<oneshot::Sender<Result<TxnStepResult>>>,
}

impl Waiters {
    fn is_empty(&self) -> bool {
        self.requests.is_empty() && self.maintenance.is_empty() && self.steps.is_empty()
    }
}

/// The contents of one entry.
#[derive(Default)]
struct ProposalBatch {
    requests: Vec<Request>,
    maintenance: Vec<MaintenanceTask>,
    steps: Vec<TxnStep>,
    waiters: Waiters,
    items: usize,
    bytes: usize,
    /// What its work counted in the queue.
    queued_bytes: usize,
}

impl ProposalBatch {
    fn has_capacity(&self) -> bool {
        self.items < ENTRY_ITEMS_MAX && self.bytes < BATCH_BYTES_MAX
    }

    fn fits(&self, work: &Work) -> bool {
        self.items.saturating_add(work.items) <= ENTRY_ITEMS_MAX
            && self.bytes + work.bytes <= BATCH_BYTES_MAX
    }

    /// Adds work to an entry of `leadership`, or rejects it.
    fn add(&mut self, work: Work, leadership: Leadership) {
        self.items = self.items.saturating_add(work.items);
        self.bytes += work.bytes;
        self.queued_bytes += work.queued_bytes();
        if work.leadership.is_some_and(|own| own != leadership) {
            return work.content.reject(leadership_changed());
        }
        if work.cancellation.is_cancelled() {
            return work.content.reject(cancelled());
        }
        match work.content {
            Content::Request(request, reply) => {
                self.requests.push(request);
                self.waiters.requests.push(reply);
            }
            Content::Task(task, reply) => {
                self.maintenance.push(task);
                self.waiters.maintenance.push(reply);
            }
            Content::Step(step, reply) => {
                self.steps.push(step);
                self.waiters.steps.push(reply);
            }
        }
    }
}

/// Sends each waiter its result. A waiter that has gone away loses nothing: the reply is cached in
/// its session.
fn complete_waiters(reply: Result<dfs_raft::Reply>, time: ShardTime, waiting: Waiters) {
    let applied = reply.map(|reply| {
        *reply
            .downcast::<ApplyOutput>()
            .expect("a shard's state machine returns an ApplyOutput for a proposal")
    });
    match applied {
        Err(error) => {
            send_errors(waiting.requests, &error);
            send_errors(waiting.maintenance, &error);
            send_errors(waiting.steps, &error);
        }
        Ok(applied) => {
            assert_eq!(
                applied.requests.len(),
                waiting.requests.len(),
                "system invariant 7: a request lacks its result"
            );
            let outcomes = applied.requests.into_iter();
            send_results(waiting.requests, outcomes.map(|outcomes| (outcomes, time)));
            send_results(waiting.maintenance, applied.tasks.into_iter());
            send_results(waiting.steps, applied.steps.into_iter());
        }
    }
}

fn send_errors<T>(waiting: Vec<oneshot::Sender<Result<T>>>, error: &Error) {
    for to in waiting {
        let _ = to.send(Err(error.clone()));
    }
}

fn send_results<T>(waiting: Vec<oneshot::Sender<Result<T>>>, done: impl Iterator<Item = T>) {
    for (to, done) in waiting.into_iter().zip(done) {
        let _ = to.send(Ok(done));
    }
}
