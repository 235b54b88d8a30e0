//! Serves incoming streams. For a client stream: identifies the caller, decodes the request,
//! dispatches it and sends the response. Peer and join streams are passed to their own handlers.

use crate::auth::join;
use crate::caller::{Caller, local_failure_as_unavailable};
use crate::node::Node;
use crate::peers::reply_frame;
use crate::replica::handle::Group;
use crate::rpc::peer;
use dfs_core::codec;
use dfs_core::error::{Error, Result};
use dfs_core::limits::PACK_CHUNK_BYTES_MAX;
use dfs_core::types::{ChunkRange, GroupId};
use dfs_net::{ALPN_JOIN, ALPN_NODE, Incoming, Peer, Service, Stream};
use dfs_proto::{ClientRequest, ClientResponse};
use futures::future::BoxFuture;
use std::sync::Arc;

/// A `StatMany` of up to this many paths costs about as much as a listing page, and is not a long
/// read.
const SHORT_PATHS_MAX: usize = 256;

/// The service that the endpoint calls for each incoming stream.
pub(crate) struct NodeService(pub Arc<Node>);

impl Service for NodeService {
    fn serve(&self, incoming: Incoming) -> BoxFuture<'static, ()> {
        let node = self.0.clone();
        Box::pin(async move {
            let remote = incoming.remote;
            if let Err(error) = serve_any(node, incoming).await {
                // The peer went away or sent no request, so no response can be sent.
                tracing::debug!(%remote, %error, "a stream ended early");
            }
        })
    }
}

/// Dispatches one stream by its ALPN protocol.
async fn serve_any(node: Arc<Node>, incoming: Incoming) -> Result<()> {
    match (incoming.alpn, &incoming.peer) {
        (ALPN_NODE, Peer::Node { id, .. }) => {
            let (from, mut stream) = (*id, incoming.stream);
            Box::pin(peer::serve(node, from, &mut stream)).await
        }
        (ALPN_JOIN, _) => {
            let mut stream = incoming.stream;
            Box::pin(join::serve(node.auth.clone(), &mut stream)).await
        }
        _ => serve(node, incoming).await,
    }
}

