//! Remembers the opens that were answered with ESTALE.
//!
//! The kernel then looks the path up again and repeats the open, but only once. The file may be
//! replaced again in between, so the second attempt gets the version that the first has found.

use std::collections::HashMap;
use std::time::Duration;

use dfs_client::FileHandle;
use dfs_client::types::{FileId, Name};
use parking_lot::Mutex;

use crate::attr::Stat;

/// How long the kernel may take to repeat an open. A later one counts as a first attempt.
const RETRY_WITHIN: Duration = Duration::from_secs(1);

/// What the first attempt of an open has found at its path.
pub(super) struct Found {
    pub parent: FileId,
    pub name: Name,
    pub stat: Stat,
    pub handle: FileHandle,
    /// When the request was started.
    pub asked: Duration,
}

/// Which attempt an open is.
pub(super) enum Attempt {
    First,
    /// The second, of the file that the first has found.
    Found(Box<Found>),
    /// The second, of the same node, whose name is gone. So it came through `/proc/PID/fd`, or by the
    /// file's new name.
    SameNode,
}

struct Retry {
    at: Duration,
    node: u64,
    found: Option<Box<Found>>,
}

/// The expected retries, by thread id.
#[derive(Default)]
pub(super) struct Retries(Mutex<HashMap<u32, Retry>>);

impl Retries {
    pub(super) fn expect(&self, thread: u32, now: Duration, node: u64, found: Option<Found>) {
        // The kernel gives 0 for all threads outside the mount's pid namespace.
        if thread != 0 {
            let (at, found) = (now, found.map(Box::new));
            self.0.lock().insert(thread, Retry { at, node, found });
        }
    }

    /// Returns what the thread's first attempt has found under this name.
    pub(super) fn peek(&self, thread: u32, now: Duration, place: (FileId, &Name)) -> Option<Stat> {
        let retries = self.0.lock();
        let retry = retries.get(&thread).filter(|it| now < it.at + RETRY_WITHIN);
        let found = retry?.found.as_ref()?;
        ((found.parent, &found.name) == place).then(|| found.stat.clone())
    }

    pub(super) fn take(&self, thread: u32, now: Duration, node: u64, id: FileId) -> Attempt {
        let retry = self.0.lock().remove(&thread);
        match retry.filter(|it| now < it.at + RETRY_WITHIN) {
            Some(Retry {
                found: Some(found), ..
            }) if found.stat.id == id => Attempt::Found(found),
            Some(retry) if retry.node == node => Attempt::SameNode,
            _ => Attempt::First,
        }
    }

    pub(super) fn drop_expired(&self, now: Duration) {
        self.0.lock().retain(|_, it| now < it.at + RETRY_WITHIN);
    }
}
