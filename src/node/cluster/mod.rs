//! The `Cluster` component: what this node knows about the cluster, and how it reaches a leader.
//!
//! - `component`: the component's state, and queries of the current view.
//! - `view`: caches and saves the cluster view; `discovery`: obtains newer views.
//! - `accounts`: admits peers, and maps users and groups to their ids.
//! - `topology`: the nodes' failure domains, and the voters and copies that they call for.
//! - `routing`: maps paths to shards, and sends requests to a group's leader.
//! - `root_leader`: handles node heartbeats, and records them in `liveness`.
//! - `faults`: finds faulty and unreachable nodes, and groups without a majority.
//! - `ban`: the nodes that recoveries have declared lost, and whether a recovery is open.
//! - `settings`: shows, changes and applies the cluster's settings.
//! - `redundancies`: registers and checks the redundancies in use.
//! - `quotas`: exchanges the usage of quotas through the root leader; `usage` has the state for it.
//! - `feature_level`: what all nodes understand, and which versions are refused.
//! - `tickets`: issues and verifies the tickets that give access to chunks.
//! - `reported`: the lists of replicas in node heartbeats, as deltas.

pub(crate) mod accounts;
mod ban;
pub(crate) mod component;
pub(crate) mod discovery;
pub(crate) mod faults;
pub(crate) mod feature_level;
pub(crate) mod liveness;
pub(crate) mod quotas;
pub(crate) mod redundancies;
pub(crate) mod reported;
pub(crate) mod root_leader;
pub(crate) mod routing;
pub(crate) mod settings;
pub(crate) mod tickets;
pub(crate) mod topology;
mod usage;
pub(crate) mod view;
