//! The client of a connection, as a handler sees it.

use dfs_client::{Code, Error, Result};
use std::net::SocketAddr;
use tokio_util::sync::CancellationToken;

/// The other end of a connection. Every request has it as an extension.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The client's address, or that of its proxy.
    pub remote: SocketAddr,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    /// Cancelled once the connection has ended.
    pub closed: CancellationToken,
}

impl Peer {
    /// Fails with `interrupted` once the connection has ended.
    pub fn ensure_connected(&self) -> Result<()> {
        if self.closed.is_cancelled() {
            return Err(disconnected());
        }
        Ok(())
    }

    /// Runs long work that leaves nothing behind if it is dropped. Drops it and fails with
    /// `interrupted` once the connection has ended.
    pub async fn while_connected<T>(&self, work: impl Future<Output = T>) -> Result<T> {
        let done = self.closed.run_until_cancelled(Box::pin(work)).await;
        done.ok_or_else(disconnected)
    }
}

fn disconnected() -> Error {
    Error::new(Code::Interrupted, "the client has closed the connection")
}
