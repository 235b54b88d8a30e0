//! The audit log of a node, and the worker that writes it.
//!
//! The acts of administrators have a file and a queue of their own, which no other user can add to.
//! A flood of denials can therefore neither delay them nor rotate them away.

use crate::auth::audit::event::{Event, Outcome};
use crate::auth::audit::file;
use crate::auth::audit::queue::Queue;
use dfs_core::error::{Error, Result};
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
/// How soon the loss of lines is reported again after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// One file, and the lines that wait for it.
struct Channel {
    name: &'static str,
    queue: Mutex<Queue>,
}

pub(crate) struct AuditLog {
    env: Env,
    dir: PathBuf,
    /// The acts of administrators. Not rate-limited.
    admin: Channel,
    /// Everything else.
    access: Channel,
    queued: Notify,
    /// Held while the files are written.
    writing: tokio::sync::Mutex<()>,
}

impl AuditLog {
    /// Creates the log of the data directory `data`. Its files are created with their first lines.
    pub(crate) fn new(env: Env, data: &Path) -> Arc<AuditLog> {
        let channel = |name| Channel {
            name,
            queue: Mutex::default(),
        };
        Arc::new(AuditLog {
            env,
            dir: data.join(DIR),
            admin: channel("admin.log"),
            access: channel("access.log"),
            queued: Notify::new(),
            writing: tokio::sync::Mutex::default(),
        })
    }

    /// Queues an event, or counts it as suppressed or lost. Never waits for the disk.
    pub(crate) fn record(&self, event: &Event) {
        let clock = &self.env.clock;
        // A removed administrator still has the certificate, and causes only denials.
        if event.actor.admin && event.outcome != Outcome::Denied {
            self.admin.queue.lock().push(event, clock.wall());
        } else {
            let mut queue = self.access.queue.lock();
            if !queue.allows(event, clock.now()) {
                return;
            }
            queue.push(event, clock.wall());
        }
        self.queued.notify_one();
    }

    /// Writes all lines and counts. Called when the node stops.
    ///
    /// # Errors
    /// I/O errors.
    pub(crate) async fn close(&self) -> Result<()> {
        self.write(Duration::MAX).await
    }

    /// Writes the queued lines, and the counts of the windows that have ended by `now`.
    async fn write(&self, now: Duration) -> Result<()> {
        let _writing = self.writing.lock().await;
        let mut result = Ok(());
        for Channel { name, queue } in [&self.admin, &self.access] {
            let batch = queue.lock().take(now, self.env.clock.wall());
            if batch.text.is_empty() {
                continue;
            }
            if let Err(error) = file::append(&*self.env.disk, &self.dir, name, batch.text).await {
                queue.lock().add_lost(batch.lines);
                let path = self.dir.join(name);
                result = Err(Error::io("write the audit log", path, &error));
            }
        }
        result
    }

    /// Returns how long it takes until there is a count to write.
    fn next_count_in(&self) -> Option<Duration> {
        let has_lost = self.admin.queue.lock().has_lost() || self.access.queue.lock().has_lost();
        let window_end = self.access.queue.lock().next_window_end();
        let window_end = window_end.map(|end| end.saturating_sub(self.env.clock.now()));
        let retry = has_lost.then_some(RETRY_INTERVAL);
        window_end.into_iter().chain(retry).min()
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
        match log.next_count_in() {
            // Either end of the wait is a reason to write.
            Some(delay) => tokio::time::timeout(delay, queued).await.unwrap_or(()),
            None => queued.await,
        }
    }

    async fn work(&mut self, log: &Arc<AuditLog>, errors: &Errors) {
        let written = log.write(log.env.clock.now()).await;
        if let Err(error) = &written {
            if !self.is_failing {
                tracing::warn!(%error, "audit records are lost");
            }
            errors.record(error);
        }
        self.is_failing = written.is_err();
    }
}
