//! The root leader's background task: opens a ring epoch when the nodes change, closes old epochs
//! once backfill is complete, and rotates the ticket keys.

use crate::cluster::liveness::{ONLINE_WITHIN, rejects_chunks};
use crate::cluster::topology::domains::stored_member;
use crate::cluster::view::epochs::{candidates, ring_epoch};
use crate::placement::component::Placement;
use crate::placement::eviction::{RingCandidate, nodes_after_eviction, nodes_of_last_epoch};
use crate::replica::group::RootGroup;
use dfs_core::error::{Code, Result};
use dfs_core::types::{Epoch, NodeId, Redundancy, ShardTime};
use dfs_env::worker::{Errors, Worker};
use dfs_proto::{NodeHeartbeat, NodeInfo, NodeState, RedundanciesInUse, RingEpoch};
use dfs_ring::{Candidate, Member, Standing};
use dfs_root::{RootCommand, TicketKey};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// Interval between the leader's checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(300);
/// Age, in root group time, at which the newest ticket key is rotated. Three keys are kept, so a
/// ticket's key stays valid for twice this long.
const TICKET_KEY_ROTATION_MS: u64 = 24 * 3_600_000;
/// A node that is unresponsive for this long is left out of the next epoch.
const RING_EVICTION_AFTER: Duration = Duration::from_secs(30 * 60);

/// The cluster time at which the leader first saw each node that is outside the ring.
type Arrivals = BTreeMap<NodeId, ShardTime>;

/// Runs the root group leader's background work.
#[derive(Default)]
pub(crate) struct EpochWorker {
    arrivals: Arrivals,
}

impl Worker for EpochWorker {
    type Component = Placement;
    const NAME: &'static str = "ring epochs";

    async fn wait(&mut self, placement: &Arc<Placement>) {
        placement.env.wait_for_tick(CHECK_INTERVAL).await;
    }

    async fn work(&mut self, placement: &Arc<Placement>, errors: &Errors) {
        let Some(root) = placement.replicas.leading_root() else {
            self.arrivals.clear();
            return;
        };
        match placement
            .maintain_epochs_and_keys(&root, &mut self.arrivals)
            .await
        {
            Ok(()) => {}
            Err(error) if error.code.is_retryable() || error.code == Code::Unavailable => {}
            Err(error) => {
                tracing::warn!(%error, "root group maintenance failed; retrying soon");
                errors.record(&error);
            }
        }
    }
}

impl Placement {
    async fn maintain_epochs_and_keys(
        &self,
        root: &RootGroup,
        arrivals: &mut Arrivals,
    ) -> Result<()> {
        let (nodes, epochs, keys, record) = root.read(|view| {
            let record = dfs_root::cluster(view)?;
            let keys = dfs_root::ticket_keys(view)?;
            Ok((
                dfs_root::nodes(view)?,
                dfs_root::ring_epochs(view)?,
                keys,
                record,
            ))
        })?;
        let none = || dfs_ring::Epoch {
            epoch: Epoch(0),
            base: 1,
            members: Vec::new(),
        };
        let current = epochs.last().map_or_else(none, ring_epoch);
        let newest = current.epoch;
        let in_use = RedundanciesInUse::of(&record.extensions);
        let width = in_use.widest().map_or(0, Redundancy::width);
        let in_ring = occupants(&current.members);
        let mut wanted = self.desired_ring_nodes(root, &nodes, &in_ring, width);
        let is_last = epochs.len() + 1 >= dfs_root::EPOCHS_OPEN_MAX;
        if is_last {
            wanted = nodes_of_last_epoch(&in_ring, wanted, width);
        }
        let members =
            current.next_members(&self.ring_candidates(root, &nodes, &in_ring, &wanted, arrivals));
        let wanted = occupants(&members);
        if members != current.members
            && epochs.len() < dfs_root::EPOCHS_OPEN_MAX
            && !(is_last && in_ring.is_subset(&wanted))
            && !wanted.is_empty()
        {
            tracing::info!(after = %newest, members = wanted.len(), "opening a new ring epoch");
            let next = current.next(members)?;
            let command = RootCommand::OpenEpoch {
                after: newest,
                base: next.base,
                members: next.members.into_iter().map(stored_member).collect(),
            };
            root.propose(command).await?;
            return Ok(());
        }
        if epochs.len() > 1 && self.is_newest_epoch_clean(root, &nodes, &epochs, &wanted, &in_use) {
            tracing::info!(epoch = %newest, "backfill is complete; closing older epochs");
            root.propose(RootCommand::CloseBefore(newest)).await?;
        }
        let now = root.time().max(record.time);
        let age = keys.last().map_or(u64::MAX, |key| now.since(key.created));
        if age >= TICKET_KEY_ROTATION_MS {
            let mut key = [0; 32];
            self.env.rng.fill(&mut key);
            let new = TicketKey {
                epoch: keys.last().map_or(0, |key| key.epoch) + 1,
                key,
                created: now,
            };
            root.propose(RootCommand::AddTicketKey(new)).await?;
        }
        Ok(())
    }

