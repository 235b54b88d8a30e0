//! Measures a shard's load, and which directories cause it, on the node that serves the shard. The
//! metadata request handlers record into it; node heartbeats and automatic splitting read it.

use dfs_core::types::{DfsPath, Name};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// One in this many operations is sampled.
const SAMPLE_ONE_IN: u64 = 16;
/// Maximum number of directories tracked. Beyond it, all counts are halved and rare directories are
/// dropped, so frequently used ones stay (lossy counting, Manku and Motwani, VLDB 2002).
const DIRS_MAX: usize = 1_024;
/// All counts are halved when their sum exceeds this.
const SAMPLES_MAX: u64 = 8_192;
/// Time constant of the moving average: the rate follows about two thirds of a change in this time.
const RATE_TIME_CONSTANT: Duration = Duration::from_secs(10);
/// Minimum interval between updates of the rate.
const RATE_INTERVAL: Duration = Duration::from_millis(500);
/// Minimum share of a shard's load that justifies splitting off a directory.
const SHARE_MIN: f64 = 0.1;

/// Number of recent entries from which a name range is chosen.
const RECENT_MAX: usize = 256;

/// The load of one shard.
#[derive(Default)]
pub struct ShardLoad {
    served: AtomicU64,
    stats: Mutex<LoadStats>,
}

#[derive(Default)]
struct LoadStats {
    /// The operation count and the monotonic time at the last update of the rate.
    last: Option<(u64, Duration)>,
    rate: f64,
    /// Number of sampled operations in each directory.
    dirs: BTreeMap<DfsPath, u64>,
    samples: u64,
    /// The entries of the last sampled operations, oldest first.
    recent: VecDeque<DfsPath>,
}

impl ShardLoad {
    /// Records a batch of operations. `dir` returns the directory of the operation with a given
    /// index.
    pub fn record(&self, operations: u64, dir: impl FnOnce(u64) -> Option<DfsPath>) {
        let before = self.served.fetch_add(operations, Ordering::Relaxed);
        let samples = (before + operations) / SAMPLE_ONE_IN - before / SAMPLE_ONE_IN;
        if samples > 0
            && let Some(dir) = dir(before % operations)
        {
            self.stats.lock().sample(dir, samples);
        }
    }

    /// Like [`Self::record`], for operations on single entries.
    pub fn record_entries<'p>(
        &self,
        operations: usize,
        path: impl FnOnce(usize) -> Option<&'p DfsPath>,
    ) {
        self.record(operations as u64, |at| {
            let path = path(at as usize)?;
            let recent = &mut self.stats.lock().recent;
            if recent.len() == RECENT_MAX {
                recent.pop_front();
            }
            recent.push_back(path.clone());
            path.parent()
        });
    }

    /// Returns the names in `root` through which the last sampled operations have passed, oldest first.
    pub fn recent_names(&self, root: &DfsPath) -> Vec<Name> {
        let stats = self.stats.lock();
        let below = stats.recent.iter().filter(|path| path.is_at_or_below(root));
        below
            .filter_map(|path| path.names().nth(root.depth()))
            .collect()
    }

    /// Returns the recent rate in operations per second.
    pub fn rate(&self, now: Duration) -> u64 {
        let served = self.served.load(Ordering::Relaxed);
        let mut stats = self.stats.lock();
        match stats.last {
            None => stats.last = Some((served, now)),
            Some((before, at)) if now.saturating_sub(at) >= RATE_INTERVAL => {
                let passed = now.saturating_sub(at).as_secs_f64();
                let recent_rate = served.saturating_sub(before) as f64 / passed;
                let weight = 1.0 - (-passed / RATE_TIME_CONSTANT.as_secs_f64()).exp();
                stats.rate += (recent_rate - stats.rate) * weight;
                stats.last = Some((served, now));
            }
            Some(_) => {}
        }
        if stats.rate < 1.0 {
            stats.recent = VecDeque::new();
        }
        stats.rate.round() as u64
    }

    /// Returns the directory below `root` that splits the load most evenly: the one whose subtree's
    /// share is closest to half. `is_eligible` selects the directories that can become shards. A
    /// directory that carries the whole load still qualifies, because splitting it off relieves the
    /// rest of the shard.
    pub fn best_split_dir(
        &self,
        root: &DfsPath,
        is_eligible: impl Fn(&DfsPath) -> bool,
    ) -> Option<DfsPath> {
        let stats = self.stats.lock();
        let mut shares: BTreeMap<DfsPath, u64> = BTreeMap::new();
        let mut all = 0;
        for (dir, count) in stats
            .dirs
            .iter()
            .filter(|(dir, _)| dir.is_at_or_below(root))
        {
            all += count;
            let mut at = dir.clone();
            while at != *root {
                *shares.entry(at.clone()).or_default() += count;
                match at.parent() {
                    Some(above) => at = above,
                    None => break,
                }
            }
        }
        let share = |count: u64| count as f64 / all.max(1) as f64;
        let imbalance = |count: u64| (share(count) - 0.5).abs();
        shares
            .into_iter()
            .filter(|(dir, count)| share(*count) >= SHARE_MIN && is_eligible(dir))
            // Break ties by depth: the deepest directory takes the least idle data with it.
            .min_by(|(a, x), (b, y)| {
                let even = imbalance(*x).total_cmp(&imbalance(*y));
                even.then_with(|| b.depth().cmp(&a.depth()))
            })
            .map(|(dir, _)| dir)
    }
}

