//! Pure: builds the rings of a cluster view's epochs, and describes the nodes for the next one.

use crate::cluster::topology::domains::{member, ring_members};
use dfs_core::error::Result;
use dfs_proto::{ClusterView, NodeInfo, NodeState, RingEpoch};
use dfs_ring::{Candidate, OpenEpochs, Ring, Standing};
use std::sync::Arc;

/// Returns the rings of all open epochs. It builds only those that an earlier view does not have.
pub(super) fn rings(
    view: &ClusterView,
    earlier: Option<(&ClusterView, &OpenEpochs)>,
) -> Result<OpenEpochs> {
    let ring = |epoch: &RingEpoch| {
        let known = earlier.filter(|(view, _)| view.epochs.contains(epoch));
        let known = known.and_then(|(_, rings)| rings.get(epoch.epoch));
        match known {
            Some(ring) => Ok(ring.clone()),
            None => Ring::build(&ring_epoch(epoch)).map(Arc::new),
        }
    };
    OpenEpochs::new(view.epochs.iter().map(ring).collect::<Result<_>>()?)
}

/// Describes all nodes, sorted by id, for the next epoch. `standing` is asked only about members with
/// a weight.
pub(crate) fn candidates(
    nodes: &[NodeInfo],
    standing: &dyn Fn(&NodeInfo) -> Standing,
) -> Vec<Candidate> {
    let describe = |(info, own): (&NodeInfo, _)| Candidate {
        member: member(&own),
        standing: match info.state {
            NodeState::Removed => Standing::Removed,
            NodeState::Member if info.weight > 0 => standing(info),
            _ => Standing::Unwanted,
        },
        predecessor: info.predecessor(),
    };
    let members = ring_members(nodes.iter());
    nodes.iter().zip(members).map(describe).collect()
}

/// Converts an epoch to the type from which a ring is built.
pub fn ring_epoch(epoch: &RingEpoch) -> dfs_ring::Epoch {
    dfs_ring::Epoch {
        epoch: epoch.epoch,
        base: epoch.base,
        members: epoch.members.iter().map(member).collect(),
    }
}
