//! Stops the work for a client that has dropped its stream or lost its connection.
//!
//! A read is dropped if its facts allow that. A change is only told, and stops itself unless it is
//! proposed: it may hold guards and prepared transactions that must outlive its log entry.

use crate::caller::{Cancellation, cancelled};
use dfs_core::error::Result;
use futures::future::{Either, select};
use std::pin::pin;
use std::time::Duration;

/// A request is watched only after this time. Watching locks the connection, and most requests end
/// sooner.
const WATCH_AFTER: Duration = Duration::from_millis(20);

/// Runs a read, or drops it and fails once `abandoned` resolves.
pub(super) async fn run_read<T>(
    abandoned: impl Future<Output = ()>,
    mut work: impl Future<Output = Result<T>> + Unpin,
) -> Result<T> {
    let done = run_until(abandoned, &mut work).await;
    done.unwrap_or_else(|| Err(cancelled()))
}

/// Runs a change to its end, and cancels `cancellation` once `abandoned` resolves.
pub(super) async fn run_change<T>(
    abandoned: impl Future<Output = ()>,
    cancellation: &Cancellation,
    mut work: impl Future<Output = T> + Unpin,
) -> T {
    if let Some(done) = run_until(abandoned, &mut work).await {
        return done;
    }
    cancellation.cancel();
    work.await
}

async fn run_until<T>(
    abandoned: impl Future<Output = ()>,
    mut work: impl Future<Output = T> + Unpin,
) -> Option<T> {
    if let Ok(done) = tokio::time::timeout(WATCH_AFTER, &mut work).await {
        return Some(done);
    }
    match select(work, pin!(abandoned)).await {
        Either::Left((done, _)) => Some(done),
        Either::Right(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::pending;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn an_abandoned_read_is_dropped_and_an_abandoned_change_is_told() {
        let cancellation = Cancellation::armed();
        let work = || {
            Box::pin(async {
                sleep(10 * WATCH_AFTER).await;
                Ok(cancellation.is_cancelled())
            })
        };
        assert_eq!(run_read(pending(), work()).await, Ok(false));
        assert_eq!(run_read(async {}, work()).await, Err(cancelled()));
        assert_eq!(
            run_change(pending(), &cancellation, work()).await,
            Ok(false)
        );
        assert_eq!(run_change(async {}, &cancellation, work()).await, Ok(true));
    }
}
