//! Background workers, and the runner that drives them and records what they do.
//!
//! - `requests`: [`RunRequests`], by which a caller gets a run that begins after its request.
//! - `detach`: work that must outlive its caller.

mod detach;
mod requests;

pub use detach::detach;
pub use requests::{RunRequest, RunRequests};

use crate::spawn::Spawn;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::fmt::Display;
use std::sync::Arc;

/// A recurring background job. Its value is the state of its loop, and starts as the default.
///
/// The runner calls `start` once, and then `wait` and `work` in turn until the worker is done or
/// the process exits.
pub trait Worker: Default + Send + 'static {
    /// The component that it works on.
    type Component: Send + Sync + 'static;

    /// The name in metrics and in `dfs status --workers`.
    const NAME: &'static str;

    /// Whether the first run precedes the first wait.
    const WORKS_FIRST: bool = false;

    /// Initializes the state that depends on the clock, the disk or random numbers.
    fn start(&mut self, _: &Arc<Self::Component>) -> impl Future<Output = ()> + Send {
        async {}
    }

    /// Waits until the next run is due. The worker is idle meanwhile.
    fn wait(&mut self, component: &Arc<Self::Component>) -> impl Future<Output = ()> + Send;

    /// Performs one run. A run may continue after a failure, so the worker logs each failure at the
    /// level that suits it, and records it in `errors`.
    fn work(
        &mut self,
        component: &Arc<Self::Component>,
        errors: &Errors,
    ) -> impl Future<Output = ()> + Send;

    /// Returns whether the worker has finished for good. Checked after each run.
    fn is_done(&self) -> bool {
        false
    }

    /// Returns how far the current run is, if there is one and its size is known. Called at any
    /// time, so it reads only memory.
    fn progress(_: &Self::Component) -> Option<Progress> {
        None
    }

    /// Returns the items that wait for the worker, if it has a queue. Reads only memory too.
    fn queue_length(_: &Self::Component) -> Option<u64> {
        None
    }
}

/// How far a run is, in the items that it visits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    pub done: u64,
    /// An estimate, because items come and go during a run.
    pub total: u64,
}

impl Progress {
    /// Returns the share that is done, from 0 to 100.
    pub fn percent(self) -> u64 {
        (self.done.saturating_mul(100) / self.total.max(1)).min(100)
    }
}

/// What a worker is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WorkerState {
    #[default]
    Idle,
    Busy,
    Done,
}

impl WorkerState {
    pub const ALL: [Self; 3] = [Self::Idle, Self::Busy, Self::Done];

    pub fn as_str(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Busy => "busy",
            Self::Done => "done",
        }
    }
}

/// The activity of one worker since the node started.
#[derive(Clone, Debug, Default)]
pub struct WorkerStats {
    pub name: &'static str,
    pub state: WorkerState,
    /// Completed runs, including those that found nothing to do.
    pub runs: u64,
    pub errors: u64,
    pub last_error: Option<String>,
    pub progress: Option<Progress>,
    pub queue_length: Option<u64>,
}

/// Records the failures of one worker. A task that the worker spawns takes a clone.
#[derive(Clone)]
pub struct Errors(Arc<Mutex<WorkerStats>>);

impl Errors {
    /// Counts a failure and keeps its message. Does not log it.
    pub fn record(&self, error: &impl Display) {
        let message = error.to_string();
        let mut stats = self.0.lock();
        stats.errors += 1;
        stats.last_error = Some(message);
    }
}

/// Returns the current statistics of one worker.
type ReadStats = Box<dyn Fn() -> WorkerStats + Send>;

/// Runs the workers of a node and keeps their statistics.
#[derive(Default)]
pub struct Runner {
    stats: Mutex<Vec<ReadStats>>,
}

impl Runner {
    /// Runs a worker in its own task.
    pub fn spawn<W: Worker>(&self, spawn: &dyn Spawn, component: &Arc<W::Component>) {
        spawn.spawn(W::NAME, self.run::<W>(component));
    }

