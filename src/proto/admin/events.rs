//! The cluster's event log: its events, how they are read, and the facts that they change.

use dfs_core::types::{Extensions, GroupId, NodeId, WallTime};
use serde::{Deserialize, Serialize};

/// Maximum number of stored events in one [`EventPage`].
pub const EVENT_PAGE_MAX: u32 = 1_000;

/// How much attention an event needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EventSeverity {
    Info,
    Warning,
    Critical,
}

impl EventSeverity {
    /// Returns the name that operators and scripts see.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Info => "info",
            Self::Warning => "warning",
            Self::Critical => "critical",
        }
    }
}

/// One change of the cluster's health, leaders or members.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterEvent {
    /// When `node` saw the change, on its own clock.
    pub time: WallTime,
    /// The node that saw the change.
    pub node: NodeId,
    pub severity: EventSeverity,
    /// The kind of change, such as `node_down`.
    pub code: String,
    /// Such as `node 3` or `shard 7`; empty: the cluster, or many subjects.
    pub subject: String,
    pub message: String,
    pub extensions: Extensions,
}

/// A request for events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventQuery {
    /// Start after the event with this id; `None`: start `limit` events before the end.
    pub after: Option<u64>,
    /// The most stored events to return. A page has at most [`EVENT_PAGE_MAX`].
    pub limit: u32,
}

/// A part of the event log, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPage {
    /// Events with their ids, which count from 1.
    pub stored: Vec<(u64, ClusterEvent)>,
    /// Events that the root group could not store yet. Only the last page has them.
    pub pending: Vec<ClusterEvent>,
    /// The `after` of the next request.
    pub next: u64,
    /// More stored events follow.
    pub has_more: bool,
    /// Why events may be missing or are not stored.
    pub note: Option<String>,
}

/// Names something that the event log has reported about the cluster.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum FactKey {
    /// A health check holds. The value is its severity.
    Check { code: String, subject: String },
    /// A group has had a leader. The value is the leader's term.
    Leader(GroupId),
    /// A node is in the cluster. The value is its version.
    Member(NodeId),
    /// A node has chunk directories other than its data directory. The value is their paths.
    Disks(NodeId),
}

/// What the event log last reported under a [`FactKey`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Fact {
    Check {
        severity: EventSeverity,
        /// When it was raised.
        since: WallTime,
    },
    Term(u64),
    Version(String),
    Paths(Vec<String>),
}

/// An event with the facts that it reports; `None` removes a fact.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRecord {
    pub event: ClusterEvent,
    pub facts: Vec<(FactKey, Option<Fact>)>,
}
