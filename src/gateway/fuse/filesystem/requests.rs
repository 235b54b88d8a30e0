//! Runs the handler of each request, and sends its reply.
//!
//! A handler is polled once on the thread that read the request, so an answer from a cache needs no
//! other thread. Only a handler that must wait becomes a task.
//!
//! A handler is never dropped. If its caller gives up, the caller gets EINTR while the handler runs
//! to its end, so a commit keeps its operation id and no state is left in between.

use super::metrics::Metrics;
use super::pause::{LockWaits, Readers};
use super::replies::{Handlers, Reply};
use super::signals::{Demand, demand};
use super::takeover::TakeoverAccess;
use crate::kernel::Caller;
use dfs_client::Env;
use fuser::{Errno, Request, RequestId};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

/// Interval between looks at the signals of an interrupted caller; the kernel reports only the first
/// signal. A healthy cluster answers before the first look, and then the call succeeds.
const SIGNAL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// How long an interrupted caller waits if its signals are unknown. It outlasts a change of leader, during
/// which a SIGCHLD must not fail a call. Without a limit, the caller could not be killed.
const UNKNOWN_SIGNAL_WAIT: Duration = Duration::from_secs(10);
/// The same for a change of content, whose failure few programs survive.
const UNKNOWN_SIGNAL_WRITE_WAIT: Duration = Duration::from_secs(30);

/// When a caller gets EINTR while the handler still runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Abandon {
    /// When it is killed or asked to stop.
    OnStop,
    /// Only when it is killed. For changes of content: a program repeats a `write` after EINTR, which
    /// would append twice, and takes EINTR from `close` for success.
    OnExit,
    /// Never: no caller waits, or the handler must not grant a lock after EINTR.
    Never,
    /// Never, and it is still served during an unmount: it writes the pages of a mapping back.
    AfterWriteBack,
}

/// What the kernel has offered in its INIT.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub struct KernelInit {
    pub major: u32,
    pub minor: u32,
    pub capabilities: u64,
}

/// The requests of one session.
pub struct Requests {
    handlers: Arc<Handlers>,
    pub(super) metrics: Metrics,
    pub init: OnceLock<KernelInit>,
    /// Set once another process can take the mount over.
    pub takeover: OnceLock<TakeoverAccess>,
    pub readers: Readers,
    pub lock_waits: LockWaits,
    env: Env,
    runtime: Handle,
    /// Those whose handlers are tasks. The kernel bounds them by one per calling thread and a few of its
    /// own. Abandoned ones end within the client's timeout.
    waiting: Mutex<HashMap<RequestId, (Caller, Abandon)>>,
    /// Notified when a request is removed from `waiting`.
    ended: Notify,
    is_closed: AtomicBool,
    abandon_all: CancellationToken,
}

impl Requests {
    /// Needs a tokio runtime, on which the handlers will run.
    pub fn new(handlers: Arc<Handlers>, metrics: Metrics, env: Env) -> Arc<Requests> {
        Arc::new(Requests {
            handlers,
            metrics,
            init: OnceLock::new(),
            takeover: OnceLock::new(),
            readers: Readers::default(),
            lock_waits: LockWaits::default(),
            env,
            runtime: Handle::current(),
            waiting: Mutex::default(),
            ended: Notify::new(),
            is_closed: AtomicBool::new(false),
            abandon_all: CancellationToken::new(),
        })
    }

    pub fn handlers(&self) -> &Handlers {
        &self.handlers
    }

    /// Runs `handler`, and sends its result as `reply`. `operation` is its label in the metrics.
    pub fn serve<R: Reply, F>(
        self: &Arc<Self>,
        operation: &'static str,
        request: &Request,
        abandon: Abandon,
        reply: R,
        handler: impl FnOnce(Arc<Handlers>, Caller) -> F,
    ) where
        F: Future<Output = Result<R::Value, Errno>> + Send + 'static,
    {
        self.start(operation, request, abandon, reply, handler);
        self.readers.park_if_paused();
    }

