//! Joining, node heartbeats and the cluster view.

pub(crate) mod heartbeat;
pub(crate) mod join;
pub(crate) mod view;
