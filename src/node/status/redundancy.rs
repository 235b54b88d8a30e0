//! Pure: computes how many further node failures the cluster survives right now, and describes
//! layouts that depend on one failure domain. Called for `dfs status`.
//!
//! The number is a lower bound. Nodes report how many copies they lack but not which, so all
//! missing copies are assumed to be of the same chunk.

use crate::cluster::liveness::{ONLINE_WITHIN, group_name, rejects_chunks};
use crate::cluster::root_leader::LastHeartbeat;
use crate::cluster::topology::domains::{Level, host_of};
use crate::cluster::topology::exposure::{chunks_with, widest_level, write_tolerance};
use crate::cluster::topology::tolerance::{Limit, THREE_VOTERS, max_failures};
use crate::cluster::view::ClusterState;
use crate::cluster::view::locations::all_locations_known;
use dfs_core::types::{NodeId, Redundancy};
use dfs_proto::{
    GroupLocation, NodeHeartbeat, NodeInfo, NodeState, ToleratedFailures, WeakPolicies,
};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// What the root leader knows about the cluster.
pub(crate) struct Resilience<'a> {
    pub view: &'a ClusterState,
    pub locations: &'a [GroupLocation],
    pub heartbeats: &'a [LastHeartbeat],
    /// How long a node is unresponsive before it is offline.
    pub offline_after: Duration,
}

/// The recent heartbeats of the nodes that are not down, with their ages in milliseconds.
type Live<'a> = BTreeMap<NodeId, (u64, &'a NodeHeartbeat)>;

