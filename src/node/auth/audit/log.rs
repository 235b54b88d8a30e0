//! The audit log of a node, and the worker that writes it.
//!
//! Administrators have files and queues of their own, which no other user can add to. A flood can
//! therefore neither delay their records nor rotate them away.

use crate::auth::audit::event::{Action, Event, Outcome, Payer, line};
use crate::auth::audit::file;
use crate::auth::audit::queue::Queue;
use crate::auth::audit::versioning::is_routine;
use dfs_core::error::{Error, Reason, Result};
use dfs_env::Env;
use dfs_env::worker::{Errors, Worker};
use parking_lot::Mutex;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;

/// The folder of the audit files in the data directory.
const DIR: &str = "audit";
/// The least time between two writes, so that syncs of the audit log do not slow down the Raft log.
const WRITE_INTERVAL: Duration = Duration::from_millis(200);
/// How soon a failed write is tried again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// What is reserved for a line in addition to its path: about its usual length.
const LINE_BYTES: usize = 256;

/// One file of the log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Channel {
    Admin,
    /// Denials, and the acts of ordinary users. It is paced.
    Access,
    AdminPermissions,
    Permissions,
    AdminPaths,
    Paths,
}

/// The names of the files, in the order of [`Channel`].
const NAMES: [&str; 6] = [
    "admin.log",
    "access.log",
    "admin-permissions.log",
    "permissions.log",
    "admin-paths.log",
    "paths.log",
];

impl Channel {
    /// Returns the file that must get a change unless it is denied, wherever its path is.
    fn of_change(action: &Action, payer: Payer) -> Option<Channel> {
        match (action.changes_permissions, action.is_act, payer.is_admin) {
            (true, _, true) => Some(Channel::AdminPermissions),
            (true, _, false) => Some(Channel::Permissions),
            (false, true, true) => Some(Channel::Admin),
            (false, true, false) if !is_routine(action) => Some(Channel::Access),
            _ => None,
        }
    }

    /// Returns the file that must get an action because of its path.
    fn of_path(action: &Action, payer: Payer) -> Option<Channel> {
        let channel = if payer.is_admin {
            Channel::AdminPaths
        } else {
            Channel::Paths
        };
        action.is_on_audited_path.then_some(channel)
    }
}

pub(crate) struct AuditLog {
    env: Env,
    dir: PathBuf,
    /// One for each [`Channel`].
    queues: [Mutex<Queue>; NAMES.len()],
    queued: Notify,
    /// Held while the files are written.
    writing: tokio::sync::Mutex<()>,
}

impl AuditLog {
    /// Creates the log of the data directory `data`. Its files are created with their first lines.
    pub(crate) fn new(env: Env, data: &Path) -> Arc<AuditLog> {
        Arc::new(AuditLog {
            env,
            dir: data.join(DIR),
            queues: Default::default(),
            queued: Notify::new(),
            writing: tokio::sync::Mutex::default(),
        })
    }

    /// Reserves space for the lines of a request that is about to be executed.
    ///
    /// # Errors
    /// If the payer's share is used up: `Reason::RateLimited`, or `unavailable` while the file cannot
    /// be written.
    pub(crate) fn reserve(
        self: &Arc<Self>,
        payer: Payer,
        actions: &[Action],
    ) -> Result<Reservation> {
        let mut wanted = [0; NAMES.len()];
        for action in actions {
            let bytes = LINE_BYTES + action.path.as_ref().map_or(0, |path| path.as_str().len());
            let channels = [
                Channel::of_change(action, payer),
                Channel::of_path(action, payer),
            ];
            for channel in channels.into_iter().flatten() {
                wanted[channel as usize] += bytes;
            }
        }
        let mut reservation = Reservation {
            log: self.clone(),
            payer,
            bytes: [0; NAMES.len()],
        };
        for (index, bytes) in wanted
            .into_iter()
            .enumerate()
            .filter(|(_, bytes)| *bytes > 0)
        {
            let mut queue = self.queues[index].lock();
            if queue.reserve(payer.uid, bytes, self.env.clock.now()) {
                reservation.bytes[index] = bytes;
            } else if queue.is_failing {
                let why = "the node cannot write its audit log, which must record this request";
                return Err(Error::unavailable(why).hint("see `dfs status --workers`"));
            } else {
                return Err(Reason::RateLimited.into());
            }
        }
        Ok(reservation)
    }

