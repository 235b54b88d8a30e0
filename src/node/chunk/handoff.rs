//! Chooses the nodes that a chunk is written to, and waits until enough copies are durable.
//!
//! A handoff node replaces a node of the acting set from the start if that node is known to be
//! unresponsive, and otherwise as soon as its write fails, it fails a probe, or it is far slower
//! than another node. The nodes of the acting set that missed their copy get a repair hint.

use crate::chunk::component::Chunks;
use crate::chunk::quorum::Quorum;
use crate::cluster::view::ClusterState;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{Ack, ChunkHash, NodeId};
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use std::sync::Arc;
use std::time::Duration;

/// Interval at which the nodes of unfinished writes are probed. Most writes finish sooner.
const CHECK_INTERVAL: Duration = Duration::from_millis(150);
/// A write is slow once it has taken this much more than twice the time of the fastest write to
/// another node. The factor keeps a slow network from causing further traffic.
const SLOW_MARGIN: Duration = Duration::from_secs(2);

/// A write of one copy, which ends with its node and its result.
pub(super) type PendingCopy = BoxFuture<'static, (NodeId, Result<()>)>;

/// The writes of one chunk.
#[derive(Default)]
pub(super) struct Copies {
    /// The nodes on which the chunk is durable.
    holders: Vec<NodeId>,
    /// The nodes whose write has not ended.
    pending: Vec<NodeId>,
    failed: Vec<NodeId>,
    /// The pending nodes that were found slow. They are replaced only once.
    slow: Option<Vec<NodeId>>,
    writes: FuturesUnordered<PendingCopy>,
    /// Why a write failed; `no_space` only if all failed for that reason.
    error: Option<Error>,
}

impl Copies {
    /// Records a copy that is already durable.
    pub fn add_durable(&mut self, node: NodeId) {
        self.holders.push(node);
    }

    /// Adds a write that has started.
    pub fn add_write(&mut self, node: NodeId, write: PendingCopy) {
        self.pending.push(node);
        self.writes.push(write);
    }

    fn record(&mut self, node: NodeId, result: Result<()>) {
        self.pending.retain(|other| *other != node);
        let Err(error) = result else {
            return self.holders.push(node);
        };
        tracing::debug!(%node, %error, "a node failed to store a chunk");
        self.failed.push(node);
        if (self.error.as_ref()).is_none_or(|earlier| earlier.code == Code::NoSpace) {
            self.error = Some(error);
        }
    }

    fn is_slow(&self, node: NodeId) -> bool {
        self.slow.iter().flatten().any(|slow| *slow == node)
    }

    fn was_tried(&self, node: NodeId) -> bool {
        let lists = [&self.holders, &self.pending, &self.failed];
        lists.iter().any(|nodes| nodes.contains(&node))
    }
}