impl LoadStats {
    fn sample(&mut self, dir: DfsPath, samples: u64) {
        *self.dirs.entry(dir).or_default() += samples;
        self.samples += samples;
        while self.samples > SAMPLES_MAX || self.dirs.len() > DIRS_MAX {
            self.dirs.retain(|_, count| {
                *count /= 2;
                *count > 0
            });
            self.samples = self.dirs.values().sum();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn dir(text: &str) -> DfsPath {
        DfsPath::parse(text).unwrap()
    }

    /// Returns the load of a shard that served the given thousands of operations in each directory.
    fn shard_load(load: &[(&str, u64)]) -> ShardLoad {
        let tracker = ShardLoad::default();
        for _ in 0..1_000 {
            for (path, thousands) in load {
                tracker.record(*thousands, |_| Some(dir(path)));
            }
        }
        tracker
    }

    fn best_split_dir(load: &[(&str, u64)], root: &str) -> Option<String> {
        let found = shard_load(load).best_split_dir(&dir(root), |_| true);
        found.map(|dir| dir.to_string())
    }

    #[test]
    fn the_rate_tracks_the_served_operations() {
        let tracker = ShardLoad::default();
        assert_eq!(tracker.rate(SECOND), 0);
        for second in 2..=60 {
            tracker.record(700, |_| None);
            tracker.rate(second * SECOND);
        }
        assert!((690..=700).contains(&tracker.rate(60 * SECOND)));
        // An immediate second query does not lower the rate.
        assert!(tracker.rate(60 * SECOND) > 600);
        assert!(tracker.rate(200 * SECOND) < 10);
    }

    #[test]
    fn a_split_takes_about_half_of_the_load() {
        let spread = [("/a/1", 20), ("/a/2", 20), ("/b", 30), ("/c", 30)];
        assert_eq!(best_split_dir(&spread, "/").as_deref(), Some("/a"));
        let one = [("/x/hot", 99), ("/y", 1)];
        assert_eq!(best_split_dir(&one, "/").as_deref(), Some("/x/hot"));
        // A directory without subdirectories cannot be split.
        assert_eq!(best_split_dir(&one, "/x/hot"), None);
        let flat = shard_load(&one).best_split_dir(&dir("/"), |dir| dir.depth() < 2);
        assert_eq!(flat, Some(dir("/x")));
    }

    #[test]
    fn many_cold_directories_do_not_hide_a_hot_one() {
        let tracker = ShardLoad::default();
        for number in 0..100_000 {
            let cold = format!("/cold/{number}");
            tracker.record(16, |_| Some(dir(&cold)));
            tracker.record(16, |_| Some(dir("/warm/hot")));
        }
        assert!(tracker.stats.lock().dirs.len() <= DIRS_MAX);
        let found = tracker.best_split_dir(&dir("/"), |_| true);
        assert!(found.is_some_and(|found| found.is_at_or_below(&dir("/warm"))));
    }
}
