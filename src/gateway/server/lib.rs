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
//! | `peer` | [`Peer`]: the sender of a request |
//! | `work` | cancels the work of a request whose client or key has gone |
//! | `request_id` | [`RequestId`]: connects a response with its lines in the log |
//! | `body` | [`RequestBody`] |
//! | `entity_tag` | [`EntityTag`]: parses conditional headers |
//! | `pace` | time-outs for clients that stall or trickle |
//! | `request_memory` | each user's memory for bodies that are held as a whole |
//! | `metrics` | [`Metrics`]: counts connections, requests and bytes |
//! | `gateway` | [`Gateway`]: finds an access key, and the client that acts for it |
//! | `bucket/` | the documents that configure a bucket, and its metrics |
//! | `expiry/` | applies lifecycle rules, on a schedule or once |
//! | `key`, `local_node` | [`Key`] and [`LocalNode`] |

#![warn(missing_docs)]

mod body;
pub mod bucket;
mod connection;
mod entity_tag;
pub mod expiry;
mod gateway;
mod handler;
mod health_check;
mod key;
mod listener;
mod local_node;
mod metrics;
mod pace;
mod peer;
mod request_id;
mod request_memory;
#[cfg(test)]
mod tests;
mod tls;
mod work;

pub use body::RequestBody;
pub use entity_tag::EntityTag;
pub use gateway::Gateway;
pub use handler::Handler;
pub use health_check::check_health;
pub use key::Key;
pub use listener::Listener;
pub use local_node::{LocalNode, error_for_caller};
pub use metrics::{Meter, Metrics, Operation};
pub use peer::Peer;
pub use request_id::RequestId;
pub use tls::Tls;
pub use tokio_util::sync::CancellationToken;
