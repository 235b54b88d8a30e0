//! A bounded pool of named threads. Used only by the production environment.
//!
//! Invariants:
//! 1. There are never more than the configured number of threads or more than [`QUEUE_MAX`] queued
//!    jobs.
//! 2. Every accepted job runs, in submission order, even if the pool is dropped.
//! 3. `submit` never blocks on one of the pool's own threads, because that could deadlock.

use parking_lot::{Condvar, Mutex};
use std::cell::Cell;
use std::collections::VecDeque;
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of queued jobs. Callers bound their own work; this is a backstop against their
/// bugs. A job takes a few hundred bytes, so a full queue takes a few MiB.
const QUEUE_MAX: usize = 16_384;

/// A thread exits after this time without a job. That frees its stack, and the allocator's cache for it.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

pub type Job = Box<dyn FnOnce() + Send>;

thread_local! {
    /// The pool that owns this thread (the address of its `Shared`), or 0 for none.
    static OWNING_POOL: Cell<usize> = const { Cell::new(0) };
}

/// A thread pool. When it is dropped, its threads finish the queued jobs and exit.
pub struct Pool {
    shared: Arc<Shared>,
}

struct Shared {
    name: &'static str,
    threads_max: usize,
    /// Called with the pool's name and the panic message when a job panics.
    on_panic: fn(&str, &str),
    state: Mutex<State>,
    /// Signalled when the queue is no longer full.
    not_full: Condvar,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Job>,
    threads: usize,
    /// What each idle thread waits on. The last one is woken first: its caches are warm, and the
    /// threads that a burst has left behind reach their timeout.
    idle: Vec<Arc<Condvar>>,
    closed: bool,
}

impl Pool {
    /// Creates a pool whose threads are named `name-1`, `name-2` and so on, and start on demand.
    pub fn new(name: &'static str, threads_max: usize, on_panic: fn(&str, &str)) -> Self {
        Pool {
            shared: Arc::new(Shared {
                name,
                threads_max: threads_max.max(1),
                on_panic,
                state: Mutex::default(),
                not_full: Condvar::new(),
            }),
        }
    }

    /// Queues a job. If the queue is full, blocks; a thread of this pool runs the job inline
    /// instead.
    pub fn submit(&self, job: Job) {
        let shared = &self.shared;
        let mut state = shared.state.lock();
        while state.queue.len() >= QUEUE_MAX {
            if OWNING_POOL.get() == shared.id() {
                drop(state);
                return shared.run(job);
            }
            shared.not_full.wait(&mut state);
        }
        state.queue.push_back(job);
        if let Some(idle) = state.idle.pop() {
            drop(state);
            idle.notify_one();
            return;
        }
        if state.threads >= shared.threads_max {
            return;
        }
        state.threads += 1;
        let number = state.threads;
        drop(state);
        self.start_thread(number);
    }

    /// Starts a thread. If that fails, the existing threads do its work; if there are none, the
    /// caller does.
    fn start_thread(&self, number: usize) {
        let shared = self.shared.clone();
        let started = std::thread::Builder::new()
            .name(format!("{}-{number}", self.shared.name))
            .spawn(move || shared.work_until_closed());
        if let Err(error) = started {
            tracing::warn!(pool = self.shared.name, %error, "cannot start a thread");
            let no_threads = {
                let mut state = self.shared.state.lock();
                state.threads -= 1;
                state.threads == 0
            };
            while no_threads && let Some(job) = self.shared.try_take() {
                self.shared.run(job);
            }
        }
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        let mut state = self.shared.state.lock();
        state.closed = true;
        for idle in state.idle.drain(..) {
            idle.notify_one();
        }
    }
}

impl Shared {
    fn id(&self) -> usize {
        std::ptr::from_ref(self).addr()
    }

    fn work_until_closed(&self) {
        OWNING_POOL.set(self.id());
        let wakeup = Arc::default();
        while let Some(job) = self.take(&wakeup) {
            self.run(job);
        }
    }

    /// Waits for the next job. Returns `None` if the thread should exit.
    fn take(&self, wakeup: &Arc<Condvar>) -> Option<Job> {
        let mut state = self.state.lock();
        let mut has_timed_out = false;
        loop {
            if let Some(job) = state.queue.pop_front() {
                drop(state);
                self.not_full.notify_one();
                return Some(job);
            }
            if state.closed || has_timed_out {
                state.threads -= 1;
                return None;
            }
            state.idle.push(wakeup.clone());
            has_timed_out = wakeup.wait_for(&mut state, IDLE_TIMEOUT).timed_out();
            state.idle.retain(|other| !Arc::ptr_eq(other, wakeup));
        }
    }

    fn try_take(&self) -> Option<Job> {
        self.state.lock().queue.pop_front()
    }

    fn run(&self, job: Job) {
        if let Err(panic) = catch_unwind(AssertUnwindSafe(job)) {
            (self.on_panic)(self.name, &panic_text(&*panic));
        }
    }
}

/// Returns the message of a panic.
pub fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    match (panic.downcast_ref::<&str>(), panic.downcast_ref::<String>()) {
        (Some(text), _) => (*text).to_string(),
        (_, Some(text)) => text.clone(),
        _ => "a panic without a message".to_string(),
    }
}