impl Resilience<'_> {
    /// Returns how many more nodes, whichever they are, can fail at once while every group keeps
    /// its majority, every chunk stays readable, and new chunks can be acknowledged.
    pub fn failures_tolerated(&self) -> u32 {
        let in_use = self.by_redundancy().0;
        let writing = self.of_writes(in_use.keys().copied());
        in_use.into_values().fold(writing, u32::min)
    }

    /// Like [`Self::failures_tolerated`], but for new content with the cluster's default redundancy
    /// instead of the stored chunks. A higher tolerance counts once all nodes acknowledge for it.
    pub fn of_new_content(&self) -> u32 {
        let is_aware = |(_, it): &(u64, &NodeHeartbeat)| it.extensions.contains::<WeakPolicies>();
        let mut redundancy = Redundancy::DEFAULT;
        if self.live().values().all(is_aware) {
            redundancy = Redundancy::default_for(self.view.tolerance.failures());
        }
        self.of_writes([redundancy].into_iter())
    }

    /// Returns how many more nodes can fail while every group keeps its majority, and chunks with
    /// these redundancies can be acknowledged.
    fn of_writes(&self, redundancies: impl Iterator<Item = Redundancy>) -> u32 {
        let view = self.view;
        let live = self.live();
        let groups = self.locations.iter();
        let metadata = groups.map(|location| spare_voters(location, &live)).min();
        let metadata = metadata.filter(|_| all_locations_known(self.locations.iter()));
        let ring = view.rings.newest().nodes();
        let running = ring.iter().filter_map(|node| live.get(node));
        let writable = running.filter(|(_, it)| !rejects_chunks(it)).count();
        let chunks = redundancies.map(|it| write_tolerance(view.tolerance, it, writable));
        u32::try_from(chunks.fold(metadata.unwrap_or(0), usize::min)).unwrap_or(u32::MAX)
    }

    fn live(&self) -> Live<'_> {
        let mut live = Live::new();
        for (node, age, heartbeat) in self.heartbeats {
            if Duration::from_millis(*age) <= ONLINE_WITHIN && !self.view.is_down(*node) {
                live.insert(*node, (*age, heartbeat));
            }
        }
        live
    }

    /// Returns for each redundancy in use how many more nodes can fail while its completely written
    /// chunks stay readable. This does not depend on `locations`.
    pub fn by_redundancy(&self) -> ToleratedFailures {
        let view = self.view;
        let live = self.live();
        let ring = view.rings.newest().nodes();
        // A scan says nothing about the copies of a node that went offline after it started.
        let offline = self.heartbeats.iter();
        let offline = offline.filter(|(node, ..)| view.offline.contains(node));
        let scan_age_max = offline
            .map(|(_, age, _)| Duration::from_millis(*age).saturating_sub(self.offline_after))
            .min();
        let is_moving = view.rings.iter().count() > 1;
        let is_complete = |(age, heartbeat): &(u64, &NodeHeartbeat)| {
            let repair = heartbeat.repair.as_ref();
            // A further failure takes nothing from a chunk that is lost.
            let counted = repair.and_then(|it| it.counted_ms_ago.filter(|_| it.missing == it.lost));
            let scan_age = counted.map(|ago| Duration::from_millis(ago.saturating_add(*age)));
            scan_age.is_some_and(|age| scan_age_max.is_none_or(|most| age <= most))
                && (!is_moving || heartbeat.clean_epoch >= view.newest_epoch())
        };
        // Handoff nodes have taken over from offline nodes, and report what they still lack.
        let placed = ring.iter().filter(|node| !view.offline.contains(node));
        let nodes = placed.clone().count();
        let incomplete = placed
            .filter(|node| !live.get(node).is_some_and(is_complete))
            .count();
        let spare = |redundancy: Redundancy| {
            let stored = redundancy.width().min(nodes).saturating_sub(incomplete);
            (
                redundancy,
                stored.saturating_sub(redundancy.needed()) as u32,
            )
        };
        let in_use = view.redundancies_at_risk(live.values().map(|(_, heartbeat)| *heartbeat));
        ToleratedFailures(in_use.into_iter().map(spare).collect())
    }

    /// Returns the reasons why the loss of one zone, rack or host could stop the cluster.
    pub fn warnings(&self) -> Vec<String> {
        let view = self.view;
        let members: Vec<&NodeInfo> = self.members().collect();
        let storing = members.iter().copied().filter(|info| info.weight > 0);
        let mut warnings = Vec::new();
        let shared = self.shared_domain(&members);
        warnings.extend(shared.or_else(|| self.shared_domain(&storing.collect::<Vec<_>>())));
        let mut first_on: BTreeMap<String, NodeId> = BTreeMap::new();
        for info in &members {
            let Some(host) = host_of(&info.address) else {
                continue;
            };
            let first = *first_on.entry(host.clone()).or_insert(info.node);
            let node = info.node;
            if !view.domains.is_shared(Level::Host, first, node) {
                warnings.push(format!(
                    "nodes {first} and {node} are on the same host ({host}) but in different zones \
                     or racks, so they may get copies of the same data; give them the same names"
                ));
            }
        }
        for location in self.locations {
            let voters: Vec<NodeId> = location.stable_voters().map(|(_, node)| *node).collect();
            if let Some(level) = view.tolerance.level()
                && voters.len() >= view.tolerance.voters()
                && view.tolerance.depends_on_one_domain(&view.domains, &voters)
            {
                let name = group_name(location.group, &location.prefix);
                warnings.push(format!("{name} has most of its replicas in one {level}"));
            }
        }
        warnings
    }

    /// Describes the narrowest level at which these nodes have too few domains to keep the replicas
    /// of anything apart. One zone or rack for all nodes is ignored: that name separates nothing.
    fn shared_domain(&self, nodes: &[&NodeInfo]) -> Option<String> {
        let ids: Vec<NodeId> = nodes.iter().map(|info| info.node).collect();
        Level::ALL.into_iter().rev().find_map(|level| {
            let groups = self.view.domains.partition(level, &ids);
            let count = groups.len();
            let largest = groups.into_iter().rev().max_by_key(Vec::len)?;
            if count >= THREE_VOTERS || largest.len() < 2 || count == 1 && level != Level::Host {
                return None;
            }
            Some(format!(
                "nodes {} share the same {level}, whose loss can stop the cluster; spread the \
                 nodes over three {level}s",
                format_nodes(&largest)
            ))
        })
    }

    /// Returns remarks on the layout that need no action.
    pub fn notes(&self) -> Vec<String> {
        let mut notes = Vec::new();
        let is_on_loopback = |info: &NodeInfo| host_of(&info.address).is_none();
        if self.members().count() > 1 && self.members().all(is_on_loopback) {
            notes.push("all nodes are on loopback addresses: they fail with this machine".into());
        }
        let one_failure = "groups have three replicas and tolerate one failure, because";
        match self.view.tolerance.limit() {
            Some(Limit::Setting) => notes.push(format!("{one_failure} `max_failures` is 1")),
            Some(Limit::Domains(level)) if self.view.tolerance.voters() == THREE_VOTERS => notes.push(format!(
                "{one_failure} three of five would be in one {level}; add a node in another {level}"
            )),
            // A check reports why a cluster has five voters instead of seven.
            Some(Limit::Domains(_)) | None => {}
        }
        let settings: BTreeSet<u32> = max_failures(&self.view.cluster.nodes).collect();
        let overridden = self
            .view
            .settings
            .get(dfs_core::config::cluster::Setting::MaxFailures);
        if settings.len() > 1 && overridden.is_none() {
            notes.push("the nodes differ in `max_failures`; the highest value applies".into());
        }
        notes.extend(self.domain_notes());
        notes
    }

    /// Names the redundancies that do not survive the loss of a domain with several nodes.
    fn domain_notes(&self) -> Vec<String> {
        let view = self.view;
        let ring = view.rings.newest();
        let nodes = ring.nodes();
        let is_shared = |level: &Level| view.domains.partition(*level, nodes).len() < nodes.len();
        let Some(level) = widest_level(&view.domains, nodes).filter(is_shared) else {
            return Vec::new();
        };
        let in_use = view.redundancies().into_iter();
        in_use
            .filter(|it| ring.failures_survived(*it).domains == 0)
            .map(|it| format!("{} do not survive the loss of a {level}", chunks_with(it)))
            .collect()
    }

    fn members(&self) -> impl Iterator<Item = &NodeInfo> {
        let nodes = self.view.members();
        nodes.filter(|info| info.state == NodeState::Member)
    }
}

