//! Pure: the lines of one audit file that wait to be written, and the rate limit on them.

use crate::auth::audit::event::{Event, Outcome, line};
use crate::auth::audit::versioning::is_plain_erasure;
use dfs_core::types::WallTime;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

/// A user gets this many lines in a window for each [`Class`] of events.
const LINES_PER_WINDOW: u64 = 100;
const WINDOW: Duration = Duration::from_secs(60);
/// Bytes that may wait for a slow disk: about 4,000 lines.
const QUEUED_BYTES_MAX: usize = 1 << 20;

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
    /// Lines that found the queue full or could not be written, and are not reported yet.
    lost: u64,
}

/// Lines that were taken from the queue.
pub(super) struct Batch {
    pub text: String,
    /// The number to pass to [`Queue::add_lost`] if the text cannot be written.
    pub lines: u64,
}

impl Queue {
    pub(super) fn push(&mut self, event: &Event, time: WallTime) {
        if self.text.len() < QUEUED_BYTES_MAX {
            self.text += &line(time, event);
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

    pub(super) fn add_lost(&mut self, lines: u64) {
        self.lost += lines;
    }

    pub(super) fn has_lost(&self) -> bool {
        self.lost > 0
    }

    /// Takes the queued lines. Adds the counts of what was suppressed in the windows that have ended
    /// by `now`, and of what was lost.
    pub(super) fn take(&mut self, now: Duration, time: WallTime) -> Batch {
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
        let lines = text.lines().count() as u64 + lost;
        if lost > 0 {
            text += &line(time, &json!({"action": "lost", "count": lost}));
        }
        Batch { text, lines }
    }
}
