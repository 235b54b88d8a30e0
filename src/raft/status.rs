//! What a replica reports about its group: status and membership.

use dfs_core::types::{GroupId, NodeId, ReplicaId};
use dfs_store::wal::LogPosition;

/// The status of a group as one replica sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupStatus {
    pub group: GroupId,
    pub replica: ReplicaId,
    /// The leader, as far as this replica knows.
    pub leader: Option<ReplicaId>,
    pub term: u64,
    /// Index of the last applied entry.
    pub applied: u64,
    /// Index of the last entry in the log.
    pub last: u64,
    /// The voters and their nodes. Includes both sets during a joint configuration.
    pub voters: Vec<(ReplicaId, NodeId)>,
    /// The `voters` that remain voters whether or not a pending or uncommitted change succeeds. Any
    /// other voter cannot be relied on as a replacement yet.
    pub stable_voters: Vec<ReplicaId>,
    /// The members that receive all entries but do not vote.
    pub learners: Vec<(ReplicaId, NodeId)>,
}

/// A group's membership according to the latest membership entry in one replica's log, committed or
/// not.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Members {
    /// The voters. Includes both the old and the new set while `joint`.
    pub voters: Vec<(ReplicaId, NodeId)>,
    /// The members that receive all entries but do not vote.
    pub learners: Vec<(ReplicaId, NodeId)>,
    /// A voter change is in progress, and majorities of both sets must agree.
    pub joint: bool,
    /// Position of the membership entry; index 0 if none is known.
    pub at: LogPosition,
}

/// Whether a replica may lead, given the state of its node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Eligibility {
    /// It campaigns as usual.
    #[default]
    Eligible,
    /// It campaigns only if no other replica has won an election in time.
    LastResort,
    /// It cannot write its log, and behaves as if it had stopped: it knows no leader, sends no
    /// heartbeats, and rejects messages, proposals and read barriers.
    Suspended,
}

/// The role in which a replica is quiesced.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Quiesced {
    /// It leads, and these nodes need coalesced heartbeats.
    Leader(Vec<NodeId>),
    /// It follows a leader on this node.
    Follower(NodeId),
}

/// Is told when a replica quiesces, and with `None` when it wakes. It must not call the replica.
pub type QuiesceObserver = Box<dyn Fn(Option<Quiesced>) + Send>;