/// Returns how many of a group's working voters it can lose and still have a majority.
fn spare_voters(location: &GroupLocation, live: &Live<'_>) -> usize {
    let working = location.stable_voters().filter(|(replica, node)| {
        let is_open = |(_, heartbeat): &(u64, &NodeHeartbeat)| {
            let NodeHeartbeat {
                awaiting_repair, ..
            } = heartbeat;
            !awaiting_repair.contains(&location.group)
        };
        live.get(node).is_some_and(is_open) && !location.broken.contains(replica)
    });
    (working.count()).saturating_sub(location.voters.len() / 2 + 1)
}

/// Lists the first few of these nodes.
fn format_nodes(nodes: &[NodeId]) -> String {
    const LISTED_MAX: usize = 8;
    let mut names: Vec<String> = nodes
        .iter()
        .take(LISTED_MAX)
        .map(NodeId::to_string)
        .collect();
    let last = match nodes.len().saturating_sub(LISTED_MAX) {
        0 => names.pop().unwrap_or_default(),
        more => format!("{more} more"),
    };
    format!("{} and {last}", names.join(", "))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::redundancies::test_state_tolerating;
    use crate::cluster::topology::domains::test_nodes;
    use crate::cluster::view::{test_state, test_state_with};
    use dfs_core::types::{GroupId, LogIndex, ReplicaId};
    use dfs_proto::{RepairInfo, StoredChunks};
    use std::sync::Arc;

    /// A cluster whose two groups have the same voters, and whose nodes have just reported that they lack nothing.
    struct World {
        view: Arc<ClusterState>,
        locations: [GroupLocation; 2],
        heartbeats: Vec<LastHeartbeat>,
    }

    impl World {
        fn new(layout: &str, voters: &[u64], offline: &[u64]) -> World {
            let view = test_state(test_nodes(layout), offline);
            let heartbeat = |info: &NodeInfo| {
                let repair = RepairInfo {
                    node: info.node,
                    wanted: 100,
                    missing: 0,
                    misplaced: 0,
                    lost: 0,
                    excess: 0,
                    copied: 0,
                    copied_bytes: 0,
                    missing_bytes: None,
                    bytes_per_second: None,
                    counted_ms_ago: Some(5_000),
                    running: false,
                };
                let heartbeat = NodeHeartbeat {
                    repair: Some(repair),
                    ..NodeHeartbeat::default()
                };
                (info.node, 0, heartbeat)
            };
            let location = GroupLocation {
                group: GroupId::FIRST,
                prefix: "/".into(),
                leader: Some(NodeId(1)),
                term: 1,
                voters: voters
                    .iter()
                    .map(|id| (ReplicaId(*id), NodeId(*id)))
                    .collect(),
                stable_voter_ids: voters.iter().copied().map(ReplicaId).collect(),
                learners: Vec::new(),
                broken: Vec::new(),
                applied: LogIndex(1),
                entries: 0,
                bytes: 0,
                deletions: 0,
                rate: 0,
            };
            World {
                heartbeats: view.members().map(heartbeat).collect(),
                view,
                locations: GroupId::BUILTIN.map(|group| GroupLocation {
                    group,
                    ..location.clone()
                }),
            }
        }

        fn resilience(&self) -> Resilience<'_> {
            Resilience {
                view: &self.view,
                locations: &self.locations,
                heartbeats: &self.heartbeats,
                offline_after: Duration::from_secs(30),
            }
        }

        fn tolerated(&self) -> u32 {
            self.resilience().failures_tolerated()
        }
    }

    const FIVE: [u64; 5] = [1, 2, 3, 4, 5];

    #[test]
    fn each_missing_voter_or_copy_lowers_the_tolerated_failures() {
        assert_eq!(World::new("-", &[1], &[]).tolerated(), 0);
        assert_eq!(World::new("- - - -", &[1, 2, 3], &[]).tolerated(), 1);
        assert_eq!(World::new("- - - - -", &[1, 2, 3], &[]).tolerated(), 1);
        let faults: [fn(&mut World); 5] = [
            |world| world.heartbeats[0].1 = 6_000,
            |world| world.heartbeats[6].1 = 6_000,
            |world| world.locations[1].broken = vec![ReplicaId(2)],
            |world| world.heartbeats[1].2.awaiting_repair = vec![GroupId::FIRST],
            |world| world.heartbeats[6].2.repair.as_mut().unwrap().missing = 1,
        ];
        for (number, fault) in faults.into_iter().enumerate() {
            let mut world = World::new("- - - - - - -", &FIVE, &[]);
            assert_eq!(world.tolerated(), 2);
            fault(&mut world);
            assert_eq!(world.tolerated(), 1, "fault {number}");
        }
    }

    #[test]
    fn a_node_that_takes_no_chunks_lowers_the_tolerated_failures() {
        let mut world = World::new("- - -", &[1, 2, 3], &[]);
        assert_eq!(world.tolerated(), 1);
        world.heartbeats[1].2.chunk_space = Some(dfs_proto::ChunkSpace {
            total: 0,
            available: 0,
            is_full: true,
        });
        assert_eq!(world.tolerated(), 0);
    }

    #[test]
    fn three_failures_are_reported_only_when_voters_nodes_policies_and_chunks_have_them() {
        const LAYOUT: &str = "- - - - - - - - -";
        /// A fault, and the failures that everything and that new content then survive.
        type Case = (fn(&mut World), u32, u32);
        let cases: [Case; 7] = [
            (|_| {}, 3, 3),
            (|world| world.locations[1].voters.truncate(5), 2, 2),
            (|world| world.heartbeats[0].1 = 6_000, 2, 2),
            (
                |world| world.heartbeats[8].2.extensions = Default::default(),
                2,
                2,
            ),
            (
                |world| world.heartbeats[8].2.stored_chunks = StoredChunks::only_default(1, 1),
                2,
                3,
            ),
            (
                |world| {
                    let weak = vec![(dfs_core::types::DfsPath::root(), Redundancy::DEFAULT)];
                    world.heartbeats[0].2.extensions.set(&WeakPolicies(weak));
                },
                2,
                3,
            ),
            (
                |world| world.view = test_state_tolerating(3, test_nodes(LAYOUT), &["4x", "4+2"]),
                2,
                3,
            ),
        ];
        for (number, (fault, overall, of_new_content)) in cases.into_iter().enumerate() {
            let mut world = World::new(LAYOUT, &[1, 2, 3, 4, 5, 6, 7], &[]);
            world.view = test_state_tolerating(3, test_nodes(LAYOUT), &["6+3"]);
            for (_, _, heartbeat) in &mut world.heartbeats {
                heartbeat.extensions.set(&WeakPolicies::default());
            }
            fault(&mut world);
            let found = (world.tolerated(), world.resilience().of_new_content());
            assert_eq!(found, (overall, of_new_content), "case {number}");
        }
    }

    #[test]
    fn the_weakest_redundancy_limits_the_tolerated_failures() {
        let layout = "a a b b c c";
        for (policy, offline, of_policy, overall) in [
            ("4+2", &[][..], 2, 2),
            ("4+2", &[6], 1, 1),
            ("2+2", &[6], 2, 2),
            ("2+4", &[], 4, 2),
            ("5+1", &[], 1, 1),
            ("1x", &[], 0, 0),
        ] {
            let mut world = World::new(layout, &FIVE, offline);
            world.view = test_state_with(test_nodes(layout), offline, &[policy]);
            world.heartbeats[5].1 = 40_000 * offline.len() as u64;
            let by_redundancy = world.resilience().by_redundancy().0;
            assert_eq!(
                by_redundancy[&policy.parse().unwrap()],
                of_policy,
                "{policy}"
            );
            assert_eq!(world.tolerated(), overall, "{policy}");
            let note = format!("chunks with redundancy {policy} do not survive the loss of a zone");
            let is_weak = ["5+1", "1x"].contains(&policy);
            assert_eq!(
                world.resilience().notes().contains(&note),
                is_weak,
                "{policy}"
            );
        }
    }

    #[test]
    fn an_offline_node_is_replaced_only_once_all_others_have_scanned() {
        let mut world = World::new("- - - - - - -", &FIVE, &[7]);
        world.heartbeats[6].1 = 31_000;
        assert_eq!(world.tolerated(), 0);
        world.heartbeats[6].1 = 40_000;
        assert_eq!(world.tolerated(), 2);
    }

    #[test]
    fn a_domain_that_cannot_be_avoided_is_a_warning() {
        for (layout, voters, expected) in [
            (
                "@1 @1 @1",
                [1, 2, 3],
                "nodes 1, 2 and 3 share the same host",
            ),
            ("@1 @2 @2", [1, 2, 3], "nodes 2 and 3 share the same host"),
            ("a a b", [1, 2, 3], "nodes 1 and 2 share the same zone"),
            ("a@1 b@1 c", [1, 2, 3], "nodes 1 and 2 are on the same host"),
            (
                "a a b c",
                [1, 2, 3],
                "group 0 (/) has most of its replicas in one zone",
            ),
        ] {
            let warnings = World::new(layout, &voters, &[]).resilience().warnings();
            assert!(warnings[0].starts_with(expected), "{warnings:?}");
        }
        for layout in ["- - - - -", "a a a a a", "a a b b c", "@1 @1 @2 @2 @3"] {
            let world = World::new(layout, &FIVE, &[]);
            assert_eq!(world.resilience().warnings(), [""; 0], "{layout}");
            assert_eq!(world.resilience().notes(), [""; 0], "{layout}");
        }
    }

    #[test]
    fn three_voters_on_five_nodes_are_explained() {
        let world = World::new("@1 @1 @1 @2 @3", &[1, 4, 5], &[]);
        assert_eq!(world.resilience().warnings(), [""; 0]);
        let notes = world.resilience().notes();
        assert!(
            notes[0].contains("three of five would be in one host"),
            "{notes:?}"
        );
    }
}
