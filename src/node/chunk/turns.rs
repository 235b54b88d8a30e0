//! Keeps another node waiting while the reads for its repair wait for their turns of a disk.

use dfs_core::error::{Error, Result};
use dfs_net::Stream;
use futures::future::{BoxFuture, Either, select};
use std::time::Duration;

/// Longest wait of a repair's read for its turns of a disk. The node reports progress meanwhile.
pub(super) const REPAIR_WAIT_MAX: Duration = Duration::from_secs(10);
/// Interval between the progress reports of a repair's read: well below the stall timeout of its node.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// Runs the reads of a repair, which yield to clients, and reports progress to its node meanwhile.
///
/// # Errors
/// `unavailable` after [`REPAIR_WAIT_MAX`]; those of the stream.
pub(super) async fn wait_for_turns<T>(
    stream: &mut Stream,
    mut reads: BoxFuture<'_, T>,
) -> Result<T> {
    for _ in 0..REPAIR_WAIT_MAX.as_millis() / REPORT_INTERVAL.as_millis() {
        if let Ok(done) = tokio::time::timeout(REPORT_INTERVAL, &mut reads).await {
            return Ok(done);
        }
        // The reads may have a turn, so they must not stand still while the report waits.
        match select(Box::pin(stream.send_progress_report()), &mut reads).await {
            Either::Left((reported, _)) => reported?,
            Either::Right((done, report)) => return report.await.map(|()| done),
        }
    }
    Err(Error::unavailable("the disk is too busy for a repair"))
}
