//! Gives the log lines of a request its id.

use dfs_core::types::NodeId;
use std::sync::atomic::{AtomicU64, Ordering};
use tracing::Span;

/// Numbers the requests of this process, for the log only.
static NEXT_REQUEST_ID: AtomicU64 = AtomicU64::new(1);

/// Returns the span of a new request, which a node may have sent.
pub(super) fn request_span(sender: Option<NodeId>) -> Span {
    let id = NEXT_REQUEST_ID.fetch_add(1, Ordering::Relaxed);
    // The level is the highest, so that no filter hides the span of a line that it passes. The
    // fields are formatted for every request, so they are only numbers.
    tracing::error_span!("request", id, from_node = sender.map(|node| node.0))
}
