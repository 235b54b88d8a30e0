//! Collects concurrent small calls to one group into batches. One batch is in flight at a time, and
//! the next takes the calls that have arrived meanwhile. So a single caller waits for nothing, and
//! many callers cost few requests. It batches small changes, stats and opens (`rpc::shared`), owner
//! lookups (`rpc::locate`), the chunks that an upload stages, entire mutations
//! (`rpc::mutate_many`) and ranges of chunks (`rpc::ranges`). The last two have several batches in flight.
//!
//! A call joins only a batch that has not been sent, so it takes effect between its start and its
//! end, as if it were alone. A task of its own sends each batch, so callers may be dropped.

use crate::api::error::is_transient;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{BATCH_BYTES_MAX, BATCH_ITEMS_MAX};
use dfs_core::types::GroupId;
use dfs_env::Env;
use futures::future::join_all;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// How long a batch waits for its predecessor, which may be stuck until the client's timeout.
/// Several times what a commit takes in a rack.
const TURN_WAIT_MAX: Duration = Duration::from_millis(25);

/// From this many queues on, the idle ones are dropped. A gateway has one for each of its clients.
const QUEUES_KEPT: usize = 256;

/// The batches of calls of type `Q`, whose results have type `A`. `K` names a group of calls.
pub(crate) struct Batcher<Q, A, K = GroupId> {
    queues: Mutex<BTreeMap<K, Queue<Q, A>>>,
    /// How long a batch waits for its predecessor.
    turn_wait: Duration,
    /// How many batches of a group may be in flight.
    turns: usize,
}

struct Queue<Q, A> {
    /// The newest batch; `None` inside once it is sent.
    newest: Arc<Mutex<Option<Batch<Q, A>>>>,
    /// Each batch in flight holds one permit.
    turn: Arc<Semaphore>,
}

struct Batch<Q, A> {
    calls: Vec<Q>,
    replies: Vec<oneshot::Sender<Result<A>>>,
    bytes: usize,
}

impl<Q, A, K> Default for Batcher<Q, A, K> {
    fn default() -> Self {
        Batcher {
            queues: Mutex::default(),
            turn_wait: TURN_WAIT_MAX,
            turns: 1,
        }
    }
}

impl<Q: Clone + Send + Sync + 'static, A: Send + 'static, K: Ord> Batcher<Q, A, K> {
    /// Returns a batcher whose batches never overlap, so that a slow node gets larger requests
    /// instead of more.
    pub(crate) fn serial() -> Self {
        Batcher {
            turn_wait: Duration::MAX,
            ..Batcher::default()
        }
    }

    /// Returns a batcher that keeps up to `turns` batches of a group in flight.
    pub(crate) fn pipelined(turns: usize) -> Self {
        Batcher {
            turns,
            ..Batcher::default()
        }
    }

    /// Takes a turn if one is free. The caller then sends its call itself, which saves a task, and
    /// holds the turn until it has the result.
    pub(crate) fn try_take_turn(&self, group: K) -> Option<OwnedSemaphorePermit> {
        let mut queues = self.queues.lock();
        let queue = queues.entry(group).or_insert_with(|| self.new_queue());
        queue.turn.clone().try_acquire_owned().ok()
    }

    fn new_queue(&self) -> Queue<Q, A> {
        Queue {
            newest: Arc::default(),
            turn: Arc::new(Semaphore::new(self.turns)),
        }
    }

    /// Adds a call of `bytes` to the group's next batch, and returns its result. The `send` of the
    /// batch's first call sends it, and returns one result for each call.
    pub(crate) async fn call<F>(
        &self,
        env: &Env,
        group: K,
        bytes: usize,
        call: Q,
        send: impl Fn(Vec<Q>) -> F + Send + Sync + 'static,
    ) -> Result<A>
    where
        F: Future<Output = Result<Vec<Result<A>>>> + Send + 'static,
    {
        let (reply, result) = oneshot::channel();
        if let Some(Queue { newest, turn }) = self.add(group, bytes, call, reply) {
            let turn_wait = self.turn_wait;
            let task = async move {
                let _turn = tokio::time::timeout(turn_wait, turn.acquire()).await;
                let batch = newest.lock().take();
                batch.expect("only this task takes it").run(send).await;
            };
            env.spawn.spawn("batch", Box::pin(task));
        }
        let stopped = |_| Error::unavailable("the client is stopping").unknown_outcome();
        result.await.map_err(stopped)?
    }

    /// Returns the queue if the call has started a new batch, which the caller must have sent.
    fn add(
        &self,
        group: K,
        bytes: usize,
        call: Q,
        reply: oneshot::Sender<Result<A>>,
    ) -> Option<Queue<Q, A>> {
        let mut queues = self.queues.lock();
        if queues.len().is_multiple_of(QUEUES_KEPT) && !queues.contains_key(&group) {
            queues.retain(|_, queue| Arc::strong_count(&queue.turn) > 1);
        }
        let queue = queues.entry(group).or_insert_with(|| self.new_queue());
        if let Some(batch) = &mut *queue.newest.lock()
            && batch.calls.len() < BATCH_ITEMS_MAX
            && batch.bytes + bytes <= BATCH_BYTES_MAX
        {
            batch.calls.push(call);
            batch.replies.push(reply);
            batch.bytes += bytes;
            return None;
        }
        queue.newest = Arc::new(Mutex::new(Some(Batch {
            calls: vec![call],
            replies: vec![reply],
            bytes,
        })));
        Some(Queue {
            newest: queue.newest.clone(),
            turn: queue.turn.clone(),
        })
    }
}

