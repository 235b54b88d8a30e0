//! Measures the network path to a node, and finds out why a node does not respond. Used by
//! `dfs doctor`.

use crate::socket::connected;
use rustix::io::Errno;
use rustix::net::sockopt;
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

/// The UDP payload that QUIC needs to connect (RFC 9000, 14.1).
const DATAGRAM_BYTES_MIN: u32 = 1_200;
/// MTU discovery has ended once a connection has sent nothing for this many polls in a row. A lost
/// probe is repeated after a round trip and some 25 ms.
const QUIET_POLLS: u32 = 12;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(25);
/// The search loses up to twenty probes, so this is enough for round trips of about 50 ms.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(4);

/// Waits until MTU discovery on an idle connection has ended, and returns the largest UDP payload.
pub(crate) async fn discovered_datagram_bytes(connection: &quinn::Connection) -> Option<u16> {
    let search = async {
        let mut sent = 0;
        let mut quiet = 0;
        while quiet < QUIET_POLLS {
            tokio::time::sleep(POLL_INTERVAL_MIN.max(connection.rtt() / 2)).await;
            let now = connection.stats().udp_tx.datagrams;
            quiet = if now == sent { quiet + 1 } else { 0 };
            sent = now;
        }
        connection.stats().path.current_mtu
    };
    let found = tokio::time::timeout(DISCOVERY_TIMEOUT, search).await.ok();
    found.filter(|_| connection.close_reason().is_none())
}

/// What the operating system knows about why datagrams do not arrive.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UdpFault {
    /// The other machine reports that nothing listens on the port.
    PortClosed,
    NoRoute,
    /// This machine's firewall drops the packets.
    Blocked,
    /// The route has this MTU, which is too small for QUIC.
    SmallMtu(u32),
}

/// One byte sent from a connected socket. Unlike an endpoint's socket, it receives the errors that
/// the kernel and ICMP report. A node ignores the byte.
pub struct UdpProbe {
    to: SocketAddr,
    sent: io::Result<UdpSocket>,
}

impl UdpProbe {
    pub fn send(to: SocketAddr) -> UdpProbe {
        let sent = connected(to).and_then(|socket| {
            socket.set_nonblocking(true)?;
            socket.send(&[0])?;
            Ok(socket)
        });
        UdpProbe { to, sent }
    }

    /// Returns the fault that has been reported since the probe was sent, if any.
    pub fn fault(self) -> Option<UdpFault> {
        let socket = match self.sent {
            Ok(socket) => socket,
            Err(error) => return fault_of(&error),
        };
        if let Ok(Some(error)) = socket.take_error() {
            return fault_of(&error);
        }
        let (mtu, header_bytes) = match self.to {
            SocketAddr::V4(_) => (sockopt::ip_mtu(&socket).ok()?, 28),
            SocketAddr::V6(_) => (sockopt::ipv6_mtu(&socket).ok()?, 48),
        };
        (mtu < DATAGRAM_BYTES_MIN + header_bytes).then_some(UdpFault::SmallMtu(mtu))
    }
}

fn fault_of(error: &io::Error) -> Option<UdpFault> {
    match Errno::from_io_error(error)? {
        Errno::CONNREFUSED => Some(UdpFault::PortClosed),
        Errno::NETUNREACH | Errno::HOSTUNREACH | Errno::ADDRNOTAVAIL => Some(UdpFault::NoRoute),
        Errno::PERM => Some(UdpFault::Blocked),
        _ => None,
    }
}