impl Chunks {
    /// Returns what an ack level requires of a chunk.
    pub(super) fn quorum<'v>(
        &self,
        view: &'v ClusterState,
        hash: ChunkHash,
        ack: Ack,
    ) -> Quorum<'v> {
        let has_root_contact = self.cluster.views().last_response().is_some()
            && self.cluster.since_root_contact() <= crate::cluster::liveness::ONLINE_WITHIN;
        Quorum::new(view, hash, ack, has_root_contact)
    }

    /// Returns whether copies on these nodes are enough, given the nodes that are gone.
    pub(super) fn suffices(&self, quorum: &Quorum<'_>, holders: &[NodeId]) -> bool {
        quorum.is_met_without(holders, &|node| self.is_gone(node))
    }

    /// Returns whether this node may take a chunk from a client: it is in the acting set, or is a
    /// handoff node for an acting set of which no node responds.
    pub(super) fn may_lead_write(self: &Arc<Self>, quorum: &Quorum<'_>) -> bool {
        if quorum.acting_set.contains(&self.local.id) {
            return true;
        }
        quorum.acting_set.iter().for_each(|node| self.probe(*node));
        self.responsive(&quorum.acting_set).is_empty()
            && quorum.handoff_nodes().contains(&self.local.id)
    }

    /// Returns the nodes to start writing a chunk to: its acting set, with handoff nodes in place
    /// of unresponsive nodes as far as the ack level needs them. Includes `own`, if given.
    pub(super) fn write_targets(&self, quorum: &Quorum<'_>, own: Option<NodeId>) -> Vec<NodeId> {
        let mut targets = self.responsive(&quorum.acting_set);
        targets.extend(own.filter(|own| !quorum.acting_set.contains(own)));
        if quorum.is_met(&targets) {
            return targets;
        }
        targets = quorum.extended(&targets, &self.responsive(&quorum.handoff_nodes()));
        if !self.suffices(quorum, &targets) {
            // The unresponsive nodes are needed, and may be back by now.
            for node in &quorum.acting_set {
                if !targets.contains(node) {
                    targets.push(*node);
                }
            }
        }
        targets
    }

    /// Waits until the copies satisfy the quorum, and returns their number. Handoff nodes get
    /// `bytes`, or else the local copy. The remaining writes continue in the background.
    ///
    /// # Errors
    /// `no_space` if too many nodes are full; otherwise `unavailable`.
    pub(super) async fn await_quorum(
        self: &Arc<Self>,
        quorum: &Quorum<'_>,
        mut copies: Copies,
        bytes: Option<&Bytes>,
    ) -> Result<u32> {
        let began = self.env.clock.now();
        let mut slow_at = None;
        let is_enough = loop {
            if quorum.is_met(&copies.holders) {
                break true;
            }
            self.start_handoffs(quorum, &mut copies, bytes);
            let is_awaited = !self.responsive(&copies.pending).is_empty();
            if !is_awaited && self.suffices(quorum, &copies.holders) {
                break true;
            }
            match tokio::time::timeout(CHECK_INTERVAL, copies.writes.next()).await {
                Ok(None) => break false,
                Ok(Some((node, result))) => {
                    if result.is_err() {
                        self.probe(node);
                    } else if node != self.local.id {
                        let now = self.env.clock.now();
                        slow_at.get_or_insert(now + now.saturating_sub(began) + SLOW_MARGIN);
                    }
                    copies.record(node, result);
                }
                Err(_) => {
                    copies.pending.iter().for_each(|node| self.probe(*node));
                    let is_late = slow_at.is_some_and(|at| self.env.clock.now() >= at);
                    if is_late && copies.slow.is_none() {
                        copies.slow = Some(copies.pending.clone());
                    }
                }
            }
        };
        let result = if is_enough {
            Ok(u32::try_from(copies.holders.len()).unwrap_or(u32::MAX))
        } else {
            Err(shortfall_error(quorum, &copies))
        };
        self.finish_in_background(quorum, copies);
        result
    }

    /// Starts as many writes to handoff nodes as are needed if the failed, unresponsive and slow
    /// nodes store nothing.
    fn start_handoffs(
        self: &Arc<Self>,
        quorum: &Quorum<'_>,
        copies: &mut Copies,
        bytes: Option<&Bytes>,
    ) {
        let mut expected = self.responsive(&copies.pending);
        expected.retain(|node| !copies.is_slow(*node));
        expected.extend(&copies.holders);
        if quorum.is_met(&expected) {
            return;
        }
        let mut candidates = self.responsive(&quorum.handoff_nodes());
        candidates.retain(|node| !copies.was_tried(*node));
        for node in quorum
            .extended(&expected, &candidates)
            .split_off(expected.len())
        {
            let this = self.clone();
            let hash = quorum.hash;
            let bytes = bytes.cloned();
            let write = async move {
                let stored = match bytes {
                    Some(bytes) => this.store_on(node, hash, &bytes).await,
                    None => this.copy_to(node, hash).await,
                };
                (node, stored)
            };
            copies.add_write(node, Box::pin(write));
        }
    }

    /// Lets the pending writes finish, and sends repair hints to the nodes of the acting set that
    /// get no copy.
    fn finish_in_background(self: &Arc<Self>, quorum: &Quorum<'_>, copies: Copies) {
        // A repair hint is useless if no copy exists.
        if copies.holders.is_empty() {
            return;
        }
        let hash = quorum.hash;
        let acting_set = quorum.acting_set.clone();
        let has_missed =
            |node: &&NodeId| !copies.holders.contains(node) && !copies.pending.contains(node);
        let missed = acting_set.iter().filter(has_missed);
        self.repair_queue
            .hint_missing(missed.map(|node| (*node, hash)));
        if copies.pending.is_empty() {
            return;
        }
        let this = self.clone();
        let mut writes = copies.writes;
        let rest = async move {
            while let Some((node, result)) = writes.next().await {
                let Err(error) = result else { continue };
                tracing::debug!(%node, %hash, %error, "a background chunk write failed");
                this.probe(node);
                if acting_set.contains(&node) {
                    this.repair_queue.hint_missing([(node, hash)]);
                }
            }
        };
        self.env
            .spawn
            .spawn("remaining chunk writes", Box::pin(rest));
    }
}

fn shortfall_error(quorum: &Quorum<'_>, copies: &Copies) -> Error {
    let mut acting_set = quorum.acting_set.iter();
    let tried_all = acting_set.all(|node| copies.was_tried(*node));
    let why = match &copies.error {
        // A retry would not help.
        Some(full) if tried_all && full.code == Code::NoSpace => return full.clone(),
        Some(error) => format!(" ({})", error.message),
        None => String::new(),
    };
    let hash = quorum.hash;
    let shortfall = quorum.describe_shortfall(&copies.holders);
    Error::unavailable(format!("chunk {hash} is {shortfall}{why}"))
        .hint("try again, or require fewer copies with --ack")
}
