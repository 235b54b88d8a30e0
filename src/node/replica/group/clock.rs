//! A group's logical time, as counted by its leader: the newest time in the state when the
//! leadership began, plus the monotonic time elapsed since.
//!
//! Each leadership restarts the count. A former leader kept counting while the group was idle, but
//! its successor did not. If the former leader resumed its old count when re-elected, records that
//! the successor had just written would appear as old as the idle period, and would be purged.

use dfs_core::types::ShardTime;
use dfs_env::Env;
use parking_lot::Mutex;
use std::time::Duration;

/// One period in which this replica leads its group.
///
/// Work prepared during a leadership is proposed during that same leadership or not at all. An
/// intervening leader may have aborted the work, and the record of the abort may be gone.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    /// The Raft term, which has a single leader.
    pub term: u64,
}

/// Counts a group's time while the local replica is the leader.
pub struct GroupClock {
    env: Env,
    last: Mutex<Option<Origin>>,
}

/// The newest time in the state when a leadership began, and the monotonic time of that moment.
#[derive(Clone, Copy)]
struct Origin {
    leadership: Leadership,
    time: ShardTime,
    at: Duration,
}

impl GroupClock {
    pub fn new(env: &Env) -> GroupClock {
        GroupClock {
            env: env.clone(),
            last: Mutex::new(None),
        }
    }

    /// Starts counting from `time`, the newest time in the state, for the rest of this leadership.
    /// The clock never goes back within a leadership.
    pub fn begin(&self, leadership: Leadership, time: ShardTime) {
        let time = self.now(leadership).map_or(time, |now| now.max(time));
        let at = self.env.clock.now();
        *self.last.lock() = Some(Origin {
            leadership,
            time,
            at,
        });
    }

    /// Returns for how long the clock has run in this leadership.
    pub fn age(&self, leadership: Leadership) -> Duration {
        let last = self.last.lock().filter(|it| it.leadership == leadership);
        last.map_or(Duration::ZERO, |it| {
            self.env.clock.now().saturating_sub(it.at)
        })
    }

    /// Returns the current time, or `None` if the clock has not been started for this leadership.
    pub fn now(&self, leadership: Leadership) -> Option<ShardTime> {
        let last = *self.last.lock();
        let Origin { time, at, .. } = last.filter(|last| last.leadership == leadership)?;
        let elapsed_ms = self.env.clock.now().saturating_sub(at).as_millis();
        Some(time.plus_ms(u64::try_from(elapsed_ms).unwrap_or(u64::MAX)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test(start_paused = true)]
    async fn a_new_leadership_discards_the_previous_count() {
        let (env, _) = dfs_env::sim::env(1);
        let clock = GroupClock::new(&env);
        let [first, second] = [1, 4].map(|term| Leadership { term });
        assert_eq!(clock.now(first), None);
        clock.begin(first, ShardTime(1_000));
        tokio::time::sleep(Duration::from_secs(60)).await;
        assert_eq!(clock.now(first), Some(ShardTime(61_000)));
        assert_eq!(
            clock.now(second),
            None,
            "another replica may have led in between"
        );
        clock.begin(second, ShardTime(3_000));
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(clock.now(second), Some(ShardTime(4_000)));
        assert_eq!(clock.now(first), None);
    }
}
