//! The `Cluster` component: what this node knows about the cluster, and how it reaches a leader.
//!
//! - `component`: the component's state, and queries of the current view.
//! - `view`: caches and saves the cluster view; `discovery`: obtains newer views.
//! - `accounts`: admits peers, and maps users and groups to their ids.
//! - `acting_set`: maps chunks to nodes; `routing`: maps paths to shards.
//! - `leader`: sends requests to a group's leader, using `hedge` for the root group.
//! - `root_leader`: handles node heartbeats, and records them in `liveness`.
//! - `locations`: distributes the locations of groups as deltas.
//! - `tickets`: issues and verifies the tickets that give access to chunks.

mod accounts;
mod acting_set;
pub(crate) mod component;
pub(crate) mod discovery;
mod hedge;
mod leader;
pub(crate) mod liveness;
pub(crate) mod locations;
pub(crate) mod root_leader;
pub(crate) mod routing;
pub(crate) mod tickets;
pub(crate) mod view;
