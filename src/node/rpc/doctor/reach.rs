//! Opens a new connection to a node, and measures the path or finds out why there is none.

use dfs_core::error::Error;
use dfs_core::types::NodeId;
use dfs_net::{ClientTls, Connection, Endpoint, Peer, UdpFault, UdpProbe};
use dfs_proto::Reach;
use std::time::Duration;

/// Connects to nodes for `dfs doctor`, as a client or as a node.
pub struct Dialer {
    pub endpoint: Endpoint,
    pub alpn: &'static [u8],
    pub tls: ClientTls,
    /// How long a node has to respond.
    pub timeout: Duration,
}

impl Dialer {
    /// Connects to a `HOST:PORT`, at which the node `expected` should be. Also returns the
    /// connection, if there is one.
    pub async fn reach(
        &self,
        address: &str,
        expected: Option<NodeId>,
    ) -> (Reach, Option<Connection>) {
        let connection = match self.connect(address).await {
            Ok(connection) => connection,
            Err(reach) => return (reach, None),
        };
        if let (Peer::Node { id, .. }, Some(expected)) = (connection.peer(), expected)
            && id != expected
        {
            connection.close();
            let error = Error::unavailable(format!("node {id} responds at {address}"));
            let error = error.hint("give each node an address of its own with --advertise");
            return (Reach::Failed(error), None);
        }
        let reach = Reach::Connected {
            datagram_bytes: connection.discovered_datagram_bytes().await,
            round_trip_us: u64::try_from(connection.min_rtt().as_micros()).unwrap_or(u64::MAX),
        };
        (reach, Some(connection))
    }

    async fn connect(&self, address: &str) -> Result<Connection, Reach> {
        let to = tokio::time::timeout(self.timeout, self.endpoint.resolve(address)).await;
        let to = to.unwrap_or_else(|_| {
            let error = Error::unavailable(format!("the lookup of {address} timed out"));
            Err(error.hint("check the name servers in /etc/resolv.conf"))
        });
        let to = to.map_err(Reach::Failed)?;
        let probe = UdpProbe::send(to);
        // The timeout here comes first, and tells silence from all other failures.
        let later = self.timeout.saturating_mul(2);
        let connecting = self.endpoint.connect(to, self.alpn, &self.tls, later);
        match tokio::time::timeout(self.timeout, connecting).await {
            Ok(connected) => connected.map_err(Reach::Failed),
            Err(_) => Err(match probe.fault() {
                None => Reach::NoResponse,
                Some(UdpFault::PortClosed) => Reach::PortClosed,
                Some(UdpFault::NoRoute) => Reach::NoRoute,
                Some(UdpFault::Blocked) => Reach::Blocked,
                Some(UdpFault::SmallMtu(mtu)) => Reach::SmallMtu(mtu),
            }),
        }
    }
}
