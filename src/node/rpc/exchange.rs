//! Takes one client request from its frame to its response: identifies the caller, applies the rate
//! limits, has the request executed, and audits it. `mutate_many` uses the same steps.

use crate::auth::audit::pending::Audited;
use crate::caller::{Caller, Cancellation, local_failure_as_unavailable};
use crate::chunk::read::ClientRead;
use crate::node::Node;
use crate::peers::reply_frame;
use crate::replica::group::Group;
use crate::rpc::cancel;
use crate::rpc::identify::may_act_for_keys;
use crate::rpc::key_scope::ensure_in_scope;
use crate::rpc::labels::label_nodes;
use crate::status::metrics::Sample;
use crate::user_limits::rates::Bill;
use bytes::Bytes;
use dfs_core::codec;
use dfs_core::error::{Code, Error, Reason, Result};
use dfs_core::limits::SMALL_CHUNK_BYTES_MAX;
use dfs_core::types::{ChunkRange, FeatureLevel};
use dfs_net::{Incoming, Peer, Stream};
use dfs_proto::call::client::PutChunk;
use dfs_proto::{ClientRequest, ClientResponse, RequestHeader};
use std::sync::Arc;

/// Serves one client stream. Returns an error only if the stream itself fails: a failed request is
/// sent as a response.
///
/// The futures of large handlers are boxed. Otherwise every stream would allocate, and move, as
/// much memory as the largest of them.
pub(super) async fn serve(node: Arc<Node>, mut incoming: Incoming) -> Result<()> {
    let stream = &mut incoming.stream;
    let peer = &incoming.peer;
    let remote = incoming.remote;
    let (header, call, mut audited) = {
        let count = |error: &Error| node.status.metrics().record_unread(error.code);
        let Some(frame) = stream.recv_frame().await.inspect_err(count)? else {
            return Ok(());
        };
        let decoded =
            decode(frame, peer).and_then(|decoded| check_version(&decoded.1).map(|()| decoded));
        match decoded {
            Ok(decoded) => decoded,
            Err(error) => return reject(stream, error).await,
        }
    };
    if let (ClientRequest::MutateMany(frames), None) = (&call, &header.key) {
        return Box::pin(node.serve_many(frames, &mut incoming)).await;
    }
    let started = node.env.clock.now();
    let mut sample = Sample::of(&call);
    let record = |sample, failure| {
        let took = node.env.clock.now().saturating_sub(started);
        node.status.metrics().record(sample, took, failure);
    };
    let mut caller = match node.identify(peer, remote, incoming.account, &header).await {
        Ok(caller) => caller,
        Err(error) => {
            let failed = ClientResponse::Failed(error.clone());
            node.audit(peer, remote, None, audited, &failed);
            record(sample, Some(error.code));
            return reject(stream, error).await;
        }
    };
    caller.holder = header.holder;
    caller.issuer = incoming.issuer;
    if matches!(call, ClientRequest::Mutate { .. }) {
        caller.cancellation = Cancellation::armed();
    }
    let mut bill = match node.admit(&caller, &call, &mut audited) {
        Ok(bill) => bill,
        Err(error) => {
            record(sample, Some(error.code));
            return reject(stream, error).await;
        }
    };
    // Capture the replica now: if it is replaced meanwhile, it is unknown which one served the read.
    let since = header.level.since();
    let replica = since.map(|since| node.replicas.shard(since.shard));
    let content = requested_content(&call);
    let targets = node.status.samplers().targets(&call);
    let response = node
        .execute(&caller, &header, call, &mut bill, stream)
        .await;
    node.audit(peer, remote, Some(&caller), audited, &response);
    node.status
        .samplers()
        .record(caller.uid, sample, targets, &response);
    let mut failure = failure_of(&response);
    if let (Some(content), None) = (content, failure) {
        failure = Box::pin(node.send_content(content, bill, incoming.stream)).await?;
    } else {
        let has_content = matches!(response, ClientResponse::Resolved(_));
        let response = encoded(response, replica);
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
    Range(ClientRead),
    Ranges(Vec<ChunkRange>),
}

fn requested_content(call: &ClientRequest) -> Option<Content> {
    Some(match call {
        ClientRequest::GetChunk {
            range,
            verify,
            span,
            ..
        } => Content::Range(ClientRead::new(*range, *verify, span)),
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

/// Decodes a request, and notes what the audit log needs of it. The header is boxed, because every
/// waiting stream would have space for it.
pub(super) fn decode(
    frame: Bytes,
    peer: &Peer,
) -> Result<(Box<RequestHeader>, ClientRequest, Audited)> {
    let (header, call) = ClientRequest::decode(&frame)?;
    let audited = match &header.key {
        Some(key) if !may_act_for_keys(peer) => Audited::key_use(key),
        _ => Audited::new(frame, &call),
    };
    Ok((Box::new(header), call, audited))
}

/// Checks the client's feature level if the request is a hello.
///
/// # Errors
/// `Reason::OtherProtocol`, which no client retries, if the client is too old.
fn check_version(call: &ClientRequest) -> Result<()> {
    let oldest = FeatureLevel::OLDEST;
    match call {
        ClientRequest::Hello { feature_level } if *feature_level < oldest => {
            let why =
                format!("this client is dfs {feature_level}; upgrade it to {oldest} or newer");
            Err(Error::failed(why).because(Reason::OtherProtocol))
        }
        _ => Ok(()),
    }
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
pub(super) fn encoded(response: ClientResponse, replica: Option<Result<Arc<Group>>>) -> Vec<u8> {
    match replica {
        Some(replica) => codec::encode(&with_applied_index(replica, &response)),
        None => codec::encode(&response),
    }
}

/// Sends a response to a client once the bill is paid. If too many responses are buffered, drops it
/// and sends an error that makes the client retry, and returns the code of that error.
pub(super) async fn reply(
    stream: &mut Stream,
    response: Vec<u8>,
    bill: &mut Bill<'_>,
) -> Result<Option<Code>> {
    let failed = |error| encoded(ClientResponse::Failed(error), None);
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
pub(super) async fn reject(stream: &mut Stream, error: Error) -> Result<()> {
    let response = encoded(ClientResponse::Failed(error), None);
    Box::pin(reply(stream, response, &mut Bill::default())).await?;
    Ok(())
}

impl Node {
    /// Admits a request if the node trusts its view of the users, and the audit log and the rate limits
    /// allow it.
    pub(super) fn admit<'a>(
        &self,
        caller: &'a Caller,
        call: &ClientRequest,
        audited: &mut Audited,
    ) -> Result<Bill<'a>> {
        self.cluster.ensure_trusted(caller, call)?;
        self.reserve_audit(caller, call, audited)?;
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

    /// Executes a request. The bytes of a chunk follow a request or a response on the stream.
    async fn execute(
        &self,
        caller: &Caller,
        header: &RequestHeader,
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
            ClientRequest::PutChunk { .. }
            | ClientRequest::GetChunk { .. }
            | ClientRequest::GetRanges(_) => {
                Box::pin(self.transfer(caller, header, call, bill, stream)).await
            }
            ClientRequest::Mutate { .. } => {
                let handling = Box::pin(self.handle_client_request(caller, header, call));
                self.run_change(stream, &caller.cancellation, handling)
                    .await
            }
            _ if call.facts().is_droppable => {
                if matches!(call, ClientRequest::Watch(_)) {
                    stream.release_request_charge();
                }
                let handling = Box::pin(self.handle_client_request(caller, header, call));
                cancel::run_read(stream.abandoned(), handling).await
            }
            _ => Box::pin(self.handle_client_request(caller, header, call)).await,
        };
        let mut response = self.response_of(response, bill, is_admin_request);
        if is_admin_request || matches!(response, ClientResponse::ClusterStatus(_)) {
            label_nodes(&self.cluster.view(), &mut response);
        }
        response
    }

    /// Handles the requests that raw bytes follow in either direction.
    async fn transfer(
        &self,
        caller: &Caller,
        header: &RequestHeader,
        call: ClientRequest,
        bill: &mut Bill<'_>,
        stream: &mut Stream,
    ) -> Result<ClientResponse> {
        ensure_in_scope(caller, header, &call)?;
        match call {
            ClientRequest::PutChunk {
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
            ClientRequest::GetChunk { proof, range, .. } => {
                self.chunks.open_range(caller, &proof, range)
            }
            ClientRequest::GetRanges(ranges) => self.chunks.open_ranges(caller, &ranges),
            _ => unreachable!("`execute` passes on only the requests above"),
        }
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

    /// Sends the requested content once the bill is paid. Returns the code of its error, if any.
    async fn send_content(
        &self,
        content: Content,
        mut bill: Bill<'_>,
        mut stream: Stream,
    ) -> Result<Option<Code>> {
        bill.pay(&mut stream).await?;
        let read = match content {
            Content::Range(read) => read,
            Content::Ranges(all) => return self.chunks.send_ranges(all, &mut stream).await,
        };
        let failure = self.chunks.send_to_client(&read, &mut stream).await?;
        if failure.is_none() && u64::from(read.range.len) >= SMALL_CHUNK_BYTES_MAX {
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
    fn only_a_client_below_the_oldest_level_is_refused() {
        let check = |feature_level| check_version(&ClientRequest::Hello { feature_level });
        let error = check(FeatureLevel::of("0.30.0")).unwrap_err();
        assert!(error.is(Reason::OtherProtocol), "{error}");
        assert_eq!(check(FeatureLevel::OLDEST), Ok(()));
        assert_eq!(check(FeatureLevel::of("99.0.0")), Ok(()));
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
