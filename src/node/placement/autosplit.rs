//! Background task that splits large or busy shards and merges idle ones. Each leader checks the
//! shards that it leads.
//!
//! This module only decides when and where to split or merge. It moves no replicas and no leaders;
//! the balancer does that afterwards.

use crate::caller::ADMIN_UID;
use crate::placement::component::{Placement, SplitThresholds};
use crate::replica::group::Group;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{DfsPath, GroupId, NameRange, Revision};
use dfs_env::worker::{Errors, Worker};
use dfs_shard::read;
use dfs_shard::state::snapshots::home;
use dfs_shard::txn::{merge_range, split};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks. It differs from the balancer's interval, so that a split does not keep
/// coinciding with a leader transfer.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Consecutive checks in which a shard must be busy. A single burst does not cause a split.
const BUSY_CHECKS: u32 = 5;
/// Cooldown after a split by load, or after a search that found no split point.
const COOLDOWN: Duration = Duration::from_secs(60);
/// Cooldown for an unchanged shard whose merge was rejected. It is long because each attempt
/// freezes the shard.
const FAILED_MERGE_COOLDOWN: Duration = Duration::from_secs(24 * 3_600);
/// A shard is merged only if it is this many times smaller than one that is split. A split leaves halves,
/// which must not be merged again.
const MERGE_MARGIN: u64 = 3;

/// The reason to split or merge a shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trigger {
    Busy,
    Large,
    Idle,
}

impl fmt::Display for Trigger {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Trigger::Busy => "busy",
            Trigger::Large => "large",
            Trigger::Idle => "idle",
        })
    }
}

/// What is split off a shard.
enum SplitPoint {
    Dir(DfsPath),
    Range(NameRange),
}

/// Per-shard state that is kept between checks.
#[derive(Default)]
struct ShardState {
    busy_checks: u32,
    /// Time of the first check in the current idle period.
    idle_since: Option<Duration>,
    cooldown_until: Duration,
    /// Since when the shard is too large, without a successful split.
    large_since: Option<Duration>,
    /// Why it cannot be split, once that is worth reporting.
    obstacle: Option<Error>,
    /// The shard's revision at the last rejected merge, and the end of that cooldown.
    failed_merge: Option<(Revision, Duration)>,
}

impl ShardState {
    fn evaluate(
        &mut self,
        thresholds: SplitThresholds,
        rate: u64,
        entries: u64,
        now: Duration,
    ) -> Option<Trigger> {
        self.busy_checks = if thresholds.rate > 0 && rate >= thresholds.rate {
            self.busy_checks + 1
        } else {
            0
        };
        self.idle_since = match rate {
            0 => self.idle_since.or(Some(now)),
            _ => None,
        };
        let is_large = thresholds.entries > 0 && entries >= thresholds.entries;
        if is_large && self.large_since.is_none() {
            // A cooldown for another reason must not let the shard grow further.
            self.cooldown_until = self.cooldown_until.min(now + thresholds.pause);
        }
        self.large_since = is_large.then(|| self.large_since.unwrap_or(now));
        self.obstacle.take_if(|_| !is_large);
        if now < self.cooldown_until {
            return None;
        }
        let idle_for = self.idle_since.map(|since| now.saturating_sub(since));
        let is_far_below_split =
            thresholds.entries == 0 || entries <= thresholds.entries / MERGE_MARGIN;
        if entries <= thresholds.merge_entries
            && is_far_below_split
            && idle_for.is_some_and(|long| long >= thresholds.merge_after)
        {
            return (thresholds.merge_entries > 0).then_some(Trigger::Idle);
        }
        if is_large {
            return Some(Trigger::Large);
        }
        (self.busy_checks >= BUSY_CHECKS).then_some(Trigger::Busy)
    }

    /// Returns whether a merge was recently rejected at this same revision.
    fn is_in_merge_cooldown(&self, revision: Revision, now: Duration) -> bool {
        let tried = self.failed_merge;
        tried.is_some_and(|(then, until)| then == revision && now < until)
    }
}

/// Checks the shards that this node leads.
#[derive(Default)]
pub(crate) struct AutosplitWorker {
    states: BTreeMap<GroupId, ShardState>,
}

impl Worker for AutosplitWorker {
    type Component = Placement;
    const NAME: &'static str = "autosplit";

    async fn wait(&mut self, placement: &Arc<Placement>) {
        placement.env.wait_for_tick(CHECK_INTERVAL).await;
    }

