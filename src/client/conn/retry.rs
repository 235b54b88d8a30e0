//! Retry timing for all client requests: exponential backoff with jitter, within one deadline.

use dfs_core::error::{Error, Reason, Result};
use dfs_env::Rng;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout of one read attempt, after which another node is tried.
pub(crate) const READ_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The first pause: about two round trips within a rack, or half a Raft heartbeat.
const PAUSE_MIN: Duration = Duration::from_millis(20);
/// The longest pause. A new leader is elected within a second.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// The longest pause while a new leader is expected.
const QUICK_PAUSE_MAX: Duration = Duration::from_millis(100);
/// Number of short pauses per operation. They cover at least the two seconds that an election may
/// take.
const QUICK_PAUSES: u32 = 40;
/// Delay after which a warning about the wait is logged, if enabled.
const WARN_AFTER: Duration = Duration::from_secs(2);
/// Maximum consecutive retries without a pause, so that two nodes that redirect to each other cause
/// no busy loop.
const IMMEDIATE_RETRIES_MAX: u32 = 2;

/// How soon to retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backoff {
    /// Without a pause: a better node is known.
    Immediate,
    /// After a short pause: another node is expected to take over soon.
    Quick,
    /// With exponential backoff.
    Normal,
}

/// The deadline and backoff state of one operation.
#[derive(Debug)]
pub struct Retry {
    deadline: Instant,
    /// When to log the warning; `None`: disabled, or already logged.
    warn_at: Option<Instant>,
    pause: Duration,
    /// Minimum time that must remain after a pause for another attempt to start.
    attempt_time_min: Duration,
    /// Number of failed attempts.
    pub(crate) failures: u32,
    /// Number of consecutive retries without a pause.
    immediate_retries: u32,
    /// When the current attempt started.
    attempt_started: Instant,
}

impl Retry {
    /// Starts an operation that may take this long.
    pub fn within(timeout: Duration) -> Self {
        Retry {
            deadline: deadline_in(timeout),
            warn_at: None,
            pause: PAUSE_MIN,
            attempt_time_min: Duration::ZERO,
            failures: 0,
            immediate_retries: 0,
            attempt_started: Instant::now(),
        }
    }

    /// Enables a single warning if the operation takes long.
    pub(crate) fn with_warning(mut self) -> Self {
        self.warn_at = Some(Instant::now() + WARN_AFTER);
        self
    }

    /// Returns the timeout for the next attempt: the remaining time, capped at `cap`.
    pub(crate) fn attempt_timeout(&self, cap: Duration) -> Duration {
        self.deadline
            .saturating_duration_since(Instant::now())
            .min(cap)
    }

    /// Restarts the deadline and the backoff after progress.
    pub(crate) fn reset(&mut self, timeout: Duration) {
        self.deadline = deadline_in(timeout);
        self.pause = PAUSE_MIN;
    }

    /// Extends the deadline by time that should not count against it.
    pub(crate) fn extend_deadline(&mut self, time: Duration) {
        self.deadline += time;
    }

    /// Records how long a node took to reject a change that was certainly not executed. No further
    /// attempt starts with less than 1.5 times that long left, because an attempt cut off by the
    /// deadline would make the outcome unknown.
    pub(crate) fn record_rejection_time(&mut self, took: Duration) {
        self.attempt_time_min = self.attempt_time_min.max(took + took / 2);
    }

    /// Allows attempts until the deadline. Called once the outcome is unknown, when only another
    /// attempt can resolve it.
    pub(crate) fn use_full_deadline(&mut self) {
        self.attempt_time_min = Duration::ZERO;
    }

    /// Waits before the next attempt. Returns `cause` as the error if no time is left for one, or
    /// if it is a lost quorum, for which the nodes have already waited.
    ///
    /// An attempt that hit the user's rate limit does not count against the deadline, and neither
    /// does the pause after it: a limited client is slow, but does not fail.
    pub async fn pause(&mut self, rng: &dyn Rng, cause: Error, backoff: Backoff) -> Result<()> {
        if cause.is(Reason::RateLimited) {
            tracing::debug!("{}; waiting", cause.message);
            tokio::time::sleep(jittered(self.pause, rng.u64())).await;
            self.pause = (self.pause * 2).min(PAUSE_MAX);
            let waited = self.attempt_started.elapsed();
            self.deadline += waited;
            self.warn_at = self.warn_at.map(|at| at + waited);
        } else {
            self.pause_after_failure(rng, cause, backoff).await?;
        }
        self.attempt_started = Instant::now();
        Ok(())
    }

