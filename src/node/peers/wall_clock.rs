//! Majority time: the wall clock of a node, corrected by the clocks of the other nodes.
//!
//! Each heartbeat carries the sender's host clock. Whenever the clocks of more than half of the
//! members agree, the root leader takes their time, and its responses pass it on. In between, each
//! node counts on by its monotonic clock. So a jump on a minority has no effect, not even before the
//! next heartbeat. The time may go back, so a wrong one ends when a majority is corrected.
//!
//! If all nodes have restarted and no majority agrees, the time saved before breaks the tie.
//!
//! A node and its gateways get this time from `env.clock.wall()`; see [`WallClock::wrap`].

use dfs_core::types::{NodeId, WallTime};
use dfs_env::{Clock, Env};
use dfs_proto::ClockReport;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// A report is ignored if it is older, or if its round trip took longer: five heartbeats.
const REPORT_AGE_MS_MAX: i64 = 5_000;
/// A host clock this close to majority time is used as it is. The difference may be only the delay
/// of a heartbeat and of a response.
const TOLERANCE_MS: u64 = 2 * REPORT_AGE_MS_MAX.unsigned_abs();
/// Clocks that differ by more do not agree. Far above the error of NTP, and below the 15 minutes
/// that an S3 signature allows.
const SKEW_MS_MAX: u64 = 60_000;

/// This node's knowledge of majority time.
pub(crate) struct WallClock {
    host: Arc<dyn Clock>,
    state: Mutex<State>,
}

/// A running clock is kept as its offset: its time minus [`WallClock::uptime_ms`].
#[derive(Default)]
struct State {
    members: BTreeSet<NodeId>,
    /// This node is the only member, so its host clock is the majority.
    is_alone: bool,
    /// `None` until this process has learned majority time.
    majority_offset_ms: Option<i64>,
    /// The uptime at which it was last learned.
    learned_ms: i64,
    /// See [`ClockReport::is_agreed`].
    is_agreed: bool,
    /// The last time that the previous incarnation saved.
    saved: Option<WallTime>,
    /// The host clocks of the members, from their heartbeats and handshakes.
    samples: BTreeMap<NodeId, Sample>,
    /// The last result of [`WallClock::error_ms`] was an error.
    is_wrong: bool,
}

struct Sample {
    offset_ms: i64,
    /// The uptime at its arrival.
    received_ms: i64,
}

impl WallClock {
    /// `env` must have the host's own clock.
    pub(crate) fn new(env: &Env) -> Arc<WallClock> {
        Arc::new(WallClock {
            host: env.clock.clone(),
            state: Mutex::default(),
        })
    }

    /// Returns `env` with its wall clock corrected by majority time.
    pub(crate) fn wrap(self: &Arc<Self>, env: &Env) -> Env {
        let clock = Arc::new(CorrectedClock {
            monotonic: env.clock.clone(),
            wall: self.clone(),
        });
        Env {
            clock,
            ..env.clone()
        }
    }

    /// Sets the nodes whose clocks count.
    pub(crate) fn set_members(&self, me: NodeId, members: BTreeSet<NodeId>) {
        let mut state = self.state.lock();
        state.samples.retain(|node, _| members.contains(node));
        if state.is_alone {
            // Continue from the host clock, which may have been set since the last heartbeat.
            state.majority_offset_ms = Some(self.host.wall().0.saturating_sub(self.uptime_ms()));
        }
        state.is_alone = members.len() == 1 && members.contains(&me);
        state.members = members;
    }

    /// Sets the time that the previous incarnation saved.
    pub(crate) fn restore(&self, saved: Option<WallTime>) {
        self.state.lock().saved = saved;
    }

    /// Returns monotonic time, including the time for which the machine was suspended.
    pub(crate) fn uptime_ms(&self) -> i64 {
        let uptime = self.host.now() + self.host.suspended();
        i64::try_from(uptime.as_millis()).unwrap_or(i64::MAX)
    }

