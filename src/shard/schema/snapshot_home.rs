//! Pure: the records that only the home shard of a directory's snapshots stores, and the log entries
//! that create and drop snapshots.

use crate::schema::cross_shard::Participant;
use crate::schema::snapshots::SnapshotRow;
use dfs_core::codec;
use dfs_core::limits::PARTICIPANTS_MAX;
use dfs_core::types::{
    Extension, Extensions, GroupId, ShardTime, SnapshotId, SnapshotOrigin, WallTime,
};
use dfs_proto::{ScheduleInfo, SnapshotAttrs};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The difference between two leaders' wall clocks that a schedule tolerates, in milliseconds.
const CLOCK_SKEW_MS_MAX: u64 = 60_000;

/// A snapshot of the shard's root directory. Its name is in the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirSnapshot {
    pub attrs: SnapshotAttrs,
    /// As in the home shard's [`SnapshotRow`]. Orders the snapshots even if a clock was set back.
    pub sequence: u64,
    /// Only administrators may remove it.
    pub by_admin: bool,
    /// When it is removed unless it is renewed; `None`: it is not temporary.
    pub expires: Option<ShardTime>,
    pub extensions: Extensions,
}

impl DirSnapshot {
    /// Returns whether it is temporary and was not renewed in time.
    pub fn has_expired(&self, now: ShardTime) -> bool {
        self.expires.is_some_and(|expires| expires <= now)
    }
}

/// The schedules and holds of the shard's root directory. Not stored if it is the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeRecord {
    /// By their intervals in milliseconds.
    pub schedules: BTreeMap<u64, Schedule>,
    /// It may include some that have expired, or whose snapshot was removed by force.
    pub holds: Vec<Hold>,
    pub extensions: Extensions,
}

impl HomeRecord {
    /// Returns whether a snapshot has a hold that has not expired.
    pub fn is_held(&self, id: SnapshotId, now: ShardTime) -> bool {
        let mut holds = self.holds.iter();
        holds.any(|hold| hold.snapshot == id && hold.expires > now)
    }
}

/// A lease that keeps a snapshot from being removed without force.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub snapshot: SnapshotId,
    /// Distinguishes the holds of several commands.
    pub holder: u64,
    /// The owner cannot release it, and it does not count against the owner's limit.
    pub by_admin: bool,
    pub expires: ShardTime,
}

/// A snapshot schedule. It uses wall clock time, because shard time stops without a leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Schedule {
    pub info: ScheduleInfo,
    /// Only administrators may change it or remove its snapshots.
    pub by_admin: bool,
    pub extensions: Extensions,
}

impl Schedule {
    /// Returns whether its next snapshot is due. It also is if that time is far more than an interval
    /// away: a leader with a wrong clock has set it, and must not suspend the schedule.
    pub fn is_due(&self, now: WallTime) -> bool {
        let next = self.info.next;
        next <= now || next.0.abs_diff(now.0) > self.info.every_ms.saturating_add(CLOCK_SKEW_MS_MAX)
    }

    /// Returns whether a snapshot counts against `keep`. A user's schedule does not inherit the
    /// snapshots of an administrator's earlier schedule with the same interval.
    pub fn owns(&self, snapshot: &DirSnapshot) -> bool {
        let every_ms = self.info.every_ms;
        snapshot.attrs.origin == (SnapshotOrigin::Schedule { every_ms })
            && (self.by_admin || !snapshot.by_admin)
    }
}

/// The entries and file bytes of some shards. The leader adds those of the frozen shards, as an
/// extension field, to a request that creates a snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotTotals {
    pub entries: u64,
    pub bytes: u64,
}

impl Extension for SnapshotTotals {
    const TAG: u16 = 88;
}

impl SnapshotTotals {
    /// Returns the saturating sum.
    pub fn plus(self, other: SnapshotTotals) -> SnapshotTotals {
        SnapshotTotals {
            entries: self.entries.saturating_add(other.entries),
            bytes: self.bytes.saturating_add(other.bytes),
        }
    }
}

/// Work on snapshots that a leader proposes outside any session. Each task may arrive twice.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotTask {
    /// Freezes a descendant of the home shard.
    Freeze(SnapshotFreeze),
    /// Commits the snapshot of a schedule, and removes those that it no longer keeps.
    RunSchedule(ScheduledRun),
    /// Stores why the run that is due at `due` has failed.
    ScheduleFailed {
        every_ms: u64,
        due: WallTime,
        error: String,
    },
    /// Removes the temporary snapshots that have expired and are not held.
    Expire,
    /// Drops the rows of snapshots that their home shards have removed.
    DropRows(Vec<SnapshotId>),
    /// Hands part of the live tree to the purge, in a shard that stays only for its snapshot rows.
    PurgeLiveTree,
}

/// A request to freeze a shard for a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotFreeze {
    /// The shard that commits or aborts.
    pub home: GroupId,
    /// Components of the snapshot directory's path. Of two snapshots, the deeper one yields.
    pub depth: u16,
    /// The shard to which this one must be attached.
    pub parent: GroupId,
}

/// The transaction record of a shard that is frozen for a snapshot.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingSnapshot {
    /// The row to store on commit. The decision supplies its id.
    pub row: SnapshotRow,
    /// See [`SnapshotFreeze::depth`].
    pub depth: u16,
}

/// One run of a schedule, for which the descendants of the home shard are frozen.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduledRun {
    pub every_ms: u64,
    /// The schedule's `next` time before this run.
    pub due: WallTime,
    /// The home shard's time before the first freeze.
    pub frozen_since: ShardTime,
    #[serde(deserialize_with = "codec::at_most::<_, _, PARTICIPANTS_MAX>")]
    pub frozen: Vec<Participant>,
    /// The sum over the frozen shards.
    pub totals: SnapshotTotals,
}