/// Serves one client stream. Returns an error only if the stream itself fails: a failed request is
/// sent as a response.
///
/// The futures of large handlers are boxed. Otherwise every stream would allocate, and move, as
/// much memory as the largest of them.
async fn serve(node: Arc<Node>, incoming: Incoming) -> Result<()> {
    let Incoming {
        peer,
        mut stream,
        account,
        ..
    } = incoming;
    let Some(frame) = stream.recv_frame().await? else {
        return Ok(());
    };
    let started = node.env.clock.now();
    let caller = node.cluster.identify(&peer, account).await;
    let call = caller.and_then(|caller| {
        let call = codec::decode::<ClientRequest>(&frame)
            .map_err(|e| Error::usage(format!("cannot decode the request ({})", e.message)))?;
        node.cluster.ensure_trusted(&caller, &call)?;
        Ok((caller, call))
    });
    let (caller, call) = match call {
        Ok(both) => both,
        Err(error) => return reply(&mut stream, encoded(ClientResponse::Failed(error))).await,
    };
    drop(frame);
    let kind = node.status.metrics().kind_of(&call);
    let failed = match call {
        ClientRequest::PutChunk {
            ticket,
            chunk,
            len,
            ack,
        } => {
            let chunk = ChunkRange::entire(chunk, len);
            let put = node.chunks.put(&caller, &ticket, chunk, ack, &mut stream);
            let put = Box::pin(put).await;
            let put = put.map_err(|error| {
                local_failure_as_unavailable(node.cluster.peers().error_for_caller(error))
            });
            let failed = put.is_err();
            let response = put.unwrap_or_else(ClientResponse::Failed);
            reply(&mut stream, encoded(response)).await?;
            failed
        }
        ClientRequest::GetChunk { proof, range } => {
            let failed = Box::pin(node.chunks.get(&caller, &proof, range, &mut stream)).await?;
            if !failed && u64::from(range.len) >= PACK_CHUNK_BYTES_MAX {
                // In a task of its own, so that a client that has gone does not delay a shutdown.
                let linger = Box::pin(stream.split().0.linger());
                node.env.spawn.spawn("deliver chunk", linger);
            }
            failed
        }
        call => {
            let is_admin_request = matches!(
                call,
                ClientRequest::Admin(_) | ClientRequest::FsckPart { .. } | ClientRequest::Gc { .. }
            );
            // Capture the replica now: if it is replaced meanwhile, it is unknown which one served
            // the read.
            let replica = call.since().map(|since| node.replicas.shard(since.shard));
            let response = match call {
                // A change may wait for a slow line to the other replicas.
                ClientRequest::Mutate { .. } => {
                    let line = node.cluster.peers().line();
                    let handling = Box::pin(node.handle_client_request(&caller, call));
                    Box::pin(stream.report_progress(&line, handling)).await
                }
                _ => node.handle_client_request(&caller, call).await,
            };
            let response = response.unwrap_or_else(|error| {
                let error = node.cluster.peers().error_for_caller(error);
                match is_admin_request {
                    true => ClientResponse::Failed(error),
                    false => ClientResponse::Failed(local_failure_as_unavailable(error)),
                }
            });
            let failed = matches!(response, ClientResponse::Failed(_));
            let response = match replica {
                Some(replica) => with_applied_index(replica, &response),
                None => response,
            };
            reply(&mut stream, encoded(response)).await?;
            failed
        }
    };
    node.status
        .metrics()
        .record(kind, node.env.clock.now().saturating_sub(started), failed);
    Ok(())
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
fn encoded(response: ClientResponse) -> Vec<u8> {
    codec::encode(&response)
}

/// Sends a response to a client. If too many responses are buffered, drops it and sends an error
/// that makes the client retry.
async fn reply(stream: &mut Stream, response: Vec<u8>) -> Result<()> {
    let failed = |error| encoded(ClientResponse::Failed(error));
    let response = match stream.charge_response(response.len()) {
        Ok(()) => response,
        // The request has already been executed.
        Err(error) => failed(error.unknown_outcome()),
    };
    reply_frame(stream, response, failed).await
}

impl Node {
    /// Handles every request that consists of one frame in each direction.
    pub(crate) async fn handle_client_request(
        &self,
        caller: &Caller,
        call: ClientRequest,
    ) -> Result<ClientResponse> {
        match call {
            ClientRequest::Hello { .. } => Ok(self.meta.hello_response(caller, None)),
            ClientRequest::Mutate {
                shard,
                mutation,
                proofs,
                ack,
            } => Box::pin(self.meta.mutate(caller, shard, mutation, &proofs, ack)).await,
            ClientRequest::Stat { path, level } => self.meta.stat(path, level).await,
            call @ (ClientRequest::StatMany { .. } | ClientRequest::Deleted { .. }) => {
                Box::pin(self.handle_long_read(caller, call)).await
            }
            ClientRequest::List {
                path,
                after,
                limit,
                attrs,
                known,
                level,
            } => {
                self.meta
                    .list(path, after, limit, attrs, known, level)
                    .await
            }
            ClientRequest::Resolve { files, level } => {
                Box::pin(self.meta.resolve(caller, files, level)).await
            }
            ClientRequest::Extents { ticket, offset } => {
                Box::pin(self.meta.extents(caller, &ticket, offset)).await
            }
            ClientRequest::Pin {
                ticket,
                pin,
                release,
            } => Box::pin(self.meta.pin(caller, &ticket, pin, release)).await,
            ClientRequest::RenewTicket(ticket) => self.meta.renew_ticket(caller, &ticket),
            ClientRequest::FindDir { origin, dir } => {
                Box::pin(self.meta.find_dir(origin, dir)).await
            }
            ClientRequest::OpStatus { requests, scope } => {
                Box::pin(self.meta.op_status(caller, requests, scope)).await
            }
            ClientRequest::Xattrs { path, level } => self.meta.xattrs(path, level).await,
            ClientRequest::Policy { path, level } => self.meta.policy(path, level).await,
            ClientRequest::Accounts => Ok(ClientResponse::Accounts(self.cluster.accounts())),
            ClientRequest::Versions { path, level } => self.meta.versions(path, level).await,
            call @ (ClientRequest::UploadTicket(_)
            | ClientRequest::Known(_)
            | ClientRequest::Gc { .. }) => {
                Box::pin(self.handle_shard_request(caller, GroupId::FIRST, call)).await
            }
            ClientRequest::ForShard {
                shard,
                request: call,
            } => {
                let call = codec::decode(&call).map_err(|e| {
                    Error::usage(format!("cannot decode the request ({})", e.message))
                })?;
                Box::pin(self.handle_shard_request(caller, shard, call)).await
            }
            ClientRequest::Confirm { proofs, ack } => {
                Box::pin(self.chunks.confirm_proofs(caller, proofs, ack)).await
            }
            ClientRequest::Overview => Box::pin(self.status.overview())
                .await
                .map(ClientResponse::Overview),
            ClientRequest::FsckPart { path, chunks, from } => {
                caller.ensure_admin("check the cluster")?;
                Box::pin(self.status.fsck_part(path, chunks, from)).await
            }
            ClientRequest::Metrics => self
                .status
                .metrics_text(caller.admin)
                .map(ClientResponse::Metrics),
            ClientRequest::Owners { hashes } => Ok(self.meta.locate_chunks_for_write(&hashes)),
            ClientRequest::ReadCandidates { hashes } => {
                Ok(self.meta.locate_chunks_for_read(&hashes))
            }
            ClientRequest::Renew { request } => {
                Box::pin(self.auth.renew_caller_certificate(caller, request)).await
            }
            ClientRequest::Admin(call) => {
                let done = Box::pin(self.handle_admin_request(caller, call)).await;
                done.map(ClientResponse::Admin)
            }
            ClientRequest::PutChunk { .. } | ClientRequest::GetChunk { .. } => {
                unreachable!("requests with raw bytes are handled by the caller")
            }
        }
    }

    /// Handles potentially long reads, only a few per user at a time, so that other users' reads
    /// are not starved.
    async fn handle_long_read(
        &self,
        caller: &Caller,
        request: ClientRequest,
    ) -> Result<ClientResponse> {
        let _permit = match &request {
            ClientRequest::StatMany { paths, .. } if paths.len() <= SHORT_PATHS_MAX => None,
            _ => caller.acquire_read_permit().await,
        };
        match request {
            ClientRequest::StatMany { paths, level } => self.meta.stat_many(paths, level).await,
            ClientRequest::Deleted { path, level } => self.meta.deleted(path, level).await,
            _ => Err(Error::usage("this request is not a long read")),
        }
    }

    /// Handles requests that contain no path from which to derive the shard.
    async fn handle_shard_request(
        &self,
        caller: &Caller,
        shard: GroupId,
        request: ClientRequest,
    ) -> Result<ClientResponse> {
        if !matches!(request, ClientRequest::Hello { .. }) {
            self.cluster.ensure_quorum(shard)?;
        }
        match request {
            ClientRequest::UploadTicket(upload) => {
                self.meta.upload_ticket(caller, shard, upload).await
            }
            ClientRequest::Known(chunks) => self.meta.known_chunks(caller, shard, chunks).await,
            ClientRequest::Gc { now } => {
                caller.ensure_admin("clean up the cluster")?;
                self.gc(shard, now).await
            }
            ClientRequest::Hello { .. } => Ok(self.meta.hello_response(caller, Some(shard))),
            _ => Err(Error::usage(
                "this request cannot be addressed to a single shard",
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_waiting_stream_takes_little_memory() {
        fn bytes<A, B, F: Future>(_: fn(A, B) -> F) -> usize {
            size_of::<F>()
        }
        let stream = bytes(serve);
        assert!(stream <= 2_750, "{stream} bytes: box the handler that grew");
    }
}
