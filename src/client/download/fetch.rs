//! Fetches one range of a chunk from its owners and verifies it. Fails over to the next owner if
//! one is slow, down or has a corrupt copy. An owner that is busy with the same user's other
//! requests has not failed and is retried. Every read of a chunk goes through this file.

use crate::api::error::{
    invalid_response, is_bad_copy, is_transient, is_transient_or_offline, no_intact_copy,
    owners_down, user_error,
};
use crate::client::Client;
use crate::conn::connection::NodeConnection;
use crate::conn::retry::{Backoff, Retry};
use crate::download::piece::ChunkSource;
use crate::download::request::{
    RangeResponse, STALL_TIMEOUT, VerifiedBy, readers_of, request_ahead, request_range,
};
use crate::download::sink::{MemorySink, Sink};
use crate::rpc::busy::BusyWait;
use crate::transfer::pacer::Pacer;
use crate::version::{OpenVersion, UnreadableChunks};
use bytes::Bytes;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::GROUP_BYTES;
use dfs_core::types::{ChunkRange, NodeId};
use dfs_proto::LocatedExtent;
use futures::FutureExt;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Bytes read from the stream at a time.
const RECV_BYTES: usize = 256 << 10;
/// Maximum rounds over a chunk's owners, even if each makes progress. Rounds with a busy owner do
/// not count.
const ROUNDS_MAX: u32 = 32;
/// After this many failures, the range is requested in parts of `VERIFIED_PART_BYTES`.
const PARTWISE_AFTER_FAILURES: u32 = 2;
/// Size of a part that a node verifies completely before it responds.
const VERIFIED_PART_BYTES: u64 = 512 << 10;
/// New proofs for one request. The first may be issued just before its ticket expires.
const NEW_PROOFS_MAX: u32 = 2;
/// Corrupt or missing responses after which an owner is skipped. More than one, because the fault
/// may be in the network path.
const STRIKES_MAX: u32 = 2;
/// The same limit for a chunk with a single owner.
const SOLE_OWNER_STRIKES_MAX: u32 = 4;
/// The stall timeout of the last owner of a round. A sole owner gets the client's timeout.
const LAST_OWNER_STALL_TIMEOUT: Duration = Duration::from_secs(5);
/// Time allowed to connect to an owner, which takes several round trips.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Time allowed for the query about a chunk's state, in which a node may wait for a dead one.
const STATE_TIMEOUT: Duration = Duration::from_secs(5);

/// Fetches ranges for one read.
#[derive(Clone, Copy)]
pub(crate) struct Fetcher<'a> {
    pub(crate) client: &'a Client,
    /// The version that has the ranges, and renews their proofs. `None`: they are uncommitted.
    pub(crate) version: Option<&'a OpenVersion>,
    /// Limits the bandwidth. The caller acquires the memory.
    pub(crate) pacer: &'a Pacer,
}

/// The fetch of a range within one replica or data fragment, over all owners and rounds.
struct ChunkFetch<'a, S> {
    fetcher: Fetcher<'a>,
    client: &'a Client,
    source: ChunkSource,
    sink: &'a mut S,
    on_progress: &'a mut (dyn FnMut(u64) + Send),
    /// The response of the fragment's owner, if the range was requested ahead.
    early_response: Option<RangeResponse>,
    verified_by: VerifiedBy,
    /// The next request may be shared with other ranges. Only the first one is.
    may_share: bool,
    /// Bytes already reported as progress.
    reported: u64,
    /// How often each owner returned corrupt data or lacked the chunk.
    strikes: BTreeMap<NodeId, u32>,
    /// Failed attempts, excluding `busy` responses.
    failures: u32,
    /// This round received more bytes than any earlier one.
    advanced: bool,
    /// An owner lacked the chunk, so it may have moved.
    missed: bool,
    /// Nodes beyond the first list of owners have been considered.
    refreshed: bool,
    /// The cluster has called the chunk stored although all owners had failed.
    was_stored: bool,
}