    /// Like [`Requests::serve`], but always returns to fuser, which then passes on an early interrupt.
    pub(super) fn start<R: Reply, F>(
        self: &Arc<Self>,
        operation: &'static str,
        request: &Request,
        abandon: Abandon,
        reply: R,
        handler: impl FnOnce(Arc<Handlers>, Caller) -> F,
    ) where
        F: Future<Output = Result<R::Value, Errno>> + Send + 'static,
    {
        if self.is_closed.load(Ordering::SeqCst)
            && (abandon != Abandon::AfterWriteBack || self.abandon_all.is_cancelled())
        {
            return reply.send(Err(Errno::ENOTCONN));
        }
        // Only an idmapped mount has no ids, and that is not negotiated.
        let [uid, gid] = [request.uid(), request.gid()].map(|id| id.unwrap_or(u32::MAX));
        let mut caller = Caller::new(uid, gid, request.pid());
        caller.is_nfsd = self.handlers.namespace.is_nfsd(caller.pid);
        let _runtime = self.runtime.enter();
        let _guard = AbortOnPanic;
        let started = self.env.clock.now();
        let sender = caller.clone();
        let send = move |requests: &Requests, result: Result<R::Value, Errno>| {
            let errno = result.as_ref().err();
            requests.metrics.record(operation, started, errno);
            if errno == Some(&Errno::ESTALE) && !sender.is_nfsd {
                let opens = matches!(operation, "open" | "create");
                requests.handlers.files.note_stale(&sender, started, opens);
            }
            reply.send(result);
        };
        let handler = handler(self.handlers.clone(), caller.clone());
        let mut handler = Box::pin(caller.clone().scope(handler));
        // No wake-up is lost: the task polls again, with its own waker.
        let mut context = Context::from_waker(Waker::noop());
        if let Poll::Ready(result) = handler.as_mut().poll(&mut context) {
            return send(self, result);
        }
        let id = request.request_id();
        let requests = self.clone();
        self.waiting.lock().insert(id, (caller.clone(), abandon));
        let task = async move {
            requests.finish::<R>(&caller, abandon, send, handler).await;
            requests.waiting.lock().remove(&id);
            requests.ended.notify_waiters();
        };
        // Only now, because a span costs a quarter as much as a call that a cache answers.
        let task = task.instrument(tracing::error_span!("request", id = id.0));
        self.env.spawn.spawn("file system call", Box::pin(task));
    }

    async fn finish<R: Reply>(
        &self,
        caller: &Caller,
        abandon: Abandon,
        send: impl FnOnce(&Requests, Result<R::Value, Errno>),
        mut handler: Pin<Box<impl Future<Output = Result<R::Value, Errno>>>>,
    ) {
        let errno = tokio::select! {
            biased;
            () = self.abandon_all.cancelled() => Errno::ENOTCONN,
            result = &mut handler => {
                return send(self, result.map_err(|errno| self.explain(errno)));
            }
            errno = gives_up(caller, abandon) => errno,
        };
        caller.abandon();
        send(self, Err(errno));
        if let Ok(references) = handler.await.map(|value| R::references(&value)) {
            references.release(&self.handlers).await;
        }
    }

    /// Replaces the EINTR of a lock wait that `close` has ended. The caller has received no signal.
    fn explain(&self, errno: Errno) -> Errno {
        if errno == Errno::EINTR && self.is_closed.load(Ordering::SeqCst) {
            Errno::ENOTCONN
        } else {
            errno
        }
    }

    /// Records that the caller of a request has received a signal. fuser calls this again after
    /// [`Requests::serve`] has returned, if the signal came earlier.
    pub fn interrupt(&self, id: RequestId) {
        if let Some((caller, _)) = self.waiting.lock().get(&id) {
            caller.interrupt();
        }
    }

    /// Fails all lock waits, and all further requests but write-back, with ENOTCONN, as the kernel does
    /// once this process has exited.
    pub fn close(&self) {
        self.is_closed.store(true, Ordering::SeqCst);
        for (caller, abandon) in self.waiting.lock().values() {
            if *abandon == Abandon::Never {
                caller.interrupt();
            }
        }
    }

    /// Returns whether all requests without a reply are suspended lock waits.
    pub fn are_suspended(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting.len() == self.lock_waits.suspended().len()
    }

    /// Ends the pause of a takeover.
    pub fn resume(&self) {
        self.lock_waits.set_paused(false);
        self.readers.resume();
        self.handlers.files.resume_timer();
    }

    /// Completes once no handler runs.
    pub async fn all_ended(&self) {
        loop {
            let ended = self.ended.notified();
            if self.waiting.lock().is_empty() {
                return;
            }
            ended.await;
        }
    }

    /// Fails the requests that still wait, and further write-back, with ENOTCONN.
    pub fn abandon_all(&self) {
        self.abandon_all.cancel();
    }
}

/// Completes when the caller should stop waiting, with the error that it gets.
async fn gives_up(caller: &Caller, abandon: Abandon) -> Errno {
    let (enough, wait_if_unknown, errno_if_unknown) = match abandon {
        Abandon::OnStop => (Demand::Stop, UNKNOWN_SIGNAL_WAIT, Errno::EINTR),
        // The caller may live on, and must not repeat a write that can still take effect.
        Abandon::OnExit => (Demand::Exit, UNKNOWN_SIGNAL_WRITE_WAIT, Errno::EIO),
        Abandon::Never | Abandon::AfterWriteBack => return std::future::pending().await,
    };
    caller.interrupted().await;
    loop {
        tokio::time::sleep(SIGNAL_CHECK_INTERVAL).await;
        // Read bytes, because the thread's name need not be UTF-8.
        let status =
            Caller::proc_dir(caller.pid).and_then(|it| std::fs::read(it.join("status")).ok());
        match status.and_then(|status| demand(&String::from_utf8_lossy(&status))) {
            Some(demand) if demand >= enough => return Errno::EINTR,
            Some(_) => {}
            None => break,
        }
    }
    tokio::time::sleep(wait_if_unknown).await;
    errno_if_unknown
}

/// Ends the process if a handler panics on a session thread, as `Spawn` does for a task.
struct AbortOnPanic;

impl Drop for AbortOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            std::process::abort();
        }
    }
}
