//! How nodes report on themselves: the handshake that starts each connection between two nodes,
//! and the heartbeat that every node sends to the root group's leader once a second.

use crate::admin::RepairInfo;
use crate::admin::load::ClusterLoad;
use crate::admin::redundancy::StoredChunks;
use crate::admin::status::{DiskStatus, HealthCheck, LostFiles, Traffic};
use bytes::Bytes;
use dfs_core::types::{
    ClusterIncarnation, Epoch, Extensions, GroupId, LogIndex, NodeId, ReplicaId, ShardTime,
    WallTime,
};
use serde::{Deserialize, Serialize};

/// The most nodes that one node pings at a time to check its links.
pub const PINGED_NODES_MAX: usize = 32;

/// Why a running node should not lead a group. Later variants are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Fault {
    /// It cannot reach a node that others reach.
    LinkDown,
    /// The disk of its data directory has no space for new data.
    DiskFull,
    /// Its wall clock differs from the majority's.
    ClockWrong,
    /// Other nodes cannot connect to its address.
    Unreachable,
    /// The disk of its data directory does not respond.
    DiskHung,
}

/// What a node has found out about itself and its links.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultReport {
    pub faults: Vec<Fault>,
    /// One of its disks makes no progress just now. That is not a fault yet.
    pub has_stalled_disk: bool,
    /// The nodes that respond to others, but not to this one.
    pub cut_off: Vec<NodeId>,
    /// The nodes that keep dialling this one, but respond neither to it nor to others.
    pub deaf: Vec<NodeId>,
}

impl FaultReport {
    /// Returns whether the node has this fault.
    pub fn has(&self, fault: Fault) -> bool {
        self.faults.contains(&fault)
    }

    /// Returns the worst fault that matters to a group's leader. The root group takes no data of
    /// users, so a full node can lead it.
    pub fn worst_for(&self, group: GroupId) -> Option<Fault> {
        let matters = |fault: &Fault| group != GroupId::ROOT || *fault != Fault::DiskFull;
        self.faults.iter().copied().filter(matters).max()
    }
}

/// One incarnation of a node: one run of its process. A start that the root group never confirmed
/// shares its number with the next start.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Incarnation {
    /// Number of starts on this data directory; 0: unknown.
    pub start: u64,
    /// Random value drawn at startup. Distinguishes copies of a data directory with the same start
    /// count.
    pub nonce: u64,
}

/// The first request on each connection between nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandshakeRequest {
    pub incarnation: Incarnation,
    /// The cluster's incarnation in the sender's view.
    pub cluster_incarnation: ClusterIncarnation,
    /// The sender's HOST:PORT.
    pub address: String,
    /// Cluster time on the sender.
    pub time: ShardTime,
    /// Ignored. The sender measures the rate of the link with it.
    pub padding: Bytes,
    pub extensions: Extensions,
}

/// The response to a [`HandshakeRequest`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HandshakeResponse {
    pub incarnation: Incarnation,
    /// The newest incarnation of the requester that the responder knows.
    pub requester_incarnation: Incarnation,
    /// The cluster's incarnation in the responder's view.
    pub cluster_incarnation: ClusterIncarnation,
    /// Cluster time on the responder.
    pub time: ShardTime,
    pub clock: ClockReport,
    pub extensions: Extensions,
}

/// The sender's wall clocks, in a [`HandshakeResponse`], a [`NodeHeartbeat`] or a
/// [`HeartbeatResponse`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClockReport {
    /// The clock of the sender's machine.
    pub host: WallTime,
    /// The time of the majority of the nodes; `None`: the sender has not learned it yet.
    pub majority: Option<WallTime>,
    /// Several clocks have agreed on `majority`. Otherwise it comes from one clock.
    pub is_agreed: bool,
}

/// The report that a node sends to the root group's leader once a second.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeHeartbeat {
    pub incarnation: Incarnation,
    /// Size in bytes of the file system that holds the data directory; 0 if it is unknown.
    pub disk_total: u64,
    pub disk_available: u64,
    /// `None` if all chunks are in the data directory.
    pub chunk_space: Option<ChunkSpace>,
    pub chunks: u64,
    pub chunk_bytes: u64,
    pub uptime_ms: u64,
    pub replicas: Vec<ReplicaReport>,
    pub repair: Option<RepairInfo>,
    /// The ring epoch for which the node is clean: it has all chunks that belong on it.
    pub clean_epoch: Epoch,
    /// The node's data directory contains the CA's key-encryption key.
    pub has_ca_kek: bool,
    /// Descriptions of corruption found on the node.
    pub corruption: Vec<String>,
    /// The root leader cannot connect to the node's address. Set by the root leader.
    pub is_unreachable: bool,
    /// Groups whose local replica is waiting for log repair.
    pub awaiting_repair: Vec<GroupId>,
    /// How far the node has received the group locations.
    pub location_cursor: LocationCursor,
    /// A digest of the online and offline nodes that it knows.
    pub liveness_digest: u64,
    /// Cluster time on this node.
    pub time: ShardTime,
    pub clock: ClockReport,
    /// `None`: `replicas` is complete, and no later heartbeat refers to it.
    pub replica_delta: Option<ReplicaDelta>,
    pub faults: FaultReport,
    /// The checks that the node has raised about itself.
    pub checks: Vec<HealthCheck>,
    /// `None` if the node has just started.
    pub traffic: Option<Traffic>,
    /// The data directory comes first.
    pub disks: Vec<DiskStatus>,
    pub stored_chunks: StoredChunks,
    /// Chunks that belong on the node, and that no node has except perhaps one that is offline.
    pub unavailable_chunks: u64,
    pub lost_files: LostFiles,
    pub extensions: Extensions,
}

