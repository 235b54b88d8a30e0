//! Pure: distributes the sets of online and offline nodes as deltas. A node's heartbeat has a digest of
//! the sets that it knows, and the root leader responds with what has changed since. So a response is
//! short however many nodes there are, also after a change of leader.

use dfs_core::types::NodeId;
use dfs_proto::LivenessDelta;
use std::collections::{BTreeSet, VecDeque};
use xxhash_rust::xxh3::Xxh3;

/// Changes that the leader remembers. A node that has missed more gets the entire sets.
const HISTORY_MAX: usize = 256;

/// Returns the digest of both sets.
pub fn digest(online: &BTreeSet<NodeId>, offline: &BTreeSet<NodeId>) -> u64 {
    let mut hash = Xxh3::new();
    for set in [online, offline] {
        hash.update(&(set.len() as u64).to_le_bytes());
        set.iter().for_each(|it| hash.update(&it.0.to_le_bytes()));
    }
    hash.digest()
}

/// Returns the online and the offline nodes after a delta, given those of the heartbeat's digest.
pub fn apply(known: [&BTreeSet<NodeId>; 2], delta: LivenessDelta) -> [Vec<NodeId>; 2] {
    let is_relative = delta.is_relative;
    [(known[0], delta.online), (known[1], delta.offline)].map(|(known, changed)| {
        if is_relative {
            Vec::from_iter(known ^ &BTreeSet::from_iter(changed))
        } else {
            changed
        }
    })
}

/// The sets that the root leader publishes, with their latest changes.
#[derive(Default)]
pub struct LivenessLog {
    /// The online and the offline nodes.
    sets: [BTreeSet<NodeId>; 2],
    /// `None`: nothing is published yet.
    digest: Option<u64>,
    /// The digest before each change, and the nodes that have entered or left each set; newest first.
    history: VecDeque<(u64, [BTreeSet<NodeId>; 2])>,
}

impl LivenessLog {
    pub fn is_online(&self, node: NodeId) -> bool {
        self.sets[0].contains(&node)
    }

    pub fn publish(&mut self, online: BTreeSet<NodeId>, offline: BTreeSet<NodeId>) {
        let digest = digest(&online, &offline);
        if let Some(before) = self.digest.replace(digest).filter(|it| *it != digest) {
            let changed = [&self.sets[0] ^ &online, &self.sets[1] ^ &offline];
            self.history.truncate(HISTORY_MAX - 1);
            self.history.push_front((before, changed));
        }
        self.sets = [online, offline];
    }

    /// Returns the delta for a node that knows the sets with this digest.
    pub fn since(&self, known: u64) -> LivenessDelta {
        let missed = if self.digest == Some(known) {
            Some(0)
        } else {
            let found = self.history.iter().position(|(before, _)| *before == known);
            found.map(|at| at + 1)
        };
        let [online, offline] = [0, 1].map(|set| {
            let Some(missed) = missed else {
                return Vec::from_iter(self.sets[set].iter().copied());
            };
            let mut changed = BTreeSet::new();
            for node in self.history.iter().take(missed).flat_map(|it| &it.1[set]) {
                if !changed.remove(node) {
                    changed.insert(*node);
                }
            }
            Vec::from_iter(changed)
        });
        LivenessDelta {
            is_relative: missed.is_some(),
            online,
            offline,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]

        #[test]
        fn a_delta_leads_from_any_earlier_sets_to_the_newest(
            states in vec([btree_set(0u64..9, 0..9), btree_set(0u64..9, 0..3)], 1..400),
        ) {
            let ids = |set: BTreeSet<u64>| BTreeSet::from_iter(set.into_iter().map(NodeId));
            let states = Vec::from_iter(states.into_iter().map(|sets| sets.map(ids)));
            let mut log = LivenessLog::default();
            for [online, offline] in states.clone() {
                log.publish(online, offline);
            }
            let newest = states[states.len() - 1].clone().map(Vec::from_iter);
            for [online, offline] in states.iter().chain([&Default::default()]) {
                let delta = log.since(digest(online, offline));
                prop_assert_eq!(&apply([online, offline], delta), &newest);
            }
        }
    }

    #[test]
    fn a_response_names_only_the_nodes_that_have_changed() {
        let all = BTreeSet::from_iter((1..=10_000).map(NodeId));
        let dead = BTreeSet::from([NodeId(7)]);
        let known = digest(&all, &BTreeSet::new());
        let mut log = LivenessLog::default();
        log.publish(all.clone(), BTreeSet::new());
        assert!(log.since(known).online.is_empty());
        log.publish(&all - &dead, BTreeSet::new());
        log.publish(&all - &dead, dead);
        let delta = log.since(known);
        assert_eq!([delta.online, delta.offline], [[NodeId(7)], [NodeId(7)]]);
    }
}
