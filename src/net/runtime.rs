//! The runtime for QUIC's own tasks: tokio, except that a woken task yields once before it runs.
//! Created by `Endpoint`.
//!
//! Every send wakes the connection's task, which tokio would run next, producing one packet per
//! message. If that task runs after the other ready tasks instead, it finds all their messages and
//! one packet carries many. A task that has been idle does not yield: other tasks are unlikely to
//! be ready, and requeueing would wake another thread.

use crate::batch;
use crate::udp::Socket;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime, TokioRuntime};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::time::{Sleep, sleep_until};

/// A task that was last polled at least this long ago counts as idle.
const IDLE: Duration = Duration::from_millis(1);
/// A timer that is postponed by more than this is recreated instead of reset.
const TIMER_POSTPONE_MAX: Duration = Duration::from_millis(5);

/// The tokio runtime with `YieldingTask` tasks and a custom UDP socket.
#[derive(Debug)]
pub struct YieldingRuntime(Handle);

impl YieldingRuntime {
    /// Binds to the caller's runtime. All tasks run there, regardless of which thread dials later:
    /// a connection that the Raft thread opens for a Raft snapshot later carries chunks, and must
    /// not delay Raft's timers.
    ///
    /// # Panics
    /// Outside a tokio runtime.
    pub fn current() -> YieldingRuntime {
        YieldingRuntime(Handle::current())
    }
}

impl Runtime for YieldingRuntime {
    fn new_timer(&self, at: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(Timer(Box::pin(sleep_until(at.into()))))
    }

    fn spawn(&self, task: Pin<Box<dyn Future<Output = ()> + Send>>) {
        self.0.spawn(YieldingTask {
            task,
            yielded: false,
            last_polled: None,
        });
    }

    fn wrap_udp_socket(&self, socket: std::net::UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Socket::new(socket)?)
    }

    fn now(&self) -> Instant {
        TokioRuntime.now()
    }
}

/// A tokio timer that avoids spurious wakeups. A postponed tokio timer still wakes the thread at
/// its old deadline. That is cheap for frequent small postponements, such as loss timers under
/// load. On an idle node, however, every packet arms a loss timer and every acknowledgement
/// postpones it by seconds.
#[derive(Debug)]
struct Timer(Pin<Box<Sleep>>);

impl AsyncTimer for Timer {
    fn reset(mut self: Pin<&mut Self>, at: Instant) {
        let at = at.into();
        if at > self.0.deadline() + TIMER_POSTPONE_MAX {
            self.0.set(sleep_until(at))
        } else {
            self.0.as_mut().reset(at)
        }
    }

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        Future::poll(self.0.as_mut(), context)
    }
}

/// A task that yields once on each wakeup before it is polled, unless it was idle.
struct YieldingTask {
    task: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// The task has yielded and is waiting at the back of the run queue.
    yielded: bool,
    last_polled: Option<Instant>,
}

impl Future for YieldingTask {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        let now = TokioRuntime.now();
        let idle = (self.last_polled).is_some_and(|polled| now.duration_since(polled) >= IDLE);
        self.yielded = !self.yielded && !idle;
        if self.yielded {
            // A task that wakes itself is queued after all ready tasks.
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        self.last_polled = Some(now);
        batch::collect(|| self.task.as_mut().poll(context))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::Mutex;

    #[tokio::test]
    async fn task_runs_after_other_ready_tasks() {
        let order = Arc::new(Mutex::new(Vec::new()));
        let note = |name: &'static str| {
            let order = order.clone();
            async move { order.lock().push(name) }
        };
        let (ended, end) = tokio::sync::oneshot::channel();
        let yielding = note("yielding");
        YieldingRuntime::current().spawn(Box::pin(async move {
            yielding.await;
            let _ = ended.send(());
        }));
        TokioRuntime.spawn(Box::pin(note("other")));
        end.await.unwrap();
        assert_eq!(*order.lock(), ["other", "yielding"]);
    }

    #[test]
    fn tasks_run_on_the_runtime_that_created_the_endpoint() {
        let new = || tokio::runtime::Builder::new_current_thread().build();
        let home = new().unwrap();
        let other = new().unwrap();
        let runtime = home.block_on(async { YieldingRuntime::current() });
        other.block_on(async { runtime.spawn(Box::pin(std::future::pending())) });
        let tasks = [home, other].map(|runtime| runtime.metrics().num_alive_tasks());
        assert_eq!(tasks, [1, 0]);
    }
}
