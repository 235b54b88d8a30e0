//! Background task that splits large or busy shards and merges idle ones. Each leader checks the
//! shards that it leads.
//!
//! This module only decides when and where to split or merge. It moves no replicas and no leaders;
//! the balancer does that afterwards.

use crate::caller::ADMIN_UID;
use crate::placement::component::{Placement, SplitThresholds};
use crate::replica::group::Group;
use crate::worker::{Errors, Worker};
use dfs_core::error::{Code, Result};
use dfs_core::types::{DfsPath, GroupId, Revision};
use dfs_shard::read;
use dfs_shard::state::snapshots::home;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Interval between checks. It differs from the balancer's interval, so that a split does not keep
/// coinciding with a leader transfer.
const CHECK_INTERVAL: Duration = Duration::from_secs(3);
/// Consecutive checks in which a shard must be busy. A single burst does not cause a split.
const BUSY_CHECKS: u32 = 5;
/// Cooldown after a split, or after a search that found no split point.
const COOLDOWN: Duration = Duration::from_secs(60);
/// Cooldown for an unchanged shard whose merge was rejected. It is long because each attempt
/// freezes the shard.
const FAILED_MERGE_COOLDOWN: Duration = Duration::from_secs(24 * 3_600);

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

/// Per-shard state that is kept between checks.
#[derive(Default)]
struct ShardState {
    busy_checks: u32,
    /// Time of the first check in the current idle period.
    idle_since: Option<Duration>,
    cooldown_until: Duration,
    /// Entry count when no split point was found. The shard must grow by a tenth before the next
    /// search.
    unsplittable_entries: u64,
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
        if now < self.cooldown_until {
            return None;
        }
        let idle_for = self.idle_since.map(|since| now.saturating_sub(since));
        if entries <= thresholds.merge_entries
            && idle_for.is_some_and(|long| long >= thresholds.merge_after)
        {
            return (thresholds.merge_entries > 0).then_some(Trigger::Idle);
        }
        let has_grown = entries
            >= self
                .unsplittable_entries
                .saturating_add(self.unsplittable_entries / 10);
        if self.busy_checks >= BUSY_CHECKS {
            return Some(Trigger::Busy);
        }
        (thresholds.entries > 0 && entries >= thresholds.entries && has_grown)
            .then_some(Trigger::Large)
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
            }
        }
    }
}

impl Placement {
    async fn split_or_merge_if_due(
        &self,
        shard: &Arc<Group>,
        state: &mut ShardState,
    ) -> Result<()> {
        let now = self.env.clock.now();
        let machine = shard.machine.clone();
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
        let view = self.cluster.view();
        let nodes = view.members().count();
        let helps = trigger == Trigger::Large || nodes > 1;
        if !self.coordinator.has_capacity_for_shard() || !helps {
            return Ok(());
        }
        let path = match trigger {
            Trigger::Busy => self.load_split_point(shard),
            Trigger::Large | Trigger::Idle => {
                // The search can be slow, so it bypasses the queue of user reads.
                let limit = thresholds.entries;
                let find_split_point = move || read::split_point(&machine.view()?, limit);
                self.env.run_blocking(find_split_point).await?
            }
        };
        state.cooldown_until = now + COOLDOWN;
        let Some(path) = path else {
            state.unsplittable_entries = entries;
            return Ok(());
        };
        let rate = shard.load.rate(now);
        let id = shard.id;
        match self
            .coordinator
            .split_as_leader(shard.id, path.clone(), ADMIN_UID)
            .await
        {
            Ok(new) => {
                tracing::info!(
                    shard = %id, %path, %new, %trigger, entries, rate,
                    "split shard automatically"
                );
                Ok(())
            }
            // A concurrent request has already split it.
            Err(error) if error.code == Code::Exists => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn merge_idle_shard(&self, shard: &Group, state: &mut ShardState) -> Result<()> {
        let now = self.env.clock.now();
        state.cooldown_until = now + COOLDOWN;
        let revision =
            || -> Result<Revision> { Ok(read::header(&shard.machine.view()?)?.revision) };
        // A home shard cannot be merged, and any other with snapshot rows would keep its replicas.
        if shard.applied_header()?.snapshot_summary().newest > 0
            || home::is_home(&shard.machine.view()?)?
        {
            return Ok(());
        }
        let has_children = dfs_shard::txn::merge::has_children(&shard.machine.view()?)?;
        let path = match shard.machine.prefix() {
            // Skip a shard with children: the attempt would freeze them and then be rejected.
            Some(prefix) if shard.id != GroupId::FIRST && !has_children => DfsPath::parse(&prefix)?,
            _ => return Ok(()),
        };
        if state.is_in_merge_cooldown(revision()?, now) {
            return Ok(());
        }
        let merged = self.coordinator.merge_shard(path, ADMIN_UID).await;
        if matches!(&merged, Err(error) if error.code == Code::Conflict) {
            state.failed_merge = Some((revision()?, self.env.clock.now() + FAILED_MERGE_COOLDOWN));
        }
        merged.map(drop)
    }

    /// Returns a splittable directory that receives a large part of the shard's load.
    fn load_split_point(&self, shard: &Group) -> Option<DfsPath> {
        let root = match shard.machine.prefix()? {
            root if root.is_empty() => DfsPath::root(),
            prefix => DfsPath::parse(&prefix).ok()?,
        };
        let view = shard.machine.view().ok()?;
        let is_splittable =
            |path: &DfsPath| dfs_shard::txn::split::ensure_splittable(&view, path).is_ok();
        shard.load.best_split_dir(&root, is_splittable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const THRESHOLDS: SplitThresholds = SplitThresholds {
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
    fn an_unsplittable_shard_is_searched_again_only_after_growing() {
        let mut state = ShardState::default();
        assert_eq!(state.evaluate(THRESHOLDS, 0, 999, second(9)), None);
        assert_eq!(
            state.evaluate(THRESHOLDS, 0, 1_000, second(9)),
            Some(Trigger::Large)
        );
        state.unsplittable_entries = 1_000;
        assert_eq!(state.evaluate(THRESHOLDS, 0, 1_099, second(9)), None);
        assert_eq!(
            state.evaluate(THRESHOLDS, 0, 1_100, second(9)),
            Some(Trigger::Large)
        );
        let never = SplitThresholds::default();
        for _ in 0..9 {
            assert_eq!(state.evaluate(never, 1 << 40, 1 << 40, second(9)), None);
        }
    }
}
