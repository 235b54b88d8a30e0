//! The `Cluster` component: what this node knows about the cluster, and how it reaches a leader.
//!
//! - `component`: the component's state, and queries of the current view.
//! - `view`: caches and saves the cluster view; `discovery`: obtains newer views.
//! - `accounts`: admits peers, and maps users and groups to their ids.
//! - `domains`: the nodes' failure domains; `tolerance`: the voters and copies that they call for.
//! - `acting_set`: maps chunks to nodes; `routing`: maps paths to shards.
//! - `leader`: sends requests to a group's leader, using `hedge` for the root group.
//! - `root_leader`: handles node heartbeats, and records them in `liveness`.
//! - `reachability`: checks that the nodes can be reached at their addresses.
//! - `faults`: this node's faults and links, and its readiness.
//! - `locations`: distributes the locations of groups as deltas.
//! - `probe`: asks the other nodes directly while the root group is unreachable, and keeps their
//!   `reports`; `quorum`: tells which groups have no majority.
//! - `ban`: the nodes that recoveries have declared lost, and whether a recovery is open.
//! - `settings`: shows, changes and applies the cluster's settings.
//! - `feature_level`: what all nodes understand, and which versions are refused.
//! - `tickets`: issues and verifies the tickets that give access to chunks.

pub(crate) mod accounts;
mod acting_set;
mod ban;
pub(crate) mod component;
pub(crate) mod discovery;
pub(crate) mod domains;
pub(crate) mod faults;
pub(crate) mod feature_level;
mod hedge;
mod leader;
pub(crate) mod liveness;
pub(crate) mod locations;
pub(crate) mod probe;
pub(crate) mod quorum;
pub(crate) mod reachability;
mod reports;
pub(crate) mod root_leader;
pub(crate) mod routing;
pub(crate) mod settings;
pub(crate) mod tickets;
pub(crate) mod tolerance;
pub(crate) mod view;
