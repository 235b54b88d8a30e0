//! Where a state machine reports what happens to its records.

use crate::replica::metrics::ReplicaMetrics;
use crate::replica::suspects::SuspectGroups;
use std::sync::Arc;
use tokio::sync::Notify;

/// The listeners for events on a group's records.
#[derive(Default)]
pub struct Notifiers {
    /// Receives reports of corruption.
    pub suspects: Arc<SuspectGroups>,
    /// Notified when the root group's records change.
    pub root_changed: Arc<Notify>,
    /// Notified when a shard is split off.
    pub replica_added: Arc<Notify>,
    pub metrics: Arc<ReplicaMetrics>,
}
