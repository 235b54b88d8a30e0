//! Pure: decides whether handoff nodes make up for the owners that lack their part of a chunk, and
//! which node should take a further copy.
//!
//! # Rules
//! 1. A copy outside the acting set counts only on a handoff node of the newest epoch. Readers look
//!    there also once the older epochs are closed, and a draining node is never one.
//! 2. A node counts once, whatever it stores of the chunk.
//! 3. Replicas are interchangeable, so no owner's replica is covered until all are.
//! 4. Nothing is covered unless the chunk is readable, and one owner has its part, as a commit requires.
//! 5. An owner that does not respond needs no cover. It reports what it lacks, or becomes offline.
//! 6. Nor does any owner if the chunk survives m failures with the fragments that the owners have of each
//!    other. A ring change leaves those, and a full node may have no space to exchange its own. Readers ask all.

use crate::chunk::quorum::survives;
use crate::chunk::survey::ChunkSurvey;
use crate::cluster::view::ClusterState;
use dfs_core::types::{ChunkId, FragmentId, NodeId};
use dfs_ring::{Placement, nodes_of};

/// How the copies that a survey has found fill a chunk's acting set.
pub(super) struct Coverage<'a> {
    view: &'a ClusterState,
    survey: &'a ChunkSurvey,
    acting_set: Placement,
    handoff_places: Placement,
    /// For each covered owner, the copy that makes up for it; under rule 6, its own place.
    pub handed_off: Placement,
    /// The places of the acting set that are empty, and for which no copy makes up.
    uncovered: Placement,
}

impl<'a> Coverage<'a> {
    /// Returns a survey of a chunk's present and former owners and of its handoff nodes.
    pub fn survey(view: &ClusterState, chunk: ChunkId, len: u64) -> ChunkSurvey {
        let acting_set = view.acting_set(chunk);
        let mut asked = view.handoff_nodes(chunk, &nodes_of(&acting_set));
        asked.extend(acting_set);
        asked.extend(view.read_candidates(chunk));
        asked.sort_unstable();
        asked.dedup();
        ChunkSurvey::new(chunk, len, asked)
    }

    /// Returns the places that a survey must still ask, because owners may have each other's fragments.
    /// Few chunks have any, so this starts at the owners that lack their own, and follows what is found.
    pub fn unasked_places(view: &ClusterState, survey: &ChunkSurvey) -> Placement {
        let acting_set = view.acting_set(survey.chunk);
        let mut places = Placement::new();
        for &(owner, own) in &acting_set {
            let has_it = |node: NodeId| survey.holders.contains(&(node, own));
            let is_on_other = (acting_set.iter()).any(|(node, _)| *node != owner && has_it(*node));
            if (!has_it(owner) || is_on_other) && !survey.unresponsive.contains(&owner) {
                places.extend(acting_set.iter().map(|(_, fragment)| (owner, *fragment)));
            }
        }
        places.retain(|place| !survey.asked.contains(place));
        places
    }

