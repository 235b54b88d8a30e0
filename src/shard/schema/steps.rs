//! Pure: the commands for splits and merges, and the steps of cross-shard transactions, as they are
//! sent between shards and stored in their logs.

use crate::schema::cross_shard::{Blocker, Move, Participant, Reattachment, Staging};
use crate::schema::delegations::Depth;
use crate::schema::payload::{ChildJunction, Piece, SessionSlots};
use crate::schema::records::{DirRecord, IdRange, ParentLink};
use crate::schema::snapshot_home::{SnapshotTask, SnapshotTotals};
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::limits::{ATOMIC_BATCH_OPS_MAX, PARTICIPANTS_MAX, REQUEST_TOKENS_MAX};
use dfs_core::types::{
    ClusterIncarnation, DfsPath, FileId, GroupId, Inode, NameRange, NodeId, ReplicaId, Revision,
    ShardTime, Timestamp, TxnId, Uid, Usage,
};
use dfs_proto::delegation::{DelegationRequest, DelegationResponse, HolderId};
use dfs_proto::{LockToken, Op, OpResult};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub use dfs_access::Principal;

/// The command that makes a directory a shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    pub time: ShardTime,
    pub wall: Timestamp,
    /// The user who requested the split.
    pub user: Uid,
    pub path: DfsPath,
    pub new: NewShard,
    /// The shards attached below the directory, which are frozen to become the new shard's children.
    #[serde(deserialize_with = "codec::at_most::<_, _, PARTICIPANTS_MAX>")]
    pub frozen: Vec<Participant>,
    /// The [`Reattachment::digest`] of their reattachments.
    pub reattachments: u64,
}

/// The ids that the root group allocated for a new shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewShard {
    pub group: GroupId,
    /// Its initial voters.
    pub voters: Vec<(ReplicaId, NodeId)>,
    pub ids: IdRange,
}

/// The command that merges a child shard into this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Merge {
    pub time: ShardTime,
    pub wall: Timestamp,
    /// The user who requested the merge.
    pub user: Uid,
    pub path: DfsPath,
    /// The child, which is frozen.
    pub child: Participant,
    /// The copy of the child's tree.
    pub staging: Staging,
    /// The child's last revision.
    pub last: Revision,
}

/// The command that takes the names of a range back.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MergeRange {
    pub time: ShardTime,
    pub wall: Timestamp,
    /// The user who requested the merge.
    pub user: Uid,
    /// The range, and then the ranges that were split off it. All are frozen.
    #[serde(deserialize_with = "codec::at_most::<_, _, PARTICIPANTS_MAX>")]
    pub frozen: Vec<Participant>,
    /// The state of the frozen range.
    pub range: RangeState,
    /// The copy of its records.
    pub staging: Staging,
}

/// One shard's part of a divided directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeState {
    pub root: DirRecord,
    pub revision: Revision,
    /// `None`: the shard is that of the directory itself.
    pub parent: Option<GroupId>,
    /// The ranges that are its children.
    pub children: Vec<(GroupId, NameRange)>,
    /// A transaction may be about to change one of its names.
    pub has_intents: bool,
}

/// One step of a cross-shard transaction (two-phase commit).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnStep {
    /// Stores one piece of a tree that is moved or merged into this shard.
    Stage(Box<Stage>),
    /// Gives up a staged tree, unless a prepared operation uses it.
    Discard(Staging),
    /// Adopts session slots of a shard that is being merged or destroyed.
    AdoptSlots(Box<SessionSlots>),
    /// Prepares this shard's operations of a request.
    Prepare(Box<Prepare>),
    /// Freezes the shard because its parent link is about to change.
    Freeze(Box<Freeze>),
    /// Applies the coordinator's decision on a participant.
    Finish { txn: TxnId, decision: Decision },
    /// Returns the coordinator's decision. Aborts the transaction if it is undecided.
    Resolve(TxnId),
    /// Drops the coordinator's record, once the participant has applied the decision.
    Forget(TxnId),
    /// A step of a recovery from a lost quorum.
    Recover(Box<RecoveryStep>),
    /// Work on directory snapshots.
    Snapshot(Box<SnapshotTask>),
    /// Tells a frozen shard the usage elsewhere of the directory quotas that it is about to enter.
    EnterQuotas(Vec<(Inode, Usage)>),
    /// Changes the delegation table.
    Delegation(Box<DelegationStep>),
}

/// A change of the delegation table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DelegationStep {
    /// Grants, renews or ends a delegation for its holder.
    Request(Principal, DelegationRequest),
    /// Recalls the delegations that conflict with an access. Rejected if there is any.
    Recall(Access),
    /// Revokes all recalled delegations whose time is up.
    Revoke,
}

/// Paths that something is about to read or change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Access {
    pub paths: Vec<DfsPath>,
    pub depth: Depth,
    pub kind: AccessKind,
}

/// Who makes an [`Access`], and why.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessKind {
    /// A client's read. It ignores its own delegations, and those that its user cannot reach.
    ClientRead(Principal, Option<HolderId>),
    /// Another shard's read for a user, who may be the holder.
    ReadFor(Principal),
    /// A read for a snapshot or a cross-shard transaction.
    Read,
    /// A change of the shard's boundary or path. It conflicts with read delegations too.
    Change,
    /// A lock request that has met an expanded lock of this user. It conflicts with the user's delegations.
    ExpandedLock(Uid),
}