    /// Returns the host's clock and majority time.
    pub(crate) fn read(&self) -> ClockReport {
        let host = self.host.wall();
        let now_ms = self.uptime_ms();
        let state = self.state.lock();
        let majority = if state.is_alone {
            Some(host)
        } else {
            let offset_ms = state.majority_offset_ms;
            offset_ms.map(|offset_ms| WallTime(now_ms.saturating_add(offset_ms)))
        };
        ClockReport {
            host,
            majority,
            is_agreed: state.is_agreed,
        }
    }

    /// Returns whether this node has learned majority time.
    pub(crate) fn is_known(&self) -> bool {
        self.read().majority.is_some()
    }

    /// Returns whether this node must ask for the time before it can check the dates of other nodes. If a wrong
    /// majority has been corrected, the time that it remembers would keep it from them.
    pub(crate) fn is_in_doubt(&self) -> bool {
        let is_old = self.uptime_ms() - self.state.lock().learned_ms > REPORT_AGE_MS_MAX;
        !self.is_known() || is_old && self.error_ms().is_some()
    }

    /// Returns the time by which data may be deleted: the host's clock, if a majority has agreed with it.
    pub(crate) fn confirmed(&self) -> Option<WallTime> {
        let ClockReport {
            host,
            majority,
            is_agreed,
        } = self.read();
        let has_majority = is_agreed || self.state.lock().is_alone;
        let is_close = host.0.abs_diff(majority?.0) <= SKEW_MS_MAX;
        (has_majority && is_close).then_some(host)
    }

    /// Returns the host's clock minus majority time, if the two do not agree. They agree again at
    /// half of the allowed skew, so that the result does not flap.
    pub(crate) fn error_ms(&self) -> Option<i64> {
        let ClockReport { host, majority, .. } = self.read();
        let error_ms = host.0.saturating_sub(majority?.0);
        let mut state = self.state.lock();
        let limit_ms = if state.is_wrong {
            SKEW_MS_MAX / 2
        } else {
            SKEW_MS_MAX
        };
        state.is_wrong = error_ms.unsigned_abs() > limit_ms;
        state.is_wrong.then_some(error_ms)
    }

    /// Takes majority time from the response to a request that was sent at the uptime `sent_ms`.
    pub(crate) fn adopt(&self, report: ClockReport, sent_ms: i64) {
        let now_ms = self.uptime_ms();
        if let Some(majority) = report.majority
            && now_ms - sent_ms <= REPORT_AGE_MS_MAX
        {
            let mut state = self.state.lock();
            state.majority_offset_ms = Some(majority.0.saturating_sub(now_ms));
            state.learned_ms = now_ms;
            state.is_agreed = report.is_agreed;
        }
    }

    /// Records the host clock in a node's heartbeat or handshake response.
    pub(crate) fn record(&self, node: NodeId, report: ClockReport) {
        let received_ms = self.uptime_ms();
        let mut state = self.state.lock();
        if state.members.contains(&node) {
            let offset_ms = report.host.0.saturating_sub(received_ms);
            state.samples.insert(
                node,
                Sample {
                    offset_ms,
                    received_ms,
                },
            );
        }
    }

    /// Sets majority time from the recorded clocks. Called on the root leader.
    pub(crate) fn update(&self) {
        let now_ms = self.uptime_ms();
        let mut state = self.state.lock();
        let members = state.members.len();
        state
            .samples
            .retain(|_, it| now_ms - it.received_ms <= REPORT_AGE_MS_MAX);
        let offsets: Vec<i64> = state.samples.values().map(|it| it.offset_ms).collect();
        if let Some(offset_ms) = majority_offset(offsets.clone(), members) {
            state.majority_offset_ms = Some(offset_ms);
            state.learned_ms = now_ms;
            state.is_agreed = members > 1;
        } else if let Some(saved) = state.saved
            && state.majority_offset_ms.is_none()
            && offsets.len() > members / 2
        {
            // The first clock after the saved time, or else the last one before it.
            let saved_ms = saved.0.saturating_sub(now_ms);
            let distance = |offset_ms: &i64| (*offset_ms < saved_ms, offset_ms.abs_diff(saved_ms));
            state.majority_offset_ms = offsets.into_iter().min_by_key(distance);
        }
    }
}

