//! Pure: measures how fast the cluster fills, from the root leader's samples of the usable space.
//!
//! Only a step between two samples of the same layout counts. While nodes or disks come and go, the
//! used space changes although nothing is written.

use dfs_proto::space::{Growth, SpaceSample};
use std::collections::VecDeque;
use std::time::Duration;

/// The time between two samples.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(60);
/// A step counts for this long, so that a nightly job and its cleanup are both in the mean.
const WINDOW: Duration = Duration::from_millis(Growth::DAY_MS);
/// With less, one upload would decide the rate.
const OBSERVED_MIN: Duration = Duration::from_secs(600);
/// The rate is unknown if no step has counted for longer: the cluster may be filling unobserved.
const UNOBSERVED_MAX: Duration = Duration::from_secs(600);
/// A disk was resized if the capacity changes by more than one part in this many. That of some file
/// systems varies a little all the time.
const RESIZED_PARTS: u64 = 100;

/// Times are those of the monotonic clock.
#[derive(Default)]
pub(crate) struct GrowthHistory {
    latest: Option<(Duration, SpaceSample)>,
    /// Oldest first. At most two for each [`SAMPLE_INTERVAL`] of the [`WINDOW`].
    steps: VecDeque<Step>,
    growth: Option<Growth>,
}

/// The change from one sample to the next.
struct Step {
    end: Duration,
    length: Duration,
    grown_bytes: i128,
}

impl GrowthHistory {
    /// Adds a sample, unless it follows the last one too closely: it may arrive more than once.
    pub fn record(&mut self, now: Duration, sample: SpaceSample) {
        if let Some((at, before)) = self.latest {
            let length = now.saturating_sub(at);
            if length < SAMPLE_INTERVAL / 2 {
                return;
            }
            if length <= WINDOW && are_comparable(before, sample) {
                self.steps.push_back(Step {
                    end: now,
                    length,
                    grown_bytes: used_bytes(sample) - used_bytes(before),
                });
            }
        }
        self.latest = Some((now, sample));
        self.steps.retain(|step| step.end + WINDOW > now);
        self.growth = self.mean();
    }

    /// Returns the newest sample, and its time.
    pub fn latest(&self) -> Option<(Duration, SpaceSample)> {
        self.latest
    }

    /// Returns the mean rate as of the newest sample; `None`: too little was observed, or nothing lately.
    pub fn growth(&self, now: Duration) -> Option<Growth> {
        let newest = self.steps.back()?;
        self.growth.filter(|_| now <= newest.end + UNOBSERVED_MAX)
    }

    fn mean(&self) -> Option<Growth> {
        let observed: Duration = self.steps.iter().map(|step| step.length).sum();
        if observed < OBSERVED_MIN {
            return None;
        }
        let observed_ms = u64::try_from(observed.as_millis()).ok()?;
        let grown: i128 = self.steps.iter().map(|step| step.grown_bytes).sum();
        let per_day = grown * i128::from(Growth::DAY_MS) / i128::from(observed_ms);
        Some(Growth {
            bytes_per_day: i64::try_from(per_day).ok()?,
            observed_ms,
        })
    }
}

fn are_comparable(before: SpaceSample, after: SpaceSample) -> bool {
    let resized = before.usable.total.abs_diff(after.usable.total);
    before.layout.is_some()
        && before.layout == after.layout
        && resized <= before.usable.total / RESIZED_PARTS
}

fn used_bytes(sample: SpaceSample) -> i128 {
    i128::from(sample.usable.total) - i128::from(sample.usable.available)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::space::Size;
    use proptest::prelude::*;

    const MINUTES_PER_DAY: i64 = 1_440;

    /// A cluster whose content grows at a known rate, and a node that watches it.
    struct Model {
        history: GrowthHistory,
        now: Duration,
        total: u64,
        used: i64,
        layout: u64,
    }

    impl Model {
        fn new() -> Model {
            let mut model = Model {
                history: GrowthHistory::default(),
                now: Duration::ZERO,
                total: 1 << 50,
                used: 1 << 45,
                layout: 0,
            };
            model.sample(true);
            model
        }

        fn pass(&mut self, minutes: u32, bytes_per_minute: i64) {
            self.now += SAMPLE_INTERVAL * minutes;
            self.used += bytes_per_minute * i64::from(minutes);
        }

        fn sample(&mut self, is_settled: bool) {
            let usable = Size {
                total: self.total,
                available: self.total - self.used as u64,
            };
            let layout = is_settled.then_some(self.layout);
            self.history
                .record(self.now, SpaceSample { usable, layout });
        }

        fn run(&mut self, minutes: u32, bytes_per_minute: i64) -> Option<i64> {
            for _ in 0..minutes {
                self.pass(1, bytes_per_minute);
                self.sample(true);
            }
            self.history.growth(self.now).map(|it| it.bytes_per_day)
        }
    }

    proptest! {
        #[test]
        fn no_change_of_the_cluster_alters_the_rate(
            rate in -1_000_000i64..1_000_000,
            events in prop::collection::vec((0..6u8, 1..30u32, -(1i64 << 36)..(1i64 << 36)), 0..60),
        ) {
            let mut model = Model::new();
            for (kind, minutes, jump) in events {
                match kind {
                    // An outage, or an election: samples are missing.
                    0 => model.pass(minutes, rate),
                    // A node or a disk is added or removed.
                    1 => {
                        model.pass(1, rate);
                        model.layout += 1;
                        model.used += jump;
                    }
                    // A file system is enlarged.
                    2 => {
                        model.pass(1, rate);
                        model.total += model.total / 20;
                        model.used += jump;
                    }
                    // Chunks are copied, and their old copies deleted.
                    3 => {
                        for _ in 0..minutes {
                            model.pass(1, rate + jump / 32);
                            model.sample(false);
                        }
                        model.pass(1, rate - jump);
                    }
                    // The last sample arrives again.
                    4 => {}
                    _ => {
                        model.run(minutes, rate);
                    }
                }
                model.sample(true);
                let found = model.history.growth(model.now).map(|it| it.bytes_per_day);
                prop_assert!(found.is_none_or(|it| it == rate * MINUTES_PER_DAY), "{:?}", found);
            }
            prop_assert_eq!(model.run(10, rate), Some(rate * MINUTES_PER_DAY));
        }
    }

    #[test]
    fn the_rate_is_unknown_while_no_step_counts() {
        let mut model = Model::new();
        assert_eq!(model.run(60, 0), Some(0));
        for minute in 1..=30 {
            model.pass(1, 100);
            model.sample(false);
            assert_eq!(model.history.growth(model.now).is_some(), minute <= 10);
        }
        assert_eq!(model.run(2, 0), Some(0));
        // No sample arrives.
        model.pass(11, 100);
        assert_eq!(model.history.growth(model.now), None);
    }

    #[test]
    fn the_rate_is_unknown_at_first_and_is_then_the_mean_of_a_day() {
        let mut model = Model::new();
        assert_eq!(model.run(9, 100), None);
        assert_eq!(model.run(1, 100), Some(100 * MINUTES_PER_DAY));
        model.run(1_440, 100);
        assert_eq!(model.run(720, -300), Some(-100 * MINUTES_PER_DAY));
        assert_eq!(model.run(1_440, 0), Some(0));
        assert_eq!(model.history.steps.len(), 1_440);
        model.pass(1_441, 5);
        model.sample(true);
        assert_eq!(model.history.growth(model.now), None);
    }
}
