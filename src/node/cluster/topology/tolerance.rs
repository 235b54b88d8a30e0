//! Pure: derives from the cluster's nodes how many simultaneous node failures it is to tolerate,
//! and so how many voters a group has and how many copies acknowledge a chunk.
//!
//! # Rules
//! 1. The cluster tolerates f = 2 failures from five members on, and otherwise f = 1. A node that
//!    is drained or removed is no member. **Whether a node responds plays no part**: otherwise a
//!    partition would lower the requirements just when they matter.
//! 2. A group has 2f + 1 voters, or one per node if there are fewer than three. Four voters would
//!    tolerate no more than three.
//! 3. No domain holds more than f voters, at the widest level that has three domains. If the nodes
//!    do not permit that for f = 2, then f = 1.
//! 4. A chunk is acknowledged at f + 1 copies. Three copies need five nodes that store chunks, or
//!    two failures would stop all writes.
//! 5. The setting `max_failures` limits f. The cluster's value applies. Without one, the highest
//!    value of any member does, so it takes effect only once all members agree.

use crate::cluster::topology::domains::{Domains, Level};
use dfs_core::limits::FAILURES_MAX;
use dfs_core::types::NodeId;
use dfs_proto::{MaxFailures, NodeInfo, NodeState};

/// Voters of a group that tolerates one failure.
pub const THREE_VOTERS: usize = 3;
/// Voters of a group that tolerates two failures.
pub const FIVE_VOTERS: usize = 5;

/// The redundancy that a cluster's nodes call for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Tolerance {
    voters: usize,
    copies: usize,
    level: Option<Level>,
    limit: Option<Limit>,
}

/// Why a cluster of five or more members tolerates only one failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The cluster has, or all members have, `max_failures = 1`.
    Setting,
    /// Three of five voters would be in one domain of this level.
    Domains(Level),
}

impl Tolerance {
    /// Applies the rules to all nodes of a cluster, which have these domains.
    pub fn of(nodes: &[NodeInfo], domains: &Domains) -> Tolerance {
        Tolerance::with_setting(nodes, domains, None)
    }

    /// Like [`of`](Self::of), with the cluster's value of `max_failures`.
    pub fn with_setting(nodes: &[NodeInfo], domains: &Domains, most: Option<u64>) -> Tolerance {
        let most = most.or_else(|| max_failures(nodes).max().map(u64::from));
        let members = nodes.iter().filter(|info| info.state == NodeState::Member);
        let ids: Vec<NodeId> = members.clone().map(|info| info.node).collect();
        let counts = Level::ALL.map(|level| domains.partition(level, &ids).len());
        let widest = counts.into_iter().find(|count| *count >= THREE_VOTERS);
        // An unnamed zone is a rack or a host, and should be called that.
        let mut narrowest_first = Level::ALL.into_iter().rev();
        let level = narrowest_first.find(|level| Some(counts[*level as usize]) == widest);
        let lacks_places = |level: &Level| {
            let sizes = domains.partition(*level, &ids).into_iter();
            let places: usize = sizes.map(|nodes| nodes.len().min(FIVE_VOTERS / 2)).sum();
            places < FIVE_VOTERS
        };
        let limit = if ids.len() < FIVE_VOTERS {
            None
        } else if most.is_some_and(|most| most < u64::from(FAILURES_MAX)) {
            Some(Limit::Setting)
        } else {
            level.filter(lacks_places).map(Limit::Domains)
        };
        let voters = if ids.len() >= FIVE_VOTERS && limit.is_none() {
            FIVE_VOTERS
        } else {
            THREE_VOTERS
        };
        let storing = members.filter(|info| info.weight > 0).count();
        let failures = if storing >= FIVE_VOTERS {
            voters / 2
        } else {
            1
        };
        Tolerance {
            voters: voters.min(ids.len()),
            copies: failures + 1,
            level,
            limit,
        }
    }

    /// Returns the number of voters that each group should have.
    pub fn voters(&self) -> usize {
        self.voters
    }

    /// Returns the durable copies that `--ack quorum` requires, if the ring has that many nodes.
    pub fn copies(&self) -> usize {
        self.copies
    }

    /// Returns the level at which no domain may hold a majority of a group's voters, or `None` if
    /// no level has three domains.
    pub fn level(&self) -> Option<Level> {
        self.level
    }

    /// Returns why the cluster tolerates fewer failures than its size would allow.
    pub fn limit(&self) -> Option<Limit> {
        self.limit
    }

    /// Returns whether these voters violate rule 3: the loss of one domain would leave no majority,
    /// although the cluster has enough domains to avoid that.
    pub fn depends_on_one_domain(&self, domains: &Domains, voters: &[NodeId]) -> bool {
        self.level.is_some_and(|level| {
            let groups = domains.partition(level, voters);
            groups.iter().any(|group| group.len() * 2 >= voters.len())
        })
    }
}

/// Returns the `max_failures` setting of each member that has registered one.
pub fn max_failures(nodes: &[NodeInfo]) -> impl Iterator<Item = u32> {
    let members = nodes.iter().filter(|info| info.state == NodeState::Member);
    members.filter_map(|info| Some(info.extensions.get::<MaxFailures>()?.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::topology::domains::test_nodes;

    /// Returns the voters and the copies.
    fn targets(nodes: &[NodeInfo]) -> (usize, usize) {
        let tolerance = Tolerance::of(nodes, &Domains::of(nodes));
        (tolerance.voters(), tolerance.copies())
    }

    #[test]
    fn five_members_have_five_voters_and_three_copies() {
        let all = test_nodes("- - - - - - -");
        let found: Vec<_> = (1..=7).map(|count| targets(&all[..count])).collect();
        let expected = [(1, 2), (2, 2), (3, 2), (3, 2), (5, 3), (5, 3), (5, 3)];
        assert_eq!(found, expected);
    }

    #[test]
    fn nodes_that_are_leaving_or_store_nothing_do_not_count() {
        let mut nodes = test_nodes("- - - - -");
        nodes[0].weight = 0;
        assert_eq!(targets(&nodes), (5, 2));
        for state in [NodeState::Draining, NodeState::Removed] {
            nodes[0].state = state;
            assert_eq!(targets(&nodes), (3, 2));
        }
    }

    #[test]
    fn five_voters_need_places_outside_the_largest_domain() {
        for (layout, voters) in [
            ("a a b b c", 5),
            ("a a a b c", 3),
            ("a a a a a b c d", 5),
            ("@1 @1 @1 @2 @3", 3),
            ("a@1 a@1 a@1 a@2 a@3", 3),
            // No choice of voters survives the loss of either of two domains.
            ("a a a a b", 5),
            ("@1 @1 @1 @2 @2", 5),
        ] {
            assert_eq!(targets(&test_nodes(layout)).0, voters, "{layout}");
        }
    }

    #[test]
    fn the_setting_applies_once_all_members_agree() {
        let mut nodes = test_nodes("- - - - - -");
        // The sixth node has joined, but not started.
        for info in &mut nodes[..5] {
            info.extensions.set(&MaxFailures(1));
        }
        assert_eq!(targets(&nodes), (3, 2));
        nodes[5].extensions.set(&MaxFailures(2));
        assert_eq!(targets(&nodes), (5, 3));
    }
}
