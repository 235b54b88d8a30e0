//! Passes a replica along a chain, as GFS and HDFS do: this node sends it to a *relay*, which stores it
//! and forwards it to the *next* node while it arrives. With three replicas, no node sends twice.
//!
//! A chain must not be slower than two separate writes. If the write still needs the next node's copy,
//! this node therefore **bypasses** the relay, and sends the replica itself, once the relay has failed
//! or is late. The relay may be late only because this node's own link is full. So one write at a time
//! tries the bypass. If that is much faster than the relay's connection, the relay counts as slow for a
//! while, and comes last in new chains. Otherwise this node counts as slow, and tries no bypass.

use crate::chunk::component::Chunks;
use crate::chunk::forward::{FragmentWrite, STALL_TIMEOUT, WriteInput, send_fragment};
use crate::chunk::handoff::{CHECK_INTERVAL, ChunkContent, ChunkWrites};
use crate::chunk::quorum::{Holder, Quorum};
use crate::chunk::slices::SliceReader;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::types::NodeId;
use dfs_net::{ActivityMeter, Stream};
use dfs_proto::call::{self, PeerCall};
use dfs_proto::{PeerResponse, RelayReport};
use futures::future::select_ok;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{SemaphorePermit, watch};
use tokio::time::timeout;

/// A relay is late this long after its [`RelayedWrite::allowance`].
const LATE_MARGIN: Duration = Duration::from_millis(250);
/// Connections share a full link about evenly, so only a bypass this many times as fast proves a
/// relay slow.
const SLOW_FACTOR: u64 = 4;
/// How long a node counts as slow. Finding that out again delays one write.
const SLOW_FOR: Duration = Duration::from_secs(30);
/// How long a relay waits in one chunk for a next node that counts as slow.
const SLOW_LAG_MAX: Duration = Duration::from_millis(20);

/// The write of a replica to the second node of a chain.
pub(super) struct RelayedWrite {
    relay: NodeId,
    pub next: Holder,
    began: Duration,
    /// Closed when the relay's stream has ended.
    progress: watch::Receiver<Progress>,
    /// The connection to the relay and its delivered bytes, once QUIC has accepted the entire replica.
    connection: Arc<OnceLock<(ActivityMeter, u64)>>,
    /// The write cannot succeed without the relay, so a bypass would only compete with it.
    needs_relay: bool,
}

/// What a relay has reported.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Progress {
    Receiving,
    Received,
    NextStored,
}

impl RelayedWrite {
    /// Returns true once the relay has reported this much, and false if it never will.
    async fn reaches(&mut self, wanted: Progress) -> bool {
        self.progress.wait_for(|now| *now >= wanted).await.is_ok()
    }

    /// Returns the bytes that the relay has acknowledged since `connection` was set, of all writes.
    fn delivered_bytes(&self) -> u64 {
        let connection = self.connection.get();
        connection.map_or(0, |(meter, before)| {
            meter.delivered_bytes().saturating_sub(*before)
        })
    }

    /// Returns how long the relay may still take for `len` bytes that this node has received in
    /// `own_time`: as long again, provided that it keeps a `SLOW_FACTOR`th of that rate.
    fn allowance(&self, own_time: Duration, len: u32) -> Duration {
        if self.connection.get().is_none() {
            return own_time;
        }
        let share = (self.delivered_bytes() * SLOW_FACTOR) as f64 / f64::from(len);
        own_time.mul_f64(share.min(1.0))
    }

    fn has_received(&self) -> bool {
        *self.progress.borrow() >= Progress::Received
    }
}

impl Chunks {
    /// Starts the writes of a replica to other nodes. Near ones that respond form chains of two.
    /// Returns the writes that this node feeds, and those that their nodes feed.
    pub(super) fn start_chains(
        self: &Arc<Self>,
        quorum: &Quorum<'_>,
        holders: &[Holder],
        content: &ChunkContent,
    ) -> (Vec<FragmentWrite>, Vec<RelayedWrite>) {
        let needs_relay = quorum.needs_every_node();
        let can_chain = |(node, _): &Holder| {
            // A relay gives up on a slow node, even if the write needs it.
            if needs_relay && self.is_slow(*node) {
                return false;
            }
            self.cluster.peers().is_near(*node) && !self.is_unresponsive(*node)
        };
        let (mut chained, mut direct): (Vec<Holder>, Vec<Holder>) =
            holders.iter().copied().partition(can_chain);
        // All chains go round the nodes in one direction, so that each node has fewer senders.
        let position = |node: NodeId| node.0.wrapping_sub(self.local.id.0);
        chained.sort_by_cached_key(|(node, _)| (self.is_slow(*node), position(*node)));
        let (relays, rest) = chained.split_at(chained.len() / 2);
        direct.extend(&rest[relays.len()..]);
        let chains = relays.iter().zip(rest);
        let (mut writes, relayed): (Vec<_>, Vec<_>) = chains
            .map(|(relay, next)| self.start_chain(*relay, *next, needs_relay, content))
            .unzip();
        writes.extend(direct.iter().map(|it| self.start_forward(*it, content)));
        (writes, relayed)
    }

