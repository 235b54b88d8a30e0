//! Pure: the events that a watch delivers.

use crate::watch::cursor::Cursor;
use crate::watch::messages::{EntryChange, EventKind, ObjectChange};
use dfs_core::types::{DfsPath, FileId, Timestamp, TxnId, Uid};

/// One change in a watched tree.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchEvent {
    /// A watch from here delivers the later events, and neither this one nor an earlier one.
    pub cursor: Cursor,
    /// The entry's path as of the change; for a rename, the new one.
    pub path: DfsPath,
    pub id: FileId,
    pub kind: EventKind,
    /// The user who made the change.
    pub author: Uid,
    /// What it means for the keys of a bucket.
    pub object: ObjectChange,
    /// The clock of the node that proposed the change.
    pub time: Timestamp,
    /// The same for all events of one change that spans shards.
    pub txn: Option<TxnId>,
}

/// Returns the rename whose halves are these two: a removal and a creation, or, for an exchange,
/// two creations.
pub(super) fn join_halves(one: EntryChange, other: EntryChange) -> EntryChange {
    let (source, mut target) = match other.kind {
        EventKind::Remove => (other, one),
        _ => (one, other),
    };
    if let EventKind::Create { kind, .. } = target.kind {
        target.kind = EventKind::Rename {
            exchange: source.kind != EventKind::Remove,
            from: source.path,
            kind,
        };
    }
    target
}
