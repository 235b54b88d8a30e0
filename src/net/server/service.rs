//! The interface between a serving endpoint and the code that handles its streams. Implemented by
//! `node`.

use crate::peer::Peer;
use crate::server::account::Account;
use crate::server::admission::{AdmissionCheck, AdmitAll};
use crate::stream::Stream;
use crate::tls::config::ServerTls;
use dfs_core::types::CaGeneration;
use futures::future::BoxFuture;
use std::net::SocketAddr;
use std::sync::Arc;

/// An inbound stream: a request frame, followed by whatever the protocol defines.
pub struct Incoming {
    /// The sender, as identified by its certificate.
    pub peer: Peer,
    /// The CA that has signed its certificate; `None`: it has none, or is in this process.
    pub issuer: Option<CaGeneration>,
    pub remote: SocketAddr,
    /// One of the `ALPN_*` constants; `peer` is allowed to use it.
    pub alpn: &'static [u8],
    pub stream: Stream,
    /// The per-user limits across all of the user's connections; `None` unless the peer is an
    /// ordinary user.
    pub account: Option<Arc<Account>>,
}

/// Serves inbound streams. Each call handles one stream from start to finish.
pub trait Service: Send + Sync + 'static {
    fn serve(&self, incoming: Incoming) -> BoxFuture<'static, ()>;
}

/// What an endpoint needs in order to serve.
pub struct ServerParts {
    pub tls: ServerTls,
    pub service: Arc<dyn Service>,
    pub admission: Arc<dyn AdmissionCheck>,
}

impl ServerParts {
    /// Creates parts that admit every peer whose certificate is allowed on the protocol.
    pub fn new(tls: ServerTls, service: Arc<dyn Service>) -> ServerParts {
        ServerParts {
            tls,
            service,
            admission: Arc::new(AdmitAll),
        }
    }

    /// Replaces the admission check.
    pub fn with_admission_check(self, admission: Arc<dyn AdmissionCheck>) -> ServerParts {
        ServerParts { admission, ..self }
    }
}