    /// Returns the nodes that should store chunks: members with a weight that are online, or are
    /// already in the ring and are not evicted. `width` is that of the widest listed redundancy.
    fn desired_ring_nodes(
        &self,
        root: &RootGroup,
        nodes: &[NodeInfo],
        in_ring: &BTreeSet<NodeId>,
        width: usize,
    ) -> BTreeSet<NodeId> {
        let now = self.env.clock.now();
        let liveness = self.cluster.liveness(root);
        let online = liveness.online(now);
        let eligible = nodes
            .iter()
            .filter(|info| info.state == NodeState::Member && info.weight > 0)
            .filter(|info| online.contains(&info.node) || in_ring.contains(&info.node));
        let candidates = eligible.map(|info| {
            let last = liveness.last(info.node, now);
            let space = last.and_then(|(_, heartbeat)| heartbeat.chunk_space);
            RingCandidate {
                node: info.node,
                is_in_ring: in_ring.contains(&info.node),
                is_silent: liveness.unresponsive_for(info.node, now) >= RING_EVICTION_AFTER,
                has_disk: space.is_none_or(|space| space.total > 0),
            }
        });
        nodes_after_eviction(candidates.collect(), width)
    }

    /// Describes the nodes for the next epoch.
    ///
    /// A new node may be meant for one that has died a moment ago, and still counts as online. So it
    /// waits until each node of its rack has sent a heartbeat since its arrival, or is offline.
    fn ring_candidates(
        &self,
        root: &RootGroup,
        nodes: &[NodeInfo],
        in_ring: &BTreeSet<NodeId>,
        wanted: &BTreeSet<NodeId>,
        arrivals: &mut Arrivals,
    ) -> Vec<Candidate> {
        let time = self.cluster.peers().clock().now();
        let is_outside =
            |info: &&NodeInfo| info.state != NodeState::Removed && !in_ring.contains(&info.node);
        let arrival = |node: NodeId| (node, arrivals.get(&node).copied().unwrap_or(time));
        let outside = nodes.iter().filter(is_outside);
        *arrivals = outside.map(|info| arrival(info.node)).collect();
        let now = self.env.clock.now();
        let offline_after = self.cluster.offline_after();
        let liveness = self.cluster.liveness(root);
        let staying = in_ring & wanted;
        let offline = liveness.offline(staying.iter().copied(), now, offline_after);
        let may_be_dead = |old: &NodeInfo, since: ShardTime| {
            let last = liveness.last(old.node, now);
            staying.contains(&old.node)
                && old.node != self.local.id
                && !offline.contains(&old.node)
                && last.is_none_or(|(_, heartbeat)| heartbeat.time <= since)
        };
        let must_wait = |new: &NodeInfo, since: ShardTime| {
            let is_neighbor = |old: &&NodeInfo| old.zone == new.zone && old.rack == new.rack;
            let mut neighbors = nodes.iter().filter(is_neighbor);
            neighbors.any(|old| may_be_dead(old, since))
        };
        candidates(nodes, &|info| match arrivals.get(&info.node) {
            _ if !wanted.contains(&info.node) => Standing::Unwanted,
            _ if offline.contains(&info.node) => Standing::Offline,
            Some(since) if must_wait(info, *since) => Standing::Waiting,
            _ => Standing::Wanted,
        })
    }

