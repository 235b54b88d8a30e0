//! Requests that dfs sends to other servers over HTTP. It decides nothing about the cluster, and no error
//! quotes a token or the path of a URL.
//!
//! | module | contents |
//! |---|---|
//! | `connector` | [`Connector`]: TCP and TLS |
//! | `client` | [`HttpClient`]: small requests, bounded in time and size |
//! | [`oidc`] | the relying party of OpenID Connect |

#![warn(missing_docs)]

mod client;
mod connector;
pub mod oidc;

pub use client::{HttpClient, ensure_private, parse_url};
pub use connector::{Connector, STALL_TIMEOUT, Socket};