    /// Evaluates a survey that has asked at least the nodes of [`Coverage::survey`].
    pub fn of(view: &'a ClusterState, survey: &'a ChunkSurvey) -> Coverage<'a> {
        let acting_set = view.acting_set(survey.chunk);
        let owners = nodes_of(&acting_set);
        let handoff_places = view.handoff_nodes(survey.chunk, &owners);
        let mut lacking = acting_set.clone();
        lacking.retain(|it| !survey.holders.contains(it) && !survey.unresponsive.contains(&it.0));
        // All owners must assign a node with two fragments alike.
        lacking.sort_by_key(|(node, fragment)| (fragment.index, *node));
        let mut handed_off = Placement::new();
        let mut uncovered = Placement::new();
        for (owner, fragment) in lacking {
            let copy = handoff_places.iter().find(|place| {
                place.1 == fragment
                    && survey.holders.contains(place)
                    && handed_off.iter().all(|(node, _)| *node != place.0)
            });
            match copy {
                Some(copy) => handed_off.push(*copy),
                None => uncovered.push((owner, fragment)),
            }
        }
        // Rule 6.
        let mut copies = survey.holders.clone();
        copies.retain(|it| handed_off.contains(it) || owners.contains(&it.0));
        let redundancy = survey.chunk.redundancy;
        if redundancy.is_erasure_coded() && survives(survey.chunk, &copies, redundancy.tolerance())
        {
            handed_off.append(&mut uncovered);
        }
        Coverage {
            view,
            survey,
            acting_set,
            handoff_places,
            handed_off,
            uncovered,
        }
    }

    /// Returns whether an owner can do without its fragment, because the chunk is as safe without.
    pub fn covers(&self, owner: NodeId, fragment: FragmentId) -> bool {
        let is_stored = |place| self.survey.holders.contains(place);
        self.acting_set.contains(&(owner, fragment))
            && !self.survey.unresponsive.contains(&owner)
            && !self.lacks(fragment)
            && self.survey.is_readable()
            && self.acting_set.iter().any(is_stored)
    }

    fn lacks(&self, fragment: FragmentId) -> bool {
        self.uncovered.iter().any(|(_, other)| *other == fragment)
    }

    /// Returns the handoff nodes that could take an owner's fragment, or none if no copy is needed.
    /// Those come first that share the fewest failure domains with the holders, and then with the
    /// other owners that lack their part.
    pub fn targets(&self, owner: NodeId, fragment: FragmentId) -> Vec<NodeId> {
        if !self.lacks(fragment) || !self.survey.is_readable() {
            return Vec::new();
        }
        let mut counted = self.acting_set.clone();
        counted.retain(|place| self.survey.holders.contains(place));
        counted.extend(&self.handed_off);
        let holders = nodes_of(&counted);
        let mut awaited = nodes_of(&self.acting_set);
        awaited.retain(|node| *node != owner && !holders.contains(node));
        let mut targets = Vec::new();
        for (node, other) in &self.handoff_places {
            let is_usable = !holders.contains(node) && !self.survey.unresponsive.contains(node);
            if *other == fragment && is_usable {
                targets.push(*node);
            }
        }
        targets.sort_by_cached_key(|node| {
            let with_holders = self.view.domains.overlap(*node, &holders);
            let with_awaited = self.view.domains.overlap(*node, &awaited);
            [0, 1, 2].map(|level| (with_holders[level], with_awaited[level]))
        });
        targets
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::domains::{Level, test_nodes};
    use crate::cluster::view::test_state;
    use dfs_core::types::ChunkHash;

    /// Returns a survey that has found the parts of all owners but the first `lacking`, and those.
    fn without(
        view: &ClusterState,
        redundancy: &str,
        salt: u8,
        lacking: usize,
    ) -> (ChunkSurvey, Placement) {
        let chunk = ChunkId {
            hash: ChunkHash::of(&[salt]),
            redundancy: redundancy.parse().unwrap(),
        };
        let mut survey = Coverage::survey(view, chunk, 9);
        let mut owners = view.acting_set(chunk);
        survey.holders = owners.split_off(lacking);
        (survey, owners)
    }

    #[test]
    fn each_lacking_owner_gets_one_copy_on_a_node_of_its_own_in_its_zone() {
        let view = test_state(test_nodes("a b c a b c a b c a b c"), &[]);
        for (redundancy, lacking) in [("3x", 1), ("3x", 2), ("4+2", 1), ("4+2", 2)] {
            for salt in 0..20 {
                let (mut survey, owners) = without(&view, redundancy, salt, lacking);
                for (owner, fragment) in owners.iter().copied() {
                    let coverage = Coverage::of(&view, &survey);
                    assert!(!coverage.covers(owner, fragment));
                    let target = coverage.targets(owner, fragment)[0];
                    assert!(view.domains.is_shared(Level::Zone, target, owner));
                    assert!(survey.asked.contains(&(target, fragment)));
                    survey.holders.push((target, fragment));
                }
                let width = survey.chunk.redundancy.width();
                assert_eq!(nodes_of(&survey.holders).len(), width);
                let coverage = Coverage::of(&view, &survey);
                for (owner, fragment) in owners {
                    assert!(coverage.covers(owner, fragment));
                    assert!(coverage.targets(owner, fragment).is_empty());
                }
            }
        }
    }

    /// Rules 2 and 3.
    #[test]
    fn one_handoff_node_does_not_make_up_for_two_owners() {
        for (layout, redundancy, covered) in [("- - - -", "3x", 0), ("- - - - -", "2+2", 1)] {
            let view = test_state(test_nodes(layout), &[]);
            let (mut survey, owners) = without(&view, redundancy, 0, 2);
            let (owner, fragment) = owners[0];
            let spare = Coverage::of(&view, &survey).targets(owner, fragment)[0];
            survey.holders.extend(owners.iter().map(|it| (spare, it.1)));
            survey.holders.dedup();
            let coverage = Coverage::of(&view, &survey);
            let count = owners
                .iter()
                .filter(|it| coverage.covers(it.0, it.1))
                .count();
            assert_eq!(count, covered, "{redundancy}");
            assert!(
                owners
                    .iter()
                    .all(|it| coverage.targets(it.0, it.1).is_empty())
            );
        }
    }

    /// Rule 1.
    #[test]
    fn a_copy_on_a_node_outside_the_ring_does_not_count() {
        let view = test_state(test_nodes("- - - -"), &[]);
        let (mut survey, owners) = without(&view, "3x", 0, 1);
        let (owner, fragment) = owners[0];
        survey.holders.push((NodeId(9), fragment));
        let coverage = Coverage::of(&view, &survey);
        assert!(!coverage.covers(owner, fragment));
        assert_eq!(coverage.targets(owner, fragment).len(), 1);
    }

    /// Rule 6.
    #[test]
    fn swapped_fragments_are_found_and_count_if_they_give_the_full_tolerance() {
        let view = test_state(test_nodes("- - - -"), &[]);
        // The fragments that each owner has, by the position of their owner. The first lacks its own.
        for (layout, is_covered) in [
            ("1 0 2 3", true),
            ("1 01 2 3", true),
            ("2 01 12 3", true),
            ("- 01 2 3", false),
            ("2 01 2 2", false),
        ] {
            let (mut survey, owners) = without(&view, "2+2", 0, 4);
            let mut stored = Placement::new();
            for (owner, digits) in owners.iter().zip(layout.split(' ')) {
                let positions = digits.chars().filter_map(|it| it.to_digit(10));
                stored.extend(positions.map(|at| (owner.0, owners[at as usize].1)));
            }
            let mut places = survey.asked.clone();
            while !places.is_empty() {
                (survey.holders).extend(places.iter().filter(|it| stored.contains(it)));
                survey.asked.extend(places);
                places = Coverage::unasked_places(&view, &survey);
            }
            let (owner, fragment) = owners[0];
            let covers = Coverage::of(&view, &survey).covers(owner, fragment);
            assert_eq!(covers, is_covered, "{layout}");
        }
    }

    /// Rule 4.
    #[test]
    fn a_chunk_that_no_owner_has_is_not_covered() {
        let view = test_state(test_nodes("- -"), &[]);
        let (mut survey, owners) = without(&view, "1x", 0, 1);
        let (owner, fragment) = owners[0];
        survey.holders.push((NodeId(3 - owner.0), fragment));
        let coverage = Coverage::of(&view, &survey);
        assert!(!coverage.covers(owner, fragment));
        assert!(coverage.targets(owner, fragment).is_empty());
    }

    /// Rule 5.
    #[test]
    fn a_silent_owner_causes_no_copy_but_a_silent_handoff_node_does() {
        let view = test_state(test_nodes("- - - - -"), &[]);
        let (mut survey, owners) = without(&view, "3x", 0, 2);
        let (owner, fragment) = owners[0];
        survey.unresponsive.insert(owners[1].0);
        let targets = Coverage::of(&view, &survey).targets(owner, fragment);
        survey.holders.push((targets[0], fragment));
        assert!(Coverage::of(&view, &survey).covers(owner, fragment));
        survey.holders.pop();
        survey.unresponsive.insert(targets[0]);
        let remaining = Coverage::of(&view, &survey).targets(owner, fragment);
        assert_eq!(remaining, targets[1..]);
    }
}