/// Returns the median of the majority whose clocks are closest to each other, if they agree.
fn majority_offset(mut offsets: Vec<i64>, members: usize) -> Option<i64> {
    let majority = members / 2 + 1;
    let spread = |window: &[i64]| window[0].abs_diff(window[majority - 1]);
    offsets.sort_unstable();
    let closest = offsets.windows(majority).min_by_key(|it| spread(it))?;
    (spread(closest) <= SKEW_MS_MAX).then_some(closest[majority / 2])
}

struct CorrectedClock {
    monotonic: Arc<dyn Clock>,
    wall: Arc<WallClock>,
}

impl Clock for CorrectedClock {
    fn now(&self) -> Duration {
        self.monotonic.now()
    }

    fn suspended(&self) -> Duration {
        self.monotonic.suspended()
    }

    fn wall(&self) -> WallTime {
        let ClockReport { host, majority, .. } = self.wall.read();
        let differs = |majority: &WallTime| majority.0.abs_diff(host.0) > TOLERANCE_MS;
        majority.filter(differs).unwrap_or(host)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    #[test]
    fn only_more_than_half_of_the_members_set_the_time() {
        for (offsets, members, expected) in [
            (vec![HOUR_MS], 1, Some(HOUR_MS)),
            (vec![HOUR_MS], 3, None),
            (vec![0, HOUR_MS], 3, None),
            (vec![0, 0, HOUR_MS, HOUR_MS], 4, None),
            (vec![0, 50_000, 3], 3, Some(3)),
            (vec![i64::MAX, 2, 1, i64::MIN, 3], 5, Some(2)),
        ] {
            assert_eq!(majority_offset(offsets, members), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_clock_that_agrees_with_a_majority_is_confirmed() {
        let (env, _handles) = dfs_env::sim::env(1);
        let clock = WallClock::new(&env);
        assert_eq!(clock.confirmed(), None);
        let host = env.clock.wall();
        for (ahead_ms, is_agreed, expected) in [
            (0, false, None),
            (HOUR_MS, true, None),
            (0, true, Some(host)),
        ] {
            let majority = Some(WallTime(host.0 - ahead_ms));
            let response = ClockReport {
                host,
                majority,
                is_agreed,
            };
            clock.adopt(response, clock.uptime_ms());
            assert_eq!(clock.confirmed(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_old_majority_time_that_the_own_clock_contradicts_is_in_doubt() {
        let (env, handles) = dfs_env::sim::env(1);
        let leader = WallClock::new(&env);
        leader.set_members(NodeId(1), [NodeId(1)].into());
        let clock = WallClock::new(&env);
        assert!(clock.is_in_doubt());
        handles.clock.skew_wall(HOUR_MS);
        clock.adopt(leader.read(), clock.uptime_ms());
        handles.clock.skew_wall(0);
        assert!(!clock.is_in_doubt());
        tokio::time::sleep(Duration::from_secs(6)).await;
        assert!(clock.is_in_doubt());
        handles.clock.skew_wall(HOUR_MS);
        assert!(!clock.is_in_doubt());
    }

    #[tokio::test(start_paused = true)]
    async fn majority_time_survives_a_jump_and_a_late_response() {
        let (env, handles) = dfs_env::sim::env(1);
        let leader = WallClock::new(&env);
        leader.set_members(NodeId(1), [NodeId(1)].into());
        let response = leader.read();
        let began = env.clock.wall();
        let clock = WallClock::new(&env);
        let sent_ms = clock.uptime_ms();
        clock.adopt(response, sent_ms);
        tokio::time::sleep(Duration::from_secs(3_600)).await;
        clock.adopt(response, sent_ms);
        for (skew_ms, is_wrong) in [
            (45_000, false),
            (-HOUR_MS, true),
            (45_000, true),
            (0, false),
        ] {
            handles.clock.skew_wall(skew_ms);
            assert_eq!(clock.wrap(&env).clock.wall().0, began.0 + HOUR_MS);
            assert_eq!(clock.error_ms(), is_wrong.then_some(skew_ms));
            assert_eq!(leader.error_ms(), None);
        }
    }
}
