//! The faults of a node that runs but does not fully work. docs/design/cluster/faults.md has the rules.
//!
//! - `report`: this node's faults, those of other nodes, and readiness.
//! - `links`: finds the nodes that this one cannot reach, and why.
//!
//! `placement::faults` finds the other faults, and moves leaderships away.

pub(crate) mod links;
pub(crate) mod report;
