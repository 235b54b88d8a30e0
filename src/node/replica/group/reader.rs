//! Batches the reads of one group: all queued reads share one read barrier and one view.
//!
//! A read is served from a view taken after a barrier that started after the read arrived, so it
//! sees every write acknowledged before it (system invariant 2). Follower and bounded reads pass
//! their barrier first, and share only the view. Reads run on the blocking pool, because a page
//! fault in the KV engine must not stall a thread that serves connections.

use crate::replica::state_machine::GroupStateMachine;
use crate::storage::GroupView;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::READ_VIEW_AGE_MAX;
use dfs_core::types::ReadLevel;
use dfs_env::Env;
use dfs_raft::RaftGroup;
use dfs_shard::read::WalkCache;
use dfs_store::{KeyspaceRead, VisitRecord};
use std::any::Any;
use std::cell::RefCell;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc, oneshot};

/// Maximum number of queued reads; further reads get `busy`.
const QUEUED_MAX: usize = 8_192;
/// Maximum number of reads in one batch; short reads share one view.
const BATCH_READS_MAX: usize = 128;
/// A batch delivers its finished results after this time. No budget covers a result before that, and
/// a batch of listings would hold a page for each.
const DELIVER_AFTER: Duration = Duration::from_millis(2);
/// Maximum number of concurrent batches.
const BATCHES_MAX: usize = 3;
/// Records that a batch caches: a path of about twenty directories, with an entry and a record
/// each. Lookups scan them.
const CACHED_RECORDS_MAX: usize = 48;

/// The result of a read. Its type is erased, so that the code around reads is compiled only once.
pub type ReadResult = Result<Box<dyn Any + Send>>;
/// Performs a read.
pub type ReadFn<V = CachedView> = Box<dyn FnOnce(&V) -> ReadResult + Send>;

/// A queued read.
struct Job<V = CachedView> {
    read: ReadFn<V>,
    reply: oneshot::Sender<Result<ReadResult>>,
}

/// Maximum number of concurrent stale reads, which must leave threads for the other reads.
const STALE_MAX: usize = 2;

/// The read queue of one group.
pub struct Reader {
    /// Limits the follower, bounded and stale reads that are queued or running.
    waiting: Semaphore,
    /// Limits the stale reads that are running.
    stale: Arc<Semaphore>,
    /// Reads that need the leader's barrier.
    fresh: mpsc::Sender<Job>,
    /// Reads that have passed their barrier.
    ready: mpsc::Sender<Job>,
    env: Env,
    raft: Arc<RaftGroup>,
    machine: Arc<GroupStateMachine>,
}

impl Reader {
    /// Creates the queues and spawns the tasks that serve them.
    pub fn start(env: &Env, raft: Arc<RaftGroup>, machine: Arc<GroupStateMachine>) -> Reader {
        let queue = |barrier| {
            let (send, receive) = mpsc::channel(QUEUED_MAX);
            let task = serve(env.clone(), barrier, machine.clone(), receive);
            env.spawn.spawn("reads", Box::pin(task));
            send
        };
        Reader {
            waiting: Semaphore::new(QUEUED_MAX),
            stale: Arc::new(Semaphore::new(STALE_MAX)),
            fresh: queue(Some(raft.clone())),
            ready: queue(None),
            env: env.clone(),
            raft,
            machine,
        }
    }

    /// Runs one read at the given consistency level.
    ///
    /// # Errors
    /// `busy` if too many reads are queued; `redirect` if the replica is behind the index that
    /// `level` requires; any error of the barrier. An error of the read itself is the inner one.
    pub async fn read(&self, level: ReadLevel, read: ReadFn) -> Result<ReadResult> {
        if let ReadLevel::Stale | ReadLevel::Since(_) = level {
            let _queued = self.waiting.try_acquire().map_err(|_| too_many())?;
            if let ReadLevel::Since(since) = level {
                self.machine.catch_up(since).await?;
            }
            let running = self
                .stale
                .clone()
                .acquire_owned()
                .await
                .expect("never closed");
            let machine = self.machine.clone();
            let read = move || {
                // The read runs on if its caller is dropped, so it holds the permit itself.
                let _running = running;
                Ok(read(&CachedView::new(machine.view()?, 1)))
            };
            return self.env.run_blocking(read).await;
        }
        let queue = match level {
            ReadLevel::Linearizable => &self.fresh,
            _ => {
                // Boxed, so that linearizable reads do not reserve its memory.
                Box::pin(self.pass_follower_barrier(level)).await?;
                &self.ready
            }
        };
        let (reply, receive) = oneshot::channel();
        let job = Job { read, reply };
        queue.try_send(job).map_err(|_| too_many())?;
        receive
            .await
            .map_err(|_| Error::unavailable("the node is stopping"))?
    }

