//! Takes one client request from its frame to its response: identifies the caller, applies the rate
//! limits, has the request executed, and audits it. `mutate_many` uses the same steps.

use crate::auth::audit::event::{Actor, Event};
use crate::auth::audit::request::Audited;
use crate::caller::{Caller, Cancellation, local_failure_as_unavailable};
use crate::cluster::component::Cluster;
use crate::node::Node;
use crate::peers::reply_frame;
use crate::replica::group::Group;
use crate::rpc::cancel;
use crate::rpc::labels::label_nodes;
use crate::status::metrics::Sample;
use crate::user_limits::rates::Bill;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::compat;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::PACK_CHUNK_BYTES_MAX;
use dfs_core::types::{ChunkRange, Compression, DfsPath, FeatureLevel, RouteKey};
use dfs_net::{Account, Incoming, Peer, Stream};
use dfs_proto::call::client::PutChunk;
use dfs_proto::delegation::HolderId;
use dfs_proto::{BucketGrant, ClientRequest, ClientResponse};
use dfs_store::chunks::Verification;
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

/// The version that a client has named in the hello of its connection.
type ClientVersion = OnceLock<FeatureLevel>;

/// Serves one client stream. Returns an error only if the stream itself fails: a failed request is
/// sent as a response.
///
/// The futures of large handlers are boxed. Otherwise every stream would allocate, and move, as
/// much memory as the largest of them.
pub(super) async fn serve(node: Arc<Node>, mut incoming: Incoming) -> Result<()> {
    let stream = &mut incoming.stream;
    let peer = &incoming.peer;
    let remote = incoming.remote;
    let (call, audited, key, holder) = {
        let count = |error: &Error| node.status.metrics().record_unread(error.code);
        let Some(frame) = stream.recv_frame().await.inspect_err(count)? else {
            return Ok(());
        };
        let decoded = decode(frame, peer)
            .and_then(|decoded| check_version(&decoded.0, &incoming.version).map(|()| decoded));
        match decoded {
            Ok(decoded) => decoded,
            Err(error) => return reject(stream, error, &incoming.version).await,
        }
    };
    if let (ClientRequest::MutateMany(frames), None) = (&call, &key) {
        return Box::pin(node.serve_many(frames, &mut incoming)).await;
    }
    let started = node.env.clock.now();
    let mut sample = Sample::of(&call);
    let record = |sample, failure| {
        let took = node.env.clock.now().saturating_sub(started);
        node.status.metrics().record(sample, took, failure);
    };
    let mut caller = match node.identify(peer, incoming.account, key).await {
        Ok(caller) => caller,
        Err(error) => {
            let failed = ClientResponse::Failed(error.clone());
            node.audit(peer, remote, None, audited, &failed);
            record(sample, Some(error.code));
            return reject(stream, error, &incoming.version).await;
        }
    };
    caller.level = incoming.version.get().copied();
    caller.holder = holder;
    caller.issuer = incoming.issuer;
    if matches!(call, ClientRequest::Mutate { .. }) {
        caller.cancellation = Cancellation::armed();
    }
    let mut bill = match node.admit(&caller, &call) {
        Ok(bill) => bill,
        Err(error) => {
            record(sample, Some(error.code));
            return reject(stream, error, &incoming.version).await;
        }
    };
    // Capture the replica now: if it is replaced meanwhile, it is unknown which one served the read.
    let replica = call.since().map(|since| node.replicas.shard(since.shard));
    let content = requested_content(&call);
    let targets = node.status.samplers().targets(&call);
    let response = match path_in_range(&node.cluster, &call, &incoming.version) {
        Some(path) => ClientResponse::Failed(too_old_for_ranges().at(path)),
        None => node.execute(&caller, call, &mut bill, stream).await,
    };
    node.audit(peer, remote, Some(&caller), audited, &response);
    node.status
        .samplers()
        .record(caller.uid, sample, targets, &response);
    let mut failure = failure_of(&response);
    if let (Some(content), None) = (content, failure) {
        failure = Box::pin(node.send_content(response, content, bill, incoming.stream)).await?;
    } else {
        let has_content = matches!(response, ClientResponse::Resolved(_));
        let response = encoded(response, replica, &incoming.version);
        if has_content {
            bill.add_bytes(response.len());
            sample.bytes = response.len() as u64;
        }
        failure = reply(stream, response, &mut bill).await?.or(failure);
    }
    record(sample, failure);
    Ok(())
}

