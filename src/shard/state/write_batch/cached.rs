//! Pure: what a write batch caches about directories, and how changes to it are undone.

use crate::schema::quotas::DirQuota;
use crate::schema::records::{DirRecord, Newest, ParentLink, Reach};
use crate::state::dir_delta::{DirDelta, documents_hash, hash_without_documents};
use dfs_access::{AccessAcl, Ancestors, DefaultAcl, DirSettings};
use dfs_core::codec::encoded_len;
use dfs_core::types::{DirVersion, Inode, Policy, ShardTime, Timestamp, Versioning};
use std::cell::Cell;
use std::collections::HashMap;
use std::hash::{BuildHasherDefault, Hasher};
use std::sync::Arc;

/// The directories that a write batch has read. Boxed, so that spare capacity takes little memory.
pub(super) type DirCache = HashMap<Inode, Box<CachedDir>, BuildHasherDefault<InodeHasher>>;

/// Fibonacci hashing (Knuth, volume 3, section 6.4). Every change looks up all its ancestors, and
/// users do not choose their inodes.
#[derive(Default)]
pub(super) struct InodeHasher(u64);

impl Hasher for InodeHasher {
    fn write(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.write_u64(u64::from(*byte));
        }
    }

    fn write_u64(&mut self, number: u64) {
        self.0 = (self.0 ^ number).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }

    fn finish(&self) -> u64 {
        // The table uses the low bits, and the high ones are mixed best.
        self.0.rotate_left(26)
    }
}

/// A directory of this shard that has a path, with what the walk to it has found. It is cached for
/// all users, so nothing in it may depend on the user.
#[derive(Clone, Debug)]
pub(crate) struct ResolvedDir {
    pub inode: Inode,
    /// The path of the shard's root; empty for `/`.
    pub prefix: Arc<str>,
    /// Its path below the shard's root, without a leading `/`; empty for that root.
    pub path: String,
    /// Its own policy, completed by those of all its ancestors up to `/`.
    pub policy: Policy,
    /// Number of components of its absolute path.
    pub depth: usize,
    /// The ancestors of its entries, of which it is the last.
    pub ancestors: Ancestors,
    /// The quotas of the directories from `/` down to this one.
    pub quotas: Vec<DirQuota>,
    /// It is a hidden directory.
    pub is_hidden: bool,
    /// The versioned tree that it is in, or is the top of.
    pub versioned: Option<VersionedTree>,
}

/// A directory whose versioning applies below it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct VersionedTree {
    pub state: Versioning,
    /// Number of components of its absolute path.
    pub depth: usize,
}

impl VersionedTree {
    /// Returns the tree of a directory, given that of its parent. Another state or another custodian
    /// starts a new one.
    pub fn of(above: Option<Self>, ancestors: &Ancestors, own: &DirSettings) -> Option<Self> {
        let state = Versioning::inherited(own.policy.versioning, above.map(|tree| tree.state))?;
        let keeps_custodian =
            own.policy.versioning.is_none() || own.custodian == ancestors.custodian;
        let same = above.filter(|tree| tree.state == state && keeps_custodian);
        let depth = same.map_or(ancestors.count, |tree| tree.depth);
        Some(VersionedTree { state, depth })
    }
}

/// A directory record as of the staged changes.
#[derive(Clone, Debug)]
pub(super) struct CachedDir {
    /// `None`: the directory does not exist.
    pub record: Option<DirRecord>,
    /// See [`attrs_hash`](crate::state::dir_delta::attrs_hash).
    pub attrs_hash: u64,
    /// The part of it for the documents.
    pub documents_hash: u64,
    /// See [`rule_bytes`].
    pub rule_bytes: usize,
    pub dirty: bool,
    /// The number of the last budget that has paid for this record; 0: none.
    pub charged_to: u64,
    /// The sequence number of a snapshot for which the record is known to be saved; 0: none.
    pub saved_for: u64,
}

impl CachedDir {
    pub fn new(inode: Inode, mut record: Option<DirRecord>, dirty: bool) -> CachedDir {
        let documents_hash = record.as_ref().map_or(0, |it| documents_hash(inode, it));
        let rest = record
            .as_mut()
            .map_or(0, |it| hash_without_documents(inode, it));
        CachedDir {
            attrs_hash: rest.wrapping_add(documents_hash),
            documents_hash,
            rule_bytes: record.as_ref().map_or(0, rule_bytes),
            record,
            dirty,
            charged_to: 0,
            saved_for: 0,
        }
    }
}

/// Returns the size of a directory's documents and ACLs. The rest of its record is small.
pub(super) fn rule_bytes(dir: &DirRecord) -> usize {
    let fields = &dir.attrs.extensions;
    let documents = dir.settings.documents.as_ref().map_or(0, encoded_len);
    let access = fields.get::<AccessAcl>().as_ref().map_or(0, encoded_len);
    let default = fields.get::<DefaultAcl>().as_ref().map_or(0, encoded_len);
    documents + access + default
}

/// The shard's decoded parent link, which has the documents and ACLs of all ancestors.
pub(super) struct CachedLink {
    pub link: Option<ParentLink>,
    /// The size of its record.
    pub bytes: usize,
    /// See [`CachedDir::charged_to`].
    pub charged_to: Cell<u64>,
}

/// An undo record for one change of directory records.
pub(super) enum DirUndo {
    /// Boxed, because a batch may hold thousands of undo records and this variant is rare.
    Replaced(Inode, Box<CachedDir>),
    Touched {
        inode: Inode,
        version: DirVersion,
        mtime: Timestamp,
        ctime: Timestamp,
        attrs_hash: u64,
    },
    /// One record for an entire walk, because a request may have thousands of deep ones.
    Walked(Box<WalkUndo>),
    /// The earlier reach of a directory and of its nearest ancestors.
    Reached(Inode, Vec<Reach>),
    /// The same for `SubtreeFields::trash_due`.
    TrashDue(Inode, Vec<ShardTime>),
}

/// Undoes a walk. It is boxed, because it is much larger than the other undo records.
pub(super) struct WalkUndo {
    pub walk: AncestorChain,
    pub delta: DirDelta,
    /// The earlier bounds, which cannot be computed from the delta. Each holds from its directory up
    /// to the next one listed.
    pub newest: Vec<(Inode, Newest)>,
}

/// The directories that a delta is added to: `from` and its ancestors up to `to`.
#[derive(Clone, Copy)]
pub(super) struct AncestorChain {
    pub from: Inode,
    pub to: Inode,
    /// The last directory whose stats change.
    pub stats_until: Option<Inode>,
}