    /// Registers a worker and returns its loop.
    pub fn run<W: Worker>(&self, component: &Arc<W::Component>) -> BoxFuture<'static, ()> {
        let stats = Arc::new(Mutex::new(WorkerStats {
            name: W::NAME,
            ..WorkerStats::default()
        }));
        let recorded = stats.clone();
        // Weak, because the component may own this runner.
        let observed = Arc::downgrade(component);
        self.stats.lock().push(Box::new(move || {
            let mut stats = recorded.lock().clone();
            if let Some(component) = observed.upgrade() {
                stats.progress = W::progress(&component);
                stats.queue_length = W::queue_length(&component);
            }
            stats
        }));
        let errors = Errors(stats.clone());
        let component = component.clone();
        Box::pin(async move {
            let mut worker = W::default();
            worker.start(&component).await;
            if !W::WORKS_FIRST {
                worker.wait(&component).await;
            }
            loop {
                stats.lock().state = WorkerState::Busy;
                worker.work(&component, &errors).await;
                stats.lock().runs += 1;
                if worker.is_done() {
                    stats.lock().state = WorkerState::Done;
                    return;
                }
                stats.lock().state = WorkerState::Idle;
                worker.wait(&component).await;
            }
        })
    }

    /// Returns the statistics of all workers, in the order in which they were registered.
    pub fn stats(&self) -> Vec<WorkerStats> {
        let all = self.stats.lock();
        all.iter().map(|read| read()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::WorkerState::{Busy, Done, Idle};
    use super::*;
    use futures::future::join;
    use std::time::Duration;
    use tokio::time::sleep;

    /// Waits for 10 s and works for 2 s. Fails in its second run and is done after its third.
    #[derive(Default)]
    struct Sample<const WORKS_FIRST: bool>(u32);

    impl<const WORKS_FIRST: bool> Worker for Sample<WORKS_FIRST> {
        type Component = ();
        const NAME: &'static str = "sample";
        const WORKS_FIRST: bool = WORKS_FIRST;

        async fn wait(&mut self, _: &Arc<()>) {
            sleep(Duration::from_secs(10)).await;
        }

        async fn work(&mut self, _: &Arc<()>, errors: &Errors) {
            sleep(Duration::from_secs(2)).await;
            self.0 += 1;
            if self.0 == 2 {
                errors.record(&"disk full");
            }
        }

        fn is_done(&self) -> bool {
            self.0 == 3
        }

        fn progress(_: &()) -> Option<Progress> {
            Some(Progress { done: 1, total: 4 })
        }

        fn queue_length(_: &()) -> Option<u64> {
            Some(7)
        }
    }

    async fn after(runner: &Runner, seconds: u64) -> (WorkerState, u64, u64) {
        sleep(Duration::from_secs(seconds)).await;
        let stats = runner.stats().remove(0);
        (stats.state, stats.runs, stats.errors)
    }

    #[test]
    fn progress_and_queue_length_are_read_from_the_component() {
        let runner = Runner::default();
        let _worker = runner.run::<Sample<false>>(&Arc::default());
        let stats = runner.stats().remove(0);
        assert_eq!(stats.progress.map(Progress::percent), Some(25));
        assert_eq!(stats.queue_length, Some(7));
    }

    #[test]
    fn a_wrong_estimate_gives_a_valid_percentage() {
        assert_eq!(Progress { done: 0, total: 0 }.percent(), 0);
        assert_eq!(Progress { done: 9, total: 4 }.percent(), 100);
    }

    #[tokio::test(start_paused = true)]
    async fn the_runner_records_states_runs_and_errors() {
        let runner = Runner::default();
        let observe = async {
            assert_eq!(after(&runner, 1).await, (Idle, 0, 0));
            assert_eq!(after(&runner, 10).await, (Busy, 0, 0));
            assert_eq!(after(&runner, 2).await, (Idle, 1, 0));
            assert_eq!(after(&runner, 12).await, (Idle, 2, 1));
            assert_eq!(after(&runner, 12).await, (Done, 3, 1));
        };
        join(runner.run::<Sample<false>>(&Arc::default()), observe).await;
        assert_eq!(runner.stats()[0].last_error.as_deref(), Some("disk full"));
    }

    #[tokio::test(start_paused = true)]
    async fn a_worker_can_run_before_its_first_wait() {
        let runner = Runner::default();
        let observe = async {
            assert_eq!(after(&runner, 1).await, (Busy, 0, 0));
            assert_eq!(after(&runner, 2).await, (Idle, 1, 0));
        };
        join(runner.run::<Sample<true>>(&Arc::default()), observe).await;
    }
}
