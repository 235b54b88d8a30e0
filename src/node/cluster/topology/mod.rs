//! Which nodes can fail together, and how many failures the cluster tolerates.
//!
//! - `domains`: the nodes' failure domains.
//! - `tolerance`: the voters and copies that they call for.

pub(crate) mod domains;
pub(crate) mod tolerance;
