//! Joining, node heartbeats and the cluster view.

pub(crate) mod disagreement;
pub(crate) mod heartbeat;
pub(crate) mod join;
pub mod join_secret;
pub(crate) mod view;
