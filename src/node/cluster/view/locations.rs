//! Pure: distributes group locations as deltas. The root leader numbers the changes
//! ([`LocationLog`]). Each node caches what it has received ([`LocationCache`]) and sends its
//! cursor with its next heartbeat, so idle groups cause no traffic, however many there are.

use dfs_core::types::{GroupId, NodeId};
use dfs_proto::{GroupLocation, LocationCursor, LocationDelta};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// Group ids in one page of the cache.
const PAGE_GROUPS: u64 = 256;
/// Approximate maximum size of one delta; the next delta continues from there.
const BYTES_MAX: usize = 2 << 20;
/// Approximate size of a location, excluding its prefix.
const LOCATION_BYTES: usize = 64;
/// After this many destroyed groups, a new round resends all locations, so that their tombstones
/// can be dropped.
const DESTROYED_MAX: usize = 100_000;

type Page = BTreeMap<GroupId, Arc<GroupLocation>>;

/// A node's cache of group locations. Each heartbeat response makes a copy, which shares the pages
/// that have not changed.
#[derive(Clone, Default)]
pub struct LocationCache {
    pages: BTreeMap<u64, Arc<Page>>,
    /// The voters and learners on each node that has any.
    replica_counts: Arc<BTreeMap<NodeId, usize>>,
    leaderless: usize,
    cursor: LocationCursor,
    /// Cached groups that the current round has not mentioned yet.
    unconfirmed: BTreeSet<GroupId>,
}

impl LocationCache {
    fn find(&self, group: GroupId) -> Option<&Arc<GroupLocation>> {
        self.pages.get(&(group.0 / PAGE_GROUPS))?.get(&group)
    }

    pub fn get(&self, group: GroupId) -> Option<&GroupLocation> {
        self.find(group).map(Arc::as_ref)
    }

    pub fn get_shared(&self, group: GroupId) -> Option<Arc<GroupLocation>> {
        self.find(group).cloned()
    }

    pub fn iter(&self) -> impl Iterator<Item = &GroupLocation> + Clone {
        self.pages
            .values()
            .flat_map(|page| page.values())
            .map(Arc::as_ref)
    }

    pub fn len(&self) -> usize {
        self.pages.values().map(|page| page.len()).sum()
    }

    /// Returns the number of replicas on each node.
    pub fn replica_counts(&self) -> Arc<BTreeMap<NodeId, usize>> {
        self.replica_counts.clone()
    }

    /// Returns the number of groups without a leader.
    pub fn leaderless(&self) -> usize {
        self.leaderless
    }

    /// Returns the position up to which changes have been received.
    pub fn cursor(&self) -> LocationCursor {
        self.cursor
    }

    /// Applies the delta that was returned for a cursor. Ignores it if the cache has advanced
    /// since. Returns the groups that have changed.
    pub fn apply_delta(&mut self, requested: LocationCursor, delta: LocationDelta) -> Vec<GroupId> {
        if requested != self.cursor {
            return Vec::new();
        }
        if (delta.cursor.term, delta.cursor.round) != (requested.term, requested.round) {
            self.unconfirmed = self.iter().map(|location| location.group).collect();
        }
        let mut changed = Vec::new();
        for location in delta.changed {
            changed.push(location.group);
            self.set(location.group, Some(Arc::new(location)));
        }
        let mut gone = delta.destroyed;
        if delta.is_complete {
            gone.extend(&self.unconfirmed);
        }
        for group in gone {
            changed.push(group);
            self.set(group, None);
        }
        self.cursor = delta.cursor;
        changed
    }

    fn set(&mut self, group: GroupId, new: Option<Arc<GroupLocation>>) {
        self.unconfirmed.remove(&group);
        let number = group.0 / PAGE_GROUPS;
        let page = Arc::make_mut(self.pages.entry(number).or_default());
        let old = match new.clone() {
            Some(new) => page.insert(group, new),
            None => page.remove(&group),
        };
        if page.is_empty() {
            self.pages.remove(&number);
        }
        let counts = Arc::make_mut(&mut self.replica_counts);
        for (location, sign) in [(new, 1), (old, -1)] {
            let Some(location) = location else { continue };
            if location.leader.is_none() {
                self.leaderless = self.leaderless.saturating_add_signed(sign);
            }
            for (_, node) in location.voters.iter().chain(&location.learners) {
                let count = counts.entry(*node).or_default();
                *count = count.saturating_add_signed(sign);
                if *count == 0 {
                    counts.remove(node);
                }
            }
        }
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
    /// Returns whether the log has to start again with [`Self::update`].
    pub fn needs_new_round(&self, term: u64) -> bool {
        self.term != term || self.destroyed > DESTROYED_MAX
    }

    /// Returns the position of the newest change.
    pub fn end(&self) -> LocationCursor {
        LocationCursor {
            term: self.term,
            round: self.round,
            upto: self.newest,
        }
    }

    /// Returns the locations of all groups, in order of id.
    pub fn all(&self) -> Vec<GroupLocation> {
        self.locations
            .values()
            .filter_map(|(_, it)| it.clone())
            .collect()
    }

    /// Compares the current locations of all groups with the log, and appends the differences.
    pub fn update(&mut self, term: u64, locations: Vec<GroupLocation>) {
        let round = if self.term == term { self.round + 1 } else { 0 };
        if self.needs_new_round(term) {
            *self = LocationLog {
                term,
                round,
                ..LocationLog::default()
            };
        }
        let existing: BTreeSet<GroupId> = locations.iter().map(|location| location.group).collect();
        for location in locations {
            self.set(location.group, Some(location));
        }
        let known = self
            .locations
            .iter()
            .filter(|(_, (_, known))| known.is_some());
        let known = known.map(|(group, _)| *group);
        let ended: Vec<GroupId> = known.filter(|group| !existing.contains(group)).collect();
        for group in ended {
            self.set(group, None);
        }
    }

    /// Appends the location of one group if it has changed; `None`: the group does not exist.
    pub fn set(&mut self, group: GroupId, location: Option<GroupLocation>) {
        if self.locations.get(&group).and_then(|(_, it)| it.as_ref()) == location.as_ref() {
            return;
        }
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
    fn the_counts_follow_the_locations_and_a_copy_keeps_its_own() {
        let on = |group, node| GroupLocation {
            voters: vec![(Default::default(), NodeId(node))],
            ..group_location(group, 1, 1)
        };
        let mut leader = LocationLog::default();
        let mut node = LocationCache::default();
        leader.update(1, vec![on(1, 7), on(2, 8), on(1_000, 7)]);
        sync(&mut node, &leader);
        let copy = node.clone();
        leader.set(GroupId(1), Some(on(1, 8)));
        leader.set(GroupId(1_000), None);
        sync(&mut node, &leader);
        assert_eq!(*node.replica_counts(), [(NodeId(8), 2)].into());
        assert_eq!((node.len(), node.leaderless()), (2, 2));
        assert_eq!((copy.len(), copy.replica_counts()[&NodeId(7)]), (3, 2));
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