impl<'a> Fetcher<'a> {
    /// Returns a fetcher for the ranges of a version.
    pub(crate) fn of(version: &'a OpenVersion, pacer: &'a Pacer) -> Fetcher<'a> {
        Fetcher {
            client: &version.client,
            version: Some(version),
            pacer,
        }
    }

    /// Returns the verified bytes of a range. Fails like [`Fetcher::fetch`].
    pub(crate) async fn read(
        self,
        source: &ChunkSource,
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<Bytes> {
        let mut sink = MemorySink::new(source.range, &self.client.memory().read);
        // Boxed, so that a read from the cache does not pay for the size of this future.
        self.fetch(source, &mut sink, on_progress).boxed().await?;
        Ok(sink.into_bytes())
    }

    /// Fetches a range into `sink` and calls `on_progress` with each increment of bytes received.
    ///
    /// # Errors
    /// `Reason::ChunkLost` if no owner returned bytes that match the chunk's hash; `conflict` if the
    /// version has expired; `Reason::ChunkOffline` if the nodes that may have the chunk are down;
    /// `unavailable` if this client cannot reach them.
    pub(super) async fn fetch(
        self,
        source: &ChunkSource,
        sink: &mut impl Sink,
        on_progress: &mut (dyn FnMut(u64) + Send),
    ) -> Result<()> {
        let _transmission = self.pacer.gate.admit(source.range.len.into()).await;
        let fragments = source.fragments();
        let mut responses = Vec::new().into_iter();
        if fragments.len() > 1 && self.pacer.burst_bytes().is_none() {
            responses = request_ahead(self.client, &fragments)
                .boxed()
                .await
                .into_iter();
        }
        for source in fragments {
            let fetch = ChunkFetch {
                fetcher: self,
                client: self.client,
                may_share: sink.may_share() && self.client.rpc.can_share_range(source.range),
                source,
                sink: &mut *sink,
                on_progress: &mut *on_progress,
                early_response: responses.next().flatten(),
                verified_by: VerifiedBy::Client,
                reported: 0,
                strikes: BTreeMap::new(),
                failures: 0,
                advanced: false,
                missed: false,
                refreshed: false,
                was_stored: false,
            };
            fetch.run().await?;
            sink.checkpoint();
        }
        Ok(())
    }
}

