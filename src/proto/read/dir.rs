//! A directory in a response: its attributes, its totals, and the fields that let a diff or a backup
//! avoid requests.

use crate::read::settings::{ChangedSinceSnapshot, HasPolicyNow};
use dfs_access::DocumentKind;
use dfs_core::types::{
    Attrs, DirOrigin, DirTag, DirVersion, GroupId, Policy, Quota, RecursiveStats,
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The attributes of a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirInfo {
    pub attrs: Attrs,
    pub version: DirVersion,
    pub stats: RecursiveStats,
    // The accessors of the same names document the other fields.
    is_readable: bool,
    without_ranges: Option<GroupId>,
    subtree_tag: Option<SubtreeTag>,
    own_policy: Option<Box<Policy>>,
    documents: u16,
    origin: Option<DirOrigin>,
    has_markers: bool,
    is_behind_junction: bool,
}

impl DirInfo {
    /// Describes a readable directory of which nothing else is known.
    pub fn new(attrs: Attrs, version: DirVersion, stats: RecursiveStats) -> DirInfo {
        DirInfo {
            attrs,
            version,
            stats,
            is_readable: true,
            without_ranges: None,
            subtree_tag: None,
            own_policy: None,
            documents: 0,
            origin: None,
            has_markers: false,
            is_behind_junction: false,
        }
    }

    /// Returns the directory's shard if the totals, times and version leave out its name ranges.
    /// A `Stat` of the single path includes them.
    pub fn without_ranges(&self) -> Option<GroupId> {
        self.without_ranges
    }

    /// Sets the result of [`Self::without_ranges`].
    pub fn set_without_ranges(&mut self, shard: Option<GroupId>) {
        self.without_ranges = shard;
    }

    /// Clears `stats`, for a user who may not read and search the directory.
    pub fn withhold_stats(&mut self) {
        self.stats = RecursiveStats::default();
        self.is_readable = false;
    }

    /// Returns whether the user may read and search the directory. If not, `stats` is zero.
    pub fn is_readable(&self) -> bool {
        self.is_readable
    }

    /// Returns the link count of POSIX, two more than the number of subdirectories, if the totals
    /// tell it. They count the directories at all depths.
    pub fn links(&self) -> Option<u32> {
        let below = self.stats.dirs.saturating_add(self.stats.junctions);
        (below <= 1 && self.is_readable() && self.without_ranges().is_none())
            .then(|| 2 + below as u32)
    }

    /// Returns the validator of this state of the directory.
    pub fn tag(&self) -> DirTag {
        DirTag {
            id: self.attrs.id,
            version: self.version,
        }
    }

    /// Returns whether its shard has delete markers below it. Only a purge removes such a directory
    /// from a versioned tree.
    pub fn has_markers(&self) -> bool {
        self.has_markers
    }

    /// Sets what [`has_markers`](Self::has_markers) returns.
    pub fn set_has_markers(&mut self, has_markers: bool) {
        self.has_markers = has_markers;
    }

    /// Returns how S3 shows the directory. `None` for `.snap`, and for one that a mount has
    /// created under a delegation.
    pub fn origin(&self) -> Option<DirOrigin> {
        self.origin
    }

    /// Sets what [`origin`](Self::origin) returns.
    pub fn set_origin(&mut self, origin: DirOrigin) {
        self.origin = Some(origin);
    }

    /// Returns the validator of the subtree. `None` if there is a junction below the directory, or
    /// if the user may not read and search it.
    pub fn subtree_tag(&self) -> Option<SubtreeTag> {
        self.subtree_tag
    }

    /// Sets what [`subtree_tag`](Self::subtree_tag) returns.
    pub fn set_subtree_tag(&mut self, tag: Option<SubtreeTag>) {
        self.subtree_tag = tag;
    }

    /// Returns whether the validators prove that both directories and their subtrees are equal.
    pub fn has_same_subtree(&self, other: &DirInfo) -> bool {
        let tag = self.subtree_tag();
        tag.is_some() && tag == other.subtree_tag()
    }

    /// Returns whether it is in a snapshot, and a bucket at or below it may have got a Deny since.
    pub fn may_have_later_deny(&self) -> bool {
        let fields = &self.attrs.extensions;
        fields.contains::<ChangedSinceSnapshot>() || fields.contains::<HasPolicyNow>()
    }

    /// Returns the fields of the policy that the directory sets itself.
    pub fn own_policy(&self) -> Policy {
        self.own_policy.as_deref().copied().unwrap_or_default()
    }

    /// Sets what [`own_policy`](Self::own_policy) returns.
    pub fn set_own_policy(&mut self, policy: Policy) {
        self.own_policy = (policy != Policy::default()).then(|| Box::new(policy));
    }

    /// Returns the quota that is set on the directory itself.
    pub fn quota(&self) -> Quota {
        self.attrs.extensions.get().unwrap_or_default()
    }

    /// Returns whether it is a bucket with this document.
    pub fn has_document(&self, kind: DocumentKind) -> bool {
        self.documents & (1 << kind as u8) != 0
    }

    /// Makes [`has_document`](Self::has_document) true.
    pub fn note_document(&mut self, kind: DocumentKind) {
        self.documents |= 1 << kind as u8;
    }

    /// Returns whether it has any document.
    pub fn has_documents(&self) -> bool {
        self.documents != 0
    }

    /// Returns whether this directory of a snapshot was the root of a child shard at that time. The
    /// stats of its ancestors then count only its junction.
    pub fn is_behind_junction(&self) -> bool {
        self.is_behind_junction
    }

    /// Makes [`is_behind_junction`](Self::is_behind_junction) true.
    pub fn set_behind_junction(&mut self) {
        self.is_behind_junction = true;
    }
}

/// The validator of a directory and everything below it.
///
/// Two directories of one cluster that have the same tag, live or in snapshots, have the same names,
/// contents, attributes, extended attributes and own settings at every depth. Different tags prove
/// nothing: a merge or a move to another shard changes the tags of an unchanged tree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct SubtreeTag(pub [u8; 16]);

impl fmt::Display for SubtreeTag {
    /// Writes 32 hexadecimal digits.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}
