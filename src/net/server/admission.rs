//! The admission check: decides whether an authenticated peer may connect now. Implemented by
//! `node` and called by `Server`. A certificate proves an identity until it expires; only the
//! cluster's records show whether that node or user has since been removed.

use crate::error::{close, reason_bytes};
use crate::peer::{ALPN_NODE, Peer};
use dfs_core::types::CaGeneration;
use quinn::VarInt;

/// Called for each connection after its handshake, and for all open connections on
/// [`crate::Endpoint::recheck`]. Must return immediately, without I/O.
pub trait AdmissionCheck: Send + Sync + 'static {
    /// Decides whether `peer` is admitted.
    ///
    /// # Errors
    /// The reason for the rejection. At most 256 bytes of it are sent to the peer.
    fn admits(&self, peer: &Peer) -> Result<(), AdmissionError>;
}

/// Why a peer is not admitted. The text appears in the peer's error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdmissionError {
    /// The peer is not allowed, and its open connections are closed too. Shown as `denied`.
    Denied(String),
    /// Like `Denied`, for a node that was removed. Its error has `Reason::NodeRemoved`.
    NodeRemoved,
    /// Like `Denied`, for a node that a recovery declared lost. Its error has `Reason::NodeLost`.
    NodeLost,
    /// The node accepts no new connections of this kind, but open ones stay. Shown as
    /// `unavailable`.
    Unavailable(String),
}

impl AdmissionError {
    /// Returns the code and the reason with which the connection is closed.
    pub(super) fn close_reason(&self) -> (VarInt, &[u8]) {
        let (code, why) = match self {
            AdmissionError::Denied(why) => (close::DENIED, why.as_str()),
            AdmissionError::NodeRemoved => (close::NODE_REMOVED, "the node was removed"),
            AdmissionError::NodeLost => (close::NODE_LOST, "the node was declared lost"),
            AdmissionError::Unavailable(why) => (close::UNAVAILABLE, why.as_str()),
        };
        (code, reason_bytes(why))
    }
}

/// The oldest CAs whose certificates an endpoint accepts, also on open connections.
#[derive(Clone, Copy, Debug, Default)]
pub struct OldestCas {
    /// On the protocol between nodes.
    pub nodes: CaGeneration,
    /// On the other protocols.
    pub clients: CaGeneration,
}

impl OldestCas {
    /// Rejects an older issuer as `Unavailable`, because the peer may have a new certificate by now.
    pub(super) fn check(
        self,
        alpn: &[u8],
        issuer: Option<CaGeneration>,
    ) -> Result<(), AdmissionError> {
        let oldest = if alpn == ALPN_NODE {
            self.nodes
        } else {
            self.clients
        };
        if issuer.is_some_and(|issuer| issuer < oldest) {
            let why = "the certificate is from a CA that was replaced";
            return Err(AdmissionError::Unavailable(why.into()));
        }
        Ok(())
    }
}

/// Admits every peer whose certificate is allowed on the protocol.
pub(crate) struct AdmitAll;

impl AdmissionCheck for AdmitAll {
    fn admits(&self, _: &Peer) -> Result<(), AdmissionError> {
        Ok(())
    }
}