/// The raw bytes that follow a response.
enum Content {
    Range(ChunkRange, Verification),
    Ranges(Vec<ChunkRange>),
}

fn requested_content(call: &ClientRequest) -> Option<Content> {
    Some(match call {
        ClientRequest::GetChunk { range, .. } => Content::Range(*range, Verification::Store),
        ClientRequest::GetChunkUnverified { range, .. } => {
            Content::Range(*range, Verification::Receiver)
        }
        ClientRequest::GetRanges(ranges) => Content::Ranges(ranges.iter().map(|it| it.1).collect()),
        _ => return None,
    })
}

pub(super) fn failure_of(response: &ClientResponse) -> Option<Code> {
    match response {
        ClientResponse::Failed(error) => Some(error.code),
        _ => None,
    }
}

/// Decodes a request. If a node has sent it for an access key, returns the request inside and the
/// key's id. Any other `ForKey` stays as it is, and is denied. Unwraps one `ForHolder` too.
pub(super) fn decode(
    frame: Bytes,
    peer: &Peer,
) -> Result<(ClientRequest, Audited, Option<String>, Option<HolderId>)> {
    let (key, frame) = match (ClientRequest::decode_for_key(&frame), peer) {
        (Some((id, request)), Peer::Node { .. }) => (Some(id), request),
        _ => (None, frame),
    };
    let (call, frame, holder) = match ClientRequest::decode(&frame)? {
        ClientRequest::ForHolder { holder, request } => {
            (ClientRequest::decode(&request)?, request, Some(holder))
        }
        call => (call, frame, None),
    };
    let audited = Audited::new(frame, &call);
    Ok((call, audited, key, holder))
}

/// Notes the client's version if the request is a hello, for all shards or for one.
///
/// # Errors
/// `Reason::OtherProtocol`, which no client retries, if the client is too old.
fn check_version(call: &ClientRequest, known: &ClientVersion) -> Result<()> {
    /// A longer request is not a hello, and is not decoded here.
    const HELLO_BYTES_MAX: usize = 128;
    let version = match call {
        ClientRequest::Hello { version } => Some(FeatureLevel::of(version)),
        ClientRequest::ForShard { request, .. } if request.len() <= HELLO_BYTES_MAX => {
            match codec::decode(request) {
                Ok(ClientRequest::Hello { version }) => Some(FeatureLevel::of(&version)),
                _ => None,
            }
        }
        _ => None,
    };
    if let Some(version) = version {
        known.get_or_init(|| version);
    }
    let oldest = FeatureLevel::OLDEST;
    match known.get() {
        Some(level) if *level < oldest => Err(Error {
            reason: Some(Reason::OtherProtocol),
            ..Error::failed(format!(
                "this client is dfs {level}; upgrade it to {oldest} or newer"
            ))
        }),
        _ => Ok(()),
    }
}

/// Returns a path of the request that a name range owns, if the client is too old to route there. It
/// would be redirected until its timeout.
fn path_in_range(
    cluster: &Cluster,
    call: &ClientRequest,
    version: &ClientVersion,
) -> Option<DfsPath> {
    version
        .get()
        .filter(|level| **level < FeatureLevel::V0_27)?;
    let keys: Vec<RouteKey<'_>> = match call {
        // The client would skip the ranges, and report success.
        ClientRequest::FsckPart { path, .. } if cluster.has_ranges_below(path) => {
            return Some(path.clone());
        }
        ClientRequest::Stat { path, .. } | ClientRequest::FsckPart { path, .. } => {
            vec![path.into()]
        }
        ClientRequest::List { path, after, .. } => vec![RouteKey::page(path, after.as_ref())],
        ClientRequest::StatMany { paths, .. } => paths.iter().map(RouteKey::from).collect(),
        ClientRequest::Resolve { files, .. } => files.iter().map(|it| (&it.0).into()).collect(),
        ClientRequest::Mutate { mutation, .. } => mutation
            .ops
            .iter()
            .filter_map(|op| Some(op.route_key(op.path()?)))
            .collect(),
        _ => return None,
    };
    let is_in_range = |key: &RouteKey<'_>| {
        cluster
            .shard_names(cluster.shard_id_for_path(*key))
            .is_some()
    };
    keys.into_iter().find(is_in_range).map(RouteKey::path)
}

