//! Dispatches incoming requests to the components of the node.
//!
//! - `client`: accepts all streams, and dispatches the requests of clients.
//! - `exchange`: what surrounds each of those: the caller, the rate limits and the audit.
//! - `identify`: the caller, from the connection and the header.
//! - `mutate_many`: the same for each of the mutations that share a request.
//! - `audit`: reserves space in the audit log for a request, and records it.
//! - `admin`: the administrative requests of clients.
//! - `control`: those about node names, dry runs, drains and the cluster's settings.
//! - `accounts`: those about users, groups, tokens and keys; `key_scope`: the limits of a key.
//! - `volume_scope`: what the mount of a volume may send.
//! - `disks`: those that add and drain the disks of a node.
//! - `doctor`: the measurements for `dfs doctor`.
//! - `labels`: adds the names of nodes to the messages for operators.
//! - `locate`: the holders of a file's chunks.
//! - `chunks`: the queries about the state of chunks.
//! - `space`: those about space and unfinished uploads.
//! - `peer`: the requests of other nodes.
//! - `span`: the id of a request in the log.

mod accounts;
mod admin;
mod audit;
mod bulk;
mod cancel;
mod chunks;
pub(crate) mod client;
mod control;
mod disks;
pub(crate) mod doctor;
pub(crate) mod exchange;
mod identify;
mod key_scope;
mod labels;
mod locate;
pub(crate) mod mutate_many;
mod notifications;
mod peer;
mod space;
mod span;
mod volume_scope;
