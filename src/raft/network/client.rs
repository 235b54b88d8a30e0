//! Sends openraft's messages to other replicas over a [`PeerTransport`]. Built by
//! `RaftGroup::start` and called by openraft, which also handles retries and backoff, except for
//! votes (`PendingVotes`).

use crate::format::message::{AppendResponse, Envelope, Request, Response};
use crate::network::commits;
use crate::network::progress::{ProgressTracker, SnapshotTransfer};
use crate::network::read_index::ReadIndexPending;
use crate::network::thrifty::Thrifty;
use crate::network::votes::PendingVotes;
use crate::storage::state_machine::SnapshotHandle;
use crate::traits::{PeerTransport, Route, SendMode, StateMachine};
use crate::types::{Entry, LogId, StoredMembership, Types, Vote, display_log_id, log_id};
use dfs_core::codec;
use dfs_core::error::Result;
use dfs_core::limits::with_round_trips;
use dfs_core::types::{GroupId, NodeId, ReplicaId};
use futures::future::{BoxFuture, Either, select};
use futures::stream::{BoxStream, Stream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::type_config::alias::SnapshotOf;
use openraft::{EntryPayload, OptionalSend};
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::time::Instant;

/// Time limit for entries that have arrived to reach the receiver's log. With less, a slow disk
/// would make the leader resend the same entries forever.
const APPEND_TIMEOUT: Duration = Duration::from_secs(2);
/// Time limit for a heartbeat. The next one waits for it, so it is less than the interval.
const HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(60);
/// Time limit for a pre-vote, and the interval at which a vote request is repeated.
const VOTE_TIMEOUT: Duration = Duration::from_millis(190);
/// Time limit for the target of a leadership transfer to receive the entries that it lacks.
const TRANSFER_TIMEOUT: Duration = Duration::from_millis(400);
/// An append up to this size is sent even if the replica may reject it. It takes half a second at
/// 1 Mbit/s, and on a fast link less than the round trip of a probe.
const UNPROBED_BYTES_MAX: usize = 64 << 10;

type RpcResult<T> = Result<T, RPCError<Types>>;
pub(super) type SnapshotResult<T> = Result<T, StreamingError<Types>>;

/// Creates the clients for the other replicas.
#[derive(Clone)]
pub(crate) struct NetworkFactory {
    group: GroupId,
    from: ReplicaId,
    pub(crate) transport: Arc<dyn PeerTransport>,
    /// The source of snapshots.
    pub(super) state: Arc<dyn StateMachine>,
    pub(crate) read_pending: ReadIndexPending,
    /// The snapshots that this replica sends, and what it has learned about their receivers.
    pub(crate) progress_tracker: Arc<ProgressTracker>,
    pub(crate) thrifty: Arc<Thrifty>,
    votes: Arc<PendingVotes>,
    withholds_appends: Arc<AtomicBool>,
}

impl NetworkFactory {
    pub(crate) fn new(
        group: GroupId,
        from: ReplicaId,
        transport: Arc<dyn PeerTransport>,
        state: Arc<dyn StateMachine>,
        thrifty: Arc<Thrifty>,
    ) -> Self {
        NetworkFactory {
            group,
            from,
            transport,
            state,
            read_pending: ReadIndexPending::default(),
            progress_tracker: Arc::default(),
            thrifty,
            votes: Arc::default(),
            withholds_appends: Arc::default(),
        }
    }

    /// Returns a client for one message that may be batched with those of other groups.
    pub(crate) fn heartbeat_client(&self, to: ReplicaId, host: NodeId) -> ReplicaClient {
        self.client(to.0, &host, ClientKind::Heartbeats)
    }

    /// Returns a client for pre-votes and ReadIndex requests.
    pub(crate) fn immediate_client(&self, to: ReplicaId, host: NodeId) -> ReplicaClient {
        self.client(to.0, &host, ClientKind::Entries)
    }

    /// Returns the round-trip time that timeouts assume for a node.
    pub(crate) fn delay(&self, node: NodeId) -> Duration {
        (self.transport.round_trip(node)).max(self.transport.queue_allowance(node))
    }

    /// Returns the longest [`delay`](Self::delay) of another voter. Any voter may be needed for a
    /// quorum.
    pub(crate) fn quorum_delay(&self, members: &StoredMembership) -> Duration {
        let delays = self.other_voters(members).map(|(_, node)| self.delay(node));
        delays.max().unwrap_or_default()
    }

    /// Returns the longest measured round-trip time to another voter.
    pub(crate) fn farthest_voter(&self, members: &StoredMembership) -> Duration {
        let voters = self.other_voters(members);
        let round_trips = voters.map(|(_, node)| self.transport.round_trip(node));
        round_trips.max().unwrap_or_default()
    }

    /// Returns the ids and nodes of all voters but this replica.
    pub(crate) fn other_voters(
        &self,
        members: &StoredMembership,
    ) -> impl Iterator<Item = (u64, NodeId)> {
        let others = members.voter_ids().filter(|id| *id != self.from.0);
        others.filter_map(|id| Some((id, *members.get_node(&id)?)))
    }

    /// Sets whether heartbeats and entries fail without being sent. `check_quorum` has the reason.
    pub(crate) fn withhold_appends(&self, withhold: bool) {
        self.withholds_appends.store(withhold, Ordering::Relaxed);
    }

    fn client(&self, to: u64, host: &NodeId, kind: ClientKind) -> ReplicaClient {
        ReplicaClient {
            factory: self.clone(),
            route: Route {
                node: *host,
                group: self.group,
                from: self.from,
                to: ReplicaId(to),
            },
            kind,
            acknowledged: None,
            reported: false,
            was_interrupted: false,
        }
    }
}

impl RaftNetworkFactory<Types> for NetworkFactory {
    type Network = ReplicaClient;

    async fn new_client(&mut self, to: u64, host: &NodeId) -> ReplicaClient {
        self.client(to, host, ClientKind::Entries)
    }

    async fn new_heartbeat_client(&mut self, to: u64, host: &NodeId) -> ReplicaClient {
        self.client(to, host, ClientKind::Heartbeats)
    }

    async fn new_snapshot_client(&mut self, to: u64, host: &NodeId) -> ReplicaClient {
        // Any snapshot built later includes at least this index.
        let from = self.state.flushed().position.index.0;
        let kind = ClientKind::Snapshot {
            failed: 0,
            not_before: None,
            transfer: self.progress_tracker.begin(ReplicaId(to), from),
        };
        self.client(to, host, kind)
    }
}

/// What a client is used for.
pub(super) enum ClientKind {
    /// Entries, votes, transfers.
    Entries,
    Heartbeats,
    /// One snapshot, retried until it arrives.
    Snapshot {
        /// Attempts that failed after building had started.
        failed: u32,
        /// No snapshot is built before this time, because the receiver had no free space or too
        /// many attempts failed.
        not_before: Option<Instant>,
        transfer: SnapshotTransfer,
    },
}

/// The client for one replica during one period of leadership.
pub(crate) struct ReplicaClient {
    pub(super) factory: NetworkFactory,
    pub(super) route: Route,
    pub(super) kind: ClientKind,
    /// The last entry that the replica acknowledged as durable through this client.
    acknowledged: Option<LogId>,
    /// A log reversion has already been logged.
    reported: bool,
    /// The last heartbeat was given up for a ReadIndex round.
    was_interrupted: bool,
}

impl ReplicaClient {
    pub(super) fn envelope(&self, request: Request) -> Envelope {
        let Route {
            group, from, to, ..
        } = self.route;
        let round_trip = self.factory.delay(self.route.node);
        Envelope {
            group,
            from,
            to,
            request,
            round_trip_ms: u16::try_from(round_trip.as_millis()).unwrap_or(u16::MAX),
        }
    }

    /// Sends a request. `timeout` is the time that the receiver may take.
    pub(crate) async fn call(&self, request: Request, timeout: Duration) -> RpcResult<Response> {
        let mode = match (&self.kind, &request) {
            // The target responds only once it has all entries, and further entries are sent only
            // after the previous response.
            (_, Request::Transfer(_)) => SendMode::Unbatched,
            // The response may wait for a quorum round, which needs other messages.
            (_, Request::ReadIndex) => SendMode::Unbatched,
            (ClientKind::Heartbeats, _) if !self.factory.read_pending.get() => SendMode::Heartbeat,
            _ => SendMode::Immediate,
        };
        // Entries take as long as the link needs, and only the transport sees whether they move.
        let has_entries = matches!(&request, Request::Append(append) if !append.is_empty());
        let message = self.envelope(request).encode();
        let call = (self.factory.transport).call(self.route, mode, message, timeout);
        let timeout = with_round_trips(timeout, self.factory.delay(self.route.node));
        let reply = if has_entries {
            Ok(call.await)
        } else {
            tokio::time::timeout(timeout, call).await
        };
        let reply = match reply {
            Ok(Ok(reply)) => reply,
            Ok(Err(error)) => return Err(Unreachable::from_string(error).into()),
            Err(_) => {
                let to = self.route.to;
                let text = format!("replica {to} did not respond within {timeout:.1?}");
                return Err(Unreachable::from_string(text).into());
            }
        };
        codec::decode(&reply).map_err(|e| NetworkError::from_string(e).into())
    }

    /// Leaves out the entries that the replica has got with a snapshot. The append is sent even if
    /// none is left, because its response also confirms the leadership.
    fn skip_installed(&self, append: &mut AppendEntriesRequest<Types>) {
        let installed = self.factory.progress_tracker.installed_up_to(self.route.to);
        let covered = (append.entries).partition_point(|it| Some(it.log_id) <= installed);
        if let Some(last) = append.entries.drain(..covered).next_back() {
            append.prev_log_id = Some(last.log_id);
        }
    }

    /// Returns an empty append to send first, if this one is large and may not continue the replica's
    /// log. openraft searches for the end of that log with full appends, and each miss would waste one.
    fn probe_for(
        &self,
        append: &AppendEntriesRequest<Types>,
    ) -> Option<AppendEntriesRequest<Types>> {
        let previous = append.prev_log_id;
        let len = |entry: &Entry| match &entry.payload {
            EntryPayload::Normal(command) => command.len,
            _ => 0,
        };
        let is_needed = previous > self.known_durable(previous)
            && append.entries.iter().map(len).sum::<usize>() > UNPROBED_BYTES_MAX;
        is_needed.then(|| AppendEntriesRequest {
            entries: Vec::new(),
            ..*append
        })
    }

    async fn send_append(
        &mut self,
        request: AppendEntriesRequest<Types>,
    ) -> RpcResult<AppendResult<Types>> {
        if self.factory.withholds_appends.load(Ordering::Relaxed) {
            return Err(Unreachable::from_string("this leader reaches no quorum").into());
        }
        let previous = request.prev_log_id;
        let last = request.last_log_id();
        let durable = self.known_durable(previous);
        let sent = self.factory.thrifty.before_send(&request);
        let request = Request::Append(request.into());
        let response = match self.kind {
            ClientKind::Heartbeats => self.send_heartbeat(request).await?,
            _ => self.call(request, APPEND_TIMEOUT).await?,
        };
        let Response::Append(reply) = &response else {
            return unexpected(&response);
        };
        let Some(result) = reply.to_result(previous, last) else {
            return unexpected(&response);
        };
        self.check_for_reversion(durable, previous, last, reply)?;
        if let (Some(append), AppendResponse::Success) = (sent, reply) {
            self.factory.thrifty.pause_after(append).await;
        }
        Ok(result)
    }

    /// Sends a heartbeat, and gives it up if a ReadIndex round interrupts it. That never happens twice
    /// in a row, so the responses of a follower that is slower than the rounds still arrive.
    async fn send_heartbeat(&mut self, request: Request) -> RpcResult<Response> {
        let may_interrupt = !std::mem::take(&mut self.was_interrupted);
        tokio::select! {
            biased;
            response = self.call(request, HEARTBEAT_TIMEOUT) => return response,
            () = self.factory.read_pending.interrupted(), if may_interrupt => {}
        }
        self.was_interrupted = true;
        Err(NetworkError::from_string("a ReadIndex round replaces this heartbeat").into())
    }

    /// Returns whether the replica grants its pre-vote.
    pub(crate) async fn request_pre_vote(&self, request: &VoteRequest<Types>) -> bool {
        if (self.factory.votes).is_blocking_pre_vote(self.route.to, request) {
            return false;
        }
        let request = Request::PreVote(request.clone().into());
        match self.call(request, VOTE_TIMEOUT).await {
            Ok(Response::Vote(reply)) => VoteResponse::<Types>::from(reply).vote_granted,
            _ => false,
        }
    }

    /// Returns the last entry that the replica is known to have when an append after `previous` is
    /// sent.
    fn known_durable(&self, previous: Option<LogId>) -> Option<LogId> {
        match self.kind {
            // For heartbeats, openraft sets `previous` to the replica's match position.
            ClientKind::Heartbeats => previous,
            _ => (self.acknowledged)
                .max(self.factory.progress_tracker.installed_up_to(self.route.to)),
        }
    }

    /// Rejects a response that denies entries that were known to be durable before the request was
    /// sent. Such a replica has lost log entries, and must be replaced under a new id instead of
    /// being counted as a copy.
    fn check_for_reversion(
        &mut self,
        durable: Option<LogId>,
        previous: Option<LogId>,
        last: Option<LogId>,
        response: &AppendResponse,
    ) -> RpcResult<()> {
        match response {
            AppendResponse::Success => {
                self.acknowledged = self.acknowledged.max(last);
            }
            AppendResponse::Partial(upto) => {
                self.acknowledged = self.acknowledged.max(upto.map(log_id));
            }
            AppendResponse::Conflict if previous <= durable => {
                let Route {
                    node, group, to, ..
                } = self.route;
                let text = format!(
                    "replica {to} of group {group} on node {node} has lost log entries that it \
                     acknowledged"
                );
                self.factory.progress_tracker.record_reverted(to);
                if !std::mem::replace(&mut self.reported, true) {
                    let durable = display_log_id(durable);
                    let previous = display_log_id(previous);
                    tracing::error!(%durable, %previous, "{text}");
                }
                return Err(Unreachable::from_string(text).into());
            }
            AppendResponse::Conflict | AppendResponse::HigherVote(_) => {}
        }
        Ok(())
    }
}

pub(super) fn unexpected<T>(response: &Response) -> RpcResult<T> {
    Err(NetworkError::from_string(unexpected_response_text(response)).into())
}

pub(super) fn unexpected_response_text(response: &Response) -> String {
    format!("unexpected response ({})", response.kind())
}

impl RaftNetworkV2<Types> for ReplicaClient {
    type SnapshotData = SnapshotHandle;

    async fn append_entries(
        &mut self,
        mut request: AppendEntriesRequest<Types>,
        _option: RPCOption,
    ) -> RpcResult<AppendResult<Types>> {
        self.skip_installed(&mut request);
        if let Some(probe) = self.probe_for(&request) {
            let result = self.send_append(probe).await?;
            if result.is_err() {
                return Ok(result);
            }
        }
        self.send_append(request).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        appends: S,
        option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        stream_append_sequential(self, commits::coalesce(appends), option)
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<Types>> {
        let client = &*self;
        let every = VOTE_TIMEOUT;
        let pending = client.factory.votes.begin(client.route.to, &request);
        let send = || client.call(Request::Vote(request.clone().into()), every);
        // openraft only logs a request that exceeds its time limit.
        let response = tokio::time::timeout(option.hard_ttl(), pending.retry(every, send)).await;
        match response.map_err(Unreachable::from_string)?? {
            Response::Vote(reply) => Ok(reply.into()),
            other => unexpected(&other),
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        _option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<Types>> {
        match (self.call(Request::Transfer(request.into()), TRANSFER_TIMEOUT)).await? {
            Response::Transfer(reply) => Ok(reply.into()),
            other => unexpected(&other),
        }
    }

    /// Sends a snapshot of the currently applied state. openraft cancels it if this replica loses
    /// leadership or the receiver is removed.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<Types, SnapshotHandle>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> SnapshotResult<SnapshotResponse<Types>> {
        let to = self.route.to;
        // openraft resumes replication after this entry once the snapshot has arrived.
        let min_id = snapshot.meta.last_log_id;
        if let ClientKind::Snapshot { transfer, .. } = &self.kind {
            transfer.record_attempt(min_id.map_or(0, |id| id.index));
        }
        let sent = async {
            let sent = self.transfer_snapshot(vote, min_id).await;
            if sent.is_err() {
                // Back off here, not at the start of the next attempt, whose following entries
                // could be purged during the wait.
                tokio::time::sleep(self.retry_delay()).await;
            }
            sent
        };
        let result = match select(pin!(sent), pin!(cancel)).await {
            Either::Left((sent, _)) => sent,
            Either::Right((closed, _)) => return Err(closed.into()),
        };
        match &result {
            Ok(peer_vote) if *peer_vote == vote => {
                self.factory.progress_tracker.record_installed(to, min_id)
            }
            Ok(_) => {}
            Err(error) => {
                tracing::debug!(
                    group = %self.factory.group, %to, %error,
                    "sending a Raft snapshot failed"
                );
            }
        }
        Ok(SnapshotResponse::new(result?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::message::OfferResponse;
    use crate::membership::BOOTSTRAP_POSITION;
    use crate::tests::model::{Cluster, GROUP, Journal, ModelTransport, eventually, node};
    use crate::traits::BuiltRaftSnapshot;
    use crate::types::{position, vote};
    use AppendResponse as R;
    use bytes::Bytes;
    use dfs_core::error::{Code, Error};
    use dfs_core::types::LogIndex;
    use dfs_store::wal::LogPosition;
    use std::sync::atomic::Ordering::Relaxed;

    fn at(index: u64) -> Option<LogId> {
        Some(log_id(LogPosition {
            index: LogIndex(index),
            ..BOOTSTRAP_POSITION
        }))
    }

    fn factory() -> NetworkFactory {
        NetworkFactory::new(
            GROUP,
            ReplicaId(1),
            ModelTransport::new(1, &Arc::default()),
            Journal::bootstrapped(&[(ReplicaId(1), node(1))]),
            Arc::default(),
        )
    }

    #[test]
    fn failed_snapshot_is_retried_with_exponential_backoff() {
        let factory = factory();
        let pauses: Vec<u64> = [0, 1, 2, 6, 7, 60]
            .into_iter()
            .map(|failed| {
                let transfer = factory.progress_tracker.begin(ReplicaId(2), 1);
                let kind = ClientKind::Snapshot {
                    failed,
                    not_before: None,
                    transfer,
                };
                let client = factory.client(2, &node(2), kind);
                client.retry_delay().as_millis() as u64
            })
            .collect();
        assert_eq!(pauses, [0, 500, 1_000, 16_000, 30_000, 30_000]);
    }

    /// A node that accepts the offer and later reports that it has no free space for the snapshot.
    struct FullDiskPeer;

    impl PeerTransport for FullDiskPeer {
        fn call(
            &self,
            _: Route,
            _: SendMode,
            _: codec::segments::Segments,
            _: Duration,
        ) -> BoxFuture<'_, Result<Bytes>> {
            let offered = Response::SnapshotOffer(OfferResponse {
                vote: (&vote(0, 0, true)).into(),
                flushed: LogPosition::default(),
                busy: false,
            });
            Box::pin(async move { Ok(Bytes::from(codec::encode(&offered))) })
        }

        fn round_trip(&self, _: NodeId) -> Duration {
            Duration::ZERO
        }

        fn is_silent(&self, _: NodeId, _: Duration) -> BoxFuture<'_, bool> {
            Box::pin(std::future::ready(false))
        }

        fn send_raft_snapshot<'a>(
            &'a self,
            _: Route,
            _: Bytes,
            _: &'a BuiltRaftSnapshot,
        ) -> BoxFuture<'a, Result<Bytes>> {
            Box::pin(async {
                tokio::time::sleep(Duration::from_secs(10)).await;
                Err(Error::new(Code::NoSpace, "no space for a Raft snapshot"))
            })
        }
    }

    #[tokio::test(start_paused = true)]
    async fn snapshot_is_rarely_rebuilt_for_a_receiver_without_free_space() {
        let state = Journal::bootstrapped(&[(ReplicaId(1), node(1))]);
        let mut factory = NetworkFactory::new(
            GROUP,
            ReplicaId(1),
            Arc::new(FullDiskPeer),
            state.clone(),
            Arc::default(),
        );
        let mut client = factory.new_snapshot_client(2, &node(2)).await;
        let end = Instant::now() + Duration::from_secs(3_600);
        while Instant::now() < end {
            let sent = client.transfer_snapshot(vote(0, 0, true), at(1)).await;
            assert!(sent.is_err());
            tokio::time::sleep(client.retry_delay()).await;
        }
        // Attempts take up a ninth of the time.
        let built = state.built.load(Relaxed);
        assert!((30..=45).contains(&built), "{built} snapshots");
    }

    /// The size determines how much of the log is retained for the receiver.
    #[tokio::test(start_paused = true)]
    async fn size_of_a_snapshot_in_flight_is_tracked() {
        let mut cluster = Cluster::start(1, 130).await;
        cluster.leader().await;
        cluster.propose(1, "a").await.unwrap();
        cluster.add_empty(2).await;
        cluster.network.snapshot_ms.store(200, Relaxed);
        let group = cluster.group(1);
        let added = group.add_learner(ReplicaId(2), node(2)).await;
        added.unwrap();
        let size = || {
            group
                .network
                .progress_tracker
                .all()
                .get(&2)
                .map(|sent| sent.bytes)
        };
        eventually("a snapshot of one command", || size() == Some(1)).await;
    }

    /// Otherwise the log could be purged past that index during the backoff, and the snapshot would
    /// be wasted.
    #[tokio::test(start_paused = true)]
    async fn resume_index_of_a_snapshot_is_chosen_after_the_backoff() {
        let mut cluster = Cluster::start(1, 131).await;
        cluster.leader().await;
        cluster.add_empty(2).await;
        cluster.network.snapshot_ms.store(200, Relaxed);
        let group = cluster.group(1);
        let added = group.add_learner(ReplicaId(2), node(2)).await;
        added.unwrap();
        eventually("a snapshot", || {
            cluster.network.snapshots.load(Relaxed) == 1
        })
        .await;
        // The attempt fails after 700 ms, and the backoff ends 500 ms later.
        cluster.network.isolate(2);
        tokio::time::sleep(Duration::from_millis(900)).await;
        cluster.network.reconnect_all();
        cluster.propose(1, "a").await.unwrap();
        let state = &cluster.replicas[&1].state;
        state.flush();
        let flushed = state.flushed().position.index.0;
        let from = || {
            group
                .network
                .progress_tracker
                .all()
                .get(&2)
                .map(|sent| sent.from)
        };
        eventually("an attempt from the flushed index", || {
            from() == Some(flushed)
        })
        .await;
    }

    #[test]
    fn response_that_reverts_acknowledged_entries_is_rejected() {
        let factory = factory();
        let mut client = factory.client(2, &node(2), ClientKind::Entries);
        let mut reply = |previous, last, response| {
            let durable = client.known_durable(previous);
            client.check_for_reversion(durable, previous, last, &response)
        };
        reply(at(9), at(9), R::Conflict).unwrap();
        reply(at(4), at(7), R::Success).unwrap();
        reply(at(7), at(9), R::Partial(at(8).as_ref().map(position))).unwrap();
        reply(at(9), at(9), R::Conflict).unwrap();
        assert!(reply(at(8), at(9), R::Conflict).is_err());
        assert!(reply(at(3), at(3), R::Conflict).is_err());
        reply(at(8), at(9), R::Success).unwrap();
        factory
            .progress_tracker
            .record_installed(ReplicaId(2), at(12));
        reply(at(13), at(13), R::Conflict).unwrap();
        assert!(reply(at(12), at(13), R::Conflict).is_err());
    }

    /// Heartbeats use a separate client, which has seen no acknowledgements of entries.
    #[test]
    fn heartbeat_also_detects_log_reversion() {
        let factory = factory();
        let mut client = factory.client(2, &node(2), ClientKind::Heartbeats);
        let durable = client.known_durable(at(4));
        assert!(
            client
                .check_for_reversion(durable, at(4), at(4), &R::Conflict)
                .is_err()
        );
        assert_eq!(factory.progress_tracker.reverted(), [ReplicaId(2)].into());
    }
}