fn too_old_for_ranges() -> Error {
    Error::failed("this client is too old for a directory that is divided by name range")
        .hint(format!("upgrade it to {} or newer", FeatureLevel::V0_27))
}

/// Wraps a response that was just read from a replica with that replica's applied index. The index
/// may be ahead of the state that was read, but never behind it.
pub(crate) fn with_applied_index(
    replica: Result<Arc<Group>>,
    response: &ClientResponse,
) -> ClientResponse {
    match replica.and_then(|replica| replica.machine.applied_index()) {
        Ok(at) => ClientResponse::AsOf {
            at,
            response: codec::encode(response).into(),
        },
        Err(error) => ClientResponse::Failed(error),
    }
}

/// Encodes a response and drops it, so that only the encoding is held while waiting for the peer.
/// `replica` is the one that served a read which asks for its applied index.
pub(super) fn encoded(
    response: ClientResponse,
    replica: Option<Result<Arc<Group>>>,
    version: &ClientVersion,
) -> Vec<u8> {
    // A read may overtake the hello, so an unknown version counts as an old one.
    let level = || version.get().copied().unwrap_or(FeatureLevel::OLDEST);
    compat::encode_for(level, || match &replica {
        Some(replica) => codec::encode(&with_applied_index(replica.clone(), &response)),
        None => codec::encode(&response),
    })
}

/// Sends a response to a client once the bill is paid. If too many responses are buffered, drops it
/// and sends an error that makes the client retry, and returns the code of that error.
pub(super) async fn reply(
    stream: &mut Stream,
    response: Vec<u8>,
    bill: &mut Bill<'_>,
) -> Result<Option<Code>> {
    let failed = |error| encoded(ClientResponse::Failed(error), None, &ClientVersion::new());
    let (response, failure) = match stream.charge_response(response.len()).await {
        Ok(()) => (response, None),
        Err(error) => {
            drop(response);
            let code = error.code;
            // The request has already been executed.
            (failed(error.unknown_outcome()), Some(code))
        }
    };
    bill.pay_in_full(stream).await?;
    reply_frame(stream, response, failed).await?;
    Ok(failure)
}

/// Responds to a request that is not executed.
pub(super) async fn reject(
    stream: &mut Stream,
    error: Error,
    version: &ClientVersion,
) -> Result<()> {
    let response = encoded(ClientResponse::Failed(error), None, version);
    Box::pin(reply(stream, response, &mut Bill::default())).await?;
    Ok(())
}

impl Node {
    /// Returns the holder of the key with which a request was sent, or else the peer's user.
    pub(super) async fn identify(
        &self,
        peer: &Peer,
        account: Option<Arc<Account>>,
        key: Option<String>,
    ) -> Result<Caller> {
        match key {
            Some(id) => match BucketGrant::parse(&id) {
                Some(grant) => Box::pin(self.auth.identify_grant(grant)).await,
                None => Box::pin(self.auth.identify_key_reference(&id)).await,
            },
            None => self.cluster.identify(peer, account).await,
        }
    }

