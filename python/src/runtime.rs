//! Runs futures on the process's runtime while a Python thread waits.
//!
//! Invariants:
//! 1. The runtime's threads never enter the interpreter or own its objects. The runtime is never shut
//!    down, so the interpreter can exit at any time.
//! 2. A thread waits without the GIL, and runs signal handlers every `SIGNAL_INTERVAL`.
//! 3. A forked child neither uses nor drops what its parent has created. It loads its own copy of
//!    this library (`python/dfs/_process.py`).

use crate::convert::OrRaise;
use crate::log;
use dfs_client::{Env, Error, Result, real_env};
use futures::FutureExt;
use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use std::sync::LazyLock;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;
use tokio::task::AbortHandle;

/// Short enough for Ctrl-C to seem immediate.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);
/// A data loader starts one process for each processor, so each must not take a thread for each.
const THREADS_MAX: usize = 8;

static RUNTIME: LazyLock<Result<Runtime>> = LazyLock::new(Runtime::start);

pub struct Runtime {
    tokio: tokio::runtime::Runtime,
    pub env: Env,
    pid: u32,
}

/// Cancels a task when it is dropped.
struct Task(AbortHandle);

/// A value that only the process of its runtime may use or drop.
pub struct Owned<T> {
    /// `None` only while it is dropped.
    value: Option<T>,
    runtime: &'static Runtime,
}

impl Runtime {
    fn start() -> Result<Runtime> {
        let processors = std::thread::available_parallelism().map_or(1, usize::from);
        let tokio = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(processors.min(THREADS_MAX))
            .thread_name("dfs")
            .enable_all()
            .build()
            .map_err(|error| Error::failed(format!("cannot start the client ({error})")))?;
        Ok(Runtime {
            env: real_env(tokio.handle().clone()),
            pid: std::process::id(),
            tokio,
        })
    }

    pub fn get(py: Python<'_>) -> PyResult<&'static Runtime> {
        let runtime = RUNTIME.as_ref().map_err(Error::clone).or_raise(py)?;
        runtime.ensure_own_process().map(|()| runtime)
    }

    fn ensure_own_process(&self) -> PyResult<()> {
        if self.pid == std::process::id() {
            return Ok(());
        }
        Err(PyRuntimeError::new_err(
            "this lock, upload or listing belongs to the parent process; start another after a fork",
        ))
    }

    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) -> Task {
        Task(self.tokio.spawn(work.boxed()).abort_handle())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Waits for `work`. An exception from a signal handler cancels it.
pub fn run<T: Send + 'static>(
    py: Python<'_>,
    work: impl Future<Output = T> + Send + 'static,
) -> PyResult<T> {
    let runtime = Runtime::get(py)?;
    let (sender, mut receiver) = sync_channel(1);
    let task = runtime.spawn(work.map(move |output| drop(sender.send(output))));
    let _task = Owned::new(py, task)?;
    loop {
        // Only an exclusive reference to it is `Send`.
        let receiver = &mut receiver;
        let received = py.detach(move || receiver.recv_timeout(SIGNAL_INTERVAL));
        log::forward(py)?;
        py.check_signals()?;
        match received {
            Ok(output) => return Ok(output),
            // A signal handler may have forked.
            Err(RecvTimeoutError::Timeout) => runtime.ensure_own_process()?,
            Err(RecvTimeoutError::Disconnected) => {
                let error = Error::failed("the client failed unexpectedly (see standard error)");
                return Err(error.unknown_outcome()).or_raise(py);
            }
        }
    }
}

/// Converts a number of seconds. Infinity becomes about 136 years.
pub fn seconds(value: f64) -> Result<Duration> {
    if value.is_nan() || value < 0.0 {
        return Err(Error::usage(format!("bad duration ({value} seconds)")));
    }
    // An `Instant` can take this many seconds more without an overflow.
    Ok(Duration::from_secs_f64(value.min(f64::from(u32::MAX))))
}

impl<T> Owned<T> {
    pub fn new(py: Python<'_>, value: T) -> PyResult<Owned<T>> {
        Ok(Owned {
            runtime: Runtime::get(py)?,
            value: Some(value),
        })
    }

    pub fn get(&self) -> PyResult<&T> {
        self.runtime.ensure_own_process()?;
        Ok(self.value.as_ref().expect("only `drop` takes it"))
    }
}

impl<T> Drop for Owned<T> {
    fn drop(&mut self) {
        let value = self.value.take();
        if self.runtime.pid == std::process::id() {
            let _entered = self.runtime.tokio.enter();
            drop(value);
        } else {
            std::mem::forget(value);
        }
    }
}
