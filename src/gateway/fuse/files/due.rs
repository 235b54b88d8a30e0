//! Pure: when the changes of a file that stays open are committed without a call.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// How long changes wait, so that another machine can follow a log.
const DELAY: Duration = Duration::from_secs(3);

/// The same after `O_TRUNC`, while other machines read content that is gone. A program that saves a
/// small file is done by then, and replaces it in one commit.
const REPLACED_DELAY: Duration = Duration::from_millis(750);

/// The longest wait, as Linux's `dirty_expire_centisecs`, and the pause after a failure.
const DELAY_MAX: Duration = Duration::from_secs(30);

/// A writer of this many bytes is not interrupted: a commit would stall it, and cut a chunk short.
const BULK_BYTES: u64 = 4 << 20;

/// What has happened to a file since its last commit.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct Activity {
    pub written_bytes: u64,
    pub changed_at: Duration,
    pub is_replaced: bool,
    /// When the timer has last left the changes uncommitted.
    pub failed_at: Option<Duration>,
}

impl Activity {
    /// Returns when to commit changes of which the oldest was made at `since`.
    pub(super) fn due(&self, since: Duration) -> Duration {
        if let Some(failed_at) = self.failed_at {
            failed_at + DELAY_MAX
        } else if self.written_bytes >= BULK_BYTES {
            (self.changed_at + DELAY).min(since + DELAY_MAX)
        } else if self.is_replaced {
            since + REPLACED_DELAY
        } else {
            since + DELAY
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_bulk_writer_postpones_its_commit_by_writing() {
        let due = |written_bytes, seconds| {
            let changed_at = Duration::from_secs(seconds);
            let activity = Activity {
                written_bytes,
                changed_at,
                ..Activity::default()
            };
            activity.due(Duration::ZERO).as_secs()
        };
        assert_eq!(
            [due(9, 2), due(BULK_BYTES, 2), due(BULK_BYTES, 29)],
            [3, 5, 30]
        );
    }
}
