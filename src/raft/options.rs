//! The timers and options of a group, and the configuration of openraft: its timeouts, batch and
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
/// openraft's heartbeat interval in milliseconds, which here is only its deadline for a heartbeat's
/// response. `ReplicaClient` gives up earlier, even at `limits::ROUND_TRIP_MAX`.
const HEARTBEAT_WAIT_MAX_MS: u64 = 5_000;
/// openraft's election timeout in milliseconds, at which `ReplicaClient` stops waiting for a vote. One
/// vote may take several syncs on a slow disk.
const VOTE_WAIT_MAX_MS: u64 = 20_000;

/// Heartbeat interval; an idle group sends only every second heartbeat. This and the following
/// timers suit up to about 200 groups per node. Timeouts grow with the measured round-trip time.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(75);
/// Interval of coalesced heartbeats: twice the heartbeat interval of an idle group.
pub const COALESCED_HEARTBEAT_INTERVAL: Duration = HEARTBEAT_INTERVAL.saturating_mul(4);
/// Lower bound of the randomized election timeout, after which a replica that knows no leader
/// campaigns.
pub const ELECTION_TIMEOUT_MIN: Duration = Duration::from_millis(250);
/// Upper bound of the election timeout. A leader accepts writes for this long after a quorum's
/// acknowledgement.
pub(crate) const ELECTION_TIMEOUT_MAX: Duration = Duration::from_millis(400);

/// The options of a replica.
#[derive(Clone, Copy, Debug)]
pub struct GroupOptions {
    /// Whether a leader with a recent quorum acknowledgement serves reads without a quorum round
    /// (see "Leases" in the crate documentation). Default true.
    pub lease_reads: bool,
    /// Number of committed but unapplied entries beyond which a replica rejects appends. If
    /// elected, it could serve no request until it had applied them all, and none of its log could
    /// be purged. Default 20,000.
    pub unapplied_entries_max: u64,
}

#[cfg(any(test, feature = "testing"))]
impl GroupOptions {
    /// Returns limits that a short test or simulation can reach.
    pub fn small() -> GroupOptions {
        GroupOptions {
            unapplied_entries_max: 1_000,
            ..GroupOptions::default()
        }
    }
}

impl Default for GroupOptions {
    fn default() -> GroupOptions {
        GroupOptions {
            lease_reads: true,
            unapplied_entries_max: 20_000,
        }
    }
}

/// Returns the openraft configuration. The crate documentation gives the reasons.
pub(crate) fn config(group: GroupId) -> Result<Config> {
    let config = Config {
        cluster_name: format!("group {group}"),
        heartbeat_interval: HEARTBEAT_WAIT_MAX_MS,
        election_timeout_min: VOTE_WAIT_MAX_MS,
        election_timeout_max: VOTE_WAIT_MAX_MS + 1,
        // `run_timers` triggers heartbeats and elections instead.
        enable_tick: false,
        enable_elect: false,
        snapshot_policy: SnapshotPolicy::Never,
        // Registering a flush must not purge anything by itself; `compact` decides how much.
        max_in_snapshot_log_to_keep: u64::MAX,
        max_payload_entries: APPEND_ENTRIES_MAX,
        api_channel_size: Some(CORE_QUEUE),
        state_machine_channel_size: Some(STATE_QUEUE),
        backoff: Some(BACKOFF.to_string()),
        enable_leader_restore: Some(false),
        allow_log_reversion: Some(false),
        ..Config::default()
    };
    (config.validate()).map_err(|e| Error::failed(format!("cannot configure group {group} ({e})")))
}
