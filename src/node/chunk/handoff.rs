//! Chooses the nodes that a chunk is written to, and waits until the quorum is met.
//!
//! A handoff node replaces a node of the acting set from the start if that node is known to be
//! unresponsive, and otherwise as soon as its write fails, it fails a probe, or it is far slower
//! than another node. The nodes of the acting set that missed their fragment get a repair hint.
//!
//! The encoder does not keep an erasure-coded chunk, so a late handoff node rebuilds its fragment
//! from k durable ones. That is expensive, and impossible if more than m writes have failed. So the
//! next writes, including the client's retry, have handoff nodes for these owners from the start.

use crate::chunk::component::Chunks;
use crate::chunk::quorum::{Holder, Quorum};
use crate::cluster::view::ClusterState;
use bytes::Bytes;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::{Ack, ChunkId, Compression, NodeId};
use dfs_ring::Placement;
use futures::future::{BoxFuture, Shared};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Interval at which the nodes of unfinished writes are probed. Most writes finish sooner.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(150);
/// A write is slow once it has taken this much more than twice the time of the fastest write to
/// another node. The factor keeps a slow network from causing further traffic.
const SLOW_MARGIN: Duration = Duration::from_secs(2);
/// Timeout for a handoff node to rebuild a fragment.
const REBUILD_TIMEOUT: Duration = Duration::from_secs(30);

/// What the writes of a chunk need to know about its content.
#[derive(Clone)]
pub(super) struct ChunkContent {
    /// Bytes of the entire chunk.
    pub len: u32,
    pub compression: Compression,
    pub source: ReplicaSource,
}

/// Where a further replica gets its bytes.
#[derive(Clone)]
pub(super) enum ReplicaSource {
    /// There is none: the bytes pass only once.
    Stream,
    Memory(Bytes),
    /// The local replica, once this write of it has succeeded.
    LocalWrite(Shared<BoxFuture<'static, Result<()>>>),
}

/// The writes of one chunk.
#[derive(Default)]
pub(super) struct ChunkWrites {
    /// The time from which their speed is measured.
    began: Duration,
    durable: Placement,
    pending: Placement,
    failed: Placement,
    /// The pending writes that were found slow. They are replaced only once.
    slow: Option<Placement>,
    results: FuturesUnordered<BoxFuture<'static, (Holder, Result<()>)>>,
    /// Why a write failed; `no_space` only if all failed for that reason.
    error: Option<Error>,
    /// The wait for the quorum has ended.
    pub has_ended: Arc<AtomicBool>,
}

impl ChunkWrites {
    pub fn since(began: Duration) -> ChunkWrites {
        ChunkWrites {
            began,
            ..ChunkWrites::default()
        }
    }

    /// Records a fragment that is already durable.
    pub fn add_durable(&mut self, holder: Holder) {
        self.durable.push(holder);
    }

    /// Adds a write that has started.
    pub fn add(&mut self, holder: Holder, write: BoxFuture<'static, Result<()>>) {
        self.pending.push(holder);
        self.results
            .push(Box::pin(write.map(move |result| (holder, result))));
    }

    fn record(&mut self, holder: Holder, result: Result<()>) {
        self.pending.retain(|other| *other != holder);
        let Err(error) = result else {
            return self.durable.push(holder);
        };
        self.failed.push(holder);
        if (self.error.as_ref()).is_none_or(|earlier| earlier.code == Code::NoSpace) {
            self.error = Some(error);
        }
    }

    fn is_slow(&self, holder: &Holder) -> bool {
        self.pending.contains(holder) && self.slow.iter().flatten().any(|slow| slow == holder)
    }

    /// Returns whether any write to this node has failed or is slow.
    fn has_failed_or_lags(&self, node: NodeId) -> bool {
        let slow = self.pending.iter().filter(|holder| self.is_slow(holder));
        slow.chain(&self.failed).any(|holder| holder.0 == node)
    }

