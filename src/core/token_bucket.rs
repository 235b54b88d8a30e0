//! Pure: the token bucket behind every rate limit.
//!
//! It stores only the time at which it is full again, so it needs no refill task. This form is
//! known as the generic cell rate algorithm (ITU-T I.371).

use std::ops::{Add, Sub};
use std::time::Duration;

/// A token bucket that starts full. `T` is the reading of a monotonic clock: a `Duration` since
/// any origin, or an `Instant`.
#[derive(Clone, Debug)]
pub struct TokenBucket<T = Duration> {
    /// Tokens that are added in each `period`; at least 1.
    rate: u64,
    period: Duration,
    /// The capacity, as the time that an empty bucket takes to fill.
    burst: Duration,
    /// When the bucket is full again; `None`: it was never used.
    full_at: Option<T>,
}

impl<T: Copy + Ord + Add<Duration, Output = T> + Sub<Output = Duration>> TokenBucket<T> {
    /// Creates a bucket that gains `rate` tokens in each `period`, and holds that many. A rate of 0
    /// counts as 1.
    pub fn new(rate: u64, period: Duration) -> Self {
        TokenBucket {
            rate: rate.max(1),
            period,
            burst: period,
            full_at: None,
        }
    }

    /// Like [`TokenBucket::new`], with a period of one second.
    pub fn per_second(rate: u64) -> Self {
        Self::new(rate, Duration::from_secs(1))
    }

    /// Sets the capacity to the tokens that the bucket gains in `burst`.
    #[must_use]
    pub fn with_burst(self, burst: Duration) -> Self {
        TokenBucket { burst, ..self }
    }

    /// Removes all tokens, so that the first ones must be waited for too.
    #[must_use]
    pub fn emptied(self, now: T) -> Self {
        let full_at = Some(now + self.burst);
        TokenBucket { full_at, ..self }
    }

    /// Sets the rate for the tokens that are taken from now on; 0 counts as 1.
    pub fn set_rate(&mut self, rate: u64) {
        self.rate = rate.max(1);
    }

    /// Takes one token if the bucket has one. Returns whether it did.
    pub fn try_take(&mut self, now: T) -> bool {
        let has_token = self.until_full(now) + self.time_to_gain(1) <= self.burst;
        if has_token {
            self.take(1, now);
        }
        has_token
    }

    /// Takes tokens, on credit if the bucket has too few. Returns how long the caller must wait
    /// before it uses them. Callers are served in the order of their calls.
    pub fn take(&mut self, tokens: u64, now: T) -> Duration {
        self.full_at = Some(now + self.until_full(now) + self.time_to_gain(tokens));
        self.delay(now)
    }

    /// Returns the time until all tokens that were taken on credit are paid for.
    pub fn delay(&self, now: T) -> Duration {
        self.until_full(now).saturating_sub(self.burst)
    }

    /// Returns the time until the bucket is full; zero if it is.
    pub fn until_full(&self, now: T) -> Duration {
        self.full_at.map_or(Duration::ZERO, |at| at.max(now) - now)
    }

    /// Rounds down, so that a full bucket holds all of its tokens.
    fn time_to_gain(&self, tokens: u64) -> Duration {
        let nanos = self.period.as_nanos().saturating_mul(tokens.into()) / u128::from(self.rate);
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn a_burst_passes_and_idle_time_beyond_it_is_not_saved() {
        let mut bucket = TokenBucket::per_second(7);
        let mut passed = |at| (0..100).filter(|_| bucket.try_take(ms(at))).count();
        assert_eq!(passed(0), 7);
        assert_eq!(passed(142), 0);
        assert_eq!(passed(143), 1);
        assert_eq!(passed(60_000), 7);
    }

    #[test]
    fn tokens_on_credit_are_paid_for_in_order() {
        let mut bucket = TokenBucket::per_second(1_000).with_burst(ms(50));
        assert_eq!(bucket.take(50, ms(0)), ms(0));
        assert_eq!(bucket.take(200, ms(0)), ms(200));
        bucket.set_rate(100);
        assert_eq!(bucket.take(10, ms(150)), ms(150));
        assert!(!bucket.try_take(ms(300)));
        assert!(bucket.try_take(ms(310)));
    }
}
