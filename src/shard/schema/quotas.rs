//! Pure: the quota table of a shard, and the tasks that update it.
//!
//! | key after the table byte | value |
//! |---|---|
//! | 00, inode u64 | empty: a directory below the shard's root has a quota. It may be in the trash |
//! | 01, inode u64 | the [`QuotaRow`] of a directory whose tree spans shards, or has automatic history |
//! | 02, uid u64 | the [`QuotaRow`] of an owner |
//! | 03, 01 or 02, inode or uid u64, uid u64 | the [`Allowance`] of a writer under that quota |

use crate::schema::keys::{self, QUOTAS};
use crate::schema::records::{DirRecord, Header, ParentLink};
use bytes::Bytes;
use dfs_core::error::Result;
use dfs_core::types::{
    Extension, FileVersion, Inode, Quota, QuotaHolder, QuotaId, ShardTime, Uid, Usage,
};
use serde::{Deserialize, Serialize};

/// The prefixes of the four parts of the table.
pub(crate) const INDEX: [u8; 2] = [QUOTAS, 0];
pub(crate) const DIR_ROWS: [u8; 2] = [QUOTAS, 1];
pub(crate) const OWNER_ROWS: [u8; 2] = [QUOTAS, 2];
pub(crate) const ALLOWANCES: [u8; 2] = [QUOTAS, 3];

/// What a shard stores about one quota. A row with the default value is not stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaRow {
    /// The limits of an owner. Those of a directory are in its record.
    pub limits: Quota,
    /// An owner's usage in this shard. That of a directory is in its recursive stats.
    pub local: Usage,
    /// The usage in all other shards.
    pub elsewhere: Usage,
    /// Set by a split: until then, no update lowers `elsewhere`.
    pub floor_until: ShardTime,
    /// Set by a merge: until then, no update raises `elsewhere`.
    pub ceiling_until: ShardTime,
    /// The automatic history in this shard, when the leader last measured it.
    pub history_bytes: i128,
}

/// The field of the header of a shard that counts the usage of each owner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerCounts {
    /// How often a tree was too large to read, so that the counters got an estimate.
    pub estimates: u64,
    /// The number of those that a count has corrected.
    pub corrected: u64,
    /// The number of corrections that were applied.
    pub corrections: u64,
    /// An estimate of a split or merge is not corrected yet. `elsewhere` has the opposite error.
    pub is_shifted: bool,
}

impl Extension for OwnerCounts {
    const TAG: u16 = 91;
}

impl OwnerCounts {
    /// Returns whether the counters equal the records.
    pub fn is_exact(&self) -> bool {
        self.estimates == self.corrected
    }
}

/// How much automatic history one user may keep under one quota, in this shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Allowance {
    /// The limits of the quota at the user's last change.
    pub limits: Quota,
    /// The time of the user's first change after they were set or lowered.
    pub since: ShardTime,
}

/// Identifies an [`Allowance`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AllowanceId {
    pub quota: QuotaId,
    pub user: Uid,
}

impl AllowanceId {
    pub(crate) fn key(self) -> Bytes {
        let user = u64::from(self.user.0).to_be_bytes();
        [&ALLOWANCES[..], &row_key(self.quota)[1..], &user]
            .concat()
            .into()
    }

    pub(crate) fn parse(key: &[u8]) -> Result<AllowanceId> {
        let (quota, user) = keys::split_last_number(key)?;
        Ok(AllowanceId {
            quota: id_of(quota)?,
            user: Uid(user as u32),
        })
    }
}

/// A piece of automatic history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HistoryItem {
    /// An old version of the entry with this key.
    Version(Bytes, Inode, FileVersion),
    /// The row of the trash with this key.
    Deletion(Bytes),
}

/// A change of the quota table that the leader proposes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum QuotaTask {
    /// Makes the shard count the usage of each owner from now on.
    CountOwners,
    /// Stores what the leader has learned from the root group. The first limit of an owner implies
    /// `CountOwners`.
    Update(Vec<QuotaUpdate>),
    /// Adds to the counters what they lacked in the state that had `seen`. Does nothing if another
    /// correction has been applied since.
    Correct {
        seen: OwnerCounts,
        differences: Vec<(Uid, Usage)>,
        /// There were no further differences.
        is_complete: bool,
    },
    /// Stores the `history_bytes` of quotas, and drops the allowances under those that are gone.
    NoteHistory {
        bytes: Vec<(QuotaId, i128)>,
        ended: Vec<AllowanceId>,
    },
}

