//! Cluster time, against which tickets and chunk proofs expire.
//!
//! One node issues a proof and another checks it, so they need a common clock, and wall clocks may
//! disagree. The root group's time is common, but it stands still without a leader, and a new leader
//! resumes it from the latest log entry. Each node therefore counts on by its monotonic clock, and
//! handshakes, heartbeats and their responses raise the receiver's count to the sender's.
//!
//! Cluster time thus follows the fastest clock, which can only make a ticket expire early; the
//! client then renews it. It goes back only if all nodes are down at once, to the time that was
//! last saved with the cluster view.

use dfs_core::types::ShardTime;
use dfs_env::Env;
use parking_lot::Mutex;
use std::time::Duration;

/// This node's count of cluster time.
pub(crate) struct ClusterClock {
    env: Env,
    /// A cluster time, and the monotonic time at which it was current.
    origin: Mutex<(ShardTime, Duration)>,
}

impl ClusterClock {
    pub(crate) fn new(env: &Env) -> ClusterClock {
        ClusterClock {
            env: env.clone(),
            origin: Mutex::new((ShardTime(0), env.clock.now())),
        }
    }

    pub(crate) fn now(&self) -> ShardTime {
        let origin = *self.origin.lock();
        count(origin, self.env.clock.now())
    }

    /// Moves the clock forward to `time`, unless it is there already.
    pub(crate) fn advance_to(&self, time: ShardTime) {
        let mut origin = self.origin.lock();
        let now = self.env.clock.now();
        if time > count(*origin, now) {
            *origin = (time, now);
        }
    }
}

fn count((time, at): (ShardTime, Duration), now: Duration) -> ShardTime {
    let elapsed_ms = now.saturating_sub(at).as_millis();
    time.plus_ms(u64::try_from(elapsed_ms).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_clock_runs_on_its_own_and_never_goes_back() {
        let (env, _) = dfs_env::sim::env(1);
        let clock = ClusterClock::new(&env);
        clock.advance_to(ShardTime(1_000));
        tokio::time::sleep(Duration::from_secs(60)).await;
        clock.advance_to(ShardTime(2_000));
        assert_eq!(clock.now(), ShardTime(61_000));
        clock.advance_to(ShardTime(90_000));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(clock.now(), ShardTime(91_000));
    }
}
