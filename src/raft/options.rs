//! The options of a group, and the openraft configuration that follows from them: timers, batch and
//! queue sizes, and the automatic behaviour that is disabled. Used by `RaftGroup::start`.

use dfs_core::error::{Error, Result};
use dfs_core::limits;
use dfs_core::types::GroupId;
use openraft::{Config, SnapshotPolicy};
use std::time::Duration;

/// Entries in one append message; their bytes are bounded by `log::READ_BYTES_MAX`.
const APPEND_ENTRIES_MAX: u64 = 1_024;
/// Capacity of the queue to a replica's core, for proposals and peer requests.
const CORE_QUEUE: u64 = 2 * limits::PROPOSALS_QUEUED_MAX as u64;
/// Capacity of the queue to a replica's state machine, which gets one command per commit advance.
/// When it is full, the core blocks and neither votes nor accepts entries. A state machine blocked
/// by corruption waits for half a minute, during which a fast log syncs hundreds of thousands of
/// times. A queued command takes about 200 bytes, and unused capacity takes none. A replica that is
/// merely slow rejects entries long before the queue fills.
const STATE_QUEUE: u64 = 1 << 20;
/// Backoff between attempts to reach a replica. It starts short because a restarting node is back
/// within a second.
const BACKOFF: &str = "50ms 100ms ...500ms";
/// openraft's heartbeat interval in milliseconds, which here only caps the wait for a heartbeat's
/// response. `ReplicaClient` gives up earlier, even at `limits::ROUND_TRIP_MAX`.
const HEARTBEAT_WAIT_MAX_MS: u64 = 5_000;
/// openraft's election timeout in milliseconds, which here only caps the wait for a vote. One vote
/// may take several syncs on a slow disk.
const VOTE_WAIT_MAX_MS: u64 = 20_000;

/// The options of a replica.
#[derive(Clone, Copy, Debug)]
pub struct GroupOptions {
    /// The heartbeat and election timers.
    pub timers: Timers,
    /// Number of committed but unapplied entries beyond which a replica rejects appends. If
    /// elected, it could serve no request until it had applied them all, and none of its log could
    /// be purged. Default 20,000.
    pub unapplied_entries_max: u64,
}

impl GroupOptions {
    /// Returns the default timers with limits that a short test or simulation can reach.
    pub fn small() -> GroupOptions {
        GroupOptions {
            unapplied_entries_max: 1_000,
            ..GroupOptions::default()
        }
    }
}

impl Default for GroupOptions {
    fn default() -> GroupOptions {
        Timers::default().into()
    }
}

impl From<Timers> for GroupOptions {
    /// Returns these timers with the default limits.
    fn from(timers: Timers) -> GroupOptions {
        GroupOptions {
            timers,
            unapplied_entries_max: 20_000,
        }
    }
}

/// The timers of a group within a rack; timeouts grow with the measured round-trip time. The
/// defaults suit up to about 200 groups per node.
#[derive(Clone, Copy, Debug)]
pub struct Timers {
    /// Heartbeat interval; an idle group sends only every second heartbeat. Default 75 ms.
    pub heartbeat: Duration,
    /// Lower bound of the randomized election timeout, after which a replica that knows no leader
    /// campaigns. Default 250 ms.
    pub election_min: Duration,
    /// Upper bound of the election timeout. A leader accepts writes for this long after a quorum's
    /// acknowledgement. Default 400 ms.
    pub election_max: Duration,
    /// Whether a leader with a recent quorum acknowledgement serves reads without a quorum round
    /// (see "Leases" in the crate documentation). Default true.
    pub lease_reads: bool,
}

impl Timers {
    /// Returns the interval of coalesced heartbeats: twice the heartbeat interval of an idle group.
    pub fn coalesced_heartbeat_interval(&self) -> Duration {
        4 * self.heartbeat
    }
}

impl Default for Timers {
    fn default() -> Self {
        Timers {
            heartbeat: Duration::from_millis(75),
            election_min: Duration::from_millis(250),
            election_max: Duration::from_millis(400),
            lease_reads: true,
        }
    }
}

/// Returns the openraft configuration. The crate documentation gives the reasons.
pub(crate) fn config(group: GroupId, timers: Timers) -> Result<Config> {
    if timers.heartbeat >= timers.election_min || timers.election_min >= timers.election_max {
        return Err(Error::usage(format!(
            "unusable timers: heartbeat {:.1?}, election timeout {:.1?} to {:.1?} (each must be \
             longer than the one before)",
            timers.heartbeat, timers.election_min, timers.election_max
        )));
    }
    let config = Config {
        cluster_name: format!("group {group}"),
        heartbeat_interval: HEARTBEAT_WAIT_MAX_MS,
        election_timeout_min: VOTE_WAIT_MAX_MS,
        election_timeout_max: VOTE_WAIT_MAX_MS + 1,
        // `run_timers` triggers heartbeats and elections instead.
        enable_tick: false,
        snapshot_policy: SnapshotPolicy::Never,
        // Registering a flush must not purge anything by itself; `compact` decides how much.
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: APPEND_ENTRIES_MAX,
        api_channel_size: Some(CORE_QUEUE),
        state_machine_channel_size: Some(STATE_QUEUE),
        backoff: BACKOFF.to_string(),
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        ..Config::default()
    };
    (config.validate()).map_err(|e| Error::failed(format!("cannot configure group {group} ({e})")))
}
