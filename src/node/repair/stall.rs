//! Pure: decides when garbage collection counts as stalled.

use dfs_core::error::{Code, Error};
use std::time::Duration;

/// Cycles must fail for this long. That outlasts an upgrade, or the repair of a node.
const STALLED_AFTER: Duration = Duration::from_secs(3_600);

/// The GC cycles that have failed in a row.
#[derive(Default)]
pub(super) struct GcFailures {
    since: Option<Duration>,
    /// The latest error, once they have failed for long enough.
    pub stall: Option<Error>,
}

impl GcFailures {
    /// Records the end of a cycle. One that has advanced before a transient error is resumed, and so
    /// has made progress. After any other error it skips a page.
    pub(super) fn record(&mut self, error: Option<&Error>, has_advanced: bool, now: Duration) {
        let is_transient = |it: &Error| it.code.is_retryable() || it.code == Code::Unavailable;
        match error.filter(|it| !has_advanced || !is_transient(it)) {
            Some(error) => {
                let since = *self.since.get_or_insert(now);
                self.stall = (now >= since + STALLED_AFTER).then(|| error.clone());
            }
            None => *self = GcFailures::default(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_hour_without_progress_is_a_stall() {
        let slow = Error::unavailable("slow");
        let corrupt = Error::corrupt("corrupt");
        let mut failures = GcFailures::default();
        for (hour, (error, has_advanced, is_stalled)) in (0..).zip([
            (Some(&slow), false, false),
            (Some(&slow), false, true),
            (Some(&slow), true, false),
            (Some(&corrupt), true, false),
            (Some(&corrupt), true, true),
            (None, false, false),
        ]) {
            failures.record(error, has_advanced, STALLED_AFTER * hour);
            assert_eq!(failures.stall.is_some(), is_stalled, "hour {hour}");
        }
    }
}