    fn start_chain(
        self: &Arc<Self>,
        relay: Holder,
        next: Holder,
        needs_relay: bool,
        content: &ChunkContent,
    ) -> (FragmentWrite, RelayedWrite) {
        let request = call::RelayChunk {
            fragment: relay.1,
            len: content.len,
            epoch: self.cluster.view().newest_epoch(),
            compression: content.compression,
            next: next.0,
        };
        let (reports, progress) = watch::channel(Progress::Receiving);
        let connection = Arc::<OnceLock<_>>::default();
        let write = FragmentWrite::start(&self.env, relay, content.len, |input| {
            let this = self.clone();
            Box::pin(this.send_to_relay(relay.0, request, input, reports, connection.clone()))
        });
        let relayed = RelayedWrite {
            relay: relay.0,
            next,
            began: self.env.clock.now(),
            progress,
            connection,
            needs_relay,
        };
        (write, relayed)
    }

    /// Streams a replica to a relay. Returns once it is durable there, and goes on receiving the
    /// relay's reports.
    async fn send_to_relay(
        self: Arc<Self>,
        relay: NodeId,
        request: call::RelayChunk,
        input: WriteInput,
        reports: watch::Sender<Progress>,
        connection: Arc<OnceLock<(ActivityMeter, u64)>>,
    ) -> Result<()> {
        let holder = (relay, request.fragment);
        let peers = self.cluster.peers();
        let mut stream = send_fragment(peers, holder, &request.encode(), input).await?;
        connection.get_or_init(|| (stream.activity(), stream.activity().delivered_bytes()));
        while receive_report(&mut stream, &reports).await? != RelayReport::Stored {}
        if *reports.borrow() != Progress::NextStored {
            // After an error, the closed channel says that the next node has no copy.
            let rest = async move { drop(receive_report(&mut stream, &reports).await) };
            self.env.spawn.spawn("relay report", Box::pin(rest));
        }
        Ok(())
    }

    /// Adds the writes that relays feed. The content must have a source other than the stream.
    pub(super) fn add_relayed(
        self: &Arc<Self>,
        writes: &mut ChunkWrites,
        relayed: Vec<RelayedWrite>,
        content: &ChunkContent,
    ) {
        for write in relayed {
            let next = write.next;
            let has_ended = writes.has_ended.clone();
            let stored = self.clone().await_next(write, content.clone(), has_ended);
            writes.add(next, Box::pin(stored));
        }
    }

