//! How the holder of a lock or a delegation counts the time of its lease.

use dfs_env::Env;
use std::time::Duration;

/// A lease is renewed when this part of its TTL has passed. That leaves three fifths of the TTL for
/// a change of leader.
pub(crate) const RENEWAL_DIVISOR: u32 = 5;
/// The holder gives up this part of the TTL, for clocks that run at different rates and for the time
/// that it needs to stop.
const MARGIN_DIVISOR: u32 = 5;

/// Returns the time by which a holder counts its lease. It includes suspensions of the host, during
/// which the shard's time goes on.
pub(crate) fn lease_clock(env: &Env) -> Duration {
    env.clock.now() + env.clock.suspended()
}

/// Returns until when the holder may rely on a lease that it has asked for at `sent_at`.
pub(crate) fn trusted_until(sent_at: Duration, ttl: Duration) -> Duration {
    sent_at + ttl - ttl / MARGIN_DIVISOR
}
