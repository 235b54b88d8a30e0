//! The QUIC transport: one endpoint per process, carrying control frames and bulk bytes. Called by
//! `client` and `node`. It sees identities only as TLS configurations and certificate subjects, and
//! must not interpret frames.
//!
//! | module | contents |
//! |---|---|
//! | `endpoint`, `connection`, `stream/` | [`Endpoint`], [`Connection`] and [`Stream`] |
//! | `server/` | accepts and admits peers, and passes their streams to a [`Service`]; also for a [`LocalConnection`] |
//! | `tls/`, `peer`, `greeting` | authentication, and the start of a connection |
//! | `options`, `settings`, `endpoint_config` | the limits that a caller can change, and the fixed parameters |
//! | `stall`, `link`, `congestion/` | timeouts that count progress, and congestion control |
//! | `budget` | hierarchical budgets |
//! | `socket`, `udp`, `batch`, `runtime` | the UDP socket, its segmented sends, and the tasks that QUIC runs on |
//! | `path` | the MTU of a path, and why a node does not respond |
//! | `resolve` | host name resolution |
//! | `error` | close and reset codes, and their conversion to errors |
//!
//! **Authentication.** Both ends present a certificate from the cluster's CA, over TLS 1.3 only. A
//! server must present a node certificate. The server name is always `node.dfs`, which every node
//! certificate carries: nodes are identified by subject, never by address. The application protocol
//! determines which clients are allowed:
//!
//! | ALPN | allowed clients | used for |
//! |---|---|---|
//! | `dfs-node/13` | nodes | traffic between nodes |
//! | `dfs-client/13` | nodes and users | all client operations |
//! | `dfs-join/13` | all, even without a certificate | getting a certificate |
//!
//! On `dfs-join/13` a node sends the CA certificate after its own, so that a joiner that has only
//! the pin from a token can find it (`tls::verify`). Requests on this protocol share one rate limit
//! per endpoint, regardless of the sender.
//!
//! **Admission.** After the handshake, the [`AdmissionCheck`] checks whether the peer has been
//! removed. [`Endpoint::recheck`] repeats the check for open connections. The rejected peer
//! receives the reason.
//!
//! A client finishes its TLS handshake before the server has validated its certificate. Each
//! connection therefore starts with a **greeting**: the client sends its framing version in one
//! frame on the first stream, and the server responds with its own. [`Endpoint::connect`] returns
//! after that response, so it reports `denied` or `unavailable` itself and no request is ever lost
//! to a rejected identity. [`Endpoint::start_connection`] returns a round trip earlier, for requests
//! that may be lost.
//!
//! **Streams.** Each request opens its own bidirectional stream (measured to cost nothing extra).
//! Unidirectional streams and datagrams are not used. A stream carries:
//!
//! ```text
//! frame:  length u32 little-endian (at most FRAME_BYTES_MAX) │ bytes
//! raw:    bytes, as many as the frames before them announced
//! ```
//! Before its response, a node may send **progress reports**: the length `0xffff_fffe` alone. Each
//! restarts the requester's stall timeout.
//!
//! A sender ends its direction with `finish`. A stream dropped without it is reset, so a truncated
//! response never looks complete. One of the reset codes states that the request was certainly not
//! executed.
//!
//! **Limits.** The server limits streams per connection, connections, unfinished handshakes and
//! connections without a certificate. Flow-control windows stay small until a peer is
//! authenticated. The frames of all requests being served share one memory budget with their
//! responses and are charged as they arrive; a request that exceeds the budget is rejected as not
//! executed. A stream is aborted if its peer stalls for the stall timeout, or trickles data for
//! longer than [`transfer_timeout`]. An ordinary user gets at most
//! a quarter of the connections and frame memory across all connections ([`Account`]), and some of
//! each is reserved for administrators.
//!
//! **Several sockets.** A node with many workers listens on several sockets with one port, so that no
//! task receives all packets. They share the admission check, the registry and all budgets.
//!
//! **Restarts.** The stateless reset key is derived from the first private key that the node
//! has had. A restarted node therefore responds to packets for its previous incarnation with
//! a reset, and clients reconnect immediately instead of waiting for the idle timeout.
//!
//! **Renewal.** [`Endpoint::renew`] changes the certificate for new connections and leaves open
//! ones alone. The reset key does not change, because open connections hold tokens derived from it.

mod batch;
mod budget;
mod congestion;
mod connection;
mod endpoint;
mod endpoint_config;
mod error;
mod greeting;
mod link;
mod options;
mod path;
mod peer;
mod resolve;
mod runtime;
mod server;
mod settings;
mod socket;
mod stall;
mod stream;
mod tls;
mod udp;

#[cfg(test)]
mod tests;

pub use connection::Connection;
pub use endpoint::Endpoint;
pub use error::{from_reached_node, is_unanswered};
pub use link::Link;
pub use options::{EndpointOptions, transfer_timeout};
pub use path::{UdpFault, UdpProbe};
pub use peer::{ALPN_CLIENT, ALPN_JOIN, ALPN_NODE, Peer};
pub use resolve::{resolve, resolve_all};
#[cfg(any(test, feature = "testing"))]
pub use runtime::YieldingRuntime;
pub use server::account::Account;
pub use server::admission::{AdmissionCheck, AdmissionError, OldestCas};
pub use server::local::{LocalConnection, LocalEndpoint};
pub use server::service::{Incoming, ServerParts, Service};
pub use settings::SOCKET_BUFFER_BYTES;
pub use socket::ListenSocket;
pub use stall::{Activity, ActivityMeter};
pub use stream::Stream;
pub use stream::recv::RecvHalf;
pub use stream::send::SendHalf;
pub use tls::config::{ClientTls, ServerTls};
