//! Pure: the data that one shard hands to another in a cross-shard rename, a merge or a split.

use crate::schema::leases::{Lease, RangeHolder};
use crate::schema::records::{
    DirRecord, Displaced, FormerChild, Page, PageIndex, PathStep, SessionSlotRow,
};
use crate::schema::shared_documents::HasSteps;
use bytes::Bytes;
use dfs_core::types::{
    BlobId, Content, FileInfo, GroupId, Inode, Name, NodeId, PageId, Pages, ReplicaId, SessionId,
    SessionSlot, ShardTime, Uid,
};
use dfs_store::RecordChange;
use serde::{Deserialize, Serialize};

/// Consecutive records of a tree that is copied to another shard. A tree is one file, or a
/// directory with everything below it. All ids are those of the source shard.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Piece {
    /// The source shard's time at the export. All other times in the piece are relative to it.
    pub time: ShardTime,
    /// A directory precedes its entries, and a page the first version that names it.
    pub records: Vec<Record>,
}

impl Piece {
    /// Returns the inodes, pages and blobs that the records mention, possibly more than once.
    pub fn ids(&self) -> Vec<u64> {
        let mut ids = Vec::new();
        for record in &self.records {
            match record {
                Record::Dir(dir) => {
                    ids.extend(dir.link.dir.map(|parent| parent.0));
                    ids.push(dir.inode.0);
                    ids.extend(dir.record.attrs.xattrs.map(|blob| blob.0));
                }
                Record::Page(id, _) => ids.push(id.0),
                Record::Version(version) => version.add_ids(&mut ids),
                Record::Lock { dir, .. } | Record::Links { dir, .. } => ids.push(dir.0),
                Record::RangeLocks(ranges) => ids.extend(ranges.link.dir.map(|dir| dir.0)),
            }
        }
        ids
    }

    /// Returns the number of records that storing the piece writes, including chunk references.
    pub fn weight(&self) -> usize {
        let weights = self.records.iter().map(|record| match record {
            Record::Page(_, page) => page.extents.len(),
            Record::Links { others, .. } => others.len(),
            Record::Dir(_) | Record::Version(_) | Record::Lock { .. } | Record::RangeLocks(_) => 1,
        });
        weights.sum()
    }
}

/// One part of a copied tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Record {
    Dir(Box<ExportedDir>),
    /// A page of the version that follows.
    Page(PageId, Page),
    /// A file's current version comes first, then its old ones from the newest to the oldest.
    Version(Box<ExportedVersion>),
    /// The lock on a name of an earlier directory or, without a name, on all its entries.
    Lock {
        dir: Inode,
        name: Option<Name>,
        lease: Lease,
    },
    /// The advisory locks of the file whose versions precede.
    RangeLocks(Box<ExportedRanges>),
    /// The other names of the file whose versions precede.
    Links {
        dir: Inode,
        name: Name,
        others: Vec<Name>,
    },
}

/// Where an exported entry is in its tree.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TreePosition {
    /// Its directory; `None` for the top of the tree.
    pub dir: Option<Inode>,
    pub name: Name,
    /// Set if the entry is in that directory's trash.
    pub deletion: Option<Deletion>,
}

/// When and by whom an exported entry was removed, and when it may be purged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The sequence number in its key.
    pub sequence: u64,
    pub at: ShardTime,
    pub due: ShardTime,
    pub user: Uid,
}

/// A directory, without its entries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedDir {
    pub link: TreePosition,
    pub inode: Inode,
    pub record: DirRecord,
    /// The value of its blob of extended attributes.
    pub xattrs: Option<Bytes>,
}

/// One version of a file, without its pages.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedVersion {
    pub link: TreePosition,
    pub inode: Inode,
    pub file: FileInfo,
    /// For an old version, its `superseded`, `unseen` and `displaced` fields.
    pub old: Option<(ShardTime, bool, Displaced)>,
    /// Its inline content, and its extended attributes unless the next version shares them.
    pub blobs: Vec<(BlobId, Bytes)>,
    pub index: Option<PageIndex>,
}

impl ExportedVersion {
    fn add_ids(&self, ids: &mut Vec<u64>) {
        ids.extend(self.link.dir.map(|dir| dir.0));
        ids.push(self.inode.0);
        ids.extend(self.file.attrs.xattrs.map(|blob| blob.0));
        if let Content::Paged(Pages::One(page)) = &self.file.content {
            ids.push(page.id.0);
        }
        let indexed = self.index.iter().flat_map(|index| &index.pages);
        ids.extend(indexed.map(|page| page.id.0));
    }
}

/// The advisory locks of one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportedRanges {
    pub link: TreePosition,
    pub holders: Vec<RangeHolder>,
}

/// Session slots and former children of a shard that is being merged or destroyed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionSlots {
    /// The source shard's time at the export. All other times here are relative to it.
    pub time: ShardTime,
    /// The source shard's [session horizon](crate::schema::records::Header::session_horizon).
    pub horizon: ShardTime,
    pub slots: Vec<(SessionId, SessionSlot, SessionSlotRow)>,
    pub former_children: Vec<FormerChild>,
}

/// A child shard that is attached somewhere below a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChildJunction {
    pub shard: GroupId,
    /// The path from that directory down to the shard's root.
    pub steps: Vec<PathStep>,
}

impl HasSteps for ChildJunction {
    fn steps_mut(&mut self) -> impl Iterator<Item = &mut PathStep> {
        self.steps.iter_mut()
    }
}

/// A shard that a command has split off.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitOff {
    pub group: GroupId,
    /// Its [anchor](crate::schema::records::Header::anchor).
    pub root: Inode,
    pub voters: Vec<(ReplicaId, NodeId)>,
    /// Its records outside the tree tables.
    pub records: Vec<RecordChange>,
}
