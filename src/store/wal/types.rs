//! Pure: the public types of the log: positions, entries, group states and options.

use bytes::Bytes;
use dfs_core::error::{Error, Result};
use dfs_core::limits::{MIB, SEGMENT_BYTES};
use dfs_core::types::{GroupId, LogIndex};
use serde::{Deserialize, Serialize};
use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

/// Identifies a log entry: openraft's log id, flattened.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct LogPosition {
    pub term: u64,
    /// Replica id of the leader that proposed it.
    pub leader: u64,
    pub index: LogIndex,
}

/// One log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogEntry {
    pub position: LogPosition,
    pub payload: Bytes,
}

/// The state of one group in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupState {
    /// Entries up to here have been purged (a synced metadata flush covers them).
    pub purged: Option<LogPosition>,
    /// The last entry, or `purged` if there is none after it.
    pub last: Option<LogPosition>,
    /// The last saved vote, encoded.
    pub vote: Option<Bytes>,
    /// The last saved committed position, encoded. It has no sync of its own, and may be ahead of
    /// `last` after a crash.
    pub committed: Option<Bytes>,
    /// Set if the group's last batch was torn and may have been acknowledged. The replica must not
    /// vote until a quorum has reported its last index.
    pub torn_tail: Option<TornTail>,
}

/// Describes what a group may have lost from the end of its log.
///
/// A single-member group has no peer to recover from. By far the most common cause is a power loss
/// during a write. In that case `unwritten` is true, no acknowledged data is lost, and the group
/// should start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TornTail {
    /// True if a vote may be lost. Otherwise only entries after `GroupState::last`, or a control
    /// record, may be.
    pub vote_may_be_lost: bool,
    /// True if part of the missing data still reads as preallocated zeros, so the write was
    /// interrupted. False if it holds other bytes or the file is too short, which suggests
    /// corruption rather than a torn write.
    pub unwritten: bool,
    /// The last index that the lost batch would have reached, if that is known.
    pub lost_to: Option<LogIndex>,
}

/// An entry that the log should have and cannot read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorruptEntry {
    pub group: GroupId,
    pub index: LogIndex,
    /// `None` if the header is corrupt too and the term changes nearby. By the Log Matching
    /// Property, any peer that has the following entry has the right one.
    pub position: Option<LogPosition>,
    /// Segment and offset of the record, if known.
    pub location: Option<(u64, u64)>,
}

/// The records in a segment that are still needed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LiveRecords {
    pub records: u64,
    /// Their size, including headers.
    pub bytes: u64,
}

/// One segment, for `status`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentInfo {
    pub number: u64,
    /// Length of its file.
    pub bytes: u64,
    /// The records in it that any group still needs.
    pub live: LiveRecords,
}

/// Called once, after the entries are durable, or with the error that ends the process.
pub type Synced = Box<dyn FnOnce(std::io::Result<()>) + Send>;

/// Called with the failed operation and its error when durability is no longer known.
pub type OnFatal = Arc<dyn Fn(&str, &dyn Display) + Send + Sync>;

/// Options of a log.
#[derive(Clone)]
pub struct WalOptions {
    /// Length of a segment, 4 KiB to 1 GiB, in multiples of 512.
    pub segment_bytes: u64,
    /// Size of the cache for payloads of synced entries, in bytes, shared by all groups. 0 disables
    /// it.
    pub cache_bytes: u64,
    /// Queue limit in bytes. `ready` waits until the queue is at most a quarter full; `append`
    /// fails above the limit.
    pub queue_bytes: u64,
    /// Number of segments kept for lagging followers. With more, the oldest is rewritten if little
    /// of it is live.
    pub segments_kept: usize,
    /// Idle time after which the writer appends a sync marker.
    pub sync_marker_after: Duration,
    /// Stops the process (`fail_stop`), except in tests.
    pub on_fatal: OnFatal,
}

impl Default for WalOptions {
    fn default() -> Self {
        WalOptions {
            segment_bytes: SEGMENT_BYTES,
            cache_bytes: 64 * MIB,
            queue_bytes: 256 * MIB,
            segments_kept: 4,
            sync_marker_after: Duration::from_millis(50),
            on_fatal: Arc::new(|what, error| crate::fail_stop(what, error)),
        }
    }
}

impl WalOptions {
    /// Rejects invalid options.
    pub(super) fn check(&self) -> Result<()> {
        let bytes = self.segment_bytes;
        let fits = (4_096..=1 << 30).contains(&bytes) && bytes.is_multiple_of(512);
        if !fits {
            let what = format!("invalid log segment size: {bytes} bytes");
            return Err(Error::usage(what).hint("use a multiple of 512 from 4 KiB to 1 GiB"));
        }
        Ok(())
    }
}