impl Access {
    /// Returns the access that makes `holder` shrink its expanded lock on a file.
    pub fn expanded_lock(path: &DfsPath, holder: Uid) -> Access {
        Access {
            paths: vec![path.clone()],
            depth: Depth::Entry,
            kind: AccessKind::ExpandedLock(holder),
        }
    }

    /// Returns an access to everything at and below a path.
    pub fn tree(path: DfsPath, kind: AccessKind) -> Access {
        Access {
            paths: vec![path],
            depth: Depth::Tree,
            kind,
        }
    }
}

impl From<DelegationStep> for TxnStep {
    fn from(step: DelegationStep) -> TxnStep {
        TxnStep::Delegation(Box::new(step))
    }
}

impl From<SnapshotTask> for TxnStep {
    fn from(task: SnapshotTask) -> TxnStep {
        TxnStep::Snapshot(Box::new(task))
    }
}

/// What a recovery from a lost quorum changes in a shard. A step that no longer fits the state
/// changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryStep {
    /// Raises the shard's incarnation.
    Raise {
        incarnation: ClusterIncarnation,
        /// Present if the shard may have lost entries: the ids that replace its unused ones.
        ids: Option<IdRange>,
    },
    /// Changes the shard's parent link to what its junction says. `None`: it is removed.
    Relink {
        from: Option<ParentLink>,
        to: Option<ParentLink>,
    },
    /// Attaches a shard that has no junction, and this root directory, in `lost+found`.
    Adopt {
        shard: GroupId,
        root: Inode,
        id: FileId,
    },
    /// Drops the junction of a child shard, without removing that shard.
    Detach(GroupId),
    /// Moves an exported entry that its target may have lost to `lost+found`. Names its hidden row.
    SalvageExport(Bytes),
    /// Aborts a prepared transaction whose commit may be lost, and moves the entries that it would
    /// have imported to `lost+found`.
    SalvageImports(TxnId),
    /// Gives new file ids to the entries in these rows, if they still have these ids. If an earlier file
    /// of the name has the id, only the earlier files get new ones.
    Renumber(Vec<(Bytes, FileId)>),
    /// Changes the file id of the shard's root to that of its junction, or of its divided directory.
    RenumberRoot { from: FileId, to: FileId },
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Decision {
    Abort,
    Commit {
        /// The id for the change rows, which is the same in all shards.
        id: TxnId,
        /// The highest fence of all shards that took part.
        fence: u64,
    },
}

/// A request to store one piece of a tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    /// As returned for the first piece. `None`: this is the first piece.
    pub staging: Option<Staging>,
    /// The ids that earlier pieces got here, by their ids in the source shard. Only those that this
    /// piece mentions.
    pub known: BTreeMap<u64, u64>,
    pub piece: Piece,
}

/// A request to prepare one participant's operations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepare {
    /// The shard that commits or aborts.
    pub coordinator: GroupId,
    pub user: Principal,
    /// A rejection fails all operations. Otherwise the rejected one is left out.
    pub atomic: bool,
    /// As [`Request::pinned_at`](crate::schema::command::Request::pinned_at), in the participant's
    /// shard time.
    pub pinned_at: Option<ShardTime>,
    /// Each operation; for a cross-shard rename, with this shard's half.
    #[serde(deserialize_with = "codec::at_most::<_, _, ATOMIC_BATCH_OPS_MAX>")]
    pub ops: Vec<(Op, Option<Move>)>,
    /// As [`CrossShard::not_empty`](crate::schema::cross_shard::CrossShard::not_empty).
    pub not_empty: BTreeMap<GroupId, Blocker>,
    /// The lock tokens of the request.
    #[serde(deserialize_with = "codec::at_most::<_, _, REQUEST_TOKENS_MAX>")]
    pub tokens: Vec<LockToken>,
    /// All of the small tree that the first operation brings. It is staged by this step, which saves
    /// a log entry, and becomes the `incoming` of that half.
    pub piece: Option<Piece>,
}

/// A request to freeze a shard while its parent link is changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Freeze {
    /// The shard that commits or aborts.
    pub coordinator: GroupId,
    /// The user who makes the change.
    pub user: Uid,
    pub reattachment: Reattachment,
    pub purpose: FreezePurpose,
}

/// Why a shard is frozen.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FreezePurpose {
    /// It gets another parent link, or is removed.
    Reattach,
    /// It is merged into its parent. Its locks and locked versions keep their paths, so they are no
    /// reason to reject that.
    Merge,
    /// Like `Merge`, for a name range.
    MergeRange,
}

/// The output of a transaction step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TxnOutput {
    /// The step has no output.
    Applied,
    Staged {
        staging: Staging,
        /// The ids that this piece got here, by their ids in the source shard.
        ids: BTreeMap<u64, u64>,
    },
    Prepared {
        /// `None`: nothing is prepared, because of the rejections in `results`.
        participant: Option<Participant>,
        /// The result that each operation has on commit. Those of an atomic request end at the
        /// first rejection.
        results: Vec<OpResult>,
        /// The child shards that must be frozen for the operations.
        #[serde(with = "crate::schema::shared_documents")]
        reattachments: Vec<Reattachment>,
    },
    /// The shard is frozen. Its child shards must be frozen next.
    Frozen {
        participant: Participant,
        #[serde(with = "crate::schema::shared_documents")]
        children: Vec<ChildJunction>,
    },
    Resolved(Decision),
    /// Like `Frozen`, with what the shard adds to the snapshot.
    FrozenForSnapshot {
        participant: Participant,
        children: Vec<GroupId>,
        totals: SnapshotTotals,
    },
    Delegation(DelegationResponse),
}
