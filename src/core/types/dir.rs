//! What only directories have.

use crate::values::{DirVersion, FileId, Uid};
use serde::{Deserialize, Serialize};

/// Names one state of one directory: the validator of a cached listing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct DirTag {
    pub id: FileId,
    pub version: DirVersion,
}

impl DirTag {
    /// Returns the tag of a page of a directory that is divided by name range. No shard has the version
    /// of such a directory, so the tag validates nothing.
    pub fn unversioned(id: FileId) -> DirTag {
        DirTag {
            id,
            version: DirVersion(0),
        }
    }

    /// Returns whether this is such a tag.
    pub fn is_unversioned(self) -> bool {
        self == DirTag::unversioned(self.id)
    }

    /// Parses exactly the text that `Display` writes: `dVERSION-ID`.
    pub fn parse(text: &str) -> Option<DirTag> {
        let (version, id) = text.strip_prefix('d')?.split_once('-')?;
        let tag = DirTag {
            id: FileId(id.parse().ok()?),
            version: DirVersion(version.parse().ok()?),
        };
        (tag.to_string() == text).then_some(tag)
    }
}

impl std::fmt::Display for DirTag {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "d{}-{}", self.version, self.id)
    }
}

/// How a directory came to exist, which decides how S3 shows it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DirOrigin {
    /// Created by mkdir.
    #[default]
    Plain,
    /// Created as an ancestor of an S3 key.
    Implicit,
    /// Created by an S3 key that ends in `/`.
    Marker,
}

/// Totals over everything below a directory in its own shard, excluding the directory itself and
/// anything that was removed. A junction counts only in `entries` and `junctions`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecursiveStats {
    /// Entries of all kinds.
    pub entries: u64,
    /// Sizes of the current versions of regular files.
    pub bytes: u64,
    /// Junctions of child shards.
    pub junctions: u64,
    /// Regular files.
    pub files: u64,
    pub dirs: u64,
    /// Wrapping sum of [`RecursiveStats::owner_hash`] over the directories. It equals `dirs` times
    /// a user's hash if that user owns them all.
    pub owner_sum: u64,
    /// Reservations of uploads.
    pub uploads: u64,
    /// Locks, including expired ones that are not dropped yet. Advisory locks do not count.
    pub leases: u64,
    /// Those of `dirs` that are [implicit](DirOrigin::Implicit).
    pub implicit_dirs: u64,
}

impl RecursiveStats {
    /// Returns what a directory of this owner adds to `owner_sum`: 0 for uid 0.
    pub fn owner_hash(owner: Uid) -> u64 {
        // The finaliser of SplitMix64 (Steele, Lea and Flood, 2014). It is not linear, so different
        // owners do not add up to the hash of a third.
        let mut hash = u64::from(owner.0);
        hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        hash ^ (hash >> 31)
    }

    /// Returns the number of entries that are neither implicit directories nor junctions. An
    /// implicit directory is hidden if it has none, and if all shards attached below it are hidden.
    pub fn visible_entries(&self) -> u64 {
        let hidden = self.implicit_dirs.saturating_add(self.junctions);
        self.entries.saturating_sub(hidden)
    }

    /// Returns whether an object may take the name of a directory with these totals and this origin,
    /// as far as its own shard knows: it is hidden, and has neither uploads nor locks.
    pub fn is_replaceable(&self, origin: DirOrigin) -> bool {
        let is_unused = self.uploads == 0 && self.leases == 0;
        origin == DirOrigin::Implicit && self.visible_entries() == 0 && is_unused
    }

    /// Combines two totals field by field, such as with `u64::wrapping_add`.
    pub fn zip(self, other: RecursiveStats, with: impl Fn(u64, u64) -> u64) -> RecursiveStats {
        RecursiveStats {
            entries: with(self.entries, other.entries),
            bytes: with(self.bytes, other.bytes),
            junctions: with(self.junctions, other.junctions),
            files: with(self.files, other.files),
            dirs: with(self.dirs, other.dirs),
            owner_sum: with(self.owner_sum, other.owner_sum),
            uploads: with(self.uploads, other.uploads),
            leases: with(self.leases, other.leases),
            implicit_dirs: with(self.implicit_dirs, other.implicit_dirs),
        }
    }
}