    /// Returns whether a read at this level needs no other replica.
    pub fn can_serve_alone(&self, level: ReadLevel) -> bool {
        match level {
            ReadLevel::Linearizable => false,
            ReadLevel::Stale | ReadLevel::Since(_) => true,
            _ => self.raft.is_fresh_within(self.allowed_staleness(level)),
        }
    }

    async fn pass_follower_barrier(&self, level: ReadLevel) -> Result<()> {
        let _queued = self.waiting.try_acquire().map_err(|_| too_many())?;
        let staleness = self.allowed_staleness(level);
        self.raft.follower_read_barrier(staleness).await?;
        match level.since() {
            Some(since) => self.machine.catch_up(since).await,
            None => Ok(()),
        }
    }

    /// A replica that is behind what the client has seen gets there soonest with a new read index.
    fn allowed_staleness(&self, level: ReadLevel) -> Duration {
        match level {
            ReadLevel::BoundedSince { ms, since } if self.raft.applied() >= since.index.0 => {
                Duration::from_millis(ms)
            }
            _ => Duration::ZERO,
        }
    }
}

/// A view that caches the first records read from it. The reads of a batch mostly walk through the
/// same directories, and a view never changes.
pub struct CachedView<V = GroupView> {
    pub view: V,
    records: RefCell<Vec<(Vec<u8>, Option<Bytes>)>>,
    records_max: usize,
    /// The last range in which a scan has found nothing. Every lookup first scans for intents.
    empty_range: RefCell<Range<Vec<u8>>>,
    walks: WalkCache,
}

impl<V> CachedView<V> {
    /// Wraps the view for a batch of `reads`. A single one gains nothing from a cache.
    fn new(view: V, reads: usize) -> CachedView<V> {
        CachedView {
            view,
            records: RefCell::default(),
            records_max: if reads > 1 { CACHED_RECORDS_MAX } else { 0 },
            empty_range: RefCell::default(),
            walks: WalkCache::default(),
        }
    }
}

impl<V: KeyspaceRead> KeyspaceRead for CachedView<V> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let mut records = self.records.borrow_mut();
        if let Some((_, value)) = records.iter().find(|(cached, _)| cached == key) {
            return Ok(value.clone());
        }
        let value = self.view.get(key)?;
        if records.len() < self.records_max {
            records.push((key.to_vec(), value.clone()));
        }
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
        let Some(end) = to.filter(|_| self.records_max > 0) else {
            return self.view.scan(from, to, visit);
        };
        if matches!(&*self.empty_range.borrow(), known if known.start == from && known.end == end) {
            return Ok(());
        }
        let mut is_empty = true;
        self.view.scan(from, to, &mut |key, value| {
            is_empty = false;
            visit(key, value)
        })?;
        if is_empty {
            self.empty_range.replace(from.to_vec()..end.to_vec());
        }
        Ok(())
    }

    fn is_exclusive(&self) -> bool {
        self.view.is_exclusive()
    }

    fn cache(&self) -> Option<&dyn Any> {
        Some(&self.walks)
    }
}

fn too_many() -> Error {
    Error::new(Code::Busy, "too many reads are queued on this node").hint("try again")
}

/// Serves a queue in batches, each after a read barrier of `raft` if that is given.
async fn serve(
    env: Env,
    raft: Option<Arc<RaftGroup>>,
    machine: Arc<GroupStateMachine>,
    mut queue: mpsc::Receiver<Job>,
) {
    let batches = Arc::new(Semaphore::new(BATCHES_MAX));
    while let Some(first) = queue.recv().await {
        let permit = batches.clone().acquire_owned().await.expect("never closed");
        let mut jobs = vec![first];
        while jobs.len() < BATCH_READS_MAX
            && let Ok(job) = queue.try_recv()
        {
            jobs.push(job);
        }
        let raft = raft.clone();
        let machine = machine.clone();
        let batch_env = env.clone();
        let clock = env.clock.clone();
        env.spawn.spawn(
            "read batch",
            Box::pin(async move {
                let barrier = match raft {
                    Some(raft) => raft.read_barrier().await,
                    None => Ok(()),
                };
                batch_env
                    .run_blocking(move || {
                        let reads = jobs.len();
                        let open = || {
                            barrier.clone()?;
                            Ok(CachedView::new(machine.view()?, reads))
                        };
                        run_batch(jobs, open, || clock.now());
                    })
                    .await;
                drop(permit);
            }),
        );
    }
}

