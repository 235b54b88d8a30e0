//! Brings the requests of a session to rest, so that another process can continue it.
//!
//! fuser cannot stop the threads that read requests. So each of them is parked after it has started a
//! handler, and further requests wait in the kernel. All handlers then end, except those that wait for a
//! lock. They are suspended: each leaves its queue and gets no reply, here or in the next process.

use super::replies::Handlers;
use crate::kernel::{Caller, Lock};
use fuser::{Errno, Request};
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// The threads that read requests.
#[derive(Default)]
pub struct Readers {
    /// Cleared only under the lock.
    is_paused: AtomicBool,
    parked: Mutex<usize>,
    resumed: Condvar,
}

/// The requests that may wait for a lock.
#[derive(Default)]
pub struct LockWaits {
    is_paused: watch::Sender<bool>,
    /// By the id of the request.
    suspended: Mutex<BTreeMap<u64, (LockRequest, Caller)>>,
}

/// A SETLK or SETLKW, with all that the kernel has sent.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct LockRequest {
    /// The number that the reply must have.
    pub id: u64,
    pub uid: u32,
    pub gid: u32,
    pub thread: u32,
    pub inode: u64,
    pub handle: u64,
    pub lock: Lock,
    pub is_flock: bool,
}

impl Readers {
    /// Makes each reader stop after its next request.
    pub fn pause(&self) {
        self.is_paused.store(true, Ordering::SeqCst);
    }

    pub fn resume(&self) {
        let _parked = self.parked.lock();
        self.is_paused.store(false, Ordering::SeqCst);
        self.resumed.notify_all();
    }

    /// Returns how many have stopped.
    pub fn parked(&self) -> usize {
        *self.parked.lock()
    }

    /// Blocks a reader while the readers are paused. It must have no request without a handler.
    pub(super) fn park_if_paused(&self) {
        if self.is_paused.load(Ordering::SeqCst) {
            let mut parked = self.parked.lock();
            *parked += 1;
            (self.resumed).wait_while(&mut parked, |_| self.is_paused.load(Ordering::SeqCst));
            *parked -= 1;
        }
    }
}

impl LockWaits {
    /// Suspends all waits, present and future, or continues them.
    pub fn set_paused(&self, is_paused: bool) {
        self.is_paused.send_replace(is_paused);
    }

    /// Returns the suspended requests, except those that a signal is about to end.
    pub fn suspended(&self) -> Vec<LockRequest> {
        let suspended = self.suspended.lock();
        let waiting = suspended.values().filter(|(_, it)| !it.is_interrupted());
        waiting.map(|(request, _)| *request).collect()
    }

    /// Waits for a lock, however often the wait is suspended.
    pub(super) async fn serve(
        &self,
        handlers: &Handlers,
        caller: &Caller,
        request: LockRequest,
    ) -> Result<(), Errno> {
        let mut is_paused = self.is_paused.subscribe();
        loop {
            if *is_paused.borrow() {
                let entry = (request, caller.clone());
                self.suspended.lock().insert(request.id, entry);
                let resumed = async { drop(is_paused.wait_for(|it| !it).await) };
                let resumed = caller.until_signal(resumed).await;
                self.suspended.lock().remove(&request.id);
                resumed?;
            }
            let attempt = caller.for_attempt();
            let mut locking = pin!(request.run(handlers, &attempt, true));
            tokio::select! {
                biased;
                locked = &mut locking => return locked,
                () = async { drop(is_paused.wait_for(|it| *it).await) } => attempt.interrupt(),
            }
            match locking.await {
                Err(errno) if errno == Errno::EINTR && !caller.is_interrupted() => {}
                locked => return locked,
            }
        }
    }
}

impl LockRequest {
    pub(super) fn new(request: &Request, inode: u64, handle: u64, lock: Lock) -> LockRequest {
        LockRequest {
            id: request.request_id().0,
            uid: request.uid().unwrap_or(u32::MAX),
            gid: request.gid().unwrap_or(u32::MAX),
            thread: request.pid(),
            inode,
            handle,
            lock,
            is_flock: false,
        }
    }

    pub(super) async fn run(&self, fs: &Handlers, c: &Caller, wait: bool) -> Result<(), Errno> {
        if self.is_flock {
            fs.files.flock(c, self.handle, self.lock, wait).await
        } else {
            fs.files.setlk(c, self.handle, self.lock, wait).await
        }
    }
}
