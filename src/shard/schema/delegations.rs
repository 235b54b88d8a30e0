//! Pure: the delegation table of a shard.
//!
//! | key after the table byte | value |
//! |---|---|
//! | 00, mode, directory, 00, fence u64 | [`Delegation`] |
//! | 01, fence u64 | the key of that row |
//! | 02, mode, directory, 00 | [`Backoff`] |
//! | 03, uid u32 | [`UserRecord`] |
//! | 04, fence modulo 4,096 as u16 | a revoked write [`Delegation`] |
//!
//! A directory is its absolute path with a `/` at the end. So its own rows precede those below it, and
//! one seek finds both.

use crate::schema::keys::DELEGATIONS;
use crate::schema::leases::Lease;
use crate::schema::records::Header;
use bytes::Bytes;
use dfs_core::types::{DfsPath, Extension, Inode, ShardTime, Timestamp, Uid};
use dfs_proto::delegation::{DelegationMode, HolderId};
use serde::{Deserialize, Serialize};
use std::ops::Range;

/// The prefixes of the five parts of the table.
pub(crate) const ROWS: [u8; 2] = [DELEGATIONS, 0];
pub(crate) const FENCES: [u8; 2] = [DELEGATIONS, 1];
pub(crate) const BACKOFFS: [u8; 2] = [DELEGATIONS, 2];
pub(crate) const USERS: [u8; 2] = [DELEGATIONS, 3];
pub(crate) const REVOKED: [u8; 2] = [DELEGATIONS, 4];

/// Revoked delegations that a shard keeps at most. A new one takes the place of an older one.
const REVOKED_MAX: u64 = 4_096;

/// The longest path in a key. LMDB's keys have at most 511 bytes.
pub(crate) const DELEGATED_PATH_BYTES_MAX: usize = 400;
/// The time that a holder has to answer a recall, even if its write delegation has expired.
pub const RECALL_GRACE_MS: u64 = 1_000;

/// One delegation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delegation {
    pub path: DfsPath,
    /// The directory at that path, as long as the delegation is in force.
    pub dir: Inode,
    pub mode: DelegationMode,
    pub lease: Lease,
    pub holder: HolderId,
    /// A hash of the user's groups and role at the grant.
    pub rights: u64,
    /// The leader's wall clock at the grant.
    pub granted: Timestamp,
    /// When it was first recalled.
    pub recalled: Option<ShardTime>,
    /// The file ids that the holder has not used.
    pub file_ids: Range<u64>,
    /// The number of the last queued change that was applied; 0: none was.
    pub sequence: u64,
    /// Of a write delegation, the directories below `dir` that had a quota at the grant.
    pub quota_dirs: Vec<Inode>,
}

impl Delegation {
    /// Returns whether it keeps other clients out. A write delegation ends only with its row.
    pub fn is_in_force(&self, now: ShardTime) -> bool {
        self.mode == DelegationMode::Write || self.lease.is_live(now)
    }

    /// Returns the time from which it may be revoked; `None`: it is not recalled.
    pub fn revocable_at(&self) -> Option<ShardTime> {
        let answer_by = self.recalled?.plus_ms(RECALL_GRACE_MS);
        Some(match self.mode {
            DelegationMode::Read => self.lease.expires,
            DelegationMode::Write => self.lease.expires.max(answer_by),
        })
    }

    /// Returns whether a request of this user, with this id, comes from the holder.
    pub(crate) fn is_held_by(&self, user: Uid, holder: Option<HolderId>) -> bool {
        self.lease.user == user && Some(self.holder) == holder
    }

    pub(crate) fn key(&self) -> Bytes {
        let dir = dir_key(ROWS, self.mode, self.path.as_str());
        [&dir[..], &[0], &self.lease.fence.to_be_bytes()]
            .concat()
            .into()
    }
}

/// Keeps a contended path from being delegated. That of the mode `Read` applies to both modes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backoff {
    /// For the path and its ancestors.
    pub until: ShardTime,
    /// For the directories below it. Never after `until`.
    pub below_until: ShardTime,
}

/// What a shard knows about the delegations of one user.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserRecord {
    /// Number of rows.
    pub delegations: u32,
    /// When the delays of the user's recalls will be forgotten.
    pub delays_forgotten: ShardTime,
    /// The end of the last counted delay. Concurrent delays count once.
    pub counted_until: ShardTime,
    /// The user gets no delegation before this time.
    pub penalty_until: ShardTime,
}

/// The field of the header that counts the rows of each mode. Absent while there are none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegationCounts {
    pub read: u32,
    pub write: u32,
}

impl Extension for DelegationCounts {
    const TAG: u16 = 212;
}

impl DelegationCounts {
    pub fn total(self) -> u32 {
        self.read.saturating_add(self.write)
    }

    pub(crate) fn of_mut(&mut self, mode: DelegationMode) -> &mut u32 {
        match mode {
            DelegationMode::Read => &mut self.read,
            DelegationMode::Write => &mut self.write,
        }
    }
}

impl Header {
    /// Returns the number of delegations, including expired ones.
    pub fn delegation_counts(&self) -> DelegationCounts {
        self.extensions.get().unwrap_or_default()
    }
}

/// How much below a path a request sees or changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Depth {
    /// The entry, and the names in it.
    Entry,
    /// Also the attributes of its subdirectories.
    Children,
    Tree,
}

impl Depth {
    /// Returns that of a listing with or without attributes.
    pub fn of_listing(attrs: bool) -> Depth {
        if attrs { Depth::Children } else { Depth::Entry }
    }
}

/// What has happened to a delegation. It is not stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DelegationEvent {
    Granted,
    Recalled,
    Returned,
    /// It has expired, and its row was dropped.
    Revoked,
}

/// Returns the prefix of the rows at and below a path, in one part of the table.
pub(crate) fn dir_key(part: [u8; 2], mode: DelegationMode, path: &str) -> Vec<u8> {
    [
        &part[..],
        &[mode as u8],
        path.trim_end_matches('/').as_bytes(),
        b"/",
    ]
    .concat()
}

/// Returns the ancestors of a path from `/` down, and then the path, as far as they fit in a key. That
/// of `/` is empty.
pub(crate) fn ancestry(path: &str) -> impl Iterator<Item = &str> {
    let path = path.trim_end_matches('/');
    let ancestors = path.match_indices('/').map(|(at, _)| &path[..at]);
    ancestors
        .chain([path])
        .take_while(|it| it.len() <= DELEGATED_PATH_BYTES_MAX)
}

pub(crate) fn fence_key(fence: u64) -> Bytes {
    [&FENCES[..], &fence.to_be_bytes()].concat().into()
}

pub(crate) fn revoked_key(fence: u64) -> Bytes {
    let slot = (fence % REVOKED_MAX) as u16;
    [&REVOKED[..], &slot.to_be_bytes()].concat().into()
}

pub(crate) fn backoff_key(mode: DelegationMode, path: &str) -> Bytes {
    [&dir_key(BACKOFFS, mode, path)[..], &[0]].concat().into()
}

pub(crate) fn user_key(user: Uid) -> Bytes {
    [&USERS[..], &user.0.to_be_bytes()].concat().into()
}