    /// Returns whether the nodes of the newest epoch have the chunks that they should; see
    /// [`can_close_old_epochs`].
    fn is_newest_epoch_clean(
        &self,
        root: &RootGroup,
        nodes: &[NodeInfo],
        epochs: &[RingEpoch],
        wanted: &BTreeSet<NodeId>,
        in_use: &RedundanciesInUse,
    ) -> bool {
        let Some(newest) = epochs.last() else {
            return false;
        };
        let at_epoch_limit =
            no_node_is_leaving(nodes, epochs) && epochs.len() + 1 >= dfs_root::EPOCHS_OPEN_MAX;
        let now = self.env.clock.now();
        let liveness = self.cluster.liveness(root);
        let owners = occupants(&ring_epoch(newest).members);
        let members = owners.into_iter().map(|node| {
            let last = liveness.last(node, now);
            BackfillStatus {
                wanted: wanted.contains(&node),
                clean: last.is_some_and(|(_, heartbeat)| heartbeat.clean_epoch >= newest.epoch),
                full: last.is_some_and(|(_, heartbeat)| rejects_chunks(heartbeat)),
                unresponsive_for: liveness.unresponsive_for(node, now),
                clean_scan_age: last
                    .and_then(|(age, heartbeat)| Some(age + last_clean_scan_age(heartbeat)?)),
            }
        });
        let members: Vec<BackfillStatus> = members.collect();
        can_close_old_epochs(
            &members,
            self.cluster.offline_after() + ONLINE_WITHIN,
            at_epoch_limit,
            in_use,
        )
    }
}

/// Returns the nodes that store chunks.
fn occupants(members: &[Member]) -> BTreeSet<NodeId> {
    let occupied = members.iter().filter(|member| member.is_occupied());
    occupied.map(|member| member.node).collect()
}

/// Returns whether closing the older epochs makes no node removable together with its copies. A
/// draining node would become removable, and so would one whose weight was set to zero while it is
/// in an open epoch.
fn no_node_is_leaving(nodes: &[NodeInfo], epochs: &[RingEpoch]) -> bool {
    let is_placed = |id: NodeId| {
        let mut members = epochs.iter().flat_map(|epoch| &epoch.members);
        members.any(|member| member.node == id && member.vacated.is_none())
    };
    nodes.iter().all(|node| match node.state {
        NodeState::Member => node.weight > 0 || !is_placed(node.node),
        NodeState::Draining => false,
        NodeState::Removed | NodeState::Joining => true,
    })
}

/// Backfill status of one node of the newest epoch.
#[derive(Clone, Copy, Debug)]
struct BackfillStatus {
    /// The node will store chunks in the next epoch too.
    wanted: bool,
    /// The node has reported that it has all its chunks.
    clean: bool,
    /// The node has no space to fetch anything.
    full: bool,
    unresponsive_for: Duration,
    /// Time since the start of its last complete scan, if that scan left nothing to fetch.
    clean_scan_age: Option<Duration>,
}

/// Returns how long before this heartbeat the node started its last complete scan, if only lost
/// chunks were missing.
fn last_clean_scan_age(heartbeat: &NodeHeartbeat) -> Option<Duration> {
    let repair = heartbeat.repair.as_ref()?;
    let ago = repair.counted_ms_ago?;
    (repair.missing == repair.lost).then(|| Duration::from_millis(ago))
}

