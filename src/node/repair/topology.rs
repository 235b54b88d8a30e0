//! Pure: the state of the cluster that a backfill scan, and the pages that leaders serve it, depend on.

use crate::cluster::view::ClusterState;
use dfs_core::types::{Epoch, NodeId};
use std::collections::BTreeSet;

/// The epoch and the offline nodes that a scan runs under. A change to either invalidates the scan.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct ScanTopology {
    pub epoch: Epoch,
    offline: BTreeSet<NodeId>,
}

impl ScanTopology {
    pub fn of(view: &ClusterState) -> ScanTopology {
        ScanTopology {
            epoch: view.newest_epoch(),
            offline: view.offline.clone(),
        }
    }
}
