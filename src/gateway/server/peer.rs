//! The client of a request, as a handler sees it.

use crate::work::Work;
use dfs_client::Cancellation;
use std::net::SocketAddr;
use std::sync::Arc;

/// The sender of one request. Every request has it as an extension.
#[derive(Clone)]
pub struct Peer {
    /// The client's address, or that of its proxy.
    pub remote: SocketAddr,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    pub(crate) work: Arc<Work>,
}

impl Peer {
    /// Returns the signal that the client or its access key has gone. The calls of
    /// [`Key::client`](crate::Key::client) obey it, so a handler needs it only for its own waits.
    pub fn cancellation(&self) -> &Cancellation {
        &self.work.cancellation
    }
}
