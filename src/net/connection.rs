//! An authenticated connection to a node, for calls and streams. Created by `Endpoint`; used by
//! `client` and `node`.

use crate::error::{self, close};
use crate::peer::Peer;
use crate::settings::OPEN_TIMEOUT;
use crate::stream::Stream;
use bytes::Bytes;
use dfs_core::error::{Error, Result};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::time::timeout;

/// A connection, cheap to clone. It ends when all clones and streams are dropped, either side
/// closes it, or the peer becomes unresponsive.
#[derive(Clone, Debug)]
pub struct Connection {
    inner: quinn::Connection,
    peer: Peer,
    remote: SocketAddr,
    stall_timeout: Duration,
}

impl Connection {
    pub(crate) fn new(
        inner: quinn::Connection,
        peer: Peer,
        remote: SocketAddr,
        stall_timeout: Duration,
    ) -> Connection {
        Connection {
            inner,
            peer,
            remote,
            stall_timeout,
        }
    }

    /// Sends one request frame on a new stream and returns the response frame.
    ///
    /// # Errors
    /// `usage` if the request exceeds the frame limit, `busy` if it was certainly not executed,
    /// otherwise `unavailable`. `may_have_happened` is set if QUIC had accepted the complete
    /// request.
    pub async fn call(&self, request: &[u8], deadline: Duration) -> Result<Bytes> {
        let mut sent = false;
        let result = match timeout(deadline, self.exchange(request, &mut sent)).await {
            Ok(result) => result,
            Err(_) => Err(Error::unavailable(format!(
                "no response from {} within {deadline:.1?}",
                self.remote
            ))),
        };
        result.map_err(|e| match sent && !e.code.is_retryable() {
            true => e.unknown_outcome(),
            false => e,
        })
    }

    async fn exchange(&self, request: &[u8], sent: &mut bool) -> Result<Bytes> {
        let mut stream = self.open_without_timeout().await?;
        stream.send_frame(request).await?;
        *sent = true;
        stream.finish()?;
        let reply = stream.recv_frame().await?;
        reply.ok_or_else(|| error::malformed(self.remote, "the stream ended without a response"))
    }

    /// Opens a stream for bulk data. Waits up to 30 s if the peer's stream limit is reached.
    ///
    /// # Errors
    /// `unavailable` on a timeout or if the connection has ended.
    pub async fn open(&self) -> Result<Stream> {
        match timeout(OPEN_TIMEOUT, self.open_without_timeout()).await {
            Ok(stream) => stream,
            Err(_) => Err(Error::unavailable(format!(
                "cannot send to {} (too many requests at once)",
                self.remote
            ))),
        }
    }

    async fn open_without_timeout(&self) -> Result<Stream> {
        match self.inner.open_bi().await {
            Ok(halves) => Ok(Stream::new(halves, self.remote, self.stall_timeout, None)),
            Err(e) => Err(error::from_connection_error(&e, self.remote)),
        }
    }

    /// Returns the peer, which is always a node.
    pub fn peer(&self) -> Peer {
        self.peer.clone()
    }

    /// Returns the certificate (DER) that matches `pin` in the node's chain, which on `dfs-join/2`
    /// includes the CA. With `ClientTls::pinned` for the same pin, it is always present
    /// and trusted.
    #[cfg(test)]
    pub fn pinned_ca(&self, pin: dfs_core::types::CaPin) -> Option<Vec<u8>> {
        let chain = crate::peer::chain_of(&self.inner)?;
        let found = chain
            .iter()
            .skip(1)
            .find(|der| dfs_core::types::CaPin::of(der) == pin)?;
        Some(found.to_vec())
    }

    /// Returns the address that was dialed.
    pub fn remote(&self) -> SocketAddr {
        self.remote
    }

    /// Returns the smoothed round-trip time.
    pub fn rtt(&self) -> Duration {
        self.inner.rtt()
    }

    /// Returns the number of datagrams received so far. A live peer sends at least
    /// acknowledgements.
    pub fn datagrams_received(&self) -> u64 {
        self.inner.stats().udp_rx.datagrams
    }

    /// Returns whether the connection has ended.
    pub fn is_closed(&self) -> bool {
        self.inner.close_reason().is_some()
    }

    /// Waits until the connection has ended and returns the reason.
    pub async fn closed(&self) -> Error {
        error::from_connection_error(&self.inner.closed().await, self.remote)
    }

    /// Closes the connection immediately. Requests in flight fail on both sides.
    pub fn close(&self) {
        self.inner.close(close::DONE, b"");
    }
}