impl<Q: Clone, A> Batch<Q, A> {
    async fn run<F>(self, send: impl Fn(Vec<Q>) -> F)
    where
        F: Future<Output = Result<Vec<Result<A>>>>,
    {
        let Batch { calls, replies, .. } = self;
        let spare = (calls.len() > 1).then(|| calls.clone());
        match (send(calls).await, spare) {
            // One call can get the entire request rejected: a path outside the key's prefix, or a
            // write to a full cluster. That must not fail the others.
            (Err(error), Some(calls)) if !is_transient(&error) && !error.may_have_happened => {
                let mut alone = Vec::with_capacity(calls.len());
                for (call, reply) in calls.into_iter().zip(replies) {
                    alone.push(send_alone(send(vec![call]), reply));
                }
                join_all(alone).await;
            }
            (sent, _) => distribute(sent, replies),
        }
    }
}

async fn send_alone<A>(
    sending: impl Future<Output = Result<Vec<Result<A>>>>,
    reply: oneshot::Sender<Result<A>>,
) {
    distribute(sending.await, vec![reply]);
}

/// Passes on the results. A caller that is gone needs none.
fn distribute<A>(sent: Result<Vec<Result<A>>>, replies: Vec<oneshot::Sender<Result<A>>>) {
    match sent {
        Ok(results) => {
            for (reply, result) in replies.into_iter().zip(results) {
                let _ = reply.send(result);
            }
        }
        Err(mut error) => {
            // It may be that of another call.
            error.path = None;
            for reply in replies {
                let _ = reply.send(Err(error.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::error::Code;

    /// Runs calls that start at these times (ms) through a shard that takes `work` for a batch, and
    /// fails a batch that contains call 1 with `error`. Returns the batches, and which calls succeeded.
    async fn run(
        starts: &[u64],
        bytes: usize,
        work: Duration,
        error: Option<Error>,
    ) -> (Vec<Vec<usize>>, Vec<bool>) {
        let env = &dfs_env::sim::env(1).0;
        let batcher = &Batcher::default();
        let batches = Arc::new(Mutex::new(Vec::new()));
        let calls = starts.iter().enumerate().map(|(call, start)| {
            let batches = batches.clone();
            let error = error.clone();
            let send = move |calls: Vec<usize>| {
                batches.lock().push(calls.clone());
                let error = error.clone().filter(|_| calls.contains(&1));
                async move {
                    tokio::time::sleep(work).await;
                    error.map_or(Ok(calls.into_iter().map(Ok).collect()), Err)
                }
            };
            async move {
                tokio::time::sleep(Duration::from_millis(*start)).await;
                let result = batcher.call(env, GroupId::FIRST, bytes, call, send).await;
                result.map(|echo: usize| assert_eq!(echo, call)).is_ok()
            }
        });
        let results = join_all(calls).await;
        let batches = batches.lock().clone();
        (batches, results)
    }

    const WORK: Duration = Duration::from_millis(10);

    #[tokio::test(start_paused = true)]
    async fn a_call_never_joins_a_batch_that_was_sent() {
        let (batches, _) = run(&[0, 2, 4, 15], 1, WORK, None).await;
        assert_eq!(batches, [vec![0], vec![1, 2], vec![3]]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_stuck_batch_does_not_hold_up_the_next() {
        let work = Duration::from_secs(30);
        let started = tokio::time::Instant::now();
        run(&[0, 2], 1, work, None).await;
        assert!(started.elapsed() < work + 2 * TURN_WAIT_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn a_batch_fits_in_a_request() {
        let (batches, _) = run(&[0, 2, 3, 4], BATCH_BYTES_MAX / 2, WORK, None).await;
        assert_eq!(batches, [vec![0], vec![1, 2], vec![3]]);
        let (batches, _) = run(&[0; 2 * BATCH_ITEMS_MAX], 1, WORK, None).await;
        assert!(batches.iter().all(|batch| batch.len() <= BATCH_ITEMS_MAX));
    }

    #[tokio::test(start_paused = true)]
    async fn a_rejected_call_fails_alone_and_an_unknown_outcome_is_not_repeated() {
        let denied = Error::new(Code::Denied, "outside the prefix");
        let (_, results) = run(&[0, 2, 4], 1, WORK, Some(denied.clone())).await;
        assert_eq!(results, [true, false, true]);
        let (batches, results) = run(&[0, 2, 4], 1, WORK, Some(denied.unknown_outcome())).await;
        assert_eq!((batches.len(), results), (2, vec![true, false, false]));
    }
}
