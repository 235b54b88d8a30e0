//! What the S3 gateway and the HTTP API share: the HTTP/1.1 server, and the access keys for which
//! they act. Each gateway turns a [`Gateway`] into a [`Handler`], and `cmd` serves that on a
//! [`Listener`]. docs/design/interfaces/gateways.md explains the design.
//!
//! | module | contents |
//! |---|---|
//! | `listener` | [`Listener`]: accepts a bounded number of connections, and stops gracefully |
//! | `connection` | serves one connection, and runs each handler to its end |
//! | `tls` | [`Tls`]: the certificate, which is reloaded when its files change |
//! | `handler` | [`Handler`], and CORS |
//! | `request_id` | [`RequestId`]: connects a response with its lines in the log |
//! | `body` | [`RequestBody`] |
//! | `entity_tag` | [`EntityTag`]: parses conditional headers |
//! | `pace` | time-outs for clients that stall or trickle |
//! | `request_memory` | each user's memory for bodies that are held as a whole |
//! | `metrics` | [`Metrics`]: counts connections, requests and bytes |
//! | `gateway` | [`Gateway`]: finds an access key, and the client that acts for it |

#![warn(missing_docs)]

mod body;
mod connection;
mod entity_tag;
mod gateway;
mod handler;
mod listener;
mod metrics;
mod pace;
mod request_id;
mod request_memory;
#[cfg(test)]
mod tests;
mod tls;

pub use body::RequestBody;
pub use entity_tag::EntityTag;
pub use gateway::{Gateway, Key, LocalNode, error_for_caller};
pub use handler::{Handler, Peer};
pub use listener::Listener;
pub use metrics::{Meter, Metrics, Operation};
pub use request_id::RequestId;
pub use tls::Tls;
pub use tokio_util::sync::CancellationToken;
