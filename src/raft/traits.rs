//! The traits that this crate requires: a group's state machine and the transport to other nodes.
//! `node` implements them on `shard`, `store` and `net`.

use bytes::Bytes;
use dfs_core::codec::segments::Segments;
use dfs_core::error::Result;
use dfs_core::types::{GroupId, NodeId, ReplicaId};
use dfs_store::wal::LogPosition;
use futures::future::BoxFuture;
use std::any::Any;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The state machine's reply to one command, passed unchanged to the proposer.
pub type Reply = Box<dyn Any + Send + Sync>;

/// Passes the replies of the next entries to their proposers. It may be called from any thread.
pub type Responder = Arc<dyn Fn(Vec<Reply>) + Send + Sync>;

/// A committed entry to apply.
pub struct Committed {
    pub position: LogPosition,
    pub payload: CommittedPayload,
}

/// The payload of a committed entry.
pub enum CommittedPayload {
    /// A new leader's no-op entry, which only advances the applied position.
    Blank,
    Command(Bytes),
    /// Changes nothing, and names a position at which the replicas compare their states.
    HashMarker,
    /// The group's new membership, encoded. Stored with the applied position.
    Members(Bytes),
}

/// An applied position and the membership at that position, as stored with each flush.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedMark {
    /// Index 0 means an empty replica that is waiting for a snapshot.
    pub position: LogPosition,
    /// Encoded membership; empty if none is known.
    pub members: Bytes,
}

/// A snapshot built for sending: the complete state, spooled to a file.
pub struct BuiltRaftSnapshot {
    /// The exact position of the state in the snapshot.
    pub mark: AppliedMark,
    pub file: PathBuf,
    /// Length of the file.
    pub bytes: u64,
    /// Releases the file when dropped.
    pub guard: Box<dyn Any + Send + Sync>,
}

/// A snapshot received from another node and spooled to a file, not yet verified.
pub struct ReceivedRaftSnapshot {
    pub file: PathBuf,
    /// Releases the file when dropped.
    pub guard: Box<dyn Any + Send + Sync>,
}

/// A fully verified snapshot, stored so that it can be installed in one step.
pub struct StagedRaftSnapshot {
    /// The position recorded in the snapshot itself.
    pub mark: AppliedMark,
    /// Where the snapshot is staged. Opaque outside the state machine.
    pub location: Box<dyn Any + Send>,
}

/// The replicated state of one group, implemented by `node` on `shard` and `store`.
pub trait StateMachine: Send + Sync + 'static {
    /// Returns the applied position. The applied state may be only in memory; the log makes it
    /// durable.
    fn applied(&self) -> AppliedMark;
    /// Returns the position of the last synced flush. Entries up to it may be purged from the log.
    fn flushed(&self) -> AppliedMark;
    /// Returns whether corruption blocks applying for an unknown time. The log keeps accepting
    /// entries, because the group may need them.
    fn is_blocked_by_corruption(&self) -> bool;
    /// Applies entries in order, and passes one reply for each to `respond` once readers see its
    /// changes. An error stops the replica.
    fn apply(&self, entries: Vec<Committed>, respond: Responder) -> BoxFuture<'_, Result<()>>;

    /// Spools the current state to a file. Entries are applied concurrently.
    fn build_raft_snapshot(&self) -> BoxFuture<'_, Result<BuiltRaftSnapshot>>;
    /// Verifies a snapshot and copies it to a staging location, the slow part of receiving one.
    /// Entries are applied concurrently. The replica's state is unaffected, even after a crash.
    ///
    /// # Errors
    /// `corrupt` if the snapshot is corrupt or belongs to another group. Nothing of it is left
    /// behind.
    fn stage_raft_snapshot(
        &self,
        snapshot: ReceivedRaftSnapshot,
    ) -> BoxFuture<'_, Result<StagedRaftSnapshot>>;
    /// Replaces the state with a staged snapshot in one short, synced step, during which nothing is
    /// applied. On return the change is durable, and `applied` and `flushed` return the snapshot's
    /// mark. An error stops the replica, because its state would be unknown.
    fn install_raft_snapshot(
        &self,
        snapshot: StagedRaftSnapshot,
    ) -> BoxFuture<'_, Result<AppliedMark>>;
    /// Discards a staged snapshot that turned out to be unnecessary.
    fn discard_raft_snapshot(&self, snapshot: StagedRaftSnapshot) -> BoxFuture<'_, Result<()>>;
}

/// The source and destination of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Route {
    /// The node that hosts `to`.
    pub node: NodeId,
    pub group: GroupId,
    pub from: ReplicaId,
    pub to: ReplicaId,
}

/// How the transport may batch a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendMode {
    /// Send immediately. Used for entries, votes and ReadIndex rounds.
    Immediate,
    /// Send immediately, and do not make any other response wait for this one, which may not come
    /// until later messages have arrived.
    Unbatched,
    /// A heartbeat that may wait briefly for those of other groups to the same node. The round trip
    /// must still finish well within the heartbeat interval.
    Heartbeat,
}

/// Carries encoded Raft messages to another node.
pub trait PeerTransport: Send + Sync + 'static {
    /// Sends one message and returns the response from `RaftGroup::receive`. Both fit in a frame.
    /// The caller treats any error as "unreachable" and retries after a backoff. `timeout` is the
    /// time that the receiver may take; the transport adds the time on the network.
    fn call(
        &self,
        route: Route,
        mode: SendMode,
        message: Segments,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes>>;

    /// Returns the measured round-trip time to a node; zero if it is unknown. Must be cheap.
    fn round_trip(&self, node: NodeId) -> Duration;

    /// Returns the least round-trip time that timeouts must assume for a node, because the queue of
    /// a slow link can fill at any moment; zero for a fast link. Must be cheap.
    fn queue_allowance(&self, _node: NodeId) -> Duration {
        Duration::ZERO
    }

    /// Probes a node. Returns false as soon as it is seen to receive and to send, and true if it is
    /// not for at least `wait`. Time in which this process could not receive must not count.
    fn is_silent(&self, node: NodeId, wait: Duration) -> BoxFuture<'_, bool>;

    /// Sends a snapshot header and file, and returns the response from
    /// `RaftGroup::receive_raft_snapshot`, which arrives once the snapshot is installed. The
    /// transport decides on timeouts and stall detection. Dropping the future cancels the transfer.
    /// After any error, the caller retries later with a newly built snapshot.
    fn send_raft_snapshot<'a>(
        &'a self,
        route: Route,
        header: Bytes,
        snapshot: &'a BuiltRaftSnapshot,
    ) -> BoxFuture<'a, Result<Bytes>>;
}
