//! Finds out which nodes do not respond, so that chunk writes use handoff nodes without waiting for
//! them. The cluster view is too slow for that, and stands still without the root group.
//!
//! A node is probed when a request to it has failed or takes long. If the probe fails, the node is
//! unresponsive until a later probe succeeds.
//!
//! A node is *failing* if its latest write of an erasure-coded fragment has failed or is slow, for
//! example because it is full. It still gets its fragments, but writes do not rely on it. Losing any
//! of this state is harmless.

use crate::chunk::component::Chunks;
use crate::chunk::quorum::Holder;
use dfs_core::error::{Code, Result};
use dfs_core::types::NodeId;
use dfs_proto::{ChunkCheck, call};
use dfs_ring::Placement;
use std::collections::btree_map::Entry;
use std::sync::Arc;
use std::time::Duration;

/// Timeout for a probe, which needs no disk access. A wrong result costs only a handoff copy.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Pause between two probes of an unresponsive node.
const PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A node is gone once it has been unresponsive for this long. Equals the time after which
/// `dfs status` shows it as silent.
const GONE_AFTER: Duration = crate::cluster::liveness::ONLINE_WITHIN;
/// How long a node counts as failing, unless a write succeeds. Covers a client's retry.
const FAILING_FOR: Duration = Duration::from_secs(30);

impl Chunks {
    /// Starts probing another node, unless that is in progress. The probes end when the node
    /// responds or the cluster view shows it as down.
    pub(super) fn probe(self: &Arc<Self>, node: NodeId) {
        if node == self.local.id {
            return;
        }
        match self.probed.lock().entry(node) {
            Entry::Vacant(entry) => entry.insert(None),
            Entry::Occupied(_) => return,
        };
        let this = self.clone();
        let task = async move {
            let since = this.env.clock.now();
            while !this.cluster.view().is_down(node) && !this.responds(node).await {
                this.probed.lock().insert(node, Some(since));
                tokio::time::sleep(PROBE_INTERVAL).await;
            }
            this.probed.lock().remove(&node);
        };
        self.env.spawn.spawn("probe chunk owner", Box::pin(task));
    }

    async fn responds(&self, node: NodeId) -> bool {
        let request = call::PinChunks {
            fragments: Vec::new(),
            check: ChunkCheck::CountOnly,
        };
        let response = self.cluster.peers().call(node, request, PROBE_TIMEOUT);
        !matches!(response.await, Err(error) if error.code == Code::Unavailable)
    }

    /// Returns whether the latest probe of a node failed.
    pub(super) fn is_unresponsive(&self, node: NodeId) -> bool {
        self.unresponsive_since(node).is_some()
    }

    /// Returns whether all probes of a node have failed for several seconds.
    pub(super) fn is_gone(&self, node: NodeId) -> bool {
        let since = self.unresponsive_since(node);
        since.is_some_and(|since| self.env.clock.now().saturating_sub(since) >= GONE_AFTER)
    }

    fn unresponsive_since(&self, node: NodeId) -> Option<Duration> {
        self.probed.lock().get(&node).copied().flatten()
    }

    /// Returns the holders whose nodes are not known to be unresponsive.
    pub(super) fn responsive(&self, holders: &[Holder]) -> Placement {
        let holders = holders.iter().copied();
        holders
            .filter(|(node, _)| !self.is_unresponsive(*node))
            .collect()
    }

    /// Like [`Self::responsive`], and for an erasure code also without the failing nodes.
    pub(super) fn reliable(&self, holders: &[Holder]) -> Placement {
        let is_failing = |node: &NodeId| {
            let until = self.failing_until.lock().get(node).copied();
            until.is_some_and(|until| self.env.clock.now() < until)
        };
        let mut reliable = self.responsive(holders);
        reliable.retain(|(node, it)| !(it.chunk.redundancy.is_erasure_coded() && is_failing(node)));
        reliable
    }

    /// Records that a write has failed or is slow.
    pub(super) fn mark_failing(&self, holder: Holder) {
        let (node, fragment) = holder;
        if fragment.chunk.redundancy.is_erasure_coded() {
            let until = self.env.clock.now() + FAILING_FOR;
            self.failing_until.lock().insert(node, until);
        }
    }

    /// Updates what is known about a node from the result of a write.
    pub(super) fn note_write_result(self: &Arc<Self>, holder: Holder, result: &Result<()>) {
        let (node, fragment) = holder;
        if let Err(error) = result {
            tracing::debug!(%node, %fragment, %error, "a node failed to store a chunk");
            self.probe(node);
            if error.code != Code::Busy {
                self.mark_failing(holder);
            }
        } else if fragment.chunk.redundancy.is_erasure_coded() {
            self.failing_until.lock().remove(&node);
        }
    }
}
