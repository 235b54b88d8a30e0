//! Remembers the requests that were answered with ESTALE.
//!
//! The kernel then looks the path up again and repeats the call, but only once. The file may be
//! replaced again in between. So the second attempt of an open gets the version that the first has
//! found, and any other second attempt what its lookup has found. That was at the path during the call.

use std::collections::HashMap;
use std::time::Duration;

use dfs_client::types::{FileId, Kind, Name};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::newest::Newest;
use super::shared::SharedRetries;
use crate::attr::Stat;
use crate::kernel::Pid;

/// How long what the first attempt has found may be used.
const FOUND_FOR: Duration = Duration::from_secs(1);

/// How long the lookups between two attempts may take, as during a change of leader.
const RETRY_WITHIN: Duration = Duration::from_secs(30);

/// The kernel looks the last name up once more if its cached entry was outdated. Any further lookup belongs
/// to another call.
const LAST_LOOKUPS_MAX: u32 = 2;

/// What the first attempt of an open has found.
pub struct FirstAttempt {
    /// The directory and the name.
    pub place: (FileId, Name),
    pub stat: Stat,
    /// `None`: the open file has moved to that version already.
    pub newest: Option<Box<Newest>>,
}

/// Which attempt an open is.
pub enum Attempt {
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
    /// The lookups that have reached the end of the path.
    last_lookups: u32,
    /// What the latest lookup has found and when, and for an open its version.
    seen: Option<(Stat, Duration)>,
    looked_up: Option<Box<Newest>>,
}

/// What a lookup must do for the thread's second attempt.
pub enum Lookup {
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
            last_lookups: 0,
            seen: None,
            looked_up: None,
        }
    }

    fn seen(&self, now: Duration, id: FileId) -> Option<&Stat> {
        let (stat, at) = self.seen.as_ref()?;
        (stat.id == id && now < *at + FOUND_FOR).then_some(stat)
    }
}

/// The expected retries.
#[derive(Default)]
pub struct Retries {
    /// An unknown thread has none, so each of its attempts counts as the first.
    by_thread: Mutex<HashMap<Option<Pid>, Retry>>,
    pub shared: Mutex<SharedRetries>,
}

/// An expected retry on its way to another process. It lacks the version that was found.
#[derive(Serialize, Deserialize)]
pub struct SavedRetry {
    thread: Option<Pid>,
    at: Duration,
    opened: Option<u64>,
    found: Option<((FileId, Name), Stat)>,
    last_lookups: u32,
    seen: Option<(Stat, Duration)>,
}

impl Retries {
    pub fn save(&self) -> Vec<SavedRetry> {
        let save = |(thread, retry): (&Option<Pid>, &Retry)| {
            let Retry {
                at,
                opened,
                found,
                last_lookups,
                seen,
                looked_up: _,
            } = retry;
            SavedRetry {
                thread: *thread,
                at: *at,
                opened: *opened,
                found: found.as_ref().map(|it| (it.place.clone(), it.stat.clone())),
                last_lookups: *last_lookups,
                seen: seen.clone(),
            }
        };
        self.by_thread.lock().iter().map(save).collect()
    }

    pub fn restore(&self, saved: Vec<SavedRetry>) {
        for saved in saved {
            let found = saved.found.map(|(place, stat)| FirstAttempt {
                place,
                stat,
                newest: None,
            });
            let mut retry = Retry::new(saved.at, saved.opened, found);
            if retry.found.is_some() {
                // The second attempt is then late, and asks again.
                retry.at = retry.at.saturating_sub(FOUND_FOR);
            }
            retry.last_lookups = saved.last_lookups;
            retry.seen = saved.seen;
            self.by_thread.lock().insert(saved.thread, retry);
        }
    }

    /// Records that the thread's open of `inode` gets ESTALE.
    pub fn expect_open(
        &self,
        thread: Option<Pid>,
        at: Duration,
        inode: u64,
        found: Option<FirstAttempt>,
    ) {
        if thread.is_some() {
            (self.by_thread.lock()).insert(thread, Retry::new(at, Some(inode), found));
        }
    }

    /// Records that a request which has `arrived` then gets ESTALE, unless its handler has done so.
    pub fn expect(&self, thread: Option<Pid>, arrived: Duration, now: Duration, opens: bool) {
        if thread.is_none() {
            return self.shared.lock().expect(now);
        }
        let mut retries = self.by_thread.lock();
        if retries.get(&thread).is_none_or(|it| it.at < arrived) {
            retries.insert(thread, Retry::new(now, opens.then_some(0), None));
        }
    }

    pub fn begin_lookup(
        &self,
        thread: Option<Pid>,
        now: Duration,
        place: (FileId, &Name),
    ) -> Lookup {
        if thread.is_none() && self.shared.lock().is_expected(now) {
            return Lookup::Fresh { opens: true };
        }
        let mut retries = self.by_thread.lock();
        let Some(retry) = retries.get_mut(&thread) else {
            return Lookup::Plain;
        };
        retry.seen = None;
        retry.looked_up = None;
        match retry.found.as_ref().filter(|_| now < retry.at + FOUND_FOR) {
            Some(found) if (found.place.0, &found.place.1) == place => {
                retry.seen = Some((found.stat.clone(), retry.at));
                Lookup::Found(found.stat.clone())
            }
            _ if retry.last_lookups >= LAST_LOOKUPS_MAX => Lookup::Plain,
            _ => Lookup::Fresh {
                opens: retry.opened.is_some(),
            },
        }
    }

    /// Records what a [`Lookup::Fresh`] has found; `None`: nothing.
    pub fn end_lookup(
        &self,
        thread: Option<Pid>,
        now: Duration,
        seen: Option<Stat>,
        newest: Option<Newest>,
    ) {
        if thread.is_none() {
            if let Some(stat) = seen {
                self.shared.lock().record(now, stat, newest);
            }
        } else if let Some(retry) = self.by_thread.lock().get_mut(&thread) {
            let may_go_on = |it: &Stat| matches!(it.kind, Kind::Dir | Kind::Symlink);
            retry.last_lookups += u32::from(!seen.as_ref().is_some_and(may_go_on));
            retry.seen = seen.map(|stat| (stat, now));
            retry.looked_up = newest.map(Box::new);
        }
    }

    /// Returns the attributes of a file, if the lookup of the thread's second attempt has just found it.
    pub fn seen(&self, thread: Option<Pid>, now: Duration, id: FileId) -> Option<Stat> {
        if thread.is_none() {
            return self.shared.lock().stat(now, id);
        }
        self.by_thread.lock().get(&thread)?.seen(now, id).cloned()
    }

    /// Records that the thread's call has reached its last request.
    pub fn end(&self, thread: Option<Pid>) {
        self.by_thread.lock().remove(&thread);
    }

    pub fn take(&self, thread: Option<Pid>, now: Duration, inode: u64, id: FileId) -> Attempt {
        let Some(retry) = self.by_thread.lock().remove(&thread) else {
            return Attempt::First;
        };
        if retry.seen(now, id).is_some()
            && let Some(newest) = retry.looked_up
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

    pub fn drop_expired(&self, now: Duration) {
        self.shared.lock().drop_expired(now);
        self.by_thread.lock().retain(|_, retry| {
            if let Some(found) = &mut retry.found {
                found.newest.take_if(|_| now >= retry.at + FOUND_FOR);
            }
            let is_old = |(_, at): &(Stat, Duration)| now >= *at + FOUND_FOR;
            retry
                .looked_up
                .take_if(|_| retry.seen.as_ref().is_none_or(is_old));
            now < retry.at + RETRY_WITHIN
        });
    }
}