impl<S: Sink> ChunkFetch<'_, S> {
    async fn run(mut self) -> Result<()> {
        let rpc = &self.client.rpc;
        let mut retry = Retry::within(rpc.timeout());
        let mut busy_wait = BusyWait::begin(rpc);
        let mut rounds = 0;
        loop {
            let cause = match self.try_owners().await {
                Ok(()) => {
                    busy_wait.succeeded();
                    return Ok(());
                }
                Err(error) if is_transient_or_offline(&error) || is_bad_copy(&error) => error,
                Err(error) => return Err(error),
            };
            if cause.is(Reason::ChunkOffline) {
                // Only a handoff node can have the chunk now.
                if std::mem::replace(&mut self.refreshed, true) {
                    return Err(cause);
                }
                self.refresh_owners().await?;
                continue;
            }
            let was_busy = busy_wait.extend_if_busy(&cause, true, &mut retry);
            let is_stuck = is_transient(&cause) && !was_busy && !self.advanced;
            if is_stuck
                && !rpc.pool().waits_for_quorum
                && let Some(error) = self.ask_state().await.error_of(self.source.range.chunk)
            {
                return Err(self.unless_expired(error).await);
            }
            // The cluster eventually replaces owners that are down.
            let owner_down = is_transient(&cause) && !was_busy && rounds > 0;
            if self.missed && !self.refreshed || owner_down {
                self.refreshed = true;
                self.refresh_owners().await?;
            }
            // The first round may have used up the deadline: a sole owner gets the full timeout,
            // and this process may have been suspended.
            if std::mem::take(&mut self.advanced) || !was_busy && rounds == 0 {
                retry.reset(rpc.timeout());
            }
            let is_lost = self.is_lost() && !self.may_be_repaired().await;
            let paused = if is_lost || !was_busy && rounds >= ROUNDS_MAX {
                Err(cause)
            } else {
                retry.pause(&*rpc.env().rng, cause, Backoff::Normal).await
            };
            if let Err(cause) = paused {
                return Err(self.explain(cause).await);
            }
            if self.is_lost() {
                self.strikes.values_mut().for_each(|strikes| *strikes -= 1);
            }
            rounds += u32::from(!was_busy);
        }
    }

    /// Returns whether the owners are worth another round: the failed reads have started a repair,
    /// which may assemble the chunk from its corrupt copies or has just done so.
    async fn may_be_repaired(&mut self) -> bool {
        let state = self.ask_state().await;
        state.has_undecided()
            || !state.has_verdict() && !std::mem::replace(&mut self.was_stored, true)
    }

    /// Converts the last error into an error about the file.
    async fn explain(&mut self, cause: Error) -> Error {
        // The query also makes a loss known to the cluster.
        let mut unreadable = self.ask_state().await;
        unreadable.give_up();
        if self.is_lost() || is_bad_copy(&cause) {
            return self.unless_expired(no_intact_copy(&cause)).await;
        }
        match unreadable.error_of(self.source.range.chunk) {
            Some(error) => self.unless_expired(error).await,
            None => user_error(cause),
        }
    }

    /// Asks the cluster whether the chunk is stored. It counts as stored if no node responds soon.
    async fn ask_state(&mut self) -> UnreadableChunks {
        let proofs = [self.source.proof];
        let query = Box::pin(self.client.files().unreadable_chunks(&proofs));
        let limit = STATE_TIMEOUT.min(self.client.rpc.timeout());
        let response = tokio::time::timeout(limit, query).await;
        response.ok().and_then(Result::ok).unwrap_or_default()
    }

    /// Returns the error for a lost or offline chunk, unless the version has expired. The chunks of a
    /// dropped version are collected, which is not corruption.
    async fn unless_expired(&mut self, error: Error) -> Error {
        if error.is(Reason::ChunkOffline) {
            return error;
        }
        self.refresh_proof().await.err().unwrap_or(error)
    }

    /// Replaces the proof. Fails if the version has expired.
    async fn refresh_proof(&mut self) -> Result<()> {
        if let Some(version) = self.fetcher.version {
            match version
                .refresh_extent(self.source.file_offset)
                .await?
                .extent
            {
                LocatedExtent::Chunk { proof, .. } => self.source.proof = proof,
                _ => return Err(invalid_response("the same extents as before")),
            }
        }
        Ok(())
    }

    /// Tries each remaining owner once. If all fail, returns a `busy` error if there was one, since
    /// that owner will serve the chunk eventually; otherwise the last transient error; otherwise
    /// the last error.
    async fn try_owners(&mut self) -> Result<()> {
        let order = self.rank_owners().await;
        // No owner has a known address, so the owners must be refreshed.
        self.missed |= order.is_empty();
        let mut transient: Option<Error> = None;
        let mut bad_copy = Error::unavailable("no owner of the chunk can be reached");
        let mut down = Vec::new();
        for (position, node) in order.iter().enumerate() {
            if Box::pin(self.client.rpc.pool().is_down(*node)).await {
                down.push(*node);
                continue;
            }
            let timeout = self.client.rpc.timeout();
            let stall_timeout = match (order.len(), position + 1 == order.len()) {
                (1, _) => timeout,
                (_, true) => timeout.min(LAST_OWNER_STALL_TIMEOUT),
                (_, false) => timeout.min(STALL_TIMEOUT),
            };
            let mut error = match self.fetch_from(*node, stall_timeout).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            tracing::debug!(%error, %node, "cannot fetch a chunk from an owner");
            let is_busy = |error: &Error| error.code == Code::Busy;
            if is_busy(&error) && self.source.fragment_owner() == Some(*node) {
                // Another node would only fetch the fragment from this one.
                return Err(error);
            }
            if error.is(Reason::ChunkOffline) {
                // The node has asked all others for fragments. A second such response is final.
                self.refreshed = true;
                if self.client.rpc.pool().waits_for_quorum {
                    error.reason = None;
                } else if transient
                    .as_ref()
                    .is_some_and(|e| e.is(Reason::ChunkOffline))
                {
                    return Err(error);
                }
            }
            self.failures += u32::from(!is_busy(&error));
            if is_transient_or_offline(&error) {
                transient = transient.filter(is_busy).or(Some(error));
            } else if is_bad_copy(&error) {
                self.missed |= error.code == Code::NotFound;
                *self.strikes.entry(*node).or_insert(0) += 1;
                bad_copy = error;
            } else {
                return Err(error);
            }
        }
        if !down.is_empty() && transient.is_none() {
            return Err(owners_down(down, order.len()));
        }
        Err(transient.unwrap_or(bad_copy))
    }

    /// Returns the remaining owners, best first. That is the fragment's owner unless it seems down.
    async fn rank_owners(&mut self) -> Vec<NodeId> {
        let pool = self.client.rpc.pool();
        let mut preferred = self.source.fragment_owner();
        if let Some(owner) = preferred
            && pool.connect_unless_suspect(owner).boxed().await.is_none()
        {
            preferred = None;
        }
        let mut order = pool.rank_by_load(&self.candidates(), self.source.range.len.into());
        match order.iter().position(|node| Some(*node) == preferred) {
            Some(position) => order[..=position].rotate_right(1),
            None => pool.put_nearest_first(&mut order).await,
        }
        order
    }

    /// Returns the owners that are below their strike limit.
    fn candidates(&self) -> Vec<NodeId> {
        let strikes_max = match self.source.owners.len() {
            1 => SOLE_OWNER_STRIKES_MAX,
            _ => STRIKES_MAX,
        };
        let strikes = |node| self.strikes.get(node).copied().unwrap_or(0);
        let mut remaining = Vec::new();
        for node in &self.source.owners {
            if strikes(node) < strikes_max && !remaining.contains(node) {
                remaining.push(*node);
            }
        }
        remaining
    }

    /// Returns true if every owner has reached its strike limit.
    fn is_lost(&self) -> bool {
        !self.source.owners.is_empty() && self.candidates().is_empty()
    }

    /// Adds the nodes that may have the chunk now: its current owners and their handoff nodes.
    async fn refresh_owners(&mut self) -> Result<()> {
        for node in readers_of(self.client, self.source.range.chunk).await? {
            if !self.source.owners.contains(&node) {
                self.source.owners.push(node);
            }
        }
        Ok(())
    }

    /// Fetches the range from one node. After a mismatch it has that node verify its copy, which starts
    /// the repair.
    async fn fetch_from(&mut self, node: NodeId, stall_timeout: Duration) -> Result<()> {
        loop {
            let fetched = self.fetch_parts(node, stall_timeout).await;
            let needs_node = |error: &Error| error.code == Code::Corrupt;
            if self.verified_by == VerifiedBy::Both || !fetched.as_ref().is_err_and(needs_node) {
                return fetched;
            }
            self.verified_by = VerifiedBy::Both;
        }
    }

    async fn fetch_parts(&mut self, node: NodeId, stall_timeout: Duration) -> Result<()> {
        let rpc = &self.client.rpc;
        let range = self.source.range;
        let connect_timeout = stall_timeout.max(CONNECT_TIMEOUT.min(rpc.timeout()));
        let connect_timeout = rpc.pool().dial_timeout(connect_timeout);
        let conn = rpc.pool().connect_to(node, connect_timeout).await?;
        self.sink.restart();
        for part in range.split(self.part_bytes()) {
            self.fetcher.pacer.throttle(part.len.into()).await;
            self.sink.begin(part);
            let outboard = self.request(&conn, part, stall_timeout).await?;
            if !self.sink.verify(rpc.env(), outboard).await? {
                return Err(Error::corrupt(format!(
                    "chunk {} from {} does not match its hash",
                    range.chunk.hash, conn.address
                )));
            }
        }
        Ok(())
    }

    /// Returns the most bytes of one request.
    fn part_bytes(&self) -> u64 {
        // A node that detects corruption mid-stream can only reset the stream. With small requests
        // it can return a proper error.
        let verified = (self.failures >= PARTWISE_AFTER_FAILURES).then_some(VERIFIED_PART_BYTES);
        // A limit delays requests. Reading slowly would not limit the node, which fills the
        // stream's large buffer at full speed.
        let limited = self.fetcher.pacer.burst_bytes();
        let limits = [verified, limited].into_iter().flatten();
        let bytes = limits.fold(self.source.range.chunk_len.into(), u64::min);
        bytes.next_multiple_of(GROUP_BYTES)
    }

    /// Like [`ChunkFetch::receive`], with a new proof if the node rejects this one. A proof may
    /// expire while its range waits for the consumer or the bandwidth limit.
    async fn request(
        &mut self,
        conn: &Arc<NodeConnection>,
        part: ChunkRange,
        stall_timeout: Duration,
    ) -> Result<Bytes> {
        for _ in 0..NEW_PROOFS_MAX {
            match self.receive(conn, part, stall_timeout).await {
                Err(error) if error.code == Code::Denied => self.refresh_proof().await?,
                received => return received,
            }
        }
        self.receive(conn, part, stall_timeout).await
    }

    /// Receives one part of the range into the sink, and returns its outboard.
    async fn receive(
        &mut self,
        conn: &Arc<NodeConnection>,
        part: ChunkRange,
        stall_timeout: Duration,
    ) -> Result<Bytes> {
        let proof = self.source.proof;
        if std::mem::take(&mut self.may_share) {
            let rpc = &self.client.rpc;
            let (outboard, mut packets) =
                rpc.read_shared(conn, (proof, part), stall_timeout).await?;
            self.sink.write(rpc.env(), &mut packets).await?;
            self.record_received(part.len.into());
            return Ok(outboard);
        }
        let early = self.early_response.take();
        let early = early.filter(|early| early.node == conn.node && part == self.source.range);
        let by = self.verified_by;
        let mut response = match early {
            Some(response) => response,
            None => request_range(self.client, conn, &self.source, part, by, stall_timeout).await?,
        };
        let wanted = u64::from(part.len);
        let mut got = 0;
        let mut packets = Vec::new();
        while got < wanted {
            let most = usize::try_from(wanted - got).unwrap_or(RECV_BYTES);
            let more = response
                .stream
                .recv_packets(&mut packets, most.min(RECV_BYTES));
            let more = more.await? as u64;
            if more == 0 {
                return Err(Error::unavailable(
                    "the node ended the stream before the end of the chunk",
                ));
            }
            conn.record_response();
            got += more;
            response.transfer.advance(more);
            self.sink.write(self.client.env(), &mut packets).await?;
            self.record_received(u64::from(part.offset - self.source.range.offset) + got);
        }
        Ok(response.outboard)
    }

    /// Records the bytes received so far in this attempt. Bytes that an earlier attempt already
    /// received are not progress.
    fn record_received(&mut self, now: u64) {
        if now > self.reported {
            self.advanced = true;
            (self.on_progress)(now - self.reported);
            self.reported = now;
        }
    }
}
