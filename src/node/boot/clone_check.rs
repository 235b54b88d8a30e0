//! Rejects a start on a copy of the data directory of a node that is still running.
//!
//! Such a clone has the next incarnation number, so the root group would take it for a restart. It
//! therefore looks for the original before it starts any replica. It connects to its previous
//! address, and asks some peers to connect to its registered one. A starting node admits no
//! connection, so only another process can accept one under this node's id.

use crate::boot::config::NodeConfig;
use crate::cluster::view;
use dfs_core::error::{Code, Error, Result};
use dfs_core::types::NodeId;
use dfs_env::Env;
use dfs_net::{ALPN_NODE, ClientTls, Connection, Endpoint, Peer, UdpFault, UdpProbe};
use dfs_proto::NodeInfo;
use dfs_proto::call::{self, PeerCall};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout_at};

/// The longest wait. It is the time that peers allow for connecting to a node.
const CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The wait for a second finding that the node is absent. One can be wrong: behind NAT, a clone may
/// have the original's address and reach itself there.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(300);
/// Time for the ICMP error of a closed port to arrive.
const ICMP_WAIT: Duration = Duration::from_millis(20);
/// Number of peers that are asked: one more than the failures that a cluster tolerates.
const PEERS_MAX: usize = dfs_core::limits::FAILURES_MAX as usize + 1;

/// The result of one attempt to reach the original.
enum Finding {
    Running,
    Absent,
    Unknown,
}

/// Checks that no other process runs as this node. `endpoint` must not admit nodes yet.
///
/// # Errors
/// `denied` if one does.
pub(crate) async fn ensure_not_a_clone(
    env: &Env,
    endpoint: &Endpoint,
    config: &NodeConfig,
) -> Result<()> {
    let saved = view::load(env, &config.data).await?;
    let mut nodes = saved.map(|view| view.nodes).unwrap_or_default();
    nodes.retain(|info| info.state.is_in_cluster() && !info.address.is_empty());
    let Some(own) = nodes.iter().find(|info| info.node == config.id) else {
        return Ok(());
    };
    // A restored machine often has a wrong clock.
    let tls = ClientTls::new(&config.identity.credentials())?.ignoring_dates();
    let mut findings = FuturesUnordered::new();
    findings.push(dial_previous(endpoint, &tls, own).boxed());
    let peers = nodes.iter().filter(|info| info.node != config.id);
    for peer in peers.take(PEERS_MAX) {
        findings.push(ask_peer(endpoint, &tls, peer).boxed());
    }
    let mut deadline = Instant::now() + CHECK_TIMEOUT;
    let mut seems_absent = false;
    while let Ok(Some(finding)) = timeout_at(deadline, findings.next()).await {
        match finding {
            Finding::Running => return Err(clone_error(config.id).at(config.data.display())),
            Finding::Absent if seems_absent => break,
            Finding::Absent => {
                seems_absent = true;
                deadline = deadline.min(Instant::now() + CONFIRMATION_TIMEOUT);
            }
            Finding::Unknown => {}
        }
    }
    Ok(())
}

/// Looks for the original at the address of this directory's previous start.
async fn dial_previous(endpoint: &Endpoint, tls: &ClientTls, own: &NodeInfo) -> Finding {
    tokio::select! {
        biased;
        connection = connect(endpoint, tls, own) => match connection {
            Some(_) => Finding::Running,
            None => Finding::Absent,
        },
        true = is_port_closed(endpoint, &own.address) => Finding::Absent,
    }
}

/// Has a peer look for the original, which may have moved, or be unreachable from here.
async fn ask_peer(endpoint: &Endpoint, tls: &ClientTls, peer: &NodeInfo) -> Finding {
    let Some(connection) = connect(endpoint, tls, peer).await else {
        return Finding::Unknown;
    };
    let response = connection
        .call(&call::DialBack.encode(), CHECK_TIMEOUT)
        .await;
    match response.and_then(|frame| call::DialBack::decode_response(&frame)) {
        Ok(()) => Finding::Running,
        Err(error) if error.code == Code::Failed => Finding::Absent,
        Err(_) => Finding::Unknown,
    }
}

/// Returns a connection if the node accepts one at its address.
async fn connect(endpoint: &Endpoint, tls: &ClientTls, info: &NodeInfo) -> Option<Connection> {
    let to = endpoint.resolve(&info.address).await.ok()?;
    let connected = endpoint.connect(to, ALPN_NODE, tls, CHECK_TIMEOUT).await;
    let connection = connected.ok()?;
    matches!(connection.peer(), Peer::Node { id, .. } if id == info.node).then_some(connection)
}

/// Returns whether the machine at a former address reports that nothing listens there. That spares
/// a node that has moved the timeout.
async fn is_port_closed(endpoint: &Endpoint, address: &str) -> bool {
    match endpoint.resolve(address).await {
        Ok(to) if to != endpoint.local_addr() => {
            let probe = UdpProbe::send(to);
            sleep(ICMP_WAIT).await;
            probe.fault() == Some(UdpFault::PortClosed)
        }
        _ => false,
    }
}

fn clone_error(node: NodeId) -> Error {
    let why = format!("node {node} is already running from another copy of its data directory");
    Error::new(Code::Denied, why).hint(
        "to add this machine, join with an empty directory; to test a backup, use a network that \
         cannot reach the cluster",
    )
}
