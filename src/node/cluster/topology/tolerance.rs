//! Pure: derives from the cluster's nodes how many simultaneous node failures it is to tolerate,
//! and so how many voters a group has and how many copies acknowledge a chunk.
//!
//! # Rules
//! 1. The cluster tolerates the most failures f for which it has 2f + 1 members, and at least one. A
//!    node that is drained or removed is no member. **Whether a node responds plays no part**:
//!    otherwise a partition would lower the requirements just when they matter.
//! 2. A group has 2f + 1 voters, or one per node if there are fewer than three. An even number would
//!    tolerate no more than the odd one below it.
//! 3. No domain holds more than f voters, at the widest level that has three domains. If the nodes
//!    do not permit that, f is lower.
//! 4. A chunk is acknowledged at f + 1 copies. That needs 2f + 1 nodes that store chunks, or f
//!    failures would stop all writes. With fewer, chunks have a lower f.
//! 5. The setting `max_failures` limits f. The cluster's value applies. Without one, the highest
//!    value of any member does, so it takes effect only once all members agree.

use crate::cluster::topology::domains::{Domains, Level};
use dfs_core::error::{Code, Error, Result};
use dfs_core::limits::{FAILURES_DEFAULT, FAILURES_MAX};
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

/// Why a cluster tolerates fewer failures than it has members for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Limit {
    /// The cluster has, or all members have, `max_failures = 1`.
    Setting,
    /// With more voters, most of them would be in one domain of this level.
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
        let has_places = |failures: &usize| {
            level.is_none_or(|level| {
                let sizes = domains.partition(level, &ids).into_iter();
                let places: usize = sizes.map(|nodes| nodes.len().min(*failures)).sum();
                places > 2 * failures
            })
        };
        let most = most.map_or(FAILURES_DEFAULT, |it| {
            it.clamp(1, FAILURES_MAX.into()) as u32
        });
        let wanted = minority_of(ids.len()).min(most as usize);
        let failures = (2..=wanted).rfind(has_places).unwrap_or(1);
        let limit = if failures < wanted {
            level.map(Limit::Domains)
        } else {
            (most < FAILURES_DEFAULT && ids.len() >= FIVE_VOTERS).then_some(Limit::Setting)
        };
        let storing = members.filter(|info| info.weight > 0).count();
        Tolerance {
            voters: (2 * failures + 1).min(ids.len()),
            copies: failures.min(minority_of(storing)).max(1) + 1,
            level,
            limit,
        }
    }

    /// Returns the failures that both the voters and the acknowledged copies are to survive.
    pub fn failures(&self) -> usize {
        minority_of(self.voters).min(self.copies - 1)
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

/// Returns how many of these nodes can fail while a majority remains.
fn minority_of(nodes: usize) -> usize {
    nodes.saturating_sub(1) / 2
}

/// Checks that a cluster of these nodes can have this value of `max_failures`. Up to the default it
/// is only a limit, which suits a cluster of any size.
///
/// # Errors
/// `conflict` if too few nodes store chunks, or too many are in one failure domain.
pub fn ensure_attainable(nodes: &[NodeInfo], domains: &Domains, most: u64) -> Result<()> {
    let tolerance = Tolerance::with_setting(nodes, domains, Some(most));
    if most <= u64::from(FAILURES_DEFAULT) || tolerance.failures() as u64 >= most {
        return Ok(());
    }
    let needed = 2 * most + 1;
    let members = nodes.iter().filter(|info| info.state == NodeState::Member);
    let storing = members.filter(|info| info.weight > 0).count() as u64;
    let (why, step) = match tolerance.limit {
        Some(Limit::Domains(level)) if storing >= needed => (
            format!("{needed} nodes with at most {most} in one {level}"),
            format!("add nodes in another {level}"),
        ),
        _ => (
            format!("{needed} nodes that store chunks, but the cluster has {storing}"),
            "add nodes".to_owned(),
        ),
    };
    let why = format!("tolerating {most} failures needs {why}");
    let hint = format!("{step}, or choose a lower `max_failures`");
    Err(Error::new(Code::Conflict, why).hint(hint))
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
    fn three_failures_need_seven_nodes_with_at_most_three_in_a_domain() {
        for (layout, voters, copies, rejection) in [
            ("-", 1, 2, "the cluster has 1"),
            ("- - - - - -", 5, 3, "the cluster has 6"),
            ("- - - - - - -", 7, 4, ""),
            ("- - - - - - - - -", 7, 4, ""),
            ("a a a b b b c", 7, 4, ""),
            ("a a a a a a b", 7, 4, ""),
            ("a a a a b b c", 5, 3, "at most 3 in one zone"),
            ("a a a a a b c", 3, 2, "at most 3 in one zone"),
            ("@1 @1 @1 @1 @2 @2 @3", 5, 3, "at most 3 in one host"),
        ] {
            let nodes = test_nodes(layout);
            let domains = Domains::of(&nodes);
            let found = Tolerance::with_setting(&nodes, &domains, Some(3));
            assert_eq!(
                (found.voters(), found.copies()),
                (voters, copies),
                "{layout}"
            );
            assert_eq!(ensure_attainable(&nodes, &domains, 2), Ok(()));
            match ensure_attainable(&nodes, &domains, 3) {
                Ok(()) => assert_eq!((rejection, found.failures()), ("", 3)),
                Err(error) => {
                    assert!(voters < 7 && error.message.contains(rejection), "{error}");
                    assert_eq!(error.code, Code::Conflict);
                }
            }
        }
        let mut nodes = test_nodes("- - - - - - -");
        nodes[0].weight = 0;
        let domains = Domains::of(&nodes);
        let found = Tolerance::with_setting(&nodes, &domains, Some(3));
        assert_eq!(
            (found.voters(), found.copies(), found.failures()),
            (7, 3, 2)
        );
        assert!(ensure_attainable(&nodes, &domains, 3).is_err());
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
