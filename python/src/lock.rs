//! A held lock. The runtime renews it, whatever Python's threads do.

use crate::convert::OrRaise;
use crate::runtime::{Owned, Runtime, run};
use dfs_client::types::DfsPath;
use dfs_client::{Client, HeldLock, LockToken, Reason};
use futures::FutureExt;
use parking_lot::Mutex;
use pyo3::prelude::*;
use std::time::Duration;
use tokio::sync::oneshot;

/// A lock on a path.
#[pyclass(frozen, module = "dfs._native")]
pub struct Lock {
    #[pyo3(get)]
    fence: u64,
    pub tokens: Vec<LockToken>,
    path: DfsPath,
    /// `None` once it is released.
    held: Owned<Mutex<Option<HeldLock>>>,
}

impl Lock {
    pub fn acquire(
        py: Python<'_>,
        client: Client,
        path: DfsPath,
        ttl: Duration,
        wait: Duration,
    ) -> PyResult<Lock> {
        let (mut sender, receiver) = oneshot::channel();
        let locked = path.clone();
        // Ctrl-C does not cancel this task, which must leave the queue or release what it has got.
        let task = async move {
            let give_up = tokio::time::timeout(wait, sender.closed()).map(drop);
            let acquired = HeldLock::acquire(&client, &locked, ttl, give_up.boxed()).await;
            if let Err(Ok(held)) = sender.send(acquired) {
                held.abandon(()).await;
            }
        };
        Runtime::get(py)?.env.spawn.spawn("lock", task.boxed());
        let acquired = run(py, receiver)?.expect("the task sends its result or aborts the process");
        let held = acquired.or_raise(py)?;
        Ok(Lock {
            fence: held.fence(),
            tokens: held.tokens(),
            path,
            held: Owned::new(py, Mutex::new(Some(held)))?,
        })
    }
}

#[pymethods]
impl Lock {
    fn token(&self) -> String {
        dfs_json::lock_token::to_text(&self.tokens)
    }

    /// Returns the seconds for which the lock is certainly held.
    fn remaining(&self, py: Python<'_>) -> PyResult<f64> {
        let remaining = self.held.get()?.lock().as_ref().map(HeldLock::remaining);
        let remaining = remaining.unwrap_or_else(|| Err(Reason::LeaseLost.at(&self.path)));
        Ok(remaining.or_raise(py)?.as_secs_f64())
    }

    fn release(&self, py: Python<'_>) -> PyResult<()> {
        let held = self.held.get()?.lock().take();
        held.map_or(Ok(()), |held| run(py, held.release())?.or_raise(py))
    }

    /// Tries briefly to release the lock, which otherwise expires.
    fn abandon(&self, py: Python<'_>) -> PyResult<()> {
        let held = self.held.get()?.lock().take();
        held.map_or(Ok(()), |held| run(py, held.abandon(())))
    }
}
