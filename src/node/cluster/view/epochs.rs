//! Pure: builds the rings of a cluster view's epochs.

use crate::cluster::topology::domains::member;
use dfs_core::error::Result;
use dfs_proto::{ClusterView, NodeInfo, RingEpoch};
use dfs_ring::{OpenEpochs, Ring};
use std::sync::Arc;

/// Builds the rings of all open epochs.
pub(super) fn rings(view: &ClusterView) -> Result<OpenEpochs> {
    let epochs = view.epochs.iter().rev();
    let epochs = epochs.map(|epoch| build_ring(epoch, &view.nodes).map(Arc::new));
    let epochs: Result<Vec<Arc<Ring>>> = epochs.collect();
    OpenEpochs::new(epochs?)
}

/// Builds the ring of an epoch. A member of weight 0 is a vacancy: a removed node whose fragments
/// wait for a replacement. Its record has its last weight, which can no longer change.
pub(crate) fn build_ring(epoch: &RingEpoch, nodes: &[NodeInfo]) -> Result<Ring> {
    let mut epoch = ring_epoch(epoch);
    let ring = Ring::build(&epoch)?;
    if ring.nodes().len() == epoch.members.len() {
        return Ok(ring);
    }
    for vacancy in epoch.members.iter_mut().filter(|one| one.weight == 0) {
        let info = nodes.iter().find(|info| info.node == vacancy.node);
        vacancy.weight = info.map_or(0, |info| info.weight);
    }
    // This fails, on all nodes alike, if the removed nodes are too large for the epoch's base.
    Ok(match Ring::build(&epoch) {
        Ok(before_removals) => ring.with_vacancies(before_removals),
        Err(_) => ring,
    })
}

/// Converts an epoch to the type from which a ring is built.
pub fn ring_epoch(epoch: &RingEpoch) -> dfs_ring::Epoch {
    dfs_ring::Epoch {
        epoch: epoch.epoch,
        base: epoch.base,
        members: epoch.members.iter().map(member).collect(),
    }
}
