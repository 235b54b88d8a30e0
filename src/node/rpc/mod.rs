//! Dispatches incoming requests to the components of the node.
//!
//! - `client`: accepts all streams, and dispatches the requests of clients.
//! - `exchange`: what surrounds each of those: the caller, the rate limits and the audit.
//! - `admin`: the administrative requests of clients.
//! - `accounts`: those about users, groups, tokens and keys; `key_scope`: the limits of a key.
//! - `peer`: the requests of other nodes.

mod accounts;
mod admin;
pub(crate) mod client;
pub(crate) mod exchange;
mod key_scope;
mod peer;
