//! What the log's handle, its readers and its writer share, and how the log stops after an error.

use crate::wal::metrics::WalMetrics;
use crate::wal::segment::Preallocator;
use crate::wal::state::{State, Work};
use crate::wal::types::WalOptions;
use dfs_env::Env;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use tokio::sync::{Notify, watch};

/// What the log's handle and its tasks share.
pub(super) struct Shared {
    pub env: Env,
    pub dir: PathBuf,
    pub options: WalOptions,
    pub salt: u64,
    pub state: Mutex<State>,
    /// Wakes the writer.
    pub wake: Notify,
    /// Notified when items have left the queue.
    pub queue_drained: Notify,
    /// Counts the writer's rounds.
    pub rounds: watch::Sender<u64>,
    /// True once the writer has exited.
    pub finished: watch::Sender<bool>,
    pub preallocator: Arc<Preallocator>,
    /// True while the writer waits for disk space.
    pub full: AtomicBool,
    pub metrics: WalMetrics,
}

impl Shared {
    /// Stops the process; in tests, stops only the log.
    pub fn fail(&self, error: &std::io::Error) {
        (self.options.on_fatal)("the write-ahead log", error);
        self.abort(error);
    }

    /// Stops all writing and fails every queued request.
    pub fn abort(&self, error: &std::io::Error) {
        let queue = {
            let mut state = self.state.lock();
            state.failed = true;
            state.queue_bytes = 0;
            std::mem::take(&mut state.queue)
        };
        for item in queue {
            if let Work::Entries {
                done: Some(done), ..
            } = item.work
            {
                done(Err(std::io::Error::new(error.kind(), error.to_string())));
            }
        }
        self.queue_drained.notify_waiters();
    }
}
