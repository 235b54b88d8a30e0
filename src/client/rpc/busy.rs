//! Decides how long a transfer waits for busy nodes. Used by chunk uploads, chunk downloads and
//! changes that embed files.

use crate::conn::retry::Retry;
use crate::rpc::component::Rpc;
use dfs_core::error::{Code, Error, Reason};
use tokio::time::Instant;

/// How many client timeouts (half an hour by default) a transfer waits without progress for nodes
/// that are busy with the same user's other requests. If 128 clients share 100 Mbit/s, each
/// completes one chunk every three minutes on average, and occasionally only after twenty.
const BUSY_TIMEOUTS_MAX: u32 = 60;

/// Tracks how long the transfer of a chunk, or of one request with small files, waits for busy
/// nodes.
///
/// A node limits the concurrent work of each user, over all of that user's clients, and rejects the
/// excess with `busy`. The wait can far exceed the timeout, which is meant to detect stalls. It
/// therefore does not count against the timeout, as long as this client occasionally completes a
/// transfer.
pub(crate) struct BusyWait<'a> {
    rpc: &'a Rpc,
    started: Instant,
    /// When the last attempt failed.
    last_failure: Instant,
}

impl BusyWait<'_> {
    pub(crate) fn begin(rpc: &Rpc) -> BusyWait<'_> {
        let now = Instant::now();
        BusyWait {
            rpc,
            started: now,
            last_failure: now,
        }
    }

    /// Called after each failed attempt. Returns true, and extends the deadline, if the attempt
    /// does not count because the node was busy.
    ///
    /// `same_user` means that the node is busy with the same user's other requests. Otherwise the
    /// cause is unknown, and the wait continues only while this client completes a transfer within
    /// each timeout.
    pub(crate) fn extend_if_busy(
        &mut self,
        cause: &Error,
        same_user: bool,
        retry: &mut Retry,
    ) -> bool {
        let time = std::mem::replace(&mut self.last_failure, Instant::now()).elapsed();
        if cause.is(Reason::RateLimited) {
            // `Retry::pause` extends the deadline.
            return true;
        }
        let last_transfer = *self.rpc.state.last_transfer.lock();
        let (last, timeouts) = if same_user {
            (last_transfer.max(Some(self.started)), BUSY_TIMEOUTS_MAX)
        } else {
            (last_transfer, 1)
        };
        let wait_max = self.rpc.timeout().saturating_mul(timeouts);
        let extended =
            cause.code == Code::Busy && last.is_some_and(|last| last.elapsed() < wait_max);
        if extended {
            retry.extend_deadline(time);
        }
        extended
    }

    /// Records that the transfer succeeded.
    pub(crate) fn succeeded(self) {
        *self.rpc.state.last_transfer.lock() = Some(Instant::now());
    }
}
