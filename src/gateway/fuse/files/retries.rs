//! Remembers the requests that were answered with ESTALE.
//!
//! The kernel then looks the path up again and repeats the call, but only once. The file may be
//! replaced again in between. So the second attempt of an open gets the version that the first has
//! found, and any other second attempt what its lookup has found. That was at the path during the call.

use std::collections::HashMap;
use std::time::Duration;

use dfs_client::FileHandle;
use dfs_client::types::{FileId, Kind, Name};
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
    /// The second, of the file that its lookup has found; or the first of a later system call.
    LookedUp(Box<Newest>),
    /// The second, of the same inode, whose name is gone. So it came through `/proc/PID/fd`, or by
    /// the file's new name.
    ById,
    /// Possibly the second, but too late to rely on the first.
    Late,
}

struct Retry {
    at: Duration,
    /// The node id, if the call is an open; 0 for a create.
    opened: Option<u64>,
    found: Option<FirstAttempt>,
    /// Whether a lookup has reached the end of the path. A later one belongs to another call.
    is_resolved: bool,
    /// What that lookup has found, and for an open its version.
    seen: Option<Stat>,
    looked_up: Option<Box<Newest>>,
}

/// What a lookup must do for the thread's second attempt.
pub(super) enum Lookup {
    /// There is none.
    Plain,
    /// Return what the first attempt has found.
    Found(Stat),
    /// Ask the cluster, and for an open get the content too.
    Fresh { opens: bool },
}

impl Retry {
    fn new(at: Duration, opened: Option<u64>, found: Option<FirstAttempt>) -> Retry {
        Retry {
            at,
            opened,
            found,
            is_resolved: false,
            seen: None,
            looked_up: None,
        }
    }
}

/// The expected retries, by thread id. An unknown thread has none, so each of its attempts is the first.
#[derive(Default)]
pub(super) struct Retries(Mutex<HashMap<Option<Pid>, Retry>>);

impl Retries {
    /// Records that the thread's open of `inode` gets ESTALE.
    pub(super) fn expect_open(
        &self,
        thread: Option<Pid>,
        at: Duration,
        inode: u64,
        found: Option<FirstAttempt>,
    ) {
        if thread.is_some() {
            (self.0.lock()).insert(thread, Retry::new(at, Some(inode), found));
        }
    }

    /// Records that a request which has `arrived` then gets ESTALE, unless its handler has done so.
    pub(super) fn expect(
        &self,
        thread: Option<Pid>,
        arrived: Duration,
        now: Duration,
        opens: bool,
    ) {
        let mut retries = self.0.lock();
        if thread.is_some() && retries.get(&thread).is_none_or(|it| it.at < arrived) {
            retries.insert(thread, Retry::new(now, opens.then_some(0), None));
        }
    }

    pub(super) fn begin_lookup(
        &self,
        thread: Option<Pid>,
        now: Duration,
        place: (FileId, &Name),
    ) -> Lookup {
        let mut retries = self.0.lock();
        let Some(retry) = retries
            .get_mut(&thread)
            .filter(|it| now < it.at + FOUND_FOR)
        else {
            return Lookup::Plain;
        };
        retry.seen = None;
        retry.looked_up = None;
        match &retry.found {
            Some(found) if (found.place.0, &found.place.1) == place => {
                retry.seen = Some(found.stat.clone());
                Lookup::Found(found.stat.clone())
            }
            _ if retry.is_resolved => Lookup::Plain,
            _ => Lookup::Fresh {
                opens: retry.opened.is_some(),
            },
        }
    }

    /// Records what a [`Lookup::Fresh`] has found; `None`: nothing.
    pub(super) fn end_lookup(
        &self,
        thread: Option<Pid>,
        seen: Option<Stat>,
        newest: Option<Newest>,
    ) {
        if let Some(retry) = self.0.lock().get_mut(&thread) {
            let may_go_on = |it: &Stat| matches!(it.kind, Kind::Dir | Kind::Symlink);
            retry.is_resolved = !seen.as_ref().is_some_and(may_go_on);
            retry.seen = seen;
            retry.looked_up = newest.map(Box::new);
        }
    }

    /// Returns the attributes of a file, if the lookup of the thread's second attempt has found it.
    pub(super) fn seen(&self, thread: Option<Pid>, now: Duration, id: FileId) -> Option<Stat> {
        let retries = self.0.lock();
        let retry = retries.get(&thread).filter(|it| now < it.at + FOUND_FOR)?;
        retry.seen.clone().filter(|it| it.id == id)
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
            None if retry.opened != Some(inode) => Attempt::First,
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
