//! Which faults a run injects, and when.
//!
//! - `schedule`: picks from the `kind`s of fault, and expands them into the actions of `fault`
//! - `cut`: one-way and partial cuts around one node
//! - `maintenance`: adds replacements of nodes and drains of disks to a schedule
//! - `operator`: a simulated administrator
//! - `garbage`: malformed traffic

pub(crate) mod cut;
pub(crate) mod fault;
pub(crate) mod garbage;
pub(crate) mod kind;
mod maintenance;
pub(crate) mod operator;
pub(crate) mod schedule;
mod site;
