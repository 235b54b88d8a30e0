//! The fields by which a response says which snapshot it comes from. A name can be removed and used
//! again, so the path alone does not tell. None of them is stored.

use crate::read::info::Page;
use dfs_core::types::{Attrs, DirTag, DirVersion, Extension, FileId, SnapshotId};
use serde::{Deserialize, Serialize};

/// Marks the version of a listing as a snapshot's id. No directory has a version with this bit.
const SNAPSHOT_BIT: u64 = 1 << 63;

/// Marks the attributes of every entry at or below `DIR/.snap/NAME`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InSnapshot(pub SnapshotId);

impl Extension for InSnapshot {
    const TAG: u16 = 104;
}

impl InSnapshot {
    /// Returns the validator of a directory's listing in this snapshot, which never changes.
    pub fn listing_tag(self, id: FileId) -> DirTag {
        let version = DirVersion(self.0.0 | SNAPSHOT_BIT);
        DirTag { id, version }
    }
}

/// The number of old versions that a file had in a versioned tree, if any. Only a snapshot's listing has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OldVersionCount(pub u32);

impl Extension for OldVersionCount {
    const TAG: u16 = 105;
}

/// Returns the snapshot that these attributes were read from; `None` for the live tree and for
/// `.snap` itself.
pub fn snapshot_of(attrs: &Attrs) -> Option<SnapshotId> {
    attrs.extensions.get().map(|InSnapshot(id)| id)
}

impl Page {
    /// Returns the snapshot that the page was read from; `None` as for [`snapshot_of`].
    pub fn snapshot(&self) -> Option<SnapshotId> {
        self.dir.version.0.checked_sub(SNAPSHOT_BIT).map(SnapshotId)
    }
}
