//! The client of a request, as a handler sees it.

use crate::work::Work;
use dfs_client::Cancellation;
use dfs_client::access::{Facts, HeaderFact};
use http::HeaderMap;
use http::header::{REFERER, USER_AGENT};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The sender of one request. Every request has it as an extension.
#[derive(Clone)]
pub struct Peer {
    /// The client's address, or that of its proxy.
    pub remote: SocketAddr,
    /// Whether the connection is encrypted.
    pub is_tls: bool,
    pub(crate) work: Arc<Work>,
    pub(crate) closing: CancellationToken,
}

impl Peer {
    /// Returns what a policy can test of any request with these headers.
    pub fn facts(&self, headers: &HeaderMap) -> Facts {
        let mut facts = Facts {
            address: Some(self.remote.ip().to_canonical()),
            is_plaintext: !self.is_tls,
            ..Facts::default()
        };
        for (fact, name) in [
            (HeaderFact::Referer, REFERER),
            (HeaderFact::UserAgent, USER_AGENT),
        ] {
            if let Some(value) = headers.get(name) {
                facts.set_header(fact, &String::from_utf8_lossy(value.as_bytes()));
            }
        }
        facts
    }

    /// Returns the signal that the client or its access key has gone. The calls of
    /// [`Key::client`](crate::Key::client) obey it, so a handler needs it only for its own waits.
    pub fn cancellation(&self) -> &Cancellation {
        &self.work.cancellation
    }

    /// Returns the signal that the connection is to be closed, because the gateway stops or has too
    /// many. A request that would otherwise wait or stream without a bound must end then.
    pub fn closing(&self) -> &CancellationToken {
        &self.closing
    }
}