/// Returns whether the epochs before the newest can be closed. An unresponsive node has not
/// reported clean, so they stay open until it returns or a newer epoch drops it.
///
/// At the limit of open epochs, that newer epoch never comes. So a node that is no longer wanted
/// counts as clean if another owner of each chunk has reported clean. If so many of them are not
/// clean that they could be all owners of a chunk, handoff nodes must cover for those that are
/// gone. Every remaining node must then have started a scan after all nodes knew which are gone,
/// that is, `known_after` past their last heartbeat.
///
/// A full node may never become clean, and is not waited for either; it fetches its copies once it
/// has space. Until then two other owners must have each chunk, so that removing a drained node
/// leaves no chunk with a single copy. One other owner is enough with `at_epoch_limit`, which means
/// that no new epoch can be opened and no node is leaving. Unresponsive owners do not count here,
/// whatever they reported earlier.
///
/// These numbers are those of replicas. An erasure code needs k owners where they need one, and the
/// condition must hold for every redundancy in use.
fn can_close_old_epochs(
    members: &[BackfillStatus],
    known_after: Duration,
    at_epoch_limit: bool,
    in_use: &RedundanciesInUse,
) -> bool {
    let unclean: Vec<&BackfillStatus> = members.iter().filter(|member| !member.clean).collect();
    if unclean.iter().any(|member| member.wanted && !member.full) {
        return false;
    }
    let mut lacking = unclean.len();
    if unclean.iter().any(|member| member.wanted) {
        let is_unresponsive =
            |member: &&BackfillStatus| member.clean && member.unresponsive_for > known_after;
        lacking += members.iter().filter(is_unresponsive).count() + usize::from(!at_epoch_limit);
    }
    let is_readable = |redundancy: &Redundancy| {
        lacking + redundancy.needed() <= redundancy.width().min(members.len())
    };
    if unclean.is_empty()
        || is_readable(&Redundancy::DEFAULT) && in_use.listed.iter().all(is_readable)
    {
        return true;
    }
    let is_gone =
        |member: &&BackfillStatus| !member.wanted && member.unresponsive_for > known_after;
    let (gone, others): (Vec<&BackfillStatus>, Vec<&BackfillStatus>) =
        members.iter().partition(is_gone);
    let last = gone.iter().map(|member| member.unresponsive_for).min();
    let known_for = last.unwrap_or_default().saturating_sub(known_after);
    let has_scanned =
        |member: &&BackfillStatus| member.clean_scan_age.is_some_and(|ago| ago < known_for);
    others
        .iter()
        .all(|member| member.clean && has_scanned(member))
}

#[cfg(test)]
mod tests {
    use super::*;
    use dfs_proto::Incarnation;

    const KNOWN_AFTER: Duration = Duration::from_secs(35);

    /// A responsive node that started a clean scan this many seconds ago.
    fn clean_node(counted: u64) -> BackfillStatus {
        BackfillStatus {
            wanted: true,
            clean: true,
            full: false,
            unresponsive_for: Duration::from_secs(1),
            clean_scan_age: Some(Duration::from_secs(counted)),
        }
    }

    /// A removed node that never became clean and died this many seconds ago.
    fn removed_node(silence: u64) -> BackfillStatus {
        BackfillStatus {
            wanted: false,
            clean: false,
            full: false,
            unresponsive_for: Duration::from_secs(silence),
            clean_scan_age: None,
        }
    }

    fn can_close(members: &[BackfillStatus]) -> bool {
        can_close_old_epochs(members, KNOWN_AFTER, false, &RedundanciesInUse::default())
    }

    fn can_close_at_limit(members: &[BackfillStatus]) -> bool {
        can_close_old_epochs(members, KNOWN_AFTER, true, &RedundanciesInUse::default())
    }

    #[test]
    fn the_weakest_redundancy_decides_whether_an_epoch_waits_for_a_full_node() {
        let mut members = [clean_node(900); 6];
        members[0].clean = false;
        members[0].full = true;
        for (redundancy, expected) in [
            ("4+2", [true, true]),
            ("2+1", [false, true]),
            ("5+2", [false, true]),
            ("1x", [false, false]),
        ] {
            let mut in_use = RedundanciesInUse::default();
            in_use.insert(redundancy.parse().unwrap());
            let closes = |at_limit| can_close_old_epochs(&members, KNOWN_AFTER, at_limit, &in_use);
            assert_eq!([false, true].map(closes), expected, "{redundancy}");
        }
    }