    fn was_tried(&self, holder: &Holder) -> bool {
        let lists = [&self.durable, &self.pending, &self.failed];
        lists.iter().any(|holders| holders.contains(holder))
    }
}

impl Chunks {
    /// Returns what an ack level requires of a chunk.
    pub(super) fn quorum<'v>(
        &self,
        view: &'v ClusterState,
        chunk: ChunkId,
        ack: Ack,
    ) -> Quorum<'v> {
        let has_root_contact = self.cluster.views().last_response().is_some()
            && self.cluster.since_root_contact() <= crate::cluster::liveness::ONLINE_WITHIN;
        Quorum::new(view, chunk, ack, has_root_contact)
    }

    /// Returns whether these holders are enough, given the nodes that are gone.
    pub(super) fn suffices(&self, quorum: &Quorum<'_>, holders: &[Holder]) -> bool {
        quorum.is_met_without(holders, &|node| self.is_gone(node))
    }

    /// Returns whether this node may take a chunk from a client: it is in the acting set, or is a
    /// handoff node for an acting set of which no node responds.
    pub(super) fn may_lead_write(self: &Arc<Self>, quorum: &Quorum<'_>) -> bool {
        let is_own = |holder: &Holder| holder.0 == self.local.id;
        if quorum.acting_set.iter().any(is_own) {
            return true;
        }
        quorum
            .acting_set
            .iter()
            .for_each(|(node, _)| self.probe(*node));
        self.responsive(&quorum.acting_set).is_empty()
            && quorum.handoff_nodes(&[]).iter().any(is_own)
    }

    /// Returns the writes to start: to the acting set, and to handoff nodes for its unresponsive and
    /// failing nodes as far as the ack level needs them. Includes `own`, if given.
    pub(super) fn write_targets(&self, quorum: &Quorum<'_>, own: Option<Holder>) -> Placement {
        let mut targets = self.reliable(&quorum.acting_set);
        targets.extend(own.filter(|own| !quorum.acting_set.contains(own)));
        let mut needs_all = false;
        if !quorum.is_met(&targets) {
            let extended =
                quorum.extended(&targets, &self.reliable(&quorum.handoff_nodes(&targets)));
            // The unresponsive nodes may be back by now.
            needs_all = !self.suffices(quorum, &extended);
            targets = extended;
        }
        for holder in &quorum.acting_set {
            if !targets.contains(holder) && (needs_all || !self.is_unresponsive(holder.0)) {
                targets.push(*holder);
            }
        }
        targets
    }

    /// Waits until the durable fragments satisfy the quorum, and returns their number. The remaining
    /// writes continue in the background.
    ///
    /// # Errors
    /// `no_space` if too many nodes are full; otherwise `unavailable`.
    pub(super) async fn await_quorum(
        self: &Arc<Self>,
        quorum: &Quorum<'_>,
        mut writes: ChunkWrites,
        content: &ChunkContent,
    ) -> Result<u32> {
        let mut slow_at = None;
        let is_enough = loop {
            if quorum.is_met(&writes.durable) {
                break true;
            }
            self.start_handoffs(quorum, &mut writes, content);
            let is_awaited = !self.responsive(&writes.pending).is_empty();
            if !is_awaited && self.suffices(quorum, &writes.durable) {
                break true;
            }
            match tokio::time::timeout(CHECK_INTERVAL, writes.results.next()).await {
                Ok(None) => break false,
                Ok(Some((holder, result))) => {
                    if result.is_ok() && holder.0 != self.local.id {
                        let now = self.env.clock.now();
                        slow_at.get_or_insert(now + now.saturating_sub(writes.began) + SLOW_MARGIN);
                    }
                    self.note_write_result(holder, &result);
                    writes.record(holder, result);
                }
                Err(_) => {
                    writes
                        .pending
                        .iter()
                        .for_each(|(node, _)| self.probe(*node));
                    let is_late = slow_at.is_some_and(|at| self.env.clock.now() >= at);
                    if is_late && writes.slow.is_none() {
                        writes.slow = Some(writes.pending.clone());
                        let owners = quorum.acting_set.iter();
                        for holder in owners.filter(|holder| writes.is_slow(holder)) {
                            self.mark_failing(*holder);
                        }
                    }
                }
            }
        };
        writes.has_ended.store(true, Ordering::Relaxed);
        let result = if is_enough {
            Ok(u32::try_from(writes.durable.len()).unwrap_or(u32::MAX))
        } else {
            Err(self.shortfall_error(quorum, &writes))
        };
        self.finish_in_background(quorum, writes);
        result
    }

    /// Starts as many writes to handoff nodes as are needed if the failed, unresponsive and slow
    /// nodes store nothing.
    fn start_handoffs(
        self: &Arc<Self>,
        quorum: &Quorum<'_>,
        writes: &mut ChunkWrites,
        content: &ChunkContent,
    ) {
        let mut expected = self.responsive(&writes.pending);
        expected.retain(|holder| !writes.is_slow(holder));
        expected.extend(&writes.durable);
        let has_source = matches!(content.source, ReplicaSource::Memory(_))
            || quorum.is_recoverable(&writes.durable);
        if !has_source || quorum.is_met(&expected) {
            return;
        }
        for holder in self
            .with_handoffs(quorum, writes, &expected)
            .split_off(expected.len())
        {
            let this = self.clone();
            let content = content.clone();
            let write = async move {
                if holder.1.chunk.redundancy.is_erasure_coded() {
                    this.request_copy(holder, content.len, this.local.id, REBUILD_TIMEOUT)
                        .await
                } else {
                    this.store_replica(holder, &content).await
                }
            };
            writes.add(holder, Box::pin(write));
        }
    }

    /// Returns these holders, followed by the untried handoff nodes that the quorum needs.
    fn with_handoffs(
        &self,
        quorum: &Quorum<'_>,
        writes: &ChunkWrites,
        holders: &[Holder],
    ) -> Placement {
        let mut candidates = self.responsive(&quorum.handoff_nodes(holders));
        candidates
            .retain(|holder| !writes.was_tried(holder) && !writes.has_failed_or_lags(holder.0));
        quorum.extended(holders, &candidates)
    }

    /// Lets the pending writes finish, and sends repair hints to the nodes of the acting set that
    /// do not get their fragment.
    fn finish_in_background(self: &Arc<Self>, quorum: &Quorum<'_>, writes: ChunkWrites) {
        // A repair hint is useless if the chunk cannot be read.
        if !quorum.is_recoverable(&writes.durable) {
            return;
        }
        let acting_set = quorum.acting_set.clone();
        let has_missed =
            |holder: &Holder| !writes.durable.contains(holder) && !writes.pending.contains(holder);
        self.repair_queue
            .hint_missing(acting_set.iter().copied().filter(has_missed));
        if writes.pending.is_empty() {
            return;
        }
        let this = self.clone();
        let mut results = writes.results;
        let rest = async move {
            while let Some((holder, result)) = results.next().await {
                this.note_write_result(holder, &result);
                if result.is_err() && acting_set.contains(&holder) {
                    this.repair_queue.hint_missing([holder]);
                }
            }
        };
        self.env
            .spawn
            .spawn("remaining chunk writes", Box::pin(rest));
    }

    fn shortfall_error(&self, quorum: &Quorum<'_>, writes: &ChunkWrites) -> Error {
        let mut acting_set = quorum.acting_set.iter();
        let may_succeed_later = acting_set.any(|holder| !writes.was_tried(holder))
            || quorum.is_met(&self.with_handoffs(quorum, writes, &writes.durable));
        let why = match &writes.error {
            Some(full) if full.code == Code::NoSpace && !may_succeed_later => return full.clone(),
            Some(error) => format!(" ({})", error.message),
            None => String::new(),
        };
        let chunk = quorum.chunk;
        let hint = if chunk.redundancy.is_erasure_coded() {
            "try again; `dfs status` shows which nodes are offline or full"
        } else {
            "try again, or require fewer copies with --ack"
        };
        let shortfall = quorum.describe_shortfall(&writes.durable);
        Error::unavailable(format!("chunk {chunk} is {shortfall}{why}")).hint(hint)
    }
}
