//! Remembers the opens that were answered with ESTALE.
//!
//! The kernel then looks the path up again and repeats the open, but only once. The file may be
//! replaced again in between, so the second attempt gets the version that the first has found. If
//! the name was free, it gets the version that the lookup has found.

use std::collections::HashMap;
use std::time::Duration;

use dfs_client::FileHandle;
use dfs_client::types::{FileId, Name};
use parking_lot::Mutex;

use crate::attr::Stat;
use crate::kernel::Pid;

/// How long what the first attempt has found may be used.
const FOUND_FOR: Duration = Duration::from_secs(1);

/// How long the lookups between two attempts may take, as during a change of leader.
const RETRY_WITHIN: Duration = Duration::from_secs(30);

/// A version that was the newest when it was asked for.
pub(super) struct Newest {
    pub handle: FileHandle,
    pub stat: Stat,
    pub asked: Duration,
}

/// What the first attempt of an open has found.
pub(super) struct FirstAttempt {
    /// The directory and the name.
    pub place: (FileId, Name),
    pub stat: Stat,
    /// `None`: the open file has moved to that version already.
    pub newest: Option<Box<Newest>>,
}

/// Which attempt an open is.
pub(super) enum Attempt {
    First,
    /// The second, of the file that the first has found. See [`FirstAttempt::newest`].
    Found(Option<Box<Newest>>),
    /// The second, of a file that has taken the free name; or the first of a later system call.
    LookedUp(Box<Newest>),
    /// The second, of the same inode, whose name is gone. So it came through `/proc/PID/fd`, or by
    /// the file's new name.
    ById,
    /// Possibly the second, but too late to rely on the first.
    Late,
}

struct Retry {
    at: Duration,
    inode: u64,
    found: Option<FirstAttempt>,
    /// The name, if the first attempt has found it free.
    free: Option<(FileId, Name)>,
    looked_up: Option<Box<Newest>>,
}

/// The expected retries, by thread id. An unknown thread has none, so each of its attempts is the first.
#[derive(Default)]
pub(super) struct Retries(Mutex<HashMap<Option<Pid>, Retry>>);

impl Retries {
    pub(super) fn expect(
        &self,
        thread: Option<Pid>,
        at: Duration,
        inode: u64,
        found: Option<FirstAttempt>,
    ) {
        if thread.is_some() {
            self.0.lock().insert(
                thread,
                Retry {
                    at,
                    inode,
                    found,
                    free: None,
                    looked_up: None,
                },
            );
        }
    }

    /// Records that the thread's first attempt has found its name free.
    pub(super) fn note_free(&self, thread: Option<Pid>, place: (FileId, Name)) {
        if let Some(retry) = self.0.lock().get_mut(&thread) {
            retry.free = Some(place);
        }
    }

    /// Returns whether the thread's first attempt has found this name free.
    pub(super) fn was_free(
        &self,
        thread: Option<Pid>,
        now: Duration,
        place: (FileId, &Name),
    ) -> bool {
        let retries = self.0.lock();
        let retry = retries.get(&thread).filter(|it| now < it.at + FOUND_FOR);
        let free = retry.and_then(|retry| retry.free.as_ref());
        free.is_some_and(|(dir, name)| (*dir, name) == place)
    }

    /// Records what the thread's latest lookup has found under the name that was free.
    pub(super) fn note_lookup(&self, thread: Option<Pid>, newest: Option<Newest>) {
        if let Some(retry) = self.0.lock().get_mut(&thread) {
            retry.looked_up = newest.map(Box::new);
        }
    }

    /// Returns what the thread's first attempt has found under this name.
    pub(super) fn peek(
        &self,
        thread: Option<Pid>,
        now: Duration,
        place: (FileId, &Name),
    ) -> Option<Stat> {
        let retries = self.0.lock();
        let retry = retries.get(&thread).filter(|it| now < it.at + FOUND_FOR);
        let found = retry?.found.as_ref()?;
        ((found.place.0, &found.place.1) == place).then(|| found.stat.clone())
    }

    pub(super) fn take(
        &self,
        thread: Option<Pid>,
        now: Duration,
        inode: u64,
        id: FileId,
    ) -> Attempt {
        let Some(retry) = self.0.lock().remove(&thread) else {
            return Attempt::First;
        };
        if let Some(newest) = retry
            .looked_up
            .filter(|it| it.stat.id == id && now < retry.at + FOUND_FOR)
        {
            return Attempt::LookedUp(newest);
        }
        match retry.found.filter(|found| found.stat.id == id) {
            None if retry.inode != inode => Attempt::First,
            _ if now >= retry.at + FOUND_FOR => Attempt::Late,
            Some(found) => Attempt::Found(found.newest),
            None => Attempt::ById,
        }
    }

    pub(super) fn drop_expired(&self, now: Duration) {
        self.0.lock().retain(|_, retry| {
            if let Some(found) = &mut retry.found {
                found.newest.take_if(|_| now >= retry.at + FOUND_FOR);
            }
            now < retry.at + RETRY_WITHIN
        });
    }
}
