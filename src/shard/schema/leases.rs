//! Pure: the records of locks and advisory byte-range locks.

use crate::schema::keys;
use crate::schema::records::decode;
use crate::schema::reject::corrupt_record;
use dfs_core::error::Result;
use dfs_core::types::{DfsPath, GroupId, Inode, LeaseId, Name, ShardTime, Uid};
use dfs_proto::{ByteRange, Held, LeaseInfo, LockToken, RangeMode};
use serde::{Deserialize, Serialize};

/// How long expired advisory locks are kept for their holder to reclaim. Those of a dead client count
/// against its user's limit meanwhile.
const RECLAIM_MS: u64 = 15 * 60_000;

/// One holder's lease. It is the entire record of a lock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    pub id: LeaseId,
    pub user: Uid,
    pub fence: u64,
    /// From this time on the lease counts as absent, although its record may still be there.
    pub expires: ShardTime,
}

impl Lease {
    /// Returns whether the lease has not expired.
    pub fn is_live(&self, now: ShardTime) -> bool {
        now < self.expires
    }

    /// Returns whether this user has acquired the lease under this id.
    pub fn belongs_to(&self, user: Uid, id: LeaseId) -> bool {
        (self.user, self.id) == (user, id)
    }

    /// Returns whether a user's token names this very lease, and not an earlier one of its id.
    pub fn is_named_by(&self, user: Uid, token: &LockToken) -> bool {
        self.belongs_to(user, token.id) && self.fence == token.fence
    }

    /// Returns what other users may know of the lease.
    pub fn info(&self, held: Held) -> LeaseInfo {
        LeaseInfo {
            holder: self.user,
            fence: self.fence,
            expires: self.expires,
            held,
        }
    }
}

/// The advisory locks of one file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LockedFile {
    pub place: Place,
    /// Not empty. Once the file has left the shard, they have no ranges.
    pub holders: Vec<RangeHolder>,
}

/// Where a file with advisory locks is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Place {
    /// In this shard, under this name or in the trash of this name.
    Here { dir: Inode, name: Name },
    /// It was renamed to this path in another shard.
    Renamed(DfsPath),
    /// Its directory was split off into this shard.
    Split(GroupId),
}

/// The ranges that one lease holds in a file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RangeHolder {
    pub lease: Lease,
    /// Sorted and disjoint. Two ranges that touch have different modes.
    pub ranges: Vec<(ByteRange, RangeMode)>,
}

/// The totals over both lease tables of a shard. The record is absent while they are empty.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaseTotals {
    /// Locks and locked ranges.
    pub leases: u64,
    /// Wrapping sum of the hashes of the records.
    pub checksum: u64,
}

/// A record of one of the two lease tables.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseRow {
    Lock(Lease),
    File(LockedFile),
}

impl LeaseRow {
    /// Decodes a record of either table.
    ///
    /// # Errors
    /// `corrupt` for any other record.
    pub fn decode(key: &[u8], value: &[u8]) -> Result<LeaseRow> {
        match key.first() {
            Some(&keys::LOCKS) => decode(value).map(LeaseRow::Lock),
            Some(&keys::RANGE_LOCKS) => decode(value).map(LeaseRow::File),
            _ => Err(corrupt_record("a record is not in a lease table")),
        }
    }

    /// Returns each lease with the number that it counts for the limits.
    pub fn leases(&self) -> Vec<(Lease, u64)> {
        let counted = |holder: &RangeHolder| (holder.lease, holder.ranges.len().max(1) as u64);
        match self {
            LeaseRow::Lock(lease) => vec![(*lease, 1)],
            LeaseRow::File(file) => file.holders.iter().map(counted).collect(),
        }
    }

    /// Returns the time from which maintenance drops the record.
    pub fn due(&self) -> ShardTime {
        match self {
            LeaseRow::File(file) if matches!(file.place, Place::Here { .. }) => {
                self.expires().plus_ms(RECLAIM_MS)
            }
            LeaseRow::Lock(_) | LeaseRow::File(_) => self.expires(),
        }
    }

    /// Returns the time from which the record may be dropped.
    pub fn expires(&self) -> ShardTime {
        let ends = self.leases().into_iter().map(|(lease, _)| lease.expires);
        ends.max().unwrap_or_default()
    }
}