/// Numbers the list of replicas in a [`NodeHeartbeat`], so that the next one can have only the
/// changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaDelta {
    /// Unique within the node's incarnation.
    pub number: u64,
    /// The heartbeat has only the groups that differ from the list with this number; `None`: all.
    pub base: Option<u64>,
    /// The groups of that list of which the node no longer has a replica.
    pub removed: Vec<GroupId>,
}

/// What a node tells a peer that probes it. While the root group is unreachable, this takes the
/// place of the root leader's heartbeat responses.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    /// Version of the node's cluster view.
    pub view: u64,
    pub heartbeat: NodeHeartbeat,
    /// The group of each replica that the node runs, as that replica knows it. A root replica adds
    /// the other registered shards, without voters.
    pub groups: Vec<GroupLocation>,
}

/// The space of a node's working chunk disks, with each file system counted once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkSpace {
    /// Bytes; 0 if all disks have failed.
    pub total: u64,
    pub available: u64,
    /// No disk takes new chunks.
    pub is_full: bool,
}

impl NodeHeartbeat {
    /// Returns the total and the available bytes of the file systems that hold the node's chunks.
    pub fn space_for_chunks(&self) -> (u64, u64) {
        match self.chunk_space {
            Some(space) => (space.total, space.available),
            None => (self.disk_total, self.disk_available),
        }
    }
}

/// A node's position in the stream of group location changes that the root leader publishes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocationCursor {
    /// Term of the root group; each leader restarts the numbering.
    pub term: u64,
    /// How many times the leader has restarted the stream in this term.
    pub round: u64,
    /// Number of the last change received.
    pub upto: u64,
}

/// The group locations that have changed since a node's cursor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocationDelta {
    pub cursor: LocationCursor,
    pub changed: Vec<GroupLocation>,
    pub destroyed: Vec<GroupId>,
    /// No more changes are pending. Groups that this term and round have not mentioned no longer
    /// exist.
    pub is_complete: bool,
}

/// The state of one replica, as reported in its node's heartbeat.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaReport {
    pub group: GroupId,
    pub replica: ReplicaId,
    pub term: u64,
    pub applied: LogIndex,
    pub is_leader: bool,
    /// The group's voters and their nodes. Only the leader reports them.
    pub voters: Vec<(ReplicaId, NodeId)>,
    /// The voters that remain voters whether or not a pending membership change commits.
    pub stable_voter_ids: Vec<ReplicaId>,
    pub learners: Vec<(ReplicaId, NodeId)>,
    /// The replica is unusable and must be replaced.
    pub broken: bool,
    /// Number of entries below the group's prefix. Only the leader reports it.
    pub entries: u64,
    pub bytes: u64,
    pub deletions: u64,
    /// Operations served per second. Only the leader reports it.
    pub rate: u64,
}

/// The root leader's response to a [`NodeHeartbeat`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HeartbeatResponse {
    /// Version of the newest cluster view.
    pub view: u64,
    pub liveness: LivenessDelta,
    pub groups: LocationDelta,
    /// Destroyed groups of which the node still has a replica.
    pub destroyed: Vec<GroupId>,
    /// Cluster time on the leader, which is at least that of every heartbeat it has received.
    pub time: ShardTime,
    pub clock: ClockReport,
    /// The leader has the node's complete list of replicas. If not, the node must send it.
    pub has_all_replicas: bool,
    /// `None`: the leader has no current figures.
    pub load: Option<ClusterLoad>,
    pub extensions: Extensions,
}

/// Which nodes are online and offline, according to the root leader.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LivenessDelta {
    /// The lists have only the nodes that have entered or left the sets of the heartbeat's digest.
    pub is_relative: bool,
    /// Nodes that sent a heartbeat within the last few seconds.
    pub online: Vec<NodeId>,
    /// Nodes that have been unresponsive for longer than the offline timeout.
    pub offline: Vec<NodeId>,
}

/// The replicas and leader of a group, as last reported to the root group's leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct GroupLocation {
    pub group: GroupId,
    pub prefix: String,
    pub leader: Option<NodeId>,
    pub term: u64,
    pub voters: Vec<(ReplicaId, NodeId)>,
    /// The voters that remain voters whether or not a pending membership change commits.
    pub stable_voter_ids: Vec<ReplicaId>,
    pub learners: Vec<(ReplicaId, NodeId)>,
    /// Replicas that their nodes report as needing replacement.
    pub broken: Vec<ReplicaId>,
    pub applied: LogIndex,
    pub entries: u64,
    pub bytes: u64,
    pub deletions: u64,
    /// Operations per second that the leader serves.
    pub rate: u64,
}

impl GroupLocation {
    /// Returns the voters and learners on a node.
    pub fn replicas_on(&self, node: NodeId) -> impl Iterator<Item = ReplicaId> {
        let members = self.voters.iter().chain(&self.learners);
        members.filter_map(move |(replica, on)| (*on == node).then_some(*replica))
    }

    /// Returns the voters that count when computing how many failures the group tolerates.
    pub fn stable_voters(&self) -> impl Iterator<Item = &(ReplicaId, NodeId)> {
        let is_stable =
            |(replica, _): &&(ReplicaId, NodeId)| self.stable_voter_ids.contains(replica);
        self.voters.iter().filter(is_stable)
    }
}
