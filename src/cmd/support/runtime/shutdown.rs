//! Ends the process after a signal. Every step has a timeout, because the command may be blocked on
//! output that is not being read.

use crate::output::error::report;
use crate::support::context::Context;
use crate::support::runtime::signals::stop_signal;
use dfs_client::{PendingChange, op_status_hint, remove_part_files};
use dfs_core::error::{Code, Error};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;

/// Time that a command gets to react to a signal before the watchdog exits the process.
const SIGNAL_GRACE: Duration = Duration::from_millis(300);
/// Timeout of each shutdown step. A busy machine needs some time to schedule it.
const SHUTDOWN_STEP_TIMEOUT: Duration = Duration::from_secs(1);

/// Exits the process after a signal if the command does not react because it is blocked writing its
/// output.
pub async fn signal_watchdog(cx: Arc<Context>) {
    stop_signal().await;
    tokio::time::sleep(SIGNAL_GRACE).await;
    if flush_output(&cx).await {
        // The output is being read again, so the command is running. Give it time to see the signal
        // or to finish.
        tokio::time::sleep(SIGNAL_GRACE).await;
    }
    exit_interrupted(&cx, None).await;
}

/// Exits after a signal: flushes the results so far, reports the interruption, and removes partial
/// downloads that cannot be resumed. Each step has a timeout, because the output may not be read.
/// `why` is the command's own error, if it returned one.
pub async fn flush_and_exit(cx: &Arc<Context>, why: Option<Error>) -> ! {
    flush_output(cx).await;
    exit_interrupted(cx, why).await
}

async fn exit_interrupted(cx: &Arc<Context>, why: Option<Error>) -> ! {
    claim_exit(cx).await;
    let shared_cx = Arc::clone(cx);
    run_shutdown_step(move || {
        // Look at the mutations in flight only now: they may have changed during the flush.
        let why = why.unwrap_or_else(|| interruption_error(&shared_cx));
        report(&why, shared_cx.json());
    })
    .await;
    run_shutdown_step(remove_part_files).await;
    if let Some(repository) = cx.repository.get() {
        // After a timeout the lock stays, as it does after a kill.
        let _ = tokio::time::timeout(SHUTDOWN_STEP_TIMEOUT, repository.release_locks()).await;
    }
    std::process::exit(Code::Interrupted.exit_status().into())
}

/// Lets only the first caller report how the command ended. Later callers wait until the process
/// exits.
pub async fn claim_exit(cx: &Context) {
    if cx.exit_claimed.swap(true, Ordering::Relaxed) {
        std::future::pending::<()>().await;
    }
}

/// Flushes the results so far. Returns `false` if the flush times out because the output is not
/// read.
async fn flush_output(cx: &Arc<Context>) -> bool {
    let results = Arc::clone(cx);
    run_shutdown_step(move || drop(results.out.flush())).await
}

/// Runs one shutdown step. Returns `false` if it times out.
async fn run_shutdown_step(work: impl FnOnce() + Send + 'static) -> bool {
    // Use a new `Env`, because the command may occupy all blocking threads of its own.
    let threads = dfs_env::real::env(Handle::current());
    let done = tokio::time::timeout(SHUTDOWN_STEP_TIMEOUT, threads.run_blocking(work)).await;
    done.is_ok()
}

fn interruption_error(cx: &Context) -> Error {
    match cx.interrupt_hint.get() {
        Some(hint) => Error::new(Code::Interrupted, "interrupted").hint(*hint),
        None => cx.with_resume_hint(interrupted(cx.in_flight.newest())),
    }
}

/// Returns the error for an interrupted command. `in_flight` is the mutation in flight, if any.
pub fn interrupted(in_flight: Option<PendingChange>) -> Error {
    let resume_hint = "run the same command again: transfers resume where they stopped";
    let Some(PendingChange { path, op_id }) = in_flight else {
        return Error::new(Code::Interrupted, "interrupted").hint(resume_hint);
    };
    let error = Error::new(Code::Interrupted, "interrupted");
    let error = error.unknown_outcome().hint(match op_id {
        Some(op_id) => op_status_hint(&op_id),
        None => "check whether the change was applied".into(),
    });
    match path {
        Some(path) => error.at(path),
        None => error,
    }
}
