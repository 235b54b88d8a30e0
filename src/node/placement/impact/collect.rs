//! Collects the state of all nodes for an impact calculation. It asks each node directly, because
//! the root leader takes seconds to notice that one has died.

use crate::cluster::liveness::has_hung_disk;
use crate::placement::component::Placement;
use crate::placement::decommission::{ensure_copies_kept, ensure_drainable};
use crate::placement::impact::survey::{Survey, TopologyChange};
use crate::placement::impact::{moves, risk};
use dfs_core::error::Result;
use dfs_core::types::NodeId;
use dfs_proto::{Impact, NodeChange, NodeFacts, NodeHeartbeat, call};
use futures::{StreamExt, stream};
use std::collections::BTreeMap;
use std::time::Duration;

/// A node that does not respond within this time counts as down.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_PROBES_MAX: usize = 128;
/// A follower learns of a commit a moment after its leader. So one that is behind is asked again
/// this often, after this pause.
const RECHECKS_MAX: u32 = 3;
const RECHECK_PAUSE: Duration = Duration::from_millis(300);

impl Placement {
    /// Returns the impact of a change, and changes nothing. `facts` are those of [`Survey::facts`].
    ///
    /// # Errors
    /// `not_found` if it names no node; `conflict` if a drain or a weight of 0 would be rejected;
    /// `unavailable` without the root group.
    pub(crate) async fn impact(
        &self,
        request: NodeChange,
        facts: BTreeMap<NodeId, NodeFacts>,
    ) -> Result<Impact> {
        self.cluster.catch_up_with_root().await?;
        let view = self.cluster.view();
        let change = TopologyChange::new(&view, &request)?;
        match request {
            NodeChange::Drain(node) => ensure_drainable(&view, node)?,
            NodeChange::Weight { node, weight: 0 } => ensure_copies_kept(&view, node)?,
            _ => {}
        }
        let asked = view.members().map(|info| info.node);
        let asked: Vec<NodeId> = asked.filter(|node| !view.is_down(*node)).collect();
        let mut survey = Survey {
            locations: self.status.current_locations().await?,
            heard: self.status.last_heartbeats().await?,
            live: self.probe_heartbeats(asked).await,
            facts,
            offline_after: self.cluster.offline_after(),
            view,
        };
        for _ in 0..RECHECKS_MAX {
            let behind = survey.nodes_behind();
            if behind.is_empty() {
                break;
            }
            tokio::time::sleep(RECHECK_PAUSE).await;
            survey.live.retain(|node, _| !behind.contains(node));
            survey.live.extend(self.probe_heartbeats(behind).await);
        }
        let calculate = move || -> Result<Impact> {
            let ring = survey.acting_ring()?;
            Ok(Impact {
                risk: risk::assess(&survey, &ring, &change.absent),
                moves: moves::estimate(&survey, &ring, &change)?,
                nodes: change.nodes,
            })
        };
        self.env.run_blocking(calculate).await
    }

    /// Returns the present state of those of these nodes that respond and can write.
    async fn probe_heartbeats(&self, nodes: Vec<NodeId>) -> BTreeMap<NodeId, NodeHeartbeat> {
        let probes = stream::iter(nodes).map(|node| self.probe_heartbeat(node));
        let probed: Vec<_> = probes.buffered(CONCURRENT_PROBES_MAX).collect().await;
        let responded = probed.into_iter().flatten();
        responded.filter(|(_, it)| !has_hung_disk(it)).collect()
    }

    async fn probe_heartbeat(&self, node: NodeId) -> Option<(NodeId, NodeHeartbeat)> {
        if node == self.local.id {
            return Some((node, self.status.build_heartbeat().await));
        }
        let report = self.cluster.peers().call(node, call::Probe, PROBE_TIMEOUT);
        Some((node, report.await.ok()?.heartbeat))
    }
}