    /// Returns once the next node of a chain has a durable copy. The relay is bypassed only until
    /// the wait for the quorum `has_ended`; from then on, repair takes over.
    async fn await_next(
        self: Arc<Self>,
        mut write: RelayedWrite,
        content: ChunkContent,
        has_ended: Arc<AtomicBool>,
    ) -> Result<()> {
        let RelayedWrite { relay, next, .. } = write;
        let not_passed_on = || Error::unavailable(format!("node {relay} did not pass a chunk on"));
        let since = self.env.clock.now();
        let own_time = since.saturating_sub(write.began);
        let margin = self.cluster.peers().with_round_trips(LATE_MARGIN);
        let due = |write: &RelayedWrite| since + margin + write.allowance(own_time, content.len);
        let trial = loop {
            let waited = timeout(CHECK_INTERVAL, write.reaches(Progress::NextStored)).await;
            let is_needed = !has_ended.load(Ordering::Relaxed);
            match waited {
                Ok(true) => return Ok(()),
                Ok(false) => {
                    self.mark_slow(if write.has_received() { next.0 } else { relay });
                    if !is_needed {
                        return Err(not_passed_on());
                    }
                    break None;
                }
                Err(_) if !is_needed => {}
                Err(_) if self.is_unresponsive(relay) => break None,
                Err(_) if write.needs_relay || write.has_received() || self.is_slow(next.0) => {}
                Err(_) if self.is_slow(relay) => break None,
                Err(_) if self.env.clock.now() < due(&write) || self.is_slow(self.local.id) => {}
                Err(_) => match self.bypass_trial.try_acquire() {
                    Ok(permit) => break Some(permit),
                    Err(_) => continue,
                },
            }
        };
        tracing::debug!(%relay, chunk = %next.1, "bypassing a relay");
        let mut direct = self.store_replica(next, &content).boxed();
        if let Some(permit) = trial {
            let before = write.delivered_bytes();
            tokio::select! {
                biased;
                true = write.reaches(Progress::Received) => self.end_trial(permit, self.local.id),
                stored = &mut direct => {
                    let meanwhile = write.delivered_bytes().saturating_sub(before);
                    let slow = match stored {
                        Err(_) => next.0,
                        Ok(()) if meanwhile * SLOW_FACTOR < content.len.into() => relay,
                        Ok(()) => self.local.id,
                    };
                    self.end_trial(permit, slow);
                    direct = std::future::ready(stored).boxed();
                }
            }
        }
        let relayed = write.reaches(Progress::NextStored);
        let relayed = relayed.map(|is_stored| is_stored.then_some(()).ok_or_else(not_passed_on));
        select_ok([relayed.boxed(), direct]).await.map(drop)
    }

    fn end_trial(&self, _permit: SemaphorePermit<'_>, slow: NodeId) {
        self.mark_slow(slow);
    }

    fn mark_slow(&self, node: NodeId) {
        let until = self.env.clock.now() + SLOW_FOR;
        self.slow_until.lock().insert(node, until);
    }

    fn is_slow(&self, node: NodeId) -> bool {
        let until = self.slow_until.lock().get(&node).copied();
        until.is_some_and(|until| self.env.clock.now() < until)
    }

    /// Stores a replica that follows the request, forwards it to the next node, and sends the reports.
    /// An error means that this node has no copy.
    pub(crate) async fn relay(&self, request: call::RelayChunk, stream: &mut Stream) -> Result<()> {
        let fragment = request.fragment;
        if fragment.chunk.redundancy.is_erasure_coded() || request.next == self.local.id {
            return Err(Error::usage(format!("chunk {fragment} cannot be relayed")));
        }
        let own = call::PutChunk {
            fragment,
            len: request.len,
            epoch: request.epoch,
            compression: request.compression,
        };
        let (_pin, mut writer) = self.begin_copy(&own).await?;
        let mut forward = self.start_request(request.next, own);
        let was_slow = self.is_slow(request.next);
        let mut lag_budget = if was_slow {
            SLOW_LAG_MAX
        } else {
            self.cluster.peers().with_round_trips(STALL_TIMEOUT)
        };
        let mut slices = SliceReader::new(request.len);
        while let Some(slice) = slices.next(stream).await? {
            forward.send_or_cancel(slice.clone(), &mut lag_budget).await;
            writer.write(slice).await?;
        }
        if forward.is_cancelled() && !was_slow {
            self.mark_slow(request.next);
        }
        send_report(stream, RelayReport::Received).await?;
        let stored = writer
            .finish()
            .map(|it| it.map(|()| Some(RelayReport::Stored)));
        let forwarded = forward.finish(None);
        let forwarded = forwarded.map(|it| Ok(it.ok().map(|()| RelayReport::NextStored)));
        let mut pending = FuturesUnordered::from_iter([stored.boxed(), forwarded.boxed()]);
        let link = self.cluster.peers().link();
        while let Some(done) = stream.report_progress(&link, pending.next()).await {
            if let Some(report) = done? {
                send_report(stream, report).await?;
            }
        }
        stream.finish()
    }
}

async fn send_report(stream: &mut Stream, report: RelayReport) -> Result<()> {
    let frame = codec::encode(&PeerResponse::Relayed(report));
    stream.send_frame(&frame).await
}

/// Receives the next report of a relay, and publishes its progress.
async fn receive_report(
    stream: &mut Stream,
    reports: &watch::Sender<Progress>,
) -> Result<RelayReport> {
    let report = call::RelayChunk::decode_response(&stream.recv_response().await?)?;
    let progress = match report {
        RelayReport::Received | RelayReport::Stored => Progress::Received,
        RelayReport::NextStored => Progress::NextStored,
    };
    reports.send_modify(|known| *known = progress.max(*known));
    Ok(report)
}
