//! The limits of an endpoint that its creator can change, and the limits derived from them. Tests
//! and the simulation lower them in order to reach them. The fixed parameters are in `settings`.

use crate::settings::RATE_BYTES_MIN;
use dfs_core::config::Congestion;
use std::time::Duration;

/// The limits of an endpoint. Only `stall_timeout` and `congestion` affect one that does not serve.
#[derive(Clone, Copy, Debug)]
pub struct EndpointOptions {
    /// Connections of all users. An idle one costs a few tens of KiB. Default 10,000.
    pub user_connections_max: usize,
    /// Further connections that are reserved for nodes and handshakes, so that users cannot block
    /// connections within the cluster. Default 4,000.
    pub reserved_connections: usize,
    /// Number of accounts at which those without a connection are evicted. Default 1,024.
    pub cached_accounts_max: usize,
    /// A user connection that has been idle this long may be evicted when the per-user or overall
    /// limit is reached. The client reconnects when it needs to. Default 3 s.
    pub evict_idle_after: Duration,
    /// Memory in KiB for the frames of all user requests that are arriving or being served, and for
    /// their responses. Other nodes have a separate budget of the same size. A decoded request
    /// takes a few times its frame size, so peers can make a node hold at most a few GiB. A request
    /// that does not fit is rejected as not executed. Default 512 MiB; a node derives it from its
    /// `memory` setting.
    pub frames_kib_max: usize,
    /// Time limit from the opening of a stream to its first bytes, and between bytes of a frame or
    /// body. A slower peer is either gone or trying to hold memory. Default 30 s.
    pub stall_timeout: Duration,
    /// The congestion control of all connections.
    pub congestion: Congestion,
    /// Sockets that share the listen address, each with its own task. With more than one, the endpoint
    /// dials from other ports, because a response to the shared one may reach any of them. Default 1.
    pub listen_sockets: usize,
}

impl EndpointOptions {
    /// Returns limits that a short test or simulation can reach.
    pub const fn small() -> EndpointOptions {
        EndpointOptions {
            user_connections_max: 48,
            reserved_connections: 16,
            cached_accounts_max: 8,
            evict_idle_after: Duration::from_secs(2),
            frames_kib_max: 128 * 1_024,
            stall_timeout: Duration::from_secs(3),
            congestion: Congestion::LossTolerant,
            listen_sockets: 1,
        }
    }

    /// Returns the limit on all connections of a server.
    pub(crate) const fn connections_max(&self) -> usize {
        self.user_connections_max + self.reserved_connections
    }

    /// Returns the limit on the connections of one ordinary user.
    pub(crate) const fn connections_per_user_max(&self) -> usize {
        self.user_connections_max / 4
    }

    /// Returns the number of user connections that are reserved for administrators.
    pub(crate) const fn admin_connections_min(&self) -> usize {
        self.user_connections_max / 8
    }

    /// Returns the frame memory for one connection or one ordinary user. The default is more than a
    /// client needs to fill all its session slots with full batches.
    pub(crate) const fn connection_frames_kib_max(&self) -> usize {
        self.frames_kib_max / 4
    }

    /// Returns the frame memory that is reserved for administrators.
    pub(crate) const fn admin_frames_kib_min(&self) -> usize {
        self.frames_kib_max / 8
    }
}

impl Default for EndpointOptions {
    fn default() -> EndpointOptions {
        EndpointOptions {
            user_connections_max: 10_000,
            reserved_connections: 4_000,
            cached_accounts_max: 1_024,
            // Less than the five seconds after which an idle client asks for the current CA.
            evict_idle_after: Duration::from_secs(3),
            frames_kib_max: 512 * 1_024,
            stall_timeout: Duration::from_secs(30),
            congestion: Congestion::LossTolerant,
            listen_sockets: 1,
        }
    }
}

/// Returns the total time allowed for `bytes` bytes to arrive with the default options. Even a slow
/// legitimate network is faster.
pub fn transfer_timeout(bytes: u64) -> Duration {
    transfer_timeout_with(EndpointOptions::default().stall_timeout, bytes)
}

/// Like [`transfer_timeout`], for an endpoint with this stall timeout.
pub(crate) fn transfer_timeout_with(stall_timeout: Duration, bytes: u64) -> Duration {
    stall_timeout.saturating_add(Duration::from_secs(bytes / RATE_BYTES_MIN))
}