/// Runs the reads in sequence and delivers their results together, so that the callers wake and
/// send together. Long reads are delivered in several parts, and get a newer view once it is too old.
fn run_batch<V>(jobs: Vec<Job<V>>, open: impl Fn() -> Result<V>, now: impl Fn() -> Duration) {
    let mut view = open();
    let mut opened = now();
    let mut delivered = opened;
    let mut results = Vec::with_capacity(jobs.len());
    for job in jobs {
        let time = now();
        if time.saturating_sub(delivered) >= DELIVER_AFTER {
            deliver(&mut results);
            delivered = time;
        }
        if time.saturating_sub(opened) >= READ_VIEW_AGE_MAX {
            view = open();
            opened = now();
        }
        if !job.reply.is_closed() {
            let result = view.as_ref().map(job.read).map_err(Clone::clone);
            results.push((job.reply, result));
        }
    }
    deliver(&mut results);
}

fn deliver<T>(results: &mut Vec<(oneshot::Sender<T>, T)>) {
    for (reply, result) in results.drain(..) {
        // The caller may have given up.
        let _ = reply.send(result);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;
    use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};

    /// Has a record for each key but the empty one, and counts its lookups.
    struct Counting(AtomicU32);

    impl KeyspaceRead for Counting {
        fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            Ok((!key.is_empty()).then(|| Bytes::copy_from_slice(key)))
        }

        /// Finds only the key `m`.
        fn scan(&self, from: &[u8], to: Option<&[u8]>, visit: &mut VisitRecord<'_>) -> Result<()> {
            self.0.fetch_add(1, Ordering::Relaxed);
            let key = b"m".as_slice();
            if from <= key && to.is_none_or(|to| key < to) {
                visit(key, key)?;
            }
            Ok(())
        }
    }

    #[test]
    fn a_batch_repeats_every_scan_but_that_of_an_empty_range() {
        let cached = CachedView::new(Counting(AtomicU32::new(0)), 2);
        let found = [b"ab", b"ab", b"az", b"az", b"nz", b"az"].map(|range| {
            let mut found = false;
            let mut visit = |_: &[u8], _: &[u8]| {
                found = true;
                Ok(false)
            };
            let (from, to) = range.split_at(1);
            cached.scan(from, Some(to), &mut visit).unwrap();
            found
        });
        assert_eq!(found, [false, false, true, true, false, true]);
        assert_eq!(cached.view.0.into_inner(), 5);
    }

    #[test]
    fn a_batch_looks_its_first_records_up_once_and_caches_no_more() {
        let cached = CachedView::new(Counting(AtomicU32::new(0)), 2);
        let keys = CACHED_RECORDS_MAX + 5;
        for len in (0..keys).chain(0..keys) {
            let key = vec![7; len];
            let expected = (len > 0).then(|| Bytes::from(key.clone()));
            assert_eq!(cached.get(&key).unwrap(), expected);
        }
        assert_eq!(cached.view.0.into_inner() as usize, keys + 5);
    }

    #[test]
    fn long_reads_refresh_the_view_and_deliver_earlier_results() {
        let time = Arc::new(AtomicU64::new(0));
        let receivers = Arc::new(Mutex::new(Vec::<oneshot::Receiver<_>>::new()));
        // For each read, its view and the number of results delivered before it.
        let seen = Arc::new(Mutex::new(Vec::new()));
        let delivered = {
            let receivers = receivers.clone();
            move || receivers.lock().iter().filter(|it| !it.is_empty()).count()
        };
        let long_read = || -> Job<u32> {
            let (reply, receiver) = oneshot::channel();
            receivers.lock().push(receiver);
            let time = time.clone();
            let seen = seen.clone();
            let delivered = delivered.clone();
            let read: ReadFn<u32> = Box::new(move |view| {
                time.fetch_add(400, Ordering::Relaxed);
                seen.lock().push((*view, delivered()));
                Ok(Box::new(()))
            });
            Job { read, reply }
        };
        let jobs = (0..4).map(|_| long_read()).collect();
        let views = AtomicU32::new(0);
        let open = || Ok(views.fetch_add(1, Ordering::Relaxed));
        run_batch(jobs, open, || {
            Duration::from_millis(time.load(Ordering::Relaxed))
        });
        assert_eq!(*seen.lock(), [(0, 0), (0, 1), (0, 2), (1, 3)]);
        assert_eq!(delivered(), 4);
    }
}