    async fn work(&mut self, placement: &Arc<Placement>, errors: &Errors) {
        let led = placement.replicas.shards().into_iter();
        let led: Vec<Arc<Group>> = led.filter(|shard| shard.raft.is_leader()).collect();
        self.states
            .retain(|id, _| led.binary_search_by_key(id, |shard| shard.id).is_ok());
        for shard in led {
            let state = self.states.entry(shard.id).or_default();
            let began = placement.env.clock.now();
            if let Err(error) = placement.split_or_merge_if_due(&shard, state).await {
                tracing::debug!(shard = %shard.id, %error, "automatic split or merge failed");
                errors.record(&error);
                let now = placement.env.clock.now();
                // Retry a quick, retryable failure at the next check: the leader or the load may
                // have changed. Back off after a slow one, because it may have blocked the shard.
                state.cooldown_until = if error.code.is_retryable() && now < began + CHECK_INTERVAL
                {
                    Duration::ZERO
                } else {
                    now + COOLDOWN
                };
                let is_transient = error.code.is_retryable() || error.code == Code::Unavailable;
                if state
                    .large_since
                    .is_some_and(|since| !is_transient || now > since + COOLDOWN)
                {
                    state.obstacle = Some(error);
                }
            }
        }
        let stuck = self
            .states
            .iter()
            .filter_map(|(id, it)| Some((*id, it.obstacle.as_ref()?)));
        placement.status.set_unsplittable(stuck);
    }
}

impl Placement {
    async fn split_or_merge_if_due(
        &self,
        shard: &Arc<Group>,
        state: &mut ShardState,
    ) -> Result<()> {
        let now = self.env.clock.now();
        // The entries are counted for the next node heartbeat.
        let Some(entries) = self.status.reported_entry_count(shard.id) else {
            return Ok(());
        };
        let thresholds = self.split_thresholds();
        let Some(trigger) = state.evaluate(thresholds, shard.load.rate(now), entries, now) else {
            return Ok(());
        };
        if trigger == Trigger::Idle {
            return self.merge_idle_shard(shard, state).await;
        }
        let Some(root) = shard
            .machine
            .prefix()
            .and_then(|it| DfsPath::of_prefix(&it))
        else {
            return Ok(());
        };
        // The reported count may be from before the last split.
        let entries = read::stats(&shard.machine.view()?)?.entries;
        let has_capacity = self.coordinator.has_capacity_for_shard();
        match trigger {
            Trigger::Large if entries < thresholds.entries => return Ok(()),
            Trigger::Large if !has_capacity => return Err(no_capacity()),
            Trigger::Busy if !has_capacity || self.cluster.view().members().count() < 2 => {
                return Ok(());
            }
            _ => {}
        }
        // The search can be slow, so it bypasses the queue of user reads.
        let searched = shard.clone();
        let top = root.clone();
        let search = move || split_point(&searched, &top, trigger, thresholds.entries);
        let point = self.env.run_blocking(search).await?;
        state.cooldown_until = now + COOLDOWN;
        let (path, split) = match point {
            None if trigger == Trigger::Busy => return Ok(()),
            None => return Err(Error::failed("no directory or name divides its entries")),
            Some(SplitPoint::Dir(path)) => (
                path.to_string(),
                self.coordinator
                    .split_as_leader(shard.id, path, ADMIN_UID)
                    .await,
            ),
            Some(SplitPoint::Range(names)) => (
                names.prefix_in(root.as_str()),
                self.coordinator
                    .split_names(shard, root, names, ADMIN_UID)
                    .await,
            ),
        };
        match split {
            Ok(new) => {
                let rate = shard.load.rate(now);
                tracing::info!(
                    shard = %shard.id, %path, %new, %trigger, entries, rate,
                    "split shard automatically"
                );
            }
            // A concurrent request has already split it.
            Err(error) if error.code == Code::Exists => {}
            Err(error) => return Err(error),
        }
        state.large_since = None;
        state.obstacle = None;
        Ok(())
    }

    async fn merge_idle_shard(&self, shard: &Group, state: &mut ShardState) -> Result<()> {
        let now = self.env.clock.now();
        state.cooldown_until = now + COOLDOWN;
        let revision =
            || -> Result<Revision> { Ok(read::header(&shard.machine.view()?)?.revision) };
        // A home shard cannot be merged, and any other with snapshot rows would keep its replicas.
        if shard.applied_header()?.snapshot_summary().newest > 0
            || home::is_protected(&shard.machine.view()?)?
        {
            return Ok(());
        }
        // Skip a shard with children: the attempt would freeze them and then be rejected.
        let has_children = dfs_shard::txn::merge::has_children(&shard.machine.view()?)?;
        let Some(prefix) = shard.machine.prefix() else {
            return Ok(());
        };
        if shard.id == GroupId::FIRST
            || has_children
            || state.is_in_merge_cooldown(revision()?, now)
        {
            return Ok(());
        }
        let merged = if shard.applied_header()?.names.is_none() {
            (self
                .coordinator
                .merge_shard(DfsPath::parse(&prefix)?, ADMIN_UID))
            .await
        } else if shard.applied_header()?.deletions <= self.split_thresholds().merge_entries
            && merge_range::is_mergeable(&shard.machine.view()?)?
        {
            self.coordinator
                .merge_range(shard.id, false, ADMIN_UID)
                .await
        } else {
            return Ok(());
        };
        if matches!(&merged, Err(error) if error.code == Code::Conflict) {
            state.failed_merge = Some((revision()?, self.env.clock.now() + FAILED_MERGE_COOLDOWN));
        }
        merged.map(drop)
    }
}

