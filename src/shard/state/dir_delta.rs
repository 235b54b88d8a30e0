//! Pure: the arithmetic of recursive stats and subtree checksums. The `checksum` module defines the
//! checksum and propagates deltas up the tree.

use crate::schema::keys;
use crate::schema::records::{Deleted, DirRecord, Entry, Newest, SubtreeFields, Upload};
use crate::schema::versioning::VersionStats;
use dfs_core::codec;
use dfs_core::types::{DirOrigin, Inode, Kind, RecursiveStats, Usage};
use dfs_store::record::record_hash;

/// The change to the fields of a directory and its ancestors that describe their subtrees.
/// Arithmetic wraps: a negative value is its two's complement.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DirDelta {
    pub stats: RecursiveStats,
    /// Extends `stats.bytes` to 128 bits. Three sparse files can exceed 64.
    pub bytes_high: i64,
    pub versions: VersionStats,
    pub checksum: u64,
    /// The bounds are raised to this. The default raises nothing.
    pub newest: Newest,
}

impl DirDelta {
    /// Returns a delta that changes only the checksum.
    pub fn checksum(checksum: u64) -> DirDelta {
        DirDelta {
            checksum,
            ..DirDelta::default()
        }
    }

    /// Returns what a directory and everything below it add to its parent, without the hash of its
    /// entry.
    pub fn of_dir(record: &DirRecord) -> DirDelta {
        let own = RecursiveStats {
            entries: 1,
            dirs: 1,
            implicit_dirs: (record.origin == DirOrigin::Implicit).into(),
            owner_sum: RecursiveStats::owner_hash(record.attrs.uid),
            ..RecursiveStats::default()
        };
        DirDelta {
            stats: record.stats.zip(own, u64::wrapping_add),
            bytes_high: record.subtree_fields().bytes_high,
            versions: record.tree_stats(),
            checksum: record.checksum,
            newest: record.newest,
        }
    }

    /// Returns what a file or a junction adds to its directory, without the hash of its entry.
    pub fn of_leaf(entry: &Entry) -> DirDelta {
        let mut delta = DirDelta::default();
        delta.stats.entries = 1;
        delta.versions = VersionStats::of(entry);
        match entry.file() {
            Some(file) => {
                delta.newest.mtime = file.attrs.mtime.max(delta.newest.mtime);
                if file.kind() == Kind::File {
                    delta.stats.files = 1;
                    delta.stats.bytes = file.size;
                }
            }
            None => delta.stats.junctions = 1,
        }
        delta
    }

    /// Returns what a row of the trash adds to its directory, given what its entry would add.
    pub fn of_deletion(row: &Deleted, entry: DirDelta) -> DirDelta {
        let mut delta = DirDelta::checksum(entry.checksum);
        if row.is_marker() {
            delta.versions = entry.versions;
        }
        if row.is_marker() && row.entry.kind() == Kind::Dir {
            // All below a hidden directory goes on counting, and quotas also count the directory.
            delta.stats.uploads = entry.stats.uploads;
            delta.stats.leases = entry.stats.leases;
            delta.versions.markers = entry.versions.markers.wrapping_add(1);
            delta.versions.unlisted = entry.usage();
        }
        delta
    }

    /// Returns what the row of an upload adds to its directory, without its hash.
    pub fn of_upload(upload: &Upload) -> DirDelta {
        let mut delta = DirDelta::default();
        delta.stats.uploads = 1;
        delta.versions.unlisted = upload.charge().1;
        delta
    }

    /// Returns what this many name ranges add to their directory.
    pub fn of_ranges(count: u64) -> DirDelta {
        let mut delta = DirDelta::default();
        delta.stats.entries = count;
        delta.stats.junctions = count;
        delta
    }