/// New values for a [`QuotaRow`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuotaUpdate {
    pub id: QuotaId,
    pub limits: Quota,
    /// `None`: it is unknown, so the last value stays in effect.
    pub elsewhere: Option<Usage>,
}

/// The quota of a directory on a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DirQuota {
    /// See [`QuotaId::Dir`].
    pub inode: Inode,
    /// Number of components of the directory's path.
    pub depth: u16,
    pub limits: Quota,
    /// The directory of this shard that has its part of the tree. It differs from `inode` if that is
    /// above the shard's root.
    pub local: Inode,
}

impl DirQuota {
    pub fn id(&self) -> QuotaId {
        QuotaId::Dir(self.inode)
    }

    pub fn holder(&self) -> QuotaHolder {
        QuotaHolder::Dir { depth: self.depth }
    }
}

impl ParentLink {
    /// Returns the quotas above the shard's root, from `/` down.
    pub fn quotas(&self, root: Inode) -> Vec<DirQuota> {
        let mut quotas = Vec::new();
        let mut inode = Inode::ROOT;
        for (depth, step) in self.dirs.iter().enumerate() {
            let limits = step.within.settings.quota;
            if limits.is_set() {
                quotas.push(DirQuota {
                    inode,
                    depth: depth as u16,
                    limits,
                    local: root,
                });
            }
            inode = step.inode;
        }
        quotas
    }
}

/// Returns the quotas that apply in a shard's root, which has these limits itself, from `/` down.
pub(crate) fn of_root(link: Option<&ParentLink>, root: Inode, limits: Quota) -> Vec<DirQuota> {
    let mut quotas = link.map_or(Vec::new(), |link| link.quotas(root));
    if limits.is_set() {
        let steps = link.map_or(&[][..], |link| &link.dirs);
        quotas.push(DirQuota {
            inode: steps.last().map_or(Inode::ROOT, |step| step.inode),
            depth: steps.len() as u16,
            limits,
            local: root,
        });
    }
    quotas
}

impl DirRecord {
    /// Returns whether the directory, which has this inode, belongs in the index of quotas.
    pub(crate) fn is_indexed(&self, inode: Inode) -> bool {
        self.settings.quota.is_set() && self.parent != inode
    }
}

impl Header {
    /// Returns the state of the counters of owners; `None` if the shard keeps none.
    pub fn owner_counts(&self) -> Option<OwnerCounts> {
        self.extensions.get()
    }

    /// Returns whether the shard's root counts for its owner and its ancestors here.
    /// No junction does, `/` is no entry, and the root of a name range is only a copy.
    pub(crate) fn counts_root(&self) -> bool {
        self.root != Inode::ROOT && self.names.is_none()
    }
}

/// Returns the key of a directory in the index.
pub(crate) fn index_key(dir: Inode) -> Bytes {
    Bytes::copy_from_slice(&key(INDEX, dir.0))
}

/// Returns the key of a [`QuotaRow`]. Each write reads some, so this does not allocate.
pub(crate) fn row_key(id: QuotaId) -> [u8; 10] {
    match id {
        QuotaId::Dir(dir) => key(DIR_ROWS, dir.0),
        QuotaId::User(uid) => key(OWNER_ROWS, uid.0.into()),
    }
}

/// Parses the key of a [`QuotaRow`].
pub(crate) fn id_of(key: &[u8]) -> Result<QuotaId> {
    let (prefix, number) = keys::split_last_number(key)?;
    Ok(if prefix.last() == OWNER_ROWS.last() {
        QuotaId::User(Uid(number as u32))
    } else {
        QuotaId::Dir(Inode(number))
    })
}

fn key(prefix: [u8; 2], number: u64) -> [u8; 10] {
    let mut key = [0; 10];
    key[..2].copy_from_slice(&prefix);
    key[2..].copy_from_slice(&number.to_be_bytes());
    key
}