/// Returns a part of a shard with much of its load or of its entries. A directory is preferred to a
/// range, because renames and batches within a directory then stay in one shard.
fn split_point(
    shard: &Group,
    root: &DfsPath,
    trigger: Trigger,
    limit: u64,
) -> Result<Option<SplitPoint>> {
    let view = shard.machine.view()?;
    let is_splittable = |path: &DfsPath| split::ensure_splittable(&view, path).is_ok();
    let dir = match trigger {
        Trigger::Busy => shard.load.best_split_dir(root, is_splittable),
        Trigger::Large | Trigger::Idle => read::split_point(&view, limit)?,
    };
    let names = match trigger {
        _ if dir.is_some() => return Ok(dir.map(SplitPoint::Dir)),
        Trigger::Busy => read::range_by_load(&view, &shard.load.recent_names(root))?,
        Trigger::Large | Trigger::Idle => read::range_by_size(&view)?,
    };
    Ok(names.map(SplitPoint::Range))
}

fn no_capacity() -> Error {
    Error::new(
        Code::NoSpace,
        "the nodes have too many replicas for another shard",
    )
    .hint("add nodes")
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLDS: SplitThresholds = SplitThresholds {
        pause: Duration::ZERO,
        entries: 1_000,
        rate: 500,
        merge_entries: 100,
        merge_after: Duration::from_secs(60),
    };

    fn second(number: u64) -> Duration {
        Duration::from_secs(number)
    }

    #[test]
    fn sustained_load_triggers_a_split_but_a_burst_does_not() {
        let mut state = ShardState::default();
        let mut check = |rate| state.evaluate(THRESHOLDS, rate, 200, second(9));
        for rate in [600, 600, 600, 600, 100, 600, 600, 600, 600] {
            assert_eq!(check(rate), None);
        }
        assert_eq!(check(600), Some(Trigger::Busy));
        state.cooldown_until = second(70);
        assert_eq!(state.evaluate(THRESHOLDS, 600, 200, second(69)), None);
        assert_eq!(
            state.evaluate(THRESHOLDS, 600, 200, second(70)),
            Some(Trigger::Busy)
        );
    }

    #[test]
    fn only_small_and_long_idle_shards_are_merged() {
        let mut state = ShardState::default();
        for (rate, entries, at, due) in [
            (0, 100, 0, None),
            (0, 100, 59, None),
            (0, 100, 60, Some(Trigger::Idle)),
            (0, 101, 61, None),
            (1, 100, 62, None),
            (0, 100, 63, None),
            (0, 100, 122, None),
            (0, 100, 123, Some(Trigger::Idle)),
        ] {
            assert_eq!(
                state.evaluate(THRESHOLDS, rate, entries, second(at)),
                due,
                "at {at}"
            );
        }
    }

    #[test]
    fn the_half_of_a_split_is_not_merged_whatever_the_thresholds() {
        let thresholds = SplitThresholds {
            merge_entries: 999,
            ..THRESHOLDS
        };
        let mut state = ShardState::default();
        state.evaluate(thresholds, 0, 500, second(0));
        assert_eq!(state.evaluate(thresholds, 0, 500, second(99)), None);
        let small = state.evaluate(thresholds, 0, 333, second(99));
        assert_eq!(small, Some(Trigger::Idle));
    }

    #[test]
    fn a_rejected_merge_is_retried_after_a_change_or_the_cooldown() {
        let mut state = ShardState::default();
        assert!(!state.is_in_merge_cooldown(Revision(0), second(0)));
        state.failed_merge = Some((Revision(7), second(100)));
        for (revision, at, stays) in [(7, 99, true), (8, 99, false), (7, 100, false)] {
            let found = state.is_in_merge_cooldown(Revision(revision), second(at));
            assert_eq!(found, stays, "revision {revision} at {at}");
        }
    }

    #[test]
    fn a_shard_is_reported_only_while_it_is_too_large() {
        let mut state = ShardState::default();
        assert_eq!(state.evaluate(THRESHOLDS, 0, 999, second(9)), None);
        assert_eq!(
            state.evaluate(THRESHOLDS, 0, 1_000, second(9)),
            Some(Trigger::Large)
        );
        state.obstacle = Some(no_capacity());
        state.cooldown_until = second(70);
        assert_eq!(state.evaluate(THRESHOLDS, 0, 1_100, second(12)), None);
        assert!(state.obstacle.is_some());
        assert_eq!(state.evaluate(THRESHOLDS, 0, 999, second(15)), None);
        assert!(state.obstacle.is_none());
        state.cooldown_until = Duration::ZERO;
        let never = SplitThresholds::default();
        for _ in 0..9 {
            assert_eq!(state.evaluate(never, 1 << 40, 1 << 40, second(9)), None);
        }
    }
}
