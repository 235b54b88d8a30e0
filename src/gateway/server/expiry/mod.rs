//! Applies lifecycle rules. docs/design/interfaces/lifecycle.md explains the design.
//!
//! - `schedule`: [`run_on_schedule`], the background work of a gateway
//! - `claim`: the record by which gateways share that work
//! - `run`: [`Run`], one pass over one bucket; it needs only a client
//! - `action`: evaluates and deletes one version
//! - `history`: finds the stage of each listed version
//! - `report`: [`Report`]

mod action;
mod claim;
mod history;
mod report;
mod run;
mod schedule;

pub use report::Report;
pub use run::Run;
pub use schedule::run_on_schedule;