    async fn pause_after_failure(
        &mut self,
        rng: &dyn Rng,
        cause: Error,
        backoff: Backoff,
    ) -> Result<()> {
        if cause.group_without_quorum().is_some() {
            return Err(cause);
        }
        self.failures = self.failures.saturating_add(1);
        let now = Instant::now();
        if self.warn_at.is_some_and(|at| at <= now) {
            self.warn_at = None;
            let left = self
                .attempt_timeout(Duration::MAX)
                .saturating_sub(self.attempt_time_min)
                .as_secs();
            if left > 0 {
                tracing::warn!("{}; retrying for up to {left} s", cause.message);
            }
        }
        if backoff == Backoff::Immediate
            && self.immediate_retries < IMMEDIATE_RETRIES_MAX
            && Instant::now() < self.deadline
        {
            self.immediate_retries += 1;
            return Ok(());
        }
        self.immediate_retries = 0;
        let cap = if backoff != Backoff::Normal && self.failures <= QUICK_PAUSES {
            QUICK_PAUSE_MAX
        } else {
            PAUSE_MAX
        };
        let pause = jittered(self.pause.min(cap), rng.u64());
        self.pause = (self.pause * 2).min(cap);
        if Instant::now() + pause + self.attempt_time_min >= self.deadline {
            return Err(cause);
        }
        tokio::time::sleep(pause).await;
        Ok(())
    }
}

/// Returns a duration between half of `pause` and all of it, so that clients that failed together
/// do not retry together.
fn jittered(pause: Duration, random: u64) -> Duration {
    let half = pause / 2;
    let span = u64::try_from(half.as_nanos())
        .unwrap_or(u64::MAX)
        .saturating_add(1);
    half + Duration::from_nanos(random % span)
}

/// Returns the deadline for `timeout`, capped so that it cannot overflow the clock.
fn deadline_in(timeout: Duration) -> Instant {
    const YEAR: Duration = Duration::from_secs(365 * 24 * 3_600);
    Instant::now() + timeout.min(YEAR)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_env::sim::SeededRng;

    #[test]
    fn jitter_stays_between_half_and_the_full_pause() {
        for random in [0, 1, 12_345, u64::MAX] {
            let pause = jittered(PAUSE_MAX, random);
            assert!(pause >= PAUSE_MAX / 2 && pause <= PAUSE_MAX, "{pause:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_stay_short_while_a_new_leader_is_expected() {
        let rng = SeededRng::new(1);
        let mut retry = Retry::within(Duration::from_secs(60));
        for count in 0..QUICK_PAUSES {
            let before = Instant::now();
            let cause = Error::unavailable("no leader");
            let backoff = match count % 5 {
                0..3 => Backoff::Immediate,
                _ => Backoff::Quick,
            };
            retry.pause(&rng, cause, backoff).await.unwrap();
            let pause = before.elapsed();
            assert!(pause <= QUICK_PAUSE_MAX, "{pause:?}");
            assert_eq!(
                pause.is_zero(),
                count % 5 < IMMEDIATE_RETRIES_MAX,
                "{count}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rate_limit_does_not_use_up_the_deadline() {
        let rng = SeededRng::new(1);
        let timeout = Duration::from_secs(2);
        let mut retry = Retry::within(timeout);
        for _ in 0..100 {
            tokio::time::sleep(timeout / 4).await;
            let paused = retry.pause(&rng, Reason::RateLimited.into(), Backoff::Normal);
            paused.await.unwrap();
        }
        assert_eq!(retry.attempt_timeout(Duration::MAX), timeout);
    }

    #[tokio::test(start_paused = true)]
    async fn long_wait_logs_one_warning() {
        let rng = SeededRng::new(1);
        let mut retry = Retry::within(Duration::from_secs(60)).with_warning();
        let due = |retry: &Retry| retry.warn_at.is_some();
        let started = Instant::now();
        while started.elapsed() < WARN_AFTER {
            assert!(due(&retry), "after {:?}", started.elapsed());
            let cause = Error::unavailable("no leader");
            retry.pause(&rng, cause, Backoff::Normal).await.unwrap();
        }
        let cause = Error::unavailable("no leader");
        retry.pause(&rng, cause, Backoff::Normal).await.unwrap();
        assert!(!due(&retry));
    }

    #[tokio::test(start_paused = true)]
    async fn time_is_reserved_for_a_rejection_only_while_the_outcome_is_known() {
        let rng = SeededRng::new(1);
        let mut retry = Retry::within(Duration::from_secs(3));
        let cause = || Error::unavailable("no quorum");
        retry.record_rejection_time(Duration::from_secs(2));
        retry
            .pause(&rng, cause(), Backoff::Normal)
            .await
            .unwrap_err();
        retry.use_full_deadline();
        retry.pause(&rng, cause(), Backoff::Normal).await.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn gives_up_at_the_deadline_with_the_cause() {
        let rng = SeededRng::new(1);
        let started = Instant::now();
        let mut retry = Retry::within(Duration::from_secs(3));
        let error = loop {
            if let Err(error) = retry
                .pause(&rng, Error::unavailable("no quorum"), Backoff::Normal)
                .await
            {
                break error;
            }
        };
        assert_eq!(error.message, "no quorum");
        assert!(started.elapsed() <= Duration::from_secs(3));
        assert!(retry.failures > 4 && retry.failures < 200);
    }
}
