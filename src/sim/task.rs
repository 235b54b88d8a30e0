//! Runs one task of the operator to its end, in a client of its own. Called by the driver, the
//! final checks and the recovery.

use crate::run::Run;
use dfs_client::Client;
use dfs_core::error::{Error, Result};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for one request.
pub const TIMEOUT: Duration = Duration::from_secs(15);
/// Timeout for one task.
const TASK_TIMEOUT: Duration = Duration::from_secs(300);

impl Run {
    /// Steps until `done` holds or the time has passed.
    pub fn run_checked(&mut self, timeout: Duration, done: impl Fn() -> bool) {
        let end = self.cluster.world.now() + timeout;
        while self.cluster.world.now() < end && !done() {
            self.cluster.step();
            self.check_step_invariants();
        }
    }

    /// Runs a task that returns violations.
    pub fn check<F>(
        &mut self,
        what: &str,
        work: impl FnOnce(Client) -> F + Send + 'static,
    ) -> Result<()>
    where
        F: Future<Output = Result<Vec<String>>> + Send + 'static,
    {
        let found = self.task(what, work)?.into_iter();
        (self.violations).extend(found.map(|text| format!("{what}: {text}")));
        Ok(())
    }

    /// Runs a task of the operator in a new client.
    pub fn task<T: Send + 'static, F>(
        &mut self,
        what: &str,
        work: impl FnOnce(Client) -> F + Send + 'static,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>> + Send + 'static,
    {
        let now = self.cluster.world.now();
        let trace = &self.cluster.trace;
        trace.record(now, format_args!("operator: {what}"));
        let reader = self.hosts.reader_client();
        let result = Arc::new(Mutex::new(None));
        let slot = result.clone();
        self.cluster
            .start_client(reader, TIMEOUT, |connector| async move {
                let client = connector.connect().await;
                let done = work(client).await;
                *slot.lock() = Some(done);
            });
        self.run_checked(TASK_TIMEOUT, || result.lock().is_some());
        self.cluster.stop_client(reader);
        let done = result.lock().take();
        let done = done.unwrap_or_else(|| Err(Error::failed("it took too long")));
        done.map_err(|error| Error::failed(format!("{what}: {error}")))
    }
}
