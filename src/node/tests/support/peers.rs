//! Other nodes that only respond to the writes of chunks.

use crate::tests::{CLUSTER, TestProcess, test_credentials};
use dfs_core::codec;
use dfs_core::error::Result;
use dfs_core::types::{NodeId, Subject};
use dfs_identity::Validity;
use dfs_net::{Endpoint, EndpointOptions, Incoming, ServerParts, ServerTls, Service, Stream};
use dfs_proto::{NodeInfo, PeerRequest, PeerResponse, RelayReport, RingMember};
use futures::future::BoxFuture;
use std::sync::Arc;

/// A peer that accepts every chunk immediately.
pub struct FastPeer;

impl Service for FastPeer {
    fn serve(&self, incoming: Incoming) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // A failure shows up at the sender as too few copies.
            let _ = accept_chunk(incoming.stream).await;
        })
    }
}

/// A peer that fails every write of a chunk.
pub struct FailingPeer;

impl Service for FailingPeer {
    fn serve(&self, _: Incoming) -> BoxFuture<'static, ()> {
        Box::pin(async {})
    }
}

async fn accept_chunk(mut stream: Stream) -> Result<()> {
    let Some(call) = stream.recv_frame().await? else {
        return Ok(());
    };
    let request = codec::decode(&call)?;
    let response = match request {
        PeerRequest::Handshake(_) => PeerResponse::Handshake(Default::default()),
        PeerRequest::PutFragment { len, .. } | PeerRequest::RelayFragment { len, .. } => {
            let mut left = len as usize;
            while left > 0 {
                let Some(bytes) = stream.recv_bytes(left).await? else {
                    return Ok(());
                };
                left -= bytes.len();
            }
            if matches!(request, PeerRequest::PutFragment { .. }) {
                PeerResponse::Done
            } else {
                let next = PeerResponse::Relayed(RelayReport::NextStored);
                stream.send_frame(&codec::encode(&next)).await?;
                PeerResponse::Relayed(RelayReport::Stored)
            }
        }
        // A probe of a node whose write takes long.
        PeerRequest::PinFragments { .. } => PeerResponse::Pinned(Vec::new()),
        other => panic!("{other:?}"),
    };
    stream.send_frame(&codec::encode(&response)).await?;
    stream.finish()
}

/// Adds two owners of all chunks on loopback. They run until the returned endpoints are dropped.
pub async fn add_peers(process: &TestProcess, service: Arc<dyn Service>) -> Vec<Endpoint> {
    let env = &process.node.env;
    let (_, kek, ca) = test_credentials();
    // The certificates become valid later than the simulated clock starts.
    process.handles.clock.skew_wall(365 * 24 * 3_600_000);
    let authority = kek.open(CLUSTER, &ca.encrypted).unwrap();
    let validity = Validity::days(env.clock.wall(), 30);
    let listen = "127.0.0.1:0".parse().unwrap();
    let mut cluster = (*process.node.cluster.view().cluster).clone();
    cluster.version += 1;
    let info = cluster.nodes[0].clone();
    let member = cluster.epochs[0].members[0].clone();
    let mut endpoints = Vec::new();
    for node in [2, 3].map(NodeId) {
        let credentials = authority
            .issue(&*env.rng, &Subject::Node(node), node.0, validity, &[])
            .unwrap();
        let parts = ServerParts::new(ServerTls::new(&credentials).unwrap(), service.clone());
        let endpoint =
            Endpoint::bind_with_options(env, listen, Some(parts), EndpointOptions::small())
                .await
                .unwrap();
        cluster.nodes.push(NodeInfo {
            node,
            address: endpoint.local_addr().to_string(),
            incarnation: Default::default(),
            ..info.clone()
        });
        cluster.epochs[0].members.push(RingMember {
            node,
            place: node,
            ..member.clone()
        });
        endpoints.push(endpoint);
    }
    let own = Endpoint::bind_with_options(env, listen, None, EndpointOptions::small())
        .await
        .unwrap();
    process.node.cluster.peers().set_endpoint(own);
    process.node.cluster.install_view(cluster).await.unwrap();
    endpoints
}
