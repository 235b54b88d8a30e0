//! The states of local replicas at their latest hash markers, kept until a leader asks for them.

use dfs_core::types::{GroupId, LogIndex, ReplicaId};
use dfs_store::meta::ReadView;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::Duration;

/// A view that no leader has asked for is dropped after this time.
pub(super) const MARKED_VIEW_LIFE: Duration = Duration::from_secs(10);
/// Each view takes a slot of LMDB's reader table, and a node that catches up meets many old markers.
const VIEWS_MAX: usize = 16;

/// One log position of one replica.
pub(super) type Marker = (GroupId, ReplicaId, LogIndex);

/// The views of a node, oldest first.
#[derive(Default)]
pub(super) struct MarkedViews(Mutex<VecDeque<(Marker, ReadView)>>);

impl MarkedViews {
    pub(super) fn insert(&self, marker: Marker, view: ReadView) {
        let mut views = self.0.lock();
        if views.len() == VIEWS_MAX {
            views.pop_front();
        }
        views.push_back((marker, view));
    }

    pub(super) fn take(&self, marker: Marker) -> Option<ReadView> {
        let mut views = self.0.lock();
        let at = views.iter().position(|(it, _)| *it == marker)?;
        views.remove(at).map(|(_, view)| view)
    }
}
