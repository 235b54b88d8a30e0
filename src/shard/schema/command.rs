//! Pure: the commands in a shard's log, and their outputs.
//!
//! Clients send [`Mutation`]s. The leader turns each into a [`Request`], collects those into a
//! [`Proposal`], stamps it with shard time and wall clock time, and proposes it as one log entry.

use crate::schema::cross_shard::CrossShard;
use crate::schema::quotas::{HistoryItem, QuotaTask};
use crate::schema::ranges::CountedRange;
use crate::schema::records::IdRange;
pub use crate::schema::steps::Principal;
use crate::schema::steps::{Merge, MergeRange, Split, TxnOutput, TxnStep};
use bytes::Bytes;
use dfs_core::types::{
    FileVersion, GroupId, Inode, Name, NameRange, PinId, Revision, ShardTime, Timestamp, Uid,
};
use dfs_proto::{Mutation, OpResult, Rejection};
use serde::{Deserialize, Serialize};

/// One log entry of a shard. Unknown variants stop the replica.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Applies client requests, maintenance tasks and steps of cross-shard transactions.
    Propose(Proposal),
    /// Raises the state machine version, which enables that version's behaviour in `apply`. Does
    /// nothing while the shard has a prepared transaction.
    StateMachine(u32),
    /// Makes a directory a shard of its own. The output has the form of a proposal with one
    /// operation.
    Split(Split),
    /// Merges a child shard into this one. The output has the form of a proposal with one
    /// operation.
    Merge(Merge),
    /// Like `Split`, for these names of the shard's root.
    SplitRange(Split, Box<CountedRange>),
    /// Like `Merge`, for a name range.
    MergeRange(Box<MergeRange>),
    /// Starts to record the changes of these names of the shard's root, for their split. The output has
    /// the form of a proposal with one operation.
    CountRange(ShardTime, NameRange),
}

/// The work of one log entry, with the leader's clocks. It is applied in the order of the fields.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Proposal {
    /// Shard time as the leader counted it. The state keeps the maximum of this and its own.
    pub time: ShardTime,
    pub wall: Timestamp,
    pub requests: Vec<Request>,
    pub tasks: Vec<MaintenanceTask>,
    pub steps: Vec<TxnStep>,
}

/// A client's mutation, with what the leader has added to it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// As the client sent it, except that embedded content may have become chunks.
    pub mutation: Mutation,
    pub user: Principal,
    /// Shard time just before the leader confirmed the request's chunks or prepared other shards;
    /// `None` if it did neither. See [`CHUNK_PIN_MS`].
    pub pinned_at: Option<ShardTime>,
    /// What other shards have prepared for it.
    pub cross_shard: CrossShard,
}

/// A request whose chunks were confirmed longer ago than this is not executed, because the chunks
/// may be deleted. Longer than confirming takes, and much shorter than the shortest grace period of
/// a chunk.
pub const CHUNK_PIN_MS: u64 = 20_000;

/// Work that the leader proposes outside any session. Each task is idempotent and bounded.
///
/// The leader selects the rows of tree tables, because on some replicas these tables also hold
/// other shards' rows. The state machine checks again that each row is its own and is due.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MaintenanceTask {
    /// Purges up to `records` records of the deletions with these keys, if they are due or `now` is
    /// set.
    Purge {
        rows: Vec<Bytes>,
        records: u32,
        now: bool,
    },
    /// Drops the uploads with these keys if they have expired.
    DropUploads(Vec<Bytes>),
    /// Drops the versions past retention of these files (directory, name). In a versioned tree, makes
    /// their versions count against quotas instead.
    DropVersions(Vec<(Inode, Name)>),
    /// Drops up to `records` records of the released rows with these keys, if they are due and not
    /// pinned.
    DropReleased { rows: Vec<Bytes>, records: u32 },
    /// Shortens the delay of everything that has been released so far to `RELEASE_DELAY_MIN_MS`.
    ReleaseEarly,
    /// Creates, extends or removes a user's pin. Also applied while the shard is frozen or removed.
    Pin {
        inode: Inode,
        version: FileVersion,
        pin: PinId,
        user: Uid,
        release: bool,
    },
    /// Drops the pins with these keys if they have expired.
    DropPins(Vec<Bytes>),
    /// Drops at most this many session slots that are older than the horizon or, oldest first,
    /// exceed the row limit.
    ExpireSessionSlots { slots: u32 },
    /// Drops at most `rows` change rows, up to revision `upto`.
    TrimChanges { upto: Revision, rows: u32 },
    /// Sets the shard's next range of ids, unless it has one or has had this one.
    AddIds(IdRange),
    /// Adds the checksum and deletion count that this shard inherited in its split to the header.
    Reconcile {
        content_checksum: u64,
        deletions: u64,
    },
    /// Subtracts the checksum and deletion count that a child shard inherited from the header.
    ReconcileChild {
        shard: GroupId,
        content_checksum: u64,
        deletions: u64,
    },
    /// Drops the rows of a child shard that was destroyed after its junction was purged.
    ForgetChild(GroupId),
    /// Drops the records of locks, advisory locks and delegations with these keys if they are due.
    DropLeases(Vec<Bytes>),
    /// Drops the directories whose records have these keys, and then their ancestors, if they are
    /// implicit and hold nothing.
    PruneDirs(Vec<Bytes>),
    /// Drops up to `records` of the history rows with these keys, if no snapshot needs them.
    DropHistory { rows: Vec<Bytes>, records: u32 },
    /// Gives up what no snapshot needs of up to `records` of the retained rows with these keys.
    ReleaseRetained { rows: Vec<Bytes>, records: u32 },
    /// Updates the quota table.
    Quotas(QuotaTask),
    /// Clears `VersionHistory::may_be_locked` in the entries and marker rows with these keys, if all
    /// their locks have ended.
    ClearRetentions(Vec<Bytes>),
    /// Erases these old versions unless they are versioned history, and makes these deletions due.
    Evict(Vec<HistoryItem>),
}

/// The output of applying one command.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ApplyOutput {
    /// For each request of the proposal, in order, one result per operation.
    pub requests: Vec<Vec<OpResult>>,
    /// The progress of each maintenance task.
    pub tasks: Vec<MaintenanceProgress>,
    /// One result per transaction step.
    pub steps: Vec<Result<TxnOutput, Rejection>>,
}

/// The output of one maintenance task.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceProgress {
    /// Number of records, rows or uploads dropped.
    pub dropped: u64,
    /// The task is not finished. For a pin: the shard has too many, so it was not created.
    pub more: bool,
}