/// Aborts the process after a panic: a partly working node is worse than a dead one.
pub fn abort_process(task: &str, panic: &str) {
    tracing::error!(task, panic, "a task panicked; stopping");
    // Not `eprintln`, which panics if stderr cannot be written.
    let _ = writeln!(
        std::io::stderr(),
        "dfs: {task} failed unexpectedly ({panic}); the process is stopping; restart it"
    );
    std::process::abort()
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
    use tokio::time::Instant;

    fn pool(threads: usize) -> Pool {
        Pool::new("test", threads, abort_process)
    }

    #[test]
    fn jobs_run_concurrently_on_named_threads() {
        let pool = pool(3);
        let barrier = Arc::new(Barrier::new(3));
        let (send, receive) = sync_channel(3);
        for _ in 0..3 {
            let barrier = barrier.clone();
            let send = send.clone();
            pool.submit(Box::new(move || {
                barrier.wait();
                send.send(std::thread::current().name().unwrap().to_string())
                    .unwrap();
            }));
        }
        let mut names: Vec<_> = (0..3).map(|_| receive.recv().unwrap()).collect();
        names.sort();
        assert_eq!(names, ["test-1", "test-2", "test-3"]);
    }

    #[test]
    fn consecutive_jobs_run_on_the_same_thread() {
        let pool = pool(3);
        let wait_for_idle_threads = || {
            let deadline = Instant::now() + 30 * IDLE_TIMEOUT;
            let is_idle = |state: &State| state.idle.len() == state.threads;
            while !is_idle(&pool.shared.state.lock()) {
                assert!(Instant::now() < deadline);
                std::thread::yield_now();
            }
        };
        let barrier = Arc::new(Barrier::new(4));
        for _ in 0..3 {
            let barrier = barrier.clone();
            pool.submit(Box::new(move || _ = barrier.wait()));
        }
        let started = Instant::now();
        barrier.wait();
        let threads = [(); 3].map(|()| {
            wait_for_idle_threads();
            let (send, receive) = sync_channel(1);
            pool.submit(Box::new(move || {
                send.send(std::thread::current().id()).unwrap()
            }));
            receive.recv().unwrap()
        });
        let may_have_exited = started.elapsed() >= IDLE_TIMEOUT;
        assert!(threads == [threads[0]; 3] || may_have_exited, "{threads:?}");
    }

    #[test]
    fn an_idle_thread_exits_and_the_next_job_starts_another() {
        /// Disconnects its channel when its thread exits.
        type Guard = Cell<Option<SyncSender<()>>>;
        thread_local!(static GUARD: Guard = const { Cell::new(None) });
        let pool = pool(1);
        for _ in 0..2 {
            let (send, receive) = sync_channel(1);
            pool.submit(Box::new(move || {
                send.send(()).unwrap();
                GUARD.set(Some(send));
            }));
            let next = || receive.recv_timeout(30 * IDLE_TIMEOUT);
            assert_eq!(
                [next(), next()],
                [Ok(()), Err(RecvTimeoutError::Disconnected)]
            );
        }
    }

    #[test]
    fn invariant_2_a_dropped_pool_finishes_its_queue() {
        let done = Arc::new(AtomicUsize::new(0));
        let (release, wait) = sync_channel::<()>(0);
        let (finished, all) = sync_channel::<()>(1);
        let pool = pool(1);
        pool.submit(Box::new(move || wait.recv().unwrap()));
        for _ in 0..100 {
            let done = done.clone();
            pool.submit(Box::new(move || {
                done.fetch_add(1, Ordering::SeqCst);
            }));
        }
        pool.submit(Box::new(move || finished.send(()).unwrap()));
        drop(pool);
        release.send(()).unwrap();
        all.recv().unwrap();
        assert_eq!(done.load(Ordering::SeqCst), 100);
    }

    #[test]
    fn invariant_3_a_job_may_submit_into_a_full_queue_of_its_own_pool() {
        let pool = Arc::new(pool(1));
        let (send, receive) = sync_channel(1);
        let inner = pool.clone();
        pool.submit(Box::new(move || {
            for _ in 0..QUEUE_MAX {
                inner.submit(Box::new(|| {}));
            }
            let mut ran = false;
            let (ran_sender, ran_receiver) = sync_channel(1);
            inner.submit(Box::new(move || ran_sender.send(true).unwrap()));
            ran |= ran_receiver.try_recv().unwrap_or(false);
            send.send(ran).unwrap();
        }));
        assert!(receive.recv().unwrap());
    }

    #[test]
    fn panic_is_reported_and_the_thread_survives() {
        static REPORTS: AtomicUsize = AtomicUsize::new(0);
        let pool = Pool::new("test", 1, |_, text| {
            assert_eq!(text, "broken 7");
            REPORTS.fetch_add(1, Ordering::SeqCst);
        });
        pool.submit(Box::new(|| panic!("broken {}", 7)));
        let (send, receive) = sync_channel(1);
        pool.submit(Box::new(move || send.send(()).unwrap()));
        receive.recv().unwrap();
        assert_eq!(REPORTS.load(Ordering::SeqCst), 1);
    }
}