    /// Queues an event that has no reservation, or counts it as suppressed or lost.
    pub(crate) fn record(&self, event: &Event) {
        let mut queue = self.queues[Channel::Access as usize].lock();
        if queue.allows(event, self.env.clock.now()) {
            queue.push(event, self.env.clock.wall());
            self.queued.notify_one();
        }
    }

    /// Writes all lines and counts. Called when the node stops.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) async fn close(&self) -> Result<()> {
        // The first write may only repeat one that has not succeeded.
        let first = self.write(Duration::MAX).await;
        first.and(self.write(Duration::MAX).await)
    }

    /// Writes the queued lines, and the counts of the windows that have ended by `now`.
    pub(super) async fn write(&self, now: Duration) -> Result<()> {
        let _writing = self.writing.lock().await;
        let mut result = Ok(());
        for (name, queue) in NAMES.into_iter().zip(&self.queues) {
            let text = queue.lock().start_write(now, self.env.clock.wall());
            let mut written = Ok(());
            if !text.is_empty() {
                written = file::append(&*self.env.disk, &self.dir, name, text).await;
            }
            let mut queue = queue.lock();
            queue.is_failing = written.is_err();
            match written {
                Ok(()) => queue.finish_write(),
                Err(error) => {
                    result = Err(Error::io(
                        "write the audit log",
                        self.dir.join(name),
                        &error,
                    ))
                }
            }
        }
        result
    }

    /// Returns how long the worker may wait if no line is queued meanwhile.
    fn next_write_in(&self) -> Option<Duration> {
        if self.queues.iter().any(|queue| queue.lock().has_lines()) {
            return Some(RETRY_INTERVAL);
        }
        let window_end = self.queues[Channel::Access as usize]
            .lock()
            .next_window_end();
        window_end.map(|end| end.saturating_sub(self.env.clock.now()))
    }
}

/// Space in the queues for the lines of one request.
pub(crate) struct Reservation {
    log: Arc<AuditLog>,
    payer: Payer,
    /// By [`Channel`].
    bytes: [usize; NAMES.len()],
}

impl Reservation {
    /// Queues an event of the request.
    pub(crate) fn record(&self, event: &Event) {
        let log = &self.log;
        let is_denied = event.outcome == Outcome::Denied;
        let of_change = Channel::of_change(&event.action, self.payer).filter(|_| !is_denied);
        if is_denied || event.action.is_act && of_change.is_none() {
            log.record(event);
        }
        for channel in of_change
            .into_iter()
            .chain(Channel::of_path(&event.action, self.payer))
        {
            let line = line(log.env.clock.wall(), event);
            let mut queue = log.queues[channel as usize].lock();
            queue.push_reserved(self.payer.uid, &line);
            if channel == Channel::Access {
                queue.pace(self.payer.uid, line.len(), log.env.clock.now());
            }
            log.queued.notify_one();
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        for (queue, bytes) in self.log.queues.iter().zip(self.bytes) {
            if bytes > 0 {
                queue.lock().release(self.payer.uid, bytes);
            }
        }
    }
}

/// Writes the audit log whenever lines are queued.
#[derive(Default)]
pub(crate) struct AuditWorker {
    is_failing: bool,
}

impl Worker for AuditWorker {
    type Component = AuditLog;
    const NAME: &'static str = "audit";

    async fn wait(&mut self, log: &Arc<AuditLog>) {
        tokio::time::sleep(WRITE_INTERVAL).await;
        let queued = log.queued.notified();
        match log.next_write_in() {
            // Either end of the wait is a reason to write.
            Some(delay) => tokio::time::timeout(delay, queued).await.unwrap_or(()),
            None => queued.await,
        }
    }

    async fn work(&mut self, log: &Arc<AuditLog>, errors: &Errors) {
        let written = log.write(log.env.clock.now()).await;
        if let Err(error) = &written {
            if !self.is_failing {
                tracing::warn!(%error, "audit records wait in memory");
            }
            errors.record(error);
        }
        self.is_failing = written.is_err();
    }
}