    /// Returns the delta that subtracts these stats and this checksum. Bounds are never lowered.
    pub fn negated(self) -> DirDelta {
        DirDelta {
            stats: RecursiveStats::default().zip(self.stats, u64::wrapping_sub),
            bytes_high: (!self.bytes_high).wrapping_add((self.stats.bytes == 0).into()),
            versions: self.versions.negated(),
            checksum: self.checksum.wrapping_neg(),
            newest: Newest::default(),
        }
    }

    /// Returns the change of what quotas count.
    pub fn usage(&self) -> Usage {
        let free = self.stats.implicit_dirs.wrapping_add(self.stats.junctions);
        let current = Usage {
            bytes: (i128::from(self.bytes_high) << 64) | i128::from(self.stats.bytes),
            entries: self.stats.entries.wrapping_sub(free) as i64,
            ..Usage::ZERO
        };
        current + self.versions.unlisted
    }

    /// Returns the sum of two deltas.
    pub fn plus(self, other: DirDelta) -> DirDelta {
        DirDelta {
            stats: self.stats.zip(other.stats, u64::wrapping_add),
            bytes_high: other.bytes_high.wrapping_add(self.carry(other.stats)),
            versions: self.versions.plus(other.versions),
            checksum: self.checksum.wrapping_add(other.checksum),
            newest: newest_of(self.newest, other.newest),
        }
    }

    /// Returns what the delta adds to the upper 64 bits of the bytes of `stats`.
    fn carry(&self, stats: RecursiveStats) -> i64 {
        let overflows = stats.bytes.checked_add(self.stats.bytes).is_none();
        self.bytes_high.wrapping_add(overflows.into())
    }

    /// Applies the delta to one directory's record.
    pub fn add_to(&self, record: &mut DirRecord) {
        let carry = self.carry(record.stats);
        if carry != 0 {
            record.edit_subtree_fields(|it| it.bytes_high = it.bytes_high.wrapping_add(carry));
        }
        if self.versions != VersionStats::default() {
            let sum = record.version_stats().plus(self.versions);
            record.attrs.extensions.set_or_remove(&sum);
        }
        record.stats = record.stats.zip(self.stats, u64::wrapping_add);
        record.checksum = record.checksum.wrapping_add(self.checksum);
        record.newest = newest_of(record.newest, self.newest);
    }
}

/// Returns the bounds that cover both arguments.
pub(crate) fn newest_of(one: Newest, other: Newest) -> Newest {
    Newest {
        revision: one.revision.max(other.revision),
        mtime: one.mtime.max(other.mtime),
    }
}

/// Returns the hash of a directory record, with the fields that describe its subtree zeroed.
pub(crate) fn attrs_hash(inode: Inode, record: &mut DirRecord) -> u64 {
    hash_without_documents(inode, record).wrapping_add(documents_hash(inode, record))
}

/// Returns the part of [`attrs_hash`] for a bucket's documents, which are large and rarely change.
pub(crate) fn documents_hash(inode: Inode, record: &DirRecord) -> u64 {
    record.settings.documents.as_ref().map_or(0, |documents| {
        codec::with_encoded(documents, |bytes| record_hash(&keys::dir(inode), bytes))
    })
}

/// Returns the rest of [`attrs_hash`].
pub(crate) fn hash_without_documents(inode: Inode, record: &mut DirRecord) -> u64 {
    let documents = record.settings.documents.take();
    let stats = std::mem::take(&mut record.stats);
    let newest = std::mem::take(&mut record.newest);
    let reach = std::mem::take(&mut record.reach);
    let checksum = std::mem::take(&mut record.checksum);
    let fields = record.attrs.extensions.take::<SubtreeFields>();
    let versions = record.attrs.extensions.take::<VersionStats>();
    let key = keys::dir(inode);
    let hash = codec::with_encoded(record, |bytes| record_hash(&key, bytes));
    record.settings.documents = documents;
    record.stats = stats;
    record.newest = newest;
    record.reach = reach;
    record.checksum = checksum;
    if let Some(fields) = fields {
        record.attrs.extensions.set(&fields);
    }
    if let Some(versions) = versions {
        record.attrs.extensions.set(&versions);
    }
    hash
}
