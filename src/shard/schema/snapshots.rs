//! Pure: the records that every shard of a directory snapshot stores, and that of a directory's last
//! backup and mirror. `docs/design/metadata/snapshots.md` explains how they work together.

use crate::schema::keys;
use crate::schema::records::{DirRecord, Header, Inherited, Released};
use bytes::Bytes;
use dfs_access::Permissions;
use dfs_core::codec;
use dfs_core::error::Result;
use dfs_core::types::{
    CopyKind, CopyTarget, Extension, Extensions, FileId, GroupId, Inode, ShardTime, SnapshotId,
    WallTime,
};
use dfs_proto::{CopyFailure, DirSnapshots, Origin};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Records that a snapshot covers this shard. A split copies the row unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotRow {
    pub id: SnapshotId,
    /// The shard of the snapshot's directory, which decides whether the snapshot still exists.
    pub home: GroupId,
    /// The shard that wrote the row, and its revision then. The search for records starts there.
    pub origin: Origin,
    /// The shard time of the snapshot. It is not before that of a row with a lower `sequence`.
    pub time: ShardTime,
    /// An id that the shard allocated for the snapshot. Inodes, pages and blobs with higher ids are
    /// newer than the snapshot.
    pub sequence: u64,
    pub extensions: Extensions,
}

/// The extension field of a [`SnapshotRow`] that names the parent which its origin had at the time.
/// The home shard's row has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotParent(pub GroupId);

impl Extension for SnapshotParent {
    const TAG: u16 = 89;
}

/// The extension field of a directory's record in a history row, once a new directory has its inode: what
/// it permitted in the end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastPermissions(pub Permissions);

impl Extension for LastPermissions {
    const TAG: u16 = 202;
}

/// The extension field of the header of a shard that has ever had a [`SnapshotRow`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotSummary {
    /// The highest sequence number of the shard's rows; 0 if it has none.
    pub newest: u64,
    /// Number of rows removed so far. The leader looks for unneeded history when this changes.
    pub removals: u64,
}

impl Extension for SnapshotSummary {
    const TAG: u16 = 85;
}

impl Header {
    /// Returns the summary of the snapshot rows, which is all zeros if there has never been one.
    pub fn snapshot_summary(&self) -> SnapshotSummary {
        self.extensions.get().unwrap_or_default()
    }
}

/// A row of the retained table, which owns records that only snapshots still need. `until` is the
/// last shard time at which they were visible in the live tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retained {
    /// The history of the purged or pruned directory whose inode is in the key. `last` is what it
    /// permitted in the end, which its snapshots go on obeying.
    Dir { id: FileId, last: Box<Inherited> },
    /// The blob of extended attributes whose id is in the key.
    Xattrs { until: ShardTime },
    /// The blob of inline content whose id is in the key.
    Inline { until: ShardTime },
    /// The index and pages of one file version. The key has the lowest of their ids.
    Pages { until: ShardTime, content: Released },
}

/// The start of an encoded [`Entry`](crate::schema::records::Entry).
#[derive(Deserialize)]
enum EntryStart {
    Dir(Inode),
    File(Inode),
    Junction,
}

/// Returns the number that a snapshot's sequence number must exceed to show an encoded entry. An
/// empty value stands for no entry, which no snapshot shows.
pub(crate) fn visible_above(entry: &[u8]) -> Result<u64> {
    if entry.is_empty() {
        return Ok(u64::MAX);
    }
    Ok(match codec::decode_start::<EntryStart>(entry)?.0 {
        EntryStart::Dir(inode) | EntryStart::File(inode) => inode.0,
        // Its inode may be from another shard's range, and says nothing about its age.
        EntryStart::Junction => 0,
    })
}

/// The prefix of the index of monitored directories. An inode follows, and the value is empty.
pub(crate) const MONITORED: [u8; 2] = [keys::SNAPSHOT_HOME, 2];

/// The extension field of a *monitored* directory. It follows renames, splits and merges, so it keeps
/// no shard in existence. Clients do not get it with the attributes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedCopies(pub BTreeMap<(CopyKind, CopyTarget), RecordedCopy>);

impl Extension for RecordedCopies {
    const TAG: u16 = 87;
}

/// The results of the backups, or the mirrors, of a directory to one target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedCopy {
    /// The time of the newest state that was copied completely; `None`: no run has completed.
    pub as_of: Option<WallTime>,
    /// `None`: the latest run has completed.
    pub failure: Option<CopyFailure>,
    /// Only administrators may change the record, or the owner could silence their alert.
    pub by_admin: bool,
}

impl DirRecord {
    pub(crate) fn copies(&self) -> RecordedCopies {
        self.attrs.extensions.get().unwrap_or_default()
    }

    /// Returns whether the directory, which has this inode, belongs in the index. A shard's root
    /// needs no row.
    pub(crate) fn is_monitored(&self, inode: Inode) -> bool {
        self.attrs.extensions.contains::<RecordedCopies>() && self.parent != inode
    }

    /// Returns the recorded copies as clients get them.
    pub(crate) fn listed_copies(&self) -> DirSnapshots {
        let mut listing = DirSnapshots::default();
        for ((kind, target), copy) in self.copies().0 {
            listing
                .copies
                .extend(copy.as_of.map(|time| (kind, target, time)));
            listing.failures.extend(copy.failure.map(|it| (kind, it)));
        }
        listing
    }
}

/// Returns the key of a directory in the index of monitored ones.
pub(crate) fn monitored_key(dir: Inode) -> Bytes {
    [&MONITORED[..], &dir.0.to_be_bytes()].concat().into()
}
