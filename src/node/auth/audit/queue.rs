//! Pure: the lines of one audit file that wait to be written, and the limits on them.
//!
//! A line for which space was reserved is never dropped. The others are rate-limited.

use crate::auth::audit::event::{Event, Outcome, line};
use crate::auth::audit::versioning::is_plain_erasure;
use bytes::Bytes;
use dfs_core::types::{Uid, WallTime};
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// A user gets this many lines in a window for each [`Class`] of events.
const LINES_PER_WINDOW: u64 = 100;
const WINDOW: Duration = Duration::from_secs(60);
/// Bytes of lines without a reservation that may wait for a slow disk: about 4,000 lines.
const UNRESERVED_BYTES_MAX: usize = 1 << 20;
/// Bytes that all users together may have reserved or waiting. One request can exceed it.
const RESERVED_BYTES_MAX: usize = 16 << 20;
/// A user may hold this fraction of the free space: 4 MiB if alone. So some is always left for others.
const SHARE_DIVISOR: usize = 3;
/// The rate at which a user may add to a paced file: about 150 lines a second. Rotating all older lines
/// away then takes a quarter of an hour.
const PACED_BYTES_PER_SECOND: u32 = 32 << 10;
/// An idle user may use this much of that rate at once.
const PACED_BURST: Duration = Duration::from_secs(60);

/// The events that share a rate limit.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Other,
    Denial,
    /// Erasures without a bypass. A lifecycle run makes many, which must not hide other events.
    Erasure,
}

impl Class {
    fn of(event: &Event) -> Class {
        if event.outcome == Outcome::Denied {
            Class::Denial
        } else if is_plain_erasure(&event.action) {
            Class::Erasure
        } else {
            Class::Other
        }
    }
}

/// The events of one kind that a user has caused since `started`.
struct Window {
    started: Duration,
    events: u64,
}

#[derive(Default)]
pub(super) struct Queue {
    text: String,
    /// By user and class. Users have certificates, so their number is bounded.
    windows: BTreeMap<(Option<String>, Class), Window>,
    /// Lines without a reservation that found the queue full, and are not reported yet.
    lost: u64,
    /// The bytes of `text` that had no reservation.
    unreserved_bytes: usize,
    /// The other bytes of `text`, by user.
    queued: BTreeMap<Uid, usize>,
    /// The bytes that each user has reserved, queued or in `unwritten`.
    held: BTreeMap<Uid, usize>,
    /// The sum of `held`.
    held_bytes: usize,
    /// When the lines of each user are paid for, if the file is paced.
    paid_at: BTreeMap<Uid, Duration>,
    /// The lines that are being written, or whose write has failed.
    unwritten: Option<Batch>,
    /// The last write has failed.
    pub is_failing: bool,
}

/// Lines that were taken from the queue.
struct Batch {
    text: Bytes,
    bytes_by_user: BTreeMap<Uid, usize>,
}

impl Queue {
    /// Reserves space. Returns false if the user has to wait.
    pub(super) fn reserve(&mut self, user: Uid, bytes: usize, now: Duration) -> bool {
        let share = RESERVED_BYTES_MAX.saturating_sub(self.held_bytes) / SHARE_DIVISOR;
        let is_admitted = self.held.get(&user).copied().unwrap_or(0) < share
            && self
                .paid_at
                .get(&user)
                .is_none_or(|at| *at <= now + PACED_BURST);
        if is_admitted {
            self.hold(user, bytes);
        }
        is_admitted
    }

    fn hold(&mut self, user: Uid, bytes: usize) {
        *self.held.entry(user).or_default() += bytes;
        self.held_bytes += bytes;
    }

    /// Returns space that the user holds.
    pub(super) fn release(&mut self, user: Uid, bytes: usize) {
        let held = self.held.entry(user).or_default();
        *held -= bytes;
        if *held == 0 {
            self.held.remove(&user);
        }
        self.held_bytes -= bytes;
    }

    /// Queues a line of a user who has a reservation. The user holds its space until it is written.
    pub(super) fn push_reserved(&mut self, user: Uid, line: &str) {
        self.text += line;
        *self.queued.entry(user).or_default() += line.len();
        self.hold(user, line.len());
    }

    /// Counts bytes against the rate of a paced file.
    pub(super) fn pace(&mut self, user: Uid, bytes: usize, now: Duration) {
        let paid_at = self.paid_at.entry(user).or_default();
        *paid_at = now.max(*paid_at) + Duration::from_secs(bytes as u64) / PACED_BYTES_PER_SECOND;
    }

    /// Queues a line, or counts it as lost.
    pub(super) fn push(&mut self, event: &Event, time: WallTime) {
        if self.unreserved_bytes < UNRESERVED_BYTES_MAX {
            let line = line(time, event);
            self.unreserved_bytes += line.len();
            self.text += &line;
        } else {
            self.lost += 1;
        }
    }

    /// Counts an event against its user's limit. Returns false if it is to be suppressed.
    pub(super) fn allows(&mut self, event: &Event, now: Duration) -> bool {
        let key = (event.actor.user.clone(), Class::of(event));
        let window = self.windows.entry(key).or_insert(Window {
            started: now,
            events: 0,
        });
        window.events += 1;
        window.events <= LINES_PER_WINDOW
    }

    /// Returns when the first window ends.
    pub(super) fn next_window_end(&self) -> Option<Duration> {
        let ends = self.windows.values().map(|window| window.started + WINDOW);
        ends.min()
    }

    /// Returns the lines to write. They are the same until [`Queue::finish_write`] is called.
    pub(super) fn start_write(&mut self, now: Duration, time: WallTime) -> Bytes {
        let batch = self
            .unwritten
            .take()
            .unwrap_or_else(|| self.take(now, time));
        self.unwritten.insert(batch).text.clone()
    }

    /// Frees the space of the lines that were written.
    pub(super) fn finish_write(&mut self) {
        for (user, bytes) in self
            .unwritten
            .take()
            .into_iter()
            .flat_map(|it| it.bytes_by_user)
        {
            self.release(user, bytes);
        }
    }

    /// Returns whether lines wait for the next write.
    pub(super) fn has_lines(&self) -> bool {
        self.unwritten.is_some() || !self.text.is_empty()
    }

    /// Takes the queued lines. Adds the counts of what was suppressed in the windows that have ended
    /// by `now`, and of what was lost.
    fn take(&mut self, now: Duration, time: WallTime) -> Batch {
        let mut text = std::mem::take(&mut self.text);
        self.windows.retain(|(user, _), window| {
            let has_ended = window.started + WINDOW <= now;
            if has_ended && window.events > LINES_PER_WINDOW {
                let count = window.events - LINES_PER_WINDOW;
                let fields = json!({"action": "suppressed", "user": user, "count": count});
                text += &line(time, &fields);
            }
            !has_ended
        });
        let lost = std::mem::take(&mut self.lost);
        if lost > 0 {
            text += &line(time, &json!({"action": "lost", "count": lost}));
        }
        self.unreserved_bytes = 0;
        self.paid_at.retain(|_, at| *at > now);
        Batch {
            text: text.into(),
            bytes_by_user: std::mem::take(&mut self.queued),
        }
    }
}
