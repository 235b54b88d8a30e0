//! Pure: distributes group locations as deltas. The root leader numbers the changes
//! ([`LocationLog`]). Each node caches what it has received ([`LocationCache`]) and sends its
//! cursor with its next heartbeat, so idle groups cause no traffic, however many there are.

use dfs_core::types::GroupId;
use dfs_proto::{GroupLocation, LocationCursor, LocationDelta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Minimum interval between the root leader's refreshes of the locations: there may be thousands of
/// nodes and as many groups.
const REFRESH_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// The pause after a refresh is this multiple of its duration, up to `REFRESH_INTERVAL_MAX`.
const REFRESH_PAUSE_FACTOR: u32 = 4;
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Approximate maximum size of one delta; the next delta continues from there.
const BYTES_MAX: usize = 2 << 20;
/// Approximate size of a location, excluding its prefix.
const LOCATION_BYTES: usize = 64;
/// After this many destroyed groups, a new round resends all locations, so that their tombstones
/// can be dropped.
const DESTROYED_MAX: usize = 100_000;

/// Returns until when the result of a refresh is served, given its start and end times.
pub fn fresh_until(began: Duration, ended: Duration) -> Duration {
    let took = ended.saturating_sub(began);
    ended + (took * REFRESH_PAUSE_FACTOR).clamp(REFRESH_INTERVAL_MIN, REFRESH_INTERVAL_MAX)
}

/// A node's cache of group locations.
#[derive(Clone, Default)]
pub struct LocationCache {
    all: BTreeMap<GroupId, Arc<GroupLocation>>,
    cursor: LocationCursor,
    /// Cached groups that the current round has not mentioned yet.
    unconfirmed: BTreeSet<GroupId>,
}

impl LocationCache {
    pub fn get(&self, group: GroupId) -> Option<&GroupLocation> {
        self.all.get(&group).map(Arc::as_ref)
    }

    pub fn get_shared(&self, group: GroupId) -> Option<Arc<GroupLocation>> {
        self.all.get(&group).cloned()
    }

    pub fn iter(&self) -> impl Iterator<Item = &GroupLocation> + Clone {
        self.all.values().map(Arc::as_ref)
    }

    pub fn len(&self) -> usize {
        self.all.len()
    }

    /// Returns the position up to which changes have been received.
    pub fn cursor(&self) -> LocationCursor {
        self.cursor
    }

    /// Applies the delta that was returned for a cursor. Ignores it if the cache has advanced
    /// since.
    pub fn apply_delta(&mut self, requested: LocationCursor, delta: LocationDelta) {
        if requested != self.cursor {
            return;
        }
        if (delta.cursor.term, delta.cursor.round) != (requested.term, requested.round) {
            self.unconfirmed = self.all.keys().copied().collect();
        }
        for location in delta.changed {
            self.unconfirmed.remove(&location.group);
            self.all.insert(location.group, Arc::new(location));
        }
        for group in delta.destroyed {
            self.unconfirmed.remove(&group);
            self.all.remove(&group);
        }
        if delta.is_complete {
            for group in std::mem::take(&mut self.unconfirmed) {
                self.all.remove(&group);
            }
        }
        self.cursor = delta.cursor;
    }
}

/// The root leader's log of location changes, compacted to the latest change of each group.
#[derive(Default)]
pub struct LocationLog {
    /// The leader's term.
    term: u64,
    round: u64,
    /// Number of the newest change.
    newest: u64,
    /// The latest change of each group; `None`: the group was destroyed.
    locations: BTreeMap<GroupId, (u64, Option<GroupLocation>)>,
    order: BTreeMap<u64, GroupId>,
    destroyed: usize,
}

impl LocationLog {
    /// Compares the current locations of all groups with the log, and appends the differences.
    pub fn update(&mut self, term: u64, locations: Vec<GroupLocation>) {
        let round = if self.term == term { self.round + 1 } else { 0 };
        if self.term != term || self.destroyed > DESTROYED_MAX {
            *self = LocationLog {
                term,
                round,
                ..LocationLog::default()
            };
        }
        let existing: BTreeSet<GroupId> = locations.iter().map(|location| location.group).collect();
        for location in locations {
            let known = self.locations.get(&location.group);
            if known.is_none_or(|(_, known)| known.as_ref() != Some(&location)) {
                self.append(location.group, Some(location));
            }
        }
        let known = self
            .locations
            .iter()
            .filter(|(_, (_, known))| known.is_some());
        let known = known.map(|(group, _)| *group);
        let ended: Vec<GroupId> = known.filter(|group| !existing.contains(group)).collect();
        for group in ended {
            self.append(group, None);
        }
    }

    fn append(&mut self, group: GroupId, location: Option<GroupLocation>) {
        self.newest += 1;
        self.destroyed += usize::from(location.is_none());
        if let Some((number, was)) = self.locations.insert(group, (self.newest, location)) {
            self.order.remove(&number);
            self.destroyed -= usize::from(was.is_none());
        }
        self.order.insert(self.newest, group);
    }

    /// Returns the changes after a cursor, up to `BYTES_MAX`.
    pub fn since(&self, cursor: LocationCursor) -> LocationDelta {
        let same = (cursor.term, cursor.round) == (self.term, self.round);
        let from = if same { cursor.upto } else { 0 };
        let mut delta = LocationDelta {
            cursor: LocationCursor {
                term: self.term,
                round: self.round,
                upto: from,
            },
            ..LocationDelta::default()
        };
        let mut bytes = 0;
        for (number, group) in self.order.range(from + 1..) {
            if bytes >= BYTES_MAX {
                return delta;
            }
            match &self.locations[group].1 {
                Some(location) => {
                    bytes += LOCATION_BYTES + location.prefix.len();
                    delta.changed.push(location.clone());
                }
                None => {
                    bytes += size_of::<GroupId>();
                    delta.destroyed.push(*group);
                }
            }
            delta.cursor.upto = *number;
        }
        delta.is_complete = true;
        delta
    }
}

/// Returns whether the locations of all groups are known. A new root group leader does not have
/// them at first.
pub(crate) fn all_locations_known<'p>(
    mut locations: impl Iterator<Item = &'p GroupLocation> + Clone,
) -> bool {
    let is_known = |group| locations.clone().any(|location| location.group == group);
    let is_reported = |location: &GroupLocation| !location.voters.is_empty();
    GroupId::BUILTIN.into_iter().all(is_known) && locations.all(is_reported)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_core::types::LogIndex;
    use proptest::prelude::*;

    fn group_location(group: u64, applied: u64, name: usize) -> GroupLocation {
        GroupLocation {
            group: GroupId(group),
            prefix: "x".repeat(name),
            leader: None,
            term: 1,
            voters: Vec::new(),
            stable_voter_ids: Vec::new(),
            learners: Vec::new(),
            broken: Vec::new(),
            applied: LogIndex(applied),
            entries: 0,
            bytes: 0,
            deletions: 0,
            rate: 0,
        }
    }

    #[test]
    fn a_slow_refresh_is_cached_for_longer() {
        let ms = Duration::from_millis;
        assert_eq!(fresh_until(ms(1_000), ms(1_001)), ms(1_051));
        assert_eq!(fresh_until(ms(1_000), ms(1_060)), ms(1_300));
        assert_eq!(fresh_until(ms(1_000), ms(9_000)), ms(10_000));
    }

    fn sync(node: &mut LocationCache, leader: &LocationLog) -> LocationDelta {
        let requested = node.cursor();
        let delta = leader.since(requested);
        node.apply_delta(requested, delta.clone());
        delta
    }

    fn is_same(node: &LocationCache, all: &BTreeMap<u64, u64>) -> bool {
        let known = node
            .iter()
            .map(|location| (location.group.0, location.applied.0));
        known.eq(all.iter().map(|(group, applied)| (*group, *applied)))
    }

    #[test]
    fn a_delta_contains_only_changes() {
        let mut leader = LocationLog::default();
        let mut node = LocationCache::default();
        leader.update(
            1,
            vec![
                group_location(1, 1, 1),
                group_location(2, 1, 1),
                group_location(3, 1, 1),
            ],
        );
        assert_eq!(sync(&mut node, &leader).changed.len(), 3);
        leader.update(1, vec![group_location(1, 1, 1), group_location(2, 2, 1)]);
        let delta = sync(&mut node, &leader);
        assert_eq!(delta.changed, [group_location(2, 2, 1)]);
        assert_eq!(delta.destroyed, [GroupId(3)]);
        let delta = sync(&mut node, &leader);
        assert_eq!((delta.changed.len(), delta.destroyed.len()), (0, 0));
        assert_eq!(node.len(), 2);
        assert!(node.get(GroupId(3)).is_none());
    }

    #[test]
    fn a_large_delta_is_split_across_responses() {
        let mut leader = LocationLog::default();
        let mut node = LocationCache::default();
        let all: BTreeMap<u64, u64> = (1..=2_500).map(|group| (group, 7)).collect();
        leader.update(
            1,
            all.keys()
                .map(|group| group_location(*group, 7, 4_000))
                .collect(),
        );
        let mut responses = 1;
        while !sync(&mut node, &leader).is_complete {
            responses += 1;
        }
        assert!(is_same(&node, &all));
        assert_eq!(responses, 5);
    }

    #[test]
    fn a_stale_delta_is_ignored() {
        let mut leader = LocationLog::default();
        let mut node = LocationCache::default();
        leader.update(1, vec![group_location(1, 1, 1)]);
        let late = leader.since(node.cursor());
        leader.update(1, vec![group_location(1, 2, 1)]);
        sync(&mut node, &leader);
        node.apply_delta(LocationCursor::default(), late);
        assert!(is_same(&node, &[(1, 2)].into()));
    }

    #[test]
    fn too_many_destroyed_groups_start_a_new_round() {
        let mut leader = LocationLog::default();
        let mut node = LocationCache::default();
        leader.update(
            1,
            (0..=DESTROYED_MAX as u64)
                .map(|group| group_location(group, 1, 0))
                .collect(),
        );
        sync(&mut node, &leader);
        assert!(node.len() > 1);
        leader.update(1, Vec::new());
        leader.update(1, vec![group_location(7, 2, 0)]);
        assert_eq!(leader.locations.len(), 1);
        assert!(sync(&mut node, &leader).is_complete);
        assert!(is_same(&node, &[(7, 2)].into()));
    }

    proptest! {
        /// Leaders change, the node misses responses, and groups are created, changed and
        /// destroyed.
        #[test]
        fn the_cache_converges_to_the_leaders_locations(
            steps in prop::collection::vec((0..8u64, 0..4u64, 0..3u64, any::<bool>()), 1..60),
        ) {
            let mut term = 1;
            let mut leader = LocationLog::default();
            let mut node = LocationCache::default();
            let mut all = BTreeMap::new();
            for (group, applied, what, received) in steps {
                match (what, applied) {
                    (0, _) => drop(all.remove(&group)),
                    // A new leader, which at first knows only some of the groups.
                    (1, 0) => {
                        term += 1;
                        leader.update(term, all.iter().take(2).map(|(g, a)| group_location(*g, *a, 1)).collect());
                        sync(&mut node, &leader);
                    }
                    _ => drop(all.insert(group, applied)),
                }
                leader.update(term, all.iter().map(|(group, at)| group_location(*group, *at, 1)).collect());
                if received {
                    sync(&mut node, &leader);
                    prop_assert!(is_same(&node, &all));
                }
            }
            sync(&mut node, &leader);
            prop_assert!(is_same(&node, &all));
        }
    }
}
