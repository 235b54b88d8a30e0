//! `Env`: the clock, RNG, spawner and disk that a node or client runs on.

use crate::clock::{Clock, until_next_tick};
use crate::disk::Disk;
use crate::rng::Rng;
use crate::spawn::Spawn;
use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

/// The environment that a node runs in.
#[derive(Clone)]
pub struct Env {
    pub clock: Arc<dyn Clock>,
    pub rng: Arc<dyn Rng>,
    pub spawn: Arc<dyn Spawn>,
    pub disk: Arc<dyn Disk>,
}

impl Env {
    /// Sleeps until the clock reaches the next multiple of `every` (see [`until_next_tick`]). For
    /// polling loops.
    pub async fn wait_for_tick(&self, every: Duration) {
        tokio::time::sleep(until_next_tick(self.clock.now(), every)).await;
    }

    /// Runs `work` on the blocking pool, in the caller's tracing span, and waits for its result.
    pub async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> T {
        // The result's type is erased, so that the channel is not compiled for each caller.
        let (send, receive) = tokio::sync::oneshot::channel::<Box<dyn Any + Send>>();
        let span = tracing::Span::current();
        self.spawn.blocking(Box::new(move || {
            let _entered = span.enter();
            // The receiver may be gone (a cancelled request); the result is then not needed.
            let _ = send.send(Box::new(work()));
        }));
        let result = receive
            .await
            .expect("a blocking task either sends its result or aborts the process");
        *result.downcast().expect("the work returns a T")
    }
}