    /// Admits a request if the node trusts its view of the users, and the rate limits allow it.
    pub(super) fn admit<'a>(&self, caller: &'a Caller, call: &ClientRequest) -> Result<Bill<'a>> {
        self.cluster.ensure_trusted(caller, call)?;
        caller.admit(call)
    }

    /// Runs changes to their end, and cancels them if the client has gone. They may wait for a slow
    /// link to the other replicas.
    pub(super) async fn run_change<T>(
        &self,
        stream: &mut Stream,
        cancellation: &Cancellation,
        handling: impl Future<Output = T> + Unpin,
    ) -> T {
        let link = self.cluster.peers().link();
        let handling = cancel::run_change(stream.abandoned(), cancellation, handling);
        Box::pin(stream.report_progress(&link, handling)).await
    }

    /// Records the denials and administrative acts of a request.
    pub(super) fn audit(
        &self,
        peer: &Peer,
        remote: SocketAddr,
        caller: Option<&Caller>,
        request: Audited,
        response: &ClientResponse,
    ) {
        for (action, error) in request.records(response) {
            let actor = caller.and_then(|caller| Actor::of_key(caller, remote));
            let actor = actor.unwrap_or_else(|| Actor::new(peer, Some(remote)));
            let event = Event::new(actor, self.auth.name_claimed_key(action), error.as_ref());
            self.auth.audit().record(&event);
        }
    }

    /// Executes a request. The bytes of a chunk follow a request or a response on the stream.
    async fn execute(
        &self,
        caller: &Caller,
        call: ClientRequest,
        bill: &mut Bill<'_>,
        stream: &mut Stream,
    ) -> ClientResponse {
        let is_admin_request = matches!(
            call,
            ClientRequest::Admin(_)
                | ClientRequest::Account(_)
                | ClientRequest::FsckPart { .. }
                | ClientRequest::Gc { .. }
        );
        let response = match call {
            ClientRequest::PutChunk {
                ticket,
                chunk,
                len,
                ack,
            } => {
                let request = PutChunk {
                    ticket,
                    chunk,
                    len,
                    ack,
                    compression: Compression::Off,
                };
                Box::pin(self.put_chunk(caller, request, bill, stream)).await
            }
            ClientRequest::PutChunkWith {
                ticket,
                chunk,
                len,
                ack,
                compression,
            } => {
                let request = PutChunk {
                    ticket,
                    chunk,
                    len,
                    ack,
                    compression,
                };
                Box::pin(self.put_chunk(caller, request, bill, stream)).await
            }
            ClientRequest::GetChunk { proof, range }
            | ClientRequest::GetChunkUnverified { proof, range } => {
                Box::pin(self.chunks.open_range(caller, &proof, range)).await
            }
            ClientRequest::GetRanges(ranges) => self.chunks.open_ranges(caller, &ranges).await,
            ClientRequest::Mutate { .. } => {
                let handling = Box::pin(self.handle_client_request(caller, call));
                self.run_change(stream, &caller.cancellation, handling)
                    .await
            }
            _ if cancel::is_droppable(&call) => {
                if matches!(call, ClientRequest::Watch(_)) {
                    stream.release_request_charge();
                }
                let handling = Box::pin(self.handle_client_request(caller, call));
                cancel::run_read(stream.abandoned(), handling).await
            }
            _ => Box::pin(self.handle_client_request(caller, call)).await,
        };
        let mut response = self.response_of(response, bill, is_admin_request);
        if is_admin_request || matches!(response, ClientResponse::ClusterStatus(_)) {
            label_nodes(&self.cluster.view(), &mut response);
        }
        response
    }

    /// Turns the error of an executed request into the response for its caller.
    pub(super) fn response_of(
        &self,
        result: Result<ClientResponse>,
        bill: &mut Bill<'_>,
        is_admin_request: bool,
    ) -> ClientResponse {
        result.unwrap_or_else(|error| {
            bill.waive_bytes();
            let error = self.cluster.peers().error_for_caller(error);
            if is_admin_request {
                ClientResponse::Failed(error)
            } else {
                ClientResponse::Failed(local_failure_as_unavailable(error))
            }
        })
    }

    /// Stores a chunk, and signs its proof once the bill is paid, so that the wait does not shorten
    /// the proof's life.
    async fn put_chunk(
        &self,
        caller: &Caller,
        request: PutChunk,
        bill: &mut Bill<'_>,
        stream: &mut Stream,
    ) -> Result<ClientResponse> {
        let chunk = ChunkRange::entire(request.chunk, request.len);
        let copies = self.chunks.put(caller, request, stream).await?;
        bill.pay_in_full(stream).await?;
        let proof = self.cluster.signer(caller.uid).sign(chunk)?;
        Ok(ClientResponse::PutChunk { copies, proof })
    }

    /// Sends a response and its content once the bill is paid. Returns the code of its error, if any.
    async fn send_content(
        &self,
        head: ClientResponse,
        content: Content,
        mut bill: Bill<'_>,
        mut stream: Stream,
    ) -> Result<Option<Code>> {
        bill.pay(&mut stream).await?;
        let (range, verification) = match content {
            Content::Range(range, verification) => (range, verification),
            Content::Ranges(all) => return self.chunks.send_ranges(&head, all, &mut stream).await,
        };
        let sending = self
            .chunks
            .send_to_client(&head, range, verification, &mut stream);
        let failure = sending.await?;
        if failure.is_none() && u64::from(range.len) >= PACK_CHUNK_BYTES_MAX {
            // In a task of its own, so that a client that has gone does not delay a shutdown.
            let linger = Box::pin(stream.split().0.linger());
            self.env.spawn.spawn("deliver chunk", linger);
        }
        Ok(failure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_node_may_act_for_an_access_key() {
        let request = codec::encode(&ClientRequest::Accounts);
        let wrapped = ClientRequest::ForKey {
            id: "KEY".into(),
            request: request.clone().into(),
        };
        let frame = Bytes::from(codec::encode(&wrapped));
        // The layout in docs/reference/protocol.md.
        assert_eq!(frame, [&[2, 40, 3][..], b"KEY", &[2], &request].concat());
        let node = Peer::Node {
            id: dfs_core::types::NodeId(1),
            serial: 1,
        };
        let (call, _, key, _) = decode(frame.clone(), &node).unwrap();
        assert_eq!(
            (call, key.as_deref()),
            (ClientRequest::Accounts, Some("KEY"))
        );
        let admin = Peer::User {
            name: "admin".into(),
            group: "admin".into(),
            admin: true,
            serial: 1,
        };
        let (call, _, key, _) = decode(frame, &admin).unwrap();
        assert_eq!((call, key), (wrapped, None));
    }

    #[test]
    fn an_old_client_gets_no_reason_that_it_cannot_decode() {
        use dfs_core::error::Reason::{OverBudget, StalePath, TooManyExtents};
        let received = |version: &str, response| -> ClientResponse {
            let version = version.to_owned();
            let hello = ClientRequest::ForShard {
                shard: dfs_core::types::GroupId::FIRST,
                request: codec::encode(&ClientRequest::Hello { version }).into(),
            };
            let known = ClientVersion::new();
            check_version(&hello, &known).unwrap();
            codec::decode(&encoded(response, None, &known)).unwrap()
        };
        let rejected = |reason: Reason| ClientResponse::Mutated {
            results: vec![Err(reason.into()), Err(StalePath.into())],
            time: dfs_core::types::ShardTime(0),
            tickets: Vec::new(),
        };
        let failed = |reason| {
            let error = OverBudget.at("/a");
            ClientResponse::Resolved(vec![Err(Error { reason, ..error })])
        };
        for old in ["0.21.0", "unknown"] {
            assert_eq!(
                received(old, rejected(OverBudget)),
                rejected(TooManyExtents)
            );
            assert_eq!(received(old, failed(Some(OverBudget))), failed(None));
        }
        for response in [rejected(OverBudget), failed(Some(OverBudget))] {
            assert_eq!(received("0.22.0", response.clone()), response);
        }
        let unknown = ClientRequest::decode(&[codec::FORMAT, 127]).unwrap_err();
        for (version, reason) in [("0.22.0", None), ("0.23.0", Some(Reason::UnknownRequest))] {
            let expected = Error {
                reason,
                ..unknown.clone()
            };
            assert!(expected.is_unknown_request() && expected.code == Code::Usage);
            let response = received(version, ClientResponse::Failed(unknown.clone()));
            assert_eq!(response, ClientResponse::Failed(expected));
        }
        assert!(!Error::usage("a bad path").is_unknown_request());
    }

    #[test]
    fn a_client_before_0_21_is_refused_from_its_hello_on() {
        let known = ClientVersion::new();
        let version = "0.20.0".into();
        for request in [ClientRequest::Hello { version }, ClientRequest::Accounts] {
            let error = check_version(&request, &known).unwrap_err();
            assert!(error.message.contains("upgrade it to 0.21"), "{error}");
        }
    }

    #[test]
    fn a_waiting_stream_takes_little_memory() {
        fn bytes<A, B, F: Future>(_: fn(A, B) -> F) -> usize {
            size_of::<F>()
        }
        let stream = bytes(serve);
        assert!(stream <= 3_300, "{stream} bytes: box the handler that grew");
    }
}
