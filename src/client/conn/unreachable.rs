//! Tells a client which nodes it cannot reach while others respond. Part of the connection pool.
//!
//! Most dials are given up early, because another node will do, and then prove nothing. So such a node
//! is probed later with the full timeout, and logged once if that fails too.

use crate::conn::dial::{DIAL_TIMEOUT, name_node};
use crate::conn::endpoints::HostPort;
use crate::conn::peers::Reachability;
use crate::conn::pool::ConnectionPool;
use dfs_core::error::Error;
use dfs_core::types::{GroupId, NodeId};
use dfs_proto::HelloResponse;
use futures::future::join_all;
use std::sync::Arc;
use std::time::Duration;

/// Nodes that are probed after one poll for the members. The others wait for the next.
const PROBED_NODES_MAX: usize = 16;
/// Nodes that [`ConnectionPool::find_unreachable`] dials: as many as the pool keeps connected.
const CHECKED_NODES_MAX: usize = crate::conn::peers::CONNECTIONS_MAX;
/// Time that each of those gets, besides its round trips: enough to resend a lost packet.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

impl ConnectionPool {
    /// Dials the first of these nodes. Returns those that do not accept a connection, with the errors.
    pub(crate) async fn find_unreachable(&self, mut nodes: Vec<NodeId>) -> Vec<(NodeId, Error)> {
        nodes.retain(|node| self.state.lock().peers.get(*node).is_some());
        nodes.truncate(CHECKED_NODES_MAX);
        let timeout = self.dial_timeout(CHECK_TIMEOUT);
        let check = |node| async move { Some((node, self.connect_to(node, timeout).await.err()?)) };
        let checked = join_all(nodes.into_iter().map(check)).await;
        checked.into_iter().flatten().collect()
    }

    /// Returns why the presumed leader of a shard is not connected, if the last dial to it has failed.
    pub(crate) fn leader_failure(&self, shard: GroupId) -> Option<Error> {
        let state = self.state.lock();
        let node = state.routes.leader_of(shard)?;
        let leader = state
            .peers
            .get(node)
            .filter(|it| it.open_conn().is_none())?;
        let (_, error) = leader.last_failure.clone()?;
        drop(state);
        Some(self.with_network_hint(node, error))
    }

    /// Starts to probe the nodes that were dialled in vain, although this hello reports them as up.
    pub(super) fn probe_doubted(self: &Arc<Self>, hello: &HelloResponse) {
        let members = hello.nodes.iter().map(|it| it.node);
        let up = members.filter(|node| !hello.down.contains(node));
        let is_due = |node: &NodeId| self.mark(*node, Reachability::Doubted, Reachability::Probed);
        for node in up.filter(is_due).take(PROBED_NODES_MAX) {
            let probe = Box::pin(self.clone().probe(node));
            self.env.spawn.spawn("reachability probe", probe);
        }
    }

    async fn probe(self: Arc<Self>, node: NodeId) {
        let Some(error) = self.try_addresses(node).await else {
            self.mark(node, Reachability::Probed, Reachability::Presumed);
            return;
        };
        if self.mark(node, Reachability::Probed, Reachability::Logged) {
            tracing::warn!("{}", self.with_network_hint(node, name_node(node, error)));
        }
    }

    /// Returns the last error if no address of a node accepts a connection. The pool does not keep one,
    /// because a distant node would lengthen its timeouts.
    async fn try_addresses(&self, node: NodeId) -> Option<Error> {
        let targets = {
            let state = self.state.lock();
            let peer = state.peers.get(node)?;
            let known = peer.last_address.map(HostPort::Address).into_iter();
            Vec::from_iter(known.chain(peer.advertised.clone()))
        };
        let mut failures = Vec::new();
        for address in self.resolve(&targets, &mut failures).await {
            let connected = match self.dialer.dial(address, DIAL_TIMEOUT).await {
                Ok(dialled) => {
                    // The greeting needs the connection.
                    let _transport = dialled.transport;
                    dialled.greeting.await
                }
                Err(error) => Err(error),
            };
            failures.push((address.to_string(), connected.err()?));
        }
        failures.pop().map(|(_, error)| error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::TestCluster;
    use crate::tests::leaders::{mkdir, ms};
    use dfs_core::error::Code;
    use tokio::time::sleep;

    #[tokio::test(start_paused = true)]
    async fn the_error_of_a_request_names_the_leader_that_only_this_client_cannot_reach() {
        let cluster = TestCluster::new(3);
        cluster.elect(Some(3));
        cluster.freeze(3);
        let client = cluster.client(None).await;
        let error = mkdir(&client, "/d/a").await.unwrap_err();
        assert_eq!(error.code, Code::Unavailable);
        let text = error.to_string();
        assert!(
            text.contains("node 3: cannot reach ") && text.contains(":7403"),
            "{text}"
        );
        assert!(text.contains("other nodes respond"), "{text}");

        let all = [1, 2, 3].map(NodeId).to_vec();
        let found = client.rpc.pool().find_unreachable(all).await;
        assert!(matches!(found[..], [(NodeId(3), _)]), "{found:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn no_firewall_is_suspected_of_a_node_that_refuses_the_connection() {
        let cluster = TestCluster::new(3);
        let client = cluster.client(None).await;
        let refusals = [
            Error::unavailable("this node is starting").hint("wait"),
            Error::new(Code::Denied, "revoked"),
        ];
        for refusal in refusals {
            let pool = client.rpc.pool();
            assert_eq!(pool.with_network_hint(NodeId(3), refusal.clone()), refusal);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_is_logged_once_if_it_is_unreachable_but_not_if_its_dial_was_cut_short() {
        let cluster = TestCluster::new(3);
        let client = cluster.client(None).await;
        let pool = client.rpc.pool();
        let state_of = |node| {
            pool.state
                .lock()
                .peers
                .get(NodeId(node))
                .unwrap()
                .reachability
        };
        cluster.set_latency(ms(100));
        cluster.freeze(3);
        for node in [2, 3] {
            assert!(pool.connect_to(NodeId(node), ms(10)).await.is_err());
        }
        sleep(ms(15_000)).await;
        assert_eq!(
            [2, 3].map(state_of),
            [Reachability::Presumed, Reachability::Logged]
        );

        assert!(pool.connect_to(NodeId(3), ms(10)).await.is_err());
        cluster.counts();
        sleep(ms(60_000)).await;
        assert_eq!(cluster.counts().dials.get(&NodeId(3)), None);

        cluster.resume(3);
        assert!(pool.connect_to(NodeId(3), ms(1_000)).await.is_ok());
        assert_eq!(state_of(3), Reachability::Presumed);
    }
}