    #[test]
    fn an_epoch_waits_for_nodes_that_are_wanted() {
        assert!(can_close(&[
            clean_node(900),
            clean_node(900),
            clean_node(900)
        ]));
        let unclean = BackfillStatus {
            clean: false,
            ..clean_node(900)
        };
        assert!(!can_close(&[clean_node(900), clean_node(900), unclean]));
        assert!(can_close(&[
            clean_node(900),
            clean_node(900),
            removed_node(1),
            removed_node(1)
        ]));
    }

    #[test]
    fn a_full_node_keeps_no_epoch_open_if_two_others_have_its_chunks() {
        let full = BackfillStatus {
            clean: false,
            full: true,
            ..clean_node(900)
        };
        assert!(can_close(&[clean_node(900), clean_node(900), full]));
        assert!(can_close(&[
            clean_node(900),
            clean_node(900),
            clean_node(900),
            full
        ]));
        let few = [
            vec![clean_node(900), full],
            vec![clean_node(900), clean_node(900), full, full],
            vec![clean_node(900), clean_node(900), full, removed_node(600)],
        ];
        for members in few {
            assert!(!can_close(&members), "one copy is left: {members:?}");
            assert!(can_close_at_limit(&members), "{members:?}");
        }
        let nowhere = [clean_node(900), full, full, full];
        assert!(!can_close_at_limit(&nowhere));
        let dead = BackfillStatus {
            unresponsive_for: Duration::from_secs(600),
            ..clean_node(900)
        };
        assert!(
            !can_close(&[clean_node(900), dead, full]),
            "one copy can be read"
        );
        assert!(can_close_at_limit(&[clean_node(900), dead, full]));
        assert!(!can_close_at_limit(&[dead, dead, full]));
        assert!(can_close(&[clean_node(900), dead, clean_node(900)]));
    }

    #[test]
    fn draining_and_newly_weightless_nodes_count_as_leaving() {
        let epoch = RingEpoch {
            epoch: Epoch(1),
            base: 1,
            members: vec![stored_member(Member::new(NodeId(1), 1))],
            extensions: Default::default(),
        };
        let stays = |id, weight, state| {
            let node = NodeInfo {
                node: NodeId(id),
                address: String::new(),
                zone: String::new(),
                rack: String::new(),
                incarnation: Incarnation::default(),
                version: String::new(),
                weight,
                state,
                extensions: Default::default(),
            };
            no_node_is_leaving(&[node], std::slice::from_ref(&epoch))
        };
        assert!(stays(1, 1, NodeState::Member));
        assert!(!stays(1, 0, NodeState::Member));
        assert!(stays(2, 0, NodeState::Member), "it holds no chunks");
        assert!(!stays(1, 1, NodeState::Draining));
        assert!(stays(1, 0, NodeState::Removed));
    }

    #[test]
    fn a_lost_rack_keeps_no_epoch_open() {
        let rack = [removed_node(600), removed_node(600), removed_node(135)];
        let with = |others: &[BackfillStatus]| can_close(&[&rack[..], others].concat());
        assert!(with(&[clean_node(99), clean_node(5)]));
        assert!(
            !with(&[clean_node(101), clean_node(5)]),
            "the scan started before the last failure was known"
        );
        let lacks = BackfillStatus {
            clean_scan_age: None,
            ..clean_node(5)
        };
        assert!(!with(&[clean_node(5), lacks]));
        // A responsive node that is leaving must finish its own backfill.
        let leaves = BackfillStatus {
            unresponsive_for: Duration::from_secs(1),
            ..removed_node(1)
        };
        assert!(!with(&[clean_node(5), leaves]));
        assert!(!can_close(&[
            removed_node(30),
            removed_node(30),
            removed_node(30),
            clean_node(5)
        ]));
    }
}
