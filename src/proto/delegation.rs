//! The messages of delegations: leases on subtrees, under which a client answers reads from its cache
//! and may queue changes. `docs/design/metadata/delegations.md` has the rules.

use dfs_core::types::{
    ClusterIncarnation, DfsPath, Extension, FileId, Gid, GroupId, LeaseId, Timestamp, Uid,
};
use serde::{Deserialize, Serialize};
use std::ops::{Range, RangeInclusive};

/// How long a grant or a renewal lasts, in milliseconds of shard time. A dead holder delays other
/// clients by this much.
pub const DELEGATION_TTL_MS: u64 = 5_000;
/// For how long after a recall the leader delegates nothing that covers the contended path, in
/// milliseconds.
pub const RECALL_BACKOFF_MS: u64 = 30_000;
/// How long the leader holds a [`DelegationRequest::AwaitRecall`], in milliseconds.
pub const RECALL_POLL_MS: u64 = 4_000;

/// Identifies one client's cache. It is random, secret, and valid only for the user who has acquired
/// the delegation.
///
/// As an extension of a [`Mutation`](crate::Mutation), it exempts the change from the holder's own
/// delegations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct HolderId(pub [u8; 16]);

impl Extension for HolderId {
    const TAG: u16 = 210;
}

/// What a delegation keeps other clients from doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DelegationMode {
    /// Their changes wait. They may hold read delegations too.
    Read,
    /// Their reads and lock requests wait as well.
    Write,
}

/// Names one grant of a delegation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegationToken {
    pub shard: GroupId,
    /// The directory. The delegation covers its attributes and everything below it.
    pub path: DfsPath,
    pub id: LeaseId,
    /// Distinguishes the grant from one that a delayed duplicate of its request has caused.
    pub fence: u64,
}

/// A request about a delegation, for the leader of its shard. Each is safe to repeat.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DelegationRequest {
    /// Never waits for another holder. The delegations of one holder may overlap.
    Acquire {
        path: DfsPath,
        /// Random, and new for each delegation.
        id: LeaseId,
        holder: HolderId,
        mode: DelegationMode,
    },
    /// Succeeds only if the delegation has kept other clients out ever since its grant.
    Renew(DelegationToken),
    /// Ends a delegation. Succeeds if it has ended already.
    Return(DelegationToken),
    /// Waits up to [`RECALL_POLL_MS`] for a recall.
    AwaitRecall(DelegationToken),
}

/// The response to a [`DelegationRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DelegationResponse {
    Granted(Box<DelegationGrant>),
    Renewed(TreeValidator),
    /// No grant, or no renewal. After the latter, the holder commits its queue and returns the
    /// delegation.
    Declined(Declined),
    Returned,
    /// The holder must return the delegation, or it has ended.
    Recalled,
    NotRecalled,
}

/// How far a declined request applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Declined {
    /// To this directory and its ancestors. One below it may be delegated.
    Directory,
    /// To everything below the directory too, for example because delegations are turned off.
    Subtree,
}

/// A new delegation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegationGrant {
    pub token: DelegationToken,
    pub validator: TreeValidator,
    /// The file ids for the entries that the holder queues. Empty for a read delegation.
    pub file_ids: Range<u64>,
    /// The leader's clock at the grant.
    pub time: Timestamp,
    /// The incarnation that new versions get.
    pub incarnation: ClusterIncarnation,
    /// The owner and the group of new entries.
    pub uid: Uid,
    pub gid: Gid,
    /// Whether the holder may rely on the rights of an administrator; false while any user has a quota.
    /// A renewal is declined if the user's rights have changed.
    pub is_admin: bool,
    /// A directory below has an administrator's setting, so removing or renaming a directory may be denied.
    pub has_admin_dirs: bool,
}

/// A hash of the state of a subtree and of the user's rights. If two grants or renewals of a path have
/// the same one, no read of that subtree has changed its result in between.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreeValidator(pub [u8; 16]);

/// Marks an atomic [`Mutation`](crate::Mutation) as changes that were queued under a write delegation.
/// After a revocation it runs like any other request, but keeps its file ids. It is rejected with
/// `Reason::DelegationRevoked` once the shard has forgotten the delegation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QueuedBatch {
    pub token: DelegationToken,
    /// The numbers of its first and last change, which ascend from 1. It succeeds without effect unless it
    /// starts after the last applied one. So a late batch and its halves never both apply.
    pub numbers: RangeInclusive<u64>,
    /// One for each operation.
    pub stamps: Vec<Stamp>,
}

impl Extension for QueuedBatch {
    const TAG: u16 = 211;
}

/// What the holder has told its caller about a queued operation, and the shard would otherwise choose.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    /// Takes the place of the leader's clock.
    pub time: Timestamp,
    /// The id of the entry that the operation creates. Ids ascend within the delegation's range.
    pub file_id: Option<FileId>,
}
