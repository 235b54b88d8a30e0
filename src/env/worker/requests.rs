//! Matches requests for background work with the runs that serve them.

use crate::wait::wait_until;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// The requests for runs of one job, which has one run at a time.
///
/// 1. A request is served only by a run that begins after it: an earlier run may have passed what
///    the caller is asking about.
/// 2. All requests between the beginnings of two runs share the second, so no backlog builds up.
/// 3. A request stays pending until its run, or a later one, has finished.
#[derive(Default)]
pub struct RunRequests {
    runs: Mutex<Runs>,
    changed: Notify,
}

/// The number of the latest run that has reached each stage. Runs count from 1.
#[derive(Default)]
struct Runs {
    requested: u64,
    started: u64,
    finished: u64,
}

/// One request for a run.
#[derive(Clone, Copy)]
pub struct RunRequest {
    run: u64,
    /// No earlier request has asked for the same run.
    pub is_first: bool,
}

impl RunRequests {
    /// Asks for a run that begins after this call.
    pub fn request(&self) -> RunRequest {
        let mut runs = self.runs.lock();
        let run = runs.started + 1;
        let is_first = runs.requested < run;
        runs.requested = run;
        self.changed.notify_waiters();
        RunRequest { run, is_first }
    }

    /// Records that a run begins. A job does not call this when it resumes a run.
    pub fn start_run(&self) {
        self.runs.lock().started += 1;
    }

    /// Records the end of the latest run. A job does not call this for a run that it will resume.
    pub fn finish_run(&self) {
        let mut runs = self.runs.lock();
        runs.finished = runs.started;
        self.changed.notify_waiters();
    }

    /// Returns whether a request waits for its run to begin.
    pub fn needs_run(&self) -> bool {
        let runs = self.runs.lock();
        runs.requested > runs.started
    }

    /// Returns whether any request has not been served.
    pub fn is_pending(&self) -> bool {
        let runs = self.runs.lock();
        runs.requested > runs.finished
    }

    /// Returns whether a run that began after the request has finished.
    pub fn is_served(&self, request: RunRequest) -> bool {
        self.runs.lock().finished >= request.run
    }

    /// Waits until `condition` holds. It is checked after each request and each run.
    pub async fn wait_until(&self, condition: impl Fn(&Self) -> bool) {
        wait_until(&self.changed, || condition(self)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use std::pin::pin;

    #[test]
    fn requests_during_a_run_share_the_next_run() {
        let requests = RunRequests::default();
        requests.start_run();
        let first = requests.request();
        let second = requests.request();
        assert!(first.is_first && !second.is_first, "invariant 2");
        let mut served = pin!(requests.wait_until(|it| it.is_served(first)));
        requests.finish_run();
        assert!(served.as_mut().now_or_never().is_none(), "invariant 1");
        assert!(requests.needs_run());

        requests.start_run();
        requests.finish_run();
        assert!(served.now_or_never().is_some());
        assert!(requests.is_served(second) && !requests.is_pending());
    }

    #[test]
    fn a_request_outlasts_a_run_that_does_not_finish() {
        let requests = RunRequests::default();
        let request = requests.request();
        requests.start_run();
        assert!(
            requests.is_pending() && !requests.needs_run(),
            "invariant 3"
        );
        requests.start_run();
        requests.finish_run();
        assert!(requests.is_served(request));
    }
}
