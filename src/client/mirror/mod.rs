//! Mirrors a directory to another cluster. All state is in the snapshots of the two sides.
//!
//! - `run`: the steps of one run
//! - `report`: its options and its result
//! - `history`: what those snapshots tell about earlier runs
//! - `check`: finds changes of the target that the mirror has not made
//! - `finish`: verifies the target's new snapshot, and removes the obsolete ones

mod check;
mod finish;
mod history;
mod report;
mod run;

pub use history::PARTIAL_SUFFIX;
pub use report::{MirrorOptions, MirrorReport};
