//! Pure: the JSON form of the cluster's event log.

use crate::timestamp::time;
use dfs_core::types::{NodeId, WallTime};
use dfs_proto::{ClusterEvent, EventPage};
use serde::Serialize;
use utoipa::ToSchema;

/// A part of the cluster's event log.
#[derive(Serialize, ToSchema)]
#[schema(as = ClusterEvents)]
pub struct ClusterEventsJson<'a> {
    /// Oldest first.
    pub events: Vec<ClusterEventJson<'a>>,
    /// The `after` of the next request.
    next: u64,
    /// Why events may be missing or are not stored, as while the root group has no quorum.
    note: Option<&'a str>,
}

impl<'a> ClusterEventsJson<'a> {
    pub fn new(page: &'a EventPage) -> Self {
        let stored = page.stored.iter().map(|(id, event)| (Some(*id), event));
        let events = stored.chain(page.pending.iter().map(|event| (None, event)));
        ClusterEventsJson {
            events: events.map(ClusterEventJson::new).collect(),
            next: page.next,
            note: page.note.as_deref(),
        }
    }
}

/// One change of the cluster's health, leaders or members.
#[derive(Serialize, ToSchema)]
#[schema(as = ClusterEvent)]
pub struct ClusterEventJson<'a> {
    /// `null` for an event that is not stored yet. Each response repeats those.
    id: Option<u64>,
    #[serde(serialize_with = "time")]
    #[schema(value_type = String, format = DateTime)]
    pub time: WallTime,
    /// `info`, `warning` or `critical`.
    pub severity: &'static str,
    /// The kind of change, such as `node_down` or `node_down_cleared`.
    pub code: &'a str,
    /// Such as `node 3` or `shard 7`; empty for the cluster, or for many subjects.
    subject: &'a str,
    pub message: &'a str,
    /// The node that saw the change.
    #[schema(value_type = u64)]
    node: NodeId,
}

impl<'a> ClusterEventJson<'a> {
    fn new((id, event): (Option<u64>, &'a ClusterEvent)) -> Self {
        ClusterEventJson {
            id,
            time: event.time,
            severity: event.severity.as_str(),
            code: &event.code,
            subject: &event.subject,
            message: &event.message,
            node: event.node,
        }
    }
}
