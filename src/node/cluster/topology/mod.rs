//! Which nodes can fail together, and how many failures the cluster tolerates.
//!
//! - `domains`: the nodes' failure domains.
//! - `tolerance`: the voters and copies that they call for.
//! - `exposure`: what absent nodes mean for the chunks of one redundancy.

pub(crate) mod domains;
pub(crate) mod exposure;
pub(crate) mod tolerance;
