//! The `Placement` component: decides where replicas, leaders, shard boundaries and chunks go.
//!
//! - `component`: the component's state and settings.
//! - `member_plan`, `membership`: plan and execute the membership changes of one group.
//! - `replica_requests`: creates and removes local replicas for a group's leader.
//! - `balance_plan`, `balancer`: plan and execute the moves that even out the nodes.
//! - `relocate`, `leadership`: move a group's replicas or its leader on request.
//! - `faults`: finds this node's faults, and moves its leaderships away.
//! - `disk_pressure`: moves leaders and replicas that have no space for a Raft snapshot.
//! - `autosplit`: decides when shards are split and merged.
//! - `epochs`: opens and closes ring epochs, and rotates the ticket keys.
//! - `eviction`: chooses the failed nodes that leave the ring.
//! - `redundancies`: removes unused redundancies from the cluster's list.
//! - `decommission`: drains and removes nodes; `drain_progress`: tells how far a drain is.
//! - `replacement`: removes the node that a joining node replaces.
//! - `impact`: what a change of the nodes would move and put at risk.

pub(crate) mod autosplit;
pub mod balance_plan;
pub(crate) mod balancer;
pub(crate) mod component;
pub(crate) mod decommission;
pub(crate) mod disk_pressure;
mod drain_progress;
pub(crate) mod epochs;
mod eviction;
pub(crate) mod faults;
mod impact;
mod leadership;
mod member_plan;
pub(crate) mod membership;
pub(crate) mod redundancies;
mod relocate;
mod replacement;
mod replica_requests;
