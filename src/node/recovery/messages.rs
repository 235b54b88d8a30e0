//! Pure: what the node that drives a recovery and the survivors send each other, inside
//! `PeerRequest::Recovery`. Each request is safe to repeat.

use crate::replica::lifecycle::recovery::ForceVoter;
use dfs_core::types::{ClusterIncarnation, GroupId, NodeId, ReplicaId};
use dfs_proto::ClusterView;
use dfs_shard::schema::steps::RecoveryStep;
use dfs_shard::txn::survey::{MoveId, ShardSurvey};
use dfs_store::recovery_file::Ban;
use dfs_store::wal::LogPosition;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

/// A request to one survivor. The response is an `Option<NodeSurvey>`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Request {
    /// Changes nothing, and is the only request whose response is not `None`.
    Survey(Questions),
    Ban(Ban),
    /// Rejected unless the survivor's ban has this incarnation.
    Act(ClusterIncarnation, Action),
}

/// What a survey asks in addition to the state of the replicas.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Questions {
    /// The version of the driver's cluster view.
    pub view: u64,
    /// The nodes that the survivor tries to reach.
    pub probe: BTreeSet<NodeId>,
    /// The moves of which shard leaders report whether they arrived.
    pub moved: BTreeSet<MoveId>,
}

/// A change to a survivor's replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Action {
    SetAside(Vec<(GroupId, ReplicaId)>),
    Force(ForceVoter),
    /// Sent to the shard's leader.
    Change(GroupId, Box<RecoveryStep>),
}

/// The report of one survivor.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct NodeSurvey {
    pub ban: Ban,
    /// The incarnation in its cluster view.
    pub incarnation: ClusterIncarnation,
    /// Its cluster view, if that is newer than the driver's.
    pub view: Option<ClusterView>,
    /// The probed nodes that responded.
    pub responding: Vec<NodeId>,
    pub replicas: BTreeMap<GroupId, ReplicaSurvey>,
    /// The highest replica id that it has removed, of each group that it has no replica of.
    pub tombstones: BTreeMap<GroupId, ReplicaId>,
}

/// The report on one replica.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct ReplicaSurvey {
    pub replica: ReplicaId,
    pub state: ReplicaState,
    /// It was found to have lost records or its log.
    pub is_broken: bool,
    /// Where its intact log ends. Index 0: it has no records.
    pub last: LogPosition,
    /// The highest term that it knows of.
    pub term: u64,
    /// The voters of its latest membership: one set, or two during joint consensus.
    pub voter_sets: Vec<Vec<(ReplicaId, NodeId)>>,
    /// Its applied state; `None` if that cannot be read.
    pub contents: Option<Contents>,
}

/// Whether a replica takes part in its group.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum ReplicaState {
    /// It has just passed a read barrier, so it has a quorum and its contents are current.
    Leader,
    /// It votes, or is about to start.
    Open,
    /// It cannot run, because its log or its records are corrupt.
    #[default]
    Closed,
    SetAside,
}

/// What a replica's records say about the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Contents {
    Root(RootSurvey),
    Shard(ShardSurvey),
}

/// The state of the root group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RootSurvey {
    pub incarnation: ClusterIncarnation,
    /// The registered child shards, with their paths.
    pub shards: BTreeMap<GroupId, String>,
    pub destroyed: BTreeSet<GroupId>,
}
