//! Finds the nodes and groups that do not fully work. docs/design/cluster/faults.md has the rules.
//!
//! - `report`: this node's faults, those of other nodes, and readiness.
//! - `links`: finds the nodes that this one cannot reach, and why.
//! - `reachability`: checks that the nodes can be reached at their addresses.
//! - `probe`: asks the other nodes directly while the root group is unreachable.
//! - `quorum`: tells which groups have no majority.
//! - `disagreements`: tells which have replicas that differ.
//!
//! `placement::faults` finds the other faults, and moves leaderships away.

mod disagreements;
pub(crate) mod links;
pub(crate) mod probe;
pub(crate) mod quorum;
pub(crate) mod reachability;
pub(crate) mod report;
