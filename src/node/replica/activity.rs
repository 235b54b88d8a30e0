//! Tracks which replicas are awake, so that a quiesced one costs a node no periodic work.
//!
//! A worker keeps a [`Visits`] instead of polling all replicas. Each of its runs gets the groups
//! 1. whose replicas are awake, or were since its last run;
//! 2. that were marked, because something outside their logs has changed;
//! 3. that it has asked for again, because it has work left there.
//!
//! Once in [`FULL_VISIT_INTERVAL`] it gets all groups, which serves its slow timers.

use dfs_core::types::{GroupId, NodeId};
use dfs_raft::Quiesced;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// The longest time for which a worker does not see a replica.
pub(crate) const FULL_VISIT_INTERVAL: Duration = Duration::from_secs(60);

/// One worker's subscription to the [`Activity`]. It lasts as long as the node.
#[derive(Default)]
pub(crate) struct Visits {
    /// Its index in `Activity::marks`, from its first run on.
    subscriber: Option<usize>,
    again: BTreeSet<GroupId>,
}

impl Visits {
    /// Includes a group in the next run, even if it is quiesced.
    pub(crate) fn again(&mut self, group: GroupId) {
        self.again.insert(group);
    }
}

/// What one subscriber has yet to see.
#[derive(Default)]
struct Marks {
    groups: BTreeSet<GroupId>,
    full_visit_at: Duration,
}

/// The quiesced groups that one node leads and another one follows.
#[derive(Default)]
pub(super) struct QuiescedGroups {
    pub groups: BTreeSet<GroupId>,
    /// The XOR of the groups' hashes. Part of the protocol.
    pub digest: u128,
    /// On the follower: when the leader's node last sent the same digest.
    pub confirmed: Duration,
}

/// The quiescence of all running replicas of a node.
#[derive(Default)]
pub(super) struct Activity {
    pub awake: BTreeSet<GroupId>,
    quiesced: BTreeMap<GroupId, Quiesced>,
    /// By the node of the follower.
    pub led: BTreeMap<NodeId, QuiescedGroups>,
    /// By the node of the leader.
    pub followed: BTreeMap<NodeId, QuiescedGroups>,
    marks: Vec<Marks>,
}

impl Activity {
    /// Records that a replica has quiesced, or with `None` that it has started or woken.
    pub(super) fn set(&mut self, group: GroupId, role: Option<Quiesced>) {
        self.remove(group);
        if let Some(role) = role {
            self.set_listed(group, &role, true);
            self.quiesced.insert(group, role);
        } else {
            self.awake.insert(group);
        }
    }

    /// Records that a replica has stopped.
    pub(super) fn remove(&mut self, group: GroupId) {
        self.mark(group);
        self.awake.remove(&group);
        if let Some(role) = self.quiesced.remove(&group) {
            self.set_listed(group, &role, false);
        }
    }

    fn set_listed(&mut self, group: GroupId, role: &Quiesced, is_listed: bool) {
        let (sets, nodes) = match role {
            Quiesced::Leader(followers) => (&mut self.led, &followers[..]),
            Quiesced::Follower(leader) => (&mut self.followed, std::slice::from_ref(leader)),
        };
        let hash = blake3::hash(&group.0.to_le_bytes());
        let hash = *hash.as_bytes().first_chunk().expect("a hash has 32 bytes");
        for node in nodes {
            let set = sets.entry(*node).or_default();
            let has_changed = if is_listed {
                set.groups.insert(group)
            } else {
                set.groups.remove(&group)
            };
            if has_changed {
                set.digest ^= u128::from_le_bytes(hash);
            }
            if set.groups.is_empty() {
                sets.remove(node);
            }
        }
    }

    pub(super) fn mark(&mut self, group: GroupId) {
        for marks in &mut self.marks {
            marks.groups.insert(group);
        }
    }

    pub(super) fn mark_all(&mut self) {
        for marks in &mut self.marks {
            marks.full_visit_at = Duration::ZERO;
        }
    }

    /// Returns the groups of a worker's next run. Some may have no running replica.
    pub(super) fn take_due(&mut self, visits: &mut Visits, now: Duration) -> BTreeSet<GroupId> {
        let subscriber = *visits.subscriber.get_or_insert_with(|| {
            self.marks.push(Marks::default());
            self.marks.len() - 1
        });
        let marks = &mut self.marks[subscriber];
        let mut due = std::mem::take(&mut marks.groups);
        due.append(&mut visits.again);
        due.extend(&self.awake);
        if now >= marks.full_visit_at {
            marks.full_visit_at = now + FULL_VISIT_INTERVAL;
            due.extend(self.quiesced.keys());
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(5);
    const FOLLOWS: Option<Quiesced> = Some(Quiesced::Follower(NodeId(1)));

    #[test]
    fn a_quiesced_replica_is_visited_once_for_each_reason() {
        let mut activity = Activity::default();
        let mut visits = Visits::default();
        let reasons: [fn(&mut Activity, &mut Visits); 5] = [
            |it, _| it.set(GROUP, FOLLOWS),
            |it, _| it.mark(GROUP),
            |it, _| it.mark_all(),
            |_, visits| visits.again(GROUP),
            |it, _| {
                it.set(GROUP, None);
                it.set(GROUP, FOLLOWS);
            },
        ];
        for reason in reasons {
            reason(&mut activity, &mut visits);
            assert_eq!(
                activity.take_due(&mut visits, Duration::ZERO),
                [GROUP].into()
            );
            assert!(activity.take_due(&mut visits, Duration::ZERO).is_empty());
        }
        assert_eq!(
            activity.take_due(&mut visits, FULL_VISIT_INTERVAL),
            [GROUP].into()
        );
    }

    #[test]
    fn digests_are_equal_only_for_the_same_groups() {
        let mut both = Activity::default();
        both.set(GROUP, Some(Quiesced::Leader(vec![NodeId(2), NodeId(3)])));
        let sent = both.led[&NodeId(2)].digest;
        both.set(GroupId(6), FOLLOWS);
        both.set(GROUP, FOLLOWS);
        assert!(both.led.is_empty());
        assert_ne!(both.followed[&NodeId(1)].digest, sent);
        both.remove(GroupId(6));
        assert_eq!(both.followed[&NodeId(1)].digest, sent);
    }
}
