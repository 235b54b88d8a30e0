//! Pure: the JSON form of the events of a watch, and of their revisions.

use crate::timestamp::time;
use dfs_client::{Cursor, EventKind, WatchEvent};
use dfs_core::types::{DfsPath, FileId, FileVersion, Kind, TxnId, WallTime};
use serde::{Serialize, Serializer};
use utoipa::ToSchema;

/// One change that a watch has seen.
#[derive(Serialize, ToSchema)]
#[schema(as = Event)]
pub struct EventJson<'a> {
    #[schema(value_type = RevisionSchema)]
    pub revision: Revision<'a>,
    /// `create`, `update`, `remove`, `rename` or `attrs`.
    pub kind: &'static str,
    #[schema(value_type = String)]
    pub path: &'a DfsPath,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub from: Option<&'a DfsPath>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub exchange: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<String>)]
    pub entry_kind: Option<Kind>,
    /// A directory has arrived with its entries, which have no events of their own.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_entries: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<u64>)]
    version: Option<FileVersion>,
    #[schema(value_type = u64)]
    inode: FileId,
    #[serde(serialize_with = "time")]
    #[schema(value_type = String, format = DateTime)]
    time: WallTime,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = Option<Value>)]
    txn: Option<TxnId>,
}

impl<'a> EventJson<'a> {
    pub fn new(event: &'a WatchEvent) -> EventJson<'a> {
        let named = |kind| EventJson {
            revision: Revision(&event.cursor),
            kind,
            path: &event.path,
            from: None,
            exchange: false,
            entry_kind: None,
            has_entries: false,
            version: None,
            inode: event.id,
            time: event.time.wall_time(),
            txn: event.txn,
        };
        match &event.kind {
            EventKind::Create { kind, has_entries } => EventJson {
                entry_kind: Some(*kind),
                has_entries: *has_entries,
                ..named("create")
            },
            EventKind::Update { version } => EventJson {
                version: Some(*version),
                ..named("update")
            },
            EventKind::Remove => named("remove"),
            EventKind::Rename {
                from,
                kind,
                exchange,
            } => EventJson {
                from: Some(from),
                exchange: *exchange,
                entry_kind: Some(*kind),
                ..named("rename")
            },
            EventKind::Attrs => named("attrs"),
        }
    }
}

/// The `revision` of a listing or an event: a number if the cursor is one, otherwise a string.
pub struct Revision<'a>(pub &'a Cursor);

impl Serialize for Revision<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let value = match self.0.as_number() {
            Some(number) => RevisionSchema::Number(number),
            None => RevisionSchema::Text(self.0.to_string()),
        };
        value.serialize(serializer)
    }
}

/// A position in the history of a directory. Pass it back unchanged.
#[derive(Serialize, ToSchema)]
#[serde(untagged)]
#[schema(as = Revision)]
pub(crate) enum RevisionSchema {
    Number(u64),
    Text(String),
}

/// The revision that a watch has reached without an event.
#[derive(Serialize)]
pub struct RevisionJson<'a> {
    pub revision: Revision<'a>,
}
