//! The types that openraft is instantiated with, and conversions to and from ours.

use crate::traits::Reply;
use bytes::Bytes;
use dfs_core::types::{LogIndex, NodeId};
use dfs_store::wal::LogPosition;
use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::type_config::alias;
use openraft::vote::RaftVote;
use std::fmt;

/// Tokio with a seeded RNG. `RaftGroup::start` draws the seed from the
/// environment, and the tasks that openraft spawns derive theirs from it, so simulations are
/// reproducible. It also keeps openraft from using the operating system's random devices.
#[allow(deprecated)] // The crate that defines this type is not a direct dependency.
pub(crate) type Runtime = DeterministicRng<openraft::impls::TokioRuntime>;

openraft::declare_raft_types!(
    pub(crate) Types:
        D = Command,
        R = ApplyResponse,
        NodeId = u64,
        Node = NodeId,
        AsyncRuntime = Runtime,
);

pub(crate) type Entry = alias::EntryOf<Types>;
pub(crate) type LogId = alias::LogIdOf<Types>;
pub(crate) type LeaderId = alias::LeaderIdOf<Types>;
pub(crate) type Vote = alias::VoteOf<Types>;
pub(crate) type Membership = openraft::Membership<u64, NodeId>;
pub(crate) type StoredMembership = alias::StoredMembershipOf<Types>;

/// A state machine command, opaque to this crate. It is kept as the payload of its log entry, so
/// that the log, replication and the state machine share one buffer.
#[derive(Clone, PartialEq, Eq)]
pub struct Command {
    /// The encoded `Payload::Command`, which ends with the command.
    pub(crate) payload: Bytes,
    /// Length of the command in bytes.
    pub(crate) len: usize,
}

impl Command {
    /// Returns the command as it was proposed.
    pub fn bytes(&self) -> Bytes {
        self.payload.slice(self.payload.len() - self.len..)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.len)
    }
}

/// Same as `Display`, because openraft logs entries and a command may be large.
impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The state machine's reply to a command.
pub(crate) struct ApplyResponse(pub(crate) Reply);

pub(crate) fn log_id(position: LogPosition) -> LogId {
    LogId::new(
        LeaderId {
            term: position.term,
            node_id: position.leader,
        },
        position.index.0,
    )
}

pub(crate) fn position(id: &LogId) -> LogPosition {
    LogPosition {
        term: id.leader_id.term,
        leader: id.leader_id.node_id,
        index: LogIndex(id.index),
    }
}

/// Formats a log id for a log line or an error.
pub(crate) fn display_log_id(id: Option<LogId>) -> String {
    id.map_or_else(|| "none".to_owned(), |id| id.to_string())
}

/// Converts the position of a possibly empty state. Index 0 becomes `None`.
pub(crate) fn log_id_if_any(position: LogPosition) -> Option<LogId> {
    (position.index.0 != 0).then(|| log_id(position))
}

pub(crate) fn vote(term: u64, node: u64, committed: bool) -> Vote {
    Vote::from_leader_id(
        LeaderId {
            term,
            node_id: node,
        },
        committed,
    )
}
