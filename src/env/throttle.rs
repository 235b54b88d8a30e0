//! Slows the background scans down, to leave capacity for user requests.
//!
//! A scan pauses after each step, in proportion to the time that the step took. So it yields more
//! on a node that is slow or busy.

use crate::clock::Clock;
use std::sync::Arc;
use std::time::Duration;

/// The longest pause. A step that takes longer has mostly waited for another node.
const PAUSE_MAX: Duration = Duration::from_secs(10);

/// Paces a scan. On a node, it follows the setting `scan_pause`.
pub struct ScanThrottle {
    clock: Arc<dyn Clock>,
    percent: Box<dyn Fn() -> u64 + Send + Sync>,
}

impl ScanThrottle {
    /// `percent` returns the pause in percent of a step's time. It is called for each pause, so
    /// that a new value applies to a running scan.
    pub fn new(clock: Arc<dyn Clock>, percent: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        let percent = Box::new(percent);
        Self { clock, percent }
    }

    /// Returns the monotonic time.
    pub fn now(&self) -> Duration {
        self.clock.now()
    }

    /// Returns the pause after a step that started at `began` and ends now.
    pub fn pause_since(&self, began: Duration) -> Duration {
        let percent = u32::try_from((self.percent)()).unwrap_or(u32::MAX);
        let took = self.now().saturating_sub(began);
        PAUSE_MAX.min(took.saturating_mul(percent) / 100)
    }

    /// Sleeps for [`Self::pause_since`].
    pub async fn pause(&self, began: Duration) {
        tokio::time::sleep(self.pause_since(began)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_pause_is_a_bounded_share_of_the_step() {
        let (env, _handles) = crate::sim::env(1);
        let began = env.clock.now();
        tokio::time::advance(Duration::from_secs(2)).await;
        for (percent, seconds) in [(0, 0), (50, 1), (100, 2), (u64::MAX, PAUSE_MAX.as_secs())] {
            let throttle = ScanThrottle::new(env.clock.clone(), move || percent);
            assert_eq!(throttle.pause_since(began), Duration::from_secs(seconds));
        }
    }
}
